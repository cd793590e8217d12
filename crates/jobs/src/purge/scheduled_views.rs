//! Takes the purged records out of the scheduled views that read them.
//!
//! The stale runs are made again, as after any change of an input. Then the view loses the rows that were replaced, and the
//! keys that have no values left. So models get a value at all times.

use std::collections::BTreeSet;
use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_types::{ApiError, FeatureGroup, FeatureGroupStatus};

use super::{Purge, Target};
use crate::runs::Runs;
use crate::{Context, Error};

impl Context {
    /// Tries every view that reads a purged group or one of `derived`, and adds the views to `derived`.
    pub(super) async fn erase_in_scheduled_views(
        &self,
        purge: &mut Purge<'_>,
        runs: &Runs,
        derived: &mut Vec<Arc<FeatureGroup>>,
    ) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let (catalog, job) = (Arc::clone(&self.catalog.borrow()), purge.job);
        let reads = |view: &&Arc<FeatureGroup>| job.groups.iter().chain(&*derived).any(|it| view.reads(it.id, None));
        let mut views: Vec<_> =
            catalog.groups_with_deleted().filter(|it| it.schedule.is_some()).filter(reads).collect();
        // An input is older than its readers.
        views.sort_unstable_by_key(|view| view.id);
        if !views.is_empty() {
            // The error of a run may quote any value of its inputs.
            job.store.erase_errors_of_runs(&views.iter().map(|view| view.name.as_str()).collect::<Vec<_>>()).await?;
        }
        let (mut incomplete, mut lines, mut result) = (Vec::new(), BTreeSet::new(), Ok(()));
        for view in views {
            let mut unreached = Some("the table of a deleted version");
            if view.status == FeatureGroupStatus::Created {
                derived.push(Arc::clone(view));
                let lacks_history = self.erase_in_view(purge, runs, view).await.unwrap_or_else(|error| {
                    result = std::mem::replace(&mut result, Ok(())).and(Err(still_has_records(view, error)));
                    false
                });
                let is_incomplete = lacks_history || incomplete.iter().any(|id| view.reads(*id, None));
                incomplete.extend(is_incomplete.then_some(view.id));
                unreached = is_incomplete.then_some("the runs whose inputs a retention has removed");
            }
            if let Some(what) = unreached {
                lines.insert(match job.caller.may(Action::DescribeFeatureGroup, Resource::Group(view))? {
                    true => {
                        format!("{what} of the scheduled view {:?}, which can be purged by its own keys", view.name)
                    }
                    false => format!("{what} of a scheduled view that the caller may not describe"),
                });
            }
        }
        purge.receipt.not_reached.extend(lines);
        result
    }

    /// Returns whether some runs could not be made again.
    async fn erase_in_view(&self, purge: &mut Purge<'_>, runs: &Runs, view: &Arc<FeatureGroup>) -> Result<bool, Error> {
        purge.job.wait_for_writing_jobs(&self.runtime, &view.name).await?;
        // A run that had read the records may have been committed until the erasure. Its log then shows the purge again.
        loop {
            runs.follow_inputs(purge.job, view).await?;
            let Some(from_us) = self.query.run_log(view).await?.erased_from_us else {
                return Ok(self.query.run_queries(view).await?.lacks_history());
            };
            purge.job.step("search the scheduled views");
            let mut rows = self.query.obsolete_rows(view, from_us).await?;
            self.query.note_obsolete_rows(view, &rows, &purge.records).await?;
            self.erase_in_statistics(view, &rows.changed_keys()).await?;
            let target = Target { group: Arc::clone(view), records: std::mem::take(&mut rows.keys) };
            self.erase_target(purge, &target, Some(rows.replaced.clone())).await?;
            self.intact_table(view).await?.mark_runs_erased(from_us).await?;
        }
    }
}

/// Does not repeat the error, which may quote values that the caller may not read.
fn still_has_records(view: &FeatureGroup, error: Error) -> Error {
    let (ApiError { kind, .. }, name) = (error.into(), view.reference());
    let advice = format!("see `granary feature-view runs {name}`, and purge again when the view is up to date");
    ApiError::new(
        kind,
        format!("the scheduled view {name:?} still has the records, because its runs have failed: {advice}"),
    )
    .into()
}
