//! Starts a job whenever a version of a scheduled view has runs that are due or stale.
//!
//! Every query service does this for every view, and none has to be elected: a view's table says what is left to do, and
//! only one commit of a run succeeds. A view waits for the runs of the views that it reads, which gives them their order.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use granary_auth::Caller;
use granary_proto::v1::{Job, JobState};
use granary_runtime::Backoff;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId};
use prometheus::IntGauge;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::runner::Runner;
use crate::takeover::ATTEMPTS_MAX;

/// How many views of one creator a process runs at a time. A job that takes longer than a turn no longer keeps other views waiting, up to
/// the limit of all jobs.
const CONCURRENT_JOBS: usize = 4;
const TURN: Duration = Duration::from_mins(2);
/// The pause after a job in which one process after the other has died.
const CRASH_PAUSE_MS: u64 = 3_600_000;
/// The longest pause after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(5);
/// The longest pause while another process works, and while nothing is due.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(10);
const IDLE_PAUSE_MAX: Duration = Duration::from_mins(5);
/// Processes look at a view up to this much after a run is due, so that they seldom start a job at the same time.
const JITTER_MS: u64 = 250;
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps one loop running for each version of a scheduled view, until this process stops.
pub(crate) fn schedule_views(runner: Arc<Runner>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut turns, mut catalog) = (HashMap::<String, Arc<Semaphore>>::new(), runner.context.catalog.clone());
        let (mut loops, mut known) = (FuturesUnordered::new(), HashSet::new());
        loop {
            let present = Arc::clone(&catalog.borrow_and_update());
            for view in present.groups_with_versions() {
                let Some(schedule) = view.schedule.as_ref().filter(|_| known.insert(view.id)) else { continue };
                let permits = turns.entry(schedule.created_by.clone());
                let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(CONCURRENT_JOBS)));
                loops.push(schedule_view(&runner, Arc::clone(view), Arc::clone(permits)));
            }
            turns.retain(|_, permits| Arc::strong_count(permits) > 1);
            tokio::select! {
                Some(deleted) = loops.next() => drop(known.remove(&deleted)),
                changed = catalog.changed() => if changed.is_err() { return },
            }
        }
    })
}

/// Returns the view's id when it is deleted.
async fn schedule_view(runner: &Arc<Runner>, view: Arc<FeatureGroup>, permits: Arc<Semaphore>) -> FeatureGroupId {
    let (runtime, label) = (&runner.context.runtime, [view.reference()]);
    let [overdue, period, failing] = runner.metrics.scheduled_views.each_ref().map(|it| it.with_label_values(&label));
    period.set(view.schedule.as_ref().map_or(0, |it| it.period()));
    let now = || (runtime.now_millis() / 1_000).cast_signed();
    let due_at = AtomicI64::new(now());
    // The gauge must also rise while a job or the object store hangs.
    let measure_until_deleted = async {
        while runner.context.check_exists(&view).is_ok() {
            overdue.set((now() - due_at.load(Ordering::Relaxed)).max(0));
            runtime.sleep(METRICS_INTERVAL).await;
        }
    };
    let scheduler = ViewScheduler {
        runner,
        view: &view,
        permits: &permits,
        due_at: &due_at,
        failing,
        polls: Backoff::new(Duration::from_millis(200), POLL_PAUSE_MAX),
        retries: Backoff::new(Duration::from_secs(1), RETRY_PAUSE_MAX),
        retry_at: runtime.instant(),
        failed_end: None,
        is_awaited: false,
    };
    tokio::select! {
        () = measure_until_deleted => {}
        () = scheduler.run() => {}
    }
    runner.metrics.scheduled_views.iter().for_each(|gauges| _ = gauges.remove_label_values(&label));
    if let Err(error) = async { runner.store()?.set_failed_run(view.id, None).await }.await {
        tracing::debug!(view = view.name, %error, "cannot forget the failure of a deleted view");
    }
    view.id
}

struct ViewScheduler<'a> {
    runner: &'a Arc<Runner>,
    view: &'a Arc<FeatureGroup>,
    permits: &'a Semaphore,
    /// When the oldest run that is not served is or was due, in seconds since the Unix epoch.
    due_at: &'a AtomicI64,
    failing: IntGauge,
    polls: Backoff,
    retries: Backoff,
    /// No failed work is repeated before this time.
    retry_at: Instant,
    /// The next end when the last job began, if its run was due. A stale run that fails must not delay the runs that are due.
    failed_end: Option<i64>,
    /// Whether a caller waits for the view, which then also follows late writes.
    is_awaited: bool,
}

