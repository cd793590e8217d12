//! `granary offline accept-data-loss`.

use clap::Args;
use granary_proto::v1::{AcceptDataLossRequest, AcceptDataLossResponse, LostEvents};

use crate::client::JobsClient;
use crate::commands::Context;
use crate::output;

const REPLACED_COMMITS: &str = "a backup was copied over the table, and has replaced commits: their rows are lost, also those of puts, \
                                and cannot be listed; the table has the backup's rows instead";
const WAITING_FILES: &str = "external files that the table lacks are imported as new files after the loss is accepted: they win over the \
                             table's rows, and over each other by modification times that a restore may have changed; if files correct \
                             each other, move them away first, and put them back in their order";

#[derive(Debug, Args)]
#[command(after_help = "\
The compactor does not write to a table that was deleted, truncated, or replaced by an older copy; `granary status`
names it. If you can, restore the table instead. Move a damaged table away first. The command also takes back the commits
of other programs, which stop a table too. Without --yes it only shows what it would do.

Example:
  granary offline accept-data-loss users --yes")]
pub(crate) struct AcceptDataLossArgs {
    /// Name of the feature group
    group: String,
}

pub(super) async fn run(
    context: &Context,
    AcceptDataLossArgs { group }: AcceptDataLossArgs,
    yes: bool,
) -> anyhow::Result<()> {
    let request = AcceptDataLossRequest { feature_group: group.clone(), dry_run: !yes };
    let response = context.client.call(JobsClient::accept_data_loss, request).await?;
    context.output.write_result(|| text(&group, &response), || output::json_of_group(&group, &response))
}

fn text(group: &str, response: &AcceptDataLossResponse) -> String {
    let AcceptDataLossResponse { accepted, ref lost, has_lost_loads, has_replaced_commits, has_waiting_files, .. } =
        *response;
    if let (Some(first), Some(last)) = (response.foreign_versions.first(), response.foreign_versions.last()) {
        let versions = if first == last { format!("version {first}") } else { format!("versions {first} to {last}") };
        let what = if accepted { "took back" } else { "repeat with --yes to take back" };
        return format!(
            "{group}: {what} all rows and settings that another program has added, changed or deleted in {versions}"
        );
    }
    let loads = match (has_lost_loads, accepted) {
        (false, _) => String::new(),
        (true, false) => {
            format!(
                "{group}: loads, imports, purges, settings or replaced rows are missing, accept their loss with --yes\n"
            )
        }
        (true, true) => {
            format!("{group}: accepted the loss: repeat the loads (with --again), purges and reverts since the copy\n")
        }
    };
    let loads = if has_replaced_commits { format!("{group}: {REPLACED_COMMITS}\n{loads}") } else { loads };
    let loads = if has_waiting_files { format!("{group}: {WAITING_FILES}\n{loads}") } else { loads };
    let loads = damaged_files_text(group, response) + &loads;
    if lost.is_empty() {
        return if loads.is_empty() {
            format!("{group}: no acknowledged history is missing from the table")
        } else {
            loads
        };
    }
    let row = |lost: &LostEvents| vec![lost.stream.clone(), (lost.after + 1).to_string(), lost.until.to_string()];
    let rows: Vec<Vec<String>> = lost.iter().map(row).collect();
    let what = if accepted {
        "accepted the loss of these events"
    } else {
        "these events are missing, accept their loss with --yes"
    };
    format!("{loads}{group}: {what}\n\n{}", output::table(&["stream", "first event", "last event"], &rows))
}

fn damaged_files_text(group: &str, response: &AcceptDataLossResponse) -> String {
    let what = if response.accepted {
        "accepted the loss of a file"
    } else {
        "a file is gone or damaged, accept its loss with --yes"
    };
    response.damaged_files.iter().map(|path| format!("{group}: {what}: {path}\n")).collect()
}
