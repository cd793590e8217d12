//! Quiescence: a replica in a group with a working leader runs without openraft's timers (ADR 26).
//!
//! They only send heartbeats and start elections. The node's coalesced heartbeats replace them for as long as a
//! majority answers them. A leader sends a Raft heartbeat only when a follower has something to learn. When contact is
//! lost, the timers run again. Safety depends on none of this.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use granary_proto::internal::{GroupHeartbeat, GroupHeartbeatAck};
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Group;
use crate::settings::RAFT_HEARTBEAT_TICKS;
use crate::type_config::{Peer, TypeConfig, Vote};

type Metrics = RaftMetrics<TypeConfig>;

/// The most rounds between two heartbeats for a follower that keeps lacking the same commit.
const LAGGING_ROUNDS_MAX: u64 = 8;

/// What a leader knows about its followers from coalesced heartbeats.
#[derive(Debug, Default)]
pub(super) struct LeaderContacts {
    /// The vote with which it leads. Everything else is reset when this changes.
    vote: Option<Vote>,
    /// When each follower last acknowledged a heartbeat.
    acknowledged: BTreeMap<u64, Instant>,
    /// openraft accepts no more writes after a transfer began, so the followers must elect a leader if it fails.
    is_transferring: bool,
    needs_raft_heartbeat: bool,
    /// A follower has reported since the last tick that it lacks the last commit.
    has_lagging_follower: bool,
    /// Counts the ticks at which a message may have been lost.
    waiting_ticks: u64,
    /// How often a follower was found to lack the present commit.
    lagging_rounds: u64,
    /// The committed index when the last heartbeats were sent.
    committed: u64,
    /// Changes when there is news about the followers' logs, which Raft heartbeats pass on (ADR 10).
    gossip_version: u64,
    /// When openraft was last called to see that it still runs, and whether it has answered.
    last_ping: Option<(Instant, bool)>,
}

impl LeaderContacts {
    fn reset_unless(&mut self, vote: Vote) {
        if self.vote != Some(vote) {
            *self = Self { vote: Some(vote), last_ping: self.last_ping, ..Self::default() };
        }
    }

    fn set_committed(&mut self, index: u64) {
        if std::mem::replace(&mut self.committed, index) != index {
            self.lagging_rounds = 0;
        }
    }

    /// Whether to repeat a heartbeat for a lagging follower, with exponential backoff. Without it, the repetitions of many
    /// groups keep a busy node so busy that none of them arrives in time.
    fn repeats_commit(&mut self) -> bool {
        self.lagging_rounds += 1;
        self.lagging_rounds.is_power_of_two() || self.lagging_rounds.is_multiple_of(LAGGING_ROUNDS_MAX)
    }

    /// Whether a member has responded to any message of this leader within `time`.
    pub(super) fn has_responded(&self, metrics: &Metrics, member: u64, time: Duration) -> bool {
        let coalesced = self.acknowledged.get(&member).filter(|_| self.vote == Some(metrics.vote));
        let raft = || *metrics.heartbeat.as_ref()?.get(&member)?;
        coalesced.is_some_and(|at| at.elapsed() <= time) || raft().is_some_and(|at| at.elapsed() <= time)
    }

    pub(super) fn has_majority(&self, metrics: &Metrics, time: Duration) -> bool {
        let has_responded = |voter: &&u64| **voter == metrics.id || self.has_responded(metrics, **voter, time);
        let mut voter_sets = metrics.membership_config.membership().get_joint_config().iter();
        voter_sets.all(|voters| 2 * voters.iter().filter(has_responded).count() > voters.len())
    }

    fn is_working_leader(&self, metrics: &Metrics, lease: Duration) -> bool {
        let hangs = self.last_ping.is_some_and(|(at, has_answered)| !has_answered && at.elapsed() > lease / 2);
        metrics.state == ServerState::Leader
            && metrics.last_quorum_acked.is_some()
            && metrics.membership_config.membership().get_node(&metrics.id).is_some()
            && !self.is_transferring
            && !hangs
            && self.has_majority(metrics, lease)
    }
}

