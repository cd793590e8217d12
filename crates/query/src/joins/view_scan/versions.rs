//! Decides which of the rows with one record identifier and event time is the event: the last write that is not
//! reverted.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use granary_windows::EventOrder;

/// The cut-offs of an event that is always known.
pub(super) const ALWAYS: Range<i64> = i64::MIN..i64::MAX;

/// A row that shares its record identifier and event time with another row.
#[derive(Debug, Clone, Copy)]
pub(super) struct Version {
    /// For the marker of a revert, the stamp is that of the rows which it takes back.
    pub(super) order: EventOrder,
    pub(super) is_revert: bool,
    /// Whether the row has values, which a delete has not.
    pub(super) is_put: bool,
    /// The first cut-off that knows of the row.
    pub(super) known_from: i64,
    /// Whether the last repair has not seen the row.
    pub(super) is_new: bool,
}

/// When the rows with one stamp count.
#[derive(Debug)]
pub(super) struct Standing {
    pub(super) cut_offs: Vec<Range<i64>>,
    /// A hash of the first such row that was visited. Imported rows can share a stamp, and must then be equal.
    pub(super) visited: Option<u64>,
}

/// The rows of a part of a table that are not the only row of their event.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The [`identity`](crate::repeats::identity) of all such events.
    pub(super) identities: HashSet<u64, ahash::RandomState>,
    /// Those of their rows that count at some cut-off.
    pub(super) standing: HashMap<EventOrder, Standing, ahash::RandomState>,
}

/// Sorts the rows, and returns those of each event, the last write first.
fn by_event(rows: &mut [Version]) -> impl Iterator<Item = &[Version]> {
    rows.sort_unstable_by_key(|Version { order, .. }| (order.time, order.record, std::cmp::Reverse(order.stamp)));
    rows.chunk_by(|one, other| (one.order.time, one.order.record) == (other.order.time, other.order.record))
}

impl Versions {
    /// Lets each row count for the cut-offs that know of it, but not of its revert, and at which no later write counts.
    /// With `includes_late`, the row that counts now also counts for the cut-offs at which no put of its event counts.
    pub(super) fn keep_winners(&mut self, mut rows: Vec<Version>, includes_late: bool) {
        for of_event in by_event(&mut rows) {
            let (mut open, mut deleted, mut present) = (vec![ALWAYS], Vec::new(), None);
            for of_stamp in of_event.chunk_by(|one, other| one.order == other.order) {
                let first =
                    |is_revert| of_stamp.iter().filter(|it| it.is_revert == is_revert).map(|it| it.known_from).min();
                let [start, end] = [false, true].map(|is_revert| first(is_revert).unwrap_or(i64::MAX));
                let cut_offs: Vec<_> =
                    open.iter().map(|it| it.start.max(start)..it.end.min(end)).filter(|it| !it.is_empty()).collect();
                if !cut_offs.is_empty() {
                    open = open
                        .iter()
                        .flat_map(|it| [it.start..it.end.min(start), it.start.max(end)..it.end])
                        .filter(|it| !it.is_empty())
                        .collect();
                    if !of_stamp.iter().any(|it| it.is_put) {
                        deleted.extend(cut_offs.iter().cloned());
                    } else if cut_offs.iter().any(|it| it.end == i64::MAX) {
                        present = Some(of_stamp[0].order);
                    }
                    self.standing.insert(of_stamp[0].order, Standing { cut_offs, visited: None });
                }
            }
            if let Some(standing) = present.filter(|_| includes_late).and_then(|order| self.standing.get_mut(&order)) {
                standing.cut_offs.extend(open.into_iter().chain(deleted));
            }
        }
    }

    /// Lets all rows of the events count that have a new row.
    pub(super) fn keep_rewritten(&mut self, mut rows: Vec<Version>) {
        for row in by_event(&mut rows).filter(|of_event| of_event.iter().any(|row| row.is_new)).flatten() {
            self.standing.insert(row.order, Standing { cut_offs: vec![ALWAYS], visited: None });
        }
    }
}
