//! The page of the cluster: what is wrong, and then its nodes, moves and shards.

use std::collections::BTreeMap;

use granary_auth::{Action, Resource};
use granary_proto::internal::{ClusterMembership, ReplicaStatus};
use granary_types::{Error, ErrorKind};
use maud::{Markup, html};

use crate::Visit;
use crate::format::{bytes, count, counted};
use crate::layout::{Page, Section, badge, facts, muted, paginate, table};

/// An outage of a cluster with many shards causes a problem for each of them.
const PROBLEMS_MAX: usize = 20;

/// The state of a cluster, as its nodes have just reported it.
#[derive(Debug)]
pub struct ClusterReport {
    /// What is wrong and what to do about it, the worst first.
    pub problems: Vec<(String, String)>,
    /// All nodes of the catalog, except those that were drained and stopped.
    pub nodes: Vec<NodeSummary>,
    /// The node that leads each shard with a majority.
    pub leaders: BTreeMap<u32, u64>,
    /// Draining nodes, and moves of replicas.
    pub membership: ClusterMembership,
}

/// The state of a node.
#[derive(Debug)]
pub struct NodeSummary {
    /// Its id.
    pub id: u64,
    /// The address of its internal port.
    pub address: String,
    /// Why it has not reported its replicas.
    pub failure: Option<String>,
    /// Includes that of the meta group, as shard 0.
    pub replicas: Vec<ReplicaStatus>,
    /// What its process uses and may use; 0 if that is not known.
    pub memory_bytes: (u64, u64),
    /// Empty if every group keeps a majority without it.
    pub reasons_not_to_stop: Vec<String>,
}

/// The replicas of a shard with their nodes.
type Replicas<'a> = Vec<(u64, &'a ReplicaStatus)>;

pub(crate) async fn show(visit: &Visit) -> Result<Page, Error> {
    visit.caller.authorize(Action::DescribeCluster, Resource::Cluster)?;
    let unknown = |why| Error::new(ErrorKind::Unavailable, format!("the state of the cluster is unknown: {why}"));
    let report = (visit.console.cluster)().await.map_err(unknown)?;
    let mut shards: BTreeMap<u32, Replicas<'_>> = BTreeMap::new();
    for node in &report.nodes {
        node.replicas.iter().for_each(|replica| shards.entry(replica.shard).or_default().push((node.id, replica)));
    }
    let shards: Vec<_> = shards.into_iter().collect();
    let (shown, pages) = paginate(visit, &shards);
    let up = report.nodes.iter().filter(|node| node.failure.is_none()).count();
    let all_shards = visit.console.query.catalog().shards().len();
    let led = report.leaders.keys().filter(|shard| **shard > 0).count();
    let node_header =
        ["Node", "State", "Safe to stop, one at a time", "Address", "Replicas", "Leaders", "Memory of the process"];
    let shard_header = [
        "Shard",
        "Leader",
        "Replicas on nodes",
        "Entries behind",
        "Records, with deleted ones",
        "Events not yet offline",
    ];
    let body = html! {
        h1 { "Cluster" }
        #live {
            (problems(&report))
            (facts([
                ("Nodes up", html! { (up) " of " (report.nodes.len()) }),
                ("Shards with a leader", html! { (led) " of " (all_shards) }),
                ("Events not yet offline", html! { (count(shards.iter().map(|(_, replicas)| pending_events(replicas)).sum())) }),
                ("Replicas being moved", html! { (report.membership.moves.len()) }),
            ]))
            section { h2 { "Nodes" } (table("Nodes", &node_header, html! { @for node in &report.nodes { (node_row(node, &report)) } })) }
            (moves(&report.membership))
            section { h2 { "Shards" } (table("Shards", &shard_header, html! { @for (shard, replicas) in shown { (shard_row(*shard, replicas, report.leaders.get(shard))) } })) (pages) }
        }
    };
    Ok(Page::new(Section::Cluster, "Cluster", body))
}

fn problems(report: &ClusterReport) -> Markup {
    html! {
        @if report.problems.is_empty() {
            p.verdict { (badge(true, "No problems")) }
        } @else {
            section.bad {
                h2 { (counted(report.problems.len(), "problem")) }
                ul { @for (what, action) in report.problems.iter().take(PROBLEMS_MAX) { li { strong { (what) } br; (action) } } }
            }
        }
    }
}

fn node_row(node: &NodeSummary, report: &ClusterReport) -> Markup {
    let (used, limit) = node.memory_bytes;
    html! {
        tr {
            th scope="row" { (node.id) }
            td.wraps {
                (badge(node.failure.is_none(), node.failure.as_deref().unwrap_or("up")))
                @if report.membership.draining_nodes.contains(&node.id) { " " span.badge { "draining" } }
            }
            td {
                @match node.reasons_not_to_stop.as_slice() {
                    [] => span.verdict { (badge(true, "yes")) },
                    [first, others @ ..] => { (badge(false, "no")) " " (first) @if !others.is_empty() { (muted(format!(", and {} more", others.len()))) } },
                }
            }
            td { (node.address) }
            td { @if node.failure.is_none() { (node.replicas.len()) } }
            td { @if node.failure.is_none() { (report.leaders.values().filter(|leader| **leader == node.id).count()) } }
            td.nowrap { @if limit > 0 { meter value=(used) max=(limit) high=(limit / 4 * 3) optimum="0" aria-label="Memory used" {} " " (bytes(used)) " of " (bytes(limit)) } }
        }
    }
}

fn moves(membership: &ClusterMembership) -> Markup {
    let rows = html! {
        @for moving in &membership.moves {
            tr {
                th scope="row" { (shard_name(moving.shard)) }
                td { @if let Some(from) = moving.from { (from.node) } }
                td { @if moving.to_node > 0 { (moving.to_node) } }
                td { (format!("{:?}", moving.reason()).to_lowercase()) }
                td { (if moving.promoted { "switching" } else { "copying" }) }
            }
        }
    };
    html! { @if !membership.moves.is_empty() { section { h2 { "Moves" } (table("Moves", &["Shard", "From node", "To node", "Reason", "State"], rows)) } } }
}

fn shard_name(shard: u32) -> String {
    if shard == 0 { "meta".to_owned() } else { shard.to_string() }
}

fn pending_events(replicas: &Replicas<'_>) -> u64 {
    let newest = replicas.iter().map(|(_, replica)| replica).max_by_key(|replica| replica.applied_index);
    newest.map_or(0, |replica| replica.change_log_last.saturating_sub(replica.change_log_trimmed))
}

fn shard_row(shard: u32, replicas: &Replicas<'_>, leader: Option<&u64>) -> Markup {
    let applied = || replicas.iter().map(|(_, replica)| replica.applied_index);
    let behind = applied().max().unwrap_or(0) - applied().min().unwrap_or(0);
    let node = |(node, replica): &(u64, &ReplicaStatus)| match replica.role.as_str() {
        "leader" | "follower" => node.to_string(),
        role => format!("{node} ({role})"),
    };
    html! {
        tr {
            th scope="row" { (shard_name(shard)) }
            td.nowrap { @match leader { Some(node) => { "node " (node) }, None => (badge(false, "none")) } }
            td { (replicas.iter().map(node).collect::<Vec<_>>().join(", ")) }
            td { (count(behind)) }
            td { @if shard > 0 { (count(replicas.iter().map(|(_, replica)| replica.cells).max().unwrap_or(0))) } }
            td { @if shard > 0 { (count(pending_events(replicas))) } }
        }
    }
}
