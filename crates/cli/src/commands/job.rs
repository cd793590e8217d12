//! `granary job`: lists, shows, waits for and cancels jobs.

use clap::Subcommand;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{CancelJobRequest, GetJobRequest, Job, JobState, ListJobsRequest};
use granary_types::{Error, ErrorKind};
use serde_json::{Value, json};

use super::feature_view::runs;
use super::job_wait::{to_json, wait};
use super::offline::{deleted, maintenance};
use super::{Context, load, purge, revert, time_text};
use crate::client::JobsClient;
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// List your jobs, or all jobs for an administrator, the newest first
    List {
        /// Feature group or view [default: all]
        group: Option<String>,
        /// Only the jobs that have not ended
        #[arg(long)]
        running: bool,
        /// The most jobs
        #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        limit: u32,
    },
    /// Show the state, the progress and the outcome of a job
    Show {
        /// Id of the job
        id: String,
    },
    /// Wait for the end of a job and show it. The exit code is that of the command that has started the job
    Wait {
        /// Id of the job
        id: String,
    },
    /// Cancel a job, and wait until it has stopped. The exit code is 8 if it is too late
    Cancel {
        /// Id of the job
        id: String,
    },
}

pub(super) async fn run(context: &Context, command: JobCommand) -> anyhow::Result<()> {
    match command {
        JobCommand::List { group, running, limit } => {
            let request = ListJobsRequest { feature_group: group.unwrap_or_default(), only_running: running, limit };
            let listed = context.client.call(JobsClient::list_jobs, request).await?.jobs;
            context.output.write_result(|| to_table(context.output, &listed), || listed.iter().map(to_json).collect())
        }
        JobCommand::Show { id } => {
            show(context, &context.client.call(JobsClient::get_job, GetJobRequest { id, wait_ms: 0 }).await?)
        }
        JobCommand::Wait { id } => {
            let job = context.client.call(JobsClient::get_job, GetJobRequest { id, wait_ms: 0 }).await?;
            let job = wait(context, job).await?;
            show(context, &job)?;
            match (job.error, job.outcome) {
                (Some(error), _) => Err(Error::from(error).into()),
                (None, Some(Outcome::Revert(response))) => Ok(revert::check_restored(&response)?),
                (None, _) => Ok(()),
            }
        }
        JobCommand::Cancel { id } => {
            let job =
                wait(context, context.client.call(JobsClient::cancel_job, CancelJobRequest { id }).await?).await?;
            show(context, &job)?;
            let too_late = || Error::new(ErrorKind::Conflict, format!("the job has {} meanwhile", job.state().word()));
            if job.state() == JobState::Cancelled { Ok(()) } else { Err(too_late().into()) }
        }
    }
}

fn show(context: &Context, job: &Job) -> anyhow::Result<()> {
    let (text, json) = job.outcome.as_ref().map(|outcome| describe(&job.feature_group, outcome)).unzip();
    let mut whole = to_json(job);
    whole["outcome"] = json.into();
    let text = text.map(|text| format!("\n{text}")).unwrap_or_default();
    context.output.write_result(|| to_table(context.output, std::slice::from_ref(job)) + &text, || whole)
}

/// An outcome for people and for programs, as the command that has started the job prints it.
fn describe(group: &str, outcome: &Outcome) -> (String, Value) {
    match outcome {
        Outcome::Load(response) => load::describe_outcome(group, response),
        Outcome::Purge(receipt) => (purge::to_text(receipt), json!(receipt)),
        Outcome::Drop(response) => deleted::describe_drop(response),
        Outcome::Revert(response) => (revert::to_text(response), json!(response)),
        Outcome::Optimize(response) => maintenance::describe_optimize(group, response),
        Outcome::Vacuum(response) => maintenance::describe_vacuum(group, response),
        Outcome::Verify(response) => super::offline::verify::describe(group, response),
        Outcome::Runs(response) => runs::describe_outcome(group, response),
    }
}

fn to_table(output: Output, jobs: &[Job]) -> String {
    let row = |job: &Job| {
        let progress = job.progress.as_ref().map(|progress| format!("{} {}", progress.step, progress.count_text()));
        let note = job.error.as_ref().map(|error| error.message.clone()).or(progress).unwrap_or_default();
        let seconds = job.updated_at_ms.saturating_sub(job.created_at_ms).div_ceil(1_000);
        let (started, duration) = (time_text(job.created_at_ms / 1_000 * 1_000), format!("{seconds} s"));
        let (kind, state) = (job.kind().word(), job.state().word());
        [&job.id, kind, &job.feature_group, state, &job.created_by, &started, &duration, &note]
            .map(str::to_owned)
            .into()
    };
    let header = ["job", "kind", "group", "state", "by", "started", "duration", "progress or error"];
    output.list(&header, &jobs.iter().map(row).collect::<Vec<_>>())
}
