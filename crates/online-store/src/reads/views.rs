//! What the forwarder and the repair of window views read from a shard.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use granary_proto::internal::view_command::Change;
use granary_proto::internal::{EntityCell, ListCells, SourceEvent, ViewCommand, ViewReply, ViewResponse, ViewState};
use granary_types::{ApiError, FeatureGroupId, Slot};
use tokio::sync::Notify;

use crate::error::Error;
use crate::state_machine::views::OpenView;
use crate::storage::cell::{self, PREFIX_LEN, StoredCell};
use crate::storage::rows::ScanCursors;
use crate::store::ShardStore;

/// The most cells that one page of a listing looks at.
const LISTED_CELLS_MAX: usize = 1_024;

/// The next events of a shard's outbox.
#[derive(Debug)]
pub struct OutboxPage {
    /// In order.
    pub events: Vec<SourceEvent>,
    /// By feature group: the last event that was dropped.
    pub dropped: BTreeMap<u32, u64>,
    /// The views that are open, by id. These include all that were open when the events were written, unless deleted
    /// since.
    pub views: Arc<BTreeMap<u32, OpenView>>,
}

/// The status of a shard's outbox. All positions are sequence numbers of the change log.
#[derive(Debug, Clone, Copy)]
pub struct OutboxStatus {
    /// The first event that the outbox has.
    pub first: Option<u64>,
    /// The last event that it has ever had.
    pub end: u64,
    /// Up to where it is trimmed, because the events are delivered.
    pub delivered: u64,
    /// The last event of the change log.
    pub last_sequence: u64,
    /// The memory of the events.
    pub bytes: u64,
}

impl ShardStore {
    /// The open views, by id.
    pub fn views(&self) -> Arc<BTreeMap<u32, OpenView>> {
        Arc::clone(&self.inner.views.read())
    }

    /// [`OutboxStatus::end`], without waiting for apply. The first `listener` is notified whenever the end moves.
    pub fn watch_outbox(&self, listener: &Arc<Notify>) -> u64 {
        self.inner.outbox_listener.get_or_init(|| Arc::clone(listener));
        self.inner.outbox_end.load(Ordering::SeqCst)
    }

    /// The status of the outbox.
    pub fn outbox(&self) -> OutboxStatus {
        let control = self.inner.control.lock();
        let (outbox, last_sequence) = (&control.views.outbox, control.change_log.last_sequence());
        let first = outbox.after(0).next().map(|event| event.sequence);
        OutboxStatus { first, end: outbox.end(), delivered: outbox.delivered, last_sequence, bytes: outbox.bytes() }
    }

    /// Up to `events_max` events of the outbox after `sequence`.
    pub fn outbox_after(&self, sequence: u64, events_max: usize) -> OutboxPage {
        let views = &self.inner.control.lock().views;
        let events = views.outbox.after(sequence).take(events_max).cloned().collect();
        OutboxPage { events, dropped: views.outbox.dropped.clone(), views: Arc::clone(&views.open) }
    }

    /// When the first event of `source` after `sequence` in the outbox was written, in nanoseconds since the Unix
    /// epoch.
    pub fn first_written_after(&self, sequence: u64, source: FeatureGroupId) -> Option<u64> {
        let outbox = self.inner.control.lock().views.outbox.clone();
        outbox.after(sequence).find(|event| event.feature_group == source.0).map(|event| event.stamp)
    }

    /// Refuses a command that would stop the replicas, and so must not enter the Raft log.
    ///
    /// # Errors
    /// `Invalid` or `Corrupt`.
    pub fn check_view_command(&self, command: &ViewCommand) -> Result<(), ApiError> {
        let views = self.views();
        match command.change.as_ref().ok_or_else(|| ApiError::invalid("this version does not know the command"))? {
            Change::Open(definition) => drop(OpenView::new(definition, ViewState::default())?),
            Change::AddEvents(add) => {
                for event in add.batches.iter().flat_map(|batch| &batch.events) {
                    views.get(&event.view).map_or(Ok(()), |view| view.layout.check_event(&event.event))?;
                }
            }
            Change::Replace(replace) => {
                for it in &replace.cells {
                    views.get(&command.view).map(|view| view.cell(&it.cell)).transpose()?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Fills in the cells of entities, and returns them with the state and the cursors that they belong to. Reads the
    /// disk while apply waits, so there should be few entities.
    ///
    /// # Errors
    /// Those of reading the rows.
    pub fn read_view_cells(&self, view: u32, mut cells: Vec<EntityCell>) -> Result<ViewResponse, Error> {
        let views = &self.inner.control.lock().views;
        for it in &mut cells {
            let key = cell::view_key(it.slot, view, &it.entity);
            let stored = self.inner.rows.get(&key)?.map(|stored| StoredCell::decode(&key, &stored)).transpose()?;
            it.cell = stored.and_then(|stored| stored.row().cloned()).unwrap_or_default();
        }
        let reply = Some(ViewReply { cursors: views.cursors.clone(), ..ViewReply::default() });
        Ok(ViewResponse {
            cells,
            reply,
            state: views.open.get(&view).map(|it| it.state.clone()),
            ..ViewResponse::default()
        })
    }

    /// Lists the next entities of a view. Reads the disk.
    ///
    /// # Errors
    /// Those of reading the rows.
    pub fn list_view_cells(&self, id: u32, ListCells { after, for_sweep }: ListCells) -> Result<ViewResponse, Error> {
        let (mut page, mut seen, slots) = (ViewResponse::default(), 0, Arc::clone(&self.inner.slots.read()));
        let Some(view) = self.views().get(&id).cloned() else { return Ok(page) };
        let start_of = |slot: Slot| EntityCell { slot: slot.0.into(), ..EntityCell::default() };
        let mut cursors = ScanCursors::default();
        let mut position = after.or_else(|| slots.after(None).map(start_of));
        while let Some(EntityCell { slot, entity, .. }) = position.filter(|_| page.next.is_none()) {
            let _ = self.inner.rows.scan_group(&mut cursors, cell::view_key(slot, id, &entity), |key, stored| {
                let listed =
                    EntityCell { slot, entity: Bytes::copy_from_slice(&key[PREFIX_LEN..]), cell: Bytes::new() };
                seen += 1;
                page.next = (seen == LISTED_CELLS_MAX).then(|| listed.clone());
                if for_sweep.as_ref().map_or(Ok(true), |sweep| is_swept(&view, key, stored, sweep.ends_rebuild))? {
                    page.cells.push(listed);
                }
                Ok(if page.next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            position = slots.after(Some(Slot(slot as u16))).map(start_of);
        }
        Ok(page)
    }
}

fn is_swept(view: &OpenView, key: &[u8], stored: &Bytes, ends_rebuild: bool) -> Result<bool, Error> {
    let stored = StoredCell::decode(key, stored)?;
    let cell = view.cell(stored.windows()).map_err(|_| Error::corrupt("the cell of a view is malformed", key))?;
    Ok(view.is_idle(&cell, ends_rebuild) || (ends_rebuild && cell.has_unconfirmed_events()))
}
