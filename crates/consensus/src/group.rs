//! One replica of one Raft group.
//!
//! A proposal is answered after a majority has it on disk and this replica has applied it (WR-1). A read index is
//! confirmed by a majority after the read arrived (LIN-1); the read itself then waits until that index is applied here.

mod compaction;
mod membership;
mod quiescence;
mod restart;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use granary_proto::internal::{LeaderVote, ReplicaLoad};
use granary_runtime::{MemoryPressure, Runtime};
use granary_types::{NodeId, ReplicaId, ShardId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::capacity::Capacities;
use crate::election::failure_detector::{LastHeartbeat, LeaderFailureDetector};
use crate::election::leadership::{Leadership, LeadershipWatcher};
use crate::log::{LogStore, SharedLog};
use crate::network::client::Network;
use crate::peers::PeerPool;
use crate::propose::{self, AcknowledgedIndex, AppliedProposal, PendingProposal, ProposalBudget};
use crate::reads::ReadQueue;
use crate::reads::verify_leader::LeaderVerifier;
use crate::rollback_protection::log_progress::{Participation, PeerProgress};
use crate::rollback_protection::startup_check::{self, StartupHandshake};
use crate::snapshot::policy::SnapshotPolicy;
use crate::snapshot::{SnapshotError, SnapshotStore};
use crate::spec::{GroupSpec, Member};
use crate::state_machine_adapter::{Raft, StateMachineAdapter};
use crate::stats::{Stats, StatsSnapshot};
use crate::type_config::{Peer, TypeConfig, Vote};
use crate::{Error, ProposeError, ReadError, Settings, StateMachine, WaitError};
pub use membership::{GroupMembership, MembershipChange};
use quiescence::LeaderContacts;

/// How long a stopping group waits for the entry that is being applied, before it closes the log anyway.
const APPLY_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A replica that has missed more heartbeats than this is not caught up.
const HEARTBEATS_MISSED_MAX: u32 = 3;
/// A replica that lacks more entries than this is not caught up.
const ENTRIES_BEHIND_MAX: u64 = 64;
/// The target of a leadership transfer has this long to start an election.
const TRANSFER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The Raft role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Leads the group.
    Leader,
    /// Follows the leader and votes.
    Follower,
    /// Asks for votes in an election.
    Candidate,
    /// Follows the leader without a vote. Also the role before the group is initialised.
    Learner,
    /// Was stopped, or failed.
    Stopped,
}

/// The state of a replica at one moment. Indexes are those of the Raft log; 0 also stands for "none".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The Raft role.
    pub role: Role,
    /// The Raft term.
    pub term: u64,
    /// The leader and its node, if one is known.
    pub leader: Option<(ReplicaId, NodeId)>,
    /// The last entry applied here.
    pub applied: u64,
    /// The last entry known to be committed.
    pub committed: u64,
    /// The last entry in the newest snapshot.
    pub snapshot: u64,
    /// The last entry in the log.
    pub last_log: u64,
    /// The last entry purged from the log.
    pub purged: u64,
    /// Size of the entries in the log, in bytes.
    pub log_bytes: u64,
    /// The members, by replica.
    pub members: Vec<(ReplicaId, NodeId)>,
    /// Why openraft stopped because of an error, if it did. The process must restart.
    pub failure: Option<String>,
    /// Why the replica refuses to take part, if it does: its log is an older copy, or another process runs as this
    /// replica. It must be replaced, not restarted.
    pub refusal: Option<String>,
    /// Whether the startup check is still running: the replica takes part only after the other members have reported
    /// how far they know its log to reach.
    pub startup_check_pending: bool,
    /// Counters since the replica started.
    pub stats: StatsSnapshot,
}

