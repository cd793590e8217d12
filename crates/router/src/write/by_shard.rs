//! Divides writes into batches, each of which fits into one request to one shard.

use std::collections::BTreeMap;

use granary_types::ShardId;

use crate::Settings;

/// Writes for one shard, which is `None` before there are shards.
pub(super) struct ShardBatch<T> {
    pub(super) shard: Option<ShardId>,
    pub(super) writes: Vec<T>,
    row_bytes: usize,
}

/// Writes, by shard.
pub(super) struct ByShard<T> {
    writes_max: usize,
    bytes_max: usize,
    full: Vec<ShardBatch<T>>,
    /// One for each shard. The map is ordered, so that a simulation is reproducible.
    filling: BTreeMap<Option<ShardId>, ShardBatch<T>>,
}

impl<T> ByShard<T> {
    /// No batch gets more than `writes_max` writes, or more than a request may have.
    pub(super) fn new(settings: &Settings, writes_max: usize) -> Self {
        let writes_max = writes_max.min(settings.batch_writes_max).min(settings.queued_writes_max);
        Self { writes_max, bytes_max: settings.batch_bytes_max, full: Vec::new(), filling: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, shard: Option<ShardId>, row_bytes: usize, write: T) {
        let empty = || ShardBatch { shard, writes: Vec::new(), row_bytes: 0 };
        let batch = self.filling.entry(shard).or_insert_with(empty);
        let is_full = batch.writes.len() >= self.writes_max || batch.row_bytes + row_bytes > self.bytes_max;
        if is_full && !batch.writes.is_empty() {
            self.full.push(std::mem::replace(batch, empty()));
        }
        batch.row_bytes += row_bytes;
        batch.writes.push(write);
    }

    pub(super) fn into_batches(self) -> impl Iterator<Item = ShardBatch<T>> {
        self.full.into_iter().chain(self.filling.into_values())
    }
}
