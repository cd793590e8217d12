//! What is noted about an offline table outside of the table, so that an older copy of the table is noticed.

/// The last change of a table that no shard knows of: a load, an import, an erasure or a change of the retention.
/// A later witness is greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableWitness {
    /// The time of the change, in microseconds since the Unix epoch. 0 if there was none.
    pub changed_at_us: i64,
    /// The table's retention after the change. 0 keeps rows forever.
    pub retention_seconds: u64,
}
