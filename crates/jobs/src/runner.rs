//! Runs operations as jobs: gives each an id, stores its state at every heartbeat, audits it, and stores its end.

use std::collections::HashMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use granary_auth::{AuditEntry, Caller, Resource};
use granary_proto::convert::kind_code;
use granary_proto::internal::JobInput;
use granary_proto::internal::job_decision::Decision;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{Job, JobKind, JobState, PrincipalUsage};
use granary_query::{Permit, Permits};
use granary_quotas::{GroupUse, Meter, Task};
use granary_runtime::trace::{self, Origin, Trace};
use granary_runtime::{Runtime, TaskKind};
use granary_types::computed::without_version;
use granary_types::{Error, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::job::RunningJob;
use crate::metrics::Metrics;
use crate::operation::{Operation, Work};
use crate::permissions::Permissions;
use crate::retry::with_retries;
use crate::runs::Runs;
use crate::store::{JobStore, may_stop_late};
use crate::{Context, Settings};

/// How often a job stores its state, and looks whether it was cancelled or taken over.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// For how long after a heartbeat the work goes on. Other processes wait longer before they take the job over.
const WORK_LEASE: Duration = Duration::from_secs(10);

/// Runs the jobs of one process.
#[derive(Debug)]
pub(crate) struct Runner {
    pub(crate) context: Arc<Context>,
    pub(crate) metrics: Metrics,
    /// Notified when a load or a revert has ended or a retention was set, which views must follow.
    pub(crate) history_changed: Arc<Notify>,
    pub(crate) runs: Arc<Runs>,
    /// Jobs ignore preemption, because a job may have begun a change that it must complete.
    permits: Permits,
    own_jobs: Mutex<HashMap<String, Arc<RunningJob>>>,
}

impl Runner {
    pub(crate) fn new(context: Context, settings: Settings, metrics: Metrics) -> Self {
        let permits = Permits::new("too many jobs are running", settings.jobs_max);
        let context = Arc::new(context);
        Self {
            runs: Arc::new(Runs::new(Arc::clone(&context))),
            context,
            metrics,
            permits,
            own_jobs: Mutex::default(),
            history_changed: Arc::default(),
        }
    }

    pub(crate) fn store(&self) -> Result<JobStore, Error> {
        self.context.query.check_cluster()?;
        JobStore::new(&self.context.warehouse)
    }

    /// The job with this id, if this process runs it.
    pub(crate) fn own_job(&self, id: &str) -> Option<Arc<RunningJob>> {
        self.own_jobs.lock().get(id).cloned()
    }

    /// The permission to run one more job. Takeovers have no `caller`.
    pub(crate) fn permit(&self, caller: Option<&Caller>) -> Result<Permit, Error> {
        let permit = match caller {
            Some(caller) => self.permits.try_acquire(caller),
            None => self.permits.try_acquire_for_background_job(),
        };
        permit.inspect_err(|_| self.metrics.refused.inc())
    }

    /// A scheduled run counts for the creator of its view: in the shares of the jobs, and as a query in the creator's quota.
    fn permit_for_run(&self, view: &str) -> Result<Permit, Error> {
        let view = self.context.catalog.borrow().group(view).cloned();
        let creator = view.as_ref().and_then(|view| view.schedule.as_ref()).map(|it| it.created_by.as_str());
        let Some(creator) = creator.filter(|name| !name.is_empty()) else { return self.permit(None) };
        let mut permit = self.permits.try_acquire_for_run(creator).inspect_err(|_| self.metrics.refused.inc())?;
        permit.attach(self.context.access.meters().of_principal(creator).start(Task::Query)?);
        Ok(permit)
    }

    /// Stores a new job, and starts it.
    pub(crate) async fn start(self: Arc<Self>, caller: Caller, operation: Operation) -> Result<Arc<RunningJob>, Error> {
        let (kind, feature_group) = kind_and_group(&operation.request);
        let mut permit = match &operation.request {
            Request::Run(view) => self.permit_for_run(view)?,
            _ => self.permit(Some(&caller))?,
        };
        let (store, runtime) = (self.store()?, &self.context.runtime);
        for meter in meters_of(&caller, &operation) {
            permit.attach(meter.start(Task::Job)?);
        }
        let now_ms = runtime.now_millis();
        let job = Job {
            id: format!("{now_ms:012x}{:08x}", runtime.random_id() as u32),
            kind: kind.into(),
            feature_group: without_version(feature_group).to_owned(),
            state: JobState::Running.into(),
            created_by: caller.principal().map(|principal| principal.name().to_string()).unwrap_or_default(),
            created_at_ms: now_ms,
            updated_at_ms: now_ms,
            attempts: 1,
            is_cancellable: true,
            ..Job::default()
        };
        let feature_group_ids = operation.groups.iter().map(|group| group.id.0).collect();
        let input =
            JobInput { caller: caller.to_stored(), feature_group_ids, request: Some(operation.request.clone()) };
        let audit = begin_audit(&caller, &job, &operation)?;
        let leased_at = runtime.instant();
        store.create(&job, &input).await?;
        Ok(self.run(Attempt { job, decision: None, caller, store, audit, permit, leased_at }, operation))
    }

    /// Runs an attempt at a job that is stored.
    pub(crate) fn run(self: &Arc<Self>, attempt: Attempt, operation: Operation) -> Arc<RunningJob> {
        let (Attempt { job, decision, caller, store, audit, permit, leased_at }, runner) = (attempt, Arc::clone(self));
        let may_stop_late = may_stop_late(&operation.request);
        let Operation { request, action, groups, work, .. } = operation;
        let permissions = Permissions::of(&request, action, &groups, &caller, self.context.catalog.clone());
        let (id, state, decision) = (job.id.clone(), watch::Sender::new(job), watch::Sender::new(decision));
        let job = Arc::new(RunningJob {
            id,
            caller,
            store,
            permissions,
            groups,
            state,
            may_stop_late,
            decision,
            ended_earlier: OnceLock::new(),
        });
        self.own_jobs.lock().insert(job.id.clone(), Arc::clone(&job));
        self.metrics.running.inc();
        let (own, trace) = (Arc::clone(&job), self.begin_trace(&job));
        self.context.runtime.spawn_until_shutdown("job supervisor", async move {
            if let Some(result) = runner.supervise(&own, work, leased_at, trace.context()).await
                && runner.may_end(&own, result.is_ok()).await
            {
                let (state, decision) = (own.state.borrow().clone(), own.decision.borrow().clone());
                let job = ended(state, result, decision.as_ref());
                if matches!(job.kind(), JobKind::Load | JobKind::Revert) {
                    runner.history_changed.notify_one();
                    own.groups.iter().for_each(|group| runner.runs.wake_readers(group.id));
                }
                finish_audit(audit, &job);
                count_loaded_rows(&own, &job);
                trace.end(job.error.clone().map_or("ok", |error| kind_code(Error::from(error).kind)));
                if let Some(job) = runner.end(&own.store, job).await {
                    own.state.send_replace(job);
                }
            }
            runner.own_jobs.lock().remove(&own.id);
            runner.metrics.running.dec();
            drop(permit);
        });
        job
    }

    fn begin_trace(&self, job: &RunningJob) -> Trace {
        let kind = job.state.borrow().kind().word();
        let trace = self.context.runtime.trace(Origin::current()).named(trace::Operation::JOB, kind);
        trace.context().set_job(&job.id);
        trace
    }

    /// Runs the work on the threads for long computations, so that it cannot delay the heartbeats. `None` if another process
    /// has taken the job over. The work is dropped with this future.
    async fn supervise(
        &self,
        job: &Arc<RunningJob>,
        work: Work,
        leased_at: Instant,
        trace: trace::Context,
    ) -> Option<Result<Outcome, Error>> {
        let (work, (mut sender, result)) = (work(Arc::clone(job)), oneshot::channel());
        let (lease, lease_end) = watch::channel(leased_at + WORK_LEASE);
        let work = trace.scope(while_leased(self.context.runtime.clone(), lease_end, work));
        self.context.query.runtime().spawn(TaskKind::Request, "job", async move {
            tokio::select! {
                result = work => drop(sender.send(result.map_err(Error::from))),
                () = sender.closed() => {}
            }
        });
        let heartbeats = async {
            loop {
                self.context.runtime.sleep(HEARTBEAT_INTERVAL).await;
                let begun = self.context.runtime.instant();
                match self.heartbeat(job).await {
                    Ok(true) => lease.send_modify(|end| *end = begun + WORK_LEASE),
                    Ok(false) => return tracing::warn!(job = job.id, "another process has taken the job over"),
                    Err(error) => tracing::debug!(job = job.id, %error, "cannot store the state of the job"),
                }
            }
        };
        let panicked = |_| Err(Error::new(ErrorKind::Internal, "the job ended early, which is a bug"));
        tokio::select! {
            result = result => Some(result.unwrap_or_else(panicked)),
            () = heartbeats => None,
        }
    }

    /// A change that has failed because a restore has replaced the cluster is left to the new cluster.
    async fn may_end(&self, job: &RunningJob, has_succeeded: bool) -> bool {
        if has_succeeded {
            return self.is_warehouse_current(job).await;
        }
        !job.has_begun_change() || self.context.query.check_cluster().is_ok()
    }

    /// Whether the warehouse has not been moved or replaced, so that a later copy has what the job has done. A process that was paused may
    /// not know of a move yet. Otherwise the job does not succeed, and is left to a takeover.
    async fn is_warehouse_current(&self, job: &RunningJob) -> bool {
        let (context, kind) = (&self.context, job.state.borrow().kind());
        let check = || async move {
            let checked = match kind {
                JobKind::Load | JobKind::Purge | JobKind::Backfill => context.record_change(&job.groups).await,
                JobKind::Drop => context.record_change(&[]).await,
                // The shards know of a revert, a lost run is made again, and the other jobs change no rows.
                _ => context.check_warehouse().await.map(drop),
            };
            checked.map_err(Error::from)
        };
        let checked = with_retries(&context.runtime, check).await;
        checked.inspect_err(|error| tracing::warn!(job = job.id, %error, "cannot end the job")).is_ok()
    }

    /// Returns whether the job is still this process's.
    async fn heartbeat(&self, job: &RunningJob) -> Result<bool, Error> {
        let objects = job.store.running().await?.remove(&job.id).unwrap_or_default();
        if !objects.has_state() || objects.attempts() > job.state.borrow().attempts {
            return Ok(false);
        }
        // A restored cluster takes the job over only when the heartbeats of the old cluster end.
        self.context.query.check_cluster()?;
        if objects.has_late_stop() {
            job.learn_late_stop().await?;
        } else if job.decision.borrow().is_none() {
            if objects.has_decision() {
                job.store.decision(&job.id).await?.into_iter().for_each(|decision| job.learn(decision));
            } else if let Err(refusal @ Error { kind: ErrorKind::Forbidden, .. }) = job.check_permission() {
                job.decide(Decision::Stop(refusal.into())).await?;
            }
        }
        job.state.send_modify(|job| job.updated_at_ms = self.context.runtime.now_millis());
        let state = job.state.borrow().clone();
        job.store.put_state(&state).await.map(|()| true)
    }

    /// Stores the end of a job, and returns the stored end. `None` if that fails: the job is then taken over.
    pub(crate) async fn end(&self, store: &JobStore, job: Job) -> Option<Job> {
        let job = Job { updated_at_ms: self.context.runtime.now_millis(), ..job };
        let stored = with_retries(&self.context.runtime, || store.end(job.clone())).await;
        let job =
            stored.inspect_err(|error| tracing::warn!(job = job.id, %error, "cannot store the end of the job")).ok()?;
        self.metrics.ended.with_label_values(&[job.kind().word(), job.state().word()]).inc();
        tracing::info!(job = job.id, kind = job.kind().word(), state = job.state().word(), "a job has ended");
        if let Err(error) = store.clean_up(&job.id).await {
            tracing::warn!(job = job.id, %error, "cannot delete the input of the job, which is tried again");
        }
        Some(job)
    }
}

/// Suspends `work` while its lease is over. So a process that was paused learns of a takeover before it does anything more.
async fn while_leased<T>(
    runtime: Runtime,
    mut lease_end: watch::Receiver<Instant>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        let leased = poll_fn(|task| match runtime.instant() < *lease_end.borrow() {
            true => work.as_mut().poll(task).map(Some),
            false => Poll::Ready(None),
        });
        if let Some(result) = leased.await {
            return result;
        }
        if lease_end.changed().await.is_err() {
            return pending().await;
        }
    }
}

