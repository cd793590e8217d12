//! A failure detector for the leader, by which a follower replaces a failed leader before its lease ends.
//!
//! A follower grants its leader a lease and normally starts an election only when the lease has ended, because silence
//! may be due to load alone. But a leader whose node refuses connections, or that says that it does not lead, has
//! certainly failed. A leader that accepts the question and does not respond hangs. A follower that detects either ends
//! its own lease and starts an election. The others vote for it only if they detected the same. A single follower that
//! is cut off from a healthy leader therefore replaces nobody.
//!
//! Safety does not depend on this: votes and logs decide an election as always, and reads are confirmed by votes
//! ([`crate::reads::verify_leader`]).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::convert::never_connected;
use granary_runtime::{Runtime, TaskKind};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::Settings;
use crate::election::leadership::Leadership;
use crate::network::client::Network;
use crate::state_machine_adapter::Raft;
use crate::type_config::Vote;

/// A silent leader has this many ticks to respond, which together is longer than a connection may take to open. Each
/// tick has a timeout of its own: if this process was paused, only one tick has passed, and the leader is not blamed
/// for the pause.
const RESPONSE_TICKS: u32 = 15;
const RESPONSE_TICK: Duration = Duration::from_millis(100);
/// The pause between two checks doubles at most this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 4;

/// The time at which this replica last received a message from a leader.
#[derive(Debug)]
pub(crate) struct LastHeartbeat {
    at: Mutex<Instant>,
    /// The leader and the time of the last coalesced heartbeat, until that leader is known to have failed or resigned.
    lease: Mutex<Option<(Vote, Instant)>>,
}

impl LastHeartbeat {
    pub(crate) fn new(now: Instant) -> Arc<Self> {
        Arc::new(Self { at: Mutex::new(now), lease: Mutex::default() })
    }

    pub(crate) fn get(&self) -> Instant {
        *self.at.lock()
    }

    pub(crate) fn record(&self, now: Instant) {
        *self.at.lock() = now;
    }

    pub(crate) fn grant_lease(&self, leader: Vote, now: Instant) {
        self.record(now);
        *self.lease.lock() = Some((leader, now));
    }

    pub(crate) fn end_lease(&self) {
        *self.lease.lock() = None;
    }

    /// Whether the leader of `vote` has sent a coalesced heartbeat within `duration`.
    pub(crate) fn has_lease(&self, vote: Option<Vote>, duration: Duration) -> bool {
        self.lease.lock().is_some_and(|(leader, at)| Some(leader) == vote && at.elapsed() < duration)
    }
}

/// Watches the leader while this replica is a follower.
pub(crate) struct LeaderFailureDetector {
    raft: Raft,
    network: Network,
    last_heartbeat: Arc<LastHeartbeat>,
    leadership: watch::Receiver<Leadership>,
    heartbeat_interval: Duration,
    runtime: Runtime,
}

impl LeaderFailureDetector {
    pub(crate) fn new(
        raft: &Raft,
        network: &Network,
        last_heartbeat: &Arc<LastHeartbeat>,
        leadership: &watch::Receiver<Leadership>,
        settings: &Settings,
        runtime: &Runtime,
    ) -> Self {
        Self {
            raft: raft.clone(),
            network: network.clone(),
            last_heartbeat: Arc::clone(last_heartbeat),
            leadership: leadership.clone(),
            heartbeat_interval: Duration::from_millis(settings.heartbeat_ms),
            runtime: runtime.clone(),
        }
    }

    /// Watches the leader in a task, until the group stops.
    pub(crate) fn start(self) {
        let runtime = self.runtime.clone();
        self.runtime.clone().spawn(TaskKind::Request, "raft leader failure detector", async move {
            tokio::select! {
                () = self.run() => {}
                () = runtime.shutdown_begun() => {}
            }
        });
    }

    async fn run(mut self) {
        let mut checks = 0;
        while let Some(leader) = self.wait_for_leader().await {
            // A heartbeat that is only late costs one probe.
            let silent_from = self.last_heartbeat.get() + self.heartbeat_interval * 3 / 2;
            let left = silent_from.saturating_duration_since(self.runtime.instant());
            if !left.is_zero() {
                checks = 0;
                self.runtime.sleep(left).await;
                continue;
            }
            if self.has_failed(leader).await {
                if checks == 0 {
                    tracing::info!(group = %self.network.spec.group, leader, "leader has failed, starting an election");
                }
                self.campaign(leader).await;
            }
            self.runtime.sleep(self.heartbeat_interval / 2 * (1 << checks.min(BACKOFF_DOUBLINGS_MAX))).await;
            checks += 1;
        }
    }

    /// Waits until another replica leads, and returns that replica. `None` if the group has stopped.
    async fn wait_for_leader(&mut self) -> Option<u64> {
        let own = self.network.spec.replica;
        let followed = |now: &Leadership| now.leader.map(|(leader, _)| leader).filter(|leader| *leader != own);
        let now = self.leadership.wait_for(|now| followed(now).is_some()).await.ok()?;
        followed(&now).map(|leader| leader.0)
    }

    async fn has_failed(&self, leader: u64) -> bool {
        let peer = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_node(&leader).cloned()
        };
        let Some(peer) = peer else { return false };
        self.network.stats.leader_checks.add(1);
        let asked_at = self.runtime.instant();
        let mut check = pin!(self.network.probe_leader(leader, &peer));
        for _ in 0..RESPONSE_TICKS {
            match tokio::time::timeout(RESPONSE_TICK, &mut check).await {
                Ok(Ok(is_leader)) => return !is_leader,
                Ok(Err(status)) => return is_unreachable(&status),
                Err(_) if self.last_heartbeat.get() > asked_at => return false,
                Err(_) => {}
            }
        }
        true
    }

    /// Ends the lease of the leader here, and starts an election. Other followers vote only if they ended their leases
    /// too.
    async fn campaign(&self, leader: u64) {
        let vote = self.raft.metrics().borrow_watched().vote;
        if vote.leader_id.node_id != leader {
            return;
        }
        self.network.stats.leader_failures.add(1);
        self.last_heartbeat.end_lease();
        end_raft_lease(&self.raft, vote).await;
        self.runtime.sleep(self.campaign_delay(leader)).await;
        // If this replica has voted for a successor in the meantime, another election would depose that one.
        if self.raft.with_raft_state(|state| *state.vote_ref()).await.is_ok_and(|now| now == vote) {
            let _ = self.raft.trigger().elect(true).await;
        }
    }

    /// All followers detect a failure at the same moment, and competing elections take twice the work. So the one that
    /// would win a tie only waits for the others to end their leases, and they give it time to be elected.
    fn campaign_delay(&self, leader: u64) -> Duration {
        let metrics = self.raft.metrics();
        let first = metrics.borrow_watched().membership_config.voter_ids().filter(|voter| *voter != leader).max();
        if first == Some(self.network.spec.replica.0) { self.heartbeat_interval / 15 } else { self.heartbeat_interval }
    }
}

/// Ends the lease that openraft grants to another replica, which leads with `vote`. Does nothing if the group has stopped.
pub(crate) async fn end_raft_lease(raft: &Raft, vote: Vote) {
    // For a follower, a transfer to another replica only means that the lease has ended.
    let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, vote.leader_id.node_id, None)).await;
}

/// Whether nothing listens at the leader's address, or something that does not host the replica.
fn is_unreachable(status: &Status) -> bool {
    never_connected(status) || matches!(status.code(), Code::NotFound | Code::FailedPrecondition)
}
