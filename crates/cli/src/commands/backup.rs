//! `granary backup`: shows, verifies and completes the backup.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use granary_proto::v1::{BackupPeriod, BackupStatus, DescribeBackupRequest};
use granary_restore::{LostWrite, Salvage, Source, salvage_directories};
use granary_runtime::Runtime;
use granary_server::config::Config;
use granary_server::roles::service_settings::ServiceSettings;
use granary_types::{Error, ErrorKind};
use indicatif::BinaryBytes;
use serde_json::{Value, json};

use super::global::Global;
use super::{Context, hex, time_text};
use crate::client::JobsClient;
use crate::output::{self, Output};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  granary backup status
  granary backup verify --object-store s3://lake/granary")]
pub(crate) struct BackupArgs {
    /// URL of the offline store, whose stored catalog says where the backup is [default: object_store.url]
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) object_store: Option<String>,
    /// Data directory of `granary dev`, if the offline store is in it [default: ./granary-data]
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Show to which moments the store can be restored. Asks a query service, unless the offline store is given
    Status,
    /// Check all objects, replay each shard in a temporary directory, and compare the hashes. Needs no cluster
    Verify,
    /// Add to the backup what stopped nodes have beyond it. After a restore, only list these writes
    Salvage {
        /// Data directories of the surviving nodes, or copies of them
        #[arg(required = true, value_name = "DIR")]
        directories: Vec<PathBuf>,
    },
}

pub(super) async fn run(args: BackupArgs, config: &Config, runtime: &Runtime, global: &Global) -> anyhow::Result<()> {
    let (parts, output) = (ServiceSettings::new(config, runtime), Output::new(global.output));
    let (settings, data_dir) = (parts.backup(), &config.node.data_dir);
    match &args.command {
        BackupCommand::Status if config.object_store.url.is_none() && args.data_dir.is_none() => {
            let client = Context::for_long_calls(global)?.client;
            let response = client.call(JobsClient::describe_backup, DescribeBackupRequest {}).await?;
            show_status(&response, output)
        }
        BackupCommand::Status => {
            let warehouse = parts.read_only_warehouse(&parts.warehouse_url(data_dir)?).await?;
            let Source { location, is_enabled, repository, .. } = Source::find(&warehouse, &settings).await?;
            show_status(
                &BackupStatus { location, is_enabled, ..repository.describe().await.map_err(Error::from)? },
                output,
            )
        }
        BackupCommand::Verify => {
            let source = Source::find(&*parts.warehouse(data_dir).await?, &settings).await?;
            Box::pin(verify(runtime, &source, &settings, output)).await
        }
        BackupCommand::Salvage { directories } => {
            let salvage =
                salvage_directories(runtime, &*parts.warehouse(data_dir).await?, &settings, directories).await?;
            output.write_result(|| salvage_text(&salvage), || salvage_json(&salvage))
        }
    }
}

fn show_status(status: &BackupStatus, output: Output) -> anyhow::Result<()> {
    let verified_at = (status.verified_at_ms > 0).then(|| time_text(status.verified_at_ms));
    let text = || {
        let mut lines: Vec<_> = status.problems.iter().map(|problem| format!("PROBLEM: {problem}")).collect();
        lines.extend((!status.is_enabled).then(|| "the backup is disabled, or no compactor has begun it".to_owned()));
        lines.push(format!("location: {}", status.location));
        lines.push(format!(
            "size: {} of bases, {} of log",
            BinaryBytes(status.base_bytes),
            BinaryBytes(status.log_bytes)
        ));
        lines.push(format!("verified: {}\n", verified_at.as_deref().unwrap_or("not yet")));
        let row = |period: &BackupPeriod, what: &str| {
            (period.from_ms, vec![time_text(period.from_ms), time_text(period.until_ms), what.to_owned()])
        };
        let restorable = status.restorable.iter().map(|period| row(period, "can be restored"));
        let mut rows: Vec<_> = restorable.chain(status.gaps.iter().map(|period| row(period, "GAP"))).collect();
        rows.sort();
        lines.push(output::table(&["from", "until", "state"], &Vec::from_iter(rows.into_iter().map(|(_, row)| row))));
        lines.join("\n")
    };
    let periods = |periods: &[BackupPeriod]| -> Value {
        periods
            .iter()
            .map(|period| json!({ "from": time_text(period.from_ms), "until": time_text(period.until_ms) }))
            .collect()
    };
    output.write_result(text, || {
        json!({
            "location": status.location,
            "is_enabled": status.is_enabled,
            "restorable": periods(&status.restorable),
            "gaps": periods(&status.gaps),
            "base_bytes": status.base_bytes,
            "log_bytes": status.log_bytes,
            "verified_at": verified_at,
            "problems": status.problems,
        })
    })
}

