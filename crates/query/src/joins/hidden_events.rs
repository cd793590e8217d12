//! The events that other events hide from a lookup, although they may be the newest.
//!
//! The marker of a revert hides the events that it names. With `only_written_by_cut_off` it does so from when it was
//! written, and the marker of a restore hides the puts and deletes that have arrived before it. A hard delete hides the older
//! events. If the online store has taken such an event after the delete, it counts from its write, even for lookups before the
//! delete. Markers and hard deletes are read before the history.

use std::collections::HashMap;
use std::mem::size_of;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use granary_types::{EventTime, Version, WriteStamp, supersedes};

use super::event::{Event, Operation, Source, stamp};
use super::lookups::{Lookups, VisibleEvent};
use super::spine::column_index;
use super::{Error, HISTORY, provenance};

/// Identifies a key by the end of its lookups.
type Key = usize;

/// The reverts, restores and hard deletes of the keys of a block.
#[derive(Debug)]
pub(super) struct HiddenEvents {
    pub(super) lookups: Arc<Lookups>,
    /// The first lookup that sees a revert, by the key and the stamp of the events that it takes back.
    reverts: HashMap<(Key, WriteStamp), usize, ahash::RandomState>,
    /// After [`Self::finish`] they are sorted by key, first lookup and version.
    resets: Vec<Reset>,
    /// Only with `only_written_by_cut_off`: the key, the arrival and the first lookup of each restore. After
    /// [`Self::finish`] they are sorted, and each has the first lookup that sees it or a later restore of its key.
    restores: Vec<(Key, WriteStamp, usize)>,
}

/// A hard delete.
#[derive(Debug, Clone, Copy)]
struct Reset {
    key: Key,
    first_lookup: usize,
    version: Version,
    /// The latest version and the latest stamp among the key's resets up to this one.
    latest_version: Version,
    latest_stamp: WriteStamp,
    /// The earliest stamp among the key's resets from this one on.
    earliest_stamp: WriteStamp,
}

impl HiddenEvents {
    pub(super) fn new(lookups: Arc<Lookups>) -> Self {
        Self { lookups, reverts: HashMap::default(), resets: Vec::new(), restores: Vec::new() }
    }

