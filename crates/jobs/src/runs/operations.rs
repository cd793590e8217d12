//! The job that makes the runs which are due or stale, and the backfill, which makes the runs of a past period. Both can be
//! repeated.

use std::collections::BTreeSet;
use std::iter::successors;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::{PastRun, RunLog};
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{BackfillRequest, RunsResponse};
use granary_query::ReadRuns;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup};
use serde_json::json;

use super::Runs;
use super::compute::compute;
use super::status::Status;
use crate::Error;
use crate::job::RunningJob;
use crate::operation::{Operation, work};

/// The most runs of one commit, and the time after which no further run of a commit is begun.
const BATCH_RUNS_MAX: usize = 64;
const BATCH_TIME: Duration = Duration::from_secs(60);
/// A backfill of more runs most likely has a wrong date.
const BACKFILL_RUNS_MAX: i64 = 100_000;

/// Why runs are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Due,
    Backfill,
    /// A backfill that replaces runs, or runs that are stale.
    Replace,
}

/// One attempt at a job.
struct Attempt<'a> {
    runs: &'a Runs,
    job: &'a RunningJob,
    /// What the job has committed to its own view.
    outcome: RunsResponse,
}

impl Runs {
    /// Makes one batch of the runs that are due and one of the stale runs, so that other views get their turns, and publishes the view.
    pub(crate) fn due_runs(self: Arc<Self>, view: Arc<FeatureGroup>) -> Operation {
        let (request, groups) = (Request::Run(view.reference()), self.with_inputs(&view));
        let work = work(move |job| async move {
            let mut attempt = Attempt { runs: &self, job: &job, outcome: RunsResponse::default() };
            // This only saves work, if two processes have started a job at the same time.
            if job.store.run_jobs(&view).await?.first().is_none_or(|(oldest, _)| *oldest == job.id) {
                let mut catalog = self.context.catalog.clone();
                // Otherwise the query of a deleted view would run until its timeout.
                let deleted = async {
                    while self.context.check_exists(&view).is_ok() && catalog.changed().await.is_ok() {}
                    self.context.check_exists(&view)
                };
                tokio::select! {
                    made = attempt.make_due(&view) => made?,
                    Err(error) = deleted => return Err(error.into()),
                }
            }
            Ok(Outcome::Runs(attempt.outcome))
        });
        Operation { request, groups, action: Action::WriteHistory, details: json!({}), work }
    }

    /// Makes and publishes all stale runs of a view, for a purge.
    pub(crate) async fn follow_inputs(&self, job: &RunningJob, view: &Arc<FeatureGroup>) -> Result<(), Error> {
        let mut attempt = Attempt { runs: self, job, outcome: RunsResponse::default() };
        while attempt.make_stale(view).await? {}
        attempt.publish(view, &self.status(view).await?).await
    }

    pub(crate) async fn backfill(
        self: Arc<Self>,
        caller: Caller,
        request: BackfillRequest,
    ) -> Result<Operation, Error> {
        let view = self.context.query.current_group(&caller, Action::WriteHistory, &request.name).await?;
        let (schedule, hidden) = (view.as_scheduled()?, caller.authorize_read(Action::ReadHistory, &view)?);
        caller.authorize_features(&view, &hidden, view.value_features().map(|feature| feature.ordinal))?;
        caller.authorize_operation(granary_auth::Operation::LOAD, Resource::Group(&view))?;
        let (from, to) = (EventTime::from_parts(request.from_s, 0)?, EventTime::from_parts(request.to_s, 0)?);
        let last_due = schedule.last_due(self.clock.now_ms(&self.context).await?);
        let (first, last) = (schedule.end_from(request.from_s), schedule.end_until(request.to_s).min(last_due));
        let count = ((last - first) / schedule.period() + 1).max(0);
        if !(1..=BACKFILL_RUNS_MAX).contains(&count) {
            let rule = match count {
                0 if from > to => "the period of a backfill cannot end before it begins".to_owned(),
                0 if first > last_due => {
                    format!("the last run that is due ends at {}", EventTime::from_parts(last_due, 0)?)
                }
                0 => format!("no run ends in this period, and the next ends at {}", EventTime::from_parts(first, 0)?),
                _ => format!("a backfill has at most {BACKFILL_RUNS_MAX} runs"),
            };
            return Err(ApiError::invalid(format!("{rule}: runs={count} from={from} to={to}")).into());
        }
        let (replace, groups) = (request.replace, self.with_inputs(&view));
        let details = json!({ "from": from.to_string(), "to": to.to_string(), "replace": replace });
        let request = Request::Backfill(BackfillRequest { name: view.reference(), to_s: last, ..request });
        let work = work(move |job| async move {
            let mut attempt = Attempt { runs: &self, job: &job, outcome: RunsResponse::default() };
            job.unless_stopped(attempt.backfill(&view, first..=last, replace)).await?;
            Ok(Outcome::Runs(attempt.outcome))
        });
        Ok(Operation { request, groups, action: Action::WriteHistory, details, work })
    }
}

