//! The node's storage engine, which is opened and reset while the replicas serve from their SSTables.
//!
//! Only this module attaches trees to stores and drops trees, always under one lock. So a tree has at most one store,
//! and the engine is never closed under a store. The supervisor starts and stops replicas without that lock, and a loop
//! here follows it.

mod directory;
mod peak_size;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use granary_online_store::{EngineState, ShardStore};
use granary_runtime::Runtime;
use granary_store::Engine;
use granary_types::{ReplicaId, ShardId, with_causes};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

use crate::engine::peak_size::PeakSize;
use crate::membership::identity::Identity;
use crate::replica::Replica;
use crate::replica::registry::Replicas;
use crate::{Metrics, Settings};

/// How often trees are attached and dropped, and how many of these rounds pass between two checks of the space.
const INTERVAL: Duration = Duration::from_millis(500);
const ROUNDS_PER_SPACE_CHECK: u64 = 10;
/// The longest time for which the engine stays closed, to leave processors and disk to replicas that catch up.
const OPEN_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long a node that stops waits for an engine that is being opened.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(2);

/// Why the engine cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Directory(#[from] granary_store_sled::Error),
    #[error(transparent)]
    Engine(#[from] granary_store::Error),
    #[error("run a thread")]
    Thread(#[from] io::Error),
    #[error("the node stops while its engine is busy")]
    Stopped,
}

/// The engine of a node, open or not.
#[derive(Debug)]
pub(crate) struct NodeEngine {
    pub(crate) settings: Arc<Settings>,
    /// Of the background, whose priority the engine's threads inherit.
    pub(crate) runtime: Runtime,
    pub(crate) identity: Arc<parking_lot::Mutex<Identity>>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) metrics: Arc<Metrics>,
    /// The thread that does the work holds this lock, also if its caller has gone.
    pub(crate) open: Arc<Mutex<Option<OpenEngine>>>,
}

/// An open engine, and the stores that use it.
#[derive(Debug)]
pub(crate) struct OpenEngine {
    engine: Arc<dyn Engine>,
    /// By the names of their trees.
    attached: BTreeMap<String, Arc<ShardStore>>,
    is_marked_readable: bool,
    peak_size: PeakSize,
}

impl NodeEngine {
    /// Keeps the engine open and its trees attached, until shutdown. A failure ends the process.
    pub(crate) async fn run(self: &Arc<Self>) {
        let shutdown = self.runtime.shutdown_token();
        if let Some(Err(error)) = shutdown.run_until_cancelled(self.follow_replicas()).await {
            self.runtime.fail(format!("the engine failed under all replicas: {}", with_causes(&error)));
        }
    }

    /// Deletes all data of the engine. The replicas then fill an empty engine, while they serve. Waits for an engine
    /// that is being opened.
    pub(crate) async fn reset(self: &Arc<Self>) -> Result<(), Error> {
        self.locked(Self::reset_locked).await
    }

    /// Closes the engine after [`Self::run`] has ended.
    pub(crate) async fn close(self: &Arc<Self>) -> Result<(), Error> {
        self.locked(|_, open| open.take().map_or(Ok(()), |open| Ok(open.detach_all().close()?))).await
    }

    async fn follow_replicas(self: &Arc<Self>) -> Result<(), Error> {
        let (earlier, deadline) = (self.identity.lock().shard_replicas(), self.runtime.instant() + OPEN_DELAY_MAX);
        let has_caught_up = |(shard, _): &(ShardId, _)| self.replicas.get(*shard).is_some_and(|it| it.has_caught_up());
        while !earlier.iter().all(has_caught_up) && self.runtime.instant() < deadline {
            self.runtime.sleep(INTERVAL).await;
        }
        if let Some(why) = self.open_if_closed().await?.filter(|_| !earlier.is_empty()) {
            self.report_empty_engine(&earlier, &why);
        }
        for round in 0_u64.. {
            self.open_if_closed().await?;
            self.locked(move |this, open| this.update(open, round.is_multiple_of(ROUNDS_PER_SPACE_CHECK))).await?;
            self.runtime.sleep(self.runtime.aligned(INTERVAL)).await;
        }
        Ok(())
    }

    fn report_empty_engine(&self, replicas: &[(ShardId, ReplicaId)], why: &str) {
        tracing::warn!(why, "the engine is empty, filling it from the sstables");
        for (shard, _) in replicas.iter().filter(|(shard, _)| self.replicas.get(*shard).is_some()) {
            self.metrics.rebuilds.with_label_values(&[&shard.to_string(), "engine_replaced"]).inc();
            self.replicas.set_note(*shard, why.to_owned());
        }
    }

