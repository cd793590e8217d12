//! Which runs of a scheduled view are due or stale, and why they are not served yet.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller};
use granary_offline_store::{PastRun, RunLog};
use granary_proto::v1::{ListViewRunsRequest, ListViewRunsResponse, RunRange, ViewRun};
use granary_query::InputChanges;
use granary_runtime::Backoff;
use granary_types::schedule::ScheduledView;
use granary_types::{Error, ErrorKind, FeatureGroup};

use super::Runs;
use crate::store::JobStore;

const LISTED_DEFAULT: usize = 20;
/// How long a caller can wait for runs in one call. The wait goes on when the caller has gone.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// The state of one version of a scheduled view. Times are in seconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) schedule: ScheduledView,
    pub(crate) now_ms: u64,
    pub(super) log: RunLog,
    pub(super) is_ready: bool,
    /// The end of the next run.
    pub(crate) next: i64,
    /// The end of the last run that is due, and for which the views among the inputs have their runs.
    pub(super) possible: i64,
    /// The end of the last run that was due when the version was created. The version needs that run to be ready.
    first_served: i64,
    /// A view that lacks a run for the last run that is due.
    waits_for: Option<String>,
    /// `None` if an input cannot be read, so that a job reports why.
    changes: Option<InputChanges>,
}

impl Status {
    /// Whether a job should do something now. Late writes wait for the next run, since they may come all the time.
    pub(crate) fn has_work(&self) -> bool {
        self.is_due()
            || !self.log.stale.is_empty()
            || self.changes.as_ref().is_none_or(|changes| changes.has_jobs)
            || (self.may_publish(&self.log) && (self.log.unpublished.is_some() || !self.is_ready))
    }

    pub(crate) fn is_due(&self) -> bool {
        self.next <= self.possible
    }

    /// Whether an input has changed in a way that the runs may not have followed.
    pub(crate) fn has_changes(&self) -> bool {
        self.changes.as_ref().is_none_or(|changes| !changes.is_empty())
    }

    /// Whether the runs have followed their inputs, at least up to the changes of an earlier status.
    fn has_followed(&self, earlier: &Self) -> bool {
        let has_passed = |changes: &InputChanges| {
            let mut positions = changes.positions.iter();
            positions.all(|(id, goal)| self.log.inputs.get(id).is_some_and(|it| it.version >= goal.version))
        };
        self.log.stale.is_empty() && (!self.has_changes() || earlier.changes.as_ref().is_some_and(has_passed))
    }

    /// A new version is published only when it has caught up.
    pub(super) fn may_publish(&self, log: &RunLog) -> bool {
        self.is_ready || log.last() >= Some(self.possible.max(self.first_served))
    }

    /// The end of the oldest run that the online store does not have.
    pub(crate) fn unserved(&self) -> i64 {
        self.log.unpublished.map_or(self.next, |it| it.first_end)
    }
}

