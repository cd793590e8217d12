//! The run log: which runs the table of a scheduled view has.
//!
//! The log is a part of the load history, so it changes in the same commit as the rows. That makes each run take effect
//! once, also in a table that was restored from a copy. Ends are in seconds since the Unix epoch.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::FeedPosition;
use crate::schema::NOT_SERVED;

/// The runs of one version of a scheduled view.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLog {
    /// The first and the last end of each range of consecutive runs, ascending.
    pub ranges: Vec<(i64, i64)>,
    /// The last [`Self::RECENT_MAX`] runs that were committed, the latest first.
    pub recent: VecDeque<PastRun>,
    /// Set while the online store may lack rows.
    pub unpublished: Option<Unpublished>,
    /// By the id of each input: the runs that are not stale have followed at least the changes up to this position.
    #[serde(default)]
    pub inputs: BTreeMap<u32, FeedPosition>,
    /// The ends of the runs that must be made again, because their inputs have changed.
    #[serde(default)]
    pub stale: BTreeSet<i64>,
    /// Set while the rows from this event time on that runs have replaced may have values of purged records.
    #[serde(default)]
    pub erased_from_us: Option<i64>,
    /// When the online store has caught up, the last [`Self::PUBLICATIONS_MAX`] times, ascending, in milliseconds.
    /// Each has the number of the last document of the load history without it.
    published_at_ms: VecDeque<(u64, i64)>,
    /// How many of the last publications are newer than the table version that is read.
    #[serde(skip)]
    hidden_publications: usize,
}

/// The runs from `first_end` on, whose rows must be put into the online store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unpublished {
    /// The end of the oldest such run.
    pub first_end: i64,
    /// The [`PastLoad::call`](crate::PastLoad::call) of the last commit that has added to these rows.
    pub call: u64,
}

/// A run that was committed. The fields are those of the message `ViewRun`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the message documents the fields")]
pub struct PastRun {
    pub end: i64,
    pub job: String,
    pub is_backfill: bool,
    pub started_at_ms: u64,
    pub duration_ms: u64,
    pub rows: u64,
    pub rows_without_key: u64,
    pub removed_keys: u64,
    pub input_versions: BTreeMap<String, u64>,
}

/// The runs that have rows in a table which is rewound.
#[derive(Debug, Default)]
pub(crate) struct RunRows {
    /// By the end of each run that keeps rows, the earliest write stamp among them.
    pub(crate) kept: BTreeMap<i64, i64>,
    /// The ends of the runs that lose rows.
    pub(crate) removed: BTreeSet<i64>,
}

impl RunLog {
    /// The most runs whose details are kept.
    pub const RECENT_MAX: usize = 500;

    /// The most publications whose times are kept: more than a year of hourly runs.
    pub const PUBLICATIONS_MAX: usize = 10_000;

    /// The stamp from which the online store had a row with this write stamp, or a newer row of its key; [`NOT_SERVED`] if
    /// that is not so yet. `None` for a row that is older than the publications which are kept.
    pub fn served_from(&self, write_stamp: i64) -> Option<i64> {
        let stamp = |(ms, _): &(u64, i64)| ms.cast_signed() * 1_000_000;
        let index = self.published_at_ms.partition_point(|ms| stamp(ms) < write_stamp);
        let is_forgotten = index == 0 && self.published_at_ms.len() == Self::PUBLICATIONS_MAX;
        let is_published = index + self.hidden_publications < self.published_at_ms.len();
        (!is_forgotten).then(|| if is_published { stamp(&self.published_at_ms[index]) } else { NOT_SERVED })
    }

    pub(super) fn hide_publications_after(&mut self, document: i64) {
        self.hidden_publications =
            self.published_at_ms.iter().filter(|(_, added_after)| *added_after >= document).count();
    }

    /// Returns false if the log has other unpublished runs, or none.
    pub(super) fn mark_published(&mut self, published: Unpublished, now_ms: u64, document: i64) -> bool {
        if self.unpublished.take_if(|it| *it == published).is_none() {
            return false;
        }
        let now_ms = self.published_at_ms.back().map_or(now_ms, |(last, _)| now_ms.max(*last));
        self.published_at_ms.push_back((now_ms, document));
        self.published_at_ms.drain(..self.published_at_ms.len().saturating_sub(Self::PUBLICATIONS_MAX));
        true
    }

    /// The end of the oldest run.
    pub fn first(&self) -> Option<i64> {
        self.ranges.first().map(|(first, _)| *first)
    }

    /// The end of the newest run.
    pub fn last(&self) -> Option<i64> {
        self.ranges.last().map(|(_, last)| *last)
    }

    /// Whether the table has the run with this end.
    pub fn contains(&self, end: i64) -> bool {
        self.range_from(end).is_some_and(|(first, _)| first <= end)
    }

