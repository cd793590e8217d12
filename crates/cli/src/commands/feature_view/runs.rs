//! `granary feature-view runs` and `backfill`: the runs of a scheduled view.

use clap::Args;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{BackfillRequest, ListViewRunsRequest, ListViewRunsResponse, RunRange, RunsResponse, ViewRun};
use granary_runtime::Runtime;
use granary_types::{Error, EventTime};
use serde_json::{Value, json};

use super::{ViewName, facts_text};
use crate::client::JobsClient;
use crate::commands::job_wait::{DetachArgs, outcome_of};
use crate::commands::quality::TimeArg;
use crate::commands::{Context, time_text};
use crate::output::{counted, json_of_group};

const MICROS_PER_SECOND: i64 = 1_000_000;

#[derive(Debug, Args)]
pub(crate) struct RunsArgs {
    #[command(flatten)]
    view: ViewName,
    /// The most runs
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=500))]
    limit: u32,
}

#[derive(Debug, Args)]
#[command(after_help = "\
First makes the missing runs of the views that the view reads. The command can be repeated.

Example:
  granary backfill merchants --from 2026-01-01 --to 2026-03-01")]
pub(crate) struct BackfillArgs {
    #[command(flatten)]
    view: ViewName,
    /// The earliest end of a run: a date in UTC, a time with its zone, or such as 30d for so long ago
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    from: TimeArg,
    /// The latest end of a run, in the same forms or `now`
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    to: TimeArg,
    /// Also compute the existing runs again
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    job: DetachArgs,
}

pub(in crate::commands) async fn backfill(
    context: &Context,
    args: BackfillArgs,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    let request = BackfillRequest {
        name: args.view.name.clone(),
        from_s: (args.from.micros(runtime) + MICROS_PER_SECOND - 1).div_euclid(MICROS_PER_SECOND),
        to_s: args.to.micros(runtime).div_euclid(MICROS_PER_SECOND),
        replace: args.replace,
    };
    let started = context.client.call(JobsClient::backfill, request).await?;
    let Some(Outcome::Runs(response)) = outcome_of(context, started, args.job).await? else { return Ok(()) };
    let (text, json) = describe_outcome(&args.view.name, &response);
    context.output.write_result(|| text, || json)
}

pub(in crate::commands) fn describe_outcome(view: &str, response: &RunsResponse) -> (String, Value) {
    let (runs, rows) = (counted(response.runs as usize, "run"), counted(response.rows as usize, "row"));
    (format!("{view}: made {runs} with {rows}"), json_of_group(view, response))
}

pub(super) async fn list(context: &Context, RunsArgs { view, limit }: RunsArgs) -> anyhow::Result<()> {
    let response = fetch(context, &view.name, limit).await?;
    let header = ["end", "kind", "started", "duration", "rows", "without key", "removed keys", "input versions", "job"];
    let table = context.output.list(&header, &response.runs.iter().map(row).collect::<Vec<_>>());
    let version = facts_text([("version", Some(response.version.to_string()))]);
    let text = if context.output.is_csv() { table } else { format!("{version}{}\n{table}", state_text(&response)) };
    context.output.write_result(|| text, || json!(response))
}

pub(super) async fn fetch(context: &Context, name: &str, limit: u32) -> Result<ListViewRunsResponse, Error> {
    context.client.call(JobsClient::list_view_runs, ListViewRunsRequest { name: name.to_owned(), limit }).await
}

/// Lines with the state, the next run, and the periods that have runs.
pub(super) fn state_text(response: &ListViewRunsResponse) -> String {
    let range = |range: &RunRange| match range.first_end_s == range.last_end_s {
        true => seconds_text(range.first_end_s),
        false => format!("{} to {}", seconds_text(range.first_end_s), seconds_text(range.last_end_s)),
    };
    let history: Vec<_> = response.history.iter().map(range).collect();
    let next = format!("ends {}, due {}", seconds_text(response.next_end_s), seconds_text(response.next_due_s));
    facts_text([
        ("state", Some(response.state.clone())),
        ("reason", (!response.reason.is_empty()).then(|| response.reason.clone())),
        ("next run", Some(next)),
        ("history", (!history.is_empty()).then(|| history.join(", "))),
    ])
}

fn row(run: &ViewRun) -> Vec<String> {
    let inputs: Vec<_> = run.input_versions.iter().map(|(name, version)| format!("{name}={version}")).collect();
    let count = |count: Option<u64>| count.map_or_else(|| "hidden".to_owned(), |count| count.to_string());
    vec![
        seconds_text(run.end_s),
        if run.is_backfill { "backfill" } else { "run" }.to_owned(),
        time_text(run.started_at_ms / 1_000 * 1_000),
        format!("{} ms", run.duration_ms),
        count(run.rows),
        count(run.rows_without_key),
        count(run.removed_keys),
        inputs.join(", "),
        run.job.clone(),
    ]
}

/// Formats seconds since the Unix epoch.
fn seconds_text(seconds: i64) -> String {
    EventTime::from_parts(seconds, 0).map_or_else(|_| seconds.to_string(), |time| time.to_string())
}
