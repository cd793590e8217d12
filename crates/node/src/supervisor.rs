//! The supervisor starts the replicas that the catalog assigns to this node, rebuilds those whose state failed
//! (ST-1), and deletes those that were moved away.
//!
//! A replica runs, waits for the next attempt to start, or stays stopped until it is replaced. A failure
//! of the disk or of the engine as a whole ends the process. A replica with a damaged SSTable is started again, from an
//! older snapshot or from the snapshot of a peer.

mod memory_metrics;
mod meta_replica;
mod replica_metrics;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use granary_catalog::{CatalogView, RaftGroup};
use granary_consensus::{ConsensusService, GroupSpec, Member, PeerPool, SharedLog};
use granary_online_store::{CheckpointerThread, Progress, RowCache, ShardStore};
use granary_runtime::{Rounds, Runtime, TaskKind};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{ClusterId, NodeId, ReplicaId, ShardId, with_causes};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::engine::NodeEngine;
use crate::local_catalog::{LocalCatalog, raft_member};
use crate::membership::identity::{self, Identity};
use crate::memory::{self, RowCacheSize};
use crate::orchestrator::Orchestrator;
use crate::reclaim::Reclaimer;
use crate::replica::registry::{ReplicaState, Replicas};
use crate::replica::{Replica, ReplicaContext};
use crate::{Metrics, Settings, leader_tasks, raft_log};

/// How often the health of the replicas is checked.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// For each this many replicas, the metrics are updated one interval later, but at least every five seconds.
const REPLICAS_PER_EXPORT: usize = 6;
const SKIPPED_EXPORTS_MAX: usize = 9;
/// A replica that fails more often than this while the process runs stays stopped, and is replaced.
const REBUILDS_MAX: u32 = 3;
/// The pause before the next attempt to start a replica.
const RETRY: Duration = Duration::from_secs(3);
/// Replicas that start or stop together share their syncs.
const CONCURRENT_STARTS: usize = 16;
const CONCURRENT_STOPS: usize = 8;
/// The simulated time between two steps of the checkpointer.
const CHECKPOINT_STEP: Duration = Duration::from_millis(5);

/// Why a replica could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its Raft log is missing, or the identity could not be written.
    #[error(transparent)]
    Identity(#[from] identity::Error),
    /// A thread has panicked.
    #[error(transparent)]
    Thread(#[from] io::Error),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] granary_online_store::Error),
    /// The Raft group failed.
    #[error(transparent)]
    Consensus(#[from] granary_consensus::Error),
    /// The catalog lacks a node that it puts a replica on.
    #[error("the catalog lacks a member's node")]
    MemberUnknown,
}

impl Error {
    /// Whether another attempt would fail in the same way, because the replica's own log is gone or damaged.
    fn is_final(&self) -> bool {
        match self {
            Self::Identity(error) => matches!(error, identity::Error::LogMissing { .. }),
            Self::Consensus(error) => error.is_final(),
            _ => false,
        }
    }

    /// The reason as the metric's label names it.
    fn reason(&self) -> &'static str {
        match self {
            Self::Identity(identity::Error::LogMissing { .. }) => "log_missing",
            Self::Consensus(error) => error.reason(),
            Self::Identity(_) | Self::Thread(_) | Self::Store(_) | Self::MemberUnknown => "other",
        }
    }
}

/// Why the process must end, if the store of `shard` has failed in a part that all replicas of the node share.
fn storage_failure(shard: ShardId, error: &granary_online_store::Error) -> Option<String> {
    let part = match error {
        granary_online_store::Error::Engine(_) | granary_online_store::Error::EnginePanicked(_) => "engine",
        // An unreadable sector would end the process after every start. Its replica is replaced instead.
        granary_online_store::Error::File { action, .. } if *action != "read" => "disk",
        _ => return None,
    };
    Some(format!("the {part} failed under shard {shard}: {}", with_causes(error)))
}

/// Starts and restarts replicas.
pub(crate) struct Supervisor {
    pub(crate) settings: Settings,
    pub(crate) runtime: Runtime,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) identity: Arc<Mutex<Identity>>,
    pub(crate) logs: SharedLog,
    /// Empty in a simulation.
    pub(crate) checkpointers: Vec<CheckpointerThread>,
    pub(crate) row_cache: Arc<RowCache>,
    pub(crate) engine: Arc<NodeEngine>,
    pub(crate) reclaimer: Arc<Reclaimer>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) consensus: ConsensusService,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) catalog: Arc<LocalCatalog>,
    pub(crate) orchestrator: Arc<Orchestrator>,
    pub(crate) metrics: Arc<Metrics>,
    /// The budget for writes that are queued at the leaders of this node.
    pub(crate) queued_bytes: Arc<Semaphore>,
    pub(crate) rounds: Arc<Rounds>,
    pub(crate) seal_permits: Arc<Semaphore>,
    pub(crate) sweep_turn: Arc<Semaphore>,
}

