//! Divides the node's memory among its replicas.
//!
//! Each replica gets the same part, because slots are hashed and so the shards are alike. When the process as a whole
//! runs short of memory, the row caches shrink step by step, as they are the only part that is merely useful.

use granary_consensus::Settings as RaftSettings;
use granary_online_store::Settings as StoreSettings;
use granary_runtime::{MemoryPressure, MemoryUse};

/// What is left of the row caches under constant pressure, in percent.
const CACHE_PERCENT_MIN: usize = 10;
/// By how much they shrink at a time, and grow again afterwards, in percent of their full size.
const SHRINK_STEP: usize = 10;
const GROW_STEP: usize = 1;

/// What a remembered write id takes with its stamp and its entry in the index, in bytes.
pub(crate) const WRITE_ID_BYTES: usize = 40;
/// A replica keeps one Raft entry for the backup for so many bytes of its change log's budget, so that both bridge an outage of
/// similar length. The entry takes an eighth as much memory in the index of the log.
pub(crate) const BUDGET_BYTES_PER_BACKUP_ENTRY: u64 = 1_280;
/// Up to this many replicas may each have a Raft log as long as the settings say. More replicas share that length.
const FULL_LOGS: u64 = 4;
/// The share is never less than this many entries and bytes between two snapshots.
const SNAPSHOT_ENTRIES_MIN: u64 = 200;
const SNAPSHOT_BYTES_MIN: u64 = 512 << 10;
const APPEND_BYTES_MIN: usize = 64 << 10;

/// The memory of the replicas of a node.
#[derive(Debug)]
pub(crate) struct ReplicaMemory {
    all: StoreSettings,
    process: MemoryUse,
    cache_percent: usize,
}

impl ReplicaMemory {
    /// `all` is what the stores of all replicas may use together.
    pub(crate) fn new(all: StoreSettings, process: MemoryUse) -> Self {
        Self { all, process, cache_percent: 100 }
    }

    /// Adjusts the row caches to the memory that the process uses. Called at regular intervals.
    pub(crate) fn adjust_caches(&mut self) {
        self.cache_percent = match self.process.pressure() {
            MemoryPressure::Normal => (self.cache_percent + GROW_STEP).min(100),
            MemoryPressure::High | MemoryPressure::Critical => {
                self.cache_percent.saturating_sub(SHRINK_STEP).max(CACHE_PERCENT_MIN)
            }
        };
    }

    /// The settings of each store if there are `replicas` of them.
    pub(crate) fn share(&self, replicas: usize) -> StoreSettings {
        let share = share(self.all, replicas);
        StoreSettings { row_cache_bytes: share.row_cache_bytes / 100 * self.cache_percent, ..share }
    }
}

/// The settings of each of `replicas` stores that share the memory in `all`.
pub(crate) fn share(all: StoreSettings, replicas: usize) -> StoreSettings {
    let replicas = replicas.max(1);
    StoreSettings {
        memtable_bytes: all.memtable_bytes / replicas,
        checkpoint_bytes: all.checkpoint_bytes / replicas,
        churn_bytes: all.churn_bytes / replicas,
        index_cache_bytes: all.index_cache_bytes / replicas,
        row_cache_bytes: all.row_cache_bytes / replicas,
        change_log_budget_bytes: all.change_log_budget_bytes.div_ceil(replicas as u64),
        ..all
    }
}

/// The settings of each of `replicas` Raft groups, whose entries are all in one log and its index.
pub(crate) fn log_share(all: &RaftSettings, replicas: usize) -> RaftSettings {
    let parts = (replicas as u64).div_ceil(FULL_LOGS).max(1);
    let entries = |entries: u64| (entries / parts).max(entries.min(SNAPSHOT_ENTRIES_MIN));
    RaftSettings {
        snapshot_after_entries: entries(all.snapshot_after_entries),
        log_entries_kept: entries(all.log_entries_kept),
        // All groups may catch up at once.
        append_bytes_max: (all.append_bytes_max / parts as usize).max(APPEND_BYTES_MIN),
        log_bytes_kept: all.log_bytes_kept / parts,
        // A start replays this much of every replica.
        log_bytes_max: (all.log_bytes_max / replicas.max(1) as u64).max(all.log_bytes_max.min(SNAPSHOT_BYTES_MIN)),
        snapshot_free_bytes: all.snapshot_free_bytes / parts,
        ..all.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_share_the_memory_of_the_node_and_caches_shrink_first() {
        let all = StoreSettings { row_cache_bytes: 6_000, change_log_budget_bytes: 900, ..StoreSettings::default() };
        let process = MemoryUse::new(1_000);
        let mut memory = ReplicaMemory::new(all, process.clone());
        let full = memory.share(3);
        assert_eq!((full.row_cache_bytes, full.change_log_budget_bytes), (2_000, 300));
        assert_eq!(full.memtable_bytes, all.memtable_bytes / 3);
        process.record(850);
        (0..20).for_each(|_| memory.adjust_caches());
        assert_eq!(memory.share(3), StoreSettings { row_cache_bytes: 200, ..full }, "nothing else shrinks");
        process.record(500);
        (0..100).for_each(|_| memory.adjust_caches());
        assert_eq!(memory.share(3), full);
    }

    #[test]
    fn many_replicas_share_the_length_of_the_raft_log() {
        let entries =
            [1, 4, 64, 1_000].map(|replicas| log_share(&RaftSettings::default(), replicas).snapshot_after_entries);
        assert_eq!(entries, [20_000, 20_000, 1_250, 200]);
        let bytes = [1, 12, 1_000].map(|replicas| log_share(&RaftSettings::default(), replicas).log_bytes_max);
        assert_eq!(bytes, [48 << 20, 4 << 20, 512 << 10]);
    }
}
