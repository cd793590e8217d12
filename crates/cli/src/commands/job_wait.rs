//! Follows a job to its end with a progress bar, for all commands that start a job.

use std::time::Duration;

use clap::Args;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{GetJobRequest, Job, JobProgress, JobState};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{Context, time_text};
use crate::client::JobsClient;
use crate::progress::{Progress, Step};

/// How long each call waits for the end of the job, and so how often the progress is shown.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For how long the query service may be away.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

// The flag of all commands that start a job. A doc comment would replace the command's help.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct DetachArgs {
    /// Print the id of the job and return, without waiting for its end; see `granary job`
    #[arg(long)]
    pub(crate) detach: bool,
}

/// Waits for a job that a call has started, and returns its outcome. With `--detach` prints the job, and returns `None`.
///
/// # Errors
/// That of the call, or of a job that has ended without an outcome.
pub(super) async fn outcome_of(
    context: &Context,
    job: Job,
    DetachArgs { detach }: DetachArgs,
) -> anyhow::Result<Option<Outcome>> {
    if detach && job.error.is_none() {
        context.output.write_result(|| job.id.clone(), || to_json(&job))?;
        return Ok(None);
    }
    let job = wait(context, job).await?;
    let unknown = || Error::new(ErrorKind::Internal, "the job has an outcome that this build does not know");
    Ok(Some(job.outcome.ok_or_else(|| job.error.map_or_else(unknown, Error::from))?))
}

/// Returns the job when it has ended, in whatever state.
///
/// # Errors
/// If the query service refuses the call, or stays away.
pub(super) async fn wait(context: &Context, mut job: Job) -> Result<Job, Error> {
    let hint = if job.state() == JobState::Running { ", which Ctrl-C does not stop; see `granary job`" } else { "" };
    Progress::new().print(&format!("{} of {}: job {}{hint}", job.kind().word(), job.feature_group, job.id));
    let runtime = Runtime::system();
    let (mut bar, mut last_response) = (None, runtime.instant());
    while job.state() == JobState::Running {
        show_progress(&mut bar, job.progress.as_ref());
        let request = GetJobRequest { id: job.id.clone(), wait_ms: POLL_INTERVAL.as_millis() as u32 };
        let response = timeout(OUTAGE_MAX, context.client.call(JobsClient::get_job, request)).await;
        match response.unwrap_or_else(|_| Err(Error::new(ErrorKind::Unavailable, "the query service does not respond")))
        {
            Ok(response) => (job, last_response) = (response, runtime.instant()),
            Err(error) => {
                if !error.kind.is_temporary() || runtime.instant() >= last_response + OUTAGE_MAX {
                    let message = format!("{}; the job may go on, see `granary job wait {}`", error.message, job.id);
                    return Err(Error { message, ..error });
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
    Ok(job)
}

/// Keeps one bar for the job's present step.
fn show_progress(bar: &mut Option<(String, Step)>, progress: Option<&JobProgress>) {
    let Some(progress) = progress else { return };
    if bar.as_ref().is_none_or(|(step, _)| *step != progress.step) {
        drop(bar.take());
        let step = match progress.total {
            0 => Progress::new().wait(&progress.step),
            total => Progress::new().count(&progress.step, total as usize, &progress.unit),
        };
        *bar = Some((progress.step.clone(), step));
    }
    bar.iter().for_each(|(_, step)| step.set_position(progress.done, &progress.count_text()));
}

/// A job without its outcome.
pub(super) fn to_json(job: &Job) -> Value {
    let progress = job.progress.as_ref().map(|JobProgress { step, done, total, unit }| {
        json!({ "step": step, "done": done, "total": (*total > 0).then_some(total), "unit": unit })
    });
    json!({
        "id": job.id,
        "kind": job.kind().word(),
        "feature_group": job.feature_group,
        "state": job.state().word(),
        "created_by": job.created_by,
        "created_at": time_text(job.created_at_ms),
        "updated_at": time_text(job.updated_at_ms),
        "attempts": job.attempts,
        "is_cancellable": job.is_cancellable,
        "progress": progress,
        "error": job.error.as_ref().map(|error| json!({ "kind": error.kind, "message": error.message })),
    })
}