/// What an attempt at a job begins with.
pub(crate) struct Attempt {
    pub(crate) job: Job,
    pub(crate) decision: Option<Decision>,
    pub(crate) caller: Caller,
    pub(crate) store: JobStore,
    pub(crate) audit: Vec<AuditEntry>,
    pub(crate) permit: Permit,
    /// A time before the attempt was stored, from which its first lease counts.
    pub(crate) leased_at: Instant,
}

/// The meters whose quotas a job counts towards. The groups of an operation have one name, and so share a meter.
pub(crate) fn meters_of(caller: &Caller, operation: &Operation) -> Vec<Arc<Meter>> {
    let group = operation.groups.last().and_then(|group| caller.group_meter(group.id));
    caller.meter().cloned().into_iter().chain(group).collect()
}

fn count_loaded_rows(running: &RunningJob, ended: &Job) {
    if let (Some(Outcome::Load(load)), None) = (&ended.outcome, &ended.error)
        && let Some((meter, group)) = running.caller.meter().zip(running.groups.last())
        && !load.already_loaded
    {
        meter.count_use(GroupUse::without_features(group.id, PrincipalUsage::LOAD, load.rows));
    }
}

fn kind_and_group(request: &Request) -> (JobKind, &str) {
    match request {
        Request::Load(request) => (JobKind::Load, &request.feature_group),
        Request::Purge(request) => (JobKind::Purge, &request.feature_group),
        Request::Drop(request) => (JobKind::Drop, &request.feature_group),
        Request::Revert(request) => (JobKind::Revert, &request.feature_group),
        Request::Optimize(request) => (JobKind::Optimize, &request.feature_group),
        Request::Vacuum(request) => (JobKind::Vacuum, &request.feature_group),
        Request::Verify(request) => (JobKind::Verify, &request.feature_group),
        Request::Run(view) => (JobKind::Run, view),
        Request::Backfill(request) => (JobKind::Backfill, &request.name),
    }
}

