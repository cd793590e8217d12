//! Takes over the jobs of processes that have died.
//!
//! Every process watches the objects of the running jobs. If the objects of a job have not changed for a lease, by the
//! watcher's own clock, the first process to claim the next attempt runs the job's request again. All operations can be
//! repeated. A process that was only paused completes the requests that it has sent, and does nothing more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use granary_auth::{Action, Caller, Resource};
use granary_proto::internal::JobInput;
use granary_proto::internal::job_decision::Decision;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::{Job, JobKind, JobState};
use granary_quotas::Task;
use granary_types::{Error, ErrorKind, FeatureGroupId, with_causes};
use serde_json::json;

use crate::Context;
use crate::backup::authorize_discard;
use crate::job::reason_to_stop;
use crate::operation::Operation;
use crate::retry::with_retries;
use crate::runner::{Attempt, Runner, begin_audit, ended, meters_of};
use crate::store::{JobObjects, JobStore};

/// For how long a job may be without a heartbeat.
const LEASE: Duration = Duration::from_secs(15);
/// How often the running jobs are listed while other processes have some, and while they have none.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A job that ends its process, by using all memory for example, must not end all processes in turn for ever.
pub(crate) const ATTEMPTS_MAX: u32 = 10;

/// Watches the jobs of other processes until this process stops.
pub(crate) async fn watch_jobs(runner: Arc<Runner>) {
    let (runtime, mut seen) = (runner.context.runtime.clone(), BTreeMap::new());
    loop {
        let listed = async { runner.store()?.running().await }.await;
        let listed =
            listed.inspect_err(|error| tracing::debug!(%error, "cannot list the running jobs")).unwrap_or_default();
        let before = std::mem::take(&mut seen);
        for (id, objects) in listed.into_iter().filter(|(id, _)| runner.own_job(id).is_none()) {
            let unchanged = before.get(&id).filter(|(earlier, _)| *earlier == objects);
            let since = unchanged.map_or(runtime.instant(), |(_, since)| *since);
            if runtime.instant() >= since + LEASE
                && let Err(error) = take_over(&runner, &id, &objects).await
            {
                tracing::warn!(job = id, %error, "cannot take the job over, which is tried again");
            }
            seen.insert(id, (objects, since));
        }
        runtime.sleep(if seen.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL }).await;
    }
}

async fn take_over(runner: &Arc<Runner>, id: &str, objects: &JobObjects) -> Result<(), Error> {
    let (store, runtime) = (runner.store()?, &runner.context.runtime);
    let running = store.job(id).await?.filter(|job| job.state() == JobState::Running);
    let Some((job, input)) = running.zip(store.input(id).await?) else {
        // Its process died before the job's start, or after its end.
        return store.clean_up(id).await;
    };
    // No attempt is used up while the cluster is away.
    runner.context.query.sync_catalog().await?;
    runner.context.catalog.borrow().check_no_restore()?;
    // The job was admitted once, and may have begun a change that it must complete. So it gets any free permit.
    let (mut permit, attempts, leased_at) = (runner.permit(None)?, objects.attempts() + 1, runtime.instant());
    if !store.claim(id, attempts, runtime.random_id() as u64).await? {
        return Ok(());
    }
    runner.metrics.takeovers.inc();
    tracing::info!(job = id, kind = job.kind().word(), attempts, "taking over a job whose process has died");
    if let Err(error) = remove_unfinished_files(&runner.context, &input).await {
        tracing::warn!(job = id, error = with_causes(&error), "cannot delete the files that the process was writing");
    }
    let decision = decision_of(&store, id, &input).await?;
    let job = Job { attempts, is_cancellable: store.is_cancellable(id).await?, progress: None, ..job };
    let prepared = with_retries(runtime, || async {
        let (caller, operation) = prepare(runner, &job, &input, decision.as_ref()).await?;
        Ok((begin_audit(&caller, &job, &operation)?, caller, operation))
    });
    match prepared.await {
        Ok((audit, caller, operation)) => {
            meters_of(&caller, &operation).iter().for_each(|meter| permit.attach(meter.resume(Task::Job)));
            drop(runner.run(Attempt { job, decision, caller, store, audit, permit, leased_at }, operation))
        }
        Err(error) => {
            let message = format!("the job's process has died, and the job must be repeated: {}", error.message);
            let error = decision.as_ref().and_then(reason_to_stop).unwrap_or(Error { message, ..error });
            audit_failure(runner, &job, &input, &error);
            if let (JobKind::Run, Some(view)) = (job.kind(), input.feature_group_ids.first()) {
                store.set_failed_run(FeatureGroupId(*view), Some(&job.id)).await?;
            }
            runner.end(&store, ended(job, Err(error), decision.as_ref())).await;
        }
    }
    Ok(())
}

