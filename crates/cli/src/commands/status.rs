//! `granary status`: shows what is wrong with a cluster and what to do, and then its nodes, shards and replicas.

use clap::Args;
use granary_proto::internal::ReplicaStatus;
use granary_server::cluster::diagnosis::Problem;
use granary_server::cluster::{ClusterState, NodeReport, NodeStatus, STATUS_TIMEOUT};
use granary_server::config::Config;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::global::{self, Global};
use super::hex;
use crate::errors::Finding;
use crate::output::{self, Output};

#[derive(Debug, Args)]
#[command(after_help = "\
The exit code is 11 if the cluster has problems.

Example, before a node is restarted:
  granary status --seeds 127.0.0.1:7461 --can-stop 2")]
pub(crate) struct StatusArgs {
    /// Addresses of nodes, separated by commas [default: cluster.seeds if it is configured, otherwise the endpoint, as for `granary dev`]
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) seeds: Vec<String>,
    /// Only check whether every shard would keep a majority without this node, and exit with 4 if not
    #[arg(long, value_name = "NODE_ID")]
    pub(crate) can_stop: Option<u64>,
}

/// An outage of a cluster with many shards causes a problem for each of them.
const PROBLEMS_SHOWN_MAX: usize = 20;

pub(super) async fn run(args: &StatusArgs, config: &Config, global: &Global) -> anyhow::Result<()> {
    let seeds = global::seeds(&args.seeds, config, global);
    let state =
        ClusterState::fetch(seeds, &global.nodes.with_timeout(global.nodes.timeout.min(STATUS_TIMEOUT))).await?;
    let output = Output::new(global.output);
    if let Some(node) = args.can_stop {
        return can_stop(node, &state, output);
    }
    output.write_result(|| text(&state), || to_json(&state))?;
    if state.problems().is_empty() { Ok(()) } else { Err(Finding::Problems.into()) }
}

/// Succeeds if the node may be stopped now.
fn can_stop(node: u64, state: &ClusterState, output: Output) -> anyhow::Result<()> {
    if !state.nodes.iter().any(|known| known.id == node) {
        return Err(Error::new(ErrorKind::NotFound, format!("the cluster has no node {node}")).into());
    }
    let reasons = state.reasons_not_to_stop(node);
    if !reasons.is_empty() {
        let message = format!("node {node} must not be stopped now: {}", reasons.join("; "));
        return Err(Error::new(ErrorKind::Unavailable, message).into());
    }
    output.write_result(|| format!("node {node} can be stopped\n"), || json!({ "node": node, "can_stop": true }))
}

/// The worst problems, each with what to do about it.
fn problems_text(state: &ClusterState) -> String {
    let problems = state.problems();
    if problems.is_empty() && state.warehouses().is_empty() {
        // Nodes that have all lost their disks look like this too.
        return "the nodes are healthy, but the warehouse is not checked: no compactor or query service has reported\n\n"
            .to_owned();
    }
    if problems.is_empty() {
        return "no problems\n\n".to_owned();
    }
    let mut text = with_advice(&problems[..problems.len().min(PROBLEMS_SHOWN_MAX)]);
    if problems.len() > PROBLEMS_SHOWN_MAX {
        text += &format!("and {} more, which --output json lists\n", problems.len() - PROBLEMS_SHOWN_MAX);
    }
    text + "\n"
}

/// Problems in a row with the same advice, such as those of several shards, get it once.
fn with_advice(problems: &[Problem]) -> String {
    let paragraph = |alike: &[Problem]| {
        let lines: String = alike.iter().map(|problem| format!("PROBLEM: {}\n", problem.what)).collect();
        format!("{lines}  {}\n", alike[0].action)
    };
    problems.chunk_by(|one, next| one.action == next.action).map(paragraph).collect()
}

fn text(state: &ClusterState) -> String {
    let ClusterState { catalog, nodes, .. } = state;
    let membership = state.membership();
    let count = |shard: u32| catalog.slot_shards.iter().filter(|&&owner| owner == shard).count();
    let node_rows: Vec<_> = nodes
        .iter()
        .map(|node| {
            let state = match &node.report {
                NodeReport::Replicas(_) if state.is_drained(node.id) => "up, drained".to_owned(),
                _ if state.is_drained(node.id) => "stopped, drained".to_owned(),
                NodeReport::Replicas(replicas) => {
                    let draining = if membership.draining_nodes.contains(&node.id) { ", draining" } else { "" };
                    format!("up{draining}, {} replicas", replicas.len())
                }
                NodeReport::ReplacedBy(other) => format!("lost, node {other} has its address"),
                NodeReport::OtherCluster(other) => format!("lost, a node of cluster {other} has its address"),
                NodeReport::Failed(error) => format!("no answer: {error}"),
            };
            vec![node.id.to_string(), node.address.clone(), state]
        })
        .collect();
    let mut replicas: Vec<(u64, &ReplicaStatus)> =
        nodes.iter().flat_map(|node| node.replicas().iter().map(move |replica| (node.id, replica))).collect();
    replicas.sort_by_key(|(node, replica)| (replica.shard, *node));
    let replica_rows: Vec<_> = replicas
        .iter()
        .map(|(node, replica)| {
            let pending = replica.change_log_last.saturating_sub(replica.change_log_trimmed);
            vec![
                if replica.shard == 0 { "meta".to_owned() } else { replica.shard.to_string() },
                if replica.shard == 0 { String::new() } else { count(replica.shard).to_string() },
                node.to_string(),
                match (replica.role.as_str(), state.leader_of(replica.shard)) {
                    ("leader", leader) if leader != Some(*node) => "former leader".to_owned(),
                    (role, _) => role.to_owned(),
                },
                replica.term.to_string(),
                replica.applied_index.to_string(),
                replica.cells.to_string(),
                pending.to_string(),
                replica.rebuilt_because.clone(),
            ]
        })
        .collect();
    let moving = match membership.moves.len() {
        0 => String::new(),
        count => format!(", {count} replicas being moved (see `granary cluster moves`)"),
    };
    let lag = match state.history_lag_ms() / 1_000 {
        0 => String::new(),
        seconds => format!(", the history lags by {seconds} s"),
    };
    let live = catalog.feature_groups.iter().filter(|group| group.status() == CREATED).count();
    let sources: Vec<_> = state.sources().iter().map(super::source::row).collect();
    let sources = if sources.is_empty() {
        String::new()
    } else {
        format!("\n{}", output::table(&super::source::COLUMNS, &sources))
    };
    let keys = state.wrapping_keys().into_iter();
    let keys: String = keys.map(|(key, users)| format!("wrapping key {key}: {}\n", users.join(", "))).collect();
    format!(
        "{}cluster {}, {live} feature groups{moving}{lag}\n{keys}\n{}\n{}{sources}",
        problems_text(state),
        hex::encode(&catalog.cluster),
        output::table(&["node", "address", "state"], &node_rows),
        output::table(
            &["shard", "slots", "node", "role", "term", "applied", "cells", "pending events", "rebuild reason"],
            &replica_rows
        ),
    )
}