/// What this process has done with the replicas of shards.
#[derive(Default)]
struct History {
    /// The replica of each shard that it has tried to start.
    hosted: BTreeMap<ShardId, ReplicaId>,
    rebuilds: HashMap<ShardId, u32>,
}

impl Supervisor {
    /// Follows the catalog until shutdown, then stops every replica and closes the engine. `meta` is the replica of the
    /// meta group that the node has started with.
    pub(crate) async fn run(self, meta: Option<ReplicaId>) {
        // Separate loops, because it takes minutes to fetch a large snapshot or to open a large engine. The engine comes
        // first, so that it sees which replicas were here before this process.
        let (engine, shards) = (Box::pin(self.engine.run()), Box::pin(self.supervise_shards()));
        tokio::join!(engine, shards, Box::pin(self.supervise_meta(meta)), self.account());
        if self.runtime.failed().now_or_never().is_none() {
            // A drained node may be stopped as soon as its last replica is retired.
            self.delete_retired(&self.catalog.view(), |_| true).await;
            match self.engine.close().await {
                Ok(()) => tracing::info!("stopped cleanly"),
                Err(error) => tracing::warn!(why = with_causes(&error), "the engine was not closed"),
            }
        }
        drop(self.runtime.blocking(move || self.logs.close()).await);
    }

    async fn supervise_shards(&self) {
        let mut history = History::default();
        while !self.runtime.is_shutting_down() {
            let view = self.catalog.view();
            if !is_planted(Mutant::KeepsRetiredReplica) {
                self.stop_unassigned(&view, &mut history).await;
                self.delete_retired(&view, |shard| shard != ShardId::META).await;
            }
            self.stop_failed(&mut history.rebuilds).await;
            self.start_missing(&view, &mut history).await;
            // Replicas at rest would not notice this.
            if let Some(failure) = self.logs.failure() {
                self.runtime.fail(format!("the raft log failed under all replicas: {failure}"));
            }
            self.pause(&view).await;
        }
        self.stop_all().await;
    }

    /// Divides the memory among the replicas and updates the metrics, until shutdown.
    async fn account(&self) {
        let mut cache_size = RowCacheSize::new(self.settings.shard.row_cache_bytes, self.settings.memory.clone());
        let mut skipped_exports = 0;
        while !self.runtime.sleep_or_shutdown(self.runtime.aligned(HEALTH_INTERVAL)).await {
            let (view, replicas) = (self.catalog.view(), self.replicas.all());
            self.row_cache.resize(cache_size.adjust());
            self.metrics.refusals.end_periods(self.runtime.instant());
            let share = memory::share(self.settings.shard, self.assigned(&view).count());
            for replica in &replicas {
                replica.set_memory(share, self.settings.memory.percent());
                replica.queue().bulk.update(replicas.len());
                replica.group().keep_log_for_backup(view.has_backup());
            }
            if skipped_exports < (replicas.len() / REPLICAS_PER_EXPORT).min(SKIPPED_EXPORTS_MAX) {
                skipped_exports += 1;
                continue;
            }
            skipped_exports = 0;
            self.export_metrics(replicas).await;
            self.metrics.cluster.export(&view);
            if let Some(meta) = self.replicas.meta() {
                self.metrics.export_group(ShardId::META, &meta.status());
            }
        }
    }

