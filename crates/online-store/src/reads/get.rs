//! Reads rows by key. The caller is responsible for the consistency of a read: it waits for the right applied index
//! first.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use granary_proto::convert::patch_to_wire;
use granary_proto::internal::{HardDelete, RecordKey, RowDetails, RowResult, RowStatus as Status};
use granary_types::{Epoch, FeatureGroupId, FeatureOrdinal, Slot};

use crate::inner::Inner;
use crate::state_machine::views::OpenViews;
use crate::storage::LOOKUP_BATCH_KEYS;
use crate::storage::cell::{self, Patches, StoredCell};
use crate::{Error, ShardStore};

/// The key of a record to read, with the features to return (ascending; empty means all).
pub type RequestedKey<'a> = (&'a RecordKey, &'a [FeatureOrdinal]);

impl ShardStore {
    /// Reads one record: its row with the features of `projection` (ascending; empty means all), event time and stamp.
    ///
    /// Returns `NOT_FOUND` for a record that was never put or is deleted; the caller checks whether a record has
    /// expired. `WRONG_SHARD` unless the shard owns the slot at exactly the key's epoch. `CORRUPT` when the cell
    /// from disk fails its checksum; then the store has failed and returns only this status from now on (ST-1).
    pub fn read(&self, key: &RecordKey, projection: &[FeatureOrdinal]) -> RowResult {
        let mut results = Vec::with_capacity(1);
        self.read_all(&[(key, projection)], usize::MAX, &mut results);
        results.pop().expect("there is a result for each key")
    }

