//! `granary offline`: shows which external files were imported into the offline tables, maintains
//! and drops tables, and lets an operator accept that one lost history.

mod data_loss;
pub(super) mod deleted;
pub(super) mod maintenance;
mod stored_catalog;
pub(super) mod verify;
pub(super) mod warehouse;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use granary_proto::v1::{
    ImportedFile, OfflineStatusRequest, OfflineStatusResponse, OfflineTableStatus, OutsideFile, SetRetentionRequest,
};
use granary_runtime::Runtime;
use granary_server::args::ObjectArgs;
use granary_server::config::Config;
use granary_server::config::units::parse_duration;
use granary_server::roles;
use indicatif::HumanBytes;
use serde_json::json;

use self::warehouse::{WarehouseArgs, WarehouseCommand};
use super::global::Global;
use super::job_wait::DetachArgs;
use super::time_text;
use crate::client::{JobsClient, QueryClient};
use crate::output::{self, Output};

#[derive(Debug, Subcommand)]
pub(crate) enum OfflineCommand {
    /// Show the files and sizes of the tables, also of deleted groups, and which external files were imported
    /// or refused
    #[command(after_help = "\
Parquet files that other programs write into the directory of a feature group's table are imported into the table. Files
that cannot be imported are listed with the reason.

Example:
  granary offline status flights --output json")]
    Status {
        /// Feature group [default: all]
        group: Option<String>,
        /// Show only the deleted groups, whose tables are kept
        #[arg(long)]
        deleted: bool,
    },
    /// Erase all that is left of deleted feature groups: their tables, and their traces on the nodes
    #[command(after_help = "\
This cannot be undone. It deletes all files in the directories of the groups, also those of other programs, and
every node rewrites its files. A group that has the name now is not touched. All nodes must be up; if the command fails,
repeat it.

Examples:
  granary offline status --deleted
  granary offline drop users")]
    Drop {
        /// The name that the deleted groups had
        group: String,
        /// Drop only the group with this id [default: all deleted groups of the name]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        id: Option<u32>,
        /// Also take a new backup and delete all earlier ones, of all feature groups. Needs the permission ChangeCluster
        #[arg(long)]
        backups: bool,
        #[command(flatten)]
        job: DetachArgs,
    },
    /// Set for how long after their event time rows stay in a table
    #[command(after_help = "\
The compactor removes a time directory when all of its period is older than that. Online values are not affected, so a
training set that may need a removed row is refused. To get removed history back, raise the retention, load that history,
and repeat the command with --history-reloaded.

Examples:
  granary offline retention users 400d
  granary offline retention users forever")]
    Retention {
        /// Name of the feature group
        group: String,
        /// A time of at least an hour, or `forever`
        #[arg(value_parser = parse_retention, value_name = "TIME")]
        retention: Duration,
        /// State that the table has every event again that a shorter retention had removed
        #[arg(long)]
        history_reloaded: bool,
    },
    /// Combine the small files of a table, and those of other programs, into large, sorted ones
    Optimize(maintenance::OptimizeArgs),
    /// Delete replaced files and orphans
    Vacuum(maintenance::VacuumArgs),
    /// Read all files of a table, and compare them with their checksums
    Verify(verify::VerifyArgs),
    /// Show which cluster owns a warehouse, and the feature groups, services and policies that it has stored there
    #[command(after_help = "\
Reads only the object store, so it works after all nodes have lost their disks. With --output json it prints the whole
definitions, and the texts of the policies.

Example:
  granary offline catalog --object-store s3://lake/granary --output json")]
    Catalog {
        /// Version of the catalog [default: the newest that is stored]
        #[arg(long, value_name = "NUMBER")]
        catalog_version: Option<u64>,
        #[command(flatten)]
        objects: ObjectArgs,
        /// Data directory of `granary dev`, if the offline store is in it [default: ./granary-data]
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Stop all use of the warehouse, so that it can be copied to another URL
    #[command(after_help = "\
Takes ten seconds, and needs the credentials of the nodes and of the old object store. Puts go on meanwhile; queries and jobs
do not. Afterwards copy all objects, and restart compactors and query services with the new object_store.url. If the command
fails, repeat it.

Example:
  granary offline move-warehouse s3://new/granary --object-store s3://old/granary --seeds 127.0.0.1:7461")]
    MoveWarehouse {
        /// The URL that the warehouse is going to have
        new_url: String,
        #[command(flatten)]
        args: WarehouseArgs,
    },
    /// Make the cluster use a warehouse as it is, although that may lack loads or have purged records
    #[command(after_help = "\
For a bucket that is lost or was restored from a backup, and to take back a move before the new warehouse was used.
A table that lacks events, loads, imports, purges or its retention is refused until `offline accept-data-loss`.
A group that was dropped since the backup is listed again, and must be dropped again.

Example:
  granary offline adopt-warehouse --object-store s3://lake/granary --seeds 127.0.0.1:7461")]
    AdoptWarehouse(WarehouseArgs),
    /// Continue to write to a table that lost history. The missing history cannot be restored later
    AcceptDataLoss(data_loss::AcceptDataLossArgs),
}

/// Parses a retention. Zero stands for forever.
fn parse_retention(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(Duration::ZERO);
    }
    Some(parse_duration(text)?)
        .filter(|time| time.as_secs() > 0)
        .ok_or_else(|| "write `forever` to keep all rows".to_owned())
}

