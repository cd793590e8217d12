//! Settings of a shard's store.

/// Settings of one replica's store. They may differ between replicas and between starts, because apply does not depend
/// on them (RG-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The bound of the memtable in bytes, for [`crate::ShardStore::wait_for_capacity`]. One entry may exceed it.
    pub memtable_bytes: usize,
    /// A checkpoint starts when the memtable has this many bytes. Should be well below `memtable_bytes`, so that
    /// apply does not have to wait.
    pub checkpoint_bytes: usize,
    /// A checkpoint starts when a row has been in the memtable for this time, in milliseconds.
    pub checkpoint_age_ms: u64,
    /// Cells written to the tree in one step of the checkpointer.
    pub checkpoint_step_cells: usize,
    /// The tree gets no cells while checkpoints write more than this many bytes, and more than an eighth of all rows, in
    /// `checkpoint_age_ms`.
    pub churn_bytes: usize,
    /// The most bytes of the SSTables' indexes and Bloom filters that are kept in memory. Others are read for each lookup.
    pub index_cache_bytes: usize,
    /// The size of the row cache in bytes. [`crate::ShardStore::open_with`] takes a cache that exists already.
    pub row_cache_bytes: usize,
    /// The budget of the change log in bytes of framed events; 0 for no bound. A leader writes it into its entries, and
    /// apply uses the value in the entry: at 95 % of it, offline-enabled writes are refused. This setting itself only
    /// determines the reported pressure.
    pub change_log_budget_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            memtable_bytes: 64 << 20,
            checkpoint_bytes: 16 << 20,
            checkpoint_age_ms: 30_000,
            checkpoint_step_cells: 1_024,
            churn_bytes: 16 << 20,
            index_cache_bytes: 32 << 20,
            row_cache_bytes: 64 << 20,
            change_log_budget_bytes: 256 << 20,
        }
    }
}