impl Group {
    /// Called once per heartbeat interval. A leader passes its heartbeats to `send`.
    pub(crate) fn tick(&self, mut send: impl FnMut(&Peer, GroupHeartbeat)) {
        let inner = &self.inner;
        if inner.last_heartbeat.has_lease(self.vote(), self.lease()) {
            return self.set_raft_timers(false);
        }
        let metrics = inner.metrics.borrow_watched();
        let mut contacts = inner.contacts.lock();
        contacts.reset_unless(metrics.vote);
        let is_working =
            contacts.is_working_leader(&metrics, self.lease()) && inner.peer_progress.check_active().is_ok();
        self.set_raft_timers(!is_working);
        if !is_working {
            return;
        }
        let (group, leader, term) = (inner.spec.group.0, metrics.id, metrics.current_term);
        let replicated_index = self.replicated_index(&metrics, &contacts);
        for (member, peer) in metrics.membership_config.nodes().filter(|(member, _)| **member != leader) {
            send(peer, GroupHeartbeat { group, to_replica: *member, leader, term, replicated_index });
        }
        contacts.set_committed(metrics.local_committed.map_or(0, |id| id.index));
        let gossip_version = inner.peer_progress.version();
        contacts.needs_raft_heartbeat |=
            std::mem::replace(&mut contacts.gossip_version, gossip_version) != gossip_version;
        let is_awaited = inner.leader_verifier.waits_for_heartbeats();
        if std::mem::take(&mut contacts.has_lagging_follower) || is_awaited {
            // Mostly the message is only late. A repetition at every tick would make a busy node busier.
            contacts.waiting_ticks += 1;
            let is_round = contacts.waiting_ticks.is_multiple_of(RAFT_HEARTBEAT_TICKS);
            contacts.needs_raft_heartbeat |= is_round && (is_awaited || contacts.repeats_commit());
        }
        let is_due = |at: Instant| contacts.needs_raft_heartbeat || at.elapsed() > self.lease();
        if contacts.last_ping.is_none_or(|(at, has_answered)| has_answered && is_due(at)) {
            contacts.last_ping = Some((inner.runtime.instant(), false));
            self.ping(std::mem::take(&mut contacts.needs_raft_heartbeat));
        }
    }

    /// Checks that openraft runs. If its thread hangs in the disk, the node must not vouch for this leader any longer.
    fn ping(&self, with_heartbeat: bool) {
        let group = self.clone();
        self.inner.background.spawn_until_shutdown("raft ping", async move {
            let raft = &group.inner.raft;
            let is_sent = !with_heartbeat || raft.trigger().heartbeat().await.is_ok();
            if is_sent && raft.with_raft_state(|_| ()).await.is_ok() {
                group.inner.contacts.lock().last_ping = Some((group.inner.runtime.instant(), true));
            }
        });
    }

    pub(crate) fn set_raft_timers(&self, runs: bool) {
        // Each call wakes openraft's task, also if it changes nothing.
        let timers = self.inner.raft.runtime_config();
        if timers.is_tick_enabled() != runs {
            timers.tick(runs);
        }
        if timers.is_elect_enabled() != runs {
            timers.elect(runs);
        }
    }

    pub(crate) fn receive_heartbeat(&self, heartbeat: &GroupHeartbeat) -> GroupHeartbeatAck {
        let inner = &self.inner;
        if heartbeat.to_replica != inner.spec.replica.0
            || inner.peer_progress.check_active().is_err()
            || self.is_sync_stalled()
        {
            return GroupHeartbeatAck::default();
        }
        let vote = Vote::new_committed(heartbeat.term, heartbeat.leader);
        let metrics = inner.metrics.borrow_watched();
        let follows = self.vote() == Some(vote) && metrics.running_state.is_ok();
        if follows {
            inner.last_heartbeat.grant_lease(vote, inner.runtime.instant());
            inner.replicated_index.store(heartbeat.replicated_index, Ordering::Relaxed);
        }
        let committed_index = metrics.local_committed.map_or(0, |id| id.index);
        GroupHeartbeatAck {
            is_active: true,
            follows,
            committed_index,
            capacity_bytes: inner.capacities.own(),
            load: Some(self.load()),
        }
    }

