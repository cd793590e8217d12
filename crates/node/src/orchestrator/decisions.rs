//! Decides the next change of the catalog. This is a pure function of the cluster's health.

use std::time::Duration;

use granary_catalog::{NodeEntry, RaftGroup};
use granary_placement::rebalancer::{Health, PlannedMove, Reason};
use granary_proto::internal::{MoveReason, SetPreferredLeader, StartMove, membership_command::Change};
use granary_types::mutants::{Mutant, is_planted};

use super::health::ClusterHealth;

/// A move is cancelled if the node of its new replica is down for this long.
const TARGET_TIMEOUT: Duration = Duration::from_secs(30);

/// The next change. Moves in progress go on while the cluster is paused.
pub(super) fn next_change(health: &ClusterHealth<'_>, moves_max: usize) -> Option<Change> {
    let (view, membership) = (health.view, health.view.membership());
    let advanced = view.raft_groups().find_map(|group| advance_move(health, group));
    if advanced.is_some() || membership.is_paused || membership.cluster_version == 0 {
        return advanced;
    }
    let layout = health.layout();
    let preferred_leader = || {
        let (shard, node) = layout.next_preferred_leader()?;
        Some(Change::SetPreferredLeader(SetPreferredLeader { shard: shard.0, node: node.0 }))
    };
    let forgotten = || view.nodes().iter().find(|node| is_gone(health, node)).map(|node| Change::ForgetNode(node.id.0));
    let started = layout.next_move().and_then(|planned| start_move(health, planned, moves_max));
    started.or_else(preferred_leader).or_else(forgotten)
}

fn advance_move(health: &ClusterHealth<'_>, group: RaftGroup<'_>) -> Option<Change> {
    let moving = group.moving?;
    if moving.is_promoted {
        let (leader, report) = health.leader(group)?;
        let mut voters: Vec<u64> = group.new_voters().map(|voter| voter.replica.0).collect();
        voters.sort_unstable();
        let has_switched = Some(leader) != moving.from && report.voters == voters;
        return (has_switched || is_planted(Mutant::FinishesMoveEarly)).then_some(Change::FinishMove(moving.id));
    }
    let old = moving.from.map(|from| health.of_replica(group, from));
    let is_needless = match moving.reason {
        MoveReason::Repair => old == Some(Health::Healthy),
        MoveReason::Drain => !moving.from.is_some_and(|from| health.is_draining(from.node)),
        MoveReason::Manual | MoveReason::Zones | MoveReason::Balance | MoveReason::Grow => false,
    };
    let has_no_target =
        moving.to_node.is_some_and(|to| health.is_draining(to) || health.is_down_for(to, TARGET_TIMEOUT));
    // A working replica is given up only while all others work, and a repair of the group comes first.
    let is_repair = old == Some(Health::Lost);
    let needed = group.new_voters().filter(|voter| !is_repair || Some(*voter) == moving.to());
    let needed: Vec<_> = needed.map(|voter| health.of_replica(group, voter)).collect();
    if is_needless || has_no_target || needed.contains(&Health::Lost) {
        return Some(Change::CancelMove(moving.id));
    }
    (!needed.contains(&Health::Unavailable)).then_some(Change::PromoteMove(moving.id))
}

fn start_move(health: &ClusterHealth<'_>, planned: PlannedMove, moves_max: usize) -> Option<Change> {
    // A move whose group has no leader copies nothing, and must not hold up the others.
    let running = health.view.raft_groups().filter_map(|group| group.moving.filter(|_| health.leader(group).is_some()));
    let competing = running.filter(|moving| planned.reason != Reason::Repair || moving.reason == MoveReason::Repair);
    if competing.count() >= moves_max {
        return None;
    }
    Some(Change::StartMove(StartMove {
        shard: planned.shard.0,
        from_replica: match planned.from {
            Some(from) => health.view.raft_group(planned.shard)?.replica_on(from)?.0,
            None => 0,
        },
        to_node: planned.to.map_or(0, |node| node.0),
        reason: reason_to_wire(planned.reason).into(),
    }))
}

/// Whether a node should be forgotten. A drained node is not while it may only be restarting, because it would come back
/// as an ordinary node.
fn is_gone(health: &ClusterHealth<'_>, node: &NodeEntry) -> bool {
    (health.is_down_for(node.id, health.lost_after) || health.has_successor(node))
        && health.view.replicas_on(node.id).next().is_none()
}

pub(super) fn reason_to_wire(reason: Reason) -> MoveReason {
    match reason {
        Reason::Repair => MoveReason::Repair,
        Reason::Drain => MoveReason::Drain,
        Reason::Grow => MoveReason::Grow,
        Reason::Zones => MoveReason::Zones,
        Reason::Balance => MoveReason::Balance,
    }
}