    /// Uses a blocking thread, because the stores and the Raft log may be locked by a thread that waits for the disk.
    async fn export_metrics(&self, replicas: Vec<Arc<Replica>>) {
        let shards: Vec<_> = replicas.iter().map(|replica| replica.shard()).collect();
        let (metrics, queued) = (Arc::clone(&self.metrics), Arc::clone(&self.queued_bytes));
        let (settings, logs, cache) = (self.settings.clone(), self.logs.clone(), Arc::clone(&self.row_cache));
        let export = move || {
            replica_metrics::export(&metrics, &replicas);
            memory_metrics::export(&metrics, &settings, &replicas, &queued, &logs, &cache);
        };
        if let Err(error) = self.runtime.blocking(export).await {
            tracing::warn!(%error, "update the metrics of the replicas");
        }
        // The export has brought back the series of any replica that was removed meanwhile.
        for shard in shards.into_iter().filter(|shard| self.replicas.get(*shard).is_none()) {
            self.metrics.remove_replica(shard);
        }
    }

    /// Waits for the next check of the replicas' health, a newer catalog than `view`, or shutdown.
    async fn pause(&self, view: &CatalogView) {
        let mut catalog = self.catalog.watch();
        tokio::select! {
            _ = catalog.wait_for(|newer| newer.version > view.version) => {}
            _ = self.runtime.sleep_or_shutdown(self.runtime.aligned(HEALTH_INTERVAL)) => {}
        }
    }

    async fn stop_unassigned(&self, view: &CatalogView, history: &mut History) {
        let assigned = |shard| view.raft_group(shard)?.replica_on(self.node);
        let unassigned: Vec<_> =
            history.hosted.extract_if(.., |shard, replica| assigned(*shard) != Some(*replica)).collect();
        for (shard, _) in unassigned {
            if let Some(replica) = self.replicas.get(shard) {
                self.remove(&replica).await;
            }
            self.replicas.forget(shard);
            history.rebuilds.remove(&shard);
        }
    }

    /// Deletes the data of replicas that the catalog has retired, in the selected groups. They must not run.
    async fn delete_retired(&self, view: &CatalogView, is_selected: fn(ShardId) -> bool) {
        let mut retired = self.identity.lock().replicas();
        retired.retain(|(shard, replica)| is_selected(*shard) && view.is_retired(*shard, *replica));
        for (shard, replica) in retired {
            match self.delete(view, shard, replica).await {
                Ok(()) => tracing::info!(%shard, %replica, "deleted a replica that was moved away"),
                Err(error) => tracing::warn!(%shard, %replica, %error, "could not delete a replica, will retry"),
            }
        }
    }

    async fn delete(&self, view: &CatalogView, shard: ShardId, replica: ReplicaId) -> io::Result<()> {
        let (logs, dir, version) = (self.logs.clone(), self.replica_dir(shard, replica), view.version);
        let remove = move || logs.remove(shard, replica).and_then(|()| raft_log::remove_dir(&dir));
        self.runtime.background().blocking(remove).await??;
        // Without replicas, no later write would replace the records in the files that replicas share.
        let is_last = self.identity.lock().shard_replicas() == [(shard, replica)];
        if is_last && self.assigned(view).next().is_none() {
            self.reclaimer.rewrite_files().await.map_err(io::Error::other)?;
        }
        // The identity comes last, so that a crash leaves the rest of the work to the next start, and so that
        // heartbeats report a clean disk only now.
        self.write_identity(move |identity| identity.forget_replica(shard, replica, version))
            .await
            .map_err(io::Error::other)
    }