impl Runs {
    /// # Errors
    /// `NotFound` if the view was deleted; those of the object store and of the nodes.
    pub(crate) fn status<'a>(&'a self, view: &'a Arc<FeatureGroup>) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(async move {
            let (context, schedule) = (&self.context, view.as_scheduled()?.clone());
            context.check_exists(view)?;
            context.query.check_cluster()?;
            let catalog = Arc::clone(&context.catalog.borrow());
            let (now_ms, log) = (self.clock.now_ms(context).await?, context.query.run_log(view).await?);
            let first_served = schedule.last_due(now_ms.min(view.created_at_ms));
            let next = match (
                log.last(),
                schedule.since,
                catalog.group(&view.name).filter(|it| it.id != view.id && it.schedule.is_some()),
            ) {
                (Some(last), ..) => last + schedule.period(),
                (None, Some(since), _) => since.min(first_served),
                (None, None, Some(current)) => self.inherited_start(view, current).await?.min(first_served),
                (None, None, None) => first_served,
            };
            let (mut possible, mut waits_for) = (schedule.last_due(now_ms), None);
            for input in &schedule.inputs {
                let Some(other) =
                    catalog.group_by_id(input.group).filter(|it| input.is_direct && it.schedule.is_some())
                else {
                    continue;
                };
                let (last, period) = (context.query.run_log(other).await?.last(), other.as_scheduled()?.period());
                let covered = last.map_or(next - schedule.period(), |last| schedule.end_until(last + period - 1));
                if covered < possible {
                    (possible, waits_for) = (covered, Some(other.short_reference()));
                }
            }
            let is_ready = catalog.group_by_id(view.id).is_some_and(|it| it.is_ready());
            let changes = match log.last() {
                Some(_) => async { context.query.run_queries(view).await?.changes(&log).await }.await.ok(),
                None => Some(InputChanges::default()),
            };
            Ok(Status { schedule, now_ms, log, is_ready, next, possible, first_served, waits_for, changes })
        })
    }

    /// The first end of a new version that has values for every cut-off for which the current version has some.
    async fn inherited_start(&self, view: &Arc<FeatureGroup>, current: &Arc<FeatureGroup>) -> Result<i64, Error> {
        let Some(first) = self.context.query.run_log(current).await?.first() else { return Ok(i64::MAX) };
        let schedule = view.as_scheduled()?;
        let start = schedule.end_until(current.as_scheduled()?.due_at(first) - schedule.due_at(0));
        Ok(self
            .available_from(view)
            .await?
            .map_or(start, |time| start.max(schedule.end_from(time - schedule.due_at(0)))))
    }

    /// The event time from which a view has rows or can compute them, if a retention limits that.
    async fn available_from(&self, view: &Arc<FeatureGroup>) -> Result<Option<i64>, Error> {
        let (query, catalog, now_ms) =
            (&self.context.query, Arc::clone(&self.context.catalog.borrow()), self.context.runtime.now_millis());
        let kept_from = |group: &FeatureGroup| {
            let retention = Some(catalog.retention_seconds(group)).filter(|seconds| *seconds > 0)?;
            Some((now_ms / 1_000).saturating_sub(retention).cast_signed())
        };
        let (mut views, mut limits) = (self.with_inputs(view), HashMap::new());
        // An input is older than its readers.
        views.sort_unstable_by_key(|view| view.id);
        for view in &views {
            let (schedule, queries) = (view.as_scheduled()?, query.run_queries(view).await?);
            // A query that cannot be planned fails in its first run.
            let look_backs = queries.look_backs(schedule.last_due(now_ms)).unwrap_or_default();
            let limit_of = |input: &FeatureGroup| limits.get(&input.id).copied().or_else(|| kept_from(input));
            let first_end = look_backs.iter().filter_map(|(input, seconds)| Some(limit_of(input)? + seconds)).max();
            let stored_from = query.run_log(view).await?.ranges.last().map_or(i64::MAX, |(first, _)| *first);
            let computable_from = first_end.map(|end| schedule.due_at(schedule.end_from(end).min(stored_from)));
            limits.extend(computable_from.max(kept_from(view)).map(|time| (view.id, time)));
        }
        Ok(limits.remove(&view.id))
    }

    pub(crate) fn list<'a>(
        &'a self,
        caller: &'a Caller,
        request: ListViewRunsRequest,
    ) -> BoxFuture<'a, Result<ListViewRunsResponse, Error>> {
        Box::pin(async move {
            let view = self.context.query.current_group(caller, Action::DescribeFeatureGroup, &request.name).await?;
            let (status, store) = (self.status(&view).await?, JobStore::new(&self.context.warehouse)?);
            let (state, reason) = match (status.has_work(), store.failed_run(&view).await?, &status.waits_for) {
                (true, Some(job), _) => ("failing", failure(&store, caller, &view, &job).await?.message),
                (true, None, _) => ("due", String::new()),
                (false, _, Some(other)) => ("waiting", format!("for a run of {other}")),
                (false, _, None) if status.has_changes() => ("waiting", "with late events for its next run".to_owned()),
                (false, _, None) => ("up to date", String::new()),
            };
            let (Status { schedule, log, next, .. }, shows_rows) =
                (status, caller.may_read(Action::ReadHistory, &view)?.is_some());
            let limit = if request.limit == 0 { LISTED_DEFAULT } else { request.limit as usize };
            Ok(ListViewRunsResponse {
                version: view.view_version.map_or(0, |it| it.number),
                state: state.to_owned(),
                next_end_s: next,
                next_due_s: schedule.due_at(next),
                reason,
                runs: log.recent.into_iter().take(limit).map(|run| run_to_wire(&schedule, run, shows_rows)).collect(),
                history: log
                    .ranges
                    .into_iter()
                    .map(|(first_end_s, last_end_s)| RunRange { first_end_s, last_end_s })
                    .collect(),
            })
        })
    }

    /// Returns when the runs that are due are served, and all runs have followed the writes that were acknowledged before.
    ///
    /// # Errors
    /// The error of an attempt that fails from now on, of this view or of a view that it reads.
    pub(crate) fn wait_until_served<'a>(
        &'a self,
        caller: &'a Caller,
        view: &'a Arc<FeatureGroup>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (runtime, store, mut watched) =
                (&self.context.runtime, JobStore::new(&self.context.warehouse)?, Vec::new());
            for view in self.with_inputs(view) {
                // A job that runs already may have read the data before the caller has corrected it.
                let mut earlier: Vec<_> = store.run_jobs(&view).await?.into_iter().map(|(id, _)| id).collect();
                earlier.extend(store.failed_run(&view).await?);
                watched.push((view, earlier));
            }
            let (due, deadline) =
                (view.as_scheduled()?.last_due(self.clock.now_ms(&self.context).await?), runtime.instant() + WAIT_MAX);
            for input in view.inputs().iter().filter(|input| watched.iter().all(|(view, _)| view.id != input.group)) {
                self.context.query.wait_until_flushed(input.group).await?;
            }
            // An input is older than its readers.
            watched.sort_unstable_by_key(|(view, _)| view.id);
            let (mut backoff, mut unfinished) =
                (Backoff::new(Duration::from_millis(50), Duration::from_secs(1)), &watched[..]);
            let mut first_status = None;
            while runtime.instant() < deadline {
                let Some(((next, _), later)) = unfinished.split_first() else { return Ok(()) };
                let status = self.status(next).await?;
                let is_served = next.id != view.id || status.is_ready && status.unserved() > due;
                if is_served && status.has_followed(first_status.as_ref().unwrap_or(&status)) {
                    (unfinished, first_status) = (later, None);
                    continue;
                }
                first_status.get_or_insert(status);
                for (view, earlier) in &watched {
                    if let Some(job) = store.failed_run(view).await?.filter(|job| !earlier.contains(job)) {
                        return Err(failure(&store, caller, view, &job).await?);
                    }
                    self.signals(view.id).awaited.notify_one();
                }
                runtime.sleep(backoff.next_pause(runtime)).await;
            }
            Err(Error::new(ErrorKind::Unavailable, "the runs are not complete after an hour, and go on: wait again"))
        })
    }
}

/// The error of a job, which may quote values of the view's inputs.
async fn failure(store: &JobStore, caller: &Caller, view: &Arc<FeatureGroup>, job: &str) -> Result<Error, Error> {
    let error = store.job(job).await?.and_then(|job| job.error);
    let error = error.map_or_else(|| Error::new(ErrorKind::Unavailable, format!("job {job} has failed")), Error::from);
    Ok(match caller.may_read(Action::ReadHistory, view)?.filter(|hidden| hidden.is_empty()) {
        Some(_) => error,
        None => Error::new(error.kind, "a run has failed, and the reason needs the permission ReadHistory"),
    })
}

fn run_to_wire(schedule: &ScheduledView, run: PastRun, shows_rows: bool) -> ViewRun {
    ViewRun {
        end_s: run.end,
        counts_from_s: schedule.due_at(run.end),
        job: run.job,
        is_backfill: run.is_backfill,
        started_at_ms: run.started_at_ms,
        duration_ms: run.duration_ms,
        rows: shows_rows.then_some(run.rows),
        rows_without_key: shows_rows.then_some(run.rows_without_key),
        removed_keys: shows_rows.then_some(run.removed_keys),
        input_versions: run.input_versions,
    }
}