/// One replica of one Raft group. Cheap to clone.
///
/// The methods that await openraft return boxed futures. Each crate that awaits an `async fn` compiles it again
/// together with all that it awaits, and openraft is large.
#[derive(Debug, Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    spec: Arc<GroupSpec>,
    settings: Settings,
    runtime: Runtime,
    background: Runtime,
    raft: Raft,
    log: LogStore,
    peers: Arc<PeerPool>,
    snapshots: Arc<SnapshotStore>,
    stats: Arc<Stats>,
    applied: watch::Receiver<u64>,
    leadership: watch::Receiver<Leadership>,
    reads: ReadQueue,
    leader_verifier: Arc<LeaderVerifier>,
    proposal_budget: ProposalBudget,
    acknowledged: AcknowledgedIndex,
    /// Only one snapshot is received at a time.
    snapshot_receive_slot: Semaphore,
    /// Held from when a snapshot is pinned until it is published.
    snapshot_writing: Arc<tokio::sync::Mutex<()>>,
    snapshot_policy: Arc<SnapshotPolicy>,
    /// The index up to which no member needs entries, according to the last heartbeat of a leader.
    replicated_index: AtomicU64,
    /// The index up to which the backup needs no entries; `None` without a backup.
    archived_index: watch::Sender<Option<u64>>,
    peer_progress: Arc<PeerProgress>,
    capacities: Arc<Capacities>,
    last_heartbeat: Arc<LastHeartbeat>,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    /// Only locked after `metrics`.
    contacts: Mutex<LeaderContacts>,
    /// When the last attempt to wake the group ended.
    last_wake: tokio::sync::Mutex<Option<Instant>>,
    /// The synced position of a follower that waits for a sync, and since when it has had it.
    sync_waiting_since: Mutex<Option<(u64, Instant)>>,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.spec.fmt(f)
    }
}

impl Group {
    /// Opens the replica's files, restores the state machine from the newest valid snapshot, applies the committed
    /// entries after it, and takes part in the group.
    ///
    /// # Errors
    /// [`Error::LogDamaged`] and [`Error::SnapshotMissing`] mean that this replica must rejoin from a peer under a new
    /// id. The other variants say what failed.
    pub fn start(
        spec: GroupSpec,
        settings: Settings,
        state_machine: Arc<dyn StateMachine>,
        peers: Arc<PeerPool>,
        runtime: Runtime,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Self::start_with_log(None, spec, settings, state_machine, peers, runtime)
    }

