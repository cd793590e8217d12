//! `granary restore`: prints what may be missing, asks, and restores a cluster, its lost shards or a clone.

use std::time::Duration;

use clap::Args;
use granary_backup::ClusterClient;
use granary_restore::{Cells, CopiedTables, Mode, Proof, Request, Restore, Summary};
use granary_runtime::Runtime;
use granary_server::cluster::{self, ClusterState};
use granary_server::config::Config;
use granary_server::roles::service_settings::ServiceSettings;
use granary_types::{Error, ErrorKind, NodeId, ShardId, WriteStamp};
use indicatif::BinaryBytes;
use serde_json::{Value, json};

use super::global::{self, Global};
use super::offline::warehouse::WarehouseArgs;
use super::quality::TimeArg;
use super::{print_error, question, time_text};
use crate::output::{Output, counted};

/// How long new nodes may take to form their cluster.
const NODES_TIMEOUT: Duration = Duration::from_mins(2);
/// The compactor of a cluster at rest writes once a minute.
const ALIVE_WITHIN_MS: u64 = 70_000;

#[derive(Debug, Args)]
#[command(after_help = "\
Needs the credentials of Granary's processes and of the object store. Can be repeated after any failure.
See docs/operations/lost-cluster.md.

Examples:
  granary restore --seeds 10.0.0.1:7461 --object-store s3://lake/granary
  granary restore --seeds 10.0.0.1:7461 --object-store s3://lake/granary --lost-shards
  granary restore --seeds 10.0.1.1:7461 --object-store s3://lake/staging --clone s3://lake/granary --at 2h")]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) target: WarehouseArgs,
    /// Replace only the shards that have lost their majority, while the other shards serve
    #[arg(long, conflicts_with_all = ["clone", "shard_count"])]
    lost_shards: bool,
    /// Make the cluster a copy of the cluster with this offline store, which is only read
    #[arg(long, value_name = "URL")]
    clone: Option<String>,
    /// The moment of the clone: a time such as 2027-01-02T03:04:05Z, or an age such as 2h [default: the newest]
    #[arg(long, requires = "clone", value_name = "TIME", value_parser = TimeArg::parse)]
    at: Option<TimeArg>,
    /// Clone only the online store and the definitions. Views and training sets that need the history are refused
    #[arg(long, requires = "clone")]
    no_tables: bool,
    /// Like --no-tables, but only for this feature group or scheduled view. Can be repeated
    #[arg(long, requires = "clone", conflicts_with = "no_tables", value_name = "GROUP")]
    without_table: Vec<String>,
    /// Clone although the moment is within an online load, a revert or a purge
    #[arg(long, requires = "clone")]
    accept_unfinished_jobs: bool,
    /// Number of shards [default: as many as the empty cluster has]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shard_count: Option<u32>,
    /// Go on although an offline table has lost history
    #[arg(long)]
    accept_table_loss: bool,
    /// End when the restored cluster serves reads, while the old one still does too. Repeat without this to accept writes
    #[arg(long, conflicts_with = "lost_shards")]
    read_only: bool,
    /// Replay the backup and print the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(args: RestoreArgs, config: &Config, runtime: &Runtime, global: &Global) -> anyhow::Result<()> {
    let (seeds, output) = (global::seeds(&args.target.seeds, config, global), Output::new(global.output));
    let losses = || lost_shards(seeds, runtime, global);
    let lost = if args.lost_shards { Some(losses().await?) } else { None };
    let client = cluster::connect(seeds, runtime, &global.nodes, NODES_TIMEOUT).await?;
    let mut request = request(&args, &ServiceSettings::new(config, runtime), config, runtime).await?;
    if let Some((shards, nodes)) = lost.clone() {
        request.mode = Mode::LostShards { shards, nodes };
    }
    let effect = effect(&request, &client);
    print_error("checking the backup ...");
    let Some(restore) = Restore::plan(client.clone(), request).await? else {
        let text = if args.lost_shards { "every shard has its majority" } else { "the cluster was restored before" };
        let proof = Proof::recorded_in(&client.catalog());
        let earlier = proof.as_ref().map(|proof| format!("; the last restore has proven:\n{}", proof_text(proof)));
        return output.write_result(
            || format!("{text}, so nothing was changed{}", earlier.unwrap_or_default()),
            || json!({ "restored": false, "proof": proof.as_ref().map(proof_json) }),
        );
    };
    let summary = restore.summary().cloned();
    let plan = summary.as_ref().map_or_else(
        || "An earlier attempt has restored the shards, which do not accept writes yet.".to_owned(),
        |summary| plan_text(&args, summary, &effect, runtime.now_millis()),
    );
    if args.dry_run {
        restore.rehearse().await?;
        return output.write_result(|| plan, || json!({ "restored": false, "plan": summary.as_ref().map(plan_json) }));
    }
    print_error(&plan);
    if !(global.yes || question::may_ask(global) && question::is_confirmed("Restore")?) {
        return Err(Error::invalid("nothing was restored: answer y on a terminal, or add --yes").into());
    }
    if lost.is_some() && lost != Some(losses().await?) {
        return Err(
            Error::new(ErrorKind::Conflict, "other shards or nodes are lost by now: look at the plan again").into()
        );
    }
    let began = runtime.instant();
    restore.run(&|step| print_error(&format!("{:6.1} s  {step}", (runtime.instant() - began).as_secs_f64()))).await?;
    let proof = Proof::recorded_in(&client.catalog());
    output.write_result(
        || result_text(proof.as_ref(), &client),
        || json!({ "restored": true, "plan": summary.as_ref().map(plan_json), "proof": proof.as_ref().map(proof_json) }),
    )
}