impl ViewScheduler<'_> {
    async fn run(mut self) {
        let (runtime, signals) = (&self.runner.context.runtime, self.runner.runs.signals(self.view.id));
        loop {
            let pause = self.step().await.unwrap_or_else(|error| {
                tracing::warn!(view = self.view.reference(), %error, "cannot schedule the runs, trying again");
                self.polls.next_pause(runtime)
            });
            tokio::select! {
                () = runtime.sleep(pause) => {}
                () = signals.changed.notified() => {}
                () = signals.awaited.notified() => (self.retry_at, self.is_awaited) = (runtime.instant(), true),
            }
        }
    }

    /// Runs a job if there is work for one. Returns the pause before the next step.
    async fn step(&mut self) -> Result<Duration, Error> {
        let (runtime, store, status) =
            (&self.runner.context.runtime, self.runner.store()?, self.runner.runs.status(self.view).await?);
        let created_at = (self.view.created_at_ms / 1_000).cast_signed();
        self.due_at.store(status.schedule.due_at(status.unserved()).max(created_at), Ordering::Relaxed);
        let has_work = std::mem::take(&mut self.is_awaited) && status.has_changes() || status.has_work();
        let failed = if has_work { store.failed_run(self.view).await? } else { None };
        self.failing.set(failed.is_some().into());
        if !has_work {
            let wait_ms = u64::try_from(status.schedule.due_at(status.next) * 1_000 - status.now_ms.cast_signed());
            let Ok(wait_ms) = wait_ms else { return Ok(self.polls.next_pause(runtime)) };
            self.polls.reset();
            return Ok(IDLE_PAUSE_MAX.min(Duration::from_millis(wait_ms + runtime.random_id() as u64 % JITTER_MS)));
        }
        if runtime.instant() < self.retry_at && (!status.is_due() || self.failed_end == Some(status.next)) {
            return Ok(POLL_PAUSE_MAX.min(self.retry_at - runtime.instant()));
        }
        if let Some(id) = failed
            && let Some(job) = store.job(&id).await?
            && job.attempts > ATTEMPTS_MAX
            && status.now_ms < job.updated_at_ms + CRASH_PAUSE_MS
        {
            return Ok(IDLE_PAUSE_MAX);
        }
        self.failed_end = status.is_due().then_some(status.next);
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        if !store.run_jobs(self.view).await?.is_empty() || !self.run_job(permit).await? {
            return Ok(self.polls.next_pause(runtime));
        }
        self.polls.reset();
        Ok(Duration::ZERO)
    }

    /// Returns whether the job has succeeded.
    async fn run_job(&mut self, permit: SemaphorePermit<'_>) -> Result<bool, Error> {
        let (runner, runtime) = (self.runner, &self.runner.context.runtime);
        // With the present expectations and time to live.
        let view = runner.context.catalog.borrow().group_by_id(self.view.id).unwrap_or(self.view).clone();
        let operation = Arc::clone(&runner.runs).due_runs(view);
        let mut state = Arc::clone(runner).start(Caller::trusted(), operation).await?.state.subscribe();
        let has_ended = |job: &Job| job.state() != JobState::Running;
        drop(tokio::time::timeout(TURN, state.wait_for(has_ended)).await);
        drop(permit);
        // The channel is closed if another process has taken the job over.
        let Ok(job) = state.wait_for(has_ended).await.map(|job| job.clone()) else {
            return Ok(false);
        };
        match job.error.clone().map(Error::from) {
            Some(error) if error.kind == ErrorKind::Conflict && job.state() == JobState::Failed => Ok(false),
            Some(error) => {
                // The message may quote values, so only the job has it.
                tracing::warn!(view = self.view.reference(), job = job.id, kind = ?error.kind, "a run has failed");
                self.retry_at = runtime.instant() + self.retries.next_pause(runtime);
                self.failing.set(1);
                runner.store()?.set_failed_run(self.view.id, Some(&job.id)).await.map(|()| false)
            }
            None => {
                self.retries.reset();
                runner.store()?.set_failed_run(self.view.id, None).await.map(|()| true)
            }
        }
    }
}