    /// Returns why the engine is empty, if it was opened and is.
    #[expect(clippy::disallowed_methods, reason = "the simulation uses the engine in memory")]
    async fn open_if_closed(&self) -> Result<Option<String>, Error> {
        let (mut open, settings) = (self.lock().await?, Arc::clone(&self.settings));
        if open.is_some() {
            return Ok(None);
        }
        let mut work = move || {
            let directory::Opened { engine, empty_because } = directory::open(&settings)?;
            let peak_size = PeakSize::of_files(engine.size_on_disk());
            *open = Some(OpenEngine { engine, attached: BTreeMap::new(), is_marked_readable: false, peak_size });
            Ok::<_, Error>(empty_because)
        };
        if !directory::is_on_disk(&self.settings) {
            return self.runtime.blocking(work).await?;
        }
        // Not on a thread of tokio, because the process would wait for that thread before it exits.
        let ((sender, result), thread) =
            (oneshot::channel(), std::thread::Builder::new().name("engine-open".to_owned()));
        self.runtime.blocking(move || thread.spawn(move || drop(sender.send(work())))).await??;
        result.await.map_err(io::Error::other)?
    }

    fn update(&self, state: &mut Option<OpenEngine>, checks_space: bool) -> Result<(), Error> {
        let Some(open) = state else { return Ok(()) };
        // A restore is much faster without the engine, which is filled from the SSTables afterwards.
        let mut replicas = self.replicas.all();
        replicas.retain(|replica| replica.store().has_slots());
        open.attach_only(&replicas)?;
        let recorded = self.identity.lock().shard_replicas();
        open.drop_trees_except(&recorded)?;
        open.mark_readable_if_verified()?;
        if !checks_space {
            return Ok(());
        }
        let file_bytes = open.engine.size_on_disk();
        self.metrics.engine_bytes.set(file_bytes.cast_signed());
        let row_bytes =
            open.attached.values().map(|store| store.status()).map(|it| it.row_bytes - it.loaded_bytes).sum();
        // The rows of a replica that does not run would count as freed.
        if open.attached.len() == recorded.len() && open.peak_size.is_reset_due(row_bytes) {
            tracing::info!(file_bytes, row_bytes, "resetting the engine to free its space");
            self.reset_locked(state)?;
        }
        Ok(())
    }

    fn reset_locked(&self, open: &mut Option<OpenEngine>) -> Result<(), Error> {
        let engine = open.take().map(OpenEngine::detach_all);
        if directory::is_on_disk(&self.settings) {
            // The files are deleted, so it does not matter whether they were closed cleanly.
            drop(engine.map(|engine| engine.close()));
            directory::reset(&self.settings)?;
        } else if let Some(engine) = engine {
            engine.tree_names()?.iter().try_for_each(|name| engine.drop_tree(name))?;
        }
        Ok(())
    }

    async fn locked(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Option<OpenEngine>) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let (mut open, this) = (self.lock().await?, Arc::clone(self));
        self.runtime.blocking(move || work(&this, &mut open)).await?
    }

    async fn lock(&self) -> Result<OwnedMutexGuard<Option<OpenEngine>>, Error> {
        let too_late = async {
            self.runtime.shutdown_begun().await;
            self.runtime.sleep(SHUTDOWN_WAIT).await;
        };
        tokio::select! {
            biased;
            open = Arc::clone(&self.open).lock_owned() => Ok(open),
            () = too_late => Err(Error::Stopped),
        }
    }
}

impl OpenEngine {
    /// Gives each of these replicas its tree, after it has taken the trees from all other stores.
    fn attach_only(&mut self, replicas: &[Arc<Replica>]) -> Result<(), Error> {
        let mut wanted: BTreeMap<_, _> =
            replicas.iter().map(|it| (tree_name(it.shard(), it.group().spec().replica), it.store())).collect();
        let others =
            self.attached.extract_if(.., |name, store| wanted.get(name).is_none_or(|it| !Arc::ptr_eq(it, store)));
        others.for_each(|(_, store)| store.detach_tree());
        wanted.retain(|name, _| !self.attached.contains_key(name));
        for (name, store) in wanted {
            store.attach_tree(self.engine.tree(&name)?);
            self.attached.insert(name, Arc::clone(store));
        }
        Ok(())
    }

    /// Drops the trees of replicas that were deleted.
    fn drop_trees_except(&self, kept: &[(ShardId, ReplicaId)]) -> Result<(), Error> {
        for name in self.engine.tree_names()?.iter().filter(|name| !self.attached.contains_key(*name)) {
            if kept.iter().all(|(shard, replica)| tree_name(*shard, *replica) != *name) {
                self.engine.drop_tree(name)?;
            }
        }
        Ok(())
    }

    fn mark_readable_if_verified(&mut self) -> Result<(), Error> {
        let is_due = !self.is_marked_readable && !self.attached.is_empty();
        if is_due && self.attached.values().all(|store| store.engine_state() == EngineState::Verified) {
            self.engine.mark_readable()?;
            self.is_marked_readable = true;
        }
        Ok(())
    }

    fn detach_all(self) -> Arc<dyn Engine> {
        self.attached.values().for_each(|store| store.detach_tree());
        self.engine
    }
}

fn tree_name(shard: ShardId, replica: ReplicaId) -> String {
    format!("shard-{shard}-replica-{replica}")
}
