//! Verifies for linearizable reads that this replica still leads, by asking the other voters for their last votes.
//!
//! A replica never takes back a vote that it gave to a later leader, and a leader acknowledges nothing before a
//! majority has voted for it. If a majority still votes for this leader after a read began, no later leader had
//! acknowledged anything before that, and what this leader has applied is complete (LIN-1; Ongaro's thesis, section
//! 6.4, with votes in place of heartbeats). A vote is a number in memory, so that followers respond without involving
//! Raft. Only as many of them are asked as are needed for a majority.
//!
//! A new leader knows what earlier leaders committed only when an entry of its own term is committed. openraft
//! ensures that. The first round of each leadership therefore uses openraft's heartbeats, and so does each round in
//! which the votes are inconclusive.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use granary_runtime::{Runtime, TaskKind};
use granary_types::ReplicaId;
use granary_types::invariants::{self, Invariant};
use granary_types::mutants::{Mutant, is_planted};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::network::RaftNetworkFactory;
use openraft::raft::ReadPolicy;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{LinearizerOption, ServerState};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::log::LogStore;
use crate::network::client::Network;
use crate::propose::{self, AcknowledgedIndex};
use crate::reads::read_index::{ReadQueue, read_queue_with_stats};
use crate::state_machine_adapter::Raft;
use crate::stats::Stats;
use crate::type_config::{TypeConfig, Vote};
use crate::{ReadError, Settings};

/// After this time without a response, the remaining followers are asked too. It is longer than a response takes on a
/// busy machine, so that load alone does not cause further requests.
const HEDGE_AFTER: Duration = Duration::from_millis(10);

/// After this time the round falls back to openraft's heartbeats, which still leaves them most of the round's own
/// timeout.
const VOTES_TIMEOUT: Duration = Duration::from_millis(100);

/// The response of a follower.
enum VoteCheck {
    /// The follower still votes for this replica.
    Confirmed(u64),
    /// The follower voted for another replica, or has not voted yet. openraft's heartbeats will decide.
    OtherVote,
    /// There was no usable response.
    NoResponse,
}

/// Whether a read that waits for `index` sees everything up to `acknowledged`.
fn covers_acknowledged(index: u64, acknowledged: u64) -> bool {
    invariants::check(Invariant::LinearizableRead, index >= acknowledged, || {
        format!("read index {index} is before the acknowledged {acknowledged}")
    })
}

/// Determines read indexes, and verifies for each that this replica leads.
pub(crate) struct LeaderVerifier {
    raft: Raft,
    /// Has the members. Unlike a leader's other metrics, these do not change with every entry.
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    log: LogStore,
    network: Network,
    applied: watch::Receiver<u64>,
    acknowledged: AcknowledgedIndex,
    /// The timeout of a round.
    timeout: Duration,
    runtime: Runtime,
    /// The vote with which this replica leads, and an index that covers everything that earlier leaders committed.
    leadership_start: Mutex<Option<(Vote, u64)>>,
    /// The follower that responded last, which is asked first.
    last_responder: AtomicU64,
    /// Each round that waits for openraft's heartbeats holds a clone.
    heartbeat_rounds: Arc<()>,
}

impl LeaderVerifier {
    pub(crate) fn new(
        raft: &Raft,
        log: &LogStore,
        network: Network,
        applied: &watch::Receiver<u64>,
        acknowledged: &AcknowledgedIndex,
        settings: &Settings,
        runtime: &Runtime,
    ) -> Self {
        Self {
            raft: raft.clone(),
            server: raft.server_metrics(),
            log: log.clone(),
            network,
            applied: applied.clone(),
            acknowledged: acknowledged.clone(),
            timeout: Duration::from_millis(settings.read_round_timeout_ms),
            runtime: runtime.clone(),
            leadership_start: Mutex::default(),
            last_responder: AtomicU64::default(),
            heartbeat_rounds: Arc::default(),
        }
    }

    /// Starts the task that runs the rounds, and returns the queue for its reads.
    pub(crate) fn start_rounds(self: &Arc<Self>, reads_queued_max: usize, stats: &Arc<Stats>) -> ReadQueue {
        let (reads, rounds) = read_queue_with_stats(reads_queued_max, self.timeout, Arc::clone(stats));
        let (verifier, runtime) = (Arc::clone(self), self.runtime.clone());
        self.runtime.spawn(TaskKind::Service, "raft read rounds", async move {
            tokio::select! {
                () = rounds.run(|| verifier.read_index()) => {}
                () = runtime.shutdown_begun() => {}
            }
        });
        reads
    }

    /// The index that reads must wait for if they arrived before this call.
    async fn read_index(&self) -> Result<u64, ReadError> {
        let acknowledged = self.acknowledged.highest();
        if is_planted(Mutant::StaleReadIndex) && self.raft.metrics().borrow_watched().state == ServerState::Leader {
            return Ok(acknowledged);
        }
        let vote = self.log.vote();
        let index = match self.index_if_leader(vote) {
            Some((vote, index)) if self.majority_confirms(&vote).await => index,
            _ => self.read_index_by_heartbeats(vote).await?,
        };
        if covers_acknowledged(index, acknowledged) { Ok(index) } else { Err(ReadError::Unavailable) }
    }

