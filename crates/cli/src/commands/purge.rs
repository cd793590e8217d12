//! `granary purge`: erases records, and prints the receipt.

use std::path::PathBuf;

use clap::Args;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{PurgeReceipt, PurgeRequest};
use granary_types::Error;
use serde_json::json;

use super::job_wait::{DetachArgs, outcome_of};
use super::{Context, time_text};
use crate::client::JobsClient;

#[derive(Debug, Args)]
#[command(after_help = "\
This cannot be undone. It deletes all earlier versions of the group's table, and every node
rewrites its files. So erase many records with one command. All nodes must be up; if the command fails, repeat it.

Examples:
  granary purge users --record 42 43
  granary purge users --records-from requests.txt --output json >receipt.json")]
pub(crate) struct PurgeArgs {
    /// Name of the feature group. All deleted groups that had the name are purged too
    pub(super) group: String,
    /// Record identifiers
    #[arg(long = "record", num_args = 1.., required_unless_present = "records_from", value_name = "ID")]
    pub(super) records: Vec<String>,
    /// A file with one record identifier per line, which keeps them out of the shell's history
    #[arg(long, value_name = "FILE")]
    pub(super) records_from: Option<PathBuf>,
    /// Also take a new backup and delete all earlier ones, of all feature groups. Needs the permission ChangeCluster
    #[arg(long)]
    backups: bool,
    #[command(flatten)]
    job: DetachArgs,
}

pub(super) async fn run(
    context: &Context,
    PurgeArgs { group, mut records, records_from, backups, job }: PurgeArgs,
) -> anyhow::Result<()> {
    if let Some(path) = records_from {
        let text = std::fs::read_to_string(&path)
            .map_err(|error| Error::invalid(format!("read {}: {error}", path.display())))?;
        // Excel and PowerShell begin a file with a byte order mark.
        records.extend(text.trim_start_matches('\u{feff}').lines().filter(|line| !line.is_empty()).map(str::to_owned));
    }
    let started =
        context.client.call(JobsClient::purge, PurgeRequest { feature_group: group, records, backups }).await?;
    let Some(Outcome::Purge(receipt)) = outcome_of(context, started, job).await? else { return Ok(()) };
    context.output.write_result(|| to_text(&receipt), || json!(receipt))
}

/// Says until when the backup has erased data; empty for 0.
pub(super) fn backup_line(until_ms: u64) -> String {
    match until_ms {
        0 => String::new(),
        _ => format!("the backup may have the erased bytes until {}\n", time_text(until_ms)),
    }
}

pub(super) fn to_text(receipt: &PurgeReceipt) -> String {
    let PurgeReceipt { feature_group, erased_rows, rewritten_files, deleted_files, oldest_version, .. } = receipt;
    let list = |title: &str, items: &[String]| match items {
        [] => String::new(),
        _ => format!("\n{title}:\n  {}\n", items.join("\n  ")),
    };
    let nodes: Vec<_> = receipt.nodes.iter().map(u64::to_string).collect();
    let deleted: Vec<_> = receipt.deleted_feature_group_ids.iter().map(u32::to_string).collect();
    [
        format!("{feature_group}: erased at {}, except from what is not reached\n", time_text(receipt.completed_at_ms)),
        format!("nodes {} have rewritten their Raft logs, snapshots and storage engines\n", nodes.join(", ")),
        format!("history: {erased_rows} rows erased, {rewritten_files} files rewritten, {deleted_files} deleted; "),
        format!("the oldest version is now {oldest_version}\n"),
        format!("{} texts of queries erased\n", receipt.erased_queries),
        backup_line(receipt.in_backup_until_ms),
        list("ids of the deleted groups of this name that were purged too", &deleted),
        list("records (SHA-256 of the group's name, a zero byte and the identifier)", &receipt.record_hashes),
        list("saved training sets that have lost their rows", &receipt.lost_pins),
        list("not reached", &receipt.not_reached),
    ]
    .concat()
}