/// Checks the permission for each group of an operation, and begins an entry of the audit log for each.
pub(crate) fn begin_audit(caller: &Caller, job: &Job, operation: &Operation) -> Result<Vec<AuditEntry>, Error> {
    let Operation { action, groups, details, .. } = operation;
    groups.iter().try_for_each(|group| caller.authorize(*action, Resource::Group(group)))?;
    let entries = groups.iter().map(|group| {
        let mut details = details.clone();
        details["feature_group_id"] = group.id.0.into();
        details["job"] = job.id.as_str().into();
        details["job_kind"] = job.kind().word().into();
        caller.authorize_change(*action, Resource::Group(group), details)
    });
    entries.collect()
}

/// The error of a load may quote its rows, which a purge could not erase from the audit log.
fn finish_audit(entries: Vec<AuditEntry>, job: &Job) {
    let hide_rows = |error: Error| match (job.kind(), error.kind) {
        (JobKind::Load, ErrorKind::Invalid) => Error::invalid("the input of the load is invalid"),
        (JobKind::Backfill, ErrorKind::Invalid) => Error::invalid("a run has failed"),
        _ => error,
    };
    for entry in entries {
        drop(entry.finish(job.error.clone().map_or(Ok(()), |error| Err(hide_rows(error.into())))));
    }
}

