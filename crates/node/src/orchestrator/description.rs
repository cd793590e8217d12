//! Describes a cluster and its planned moves for the admin API.

use granary_catalog::{NodeEntry, RaftGroup, ReplicaEntry};
use granary_placement::rebalancer::Health;
use granary_proto::internal::{
    ClusterDescription, MoveDescription, MoveReason, NodeDescription, ReplicaDescription, ShardDescription,
};

use super::decisions::reason_to_wire;
use super::health::ClusterHealth;

/// The most planned moves in a description. Each takes a pass over all replicas and nodes.
const PLANNED_MOVES_MAX: usize = 1_000;

pub(crate) fn describe(health: &ClusterHealth<'_>) -> ClusterDescription {
    let shards: Vec<_> = health.view.raft_groups().map(|group| shard(health, group)).collect();
    ClusterDescription {
        cluster_version: health.view.membership().cluster_version,
        paused: health.view.membership().is_paused,
        nodes: health.view.nodes().iter().map(|entry| node(health, entry, &shards)).collect(),
        moves: moves(health),
        shards,
    }
}

fn node(health: &ClusterHealth<'_>, entry: &NodeEntry, shards: &[ShardDescription]) -> NodeDescription {
    let (id, count) = (entry.id, |count: usize| u32::try_from(count).unwrap_or(u32::MAX));
    let state = match (health.is_up(id), health.is_lost(id)) {
        (true, _) => "up",
        _ if health.is_drained(id) => "stopped",
        (false, false) => "down",
        (false, true) => "lost",
    };
    NodeDescription {
        id: id.0,
        address: entry.address.clone(),
        zone: health.zone(id),
        state: state.to_owned(),
        draining: health.is_draining(id),
        replicas: count(health.view.replicas_on(id).count()),
        leaders: count(shards.iter().filter(|shard| shard.leader_node == id.0).count()),
        supported_version: health.last_response(id).map_or(0, |response| response.supported_version),
        disk: health.disk(id).into(),
    }
}

fn shard(health: &ClusterHealth<'_>, group: RaftGroup<'_>) -> ShardDescription {
    let replica = |member: ReplicaEntry| {
        let state = match health.of_replica(group, member) {
            Health::Healthy => "healthy",
            Health::Unavailable => "unavailable",
            Health::Lost => "lost",
        };
        ReplicaDescription { replica: member.replica.0, node: member.node.0, state: state.to_owned() }
    };
    let leader_node = health.leader(group).map_or(0, |(leader, _)| leader.node.0);
    ShardDescription { shard: group.id.0, leader_node, replicas: group.members().map(replica).collect() }
}

fn moves(health: &ClusterHealth<'_>) -> Vec<MoveDescription> {
    let running = health.view.membership().moves.iter().map(|(shard, moving)| MoveDescription {
        id: moving.id,
        shard: shard.0,
        from_node: moving.from.map_or(0, |it| it.node.0),
        to_node: moving.to_node.map_or(0, |node| node.0),
        reason: reason_name(moving.reason).to_owned(),
        state: if moving.is_promoted { "switching" } else { "copying" }.to_owned(),
    });
    let mut layout = health.layout();
    let planned = layout.plan().take(PLANNED_MOVES_MAX).map(|planned| MoveDescription {
        id: 0,
        shard: planned.shard.0,
        from_node: planned.from.map_or(0, |node| node.0),
        to_node: planned.to.map_or(0, |node| node.0),
        reason: reason_name(reason_to_wire(planned.reason)).to_owned(),
        state: "planned".to_owned(),
    });
    running.chain(planned).collect()
}

pub(super) fn reason_name(reason: MoveReason) -> &'static str {
    match reason {
        MoveReason::Manual => "manual",
        MoveReason::Repair => "repair",
        MoveReason::Grow => "grow",
        MoveReason::Drain => "drain",
        MoveReason::Zones => "zones",
        MoveReason::Balance => "balance",
    }
}
