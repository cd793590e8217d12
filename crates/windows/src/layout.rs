//! The layout of a view's events and tiles, which is derived from its definition.

use granary_types::Scalar;
use granary_types::computed::{Aggregate, Function, WindowView};

use crate::codec::{Malformed, Reader};
use crate::event::{Datum, Event, EventOrder};
use crate::state::Measure;
use crate::window::{MINUTE, Window};

/// A view is refused if the cell of a busy entity would be larger ([`Layout::full_cell_bytes`]). Each event rewrites
/// its cell.
pub const CELL_BYTES_MAX: usize = 512 << 10;

/// How many of an entity's newest events are kept one by one, not counting those in the future.
pub(crate) const RECENT_EVENTS_MAX: usize = 64;

/// How far the clocks of routers, nodes and writers may differ.
pub(crate) const CLOCK_SKEW_MAX: i64 = MINUTE;

/// What the events and the tiles of one view contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The values of an event: the index of an argument, and what is kept of it.
    values: Vec<(usize, Form)>,
    pub(crate) levels: Vec<Level>,
    /// One for each aggregate.
    pub(crate) outputs: Vec<Output>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Presence,
    Value,
    Hash,
}

/// The tiles of all windows with one hop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Level {
    /// The longest of these windows.
    pub(crate) window: Window,
    /// A tile has one state for each measure.
    pub(crate) measures: Vec<Measure>,
}

/// Where an aggregate finds its states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Output {
    pub(crate) measure: Measure,
    pub(crate) window: Window,
    pub(crate) level: usize,
    pub(crate) state: usize,
}

impl Layout {
    /// The layout of a view that has passed [`WindowView::check`].
    pub fn of(view: &WindowView) -> Self {
        let (mut values, mut hops, mut levels, mut outputs) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for &Aggregate { function, argument, window_seconds } in &view.aggregates {
            let form = match function {
                Function::Count => Form::Presence,
                Function::ApproxDistinct => Form::Hash,
                _ => Form::Value,
            };
            let measure =
                Measure { function, value: intern(&mut values, (argument, form)), kind: view.arguments[argument].kind };
            let window = Window::of(window_seconds);
            let level = intern(&mut hops, window.hop);
            levels.resize(hops.len(), Level { window, measures: Vec::new() });
            levels[level].window = window.max(levels[level].window);
            outputs.push(Output {
                measure,
                window,
                level,
                state: intern(&mut levels[level].measures, measure.shared()),
            });
        }
        Self { values, levels, outputs }
    }

    /// Appends the values of an event to `out`. `argument` returns the value of each of the view's arguments, which
    /// must be finite.
    #[inline]
    pub fn encode_values<'a>(&self, argument: impl Fn(usize) -> Option<Scalar<'a>>, out: &mut Vec<u8>) {
        for (index, form) in &self.values {
            let datum = argument(*index).map_or(Datum::Null, |value| match form {
                Form::Presence => Datum::Omitted,
                Form::Value => Datum::of(value),
                Form::Hash => Datum::of(value).hashed(),
            });
            datum.encode(out);
        }
    }

    /// Checks that bytes are one [encoded](Event::encode) event of the view.
    ///
    /// # Errors
    /// If they are not.
    pub fn check_event(&self, bytes: &[u8]) -> Result<(), Malformed> {
        let mut rest = Reader(bytes);
        let mut values = Reader(Event::decode(&mut rest)?.values);
        self.values.iter().try_for_each(|_| Datum::decode(&mut values).map(drop))?;
        if rest.0.is_empty() && values.0.is_empty() { Ok(()) } else { Err(Malformed) }
    }

    /// Some aggregates by window, the shortest window first. Those of a window are in the order of their values.
    pub(crate) fn by_window(&self, aggregates: impl IntoIterator<Item = usize>) -> Vec<(Window, Vec<usize>)> {
        let mut sorted = Vec::from_iter(aggregates);
        sorted.sort_by_key(|it| (self.window(*it), self.outputs[*it].measure.value));
        let of_windows = sorted.chunk_by(|one, other| self.window(*one) == self.window(*other));
        of_windows.map(|of_window| (self.window(of_window[0]), of_window.to_vec())).collect()
    }

    /// The window of an aggregate.
    pub fn window(&self, aggregate: usize) -> Window {
        self.outputs[aggregate].window
    }

    /// The longest window. At any cut-off, no other window has an earlier tail.
    pub fn longest_window(&self) -> Window {
        self.levels.iter().map(|level| level.window).max().expect("a view has an aggregate")
    }

    /// The size of the cell of an entity that has many events in every hop, with long texts and many distinct values.
    pub fn full_cell_bytes(&self) -> usize {
        let of_value = |value| {
            self.outputs.iter().filter(|it| it.measure.value == value).map(|it| it.measure.value_bytes_max()).max()
        };
        let event = size_of::<EventOrder>() + 3 + (0..self.values.len()).filter_map(of_value).sum::<usize>();
        let tile = |level: &Level| 10 + level.measures.iter().map(|measure| measure.full_state_bytes()).sum::<usize>();
        RECENT_EVENTS_MAX * event + self.levels.iter().map(|level| level.tile_count() * tile(level)).sum::<usize>()
    }
}

impl Level {
    /// The most tiles of an entity that has no events in the future.
    pub(crate) fn tile_count(&self) -> usize {
        ((self.window.length + CLOCK_SKEW_MAX) / self.window.hop) as usize + 2
    }
}

/// The index of an item, which is added if it is new.
fn intern<T: PartialEq>(items: &mut Vec<T>, item: T) -> usize {
    items.iter().position(|known| *known == item).unwrap_or_else(|| {
        items.push(item);
        items.len() - 1
    })
}
