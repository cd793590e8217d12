//! Finds the runs of a scheduled view that are stale: an input has changed at an event time that they read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_offline_store::{FeedPosition, RunLog};
use granary_types::{FeatureGroup, FeatureGroupId};

use super::{RunQueries, check_not_removed};
use crate::Error;
use crate::sql::scheduled_query::{Scan, scans};
use crate::tables::event_table::{Reading, SECOND};
use crate::tables::feed::changed_periods;

/// The changes of a view's inputs since the positions in its run log, as far as its runs can see them.
#[derive(Debug, Default)]
pub struct InputChanges {
    /// The positions after these changes, as [`RunLog::inputs`].
    pub positions: BTreeMap<u32, FeedPosition>,
    /// Whether a load, a revert or a purge is among them, and not only late writes.
    pub has_jobs: bool,
    /// The first event time at which rows were erased, in microseconds.
    pub erased_from_us: Option<i64>,
    periods: Vec<(FeatureGroupId, Range<i64>)>,
}

impl InputChanges {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.periods.is_empty()
    }

    fn affect(&self, (table, read): &Scan) -> bool {
        let (source, group) = (&table.source, &table.source.group);
        // An older row decides which values a patch has beside its own, and which rows a hard delete hides.
        let needs_older = source.patched.is_some() || table.reading == Reading::Latest && group.schedule.is_none();
        let overlaps = |changed: &Range<i64>| changed.start < read.end && (needs_older || read.start < changed.end);
        self.periods.iter().any(|(input, changed)| *input == group.id && overlaps(changed))
    }
}

impl RunQueries {
    /// The changes from the positions in a log to the versions of these queries. Without a position, everything has changed.
    ///
    /// # Errors
    /// Those of a query.
    pub fn changes<'a>(&'a self, log: &'a RunLog) -> BoxFuture<'a, Result<InputChanges, Error>> {
        Box::pin(async move {
            let mut all = InputChanges::default();
            for group in self.inputs.iter().map(|(source, _)| &source.group) {
                let Some(table) = self.session.table(group, None).await?.table else {
                    all.positions.insert(group.id.0, FeedPosition::default());
                    continue;
                };
                all.positions.insert(group.id.0, table.feed_position().await?);
                let Some(until_us) = log.last().map(|end| read_until_us(group, end)) else { continue };
                let mut erased = Vec::from_iter(Some(i64::MIN..i64::MAX));
                if let Some(position) = log.inputs.get(&group.id.0)
                    && let Some(changes) = table.changes_since(position).await?
                {
                    erased = changes.erased;
                    if !changes.files.is_empty() {
                        let rows = self.session.read(self.session.files(&table, &changes.files).await?)?;
                        let (after, step_us) =
                            ((position, &changes.overlapping_loads[..]), self.view.period() * SECOND);
                        for period in changed_periods(rows, after, until_us, step_us).await? {
                            all.has_jobs |= period.is_of_job;
                            all.periods.push((group.id, period.micros));
                        }
                    }
                }
                for period in erased.into_iter().filter(|period| period.start < until_us) {
                    (all.has_jobs, all.erased_from_us) =
                        (true, all.erased_from_us.into_iter().chain([period.start]).min());
                    all.periods.push((group.id, period));
                }
            }
            Ok(all)
        })
    }

    /// The ends of the runs of `view` that are stale by its log, or by some changes. A run stays as it is if a retention has
    /// removed its rows, or rows that it needs.
    ///
    /// # Errors
    /// Those of a query.
    pub fn stale_runs<'a>(
        &'a self,
        view: &'a Arc<FeatureGroup>,
        log: &'a RunLog,
        changes: &'a InputChanges,
    ) -> BoxFuture<'a, Result<BTreeSet<i64>, Error>> {
        Box::pin(async move {
            let first_change_us = changes.periods.iter().map(|(_, period)| period.start).min().unwrap_or(i64::MAX);
            let may_see_changes =
                |end| self.inputs.iter().any(|(source, _)| first_change_us < read_until_us(&source.group, end));
            let table = self.session.table(view, None).await?.table;
            let removed = table.map(|it| it.removed_history()).transpose()?.flatten();
            let is_kept = |end: &i64| removed.is_none_or(|it| it.last_event_us < self.view.due_at(*end) * SECOND);
            let mut stale = BTreeSet::new();
            for end in log.ends(self.view.period()).filter(is_kept) {
                let was_stale = log.stale.contains(&end);
                if was_stale && !self.lacks_history() {
                    stale.insert(end);
                } else if was_stale || may_see_changes(end) {
                    let scans = scans(&self.optimized(end)?)?;
                    let is_possible = scans.iter().all(|(table, period)| check_not_removed(table, period).is_ok());
                    stale.extend(
                        (is_possible && (was_stale || scans.iter().any(|it| changes.affect(it)))).then_some(end),
                    );
                    tokio::task::yield_now().await;
                }
            }
            Ok(stale)
        })
    }

    /// Whether a retention has removed rows of an input.
    pub fn lacks_history(&self) -> bool {
        self.inputs.iter().any(|(source, _)| source.removed.is_some())
    }
}

/// The first event time of an input that the run with this end cannot read.
fn read_until_us(input: &FeatureGroup, end: i64) -> i64 {
    input.schedule.as_ref().map_or(end * SECOND, |other| other.due_at(other.end_until(end)) * SECOND + 1)
}
