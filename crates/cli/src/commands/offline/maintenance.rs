//! `granary offline optimize` and `granary offline vacuum`.

use std::time::Duration;

use clap::Args;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{OptimizeRequest, OptimizeResponse, VacuumRequest, VacuumResponse};
use granary_server::config::units::parse_duration;
use indicatif::HumanBytes;
use serde_json::Value;

use crate::client::JobsClient;
use crate::commands::Context;
use crate::commands::job_wait::{DetachArgs, outcome_of};
use crate::output::json_of_group;

#[derive(Debug, Args)]
#[command(after_help = "\
Safe while records are put and queries run. The old files stay until a vacuum. Until then, programs that read the table's
directory, and not its Delta log or Iceberg metadata, see their rows more than once.

Example:
  granary offline optimize users --dry-run")]
pub(crate) struct OptimizeArgs {
    /// Name of the feature group
    group: String,
    /// Only show what would be rewritten
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    job: DetachArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Versions of the table that have a deleted file can no longer be read, so the grace must be longer than any query takes.

Example:
  granary offline vacuum users --grace 1d")]
pub(crate) struct VacuumArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// Keep files that left the table less than this ago [default: the table's deletedFileRetentionDuration, 7d]
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    grace: Option<Duration>,
    /// Only show what would be deleted
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    job: DetachArgs,
}

pub(super) async fn optimize(
    context: &Context,
    OptimizeArgs { group, dry_run, job }: OptimizeArgs,
) -> anyhow::Result<()> {
    let started =
        context.client.call(JobsClient::optimize, OptimizeRequest { feature_group: group.clone(), dry_run }).await?;
    let Some(Outcome::Optimize(response)) = outcome_of(context, started, job).await? else { return Ok(()) };
    let (text, json) = describe_optimize(&group, &response);
    context.output.write_result(|| text, || json)
}

pub(super) async fn vacuum(
    context: &Context,
    VacuumArgs { group, grace, dry_run, job }: VacuumArgs,
) -> anyhow::Result<()> {
    let grace_ms = grace.map(|grace| u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
    let started = context
        .client
        .call(JobsClient::vacuum, VacuumRequest { feature_group: group.clone(), grace_ms, dry_run })
        .await?;
    let Some(Outcome::Vacuum(response)) = outcome_of(context, started, job).await? else { return Ok(()) };
    let (text, json) = describe_vacuum(&group, &response);
    context.output.write_result(|| text, || json)
}

pub(in crate::commands) fn describe_optimize(group: &str, response: &OptimizeResponse) -> (String, Value) {
    let OptimizeResponse { dry_run, files, bytes, removed_files, added_files, ref freed_names } = *response;
    let verb = if dry_run { "would rewrite" } else { "rewrote" };
    // The files that replace imported files may be rewritten too, so more files may be rewritten than the table had.
    let mut text =
        format!("{group}: {files} files ({}): {verb} {removed_files} files into {added_files}", HumanBytes(bytes));
    if !freed_names.is_empty() {
        let verb = if dry_run { "would free" } else { "freed" };
        text = format!("{text}; {verb} the names of dropped features: {}", freed_names.join(", "));
    }
    (text, json_of_group(group, response))
}

pub(in crate::commands) fn describe_vacuum(group: &str, response: &VacuumResponse) -> (String, Value) {
    let VacuumResponse { dry_run, files, bytes, recent_files, .. } = *response;
    let (verb, size) = (if dry_run { "would delete" } else { "deleted" }, HumanBytes(bytes));
    let text = format!("{group}: {verb} {files} files ({size}); {recent_files} more are too recent");
    (text, json_of_group(group, response))
}
