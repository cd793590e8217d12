//! Computes aggregates from cells.
//!
//! A window contains all shorter windows. So the reader walks a cell's events once for each measure, from the newest to
//! the oldest, and takes the value of each window from the running state when it reaches that window's tail.

use granary_types::FeatureValue;

use crate::cell::Cell;
use crate::codec::Malformed;
use crate::event::ValueCursor;
use crate::layout::{Layout, Output};
use crate::state::{Measure, State};
use crate::tiles::Tiles;
use crate::window::Window;

/// Computes some aggregates of a view for one cell after the other.
#[derive(Debug)]
pub struct CellReader {
    /// The shortest window first.
    windows: Vec<WindowRead>,
    /// In the order of their values.
    measures: Vec<MeasureRead>,
    /// The cut-off for which the windows have their tails.
    cut_off: Option<i64>,
}

#[derive(Debug)]
struct WindowRead {
    window: Window,
    tail: i64,
    level: usize,
    /// The index of the window's oldest event in the cell that is being read.
    first_event: usize,
}

#[derive(Debug)]
struct MeasureRead {
    measure: Measure,
    /// The index of each aggregate and of its window, the shortest window first.
    aggregates: Vec<(usize, usize)>,
}

/// Why a cell has no values for a cut-off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Events of the window were dropped, or share a tile with events after the cut-off.
    #[error("the online store has no exact values, because the entity has events after the cut-off")]
    OutOfReach,
    /// The window begins before the time from which the view has all events.
    #[error("the online store has no exact values, because it lacks the oldest events of the window")]
    Incomplete,
    /// The cell is damaged.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl CellReader {
    /// A reader of the aggregates with these indexes.
    pub fn new(layout: &Layout, aggregates: impl IntoIterator<Item = usize>) -> Self {
        let (mut windows, mut measures) = (Vec::new(), Vec::<MeasureRead>::new());
        for (index, (window, aggregates)) in layout.by_window(aggregates).into_iter().enumerate() {
            windows.push(WindowRead { window, tail: 0, level: layout.outputs[aggregates[0]].level, first_event: 0 });
            for aggregate in aggregates {
                let measure = layout.outputs[aggregate].measure.shared();
                match measures.iter_mut().find(|known| known.measure == measure) {
                    Some(known) => known.aggregates.push((aggregate, index)),
                    None => measures.push(MeasureRead { measure, aggregates: vec![(aggregate, index)] }),
                }
            }
        }
        measures.sort_by_key(|it| it.measure.value);
        Self { windows, measures, cut_off: None }
    }

    /// Sets `values[index]` for each of the reader's aggregates to its value at a cut-off; `None` is null. The view has
    /// all events from `complete_from` on.
    ///
    /// # Errors
    /// See [`ReadError`]. Some values may then be set.
    pub fn read(
        &mut self,
        cell: &Cell<'_>,
        cut_off: i64,
        complete_from: i64,
        values: &mut [Option<FeatureValue>],
    ) -> Result<(), ReadError> {
        let events = &cell.events[..self.place_windows(cell, cut_off, complete_from)?];
        let mut cursors: Vec<_> = events.iter().map(|(event, _)| ValueCursor::of(event)).collect();
        for MeasureRead { measure, aggregates } in &self.measures {
            let (mut state, mut end) = (measure.empty(), events.len());
            for &(aggregate, window) in aggregates {
                let WindowRead { tail, level, first_event, .. } = self.windows[window];
                let older =
                    events[first_event..end].iter().map(|(event, _)| &event.order).zip(&mut cursors[first_event..end]);
                measure.add_all(&mut state, older.rev())?;
                end = first_event;
                let (output, parts) = (&cell.layout.outputs[aggregate], &cell.levels[level]);
                values[aggregate] = match parts.iter().all(Tiles::is_empty) {
                    true => output.measure.finish(&state),
                    false => with_tiles(output, state.clone(), parts, (tail, cut_off))?,
                };
            }
        }
        Ok(())
    }

    /// Finds where each window begins, and returns the number of events before the cut-off.
    fn place_windows(&mut self, cell: &Cell<'_>, cut_off: i64, complete_from: i64) -> Result<usize, ReadError> {
        if self.cut_off.replace(cut_off) != Some(cut_off) {
            self.windows.iter_mut().for_each(|it| it.tail = it.window.tail(cut_off));
        }
        for WindowRead { tail, level, first_event, .. } in &mut self.windows {
            let (parts, level) = (&cell.levels[*level], &cell.layout.levels[*level]);
            if *tail < complete_from {
                return Err(ReadError::Incomplete);
            }
            if parts.iter().any(|it| it.lacks_events(*tail, cut_off) || it.split_by(level, cut_off).is_some()) {
                return Err(ReadError::OutOfReach);
            }
            *first_event = cell.count_before(*tail);
        }
        Ok(cell.count_before(cut_off))
    }
}

fn with_tiles(
    output: &Output,
    mut state: State,
    parts: &[Tiles<'_>],
    (tail, cut_off): (i64, i64),
) -> Result<Option<FeatureValue>, Malformed> {
    parts.iter().try_for_each(|tiles| tiles.aggregate(output, tail, cut_off, &mut state))?;
    Ok(output.measure.finish(&state))
}
