//! Applies the commands of window views.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use granary_proto::internal::view_command::Change;
use granary_proto::internal::{Cut, ForwardedEvents, SweepCells, ViewCommand, ViewReply, ViewState};
use granary_proto::v1;
use granary_types::WriteStamp;
use granary_types::mutants::{Mutant, is_planted};
use granary_windows::Malformed;

use super::control::Control;
use super::views::OpenView;
use crate::error::Error;
use crate::storage::cell::{self, StoredCell};
use crate::storage::rows::Rows;

/// The state that one command is applied to.
pub(super) struct ApplyViews<'a> {
    pub(super) control: &'a mut Control,
    pub(super) rows: &'a Rows,
    pub(super) index: u64,
}

/// A change of one cell.
#[derive(Clone, Copy)]
enum Edit<'a> {
    Add(&'a [&'a [u8]]),
    Replace { since: i64, base: &'a [u8] },
    Sweep { ends_rebuild: bool },
}

impl ApplyViews<'_> {
    pub(super) fn command(
        mut self,
        ViewCommand { stamp, view: id, generation, change }: ViewCommand,
    ) -> Result<ViewReply, Error> {
        self.control.last_stamp = self.control.last_stamp.next(WriteStamp(stamp));
        let open = Arc::clone(&self.control.views.open);
        let view = open.get(&id);
        let current = view.filter(|view| view.state.generation == generation || is_planted(Mutant::RepairIsNotFenced));
        match (change.ok_or_else(|| self.error("this version does not know the command for a view"))?, view, current) {
            (Change::AddEvents(add), ..) => self.add_events(&add.batches)?,
            (Change::TrimOutbox(sequence), ..) => self.control.views.outbox.trim(sequence),
            (Change::Open(_), Some(_), _) => {}
            (Change::Open(definition), None, _) if !self.control.deleted_groups.contains(id) => {
                self.open(id, &definition)?
            }
            (Change::Cut(cut), Some(_), _) => return Ok(self.cut(id, cut)),
            (Change::SaveProgress(progress), Some(_), _) => self.state(id).progress = Some(progress),
            (Change::Replace(replace), _, Some(view)) => {
                for it in &replace.cells {
                    self.edit(
                        view,
                        cell::view_key(it.slot, id, &it.entity),
                        Edit::Replace { since: replace.since, base: &it.cell },
                    )?;
                }
            }
            (Change::Sweep(sweep), _, Some(view)) => self.sweep(id, view, &sweep)?,
            (Change::SetReady(complete_from), _, Some(_)) => {
                let state = self.state(id);
                (state.is_ready, state.complete_from) = (true, complete_from);
            }
            _ => return Ok(ViewReply { is_refused: true, ..ViewReply::default() }),
        }
        Ok(ViewReply::default())
    }

    fn error(&self, detail: impl ToString) -> Error {
        Error::Entry { index: self.index, detail: detail.to_string() }
    }

    fn state(&mut self, id: u32) -> &mut ViewState {
        &mut Arc::make_mut(&mut self.control.views.open).get_mut(&id).expect("the view is open").state
    }

    fn open(&mut self, id: u32, definition: &v1::WindowView) -> Result<(), Error> {
        let view = OpenView::new(definition, ViewState { complete_from: i64::MIN, ..ViewState::default() });
        let view = view.map_err(|error| self.error(error))?;
        Arc::make_mut(&mut self.control.views.open).insert(id, view);
        Ok(())
    }

    /// Skips the events of a view that is not open. Its backfill has these events, because its cut comes later.
    fn add_events(&mut self, batches: &[ForwardedEvents]) -> Result<(), Error> {
        let (views, mut by_cell) = (&mut self.control.views, BTreeMap::<_, Vec<&[u8]>>::new());
        for batch in batches {
            let cursor = views.raise_cursor(batch.source_shard, batch.last_sequence);
            if !batch.gaps.is_empty() && batch.last_sequence > cursor && !is_planted(Mutant::ViewIgnoresGap) {
                let has_gap = |id: &u32, view: &OpenView| {
                    batch.gaps.contains(id) || batch.gaps.contains(&view.definition.source.0)
                };
                for (_, OpenView { state, .. }) in
                    Arc::make_mut(&mut views.open).iter_mut().filter(|(id, view)| has_gap(id, view))
                {
                    // The new generation ends a rebuild whose cut was before the gap.
                    (state.is_ready, state.generation) = (false, state.generation + 1);
                }
            }
            for event in batch.events.iter().filter(|it| it.sequence > cursor || is_planted(Mutant::ViewIgnoresCursor))
            {
                by_cell.entry((event.view, event.slot, &event.entity)).or_default().push(&event.event);
            }
        }
        let open = Arc::clone(&views.open);
        for ((id, slot, entity), events) in by_cell {
            if let Some(view) = open.get(&id) {
                self.edit(view, cell::view_key(slot, id, entity), Edit::Add(&events))?;
            }
        }
        Ok(())
    }

    fn cut(&mut self, id: u32, cut: Cut) -> ViewReply {
        for (source, sequence) in cut.delivered.into_iter().filter(|_| !is_planted(Mutant::CutKeepsCursors)) {
            self.control.views.raise_cursor(source, sequence);
        }
        let state = self.state(id);
        (state.generation, state.complete_from) = (state.generation + 1, state.complete_from.max(cut.complete_from));
        ViewReply { is_refused: false, generation: state.generation, cursors: self.control.views.cursors.clone() }
    }

    fn sweep(&mut self, id: u32, view: &OpenView, sweep: &SweepCells) -> Result<(), Error> {
        let edit = Edit::Sweep { ends_rebuild: sweep.ends_rebuild };
        sweep.cells.iter().try_for_each(|it| self.edit(view, cell::view_key(it.slot, id, &it.entity), edit))
    }

    fn edit(&mut self, view: &OpenView, key: Bytes, edit: Edit<'_>) -> Result<(), Error> {
        let (stamp, stored) = (self.control.last_stamp, self.rows.get(&key)?);
        let old = stored.as_ref().map(|stored| StoredCell::decode(&key, stored)).transpose()?.unwrap_or_default();
        let edited = edited(view, old.windows(), edit, stamp).map_err(|error| self.error(error))?;
        if let Some(bytes) = edited {
            self.control.put_cell(self.rows, key, stored.as_ref(), &StoredCell::of_windows(bytes.into(), stamp));
        } else if let Some(stored) = stored {
            self.control.remove_cell(self.rows, &key, &stored)?;
        }
        Ok(())
    }
}

/// `None` if the cell is removed.
fn edited(view: &OpenView, old: &[u8], edit: Edit<'_>, stamp: WriteStamp) -> Result<Option<Vec<u8>>, Malformed> {
    let mut cell = view.cell(old)?;
    match edit {
        Edit::Add(events) => events.iter().try_for_each(|event| cell.add(event))?,
        Edit::Replace { since, base } => cell.replace(since, base)?,
        Edit::Sweep { ends_rebuild } => {
            if ends_rebuild && cell.has_unconfirmed_events() {
                cell.replace(i64::MIN, &[])?;
            }
            if view.is_idle(&cell, ends_rebuild) {
                return Ok(None);
            }
        }
    }
    cell.compact(stamp.0.cast_signed())?;
    Ok(Some(cell.encode()))
}