pub(super) async fn run(
    command: OfflineCommand,
    config: &Config,
    runtime: &Runtime,
    global: &Global,
) -> anyhow::Result<()> {
    let output = Output::new(global.output);
    match command {
        OfflineCommand::Status { group, deleted } => {
            show_status(
                OfflineStatusRequest { feature_group: group.unwrap_or_default(), only_deleted: deleted },
                global,
            )
            .await
        }
        OfflineCommand::Drop { group, id, backups, job } => {
            deleted::drop_groups(&super::Context::for_long_calls(global)?, group, id, backups, job).await
        }
        OfflineCommand::Retention { group, retention, history_reloaded } => {
            let request =
                SetRetentionRequest { feature_group: group, retention_seconds: retention.as_secs(), history_reloaded };
            set_retention(request, global).await
        }
        OfflineCommand::Optimize(args) => maintenance::optimize(&super::Context::for_long_calls(global)?, args).await,
        OfflineCommand::Vacuum(args) => maintenance::vacuum(&super::Context::for_long_calls(global)?, args).await,
        OfflineCommand::Verify(args) => verify::run(&super::Context::for_long_calls(global)?, args).await,
        OfflineCommand::Catalog { catalog_version, .. } => {
            stored_catalog::show(&*roles::offline::warehouse(config, runtime).await?, catalog_version, output).await
        }
        OfflineCommand::MoveWarehouse { new_url, args } => {
            WarehouseCommand { args: &args, config, runtime, global }.move_to(&new_url).await
        }
        OfflineCommand::AdoptWarehouse(args) => WarehouseCommand { args: &args, config, runtime, global }.adopt().await,
        OfflineCommand::AcceptDataLoss(args) => {
            data_loss::run(&super::Context::for_long_calls(global)?, args, global.yes).await
        }
    }
}

pub(super) fn retention_text(seconds: u64) -> String {
    match seconds {
        0 => "forever".to_owned(),
        _ if seconds.is_multiple_of(86_400) => format!("for {}d", seconds / 86_400),
        _ => format!("for {}", humantime::format_duration(Duration::from_secs(seconds))),
    }
}

/// A line about the events that a retention has removed, with a newline before it. Empty if there are none.
fn removal_text(removed_until_us: Option<i64>) -> String {
    let time = removed_until_us.and_then(|micros| granary_types::EventTime::from_micros(micros).ok());
    time.map_or_else(String::new, |time| {
        format!(
            "\nevents up to {time} were removed: SQL leaves out that period, also events that are written later, until \
             `offline retention --history-reloaded`"
        )
    })
}

async fn set_retention(request: SetRetentionRequest, global: &Global) -> anyhow::Result<()> {
    let client = super::Context::new(global)?.client;
    let SetRetentionRequest { feature_group, retention_seconds, .. } = request.clone();
    let response = client.call(JobsClient::set_retention, request).await?;
    let removed_until_us = response.removed_until_us;
    Output::new(global.output).write_result(
        || format!("{feature_group}: rows are kept {}{}", retention_text(retention_seconds), removal_text(removed_until_us)),
        || json!({"feature_group": feature_group, "retention_seconds": retention_seconds, "removed_until_us": removed_until_us}),
    )
}

