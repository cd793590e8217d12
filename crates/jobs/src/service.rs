//! The gRPC service `granary.v1.Jobs`.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::status_of;
use granary_proto::internal::job_decision::Decision;
use granary_proto::v1::jobs_server::{Jobs, JobsServer};
use granary_proto::v1::{
    AcceptDataLossRequest, AcceptDataLossResponse, BackfillRequest, BackupStatus, CancelJobRequest,
    DescribeBackupRequest, DropFeatureGroupRequest, GetJobRequest, Job, JobState, ListJobsRequest, ListJobsResponse,
    ListPurgedRecordsRequest, ListPurgedRecordsResponse, ListViewRunsRequest, ListViewRunsResponse, LoadOptions,
    LoadRequest, LoadResponse, OptimizeRequest, PurgeRequest, RepairFeatureViewRequest, RepairFeatureViewResponse,
    RevertRequest, SetRetentionRequest, SetRetentionResponse, VacuumRequest, VerifyFeatureViewRequest,
    VerifyFeatureViewResponse, VerifyTableRequest,
};
use granary_query::Permits;
use granary_runtime::{TaskKind, trace};
use granary_types::{Error, ErrorKind};
use serde_json::json;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming};

use crate::metrics::Metrics;
use crate::operation::Operation;
use crate::runner::Runner;
use crate::scheduler::schedule_views;
use crate::store::ENDED_MAX;
use crate::takeover::{action_of, watch_jobs};
use crate::{Context, Settings};

/// The most calls at a time.
const CALLS_MAX: usize = 256;
/// The longest wait of one call for the end of a job, and how often it reads the job of another process meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The default number of jobs in a list, and the number of jobs that are read at the same time.
const LISTED_DEFAULT: usize = 50;
const READS_IN_FLIGHT: usize = 16;

/// Starts, lists and cancels jobs. Implements `granary.v1.Jobs`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct JobService {
    runner: Arc<Runner>,
    calls: Permits,
}

impl JobService {
    /// Creates the service, which from now on also takes over the jobs of processes that have died.
    ///
    /// # Errors
    /// If `registry` has the metrics of jobs already.
    pub fn start(context: Context, settings: Settings, registry: &prometheus::Registry) -> prometheus::Result<Self> {
        let runner = Arc::new(Runner::new(context, settings, Metrics::register(registry)?));
        runner.context.runtime.spawn_until_shutdown("job takeover", watch_jobs(Arc::clone(&runner)));
        let repairs = Arc::clone(&runner.context)
            .maintain_views(Arc::clone(&runner.history_changed), runner.metrics.view_repairs.clone());
        runner.context.query.runtime().spawn_until_shutdown("view repairs", repairs);
        runner.context.query.runtime().spawn_until_shutdown("scheduler", schedule_views(Arc::clone(&runner)));
        runner.context.query.runtime().spawn_until_shutdown("saved sets", runner.context.query.migrate_sets());
        runner.context.query.runtime().spawn_until_shutdown("skew", runner.context.query.monitor_skew());
        let usage = runner.context.query.keep_storing_usage(Arc::clone(runner.context.access.meters()));
        runner.context.query.runtime().spawn_until_shutdown("usage", usage);
        runner.context.runtime.spawn_until_shutdown("horizons", Arc::clone(&runner.context).decide_horizons());
        runner
            .context
            .query
            .runtime()
            .spawn_until_shutdown("declared retentions", Arc::clone(&runner.context).maintain_retentions());
        Ok(Self { runner, calls: Permits::new("too many calls about jobs", CALLS_MAX) })
    }

    /// The versions of scheduled views whose last attempt at a due run has failed, as `NAME@VERSION`, in ascending order.
    pub fn failing_views(&self) -> Vec<String> {
        self.runner.metrics.failing_views()
    }

    /// The gRPC server. It accepts requests of up to [`MESSAGE_LEN_MAX`] bytes.
    pub fn server(self) -> JobsServer<Self> {
        JobsServer::new(self).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    /// Runs a call in a task of its own. A client that disconnects must not leave a job that is stored and not started.
    async fn call<M, T: Send + 'static, F>(
        &self,
        request: Request<M>,
        call: impl FnOnce(Arc<Runner>, Caller, M) -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let run = async {
            let (caller, context) = (Caller::of(request.extensions())?.for_job()?, &self.runner.context);
            context.query.check_cluster()?;
            let permit = self.calls.try_acquire(&caller)?;
            let (sender, result) = oneshot::channel();
            let call = Box::pin(call(Arc::clone(&self.runner), caller, request.into_inner()));
            let call = trace::current().scope(call);
            context.query.runtime().spawn(TaskKind::Request, "call about jobs", async move {
                drop((sender.send(call.await), permit));
            });
            tokio::select! {
                result = result => result.map_err(|_| Error::new(ErrorKind::Internal, "the call ended early, which is a bug"))?,
                () = context.runtime.shutdown_begun() => Err(Error::new(ErrorKind::Unavailable, "the process is shutting down")),
            }
        };
        run.await.map(Response::new).map_err(|error| status_of(&error))
    }
}

