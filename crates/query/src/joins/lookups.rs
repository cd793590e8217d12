//! The lookups of a block of the spine in one feature group: its distinct pairs of key and cut-off.
//!
//! Lookups are numbered in the order of key and cut-off. The lookups that see an event are then a range: those of its
//! key, from the first cut-off that is not before the event.

use std::mem::size_of;
use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use granary_types::{EventTime, WriteStamp};

use super::event::{Event, EventColumns};
use super::key_index::{KeyIndex, KeyRange};
use super::spine::{Spine, column_index};
use super::{Error, HISTORY, JoinSpec};

/// The distinct pairs of key and cut-off of a spine.
#[derive(Debug)]
pub(super) struct Lookups {
    keys: KeyIndex,
    identifier: String,
    only_written_by_cut_off: bool,
    /// The cut-off of each lookup.
    cut_offs: Vec<EventTime>,
    /// The first lookup of each key, followed by the number of lookups.
    starts: Vec<usize>,
    /// The lookup of each row of the spine that has a key and a cut-off.
    of_rows: Vec<Option<u32>>,
}

/// An event in a batch of the history, and the lookups that see it.
#[derive(Debug, Clone)]
pub(super) struct VisibleEvent {
    pub(super) row: usize,
    pub(super) event: Event,
    /// Its [`EventColumns::arrival`].
    pub(super) arrival: WriteStamp,
    pub(super) lookups: Range<usize>,
    /// Whether they end before the last lookup of the key, because the event is hidden from later ones.
    pub(super) is_cut_short: bool,
}

impl Lookups {
    /// Finds the lookups of a spine in a history whose record identifiers have the type `identifier`.
    ///
    /// # Errors
    /// `MissingColumn`, `AmbiguousColumn`, `KeyType`.
    pub(super) fn new(spine: &Spine, spec: &JoinSpec, identifier: &DataType) -> Result<Self, Error> {
        let mut keys = KeyIndex::new(identifier)?;
        let (key_name, key_columns) = spine.column(&spec.key_column)?;
        let mut rows = Vec::with_capacity(spine.row_count());
        let mut cut_offs = spine.cut_offs().iter().enumerate();
        for column in key_columns {
            let ids = keys.insert(&key_name, column)?.into_iter().zip(&mut cut_offs);
            rows.extend(ids.filter_map(|(key, (row, cut_off))| Some((key?, (*cut_off)?, row))));
        }
        let sorted_keys = keys.sort();
        rows.iter_mut().for_each(|(key, ..)| *key = sorted_keys[*key as usize]);
        rows.sort_unstable();

        let (mut cut_offs, mut starts) = (Vec::with_capacity(rows.len()), vec![0; keys.count() + 1]);
        let mut of_rows = vec![None; spine.row_count()];
        for (lookup, equal) in (0..).zip(rows.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1))) {
            let (key, cut_off, _) = equal[0];
            cut_offs.push(cut_off);
            starts[key as usize + 1] += 1;
            for (.., row) in equal {
                of_rows[*row] = Some(lookup);
            }
        }
        for key in 1..starts.len() {
            starts[key] += starts[key - 1];
        }
        let (identifier, only_written_by_cut_off) = (spec.identifier.clone(), spec.only_written_by_cut_off);
        Ok(Self { keys, identifier, only_written_by_cut_off, cut_offs, starts, of_rows })
    }

    /// The number of lookups.
    pub(super) fn count(&self) -> usize {
        self.cut_offs.len()
    }

    pub(super) fn cut_off(&self, lookup: usize) -> EventTime {
        self.cut_offs[lookup]
    }

    /// The record identifier of a lookup, for messages.
    pub(super) fn identifier(&self, lookup: usize) -> String {
        self.keys.text(self.starts.partition_point(|start| *start <= lookup) - 1)
    }

    pub(super) fn only_written_by_cut_off(&self) -> bool {
        self.only_written_by_cut_off
    }

    pub(super) fn key_range(&self) -> KeyRange {
        self.keys.range()
    }

    /// The lookups of the key with this canonical text, if that is a text or an integer.
    #[inline]
    pub(super) fn of_identifier(&self, identifier: &str) -> Option<Range<usize>> {
        self.keys.find_text(identifier).map(|key| self.starts[key as usize]..self.starts[key as usize + 1])
    }

    /// The lookups of each key.
    pub(super) fn by_key(&self) -> impl Iterator<Item = Range<usize>> {
        self.starts.windows(2).map(|bounds| bounds[0]..bounds[1])
    }

    /// The lookup of each row of the spine.
    pub(super) fn of_rows(&self) -> impl Iterator<Item = Option<usize>> {
        self.of_rows.iter().map(|lookup| lookup.map(|lookup| lookup as usize))
    }

    /// The earliest cut-off at which an event is visible, if the event has this [`EventColumns::arrival`].
    pub(super) fn visible_at(&self, event: &Event, arrival: WriteStamp) -> EventTime {
        if !self.only_written_by_cut_off {
            return event.version.event_time;
        }
        let written = EventTime::from_nanos(i128::from(arrival.0)).expect("u64 nanoseconds end in 2554");
        event.version.event_time.max(written)
    }

    /// The first of some lookups of one key whose cut-off is not before a write, or else their end.
    pub(super) fn first_after(&self, lookups: Range<usize>, write: WriteStamp) -> usize {
        lookups.start + self.cut_offs[lookups].partition_point(|cut_off| cut_off.nanos() < write.0.into())
    }

    /// The events of the keys that have lookups in a batch of the history, if `is_wanted` holds for those that see them.
    ///
    /// # Errors
    /// `MissingColumn`; `Damaged` for an invalid event of one of the spine's keys.
    pub(super) fn events(
        &self,
        batch: &RecordBatch,
        is_wanted: impl Fn(&Range<usize>) -> bool,
    ) -> Result<Vec<VisibleEvent>, Error> {
        let keys = self.keys.find(batch.column(column_index(HISTORY, batch.schema_ref(), &self.identifier)?))?;
        let columns = EventColumns::of(batch, self.only_written_by_cut_off)?;
        let mut visible = Vec::with_capacity(keys.len());
        for (row, key) in keys.into_iter().enumerate() {
            let Some(key) = key else { continue };
            let event = columns.event(row)?;
            let (start, end) = (self.starts[key as usize], self.starts[key as usize + 1]);
            let arrival = columns.arrival(row, &event)?;
            let visible_at = self.visible_at(&event, arrival);
            let first = start + self.cut_offs[start..end].partition_point(|cut_off| *cut_off < visible_at);
            if start < end && is_wanted(&(first..end)) {
                visible.push(VisibleEvent { row, event, arrival, lookups: first..end, is_cut_short: false });
            }
        }
        Ok(visible)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes()
            + self.cut_offs.capacity() * size_of::<EventTime>()
            + self.starts.len() * size_of::<usize>()
            + self.of_rows.len() * size_of::<Option<u32>>()
    }
}