/// A job with the result of its work.
pub(crate) fn ended(job: Job, result: Result<Outcome, Error>, decision: Option<&Decision>) -> Job {
    let (outcome, error) = match result {
        Ok(Outcome::Load(load)) if load.invalid_rows > 0 => {
            let message =
                format!("nothing was loaded, because {} of {} rows are invalid", load.invalid_rows, load.rows);
            (Some(Outcome::Load(load)), Some(Error::invalid(message)))
        }
        Ok(outcome) => (Some(outcome), None),
        Err(error) => (None, Some(error)),
    };
    let state = match (&error, decision) {
        (None, _) => JobState::Succeeded,
        (Some(_), Some(Decision::CancelledBy(_))) => JobState::Cancelled,
        (Some(_), _) => JobState::Failed,
    };
    let progress = job.progress.filter(|_| error.is_some());
    Job { state: state.into(), is_cancellable: false, progress, error: error.map(Into::into), outcome, ..job }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn work_is_suspended_until_its_lease_is_renewed() {
        let runtime = Runtime::system();
        let (lease, lease_end) = watch::channel(runtime.instant());
        let mut work = pin!(while_leased(runtime.clone(), lease_end, async { "done" }));
        assert_eq!(work.as_mut().now_or_never(), None);
        lease.send_replace(runtime.instant() + Duration::from_hours(1));
        assert_eq!(work.await, "done");
    }
}