impl Attempt<'_> {
    /// Also publishes the runs that were committed before a run that fails.
    async fn make_due(&mut self, view: &Arc<FeatureGroup>) -> Result<(), Error> {
        let (runs, job) = (self.runs, self.job);
        job.watch_purges().await?;
        let status = runs.status(view).await?;
        let ends = batch_of(&status.log, status.schedule.period(), status.next..=status.possible);
        job.counted_step("make the runs", ends.len(), "runs");
        let made = job.unless_stopped(self.make_batch(view, &ends, Purpose::Due)).await;
        self.publish(view, &status).await?;
        if made?.is_some_and(|end| end < status.possible) {
            return Ok(());
        }
        let made = job.unless_stopped(Box::pin(self.make_stale(view))).await;
        self.publish(view, &runs.status(view).await?).await?;
        made.map(drop)
    }

    async fn publish(&self, view: &Arc<FeatureGroup>, status: &Status) -> Result<(), Error> {
        let (context, log) = (&self.runs.context, self.runs.context.query.run_log(view).await?);
        let is_ready = status.is_ready || context.catalog.borrow().group_by_id(view.id).is_some_and(|it| it.is_ready());
        if status.may_publish(&log) && (log.unpublished.is_some() || !is_ready) {
            Box::pin(self.runs.publish(self.job, view)).await?;
        }
        Ok(())
    }

    /// Makes one batch of the stale runs, the newest first, because models read that run. Returns whether stale runs are left.
    async fn make_stale(&mut self, view: &Arc<FeatureGroup>) -> Result<bool, Error> {
        let (query, job) = (&self.runs.context.query, self.job);
        let (log, queries) = (query.run_log(view).await?, query.run_queries(view).await?);
        let changes = queries.changes(&log).await?;
        if changes.is_empty() && log.stale.is_empty() {
            return Ok(false);
        }
        let stale = queries.stale_runs(view, &log, &changes).await?;
        let ends: Vec<_> = stale.into_iter().rev().take(BATCH_RUNS_MAX).collect();
        job.counted_step("make the stale runs", ends.len(), "runs");
        if self.make_batch(view, &ends, Purpose::Replace).await?.is_none() {
            self.runs.commit(job, view, (&queries, &[]), true).await?;
        }
        Ok(!query.run_log(view).await?.stale.is_empty())
    }

    /// Leaves the runs after the view's newest run, and all publishing, to the scheduler.
    async fn backfill(
        &mut self,
        view: &Arc<FeatureGroup>,
        ends: RangeInclusive<i64>,
        replace: bool,
    ) -> Result<(), Error> {
        let (runs, job, period) = (self.runs, self.job, view.as_scheduled()?.period());
        let ((mut first, last), log) = (ends.into_inner(), runs.context.query.run_log(view).await?);
        if log.last() < Some(last) {
            job.step("wait for the runs that are due");
            runs.wait_until_served(&job.caller, view).await?;
        }
        // After a takeover.
        first = log.recent.iter().find(|run| run.job == job.id).map_or(first, |run| run.end + period);
        job.watch_purges().await?;
        job.counted_step("make the runs", ((last - first) / period + 1) as usize, "runs");
        loop {
            let log = if replace { RunLog::default() } else { runs.context.query.run_log(view).await? };
            let (ends, purpose) =
                (batch_of(&log, period, first..=last), if replace { Purpose::Replace } else { Purpose::Backfill });
            let Some(made) = self.make_batch(view, &ends, purpose).await? else { break };
            first = made + period;
        }
        if runs.context.query.run_log(view).await?.unpublished.is_some_and(|it| it.first_end <= last) {
            job.step("wait for the online store");
            runs.wait_until_served(&job.caller, view).await?;
        }
        Ok(())
    }

    /// Computes and commits the runs with some ends, or as many as fit into [`BATCH_TIME`]. Returns the last end of these.
    /// If a run fails, the runs before it are committed.
    fn make_batch<'a>(
        &'a mut self,
        view: &'a Arc<FeatureGroup>,
        ends: &'a [i64],
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Option<i64>, Error>> {
        Box::pin(async move {
            if ends.is_empty() {
                return Ok(None);
            }
            self.job.check_no_purge().await?;
            self.prepare_inputs(view, ends).await?;
            let (context, job, is_own) = (&self.runs.context, self.job, view.id == self.job.groups[0].id);
            let (queries, deadline) = (context.query.run_queries(view).await?, context.runtime.instant() + BATCH_TIME);
            let (purges, mut results, mut failure) = (context.purge_times(view).await?, Vec::new(), Ok(()));
            for &end in ends {
                let run =
                    PastRun { end, job: job.id.clone(), is_backfill: purpose != Purpose::Due, ..PastRun::default() };
                failure = compute(context, view, (&queries, &purges), run).await.map(|result| results.push(result));
                job.advance(usize::from(is_own && failure.is_ok()));
                if failure.is_err() || context.runtime.instant() >= deadline {
                    break;
                }
            }
            // The error of a run may quote a record that was purged meanwhile.
            job.check_no_purge().await?;
            results.sort_unstable_by_key(|result| result.run.end);
            if !results.is_empty() {
                let committed = self.runs.commit(job, view, (&queries, &results), purpose == Purpose::Replace).await?;
                for run in committed.iter().filter(|_| is_own) {
                    self.outcome = RunsResponse { runs: self.outcome.runs + 1, rows: self.outcome.rows + run.rows };
                }
                self.runs.wake_readers(view.id);
            }
            failure.map(|()| results.last().map(|result| result.run.end))
        })
    }

    /// Waits until the tables of groups have all acknowledged writes, and makes the missing runs of views.
    async fn prepare_inputs(&mut self, view: &Arc<FeatureGroup>, ends: &[i64]) -> Result<(), Error> {
        let (query, views, mut needed) =
            (&self.runs.context.query, self.runs.with_inputs(view), Vec::<ReadRuns>::new());
        if views.len() > 1 {
            let queries = query.run_queries(view).await?;
            // The error of a run comes again when that run is computed.
            needed.extend(ends.iter().map_while(|end| queries.read_runs(*end).ok()).flatten());
        }
        for input in &view.as_scheduled()?.inputs {
            match views.iter().find(|it| it.id == input.group) {
                _ if !input.is_direct => {}
                Some(other) => self.make_missing(other, &needed).await?,
                None => query.wait_until_flushed(input.group).await?,
            }
        }
        Ok(())
    }

    async fn make_missing(&mut self, view: &Arc<FeatureGroup>, needed: &[ReadRuns]) -> Result<(), Error> {
        let (query, period) = (&self.runs.context.query, view.as_scheduled()?.period());
        loop {
            let log = query.run_log(view).await?;
            let missing: BTreeSet<_> = needed
                .iter()
                .filter(|it| it.view.id == view.id)
                .flat_map(|it| batch_of(&log, period, it.ends.clone()))
                .collect();
            if missing.last().copied() > log.last() {
                return Err(
                    ApiError::new(ErrorKind::Unavailable, format!("{:?} lacks runs that are due", view.name)).into()
                );
            }
            let ends: Vec<_> = missing.into_iter().take(BATCH_RUNS_MAX).collect();
            if self.make_batch(view, &ends, Purpose::Backfill).await?.is_none() {
                return Ok(());
            }
        }
    }
}

/// The first of some ends whose runs are not in the log.
fn batch_of(log: &RunLog, period: i64, ends: RangeInclusive<i64>) -> Vec<i64> {
    let missing =
        successors(Some(log.next_missing(*ends.start(), period)), |end| Some(log.next_missing(end + period, period)));
    missing.take_while(|end| end <= ends.end()).take(BATCH_RUNS_MAX).collect()
}