    /// Like [`Self::start`], with the Raft log in `shared_log` if there is one, and not in the replica's directory.
    ///
    /// # Errors
    /// Those of [`Self::start`].
    pub fn start_with_log(
        shared_log: Option<SharedLog>,
        spec: GroupSpec,
        settings: Settings,
        state_machine: Arc<dyn StateMachine>,
        peers: Arc<PeerPool>,
        runtime: Runtime,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let config = settings.raft_config(format!("{:032x}/{}", spec.cluster.0, spec.group))?;
            let runtime = runtime.child();
            let (spec, stats) = (Arc::new(spec), Arc::<Stats>::default());
            let background = runtime.background_thread();
            let storage = open_storage(shared_log, &spec, &settings, state_machine, &stats, &background);
            let (log, snapshots, adapter) = storage.await?;
            let (applied, snapshot_policy) = (adapter.applied(), Arc::clone(&adapter.policy));
            let peer_progress = startup_check::record_start(&spec, &log, &runtime).await?;
            let network = Network::new(&peers, &runtime, &spec, &stats, &peer_progress, &snapshots, &settings);
            let raft = Raft::new(spec.replica.0, Arc::new(config), network.clone(), log.clone(), adapter);
            let raft = background.run(raft).await.map_err(|error| Error::Raft(error.to_string()))?;

            StartupHandshake::new(&raft, &peer_progress, Arc::clone(&peers), &spec, &runtime).start();
            let leadership = LeadershipWatcher::start(&raft, &background);
            let last_heartbeat = LastHeartbeat::new(runtime.instant());
            LeaderFailureDetector::new(&raft, &network, &last_heartbeat, &leadership, &settings, &runtime).start();
            let acknowledged = AcknowledgedIndex::default();
            let capacities = Arc::clone(&network.capacities);
            let leader_verifier =
                Arc::new(LeaderVerifier::new(&raft, &log, network, &applied, &acknowledged, &settings, &runtime));
            let reads = leader_verifier.start_rounds(settings.reads_queued_max, &stats);
            let inner = Inner {
                proposal_budget: ProposalBudget::new(settings.proposals_bytes_max),
                metrics: raft.metrics(),
                contacts: Mutex::default(),
                last_wake: tokio::sync::Mutex::default(),
                sync_waiting_since: Mutex::default(),
                snapshot_receive_slot: Semaphore::new(1),
                snapshot_writing: Arc::default(),
                replicated_index: AtomicU64::new(0),
                archived_index: watch::Sender::new(settings.keeps_log_for_backup.then_some(0)),
                spec,
                settings,
                runtime,
                background,
                raft,
                log,
                peers,
                snapshots,
                stats,
                applied,
                leadership,
                reads,
                leader_verifier,
                acknowledged,
                snapshot_policy,
                peer_progress,
                capacities,
                last_heartbeat,
            };
            let group = Self { inner: Arc::new(inner) };
            group.elect_after_restart().await;
            group.background().spawn_until_shutdown("raft log compaction", group.clone().run_compaction());
            Ok(group)
        })
    }

    /// Initialises the group with these members. Does nothing if the group was initialised before. Every member may
    /// call it, with the same members.
    ///
    /// The replica that initialises a group starts an election at once. So that not all members do, only the first
    /// one initialises immediately; the others wait for it and step in after `election_min_ms`.
    ///
    /// # Errors
    /// [`Error::Members`] if this replica is not among the members, [`Error::Raft`] if the group failed.
    pub fn initialize(&self, members: Vec<Member>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.initialize_with(members))
    }

    async fn initialize_with(&self, members: Vec<Member>) -> Result<(), Error> {
        if members.first().map(|member| member.replica) != Some(self.inner.spec.replica) {
            let timeout = Duration::from_millis(self.inner.settings.election_min_ms);
            let mut metrics = self.inner.raft.metrics();
            let initialized_by_other = metrics.wait_until(|metrics| metrics.last_log_index.is_some());
            let _ = tokio::time::timeout(timeout, initialized_by_other).await;
        }
        if self.inner.raft.is_initialized().await.map_err(|error| Error::Raft(error.to_string()))? {
            return Ok(());
        }
        let members: BTreeMap<u64, Peer> = members
            .into_iter()
            .map(|member| (member.replica.0, Peer { node: member.node.0, address: member.address }))
            .collect();
        match self.inner.raft.initialize(members).await {
            // Not allowed: entries or a vote of the initialised group arrived in the meantime.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Error::Members(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(Error::Raft(error.to_string())),
        }
    }

    /// Proposes a command and waits until it is applied here.
    ///
    /// # Errors
    /// [`ProposeError::Unknown`] after `propose_timeout_ms`. The other variants say what failed.
    pub fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>> {
        Box::pin(async move {
            self.check_len(&command)?;
            let timeout = Duration::from_millis(self.inner.settings.propose_timeout_ms);
            let permit = tokio::time::timeout(timeout, self.inner.proposal_budget.acquire(command.len())).await;
            let permit = permit.map_err(|_| ProposeError::Overloaded)?.map_err(|_| ProposeError::Stopped)?;
            self.start_propose(command, permit).await?.wait_for(timeout).await
        })
    }

    /// Passes a command to Raft without waiting for its outcome. Several proposals may be in flight; the log has them
    /// in the order in which they were started.
    ///
    /// # Errors
    /// [`ProposeError::Overloaded`] at once if the budget is used up, [`ProposeError::TooLarge`],
    /// [`ProposeError::Stopped`].
    pub fn try_start_propose(&self, command: Bytes) -> BoxFuture<'_, Result<PendingProposal, ProposeError>> {
        Box::pin(async move {
            self.check_len(&command)?;
            let permit = self.inner.proposal_budget.try_acquire(command.len()).map_err(|error| match error {
                tokio::sync::TryAcquireError::NoPermits => ProposeError::Overloaded,
                tokio::sync::TryAcquireError::Closed => ProposeError::Stopped,
            })?;
            self.start_propose(command, permit).await
        })
    }

    async fn start_propose(
        &self,
        command: Bytes,
        permit: OwnedSemaphorePermit,
    ) -> Result<PendingProposal, ProposeError> {
        let Inner { raft, stats, acknowledged, peer_progress, .. } = &*self.inner;
        if peer_progress.refusal().is_some() {
            return Err(ProposeError::Stopped);
        }
        let _in_order = self.wake().await;
        propose::start(raft, stats, acknowledged, command, permit).await
    }

    fn check_len(&self, command: &Bytes) -> Result<(), ProposeError> {
        let (len, max) = (command.len(), self.inner.settings.command_bytes_max);
        if len > max { Err(ProposeError::TooLarge { len, max }) } else { Ok(()) }
    }

    /// The index that a linearizable read must wait for, with [`Self::wait_applied`], before it reads the state. After
    /// this call began, a majority has confirmed that this replica leads and had committed up to that index (LIN-1).
    ///
    /// # Errors
    /// The variants say what failed.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        if self.inner.peer_progress.refusal().is_some() {
            return Err(ReadError::Stopped);
        }
        match self.inner.reads.read_index().await {
            // A round that was under way when openraft failed can only say that it found no leader.
            Err(ReadError::Unavailable) if self.status().failure.is_some() => Err(ReadError::Stopped),
            result => result,
        }
    }

    /// The read index for a linearizable read whose caller confirms the leader itself, by comparing the votes of the
    /// other replicas with the returned one (LIN-1). The read must wait for the index with [`Self::wait_applied`].
    /// `None` if only [`Self::read_index`] can confirm the leader.
    pub fn unconfirmed_read_index(&self) -> Option<(u64, LeaderVote)> {
        self.inner.peer_progress.check_active().ok()?;
        let (index, vote, others) = self.inner.leader_verifier.unconfirmed_read_index()?;
        Some((index, LeaderVote { others, ..self.vote_to_wire(vote) }))
    }

    /// The leader that this replica voted for last. `None` if the replica does not take part or has not voted.
    pub fn leader_vote(&self) -> Option<LeaderVote> {
        self.inner.peer_progress.check_active().ok()?;
        Some(self.vote_to_wire(self.vote()?))
    }

    fn vote_to_wire(&self, vote: Vote) -> LeaderVote {
        let (GroupSpec { group, replica, .. }, leader) = (&*self.inner.spec, vote.leader_id);
        LeaderVote { shard: group.0, replica: replica.0, term: leader.term, leader: leader.node_id, others: Vec::new() }
    }

    /// Waits until the entry at `index` is applied here.
    ///
    /// # Errors
    /// The variants say what failed.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), WaitError> {
        let mut applied = self.inner.applied.clone();
        if *applied.borrow() >= index {
            return Ok(());
        }
        match tokio::time::timeout(timeout, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(WaitError::Stopped),
            Err(_) => Err(WaitError::Timeout),
        }
    }

    /// Records a read that any replica may serve. For the next minute, leaders tell the replicas of this node of each commit within
    /// a millisecond. Otherwise they wait up to 50 ms for an entry to send the committed index with.
    pub fn record_follower_read(&self) {
        self.inner.peers.follower_reads.record(self.inner.runtime.instant());
    }

    /// Every node watches its replica of the meta group all the time.
    pub(crate) fn serves_reads(&self) -> bool {
        self.inner.spec.group == ShardId::META
            || self.inner.peers.follower_reads.are_recent(self.inner.runtime.instant())
    }

    /// The index of the last entry applied here; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        *self.inner.applied.borrow()
    }

    /// Watches [`Self::applied_index`].
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.clone()
    }

    /// The leader as far as this replica knows.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// The identity of this replica.
    pub fn spec(&self) -> &GroupSpec {
        &self.inner.spec
    }

    /// The present state of the replica.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.inner.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let node_of = |replica: u64| NodeId(membership.get_node(&replica).map_or(0, |peer| peer.node));
        let failure = match &metrics.running_state {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(error) => Some(error.to_string()),
        };
        // openraft keeps the last leader until there is another one, even if it is gone.
        let contact_timeout = 2 * self.lease();
        let is_in_contact = match metrics.state {
            ServerState::Leader if metrics.last_quorum_acked.is_none() => true,
            ServerState::Leader => self.inner.contacts.lock().has_majority(&metrics, contact_timeout),
            _ => self.inner.last_heartbeat.get().elapsed() < contact_timeout,
        };
        let current_leader = metrics.current_leader.filter(|_| is_in_contact);
        let index = |log_id: Option<crate::type_config::LogId>| log_id.map_or(0, |id| id.index);
        GroupStatus {
            role: match metrics.state {
                ServerState::Leader => Role::Leader,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Learner => Role::Learner,
                ServerState::Shutdown => Role::Stopped,
            },
            term: metrics.current_term,
            leader: current_leader.map(|leader| (ReplicaId(leader), node_of(leader))),
            applied: self.applied_index(),
            committed: index(metrics.local_committed),
            snapshot: index(metrics.snapshot),
            last_log: metrics.last_log_index.unwrap_or(0),
            purged: index(metrics.purged),
            log_bytes: self.inner.log.bytes_on_disk(),
            members: membership.nodes().map(|(replica, peer)| (ReplicaId(*replica), NodeId(peer.node))).collect(),
            failure,
            refusal: self.inner.peer_progress.refusal(),
            startup_check_pending: *self.inner.peer_progress.participation().borrow() == Participation::Pending,
            stats: self.inner.stats.snapshot(),
        }
    }

    /// Whether the replica has stopped or refuses to take part. Cheaper than [`Self::status`], which has the reason.
    pub fn has_ended(&self) -> bool {
        self.inner.metrics.borrow_watched().running_state.is_err() || self.inner.peer_progress.refusal().is_some()
    }

    /// Waits until openraft stops because of an error, for example an I/O error, and returns the reason. The process
    /// must restart. Never returns if the group is shut down.
    pub async fn wait_for_failure(&self) -> String {
        self.wait_for_status(|status| status.failure.is_some()).await.failure.unwrap_or_default()
    }

    /// Returns the first status that `condition` accepts. Never returns if the group is stopped before.
    pub async fn wait_for_status(&self, condition: impl Fn(&GroupStatus) -> bool) -> GroupStatus {
        let mut metrics = self.inner.raft.metrics();
        loop {
            let status = self.status();
            if condition(&status) {
                return status;
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until the replica refuses to take part, and returns the reason ([`GroupStatus::refusal`]).
    pub async fn wait_for_refusal(&self) -> String {
        let mut participation = self.inner.peer_progress.participation();
        match participation.wait_for(|now| matches!(now, Participation::Refused(_))).await.as_deref() {
            Ok(Participation::Refused(reason)) => reason.clone(),
            _ => std::future::pending().await,
        }
    }

    /// Waits until the replica takes part in its group, which is when it has passed the startup check.
    pub async fn wait_until_active(&self) {
        let mut participation = self.inner.peer_progress.participation();
        if participation.wait_for(|now| *now == Participation::Active).await.is_err() {
            std::future::pending().await
        }
    }

    /// The position up to which this replica's log is synced, in bytes since the log began.
    pub fn synced_log_position(&self) -> u64 {
        self.inner.log.synced_position()
    }

    /// The position up to which this replica has requested syncs of its log. It is ahead of
    /// [`Self::synced_log_position`] while a sync runs, and stays so if the disk hangs.
    pub fn requested_sync_position(&self) -> u64 {
        self.inner.log.requested_position()
    }

    /// The highest synced position that this replica has recorded for another one.
    pub fn known_log_position(&self, replica: ReplicaId) -> Option<u64> {
        self.inner.peer_progress.recorded(replica.0).iter().map(|progress| progress.synced_position).max()
    }

    pub(crate) fn last_heartbeat(&self) -> &LastHeartbeat {
        &self.inner.last_heartbeat
    }

    /// Whether this replica was elected and has not stepped down since. A majority may have elected another leader
    /// already.
    pub fn is_elected(&self) -> bool {
        self.inner.metrics.borrow_watched().state == ServerState::Leader
    }

    /// Sets how many bytes of replicated state this replica has memory for. Its leader learns it with the next response.
    pub fn set_capacity(&self, bytes: u64) {
        self.inner.capacities.set_own(bytes);
    }

    /// The smallest capacity of all members, as far as this replica knows them: a leader knows those of its followers.
    /// `None` if not even this replica's is set.
    pub fn smallest_capacity(&self) -> Option<u64> {
        let metrics = self.inner.metrics.borrow_watched();
        // What it knows from an earlier term as the leader may be old.
        let leads = metrics.state == ServerState::Leader;
        let members = metrics.membership_config.nodes().map(|(member, _)| *member);
        let contacts = self.inner.contacts.lock();
        let responds = |member| contacts.has_responded(&metrics, member, self.lease());
        self.inner.capacities.smallest(members.filter(|_| leads), responds)
    }

    /// Sets how much of its memory limit this process uses. The leader learns it with the next response.
    pub fn set_memory_percent(&self, percent: u64) {
        self.inner.capacities.memory_percent.store(percent, Ordering::Relaxed);
    }

    /// The node of this replica; `None` while the replica is no member.
    pub fn node(&self) -> Option<NodeId> {
        let metrics = self.inner.metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&self.spec().replica.0).map(|peer| NodeId(peer.node))
    }

    /// The node of a follower that counts for [`Self::smallest_capacity`], and has reported that it is out of memory.
    pub fn follower_short_of_memory(&self) -> Option<NodeId> {
        let metrics = self.inner.metrics.borrow_watched();
        let contacts = self.inner.contacts.lock();
        for (member, peer) in metrics.membership_config.nodes().filter(|_| metrics.state == ServerState::Leader) {
            let percent = self.inner.capacities.load_of(*member).map_or(0, |load| load.memory_percent);
            if MemoryPressure::of(percent) == MemoryPressure::Critical
                && contacts.has_responded(&metrics, *member, self.lease())
            {
                return Some(NodeId(peer.node));
            }
        }
        None
    }

    /// The last reports of the voters that respond to this leader.
    pub fn follower_loads(&self) -> Vec<ReplicaLoad> {
        let metrics = self.inner.metrics.borrow_watched();
        let (contacts, voters) = (self.inner.contacts.lock(), metrics.membership_config.voter_ids());
        let responding = voters.filter(|voter| contacts.has_responded(&metrics, *voter, self.response_age_max()));
        responding.filter_map(|voter| self.inner.capacities.load_of(voter)).collect()
    }

    pub(crate) fn load(&self) -> ReplicaLoad {
        let memory_percent = self.inner.capacities.memory_percent.load(Ordering::Relaxed);
        ReplicaLoad { applied_index: self.applied_index(), memory_percent }
    }

    pub(crate) fn capacities(&self) -> &Capacities {
        &self.inner.capacities
    }

    pub(crate) fn peer_progress(&self) -> &PeerProgress {
        &self.inner.peer_progress
    }

    /// If this replica leads, transfers leadership to the voter with the longest log. Returns when another replica
    /// leads, or after the time of an election. [`Self::leadership`] shows whether the transfer succeeded; the
    /// returned value only says whether there was a voter to transfer to.
    pub async fn transfer_leadership(&self) -> bool {
        let Some(to) = self.most_caught_up_voter(None) else { return false };
        self.transfer_leadership_to(to).await;
        true
    }

    /// Like [`Self::transfer_leadership`], to the given voter. If that one starts no election, for example because it
    /// has just stopped, another voter takes over: openraft accepts no writes once a transfer has begun.
    pub fn transfer_leadership_to(&self, to: ReplicaId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let timeout = Duration::from_millis(self.inner.settings.election_max_ms);
            let mut leadership = self.leadership();
            let own = self.inner.spec.replica;
            // This replica votes for the next leader before that one is elected. If it stopped in between, the others
            // might have to vote again.
            let is_replaced = |now: &Leadership| now.leader.is_some_and(|(leader, _)| leader != own);
            let term = leadership.borrow().term;
            self.begin_transfer();
            let transferred = async {
                // openraft hangs here if the disk hangs while it stores a vote.
                self.inner.raft.trigger().transfer_leader(to.0).await.ok()?;
                let election = leadership.wait_for(|now| now.term > term);
                let is_ignored = tokio::time::timeout(TRANSFER_RESPONSE_TIMEOUT, election).await.is_err();
                if is_ignored && let Some(other) = self.most_caught_up_voter(Some(to)) {
                    self.inner.raft.trigger().transfer_leader(other.0).await.ok()?;
                }
                leadership.wait_for(is_replaced).await.ok().map(drop)
            };
            let _ = tokio::time::timeout(timeout, transferred).await;
        })
    }

    /// Whether `replica` could take over leadership at once: it has responded to this leader recently, and lacks only
    /// the newest entries.
    pub fn is_caught_up(&self, replica: ReplicaId) -> bool {
        let metrics = self.inner.metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return false };
        let max_age = self.response_age_max();
        let responds = self.inner.contacts.lock().has_responded(&metrics, replica.0, max_age);
        let matched = replication.get(&replica.0).copied().flatten().map_or(0, |log_id| log_id.index);
        responds && matched + ENTRIES_BEHIND_MAX >= metrics.last_log_index.unwrap_or(0)
    }

    fn most_caught_up_voter(&self, except: Option<ReplicaId>) -> Option<ReplicaId> {
        let metrics = self.inner.metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let voters: Vec<u64> = metrics.membership_config.voter_ids().filter(|id| *id != metrics.id).collect();
        // At rest, a voter that is down has as long a log as the others.
        let (contacts, max_age) = (self.inner.contacts.lock(), self.response_age_max());
        let rank = |voter: &u64| {
            (contacts.has_responded(&metrics, *voter, max_age), replication.get(voter).copied().flatten())
        };
        voters.into_iter().filter(|voter| Some(ReplicaId(*voter)) != except).max_by_key(rank).map(ReplicaId)
    }

    fn response_age_max(&self) -> Duration {
        HEARTBEATS_MISSED_MAX * Duration::from_millis(self.inner.settings.heartbeat_ms)
    }

    /// Stops the replica and releases its files. When this returns, no more commands are applied to the state machine.
    ///
    /// Proposals in flight end with [`ProposeError::Unknown`]. Leadership is not transferred; use
    /// [`Self::transfer_leadership`] for that.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop())
    }

    async fn stop(&self) {
        self.inner.proposal_budget.close();
        let stopping = self.inner.raft.shutdown();
        tokio::pin!(stopping);
        if tokio::time::timeout(Duration::from_secs(1), &mut stopping).await.is_err() {
            // The state machine may be waiting for capacity that never becomes free.
            self.inner.runtime.begin_shutdown();
            let _ = stopping.await;
        }
        self.inner.runtime.begin_shutdown();
        // openraft does not wait for the task that applies entries. That task has ended when its sender is dropped.
        let mut applied = self.inner.applied.clone();
        let apply_ended = async { while applied.changed().await.is_ok() {} };
        if tokio::time::timeout(APPLY_STOP_TIMEOUT, apply_ended).await.is_err() {
            tracing::warn!(
                group = self.inner.spec.group.0,
                "closing the raft log while an entry is still being applied"
            );
        }
        let (log, snapshots) = (self.inner.log.clone(), Arc::clone(&self.inner.snapshots));
        let close = move || {
            snapshots.close();
            log.close();
        };
        let _ = self.inner.runtime.blocking(close).await;
    }

    pub(crate) fn peers(&self) -> &PeerPool {
        &self.inner.peers
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// The last vote that this replica gave.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.inner.log.vote()
    }

    pub(crate) fn snapshots(&self) -> &Arc<SnapshotStore> {
        &self.inner.snapshots
    }

    /// A runtime whose shutdown begins when this replica stops.
    pub fn runtime(&self) -> &Runtime {
        &self.inner.runtime
    }

    /// The runtime that openraft's tasks run on. Tasks that exchange many messages with them should run there too.
    pub fn background(&self) -> &Runtime {
        &self.inner.background
    }

    pub(crate) fn stats(&self) -> &Stats {
        &self.inner.stats
    }

    pub(crate) fn snapshot_receive_slot(&self) -> &Semaphore {
        &self.inner.snapshot_receive_slot
    }
}

