//! Divides the node's memory among its replicas.
//!
//! Each replica gets the same part, because slots are hashed and so the shards are alike. When the process as a whole
//! runs short of memory, the row cache shrinks step by step, as it is the only part that is merely useful.

use granary_consensus::Settings as RaftSettings;
use granary_online_store::Settings as StoreSettings;
use granary_runtime::{MemoryPressure, MemoryUse};

/// What is left of the row cache under constant pressure, in percent.
const CACHE_PERCENT_MIN: usize = 10;
/// By how much it shrinks at a time, and grows again afterwards, in percent of its full size.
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

/// Decides how large the row cache is.
#[derive(Debug)]
pub(crate) struct RowCacheSize {
    full_bytes: usize,
    process: MemoryUse,
    percent: usize,
}

impl RowCacheSize {
    pub(crate) fn new(full_bytes: usize, process: MemoryUse) -> Self {
        Self { full_bytes, process, percent: 100 }
    }

    /// The next size in bytes, for the memory that the process uses. Called at regular intervals.
    pub(crate) fn adjust(&mut self) -> usize {
        self.percent = match self.process.pressure() {
            MemoryPressure::Normal => (self.percent + GROW_STEP).min(100),
            MemoryPressure::High | MemoryPressure::Critical => {
                self.percent.saturating_sub(SHRINK_STEP).max(CACHE_PERCENT_MIN)
            }
        };
        self.full_bytes / 100 * self.percent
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
    fn replicas_share_the_memory_of_the_node() {
        let all = StoreSettings { change_log_budget_bytes: 900, ..StoreSettings::default() };
        let each = share(all, 3);
        assert_eq!((each.memtable_bytes, each.change_log_budget_bytes), (all.memtable_bytes / 3, 300));
    }

    #[test]
    fn the_row_cache_shrinks_under_pressure_and_grows_again() {
        let process = MemoryUse::new(1_000);
        let mut size = RowCacheSize::new(2_000, process.clone());
        assert_eq!(size.adjust(), 2_000);
        process.record(850);
        assert_eq!((0..20).map(|_| size.adjust()).min(), Some(200));
        process.record(500);
        assert_eq!((0..100).map(|_| size.adjust()).max(), Some(2_000));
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