    /// Adds the reverts, restores and hard deletes in a batch of the history, and ignores its other events. Batches can come in any
    /// order.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<(), Error> {
        let reverted = batch.column(column_index(HISTORY, batch.schema_ref(), provenance::REVERTED_STAMP)?);
        let reverted = cast(reverted, &DataType::Int64)?;
        for VisibleEvent { row, event, arrival, lookups, .. } in self.lookups.events(batch, |_| true)? {
            let (key, first_lookup, version) = (lookups.end, lookups.start, event.version);
            if reverted.is_valid(row) {
                let first =
                    self.reverts.entry((key, stamp(reverted.as_primitive::<Int64Type>().value(row))?)).or_insert(key);
                *first = first_lookup.min(*first);
            } else if event.source == Source::Restore {
                self.restores.push((key, arrival, first_lookup));
            } else if event.operation == Operation::Reset {
                self.resets.push(Reset {
                    key,
                    first_lookup,
                    version,
                    latest_version: version,
                    latest_stamp: version.stamp,
                    earliest_stamp: version.stamp,
                });
            }
        }
        Ok(())
    }

    /// Prepares [`Self::visible_ranges`], after all batches were added.
    pub(super) fn finish(&mut self) {
        self.restores.sort_unstable();
        for of_key in self.restores.chunk_by_mut(|one, other| one.0 == other.0) {
            for index in (1..of_key.len()).rev() {
                of_key[index - 1].2 = of_key[index - 1].2.min(of_key[index].2);
            }
        }
        if !self.lookups.only_written_by_cut_off() {
            self.resets.retain(|reset| !self.reverts.contains_key(&(reset.key, reset.version.stamp)));
        }
        self.resets.sort_unstable_by_key(|reset| (reset.key, reset.first_lookup, reset.version));
        for of_key in self.resets.chunk_by_mut(|one, other| one.key == other.key) {
            for index in 1..of_key.len() {
                of_key[index].latest_version = of_key[index].version.max(of_key[index - 1].latest_version);
                of_key[index].latest_stamp = of_key[index].version.stamp.max(of_key[index - 1].latest_stamp);
            }
            for index in (1..of_key.len()).rev() {
                of_key[index - 1].earliest_stamp = of_key[index - 1].earliest_stamp.min(of_key[index].earliest_stamp);
            }
        }
    }

    /// Whether no event is hidden.
    pub(super) fn is_empty(&self) -> bool {
        self.reverts.is_empty() && self.resets.is_empty() && self.restores.is_empty()
    }

    /// Calls `found` with each part of `lookups` from which `event` is not hidden. `lookups` end with those of their key.
    pub(super) fn visible_ranges(
        &self,
        event: &Event,
        arrival: WriteStamp,
        lookups: Range<usize>,
        mut found: impl FnMut(Range<usize>),
    ) {
        let (key, mut start) = (lookups.end, lookups.start);
        let restored = if event.operation == Operation::Patch { key } else { self.restored_from(key, arrival) };
        let end = self.reverted_from(key, event.version.stamp).min(restored);
        if !self.lookups.only_written_by_cut_off()
            && event.outlives_earlier_resets()
            && self.resets_after(key, event.version).next().is_some_and(|it| it.earliest_stamp < event.version.stamp)
        {
            start = self.lookups.first_after(lookups, event.version.stamp);
        }
        let written = if event.source == Source::Restore { arrival } else { event.version.stamp };
        for reset in self.resets_hiding(key, event, written) {
            if start >= end {
                return;
            }
            if start < reset.first_lookup {
                found(start..reset.first_lookup.min(end));
            }
            start = start.max(reset.first_lookup).max(self.reverted_from(key, reset.version.stamp));
        }
        if start < end {
            found(start..end);
        }
    }

    /// Whether `event`, which is not backdated, is hidden from `lookup`, whose key has the lookups up to `key_end`.
    pub(super) fn hides(&self, event: &Event, lookup: usize, key_end: usize) -> bool {
        let mut is_visible = false;
        self.visible_ranges(event, event.version.stamp, lookup..key_end, |range| is_visible |= range.contains(&lookup));
        !is_visible
    }

    /// The first lookup for which the key's event with this stamp is taken back, or else the end of the key's lookups.
    fn reverted_from(&self, key: Key, stamp: WriteStamp) -> usize {
        self.reverts.get(&(key, stamp)).copied().unwrap_or(key)
    }

    /// The first lookup that sees a restore of the key after `arrival`, or else the end of the key's lookups.
    fn restored_from(&self, key: Key, arrival: WriteStamp) -> usize {
        let next = self.restores.partition_point(|(key_of, stamp, _)| (*key_of, *stamp) <= (key, arrival));
        self.restores.get(next).filter(|(key_of, ..)| *key_of == key).map_or(key, |(.., first)| *first)
    }

    /// The hard deletes of a key, from the first one that is newer than a version.
    fn resets_after(&self, key: Key, version: Version) -> impl Iterator<Item = &Reset> {
        let first = self.resets.partition_point(|reset| (reset.key, reset.latest_version) <= (key, version));
        self.resets[first..].iter().take_while(move |reset| reset.key == key)
    }

    /// Whether a lookup, whose key has the lookups up to `key_end`, sees a hard delete after an event time.
    pub(super) fn has_reset_after(&self, event_time: EventTime, lookup: usize, key_end: usize) -> bool {
        let first = self.resets_after(key_end, Version { event_time, stamp: WriteStamp(u64::MAX) }).next();
        first.is_some_and(|it| (it.first_lookup..self.reverted_from(key_end, it.version.stamp)).contains(&lookup))
    }

    /// The hard deletes that hide an event for good, by their first lookups. An old file must not bring back a deleted
    /// record, whenever it is loaded.
    fn resets_hiding<'a>(&'a self, key: Key, event: &'a Event, written: WriteStamp) -> impl Iterator<Item = &'a Reset> {
        let hides = move |version: &Version, stamp: WriteStamp| {
            supersedes(version, &event.version) && (!event.outlives_earlier_resets() || stamp > written)
        };
        let is_before =
            |reset: &Reset| reset.key < key || (reset.key == key && !hides(&reset.latest_version, reset.latest_stamp));
        let of_key =
            self.resets[self.resets.partition_point(is_before)..].iter().take_while(move |reset| reset.key == key);
        of_key.filter(move |reset| hides(&reset.version, reset.version.stamp))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.reverts.capacity() * size_of::<((Key, WriteStamp), usize)>()
            + self.resets.capacity() * size_of::<Reset>()
            + self.restores.capacity() * size_of::<(Key, WriteStamp, usize)>()
    }
}
