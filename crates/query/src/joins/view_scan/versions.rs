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
    /// The [`identity`] of all such events.
    pub(super) identities: HashSet<u64, ahash::RandomState>,
    /// Those of their rows that count at some cut-off.
    pub(super) standing: HashMap<EventOrder, Standing, ahash::RandomState>,
}

/// A hash of an event time and a record's hash.
#[inline]
pub(super) fn identity(time: i64, record: u64) -> u64 {
    record ^ time.cast_unsigned().wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32)
}

/// The [`identity`] of each row of a part, in buckets by the first byte. A bucket grows in small steps, and is searched
/// for repeats within the processor's cache.
#[derive(Debug)]
pub(super) struct Identities(Vec<Vec<u64>>);

impl Default for Identities {
    fn default() -> Self {
        Self(vec![Vec::new(); 256])
    }
}

impl Identities {
    #[inline]
    pub(super) fn push(&mut self, identity: u64) {
        let bucket = &mut self.0[(identity >> 56) as usize];
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(1 + bucket.len() / 4);
        }
        bucket.push(identity);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.iter().map(Vec::capacity).sum::<usize>() * size_of::<u64>()
    }

    /// The identities that have several rows; `None` if these are more than `rows_max` rows.
    pub(super) fn into_repeats(self, rows_max: usize) -> Option<Versions> {
        let (mut versions, mut seen, mut rows) = (Versions::default(), HashSet::<_, ahash::RandomState>::default(), 0);
        for bucket in self.0 {
            seen.clear();
            for repeat in bucket.into_iter().filter(|identity| !seen.insert(*identity)) {
                rows += 1 + usize::from(versions.identities.insert(repeat));
            }
            if rows > rows_max {
                return None;
            }
        }
        Some(versions)
    }
}

/// Sorts the rows, and returns those of each event, the last write first.
fn by_event(rows: &mut [Version]) -> impl Iterator<Item = &[Version]> {
    rows.sort_unstable_by_key(|Version { order, .. }| (order.time, order.record, std::cmp::Reverse(order.stamp)));
    rows.chunk_by(|one, other| (one.order.time, one.order.record) == (other.order.time, other.order.record))
}

impl Versions {
    /// Lets each row count for the cut-offs that know of it, but not of its revert, and at which no later write counts.
    pub(super) fn keep_winners(&mut self, mut rows: Vec<Version>) {
        for of_event in by_event(&mut rows) {
            let mut open = vec![ALWAYS];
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
                    self.standing.insert(of_stamp[0].order, Standing { cut_offs, visited: None });
                }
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
