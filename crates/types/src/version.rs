//! Record versions, and the one rule that decides which of two versions is newer.
//!
//! A [`Cell`] is the stored state of one record: its newest version and its last reset.

use std::cmp::Ordering;
use std::fmt;

use crate::{EventTime, FeatureOrdinal};

/// A hybrid logical time in nanoseconds since the Unix epoch: the shard leader's clock, raised if needed so that it
/// strictly increases with every write of the shard. Apply computes it from the stamp in the Raft entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WriteStamp(pub u64);

impl WriteStamp {
    /// The least distance of two writes of a shard, in nanoseconds. It is the unit of the column `write_time`, so that this
    /// column orders the writes in SQL.
    pub const STEP: u64 = 1_000;

    /// The stamp of the next write after the one stamped `self`, for a write that was proposed at `proposed`. It is a whole
    /// microsecond, and always later than `self`.
    #[must_use]
    pub fn next(self, proposed: Self) -> Self {
        Self(proposed.0.max(self.0 + Self::STEP) / Self::STEP * Self::STEP)
    }

    /// The write time: microseconds since the Unix epoch.
    pub fn micros(self) -> i64 {
        i64::try_from(self.0 / 1_000).expect("u64 nanoseconds in microseconds fit i64")
    }
}

impl fmt::Display for WriteStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A record version. The newer event time wins; if event times are equal, the later write wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The time given by the caller.
    pub event_time: EventTime,
    /// The time of the write.
    pub stamp: WriteStamp,
}

/// Whether `new` replaces `old`. The only place where two versions of a record are compared.
///
/// A version never supersedes itself.
pub fn supersedes(new: &Version, old: &Version) -> bool {
    new.cmp(old) == Ordering::Greater
}

/// A value with its version: a row or a soft delete online, an event offline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The version.
    pub version: Version,
    /// The value; `None` is a soft delete, which is a version like any other.
    pub value: Option<T>,
}

/// A patch that is the newest event of some features of its record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch {
    /// The version of its event.
    pub version: Version,
    /// The time to live of its values.
    pub ttl_seconds: Option<u64>,
    /// These features, in ascending order.
    pub features: Vec<FeatureOrdinal>,
}

/// The stored state of one record.
///
/// Puts and soft deletes can be merged in any order. A reset must be merged before all versions with later stamps,
/// because a cell forgets the versions that the reset would uncover. A shard applies its writes in the order of their
/// stamps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell<T> {
    /// The stamp of the last hard delete. It permanently hides all versions with this stamp or an earlier one.
    pub reset: Option<WriteStamp>,
    /// The version that no other supersedes (ON-1), stamped after `reset`.
    pub latest: Option<Versioned<T>>,
}

impl<T> Default for Cell<T> {
    fn default() -> Self {
        Self { reset: None, latest: None }
    }
}

impl<T> Cell<T> {
    /// The cell of one put or soft delete.
    pub fn of(version: Version, value: Option<T>) -> Self {
        Self { reset: None, latest: Some(Versioned { version, value }) }
    }

    /// The cell of one hard delete.
    pub fn reset_at(stamp: WriteStamp) -> Self {
        Self { reset: Some(stamp), latest: None }
    }

    /// Whether merging this version would replace [`Self::latest`].
    pub fn accepts(&self, version: &Version) -> bool {
        self.reset.is_none_or(|reset| version.stamp > reset)
            && self.latest.as_ref().is_none_or(|latest| supersedes(version, &latest.version))
    }

    /// Merges two cells of one record.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let mut merged = Self { reset: self.reset.max(other.reset), latest: None };
        for versioned in self.latest.into_iter().chain(other.latest) {
            if merged.accepts(&versioned.version) {
                merged.latest = Some(versioned);
            }
        }
        merged
    }

    /// The row, if the record exists and is not deleted. The caller checks whether it has expired.
    pub fn live(&self) -> Option<&T> {
        self.latest.as_ref()?.value.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn version(seconds: i64, stamp: u64) -> Version {
        Version { event_time: EventTime::from_parts(seconds, 0).expect("in range"), stamp: WriteStamp(stamp) }
    }

    /// One write. Its event time and kind are functions of its stamp, because no two writes share a stamp.
    fn write(stamp: u64) -> Cell<u64> {
        let seconds = i64::try_from(stamp * 7 % 5).expect("small");
        match stamp % 4 {
            0 => Cell::reset_at(WriteStamp(stamp)),
            1 => Cell::of(version(seconds, stamp), None),
            _ => Cell::of(version(seconds, stamp), Some(stamp)),
        }
    }

    fn cells() -> impl Strategy<Value = Cell<u64>> {
        proptest::collection::vec(0_u64..12, 0..6)
            .prop_map(|stamps| stamps.into_iter().map(write).fold(Cell::default(), Cell::merge))
    }

    proptest! {
        #[test]
        fn merge_is_commutative(a in cells(), b in cells()) {
            prop_assert_eq!(a.clone().merge(b.clone()), b.merge(a));
        }

        #[test]
        fn merge_is_idempotent(a in cells(), b in cells()) {
            let joined = a.clone().merge(b.clone());
            prop_assert_eq!(joined.clone().merge(a).merge(b), joined);
        }

        #[test]
        fn latest_must_not_be_superseded_by_a_merged_version(a in cells(), b in cells()) {
            let joined = a.clone().merge(b.clone());
            for other in [a.latest, b.latest].into_iter().flatten() {
                prop_assert!(!joined.accepts(&other.version));
            }
        }
    }

    proptest! {
        #[test]
        fn merging_in_stamp_order_must_keep_the_newest_version_after_the_last_reset(
            stamps in proptest::collection::btree_set(0_u64..40, 0..20),
        ) {
            let writes = || stamps.iter().copied().map(write);
            let reset = writes().filter_map(|cell| cell.reset).max();
            let versions = writes().filter_map(|cell| cell.latest).filter(|it| Some(it.version.stamp) > reset);
            let expected = Cell { reset, latest: versions.max_by_key(|it| it.version) };
            prop_assert_eq!(writes().fold(Cell::default(), Cell::merge), expected);
        }
    }

    proptest! {
        #[test]
        fn stamps_must_increase_by_whole_microseconds(last in 0_u64..10_000, proposed in 0_u64..10_000) {
            let (next, step) = (WriteStamp(last).next(WriteStamp(proposed)).0, WriteStamp::STEP);
            prop_assert!(next > last && next.is_multiple_of(step));
            // At most one step before the proposal, and at most one step later than necessary.
            prop_assert!(next + step > proposed && next < proposed.max(last + 1) + step, "{}", next);
        }
    }

    #[test]
    fn put_with_older_event_time_must_be_visible_after_a_hard_delete() {
        let put = Cell::of(version(100, 1), Some(1));
        let reset = Cell::reset_at(WriteStamp(2));
        let older_put_after = Cell::of(version(50, 3), Some(3));
        let cell = put.clone().merge(reset).merge(older_put_after).merge(put);
        assert_eq!(cell.live(), Some(&3));
    }

    #[test]
    fn later_write_must_win_if_event_times_are_equal() {
        assert!(supersedes(&version(1, 2), &version(1, 1)));
        assert!(!supersedes(&version(1, 1), &version(1, 1)));
        assert!(!supersedes(&version(0, 9), &version(1, 1)));
    }
}
