//! The resets (hard deletes) that each lookup sees, and the events that they hide.
//!
//! A later cut-off sees all resets that an earlier one sees. So an event that is hidden from one lookup is hidden from
//! all later lookups of its key.

use std::mem::size_of;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use granary_types::{EventTime, WriteStamp};

use super::Error;
use super::event::{Event, Operation};
use super::lookups::{Lookups, VisibleEvent};

/// The latest stamp and the latest event time of some resets, which need not be those of the same one.
#[derive(Debug, Clone, Copy)]
struct Latest {
    stamp: WriteStamp,
    event_time: EventTime,
}

fn merge(one: Option<Latest>, other: Option<Latest>) -> Option<Latest> {
    let (Some(one), Some(other)) = (one, other) else { return one.or(other) };
    Some(Latest { stamp: one.stamp.max(other.stamp), event_time: one.event_time.max(other.event_time) })
}

/// Collects the resets of a history, in any order.
#[derive(Debug)]
pub(super) struct ResetsBuilder {
    lookups: Arc<Lookups>,
    /// For each lookup, the resets that it is the first to see. Empty while there are none.
    first_seen: Vec<Option<Latest>>,
}

impl ResetsBuilder {
    pub(super) fn new(lookups: Arc<Lookups>) -> Self {
        Self { lookups, first_seen: Vec::new() }
    }

    /// Adds the resets in a batch of the history, and ignores its other events.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<(), Error> {
        for VisibleEvent { event, lookups, .. } in self.lookups.visible_events(batch)? {
            if event.operation == Operation::Reset {
                self.first_seen.resize(self.lookups.count(), None);
                let reset = Latest { stamp: event.version.stamp, event_time: event.version.event_time };
                self.first_seen[lookups.start] = merge(self.first_seen[lookups.start], Some(reset));
            }
        }
        Ok(())
    }

    pub(super) fn finish(self) -> (Arc<Lookups>, Resets) {
        let Self { lookups, first_seen: mut seen } = self;
        if !seen.is_empty() {
            for lookup in lookups.by_key().flat_map(|of_key| of_key.skip(1)) {
                seen[lookup] = merge(seen[lookup - 1], seen[lookup]);
            }
        }
        (lookups, Resets { seen })
    }
}

/// All resets that each lookup sees.
#[derive(Debug)]
pub(super) struct Resets {
    /// Empty if no lookup sees a reset.
    seen: Vec<Option<Latest>>,
}

impl Resets {
    /// The first of `lookups`, all of one key, from which no reset hides `event`. Resets hide Granary's own events by
    /// stamp, and imported rows by event time.
    pub(super) fn not_hiding(&self, event: &Event, lookups: Range<usize>) -> Range<usize> {
        let Some(seen) = self.seen.get(lookups.clone()) else { return lookups };
        let hides = |reset: Latest| match event.is_imported {
            true => event.version.event_time <= reset.event_time,
            false => event.version.stamp <= reset.stamp,
        };
        lookups.start..lookups.start + seen.partition_point(|reset| !reset.is_some_and(hides))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.seen.len() * size_of::<Option<Latest>>()
    }
}