async fn show_status(request: OfflineStatusRequest, global: &Global) -> anyhow::Result<()> {
    let (client, only_deleted) = (super::Context::new(global)?.client, request.only_deleted);
    let OfflineStatusResponse { tables, deleted } = client.call(QueryClient::offline_status, request).await?;
    let kept = (only_deleted || !deleted.is_empty()).then(|| deleted::to_text(&deleted));
    Output::new(global.output).write_result(
        || tables.iter().map(status_text).chain(kept).collect::<Vec<_>>().join("\n"),
        || json!({ "tables": tables.iter().map(status_json).collect::<Vec<_>>(), "deleted": deleted::to_json(&deleted) }),
    )
}

fn status_text(table: &OfflineTableStatus) -> String {
    let OfflineTableStatus { feature_group, version, rows, files, small_files, rewritten_files, .. } = table;
    let bytes = HumanBytes(table.bytes);
    let kept = retention_text(table.retention_seconds) + &removal_text(table.removed_until_us);
    let mut text = format!("{feature_group}: {rows} rows in {files} files ({bytes}), version {version}, kept {kept}\n");
    if *small_files > 0 {
        text += &format!("`offline optimize` would replace {small_files} files by about {rewritten_files}\n");
    }
    if let Some(verified_at_ms) = table.verified_at_ms {
        text += &format!("verified at {}: {} damaged files\n", time_text(verified_at_ms), table.damaged_files);
    }
    text += &format!("{} external files", table.imported_files);
    if table.imported_files > 0 {
        text += &format!(" with {} rows", table.imported_rows);
    }
    text.push('\n');
    if !table.error.is_empty() {
        return format!("{}: the table cannot be read: {}\n", table.feature_group, table.error);
    }
    if table.has_erased_versions {
        text += "files from before the last purge exist: repeat that purge if it was interrupted, or all purges since a backup that was copied here\n";
    }
    if !table.suspended.is_empty() {
        text += &format!("imports are suspended, {} files wait: {}\n", table.waiting_files, table.suspended);
    }
    let imported = table.imported.iter();
    let imported = imported.map(|file| vec![file.path.clone(), file.rows.to_string(), time_text(file.imported_at_ms)]);
    let outside = |files: &[OutsideFile]| -> Vec<Vec<String>> {
        files.iter().map(|file| vec![file.path.clone(), time_text(file.found_at_ms), file.reason.clone()]).collect()
    };
    for (header, rows) in [
        (["imported file", "rows", "time"], imported.collect()),
        (["refused file", "time", "reason"], outside(&table.refused)),
        (["removed file", "time", "reason"], outside(&table.removed)),
    ] {
        if !rows.is_empty() {
            text += &format!("\n{}", output::table(&header, &rows));
        }
    }
    text
}

fn status_json(table: &OfflineTableStatus) -> serde_json::Value {
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let imported =
        |file: &ImportedFile| json!({"path": file.path, "rows": file.rows, "imported_at_ms": file.imported_at_ms});
    let outside = |files: &[OutsideFile], at: &str| -> Vec<serde_json::Value> {
        files.iter().map(|file| json!({"path": file.path, "reason": file.reason, at: file.found_at_ms})).collect()
    };
    json!({
        "feature_group": table.feature_group,
        "location": table.location,
        "error": some(&table.error),
        "version": table.version,
        "files": table.files,
        "bytes": table.bytes,
        "rows": table.rows,
        "small_files": table.small_files,
        "files_after_optimize": table.files - table.small_files + table.rewritten_files,
        "retention_seconds": (table.retention_seconds > 0).then_some(table.retention_seconds),
        "removed_until_us": table.removed_until_us,
        "has_erased_versions": table.has_erased_versions,
        "verified_at_ms": table.verified_at_ms,
        "damaged_files": table.damaged_files,
        "imported_files": table.imported_files,
        "imported_rows": table.imported_rows,
        "imported": table.imported.iter().map(imported).collect::<Vec<_>>(),
        "suspended": some(&table.suspended),
        "waiting_files": table.waiting_files,
        "refused_files": table.refused_files,
        "refused": outside(&table.refused, "refused_at_ms"),
        "removed": outside(&table.removed, "removed_at_ms"),
    })
}