#[tonic::async_trait]
impl Jobs for JobService {
    async fn plan_load(&self, request: Request<LoadOptions>) -> Result<Response<LoadResponse>, Status> {
        self.call(
            request,
            |runner, caller, options| async move { Ok(runner.context.plan_load(&caller, options).await?) },
        )
        .await
    }

    async fn load(&self, request: Request<Streaming<LoadRequest>>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, messages| async move {
            let (operation, received) = Arc::clone(&runner.context).load(&caller, messages).await?;
            let job = runner.start(caller, operation).await?;
            // The response ends the client's stream. The channel is closed when the load has dropped that stream.
            if let Ok(throttled) = received.await {
                return Err(throttled);
            }
            Ok(job.state.borrow().clone())
        })
        .await
    }

    async fn purge(&self, request: Request<PurgeRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.context).purge(&runner.runs, &caller, request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn drop_feature_group(&self, request: Request<DropFeatureGroupRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.context).drop_groups(&caller, request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn revert(&self, request: Request<RevertRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.context).revert(&caller, request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn optimize(&self, request: Request<OptimizeRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.context).optimize(&caller, request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn vacuum(&self, request: Request<VacuumRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.context).vacuum(&caller, request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn verify_table(&self, request: Request<VerifyTableRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.context).verify_table(&caller, request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn set_retention(
        &self,
        request: Request<SetRetentionRequest>,
    ) -> Result<Response<SetRetentionResponse>, Status> {
        self.call(request, |runner, caller, request| async move {
            let response = Arc::clone(&runner.context).set_retention(caller, request).await?;
            runner.history_changed.notify_one();
            Ok(response)
        })
        .await
    }

    async fn accept_data_loss(
        &self,
        request: Request<AcceptDataLossRequest>,
    ) -> Result<Response<AcceptDataLossResponse>, Status> {
        self.call(request, |runner, caller, request| async move {
            Ok(Arc::clone(&runner.context).accept_data_loss(caller, request).await?)
        })
        .await
    }

    async fn repair_feature_view(
        &self,
        request: Request<RepairFeatureViewRequest>,
    ) -> Result<Response<RepairFeatureViewResponse>, Status> {
        self.call(request, |runner, caller, request| async move {
            let view = runner.context.awaited_view(&caller, &request.name).await?;
            if view.schedule.is_some() && !request.rebuild {
                return runner.runs.wait_until_served(&caller, &view).await.map(|()| RepairFeatureViewResponse {});
            }
            Arc::clone(&runner.context).repair_view(caller, view, request.rebuild).await
        })
        .await
    }

    async fn backfill(&self, request: Request<BackfillRequest>) -> Result<Response<Job>, Status> {
        self.call(request, |runner, caller, request| async move {
            let operation = Arc::clone(&runner.runs).backfill(caller.clone(), request).await?;
            start(runner, caller, operation).await
        })
        .await
    }

    async fn list_view_runs(
        &self,
        request: Request<ListViewRunsRequest>,
    ) -> Result<Response<ListViewRunsResponse>, Status> {
        self.call(request, |runner, caller, request| async move { runner.runs.list(&caller, request).await }).await
    }

    async fn verify_feature_view(
        &self,
        request: Request<VerifyFeatureViewRequest>,
    ) -> Result<Response<VerifyFeatureViewResponse>, Status> {
        self.call(request, |runner, caller, request| Arc::clone(&runner.context).verify_view(caller, request)).await
    }

    async fn list_purged_records(
        &self,
        request: Request<ListPurgedRecordsRequest>,
    ) -> Result<Response<ListPurgedRecordsResponse>, Status> {
        self.call(request, |runner, caller, request| async move {
            Ok(runner.context.list_purged_records(&caller, request).await?)
        })
        .await
    }

    async fn describe_backup(&self, request: Request<DescribeBackupRequest>) -> Result<Response<BackupStatus>, Status> {
        self.call(request, |runner, caller, _| async move { Ok(runner.context.describe_backup(&caller).await?) }).await
    }

    async fn get_job(&self, request: Request<GetJobRequest>) -> Result<Response<Job>, Status> {
        self.call(request, wait_for_job).await
    }

    async fn list_jobs(&self, request: Request<ListJobsRequest>) -> Result<Response<ListJobsResponse>, Status> {
        self.call(request, list_jobs).await
    }

    async fn cancel_job(&self, request: Request<CancelJobRequest>) -> Result<Response<Job>, Status> {
        self.call(request, cancel_job).await
    }
}

async fn start(runner: Arc<Runner>, caller: Caller, operation: Operation) -> Result<Job, Error> {
    Ok(runner.start(caller, operation).await?.state.borrow().clone())
}

async fn wait_for_job(runner: Arc<Runner>, caller: Caller, request: GetJobRequest) -> Result<Job, Error> {
    let runtime = &runner.context.runtime;
    let until = runtime.instant() + WAIT_MAX.min(Duration::from_millis(request.wait_ms.into()));
    loop {
        let job = find_job(&runner, &caller, &request.id).await?;
        let pause = POLL_INTERVAL.min(until.saturating_duration_since(runtime.instant()));
        if job.state() != JobState::Running || pause.is_zero() {
            return Ok(job);
        }
        let mut state = runner.own_job(&job.id).map(|job| job.state.subscribe());
        let has_ended = async { state.as_mut()?.wait_for(|job| job.state() != JobState::Running).await.map(drop).ok() };
        tokio::select! {
            Some(()) = has_ended => {}
            () = runtime.sleep(pause) => {}
        }
    }
}

async fn list_jobs(runner: Arc<Runner>, caller: Caller, request: ListJobsRequest) -> Result<ListJobsResponse, Error> {
    let store = runner.store()?;
    let mut ids: Vec<String> = store.running().await?.into_keys().collect();
    if !request.only_running {
        ids.extend(store.ended_ids().await?);
        ids.extend(store.ended_run_ids().await?);
    }
    ids.sort_unstable_by(|one, other| other.cmp(one));
    ids.dedup();
    let limit = if request.limit == 0 { LISTED_DEFAULT } else { ENDED_MAX.min(request.limit as usize) };
    let reads: Vec<_> = ids.iter().map(|id| read_job(&runner, id)).collect();
    let (mut reads, mut jobs) = (stream::iter(reads).buffered(READS_IN_FLIGHT), Vec::new());
    while jobs.len() < limit
        && let Some(job) = reads.next().await
    {
        let is_selected = |job: &Job| {
            (request.feature_group.is_empty() || job.feature_group == request.feature_group)
                && (!request.only_running || job.state() == JobState::Running)
        };
        if let Some(job) = job?.filter(is_selected)
            && may_see(&caller, Some(&job))?
        {
            jobs.push(Job { outcome: None, ..job });
        }
    }
    Ok(ListJobsResponse { jobs })
}

async fn cancel_job(runner: Arc<Runner>, caller: Caller, request: CancelJobRequest) -> Result<Job, Error> {
    let job = find_job(&runner, &caller, &request.id).await?;
    let too_late = |why: &str| Error::new(ErrorKind::Conflict, format!("job {} cannot be cancelled: {why}", job.id));
    match job.state() {
        JobState::Running => {}
        JobState::Cancelled => return Ok(job),
        ended => return Err(too_late(&format!("it has {}", ended.word()))),
    }
    let name = caller.principal().map(|principal| principal.name().to_string()).unwrap_or_default();
    let (store, cancellation) = (runner.store()?, Decision::CancelledBy(name));
    let details = json!({ "cancelled_job": job.id, "job_kind": job.kind().word() });
    let audit = caller.audit(action_of(&job), Resource::group_named(&job.feature_group), details);
    let decision = match store.decide(&job.id, cancellation.clone()).await? {
        Decision::Complete(_) if store.may_stop_late(&job.id).await? => {
            store.stop_late(&job.id, cancellation.clone()).await?;
            cancellation
        }
        Decision::Complete(_) => return audit.finish(Err(too_late("it has begun a change that it must complete"))),
        stop => stop,
    };
    audit.succeeded();
    runner.own_job(&job.id).into_iter().for_each(|own| own.learn(decision.clone()));
    Ok(Job { is_cancellable: false, ..job })
}

/// A job that the caller may see. Other callers do not learn whether the job exists.
async fn find_job(runner: &Runner, caller: &Caller, id: &str) -> Result<Job, Error> {
    let is_id = id.len() == 20 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let job = if is_id { read_job(runner, id).await? } else { None };
    if !may_see(caller, job.as_ref())? {
        let reason = "without this permission, only the principal that has started a job may see or cancel it";
        return Err(caller.refuse(Action::ChangePolicies, Resource::Cluster, reason));
    }
    job.ok_or_else(|| {
        Error::new(ErrorKind::NotFound, format!("there is no job {id:?}; the last {ENDED_MAX} jobs are kept"))
    })
}

async fn read_job(runner: &Runner, id: &str) -> Result<Option<Job>, Error> {
    if let Some(own) = runner.own_job(id) {
        return Ok(Some(own.state.borrow().clone()));
    }
    let store = runner.store()?;
    let Some(job) = store.job(id).await? else { return Ok(None) };
    // The decision may be newer than the last heartbeat.
    Ok(Some(Job { is_cancellable: job.is_cancellable && store.is_cancellable(id).await?, ..job }))
}

fn may_see(caller: &Caller, job: Option<&Job>) -> Result<bool, Error> {
    let is_own = job.zip(caller.principal()).is_some_and(|(job, principal)| job.created_by == **principal.name());
    Ok(is_own || caller.may(Action::ChangePolicies, Resource::Cluster)?)
}