/// Waits until the survivors have noticed that their leaders are gone.
async fn lost_shards(
    seeds: &[String],
    runtime: &Runtime,
    global: &Global,
) -> anyhow::Result<(Vec<ShardId>, Vec<NodeId>)> {
    let deadline = runtime.instant() + global.timeout;
    loop {
        match ClusterState::fetch(seeds, &global.nodes).await?.lost_shards() {
            Err(error) if error.kind == ErrorKind::Unavailable && runtime.instant() < deadline => {
                runtime.sleep(Duration::from_millis(500)).await
            }
            lost => return Ok(lost?),
        }
    }
}

async fn request(
    args: &RestoreArgs,
    parts: &ServiceSettings<'_>,
    config: &Config,
    runtime: &Runtime,
) -> anyhow::Result<Request> {
    let at = args.at.map(|at| WriteStamp(at.micros(runtime).max(0).cast_unsigned().saturating_mul(1_000)));
    let mode = match &args.clone {
        Some(url) => Mode::Clone {
            source: Box::new(parts.read_only_warehouse(url).await?),
            at,
            tables: if args.no_tables {
                CopiedTables::None
            } else {
                CopiedTables::AllExcept(args.without_table.iter().cloned().collect())
            },
            accepts_unfinished_jobs: args.accept_unfinished_jobs,
        },
        None => Mode::InPlace,
    };
    let warehouse = std::sync::Arc::unwrap_or_clone(parts.warehouse(&config.node.data_dir).await?);
    Ok(Request {
        mode,
        warehouse,
        shard_count: args.shard_count,
        accepts_table_loss: args.accept_table_loss,
        stays_read_only: args.read_only,
        backup: parts.backup(),
    })
}

/// What the restore does to the cluster and to its source.
fn effect(request: &Request, client: &ClusterClient) -> String {
    let (catalog, location) = (client.catalog(), request.warehouse.location());
    let shards = counted(request.shard_count.map_or(catalog.shards().len(), |count| count as usize), "shard");
    let target = format!("Cluster {} gets {shards} on {}", catalog.cluster, counted(catalog.nodes().len(), "node"));
    match &request.mode {
        Mode::InPlace => format!(
            "{target}, and takes over {location}.\nThe old cluster can never write there again, and refuses reads once the new one accepts writes."
        ),
        Mode::Clone { tables: CopiedTables::AllExcept(left_out), .. } if !left_out.is_empty() => format!(
            "{target}, and copies of the tables in {location}, but NO HISTORY of {}.\nWindows, runs of scheduled views \
             and training sets that need this history are refused until `granary offline retention \
             --history-reloaded`.\nLater purges in the source do not reach the clone.",
            Vec::from_iter(left_out.iter().map(String::as_str)).join(", ")
        ),
        Mode::Clone { tables: CopiedTables::AllExcept(_), .. } => {
            format!("{target}, and copies of the tables in {location}.\nLater purges in the source do not reach it.")
        }
        Mode::Clone { tables: CopiedTables::None, .. } => format!(
            "{target}, and no history, as if a retention had removed it. Views and training sets that need the history are \
             refused until `granary offline retention --history-reloaded`.\nLater purges in the source do not reach it."
        ),
        Mode::LostShards { shards, .. } if shards.is_empty() => {
            "The new shards of an earlier attempt are filled again.".to_owned()
        }
        Mode::LostShards { shards, nodes } => format!(
            "New shards replace the shards {:?}, with all that their surviving replicas have.\nThe nodes {:?} can never come back with their data.",
            Vec::from_iter(shards.iter().map(|shard| shard.0)),
            Vec::from_iter(nodes.iter().map(|node| node.0)),
        ),
    }
}

