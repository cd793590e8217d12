//! Membership changes of a Raft group. Each is a compare-and-swap on the membership that its caller has seen.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_types::ReplicaId;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::Precondition;

use super::Group;
use crate::Error;
use crate::spec::Member;
use crate::type_config::{LogId, Peer};

/// The newest membership in a replica's Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMembership {
    /// The voters; the new ones if the membership is joint.
    pub voters: BTreeSet<ReplicaId>,
    /// The members without a vote.
    pub learners: BTreeSet<ReplicaId>,
    /// Whether a majority of the former voters is needed too.
    pub is_joint: bool,
    /// Whether this replica knows that it is committed.
    pub is_committed: bool,
    log_id: Option<LogId>,
}

/// A change of a group's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Starts to replicate to a new member without a vote.
    AddLearner(Member),
    /// Removes a member without a vote.
    RemoveLearner(ReplicaId),
    /// Makes these members the voters, by way of a joint membership, and removes the other voters.
    SetVoters(BTreeSet<ReplicaId>),
}

impl Group {
    /// The newest membership in this replica's log.
    pub fn membership(&self) -> GroupMembership {
        let metrics = self.inner.metrics.borrow_watched();
        let (membership, log_id) = (metrics.membership_config.membership(), *metrics.membership_config.log_id());
        let voter_sets = membership.get_joint_config();
        GroupMembership {
            voters: voter_sets.last().into_iter().flatten().copied().map(ReplicaId).collect(),
            learners: membership.non_write_voter_ids().map(ReplicaId).collect(),
            is_joint: voter_sets.len() > 1,
            is_committed: log_id <= metrics.local_committed,
            log_id,
        }
    }

    /// Changes the members if they are still `seen`, and waits until the change is committed.
    ///
    /// # Errors
    /// [`Error::Raft`] if this replica does not lead, the members have changed, or the time is over. The change may be
    /// committed anyway, or be left at the joint membership, which the same change completes.
    pub fn change_membership(
        &self,
        seen: &GroupMembership,
        change: MembershipChange,
    ) -> BoxFuture<'_, Result<(), Error>> {
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: seen.log_id };
        let change = match change {
            MembershipChange::AddLearner(Member { replica, node, address }) => {
                ChangeMembers::AddNodes([(replica.0, Peer { node: node.0, address })].into())
            }
            MembershipChange::RemoveLearner(replica) => ChangeMembers::RemoveNodes([replica.0].into()),
            MembershipChange::SetVoters(voters) => {
                ChangeMembers::ReplaceAllVoters(voters.iter().map(|it| it.0).collect())
            }
        };
        Box::pin(async move {
            drop(self.wake().await);
            let timeout = Duration::from_millis(self.inner.settings.propose_timeout_ms);
            let changed =
                tokio::time::timeout(timeout, self.inner.raft.change_membership_if(change, false, [unchanged]));
            let changed = changed.await.map_err(|_| Error::Raft("the membership change timed out".to_owned()))?;
            changed.map(drop).map_err(|error| Error::Raft(error.to_string()))
        })
    }

    /// Drops what this replica remembers of former members.
    pub fn forget_members(&self, is_retired: impl Fn(ReplicaId) -> bool) {
        self.inner.peer_progress.forget(|replica| is_retired(ReplicaId(replica)));
        self.inner.capacities.forget(|replica| is_retired(ReplicaId(replica)));
    }
}
