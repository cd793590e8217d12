//! Formats the description of a cluster as tables and as JSON.

use granary_proto::internal::{
    ClusterDescription, DiskState, MoveDescription, NodeDescription, ReplicaDescription, ShardDescription,
};
use serde_json::json;

use crate::output::Output;

pub(super) fn nodes(output: Output, cluster: &ClusterDescription) -> String {
    let row = |node: &NodeDescription| {
        let drain = match (node.draining, node.replicas) {
            (false, _) => "",
            (true, 0) if matches!(node.disk(), DiskState::Cleaning | DiskState::Overdue) => ", cleaning its disk",
            (true, 0) => ", drained",
            (true, _) => ", draining",
        };
        let texts = [node.id.to_string(), node.address.clone(), node.zone.clone(), format!("{}{drain}", node.state)];
        texts
            .into_iter()
            .chain([node.replicas, node.leaders, node.supported_version].map(|it| it.to_string()))
            .collect()
    };
    let rows: Vec<_> = cluster.nodes.iter().map(row).collect();
    pause_note(output, cluster)
        + &output.list(&["node", "address", "zone", "state", "replicas", "leaders", "version"], &rows)
}

pub(super) fn shards(output: Output, cluster: &ClusterDescription) -> String {
    let replica = |replica: &ReplicaDescription| match replica.state.as_str() {
        "healthy" => replica.node.to_string(),
        state => format!("{} ({state})", replica.node),
    };
    let row = |shard: &ShardDescription| {
        let replicas: Vec<_> = shard.replicas.iter().map(replica).collect();
        vec![shard_name(shard.shard), id_text(shard.leader_node), replicas.join(", ")]
    };
    output.list(&["shard", "leader", "nodes"], &cluster.shards.iter().map(row).collect::<Vec<_>>())
}

pub(super) fn moves(output: Output, cluster: &ClusterDescription) -> String {
    if cluster.moves.is_empty() && !output.is_csv() {
        return pause_note(output, cluster) + "no moves are in progress or planned";
    }
    let row = |it: &MoveDescription| {
        let (from, to) = (id_text(it.from_node), id_text(it.to_node));
        vec![id_text(it.id), shard_name(it.shard), from, to, it.reason.clone(), it.state.clone()]
    };
    let rows: Vec<_> = cluster.moves.iter().map(row).collect();
    pause_note(output, cluster) + &output.list(&["move", "shard", "from", "to", "reason", "state"], &rows)
}

fn pause_note(output: Output, cluster: &ClusterDescription) -> String {
    let is_shown = cluster.paused && !output.is_csv();
    if is_shown { "automatic moves are paused until `granary cluster resume`\n\n" } else { "" }.to_owned()
}

fn shard_name(shard: u32) -> String {
    if shard == 0 { "meta".to_owned() } else { shard.to_string() }
}

fn id_text(id: u64) -> String {
    optional(id).map_or_else(|| "-".to_owned(), |id| id.to_string())
}

fn optional(id: u64) -> Option<u64> {
    (id != 0).then_some(id)
}

pub(super) fn to_json(cluster: &ClusterDescription) -> serde_json::Value {
    let node = |it: &NodeDescription| {
        json!({
            "node": it.id, "address": it.address, "zone": it.zone, "state": it.state, "draining": it.draining,
            "replicas": it.replicas, "leaders": it.leaders, "supported_version": it.supported_version,
            "disk": it.disk().as_str_name().trim_start_matches("DISK_STATE_").to_lowercase(),
        })
    };
    let replica = |it: &ReplicaDescription| json!({ "replica": it.replica, "node": it.node, "state": it.state });
    let shard = |it: &ShardDescription| {
        let replicas: Vec<_> = it.replicas.iter().map(replica).collect();
        json!({ "shard": it.shard, "leader_node": optional(it.leader_node), "replicas": replicas })
    };
    let moving = |it: &MoveDescription| {
        json!({
            "move": optional(it.id), "shard": it.shard, "from_node": optional(it.from_node), "to_node": optional(it.to_node),
            "reason": it.reason, "state": it.state,
        })
    };
    json!({
        "cluster_version": cluster.cluster_version,
        "paused": cluster.paused,
        "nodes": cluster.nodes.iter().map(node).collect::<Vec<_>>(),
        "shards": cluster.shards.iter().map(shard).collect::<Vec<_>>(),
        "moves": cluster.moves.iter().map(moving).collect::<Vec<_>>(),
    })
}
