//! The control state of window views (`docs/internals/adr/0044-window-views.md`).
//!
//! A shard has two parts in a view. As a source, it keeps the puts of its records in an [`Outbox`]. As the owner of
//! entities, it has a cursor for each source shard, by which it adds each event exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use granary_proto::convert::{view_from_wire, view_to_wire};
use granary_proto::internal::{SourceEvent, ViewState, ViewsState};
use granary_proto::v1;
use granary_types::computed::WindowView;
use granary_types::{Write, WriteStamp};
use granary_windows::{Cell, Layout, Malformed, nanos_of, record_hash};

use super::outbox::Outbox;

/// The open views, by id.
pub(crate) type OpenViews = BTreeMap<u32, OpenView>;

/// A view that a shard knows.
#[derive(Debug, Clone)]
pub struct OpenView {
    /// The definition.
    pub definition: Arc<WindowView>,
    /// What its cells contain.
    pub layout: Arc<Layout>,
    /// Its generation, and whether it can be read.
    pub state: ViewState,
}

impl OpenView {
    pub(crate) fn new(definition: &v1::WindowView, state: ViewState) -> Result<Self, granary_types::Error> {
        let definition = Arc::new(view_from_wire(definition)?);
        Ok(Self { layout: Arc::new(Layout::of(&definition)), definition, state })
    }

    /// Decodes a cell, in the view's generation.
    pub(crate) fn cell<'a>(&'a self, bytes: &'a [u8]) -> Result<Cell<'a>, Malformed> {
        let mut cell = Cell::decode(&self.layout, bytes)?;
        cell.advance(self.state.generation).map(|()| cell)
    }

    /// Whether a cell makes no difference to any read. The end of a rebuild may lower `complete_from`.
    pub(crate) fn is_idle(&self, cell: &Cell<'_>, ends_rebuild: bool) -> bool {
        cell.newest().is_none_or(|newest| newest < self.state.complete_from && !ends_rebuild)
    }
}

/// A part of the control state. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Views {
    pub(crate) open: Arc<OpenViews>,
    /// By source shard: the sequence number up to which this shard has its events.
    pub(crate) cursors: BTreeMap<u32, u64>,
    pub(crate) outbox: Outbox,
}

impl Views {
    /// Adds the next event of the change log to the outbox, if its group is the source of a view.
    pub(crate) fn capture(&mut self, write: &Write, sequence: u64, stamp: WriteStamp, budget: u64) {
        if self.open.values().any(|view| view.definition.source == write.group)
            && let Some(time) = nanos_of(write.event_time)
        {
            self.outbox.push(SourceEvent {
                sequence,
                feature_group: write.group.0,
                time,
                stamp: stamp.0,
                record_hash: record_hash(write.record.as_bytes()),
                // A copy, because the row is part of a whole Raft entry.
                row: Bytes::copy_from_slice(&write.row),
            });
            self.outbox.limit(budget);
        }
    }

    /// Forgets a view that was deleted.
    pub(crate) fn close(&mut self, view: u32) {
        if Arc::make_mut(&mut self.open).remove(&view).is_some() && self.open.is_empty() {
            self.outbox.trim(self.outbox.end());
        }
    }

    /// Raises the cursor of a source shard, and returns what it was.
    pub(crate) fn raise_cursor(&mut self, source: u32, sequence: u64) -> u64 {
        let cursor = self.cursors.entry(source).or_default();
        std::mem::replace(cursor, sequence.max(*cursor))
    }

    /// Without the events of the outbox. `None` if the shard has never had a view.
    pub(crate) fn to_wire(&self) -> Option<ViewsState> {
        let state = ViewsState {
            definitions: self.open.iter().map(|(id, view)| (*id, view_to_wire(&view.definition))).collect(),
            states: self.open.iter().map(|(id, view)| (*id, view.state.clone())).collect(),
            cursors: self.cursors.clone(),
            delivered_sequence: self.outbox.delivered,
            dropped_sequences: self.outbox.dropped.clone(),
        };
        (state != ViewsState::default()).then_some(state)
    }

    pub(crate) fn from_wire(mut state: ViewsState, events: Vec<SourceEvent>) -> Option<Self> {
        let open = |(id, definition)| Some((id, OpenView::new(&definition, state.states.remove(&id)?).ok()?));
        let open = Arc::new(state.definitions.into_iter().map(open).collect::<Option<_>>()?);
        let mut outbox = Outbox::default();
        (outbox.delivered, outbox.dropped) = (state.delivered_sequence, state.dropped_sequences);
        events.into_iter().for_each(|event| outbox.push(event));
        Some(Self { open, cursors: state.cursors, outbox })
    }
}