/// Opens the replica's files and restores the state machine, on a blocking thread.
async fn open_storage(
    shared_log: Option<SharedLog>,
    spec: &Arc<GroupSpec>,
    settings: &Settings,
    state_machine: Arc<dyn StateMachine>,
    stats: &Arc<Stats>,
    runtime: &Runtime,
) -> Result<(LogStore, Arc<SnapshotStore>, StateMachineAdapter), Error> {
    let (spec, settings, stats, runtime) = (Arc::clone(spec), settings.clone(), Arc::clone(stats), runtime.clone());
    let blocking = runtime.clone();
    let opened = blocking.blocking(move || {
        let dir = spec.dir.join("snapshots");
        let mut snapshots = SnapshotStore::open(&dir, spec.cluster, spec.group, settings.cipher.clone()).map_err(
            |error| match error {
                SnapshotError::Io { path, source } => Error::Io { action: "open snapshots", path, source },
                other => Error::Io { action: "open snapshots", path: dir.clone(), source: other.into() },
            },
        )?;
        let log_dir = spec.dir.join("log");
        let log = match shared_log {
            Some(log) => LogStore::new(&log, spec.group, spec.replica, &settings)
                .map_err(Error::io("open raft log", &log_dir))?,
            None => LogStore::open(&log_dir, &settings)?,
        };
        let purged = log.purged().map_err(Error::io("read raft log", log_dir))?;
        let is_restored = snapshots.restore(&state_machine, purged).map_err(Error::io("restore state machine", dir))?;
        if let Some(purged) = purged.filter(|_| !is_restored) {
            let snapshot = snapshots.newest().and_then(|newest| newest.meta().last_log_id);
            return Err(Error::SnapshotMissing { purged, snapshot });
        }
        let snapshots = Arc::new(snapshots);
        let adapter = StateMachineAdapter::with_stats(state_machine, Arc::clone(&snapshots), stats, settings, runtime);
        Ok((log, snapshots, adapter))
    });
    opened.await.map_err(|_| Error::Raft("opening the group panicked".to_owned()))?
}