    async fn start_missing(&self, view: &CatalogView, history: &mut History) {
        let (permits, now) = (Semaphore::new(CONCURRENT_STARTS), self.runtime.instant());
        let mut starts = Vec::new();
        for (group, replica) in self.assigned(view).filter(|(group, _)| self.replicas.is_start_due(group.id, now)) {
            history.hosted.insert(group.id, replica);
            // Before the first start, because a start keeps the identity locked during a sync.
            let may_start = self.identity.lock().may_start(view.version, group, replica);
            match may_start {
                Ok(true) => starts.push(Box::pin(self.start_with_permit(&permits, view, group, replica))),
                Ok(false) => {}
                Err(error) => self.handle_start_error(group.id, replica, &error.into()),
            }
        }
        join_all(starts).await;
    }

    async fn start_with_permit(
        &self,
        permits: &Semaphore,
        view: &CatalogView,
        group: RaftGroup<'_>,
        replica: ReplicaId,
    ) {
        let _permit = permits.acquire().await;
        if !self.runtime.is_shutting_down()
            && let Err(error) = self.start(view, group, replica).await
        {
            self.handle_start_error(group.id, replica, &error);
        }
    }

    /// The shards that the catalog assigns to this node, each with its replica here.
    fn assigned<'v>(&self, view: &'v CatalogView) -> impl Iterator<Item = (RaftGroup<'v>, ReplicaId)> + use<'v> {
        view.replicas_on(self.node).filter(|(group, _)| group.id != ShardId::META)
    }

    async fn start(&self, view: &CatalogView, group: RaftGroup<'_>, replica: ReplicaId) -> Result<(), Error> {
        let (shard, spec) = (group.id, self.register(group.id, replica).await?);
        let replicas = self.assigned(view).count();
        let members: Option<Vec<_>> = group.replicas.iter().map(|entry| raft_member(view, *entry)).collect();
        let members = members.ok_or(Error::MemberUnknown)?;
        let first_members = match group.learner().filter(|learner| learner.replica == replica) {
            Some(own) if is_planted(Mutant::NewReplicaInitializes) => raft_member(view, own).map(|own| vec![own]),
            None if group.has_first_voters => Some(members.clone()),
            _ => None,
        };
        let store = self.open_store(&spec, memory::share(self.settings.shard, replicas)).await?;
        let context = ReplicaContext {
            spec,
            stream: view.shard(shard).expect("the group is a shard of this view").stream,
            first_members,
            store: Arc::clone(&store),
            logs: self.logs.clone(),
            consensus: granary_consensus::Settings {
                keeps_log_for_backup: view.has_backup(),
                backup_entries_kept: store.change_log_budget() / memory::BUDGET_BYTES_PER_BACKUP_ENTRY,
                ..memory::log_share(&self.settings.consensus, replicas)
            },
            queued_bytes: Arc::clone(&self.queued_bytes),
            rounds: Arc::clone(&self.rounds),
        };
        let started = self.start_or_fetch(context, &members).await;
        if started.is_err() {
            // The store of the next attempt must have the directory to itself.
            self.runtime.blocking(move || store.close()).await?;
        }
        let started = started?;
        let marked = self.write_identity(move |identity| identity.mark_started(shard, replica)).await;
        if let Err(error) = marked {
            started.stop().await;
            return Err(error.into());
        }
        let Self { catalog, settings, seal_permits, sweep_turn, .. } = self;
        let (node, peers, metrics) = (self.node, Arc::clone(&self.peers), Arc::clone(&self.metrics));
        let context = leader_tasks::Context { node, catalog, settings, seal_permits, sweep_turn, peers, metrics };
        leader_tasks::start(&started, slots_of(view, shard), context);
        self.consensus.register(started.group().clone());
        self.replicas.set(shard, ReplicaState::Running(started));
        tracing::info!(%shard, %replica, "replica started");
        Ok(())
    }

    /// Records a replica in the node's identity, before it starts.
    async fn register(&self, shard: ShardId, replica: ReplicaId) -> Result<GroupSpec, Error> {
        let spec = GroupSpec { cluster: self.cluster, group: shard, replica, dir: self.replica_dir(shard, replica) };
        let has_log = self.logs.contains(shard, replica);
        self.write_identity(move |identity| identity.register_replica(shard, replica, has_log)).await?;
        Ok(spec)
    }

    /// Changes the identity on a blocking thread. Its file grows with the replicas and is synced, which would delay
    /// reads and heartbeats.
    async fn write_identity(
        &self,
        write: impl FnOnce(&mut Identity) -> Result<(), identity::Error> + Send + 'static,
    ) -> Result<(), identity::Error> {
        let identity = Arc::clone(&self.identity);
        self.runtime.background().blocking(move || write(&mut identity.lock())).await?
    }

    /// Opens a store without a tree. [`NodeEngine`] attaches one when the replica runs.
    async fn open_store(
        &self,
        spec: &GroupSpec,
        settings: granary_online_store::Settings,
    ) -> Result<Arc<ShardStore>, Error> {
        let position = (spec.group.0 as usize).checked_rem(self.checkpointers.len());
        let (thread, dir) = (position.map(|position| self.checkpointers[position].clone()), spec.dir.join("sstables"));
        let (cache, cipher) = (Arc::clone(&self.row_cache), self.settings.consensus.cipher.clone());
        let open = move || ShardStore::open_with(&dir, settings, thread.as_ref(), cache, cipher);
        let store = self.runtime.background().blocking(open).await??;
        if self.runtime.is_simulated() {
            self.step_in_simulated_time(Arc::clone(&store));
        }
        Ok(store)
    }

    /// Runs the checkpointer of a simulated node, which has no threads.
    fn step_in_simulated_time(&self, store: Arc<ShardStore>) {
        let runtime = self.runtime.clone();
        self.runtime.spawn(TaskKind::Request, "checkpointer", async move {
            while store.step(runtime.instant().into_std()) != Progress::Ended {
                runtime.sleep(CHECKPOINT_STEP).await;
            }
        });
    }

    /// Starts the replica. If it has its Raft log but lost its snapshots, it fetches one from a peer.
    async fn start_or_fetch(&self, context: ReplicaContext, members: &[Member]) -> Result<Arc<Replica>, Error> {
        let start = |context: ReplicaContext| {
            let (peers, metrics) = (Arc::clone(&self.peers), Arc::clone(&self.metrics));
            Box::pin(Replica::start(context, &self.settings, peers, &self.runtime, metrics))
        };
        let mut missing = match start(context.clone()).await {
            Err(error @ granary_consensus::Error::SnapshotMissing { .. }) => error,
            started => return Ok(started?),
        };
        let shard = context.spec.group;
        tracing::warn!(%shard, %missing, "no usable snapshot, fetching one from a peer");
        self.metrics.rebuilds.with_label_values(&[&shard.to_string(), "snapshot_missing"]).inc();
        for peer in members.iter().filter(|member| member.replica != context.spec.replica) {
            let cipher = self.settings.consensus.cipher.clone();
            let fetched = granary_consensus::fetch_snapshot(&context.spec, &self.peers, peer, &self.runtime, cipher);
            if let Err(error) = fetched.await {
                tracing::warn!(%shard, %error, "could not fetch a snapshot from this peer");
                continue;
            }
            match start(context.clone()).await {
                // This peer's snapshot is too old as well.
                Err(error @ granary_consensus::Error::SnapshotMissing { .. }) => missing = error,
                started => {
                    self.replicas.set_note(shard, format!("{missing}; fetched from {}", peer.address));
                    return Ok(started?);
                }
            }
        }
        Err(missing.into())
    }

    /// Stops the replicas that have failed. Those that a restart can heal are due to start afterwards.
    async fn stop_failed(&self, rebuilds: &mut HashMap<ShardId, u32>) {
        for replica in self.replicas.all() {
            let shard = replica.shard();
            let Some(failure) = replica.store().failure() else {
                if replica.group().has_ended() {
                    self.stop_if_log_failed(&replica).await;
                }
                continue;
            };
            tracing::error!(%shard, %failure, "replica failed, stopping it");
            self.remove(&replica).await;
            if let Some(why) = storage_failure(shard, &failure) {
                self.replicas.set(shard, ReplicaState::Stopped);
                self.runtime.fail(why);
                return;
            }
            // Another version wrote the entry, and this one would not understand it after a rebuild either.
            if matches!(failure, granary_online_store::Error::Entry { .. }) {
                self.mark_stopped(shard, "unsupported_entry", &failure.to_string());
                continue;
            }
            let count = rebuilds.entry(shard).or_default();
            *count += 1;
            if *count > REBUILDS_MAX {
                self.mark_damaged(shard, replica.group().spec().replica, "repeated_failures", &failure.to_string());
                continue;
            }
            self.metrics.rebuilds.with_label_values(&[&shard.to_string(), "store_failed"]).inc();
            self.replicas.set_note(shard, failure.to_string());
        }
    }

    /// Ends the process if a Raft log failed to write or sync: what it holds is known only after a restart, and a
    /// second sync would succeed without having written anything. If the log is an older copy, or the replica runs
    /// twice, only this replica stops.
    async fn stop_if_log_failed(&self, replica: &Arc<Replica>) {
        let status = replica.group().status();
        if let Some(why) = status.refusal {
            self.remove(replica).await;
            self.mark_refused(replica.group().spec(), &why);
        } else if let Some(failure) = status.failure {
            self.remove(replica).await;
            self.replicas.set(replica.shard(), ReplicaState::Stopped);
            self.runtime.fail(format!("the raft log failed under shard {}: {failure}", replica.shard()));
        }
    }

    async fn remove(&self, replica: &Arc<Replica>) {
        self.consensus.unregister(replica.shard());
        self.replicas.remove(replica.shard());
        replica.stop().await;
        self.metrics.remove_replica(replica.shard());
    }

    fn handle_start_error(&self, shard: ShardId, replica: ReplicaId, error: &Error) {
        if let Error::Store(error) = error
            && let Some(why) = storage_failure(shard, error)
        {
            self.replicas.set(shard, ReplicaState::Stopped);
            self.runtime.fail(why);
        } else if error.is_final() {
            self.mark_damaged(shard, replica, error.reason(), &error.to_string());
        } else {
            let why = with_causes(error);
            tracing::warn!(%shard, why, "replica could not start, will retry");
            self.replicas.set_note(shard, format!("could not start, will retry: {why}"));
            self.replicas.set(shard, ReplicaState::Waiting(self.runtime.instant() + RETRY));
        }
    }

    /// Keeps a replica stopped, and asks the orchestrator for its replacement.
    fn mark_damaged(&self, shard: ShardId, replica: ReplicaId, reason: &str, why: &str) {
        self.mark_stopped(shard, reason, why);
        self.replicas.set_damaged(shard, replica);
    }

    fn mark_refused(&self, spec: &GroupSpec, why: &str) {
        let why = format!("{why}; the replica must be replaced");
        self.mark_damaged(spec.group, spec.replica, "stale_or_duplicate_copy", &why);
    }

    fn mark_stopped(&self, shard: ShardId, reason: &str, why: &str) {
        self.replicas.set(shard, ReplicaState::Stopped);
        tracing::error!(%shard, reason, why, "replica stays stopped");
        self.metrics.stopped.with_label_values(&[&shard.to_string(), reason]).inc();
        self.replicas.set_note(shard, format!("stopped: {why}"));
    }

    async fn stop_all(&self) {
        for replicas in self.replicas.all().chunks(CONCURRENT_STOPS) {
            join_all(replicas.iter().map(|replica| replica.stop())).await;
        }
        self.replicas.clear();
    }

    fn replica_dir(&self, shard: ShardId, replica: ReplicaId) -> PathBuf {
        raft_log::replica_dir(&self.settings.data_dir, shard, replica)
    }
}

/// The slots that the leader opens. A restore opens the slots of its shards, and a replica that starts later has them in its log.
fn slots_of(view: &CatalogView, shard: ShardId) -> Vec<u32> {
    let table = view.slot_table().filter(|_| !view.is_restoring(shard));
    table.map(|table| table.slots_of(shard).map(|slot| u32::from(slot.0)).collect()).unwrap_or_default()
}
