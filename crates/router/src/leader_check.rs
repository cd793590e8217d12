//! Confirms that a shard's leader still led when a read began, from votes that arrive with the responses to other
//! reads.
//!
//! A linearizable read needs a majority that voted for its leader after the read began (LIN-1; the proof is in
//! `granary-consensus`, `reads::verify_leader`). The leader can ask for those votes, which is a separate call to
//! another node. But a busy router calls those nodes anyway: its requests to them ask for the votes that other reads
//! need, and the leaders read without asking anybody.
//!
//! If a read is sent alone, or its votes do not arrive soon, its leader asks the majority itself.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use granary_catalog::CatalogView;
use granary_proto::internal::{LeaderVote, ReadShardsRequest};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::destination::Destination;

/// After votes did not confirm a leader, leaders ask the majority themselves for this many ticks of [`LogicalTime`].
/// Otherwise all reads would wait for a node that hangs, and be sent twice if a node is cut off from its leader.
const PAUSE: u64 = 200;
/// The most replicas of a shard whose votes are kept: more than a shard has at a time.
const VOTES_PER_SHARD_MAX: usize = 8;

/// A logical clock, which ticks when a read begins and when a request is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogicalTime(u64);

/// The votes that have arrived with responses to reads, and which votes are needed.
#[derive(Debug, Default)]
pub(crate) struct PiggybackedLeaderCheck {
    state: Mutex<State>,
    votes_arrived: Notify,
}

#[derive(Debug, Default)]
struct State {
    now: LogicalTime,
    /// Until then, leaders ask the majority themselves.
    paused_until: LogicalTime,
    shards: BTreeMap<ShardId, ShardVotes>,
    /// The nodes for which reads have begun since the last request to them.
    will_be_called: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct ShardVotes {
    /// When the newest read of the shard began.
    read_began: LogicalTime,
    /// The node to which that read is sent.
    leader: Option<NodeId>,
    /// When the newest request that asks another node for this shard's votes was sent.
    votes_requested: LogicalTime,
    /// The newest vote of each replica, and when the request that asked for it was sent.
    votes: Vec<(LogicalTime, LeaderVote)>,
}

/// What the votes say about a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderStatus {
    /// It still led when the read began.
    Confirmed,
    /// There may be another leader.
    Other,
    /// No usable vote arrived in time.
    TimedOut,
}

impl LeaderStatus {
    /// The label in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Confirmed => "confirmed",
            Self::Other => "uncertain",
            Self::TimedOut => "timed_out",
        }
    }
}

impl State {
    fn tick(&mut self) -> LogicalTime {
        self.now.0 += 1;
        self.now
    }

    /// `None` until a usable vote has arrived.
    fn status(&self, read_under: &LeaderVote, began: LogicalTime) -> Option<LeaderStatus> {
        if is_planted(Mutant::CountsNoVotes) {
            return Some(LeaderStatus::Confirmed);
        }
        let votes = &self.shards.get(&ShardId(read_under.shard))?.votes;
        let usable =
            votes.iter().filter(|(requested, vote)| *requested > began && read_under.others.contains(&vote.replica));
        let is_same =
            |(_, vote): &(LogicalTime, LeaderVote)| (vote.term, vote.leader) == (read_under.term, read_under.leader);
        // A single vote for the leader is enough, whatever other replicas say.
        usable
            .map(|vote| if is_same(vote) { LeaderStatus::Confirmed } else { LeaderStatus::Other })
            .max_by_key(|it| *it == LeaderStatus::Confirmed)
    }
}

impl PiggybackedLeaderCheck {
    /// Records that a read of these shards begins, and returns when.
    pub(crate) fn begin_read(&self, shards: impl Iterator<Item = (Destination, ShardId)>) -> LogicalTime {
        let mut state = self.state.lock();
        let now = state.tick();
        for (destination, shard) in shards {
            let Destination::Node(leader) = destination else { continue };
            let votes = state.shards.entry(shard).or_default();
            (votes.read_began, votes.leader) = (now, Some(leader));
            state.will_be_called.insert(leader);
        }
        now
    }