fn plan_text(args: &RestoreArgs, summary: &Summary, effect: &str, now_ms: u64) -> String {
    let Summary { source, source_shards, salvaged_shards, feature_groups, policies, .. } = summary;
    let (time, size) = (time_text(summary.complete_at_ms), BinaryBytes(summary.bytes));
    let mut lines = vec![format!(
        "The backup of cluster {source}: {size}, shards={source_shards} feature_groups={feature_groups} policies={policies}"
    )];
    lines.push(match summary.was_frozen {
        true => format!("At {time} it refused writes. No write is missing, unless it has accepted writes since."),
        false => format!("MAY BE MISSING: the writes, definitions and policies from after {time}."),
    });
    lines.extend(
        (*salvaged_shards > 0)
            .then(|| format!("{salvaged_shards} of the shards also have the later writes that a survivor had.")),
    );
    if args.clone.is_none() && !args.lost_shards && !summary.was_frozen {
        lines.extend((now_ms < summary.complete_at_ms + ALIVE_WITHIN_MS).then(|| {
            "The backup was written a moment ago: if the old cluster still runs, `granary cluster freeze` it first."
                .to_owned()
        }));
        lines.push(
            "An old cluster that cannot reach the bucket goes on acknowledging writes, which are lost.".to_owned(),
        );
    }
    lines.extend(summary.notes.iter().cloned());
    lines.push(effect.to_owned());
    lines.join("\n")
}

fn plan_json(summary: &Summary) -> Value {
    json!({
        "source_cluster": summary.source.to_string(),
        "complete_at": time_text(summary.complete_at_ms),
        "was_frozen": summary.was_frozen,
        "source_shards": summary.source_shards,
        "salvaged_shards": summary.salvaged_shards,
        "bytes": summary.bytes,
        "notes": summary.notes,
    })
}

fn result_text(proof: Option<&Proof>, client: &ClusterClient) -> String {
    let mut text = match client.catalog().is_restoring_all() {
        true => "the restored shards serve reads; move the readers, and repeat without --read-only to accept writes\n",
        false => "the restored shards accept writes; `granary status` shows what is left to do\n",
    }
    .to_owned();
    text.extend(proof.map(proof_text));
    if client.catalog().views().next().is_some() {
        text +=
            "window views refuse reads until a query service has built them again: see `granary feature-view list`\n";
    }
    text
}

fn proof_text(proof: &Proof) -> String {
    let row = |what: &str, cells: Cells| vec![what.to_owned(), cells.count.to_string(), format!("{:032x}", cells.hash)];
    let rows = [
        row("in the backup", proof.replayed),
        row("- purged since", proof.purged),
        row("- of rebuilt views and deleted groups", proof.left_out),
        row(&format!("= in the {}", counted(proof.shards, "new shard")), proof.restored),
    ];
    let (tables, events) = (counted(proof.tables.complete, "table"), counted(proof.tables.committed_events, "event"));
    let mut text = format!("\n{}\n", crate::output::table(&["cells", "count", "state hash"], &rows));
    text += &format!(
        "each event is once in {tables}, according to the offsets and the files' footers; the restore has added {events}\n"
    );
    text.extend(
        proof.tables.incomplete.iter().map(|group| format!("NOT PROVEN: the table of {group} has lost history\n")),
    );
    text.extend(proof.tables.left_out.iter().map(|group| format!("LEFT OUT: the table of {group}\n")));
    text
}

fn proof_json(proof: &Proof) -> Value {
    let cells = |cells: Cells| json!({ "cells": cells.count, "state_hash": format!("{:032x}", cells.hash) });
    json!({
        "complete_at": time_text(proof.complete_at_ms),
        "shards": proof.shards,
        "replayed": cells(proof.replayed),
        "purged": cells(proof.purged),
        "left_out": cells(proof.left_out),
        "restored": cells(proof.restored),
        "tables": proof.tables.complete,
        "incomplete_tables": proof.tables.incomplete,
        "left_out_tables": proof.tables.left_out,
        "committed_events": proof.tables.committed_events,
    })
}