const CREATED: granary_proto::v1::FeatureGroupStatus = granary_proto::v1::FeatureGroupStatus::Created;

fn to_json(state: &ClusterState) -> serde_json::Value {
    let ClusterState { catalog, nodes, .. } = state;
    let replica = |replica: &ReplicaStatus| {
        json!({
            "shard": replica.shard,
            "replica": replica.replica,
            "role": replica.role,
            "term": replica.term,
            "leader_node": replica.leader_node,
            "applied_index": replica.applied_index,
            "committed_index": replica.committed_index,
            "snapshot_index": replica.snapshot_index,
            "cells": replica.cells,
            "memtable_bytes": replica.memtable_bytes,
            "change_log_last": replica.change_log_last,
            "change_log_trimmed": replica.change_log_trimmed,
            "change_log_bytes": replica.change_log_bytes,
            "state_hash": replica.state_hash,
            "state_hash_index": replica.state_hash_index,
            "change_log_digest": replica.change_log_digest,
            "engine_verified": replica.engine_verified,
            "row_bytes": replica.row_bytes,
            "sstable_bytes": replica.sstable_bytes,
            "rebuilt_because": replica.rebuilt_because,
        })
    };
    let node = |node: &NodeStatus| match &node.report {
        NodeReport::Replicas(replicas) => json!({
            "node": node.id,
            "address": node.address,
            "drained": state.is_drained(node.id),
            "replicas": replicas.iter().map(replica).collect::<Vec<_>>(),
        }),
        _ if state.is_drained(node.id) => json!({ "node": node.id, "address": node.address, "drained": true }),
        NodeReport::ReplacedBy(other) => {
            json!({ "node": node.id, "address": node.address, "lost": true, "address_taken_by_node": other })
        }
        NodeReport::OtherCluster(other) => {
            let other = other.to_string();
            json!({ "node": node.id, "address": node.address, "lost": true, "address_taken_by_cluster": other })
        }
        NodeReport::Failed(error) => json!({ "node": node.id, "address": node.address, "error": error.message }),
    };
    let problems = state.problems();
    let problems = problems.iter().map(|problem| json!({ "problem": problem.what, "action": problem.action }));
    json!({
        "problems": problems.collect::<Vec<_>>(),
        "cluster": hex::encode(&catalog.cluster),
        "catalog_version": catalog.version,
        "cluster_version": state.membership().cluster_version,
        "paused": state.membership().paused,
        "shards": catalog.shards.iter().map(|shard| json!({
            "shard": shard.id,
            "slots": catalog.slot_shards.iter().filter(|&&owner| owner == shard.id).count(),
            "nodes": shard.replicas.iter().map(|replica| replica.node).collect::<Vec<_>>(),
        })).collect::<Vec<_>>(),
        "nodes": nodes.iter().map(node).collect::<Vec<_>>(),
        "processes": state.processes.iter().filter(|it| it.role != granary_server::roles::SOURCE_REPORTS).map(|it| {
            json!({ "role": it.role, "name": it.name, "uptime_ms": it.uptime_ms })
        }).collect::<Vec<_>>(),
        "warehouses": state.warehouses().into_iter().map(|(location, problem)| {
            json!({ "location": location, "is_owned": problem.is_empty() })
        }).collect::<Vec<_>>(),
        "sources": state.sources().iter().map(super::source::to_json).collect::<Vec<_>>(),
        "wrapping_keys": state.wrapping_keys(),
        "failing_offline_tables": state.failing_tables(),
        "history_lag_ms": state.history_lag_ms(),
        "backup_age_ms": state.backup().map(|report| report.age_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_follows_the_last_problem_that_it_is_for() {
        let problem = |(what, action): (&str, &str)| Problem { what: what.to_owned(), action: action.to_owned() };
        let problems = [("shard 1", "start it"), ("shard 2", "start it"), ("backup", "wait")].map(problem);
        assert_eq!(with_advice(&problems), "PROBLEM: shard 1\nPROBLEM: shard 2\n  start it\nPROBLEM: backup\n  wait\n");
    }
}
