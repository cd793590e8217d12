//! The outbox of the views: the puts to their sources that are not yet delivered to the shards of their entities.
//!
//! It is separate from the change log, so a view that lags neither delays the offline store nor uses the budget by
//! which puts are refused. A full outbox drops its oldest events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use granary_proto::internal::SourceEvent;

/// The outbox may take this part of the change log's budget, in addition to that budget.
const BUDGET_DIVISOR: u64 = 4;

/// The least bound. The budget is tiny while a node is short of memory.
const BYTES_MIN: u64 = 1 << 20;

/// The bound if the change log has none.
const BYTES_MAX: u64 = 256 << 20;

const EVENTS_PER_CHUNK: usize = 256;

/// A part of the control state. A clone shares the events.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outbox {
    /// In order, and none is empty.
    chunks: VecDeque<Arc<VecDeque<SourceEvent>>>,
    bytes: u64,
    /// All shards have their events up to this sequence number, or know that they have missed some.
    pub(crate) delivered: u64,
    /// By feature group: the last event that was dropped, if it is after `delivered`.
    pub(crate) dropped: BTreeMap<u32, u64>,
}

impl Outbox {
    pub(crate) fn push(&mut self, event: SourceEvent) {
        self.bytes += bytes_of(&event);
        match self.chunks.back_mut().filter(|chunk| chunk.len() < EVENTS_PER_CHUNK) {
            Some(chunk) => Arc::make_mut(chunk).push_back(event),
            None => self.chunks.push_back(Arc::new([event].into())),
        }
    }

    /// Drops the oldest events while there are too many.
    pub(crate) fn limit(&mut self, change_log_budget: u64) {
        while self.bytes > outbox_bytes_max(change_log_budget)
            && let Some(event) = self.pop()
        {
            self.dropped.insert(event.feature_group, event.sequence);
        }
    }

    /// Removes the events that are delivered.
    pub(crate) fn trim(&mut self, sequence: u64) {
        self.delivered = self.delivered.max(sequence);
        self.dropped.retain(|_, dropped| *dropped > sequence);
        while self.chunks.front().is_some_and(|chunk| chunk[0].sequence <= sequence) {
            self.pop();
        }
    }

    fn pop(&mut self) -> Option<SourceEvent> {
        let event = Arc::make_mut(self.chunks.front_mut()?).pop_front()?;
        self.chunks.pop_front_if(|chunk| chunk.is_empty());
        self.bytes -= bytes_of(&event);
        Some(event)
    }

    /// The sequence number of the last event that has ever entered.
    pub(crate) fn end(&self) -> u64 {
        self.chunks
            .back()
            .and_then(|chunk| chunk.back())
            .map_or_else(|| self.dropped.values().copied().fold(self.delivered, u64::max), |event| event.sequence)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn after(&self, sequence: u64) -> impl Iterator<Item = &SourceEvent> {
        let first = self.chunks.partition_point(|chunk| chunk[chunk.len() - 1].sequence <= sequence);
        self.chunks
            .range(first..)
            .flat_map(move |chunk| chunk.range(chunk.partition_point(|it| it.sequence <= sequence)..))
    }

    pub(crate) fn chunks(&self) -> impl ExactSizeIterator<Item = Vec<SourceEvent>> {
        self.chunks.iter().map(|chunk| chunk.iter().cloned().collect())
    }
}

/// The bound of a shard's outbox, for the budget of its change log in bytes.
pub fn outbox_bytes_max(change_log_budget: u64) -> u64 {
    if change_log_budget == 0 { BYTES_MAX } else { BYTES_MIN.max(change_log_budget / BUDGET_DIVISOR) }
}

/// The same on every platform, because it decides which events are dropped.
fn bytes_of(event: &SourceEvent) -> u64 {
    96 + event.row.len() as u64
}