async fn verify(
    runtime: &Runtime,
    source: &Source,
    settings: &granary_backup::Settings,
    output: Output,
) -> anyhow::Result<()> {
    let verified =
        granary_backup::verify(runtime, &source.repository, &source.inventory.archive, &settings.temp_dir).await;
    let result = verified.map_err(Error::from)?;
    let (is_proven, state_hash) = (result.is_proven, hex::encode(&result.state_hash));
    let text = || {
        let problems: String = result.problems.iter().map(|problem| format!("PROBLEM: {problem}\n")).collect();
        let verdict = match is_proven {
            true => format!("the newest state is proven: cells={} state_hash={state_hash}", result.cells),
            false => "the newest state is NOT proven".to_owned(),
        };
        format!("{problems}checked {} in {}; {verdict}", BinaryBytes(result.read_bytes), source.location)
    };
    output.write_result(text, || {
        json!({
            "location": source.location,
            "is_newest_state_proven": is_proven,
            "cells": result.cells,
            "state_hash": state_hash,
            "checked_bytes": result.read_bytes,
            "problems": result.problems,
        })
    })?;
    let message = "the backup is damaged: a running compactor takes new bases within a minute";
    if result.problems.is_empty() { Ok(()) } else { Err(Error::new(ErrorKind::Corrupt, message).into()) }
}

fn salvage_text(salvage: &Salvage) -> String {
    if salvage.is_closed {
        let row = |it: &LostWrite| vec![time_text(it.written_at_ms), it.feature_group.clone(), it.record.clone()];
        let table = output::table(
            &["written", "feature group", "record"],
            &Vec::from_iter(salvage.lost_writes.iter().map(row)),
        );
        let more = if salvage.has_unlisted_writes { ", and more that cannot be listed" } else { "" };
        let writes = output::counted(salvage.lost_writes.len(), "write");
        return format!(
            "a restore has replaced these nodes, so no write was added; that restore lacks {writes}{more}\n\n{table}"
        );
    }
    let (entries, longer) = (
        salvage.shards.iter().map(|it| it.entries).sum::<u64>(),
        salvage.shards.iter().filter(|it| it.entries > 0).count(),
    );
    let catalog = if salvage.has_newer_catalog { " and a newer catalog" } else { "" };
    format!(
        "added {entries} Raft entries{catalog}; the survivors were ahead of the backup in {longer} of their {} shards",
        salvage.shards.len()
    )
}

fn salvage_json(salvage: &Salvage) -> Value {
    let write = |it: &LostWrite| json!({ "feature_group": it.feature_group, "record": it.record, "written_at": time_text(it.written_at_ms) });
    json!({
        "is_closed": salvage.is_closed,
        "has_newer_catalog": salvage.has_newer_catalog,
        "shards": Value::from_iter(salvage.shards.iter().map(|it| json!({ "shard": it.shard.0, "entries": it.entries }))),
        "lost_writes": Value::from_iter(salvage.lost_writes.iter().map(write)),
        "has_unlisted_writes": salvage.has_unlisted_writes,
    })
}