    /// Makes a request that is about to be sent to `node` ask for the votes that other reads need. If the votes for one of its own
    /// parts are or soon will be requested, the leader of that part does not have to ask the majority. `began` has for each part
    /// when its newest read began. Returns when the request was sent.
    pub(crate) fn prepare_request(
        &self,
        view: &CatalogView,
        node: NodeId,
        request: &mut ReadShardsRequest,
        began: &[Option<LogicalTime>],
    ) -> LogicalTime {
        self.prepare_request_where(node, request, began, |node, shard| {
            view.shard(shard).is_some_and(|entry| entry.replicas.iter().any(|replica| replica.node == node))
        })
    }

    fn prepare_request_where(
        &self,
        node: NodeId,
        request: &mut ReadShardsRequest,
        began: &[Option<LogicalTime>],
        has_replica: impl Fn(NodeId, ShardId) -> bool,
    ) -> LogicalTime {
        let mut state = self.state.lock();
        let now = state.tick();
        let State { paused_until, shards, will_be_called, .. } = &mut *state;
        will_be_called.remove(&node);
        if now < *paused_until {
            return now;
        }
        for (shard, votes) in shards.iter_mut() {
            if votes.read_began > votes.votes_requested && votes.leader != Some(node) && has_replica(node, *shard) {
                votes.votes_requested = now;
                request.leader_check_shards.push(shard.0);
            }
        }
        for (part, began) in request.parts.iter_mut().zip(began) {
            let (shard, Some(began)) = (ShardId(part.shard), began) else { continue };
            part.wants_leader_check = shards.get(&shard).is_some_and(|votes| votes.votes_requested > *began)
                || will_be_called.iter().any(|other| has_replica(*other, shard))
                || is_planted(Mutant::CountsNoVotes);
        }
        now
    }

    /// Records the votes in the response to a request that was sent at `requested`.
    pub(crate) fn record_votes(&self, requested: LogicalTime, votes: &[LeaderVote]) {
        if votes.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for vote in votes {
            let known_votes = &mut state.shards.entry(ShardId(vote.shard)).or_default().votes;
            let known = known_votes.iter().position(|(_, known)| known.replica == vote.replica);
            if known.is_some_and(|known| known_votes[known].0 > requested) {
                continue;
            }
            if known.is_some() || known_votes.len() == VOTES_PER_SHARD_MAX {
                known_votes.remove(known.unwrap_or(0));
            }
            known_votes.push((requested, vote.clone()));
        }
        drop(state);
        self.votes_arrived.notify_waiters();
    }

    /// Records that no request will be sent for the reads with this destination that have begun.
    pub(crate) fn cancel_reads(&self, destination: Destination) {
        if let Destination::Node(node) = destination {
            self.state.lock().will_be_called.remove(&node);
        }
    }

    /// Checks whether a majority still voted for the leader of `read_under` after a read `began`. Waits for votes until `deadline`.
    pub(crate) async fn check(&self, read_under: &LeaderVote, began: LogicalTime, deadline: Instant) -> LeaderStatus {
        let status = self.wait_for_status(read_under, began, deadline).await;
        if status != LeaderStatus::Confirmed {
            let mut state = self.state.lock();
            state.paused_until = LogicalTime(state.now.0 + PAUSE);
        }
        status
    }