/// A file that the dead process was writing in a local warehouse is in no listing, and may have a record that was purged meanwhile.
async fn remove_unfinished_files(context: &Context, input: &JobInput) -> Result<(), crate::Error> {
    let catalog = Arc::clone(&context.catalog.borrow());
    let abandoned_at = UNIX_EPOCH + Duration::from_millis(context.runtime.now_millis()) - LEASE / 2;
    for group in
        catalog.groups_with_deleted().filter(|it| it.offline.is_some() && input.feature_group_ids.contains(&it.id.0))
    {
        let directory = context.warehouse.group_directory(group)?;
        context.warehouse.remove_unfinished_puts(&directory, move |_, written| written < abandoned_at).await?;
    }
    Ok(())
}

/// The action under which a job is in the audit log.
pub(crate) fn action_of(job: &Job) -> Action {
    match job.kind() {
        JobKind::Purge | JobKind::Vacuum => Action::PurgeRecord,
        JobKind::Drop => Action::DropFeatureGroup,
        JobKind::Load
        | JobKind::Revert
        | JobKind::Optimize
        | JobKind::Verify
        | JobKind::Run
        | JobKind::Backfill
        | JobKind::Unspecified => Action::WriteHistory,
    }
}

/// Earlier attempts may have changed something, and their processes have written no entry.
fn audit_failure(runner: &Runner, job: &Job, input: &JobInput, error: &Error) {
    let action = action_of(job);
    let details = json!({ "job": job.id, "job_kind": job.kind().word() });
    let group = Resource::group_named(&job.feature_group);
    runner.context.access.audit_of_stored_caller(&input.caller, action, group, details).failed(error);
}

/// A load that has not begun its commit is stopped, because only its client has the rows.
async fn decision_of(store: &JobStore, id: &str, input: &JobInput) -> Result<Option<Decision>, Error> {
    let Some(Request::Load(_)) = input.request else { return store.decision(id).await };
    let message = "nothing was loaded, because the job's process has died before the commit: repeat the load";
    store.decide(id, Decision::Stop(Error::new(ErrorKind::Unavailable, message).into())).await.map(Some)
}

/// Checks the request and the permissions again.
async fn prepare(
    runner: &Runner,
    job: &Job,
    input: &JobInput,
    decision: Option<&Decision>,
) -> Result<(Caller, Operation), Error> {
    if job.attempts > ATTEMPTS_MAX {
        return Err(Error::new(ErrorKind::Internal, format!("{ATTEMPTS_MAX} processes have died while they ran it")));
    }
    let (context, ids) = (Arc::clone(&runner.context), &input.feature_group_ids);
    let caller =
        if job.kind() == JobKind::Run { Caller::trusted() } else { context.access.restore_caller(&input.caller)? };
    let request = input.request.clone().ok_or_else(|| Error::new(ErrorKind::Corrupt, "it has no request"))?;
    let operation = match request {
        Request::Load(options) => context.resume_load(&caller, options, decision.cloned()).await?,
        Request::Purge(request) => {
            authorize_discard(&caller, request.backups)?;
            context.resume_purge(&runner.runs, request, ids)?
        }
        Request::Drop(request) => {
            authorize_discard(&caller, request.backups)?;
            context.resume_drop(request, ids)
        }
        Request::Revert(request) => context.revert(&caller, request).await?,
        Request::Optimize(request) => context.optimize(&caller, request).await?,
        Request::Run(view) => {
            Arc::clone(&runner.runs).due_runs(context.query.current_group(&caller, Action::WriteHistory, &view).await?)
        }
        Request::Backfill(request) => Arc::clone(&runner.runs).backfill(caller.clone(), request).await?,
        Request::Vacuum(request) => context.vacuum(&caller, request).await?,
        Request::Verify(request) => context.verify_table(&caller, request).await?,
    };
    if !operation.groups.iter().all(|group| ids.contains(&group.id.0)) {
        return Err(Error::new(ErrorKind::Conflict, "another feature group has got the name meanwhile"));
    }
    Ok((caller, operation))
}
