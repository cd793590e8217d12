//! Reclaims the disk space of data that has left the state of the replicas: of erased records, and of deleted feature
//! groups.
//!
//! Such data stays in older snapshots and entries until a replica compacts its log, in SSTables until they are merged,
//! and in the files of the shared Raft log and of the engine until the node replaces them. A purge or a drop demands all
//! of that. After a feature group is deleted, the node does the first by itself, and the rest if that frees enough.

use std::collections::HashMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_consensus::SharedLog;
use granary_online_store::ShardStore;
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, ShardId, with_causes};
use tokio::sync::{Mutex, watch};

use crate::Metrics;
use crate::engine::NodeEngine;
use crate::raft_log::{DAMAGED_DIR, remove_dir};
use crate::replica::Replica;
use crate::replica::registry::Replicas;
use crate::served_sample::ServedRecords;

/// The longest time for replicas to catch up, to merge their SSTables and to take their snapshots.
pub(crate) const COMPACTION_TIMEOUT: Duration = Duration::from_mins(30);
/// The pause after a round in the background is at least the first, and so many times as long as the round, but at most
/// the third.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_PER_WORK: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_mins(10);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_mins(1);
/// The files are rewritten when a cell was removed for so many that stay, and have to be copied.
const KEPT_PER_REMOVED_CELL: u64 = 10;

/// The files of a node, and the records that it keeps in memory for statistics.
#[derive(Debug)]
pub(crate) struct Reclaimer {
    pub(crate) runtime: Runtime,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) engine: Arc<NodeEngine>,
    pub(crate) logs: SharedLog,
    pub(crate) data_dir: PathBuf,
    pub(crate) served: Arc<ServedRecords>,
    /// Held while the Raft log is rewritten, also if the caller has gone.
    pub(crate) rewriting: Arc<Mutex<()>>,
}

/// What the background task has done for a shard.
#[derive(Debug, Default)]
struct Reclaimed {
    /// No snapshot and no entry is older than this index.
    index: u64,
    /// No SSTable has a cell that was removed up to this index.
    merged_index: u64,
    /// How many cells the shard had removed when the files were last rewritten.
    removed_cells: u64,
}

impl Reclaimer {
    /// Removes all that is not in a replica's state from its SSTables, its snapshots and its log. Waits for those who
    /// read older SSTables, such as an export of a snapshot, so callers must limit the time.
    pub(crate) async fn compact(&self, replica: &Replica) -> Result<(), Error> {
        let merged = self.with_store(replica, ShardStore::merge_all).await?;
        loop {
            compact_log(replica).await?;
            if !self.with_store(replica, move |store| store.has_files_before(merged)).await? {
                return Ok(());
            }
            self.runtime.sleep(PAUSE_MIN).await;
        }
    }

    async fn with_store<T: Send + 'static>(
        &self,
        replica: &Replica,
        work: impl FnOnce(&ShardStore) -> Result<T, granary_online_store::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (store, doing) = (Arc::clone(replica.store()), format!("compact shard {}", replica.shard()));
        let done = self.runtime.blocking(move || work(&store)).await.map_err(|error| unavailable(&doing, error))?;
        done.map_err(|error| unavailable(&doing, with_causes(&error)))
    }

    /// Rewrites the files that all replicas share. They may also have records of replicas that have moved away.
    pub(crate) async fn rewrite_files(&self) -> Result<(), Error> {
        let rewriting = Arc::clone(&self.rewriting).lock_owned().await;
        let (logs, damaged) = (self.logs.clone(), self.data_dir.join(DAMAGED_DIR));
        let background = self.runtime.background();
        let rewritten = background.blocking(move || {
            let _rewriting = rewriting;
            logs.rewrite()?;
            remove_dir(&damaged)
        });
        rewritten.await.flatten().map_err(|error| unavailable("rewrite the raft log", error))?;
        self.engine.reset().await.map_err(|error| unavailable("reset the engine", with_causes(&error)))
    }

    /// Reclaims the space of deleted feature groups, again and again. Never ends.
    pub(crate) async fn run(self: Arc<Self>, catalog: watch::Receiver<Arc<CatalogView>>, metrics: Arc<Metrics>) {
        let (mut done, mut pause) = (HashMap::new(), PAUSE_MIN);
        loop {
            self.runtime.sleep(self.runtime.aligned(pause)).await;
            let (view, began) = (Arc::clone(&catalog.borrow()), self.runtime.instant());
            view.deleted_groups().iter().for_each(|group| self.served.forget(group.id.0));
            let replicas = self.replicas.all();
            for replica in &replicas {
                let pending = replica.store().deleted_groups().pending.try_into().unwrap_or(i64::MAX);
                metrics.deleted_groups_pending.with_label_values(&[&replica.shard().to_string()]).set(pending);
            }
            let reclaimed = tokio::time::timeout(COMPACTION_TIMEOUT, self.reclaim(&replicas, &mut done)).await;
            let reclaimed = reclaimed.unwrap_or_else(|_| Err(unavailable("compact the replicas", "it takes too long")));
            pause = (PAUSE_PER_WORK * (self.runtime.instant() - began)).clamp(PAUSE_MIN, PAUSE_MAX);
            if let Err(error) = reclaimed {
                tracing::warn!(%error, "reclaim the space of deleted feature groups, retrying later");
                pause = pause.max(PAUSE_AFTER_FAILURE);
            }
        }
    }

    /// Waits until the cells of deleted groups are removed from all replicas, so that one round covers them all.
    async fn reclaim(&self, replicas: &[Arc<Replica>], done: &mut HashMap<ShardId, Reclaimed>) -> Result<(), Error> {
        let all: Vec<_> = replicas.iter().map(|replica| (replica, replica.store().deleted_groups())).collect();
        if all.iter().any(|(replica, status)| status.pending > 0 || !replica.has_caught_up()) {
            return Ok(());
        }
        let mut removed_cells = 0;
        for (replica, status) in &all {
            let done = done.entry(replica.shard()).or_default();
            if done.index < status.freed_at && replica.group().keeps_state_before(status.freed_at) {
                compact_log(replica).await?;
            }
            done.index = status.freed_at;
            removed_cells += status.removed_cells.saturating_sub(done.removed_cells);
        }
        let kept_cells = || replicas.iter().map(|replica| replica.store().status().cells).sum();
        if removed_cells > 0 && removed_cells * KEPT_PER_REMOVED_CELL >= kept_cells() {
            for (replica, status) in &all {
                let done = done.entry(replica.shard()).or_default();
                if done.merged_index < status.freed_at {
                    self.compact(replica).await?;
                    done.merged_index = status.freed_at;
                }
            }
            self.rewrite_files().await?;
            for (replica, status) in &all {
                done.entry(replica.shard()).or_default().removed_cells = status.removed_cells;
            }
        }
        Ok(())
    }
}

async fn compact_log(replica: &Replica) -> Result<(), Error> {
    let compacted = replica.group().compact_log().await;
    compacted.map_err(|error| unavailable(&format!("compact shard {}", replica.shard()), with_causes(&error)))
}

pub(crate) fn unavailable(doing: &str, why: impl Display) -> Error {
    Error::new(ErrorKind::Unavailable, format!("{doing}: {why}"))
}