    async fn wait_for_status(&self, read_under: &LeaderVote, began: LogicalTime, deadline: Instant) -> LeaderStatus {
        let status = || self.state.lock().status(read_under, began);
        if let Some(status) = status() {
            return status;
        }
        let usable_vote = async {
            loop {
                let mut votes_arrived = pin!(self.votes_arrived.notified());
                votes_arrived.as_mut().enable();
                if let Some(status) = status() {
                    return status;
                }
                votes_arrived.await;
            }
        };
        timeout_at(deadline, usable_vote).await.unwrap_or(LeaderStatus::TimedOut)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const OWN: u32 = 1;
    const OTHER: u32 = 2;

    /// The vote of a replica for a leader that is always the same replica.
    fn vote(replica: u64, term: u64) -> LeaderVote {
        LeaderVote { shard: OWN, replica, term, leader: 1, others: Vec::new() }
    }

    /// Each shard is led by the node with its number.
    fn begin(check: &PiggybackedLeaderCheck, shards: &[u32]) -> LogicalTime {
        check.begin_read(shards.iter().map(|shard| (Destination::Node(NodeId((*shard).into())), ShardId(*shard))))
    }

    fn prepare(check: &PiggybackedLeaderCheck, shard: u32, began: LogicalTime, can_confirm: bool) -> (bool, Vec<u32>) {
        let part = granary_proto::internal::ShardReadRequest { shard, ..Default::default() };
        let mut request = ReadShardsRequest { parts: vec![part], ..Default::default() };
        check.prepare_request_where(NodeId(shard.into()), &mut request, &[Some(began)], |_, _| can_confirm);
        (request.parts[0].wants_leader_check, request.leader_check_shards)
    }

    async fn status(check: &PiggybackedLeaderCheck, read_under: &LeaderVote, began: LogicalTime) -> LeaderStatus {
        check.check(read_under, began, granary_runtime::Runtime::system().instant() + Duration::from_millis(10)).await
    }

    #[tokio::test]
    async fn only_votes_requested_after_the_read_began_confirm_its_leader() {
        let check = PiggybackedLeaderCheck::default();
        let now = || check.state.lock().tick();
        let read_under = LeaderVote { others: vec![2, 3], ..vote(1, 5) };
        let (before, began, after) = (now(), begin(&check, &[OWN]), now());
        check.record_votes(before, &[vote(2, 5), vote(3, 5)]);
        assert_eq!(status(&check, &read_under, began).await, LeaderStatus::TimedOut, "they were requested before");
        check.record_votes(after, &[vote(4, 5)]);
        assert_eq!(status(&check, &read_under, began).await, LeaderStatus::TimedOut, "the replica is not a voter");
        let arrives = async { check.record_votes(after, &[vote(2, 5)]) };
        assert_eq!(
            tokio::join!(status(&check, &read_under, began), arrives).0,
            LeaderStatus::Confirmed,
            "the check waits for it"
        );
        check.record_votes(before, &[vote(2, 4)]);
        assert_eq!(status(&check, &read_under, began).await, LeaderStatus::Confirmed, "an older vote replaces nothing");
        check.record_votes(now(), &[vote(2, 6)]);
        assert_eq!(status(&check, &read_under, began).await, LeaderStatus::Other);
        check.record_votes(after, &[vote(3, 5)]);
        assert_eq!(status(&check, &read_under, began).await, LeaderStatus::Confirmed, "one of the two is enough");
    }

    #[tokio::test]
    async fn requests_ask_for_the_votes_that_other_reads_need() {
        let check = PiggybackedLeaderCheck::default();
        let alone = begin(&check, &[OWN]);
        assert_eq!(prepare(&check, OWN, alone, true), (false, vec![]), "there is no other request");
        let (own, other) = (begin(&check, &[OWN]), begin(&check, &[OTHER]));
        assert_eq!(prepare(&check, OWN, own, true), (true, vec![OTHER]), "the other request will be sent soon");
        assert_eq!(prepare(&check, OTHER, other, true), (true, vec![OWN]), "the first request asked for its votes");
        let both = begin(&check, &[OWN, OTHER]);
        assert_eq!(prepare(&check, OTHER, both, true), (true, vec![OWN]), "one read of both nodes");
        assert_eq!(prepare(&check, OWN, both, true), (true, vec![OTHER]));
        let (own, other) = (begin(&check, &[OWN]), begin(&check, &[OTHER]));
        assert_eq!(prepare(&check, OWN, own, false), (false, vec![]), "the other shard's node has no vote");
        assert_eq!(prepare(&check, OTHER, other, false), (false, vec![]));

        assert_eq!(status(&check, &vote(1, 5), own).await, LeaderStatus::TimedOut);
        let (own, _other) = (begin(&check, &[OWN]), begin(&check, &[OTHER]));
        assert_eq!(prepare(&check, OWN, own, true), (false, vec![]), "after a timeout, leaders ask for a while");
    }
}