    /// The read index for a read whose caller compares the votes itself. Also returns the vote with which this replica
    /// leads, and the other voters, each of which forms a majority with this replica. `None` if a round is needed.
    pub(crate) fn unconfirmed_read_index(&self) -> Option<(u64, Vote, Vec<u64>)> {
        let acknowledged = self.acknowledged.highest();
        let (vote, index) = self.index_if_leader(self.log.vote())?;
        let others = self.other_voters()?;
        let is_one_enough = matches!(others.len(), 1 | 2) && !is_planted(Mutant::StaleReadIndex);
        (is_one_enough && covers_acknowledged(index, acknowledged)).then_some((index, vote, others))
    }

    /// If this replica leads with `vote`, returns that vote and an index that covers everything that any client may
    /// have seen: what was applied here, and what other replicas know to be committed.
    fn index_if_leader(&self, vote: Option<Vote>) -> Option<(Vote, u64)> {
        let seen = (*self.applied.borrow()).max(self.network.committed_sent.load(Ordering::SeqCst));
        let (leading_vote, start_index) = (*self.leadership_start.lock())?;
        (vote == Some(leading_vote)).then_some((leading_vote, start_index.max(seen)))
    }

    /// Whether a majority still votes for this replica. Its own vote counts.
    async fn majority_confirms(&self, vote: &Vote) -> bool {
        tokio::time::timeout(VOTES_TIMEOUT, self.ask_followers(vote)).await.unwrap_or(false)
    }

    async fn ask_followers(&self, vote: &Vote) -> bool {
        let Some(mut others) = self.other_voters() else { return false };
        let mut missing = others.len().div_ceil(2);
        let last_responder = self.last_responder.load(Ordering::Relaxed);
        others.sort_by_key(|replica| *replica != last_responder);
        let mut others = others.into_iter();
        let mut asked: FuturesUnordered<_> =
            others.by_ref().take(missing).map(|replica| self.ask_follower(vote, replica)).collect();
        let mut hedge_timer = std::pin::pin!(self.runtime.sleep(HEDGE_AFTER));
        let mut may_hedge = true;
        while missing > 0 {
            let response = tokio::select! {
                biased;
                response = asked.next() => response,
                () = &mut hedge_timer, if may_hedge => {
                    may_hedge = false;
                    asked.extend(others.by_ref().map(|replica| self.ask_follower(vote, replica)));
                    continue;
                }
            };
            match response {
                Some(VoteCheck::Confirmed(replica)) => {
                    missing -= 1;
                    self.last_responder.store(replica, Ordering::Relaxed);
                }
                Some(VoteCheck::NoResponse) => {
                    asked.extend(others.next().map(|replica| self.ask_follower(vote, replica)))
                }
                Some(VoteCheck::OtherVote) | None => return false,
            }
        }
        true
    }

    async fn ask_follower(&self, vote: &Vote, replica: u64) -> VoteCheck {
        let peer = self.server.borrow_watched().membership_config.membership().get_node(&replica).cloned();
        let Some(peer) = peer else { return VoteCheck::NoResponse };
        let client = self.network.clone().new_client(replica, &peer).await;
        match client.verify_leader(vote, VOTES_TIMEOUT).await {
            Ok(true) => VoteCheck::Confirmed(replica),
            Ok(false) => VoteCheck::OtherVote,
            Err(_) => VoteCheck::NoResponse,
        }
    }

    /// The other voters. `None` during a membership change, and for a leader that was removed, whose own vote does not
    /// count.
    fn other_voters(&self) -> Option<Vec<u64>> {
        let metrics = self.server.borrow_watched();
        let membership = metrics.membership_config.membership();
        let [voters] = membership.get_joint_config().as_slice() else { return None };
        if !voters.contains(&metrics.id) {
            return None;
        }
        Some(voters.iter().copied().filter(|replica| *replica != metrics.id).collect())
    }

    /// Whether a round waits for openraft's heartbeats. They must be repeated then, in case one was lost.
    pub(crate) fn waits_for_heartbeats(&self) -> bool {
        Arc::strong_count(&self.heartbeat_rounds) > 1
    }

    /// Runs a round with openraft's heartbeats. `vote` is the vote that this replica had before.
    pub(crate) async fn read_index_by_heartbeats(&self, vote: Option<Vote>) -> Result<u64, ReadError> {
        let _waiting = Arc::clone(&self.heartbeat_rounds);
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(self.timeout);
        match self.raft.get_read_log_id(option).await {
            Ok((read, _applied)) => {
                let index = read.index();
                // Votes only increase: if the vote is still the same, it was the same when openraft answered.
                if let Some(vote) = vote.filter(|vote| vote.committed && self.log.vote() == Some(*vote)) {
                    *self.leadership_start.lock() = Some((vote, index));
                }
                Ok(index)
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(match propose::other_leader(&forward, ReplicaId(*self.raft.node_id())) {
                    Some(leader) => ReadError::NotLeader { leader },
                    None => ReadError::Unavailable,
                })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::Unavailable),
            Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
        }
    }
}