    /// Like [`Self::read`], for several records. Appends their results. Lookups below the row cache may wait for the disk, so
    /// it ends before a record that would need more than `tree_reads_max` of them.
    pub fn read_all(&self, wanted: &[RequestedKey<'_>], tree_reads_max: usize, results: &mut Vec<RowResult>) {
        self.read_up_to(wanted, tree_reads_max, usize::MAX, results);
    }

    /// Like [`Self::read_all`]. Once the rows in `results` have `row_bytes_max` bytes, the further records get the status `DEFERRED`.
    pub fn read_up_to(
        &self,
        wanted: &[RequestedKey<'_>],
        tree_reads_max: usize,
        row_bytes_max: usize,
        results: &mut Vec<RowResult>,
    ) {
        let (mut tree_reads_left, end) = (tree_reads_max, results.len() + wanted.len());
        let mut row_bytes: usize = results.iter().map(|result| result.row.len()).sum();
        for wanted in wanted.chunks(LOOKUP_BATCH_KEYS) {
            let before = results.len();
            loop {
                let (replaced, mut left) = (self.inner.replaced.load(Ordering::SeqCst), tree_reads_left);
                self.inner.read(wanted, &mut left, results);
                // A restore first removes the slots, then increments this counter, and only then changes the rows. So
                // if the counter has not changed, the rows were not read during a restore.
                if self.inner.replaced.load(Ordering::SeqCst) == replaced {
                    tree_reads_left = left;
                    break;
                }
                results.truncate(before);
            }
            let fills = |result: &RowResult| {
                row_bytes += result.row.len();
                row_bytes >= row_bytes_max
            };
            if let Some(last) = results[before..].iter().position(fills) {
                results.truncate(before + last + 1);
                return results.resize(end, RowResult::of(Status::Deferred));
            }
            if results.len() < before + wanted.len() {
                return;
            }
        }
    }

    /// The epoch at which the shard owns the slot.
    pub fn owner_epoch(&self, slot: Slot) -> Option<Epoch> {
        self.inner.slots.read().epoch_of(slot)
    }
}

impl Inner {
    /// Appends results, in order, until `tree_reads_left` is used up.
    fn read(&self, wanted: &[RequestedKey<'_>], tree_reads_left: &mut usize, results: &mut Vec<RowResult>) {
        let slots = Arc::clone(&self.slots.read());
        // The keys of all cells share one buffer.
        let mut buffer = Vec::with_capacity(wanted.iter().map(|(key, _)| cell::PREFIX_LEN + key.record.len()).sum());
        let add_key = |(key, _): &RequestedKey<'_>| {
            let (slot, start) = (u16::try_from(key.slot).ok().map(Slot), buffer.len());
            match slot.and_then(|slot| Some((slot, slots.epoch_of(slot)?))) {
                Some((slot, Epoch(epoch))) if epoch == key.epoch => {
                    cell::put_key(&mut buffer, slot, FeatureGroupId(key.feature_group), &key.record);
                    Ok(start..buffer.len())
                }
                other => Err(other.map_or(0, |(_, Epoch(epoch))| epoch)),
            }
        };
        let keys: Vec<_> = wanted.iter().map(add_key).collect();
        let views = || wanted.iter().any(|(key, _)| key.is_view).then(|| Arc::clone(&self.views.read()));
        let views_before = views();
        let mut owned = Vec::with_capacity(keys.len());
        owned.extend(keys.iter().flatten().map(|key| &buffer[key.clone()]));
        let cells = if self.has_failed() { Vec::new() } else { self.rows.look_up_all(&owned, tree_reads_left) };
        let (mut cells, views) = (cells.into_iter(), [views_before, views()]);
        for (key, (record, projection)) in keys.into_iter().zip(wanted) {
            results.push(match key.map(|key| &buffer[key]) {
                _ if self.has_failed() => RowResult::of(Status::Corrupt),
                Err(epoch) => RowResult::of(Status::WrongShard).with(RowDetails { epoch, ..RowDetails::default() }),
                Ok(key) => match cells.next() {
                    Some(cell) if record.is_view => match complete_from(&views, record.feature_group) {
                        Some(complete_from) => RowResult { complete_from, ..self.result(key, cell, &[]) },
                        None => RowResult::of(Status::ViewNotReady),
                    },
                    Some(Ok(None)) => {
                        let forgotten_until = self.forgotten_until.read().get(&record.feature_group).copied();
                        let forgotten_until = forgotten_until.unwrap_or(0);
                        RowResult::of(Status::NotFound).with(RowDetails { forgotten_until, ..RowDetails::default() })
                    }
                    Some(cell) => self.result(key, cell, projection),
                    None => return,
                },
            });
        }
    }

    fn result(&self, key: &[u8], cell: Result<Option<Bytes>, Error>, projection: &[FeatureOrdinal]) -> RowResult {
        let result = cell.and_then(|cell| match cell {
            Some(cell) => Ok(result_of(key, StoredCell::decode_verified(key, cell)?, projection)),
            None => Ok(RowResult::of(Status::NotFound)),
        });
        result.unwrap_or_else(|error| {
            self.fail(error);
            RowResult::of(Status::Corrupt)
        })
    }
}

/// From when a view had all events, both before and after its cells were read. `None` unless it was ready at both
/// times.
fn complete_from(views: &[Option<Arc<OpenViews>>; 2], view: u32) -> Option<i64> {
    let [before, after] = views.each_ref().map(|views| views.as_ref()?.get(&view).filter(|it| it.state.is_ready));
    Some(before?.state.complete_from.max(after?.state.complete_from))
}

/// The result of reading a cell.
pub(super) fn result_of(key: &[u8], stored: StoredCell, projection: &[FeatureOrdinal]) -> RowResult {
    let version = stored.cell.latest.as_ref().map(|latest| latest.version);
    let mut result = RowResult {
        event_seconds: version.map_or(0, |version| version.event_time.seconds()),
        event_nanos: version.map_or(0, |version| version.event_time.subsec_nanos()),
        stamp: version.map_or(0, |version| version.stamp.0),
        origin: stored.origin.map(|origin| origin.0),
        details: details_of(&stored),
        ..RowResult::of(Status::NotFound)
    };
    let row = match stored.patches {
        Some(patches) => patches.row,
        None => stored.cell.latest.and_then(|latest| latest.value),
    };
    let Some(row) = row else { return result };
    result.row = if projection.is_empty() {
        row
    } else {
        match granary_row::project(&row, projection) {
            Ok(row) => row,
            Err(error) => {
                // The cell is intact, so every replica has this row, and stopping them all would not help.
                tracing::error!(%error, ?key, "stored row cannot be projected");
                return RowResult::of(Status::Corrupt);
            }
        }
    };
    result.status = Status::Found.into();
    result
}

/// `None` for a record that has had only puts and soft deletes.
fn details_of(stored: &StoredCell) -> Option<Box<RowDetails>> {
    // A hard delete or a revert leaves a reset.
    if stored.patches.is_none() && stored.cell.reset.is_none() && !stored.is_expired {
        return None;
    }
    let hard_deletes = stored.hard_deletes().map(|delete| HardDelete {
        event_seconds: delete.event_time.seconds(),
        event_nanos: delete.event_time.subsec_nanos(),
        stamp: delete.stamp.0,
    });
    let mut details = RowDetails {
        expired: stored.is_expired,
        reset: stored.cell.reset.map_or(0, |reset| reset.0),
        reverted: stored.is_reverted,
        hard_deletes: hard_deletes.collect(),
        ..RowDetails::default()
    };
    if let Some(Patches { list, row, changed_at }) = &stored.patches {
        (details.patches, details.patched_at) = (list.iter().map(patch_to_wire).collect(), changed_at.0);
        (details.has_put, details.expired) = (stored.cell.live().is_some(), row.is_none());
    }
    Some(Box::new(details))
}
