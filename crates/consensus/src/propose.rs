//! Proposals: commands that are passed to Raft, with a budget for those in flight.
//!
//! Several proposals may be in flight, in the order in which they were started. The budget limits their size in bytes.
//! A proposal returns its share when Raft has finished with the command, and not already when the proposer stops
//! waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use granary_types::{NodeId, ReplicaId};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, TryAcquireError, oneshot};

use crate::ProposeError;
use crate::stats::Stats;
use crate::type_config::{Command, ProposalResponder, TypeConfig};

/// The minimum cost of a command, which covers the overhead of an entry in the log and in Raft.
const COMMAND_COST_MIN: usize = 4 << 10;

/// A command that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedProposal {
    /// The index of its entry in the Raft log.
    pub index: u64,
    /// The reply of the state machine.
    pub reply: Bytes,
    /// How long this replica took to apply the command, including the wait for capacity.
    pub apply_time: Duration,
}

/// A command that was passed to Raft. Dropping this gives up the reply, but the command may still be applied.
#[derive(Debug)]
#[must_use = "the command may be applied whether or not the reply is awaited"]
pub struct PendingProposal {
    outcome: oneshot::Receiver<ClientWriteResult<TypeConfig>>,
    replica: ReplicaId,
    stats: Arc<Stats>,
    acknowledged: AcknowledgedIndex,
}

/// The highest index that was acknowledged to a proposer of this replica. Each later read index must cover it (LIN-1).
#[derive(Debug, Clone, Default)]
pub(crate) struct AcknowledgedIndex(Arc<AtomicU64>);

impl AcknowledgedIndex {
    pub(crate) fn highest(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    fn advance(&self, index: u64) {
        self.0.fetch_max(index, Ordering::SeqCst);
    }
}

impl PendingProposal {
    /// Waits for the outcome without a timeout.
    ///
    /// # Errors
    /// Those of [`crate::Group::propose`].
    pub async fn wait(self) -> Result<AppliedProposal, ProposeError> {
        let outcome = match self.outcome.await {
            Ok(Ok(written)) => {
                self.acknowledged.advance(written.log_id.index);
                return Ok(AppliedProposal {
                    index: written.log_id.index,
                    reply: written.data.bytes,
                    apply_time: written.data.apply_time,
                });
            }
            Ok(Err(error)) => propose_error(error, self.replica),
            // Raft stopped before it reported an outcome.
            Err(_) => ProposeError::Unknown,
        };
        self.stats.proposals_failed.add(1);
        Err(outcome)
    }

    /// Waits for the outcome until the timeout.
    ///
    /// # Errors
    /// [`ProposeError::Unknown`] after the timeout; otherwise those of [`Self::wait`].
    pub async fn wait_for(self, timeout: Duration) -> Result<AppliedProposal, ProposeError> {
        tokio::time::timeout(timeout, self.wait()).await.unwrap_or(Err(ProposeError::Unknown))
    }
}

/// The budget for commands in flight, in units of [`COMMAND_COST_MIN`].
#[derive(Debug)]
pub(crate) struct ProposalBudget(Arc<Semaphore>);

impl ProposalBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new((bytes / COMMAND_COST_MIN).max(1))))
    }

    pub(crate) async fn acquire(&self, len: usize) -> Result<OwnedSemaphorePermit, AcquireError> {
        Arc::clone(&self.0).acquire_many_owned(permits_for(len)).await
    }

    pub(crate) fn try_acquire(&self, len: usize) -> Result<OwnedSemaphorePermit, TryAcquireError> {
        Arc::clone(&self.0).try_acquire_many_owned(permits_for(len))
    }

    pub(crate) fn close(&self) {
        self.0.close();
    }
}

fn permits_for(len: usize) -> u32 {
    u32::try_from(len.div_ceil(COMMAND_COST_MIN)).unwrap_or(u32::MAX).max(1)
}

/// Passes a command to Raft.
pub(crate) async fn start<SM: openraft::storage::RaftStateMachine<TypeConfig>>(
    raft: &openraft::Raft<TypeConfig, SM>,
    stats: &Arc<Stats>,
    acknowledged: &AcknowledgedIndex,
    command: Bytes,
    permit: OwnedSemaphorePermit,
) -> Result<PendingProposal, ProposeError> {
    stats.proposals.add(1);
    stats.proposal_bytes.add(command.len() as u64);
    let (responder, outcome) = ProposalResponder::new(Some(permit));
    raft.client_write_ff(Command(command), Some(responder)).await.map_err(|_| ProposeError::Stopped)?;
    let replica = ReplicaId(*raft.node_id());
    Ok(PendingProposal { outcome, replica, stats: Arc::clone(stats), acknowledged: acknowledged.clone() })
}

fn propose_error(error: ClientWriteError<TypeConfig>, me: ReplicaId) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => match other_leader(&forward, me) {
            Some(leader) => ProposeError::NotLeader { leader },
            None => ProposeError::Unavailable,
        },
        // A new leader replaced the end of this replica's log. Another replica may have committed the entry before.
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        // These do not occur for commands.
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}

/// The leader to turn to instead, if one is known. The outer `None` means that this replica leads but may not serve.
pub(crate) fn other_leader(
    forward: &ForwardToLeader<TypeConfig>,
    me: ReplicaId,
) -> Option<Option<(ReplicaId, NodeId)>> {
    if forward.reason == ForwardReason::LeaseExpired || forward.leader_id == Some(me.0) {
        return None;
    }
    let node = forward.leader_node.as_ref().map_or(0, |peer| peer.node);
    Some(forward.leader_id.map(|leader| (ReplicaId(leader), NodeId(node))))
}
