//! Changes the Raft membership of a group to what the catalog asks for: adds the new replica of a move as a learner,
//! and swaps it for the old one once the move is promoted (ADR 24).
//!
//! The leader's catalog may be stale. So it acts on a move only while the group has exactly the voters that the move
//! began with. Replica ids are never reused, so a group never has the same voters again, and no move is undone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::{CatalogView, ReplicaEntry};
use granary_consensus::{Group, GroupMembership, MembershipChange};
use granary_types::ReplicaId;
use tokio::sync::watch;

use crate::local_catalog::raft_member;

/// The pause between two steps of a move.
const INTERVAL: Duration = Duration::from_millis(100);

/// Starts the task for one replica. It ends when the replica stops.
pub(crate) fn start(group: &Group, mut catalog: watch::Receiver<Arc<CatalogView>>) {
    let (group, runtime) = (group.clone(), group.runtime());
    runtime.spawn_until_shutdown("membership-changer", async move {
        let (shard, mut leadership) = (group.spec().group, group.leadership());
        loop {
            let view = Arc::clone(&catalog.borrow_and_update());
            group.forget_members(|replica| view.is_retired(shard, replica));
            let leads = leadership.borrow_and_update().leads;
            let membership = group.membership();
            if leads && let Some(change) = next_change(&view, &group, &membership) {
                make_change(&view, &group, &membership, change).await;
                group.runtime().sleep(INTERVAL).await;
                continue;
            }
            let changed = tokio::select! {
                changed = catalog.changed() => changed,
                changed = leadership.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    });
}

fn next_change(view: &CatalogView, group: &Group, membership: &GroupMembership) -> Option<MembershipChange> {
    let shard = group.spec().group;
    if membership.is_joint {
        return Some(MembershipChange::SetVoters(membership.voters.clone()));
    }
    if let Some(cancelled) = membership.learners.iter().find(|learner| view.is_retired(shard, **learner)) {
        return Some(MembershipChange::RemoveLearner(*cancelled));
    }
    let listed = view.raft_group(shard)?;
    let moving = listed.moving.filter(|_| membership.voters == ids(listed.old_voters()))?;
    match moving.to().filter(|to| !membership.learners.contains(&to.replica)) {
        Some(to) => raft_member(view, to).map(MembershipChange::AddLearner),
        None => moving.is_promoted.then(|| MembershipChange::SetVoters(ids(listed.new_voters()))),
    }
}

async fn make_change(view: &CatalogView, group: &Group, membership: &GroupMembership, change: MembershipChange) {
    let (shard, own) = (group.spec().group, group.spec().replica);
    if let MembershipChange::SetVoters(voters) = &change
        && !membership.is_joint
    {
        // Without a majority of the new voters, the joint membership would stop all writes.
        let is_ready = |voter: &ReplicaId| *voter == own || group.is_caught_up(*voter);
        if 2 * voters.iter().filter(|voter| is_ready(voter)).count() <= voters.len() {
            return;
        }
        let staying = view.raft_group(shard).into_iter().flat_map(|listed| listed.new_voters()).map(|it| it.replica);
        let successor = staying.filter(|voter| membership.voters.contains(voter)).find(is_ready);
        if let Some(successor) = successor.filter(|_| !voters.contains(&own)) {
            return group.transfer_leadership_to(successor).await;
        }
    }
    match group.change_membership(membership, change.clone()).await {
        Ok(()) => tracing::info!(%shard, ?change, "changed the members of the group"),
        Err(error) => tracing::debug!(%shard, ?change, %error, "could not change the members of the group"),
    }
}

fn ids(replicas: impl Iterator<Item = ReplicaEntry>) -> BTreeSet<ReplicaId> {
    replicas.map(|entry| entry.replica).collect()
}
