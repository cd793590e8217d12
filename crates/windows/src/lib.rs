//! Aggregates over sliding windows of event time, as pure code that shards, routers and training sets share
//! (`docs/internals/adr/0044-window-views.md`).
//!
//! At the cut-off `c`, a window of length `W` has the events with `floor((c - W) / hop) * hop <= time < c`
//! ([`Window`]). No aggregate depends on the order in which events are added, so these two give the same bits:
//!
//! * a [`Cell`] holds the newest events of one entity, and partial aggregates (tiles) of its older events;
//! * [`RangeAggregates`] compute the features for many cut-offs, from events that stream past them.
//!
//! All times are nanoseconds since the Unix epoch.

mod cell;
mod cell_reader;
mod codec;
mod distinct;
mod event;
mod exact;
mod layout;
mod ranges;
mod state;
mod tiles;
mod window;

pub use cell::Cell;
pub use cell_reader::{CellReader, ReadError};
pub use codec::Malformed;
pub use event::{Event, EventOrder, TEXT_BYTES_MAX, record_hash};
pub use layout::{CELL_BYTES_MAX, Layout};
pub use ranges::{RangeAggregate, RangeAggregates};
pub use window::{DAY, MINUTE, SECOND, Window, nanos_of, nanos_of_parts};
