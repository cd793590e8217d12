//! Computes aggregates from cells.
//!
//! A window contains all shorter windows. So the reader walks a cell's events once, from the newest to the oldest, and
//! takes the values of each window from the running states when it reaches that window's tail.

use granary_types::FeatureValue;

use crate::cell::Cell;
use crate::codec::Malformed;
use crate::event::{Event, ValueCursor};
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
    running: Vec<Running>,
    /// The cut-off for which the windows have their tails.
    cut_off: Option<i64>,
}

#[derive(Debug)]
struct WindowRead {
    window: Window,
    tail: i64,
    level: usize,
    /// The index of each aggregate, and of its running state.
    aggregates: Vec<(usize, usize)>,
}

/// The state of a measure for the events that were walked so far.
#[derive(Debug)]
struct Running {
    measure: Measure,
    state: State,
    /// The index of the longest window that needs the state.
    last_window: usize,
}

/// Why a cell has no values for a cut-off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Events of the window were dropped, or share a tile with events after the cut-off.
    #[error("the online store has no exact values, because the entity has events after the cut-off")]
    OutOfReach,
    /// The cell is damaged.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl CellReader {
    /// A reader of the aggregates with these indexes.
    pub fn new(layout: &Layout, aggregates: impl IntoIterator<Item = usize>) -> Self {
        let (by_window, mut running) = (layout.by_window(aggregates), Vec::<Running>::new());
        let measure_of = |aggregate: &usize| layout.outputs[*aggregate].measure.shared();
        for (last_window, (_, aggregates)) in by_window.iter().enumerate().rev() {
            for measure in aggregates.iter().map(measure_of) {
                if running.iter().all(|known| known.measure != measure) {
                    running.push(Running { measure, state: measure.empty(), last_window });
                }
            }
        }
        running.sort_by_key(|it| it.measure.value);
        let with_state = |it: &usize| Some((*it, running.iter().position(|known| known.measure == measure_of(it))?));
        let windows = by_window.iter().map(|(window, aggregates)| WindowRead {
            window: *window,
            tail: 0,
            level: layout.outputs[aggregates[0]].level,
            aggregates: aggregates.iter().filter_map(with_state).collect(),
        });
        Self { windows: windows.collect(), running, cut_off: None }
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
        if self.cut_off.replace(cut_off) != Some(cut_off) {
            self.windows.iter_mut().for_each(|it| it.tail = it.window.tail(cut_off));
        }
        self.running.iter_mut().for_each(|it| it.state = it.measure.empty());
        let mut events = &cell.events[..cell.count_before(cut_off)];
        for (index, &WindowRead { tail, level, ref aggregates, .. }) in self.windows.iter().enumerate() {
            let (parts, level) = (&cell.levels[level], &cell.layout.levels[level]);
            let is_inexact = |it: &Tiles<'_>| it.lacks_events(tail, cut_off) || it.split_by(level, cut_off).is_some();
            if tail < complete_from || parts.iter().any(is_inexact) {
                return Err(ReadError::OutOfReach);
            }
            while let [older @ .., (event, _)] = events
                && event.order.time >= tail
            {
                add(&mut self.running, index, event)?;
                events = older;
            }
            for &(aggregate, running) in aggregates {
                let (output, state) = (&cell.layout.outputs[aggregate], &self.running[running].state);
                values[aggregate] = match parts.iter().all(Tiles::is_empty) {
                    true => output.measure.finish(state),
                    false => with_tiles(output, state.clone(), parts, (tail, cut_off))?,
                };
            }
        }
        Ok(())
    }
}

/// Adds an event to the states that the window with this index or a longer window needs.
#[inline]
fn add(running: &mut [Running], window: usize, event: &Event<'_>) -> Result<(), Malformed> {
    let mut values = ValueCursor::of(event);
    for Running { measure, state, .. } in running.iter_mut().filter(|it| it.last_window >= window) {
        measure.add(state, event.order, values.seek(measure.value)?);
    }
    Ok(())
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