    /// The ends of all runs, ascending.
    pub fn ends(&self, period: i64) -> impl Iterator<Item = i64> + '_ {
        self.ranges.iter().flat_map(move |&(first, last)| (first..=last).step_by(period as usize))
    }

    /// The first end from `end` on whose run the table does not have.
    pub fn next_missing(&self, end: i64, period: i64) -> i64 {
        self.range_from(end).filter(|(first, _)| *first <= end).map_or(end, |(_, last)| last + period)
    }

    fn range_from(&self, end: i64) -> Option<(i64, i64)> {
        self.ranges.get(self.ranges.partition_point(|(_, last)| *last < end)).copied()
    }

    /// Adds a run that the load `call` commits. Its rows must be published unless the table has a newer run.
    pub fn add(&mut self, run: PastRun, period: i64, call: u64) {
        if self.last() <= Some(run.end) {
            self.unpublished =
                Some(Unpublished { first_end: self.unpublished.map_or(run.end, |it| it.first_end), call });
        }
        let from = self.ranges.partition_point(|(_, last)| last + period < run.end);
        let to = self.ranges.partition_point(|(first, _)| first - period <= run.end);
        let joined = self.ranges.drain(from..to).fold((run.end, run.end), |all, it| (all.0.min(it.0), all.1.max(it.1)));
        self.ranges.insert(from, joined);
        self.recent.push_front(run);
        self.recent.truncate(Self::RECENT_MAX);
    }

    /// Takes back the runs and publications after a time, at which no run after `last_due` was due. The log has details of
    /// recent runs only, so the rows tell which runs the table had. In doubt, a run without rows counts as missing.
    pub(crate) fn rewind(&mut self, time_ms: u64, last_due: i64, period: i64, rows: &RunRows) {
        let before = self.clone();
        let is_later = |run: &PastRun| run.started_at_ms + run.duration_ms > time_ms;
        let mut missing = rows.removed.clone();
        missing.extend(self.recent.iter().filter(|run| is_later(run)).map(|run| run.end));
        missing.retain(|end| !rows.kept.contains_key(end));
        // The schedule goes on after the last run, so runs without rows must not stay behind a missing one.
        let first_missing = missing.iter().find(|end| Some(*end) > rows.kept.keys().next_back());
        let limit = first_missing.map_or(last_due, |end| last_due.min(end - period));
        self.ranges.clear();
        for &(mut first, last) in before.ranges.iter().filter(|(first, _)| *first <= limit) {
            let last = first + (last.min(limit) - first) / period * period;
            for end in missing.range(first..=last) {
                self.ranges.push((first, end - period));
                first = end + period;
            }
            self.ranges.push((first, last));
        }
        self.ranges.retain(|(first, last)| first <= last);
        self.recent = before.recent.iter().filter(|run| !is_later(run) && self.contains(run.end)).cloned().collect();
        self.published_at_ms.retain(|(ms, _)| *ms <= time_ms);
        self.stale = before.stale.iter().copied().filter(|end| self.contains(*end)).collect();
        if rows.removed.iter().any(|end| self.contains(*end)) {
            // A run has lost the rows with which it had followed its inputs.
            self.inputs.clear();
        }
        if *self != before {
            self.unpublished = self.first_in_doubt(rows).map(|first_end| Unpublished { first_end, call: 0 });
        }
    }

    /// The run from which on the online store may lack rows: the newest that was written before the last publication.
    fn first_in_doubt(&self, rows: &RunRows) -> Option<i64> {
        let published = self.published_at_ms.back().map_or(0, |(ms, _)| ms.cast_signed() * 1_000_000);
        let newest = rows.kept.iter().rfind(|(end, stamp)| **stamp <= published && self.contains(**end));
        let end = newest.map(|(end, _)| *end).or(self.first())?;
        Some(self.unpublished.map_or(end, |it| it.first_end.min(end)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_row_is_served_from_the_next_publication() {
        let mut log = RunLog::default();
        log.add(PastRun::default(), 60, 1);
        let first = log.unpublished.expect("the run is the newest");
        log.add(PastRun::default(), 60, 2);
        assert!(!log.mark_published(first, 5, 0), "the run was replaced meanwhile");
        assert_eq!(log.served_from(1), Some(NOT_SERVED));
        assert!(log.mark_published(Unpublished { call: 2, ..first }, 7, 0));
        assert_eq!([1, 7_000_001].map(|stamp| log.served_from(stamp)), [Some(7_000_000), Some(NOT_SERVED)]);
        log.hide_publications_after(0);
        assert_eq!(log.served_from(1), Some(NOT_SERVED));
    }

    #[test]
    fn a_rewind_takes_back_later_runs_and_backfills() {
        let mut log = RunLog::default();
        for end in (0..=420).step_by(60) {
            log.add(PastRun { end, ..PastRun::default() }, 60, 1);
        }
        assert!(log.mark_published(Unpublished { first_end: 0, call: 1 }, 500_000, 0));
        // Later, 60 was filled in, 120 was replaced, and 240 was caught up on. 300 has no rows.
        let rows = RunRows { kept: [(0, 1), (120, 2), (180, 3)].into(), removed: [60, 120, 240].into() };
        log.rewind(310_000, 310, 60, &rows);
        assert_eq!(log.ranges, [(0, 0), (120, 180)]);
        assert_eq!((log.unpublished.map(|it| it.first_end), log.served_from(3)), (Some(0), Some(NOT_SERVED)));
    }

    proptest! {
        #[test]
        fn ranges_equal_a_set_of_ends(steps in prop::collection::vec(-10_i64..10, 0..30)) {
            let (mut log, mut ends) = (RunLog::default(), BTreeSet::new());
            for end in steps.into_iter().map(|step| step * 60) {
                log.add(PastRun { end, ..PastRun::default() }, 60, 0);
                ends.insert(end);
                prop_assert_eq!(log.ranges.len(), ends.iter().filter(|end| !ends.contains(&(*end - 60))).count());
                for end in (-660..660).step_by(60) {
                    prop_assert_eq!(log.contains(end), ends.contains(&end));
                    prop_assert_eq!(Some(log.next_missing(end, 60)), (end..).step_by(60).find(|it| !ends.contains(it)));
                }
            }
        }
    }
}