    /// Whether a sync of the log has been running for long. A follower whose disk hangs must not count as healthy.
    fn is_sync_stalled(&self) -> bool {
        let (synced, mut waiting) = (self.synced_log_position(), self.inner.sync_waiting_since.lock());
        let since = waiting.filter(|(position, _)| *position == synced);
        *waiting =
            (synced < self.requested_sync_position()).then(|| since.unwrap_or((synced, self.inner.runtime.instant())));
        waiting.is_some_and(|(_, since)| since.elapsed() > self.lease() / 2)
    }

    pub(crate) fn receive_ack(&self, heartbeat: &GroupHeartbeat, ack: &GroupHeartbeatAck) {
        let mut contacts = self.inner.contacts.lock();
        if !ack.is_active || contacts.vote != Some(Vote::new_committed(heartbeat.term, heartbeat.leader)) {
            return;
        }
        let was_silent =
            contacts.acknowledged.get(&heartbeat.to_replica).is_none_or(|at| at.elapsed() > self.response_age_max());
        if was_silent && ack.committed_index < contacts.committed {
            self.resume_replication(heartbeat.to_replica);
        }
        contacts.needs_raft_heartbeat |= !ack.follows;
        contacts.has_lagging_follower |= ack.committed_index < contacts.committed;
        if ack.follows {
            contacts.acknowledged.insert(heartbeat.to_replica, self.inner.runtime.instant());
            self.inner.capacities.record(heartbeat.to_replica, ack.capacity_bytes, ack.load);
        }
    }

    /// Whether this replica leads, or follows a leader, by coalesced heartbeats. It refuses pre-votes then, as openraft
    /// does during its own leases, which those heartbeats do not renew.
    pub(crate) fn has_working_leader(&self) -> bool {
        self.inner.last_heartbeat.has_lease(self.vote(), self.lease()) || self.is_working_leader()
    }

    fn is_working_leader(&self) -> bool {
        let metrics = self.inner.metrics.borrow_watched();
        self.inner.contacts.lock().is_working_leader(&metrics, self.lease())
    }

    pub(super) fn begin_transfer(&self) {
        let vote = self.inner.metrics.borrow_watched().vote;
        let mut contacts = self.inner.contacts.lock();
        contacts.reset_unless(vote);
        contacts.is_transferring = true;
    }

    /// Renews openraft's lease after a rest, because it refuses writes without one. Takes one round trip.
    /// Callers go on in their order, each when the one before has dropped the returned guard.
    pub(super) async fn wake(&self) -> MutexGuard<'_, Option<Instant>> {
        let arrived = self.inner.runtime.instant();
        let mut woken = self.inner.last_wake.lock().await;
        let acknowledged = self.inner.metrics.borrow_watched().last_quorum_acked;
        let is_expiring = acknowledged.is_some_and(|at| at.elapsed() > self.lease() * 3 / 4);
        if is_expiring && *woken < Some(arrived) && self.is_working_leader() {
            // If this fails, openraft refuses the write with the reason.
            let timeout = Duration::from_millis(self.inner.settings.propose_timeout_ms);
            let slot = tokio::time::timeout(timeout, self.inner.peers.wake_slot()).await;
            if slot.is_ok() && self.is_working_leader() {
                let _ = self.inner.leader_verifier.read_index_by_heartbeats(self.vote()).await;
            }
            *woken = Some(self.inner.runtime.instant());
        }
        woken
    }

    pub(super) fn lease(&self) -> Duration {
        Duration::from_millis(self.inner.settings.election_max_ms)
    }
}
