//! The startup check of a replica: it records its new incarnation in its Raft log, then asks the other members how far
//! they know that log to reach, and takes part in the group only if nothing is missing
//! ([`crate::rollback_protection`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future;
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal as wire;
use granary_runtime::{Runtime, TaskKind};
use tonic::Status;

use crate::Error;
use crate::log::LogStore;
use crate::peers::{PeerPool, consensus_client};
use crate::rollback_protection::incarnation::{IncarnationHistory, log_owner};
use crate::rollback_protection::log_progress::PeerProgress;
use crate::spec::GroupSpec;
use crate::state_machine_adapter::Raft;
use crate::type_config::Peer;

/// How long one member may take to respond. One that hangs delays the check by no more than this if the others are a
/// majority.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before all members are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Records this start of the replica in its log. Returns once the record is durable; until then no other member may
/// receive anything from the new incarnation.
pub(crate) async fn record_start(
    spec: &GroupSpec,
    log: &LogStore,
    runtime: &Runtime,
) -> Result<Arc<PeerProgress>, Error> {
    let dir = spec.dir.join("log");
    let text = log.user_data().map_err(Error::io("read raft log", &dir))?;
    let nonce = u64::try_from(runtime.random_id() & u128::from(u64::MAX)).expect("64 bits");
    let incarnations = IncarnationHistory::start_next(text.as_deref(), spec, nonce, log.synced_position())
        .map_err(|found| Error::LogOwnerMismatch { path: dir.clone(), found, expected: log_owner(spec) })?;
    log.save_user_data(incarnations.encode(spec)).await.map_err(Error::io("write raft log", &dir))?;
    Ok(PeerProgress::new(spec.replica.0, incarnations, log.clone()))
}

/// Asks the other members until enough of them have responded.
pub(crate) struct StartupHandshake {
    raft: Raft,
    peer_progress: Arc<PeerProgress>,
    peers: Arc<PeerPool>,
    spec: Arc<GroupSpec>,
    runtime: Runtime,
}

impl StartupHandshake {
    pub(crate) fn new(
        raft: &Raft,
        peer_progress: &Arc<PeerProgress>,
        peers: Arc<PeerPool>,
        spec: &Arc<GroupSpec>,
        runtime: &Runtime,
    ) -> Self {
        let (raft, peer_progress) = (raft.clone(), Arc::clone(peer_progress));
        Self { raft, peer_progress, peers, spec: Arc::clone(spec), runtime: runtime.clone() }
    }

    /// Runs the check in a task, until it succeeds, the replica is refused or the group stops.
    pub(crate) fn start(self) {
        self.runtime.clone().spawn(TaskKind::Request, "raft startup check", self.run());
    }

    async fn run(self) {
        loop {
            tokio::select! {
                passed = self.ask_members() => if passed { return self.peer_progress.activate() },
                () = self.runtime.shutdown_begun() => return,
            }
            if self.peer_progress.refusal().is_some() {
                return;
            }
            if self.runtime.sleep_or_shutdown(RETRY_INTERVAL).await {
                return;
            }
        }
    }

    /// Whether a majority of each set of voters that includes this replica has responded, and nothing contradicts the
    /// log.
    async fn ask_members(&self) -> bool {
        // Not from the metrics: they are empty until openraft publishes them for the first time, and then nobody would
        // be asked.
        let read = self.raft.with_raft_state(|state| state.membership_state.effective().membership().clone());
        let Ok(membership) = read.await else { return false };
        let own = self.spec.replica.0;
        let others = membership.nodes().filter(|(replica, _)| **replica != own);
        let asked =
            others.map(|(replica, peer)| async { self.ask_member(*replica, peer).await.ok().map(|()| *replica) });
        let responded: BTreeSet<u64> = future::join_all(asked).await.into_iter().flatten().chain([own]).collect();
        // This log may list members that were replaced since, and never respond. Their successors count instead: a
        // request says as much about this log as a response does.
        let newest = membership.voter_ids().max();
        let successors = self.peer_progress.contacts().into_iter().filter(|replica| Some(*replica) > newest).count();
        let majority = |voters: &BTreeSet<u64>| {
            !voters.contains(&own) || 2 * (voters.intersection(&responded).count() + successors) > voters.len()
        };
        self.peer_progress.refusal().is_none() && membership.get_joint_config().iter().all(majority)
    }

    async fn ask_member(&self, replica: u64, peer: &Peer) -> Result<(), Status> {
        let header = wire::PeerHeader {
            cluster: cluster_to_wire(self.spec.cluster),
            group: self.spec.group.0,
            from_replica: self.spec.replica.0,
            to_replica: replica,
            sender_progress: Some(self.peer_progress.own_progress()),
            receiver_progress: self.peer_progress.recorded(replica),
        };
        let channel = self.peers.channel_to(peer).map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = consensus_client(channel.multiplexed());
        let call = client.report_log_progress(wire::ReportLogProgressRequest { header: Some(header) });
        let response = tokio::time::timeout(MEMBER_TIMEOUT, call).await;
        let response = response.map_err(|_| Status::deadline_exceeded("no response"))?;
        let response = response.inspect_err(|status| self.peer_progress.stop_if_refused(status))?.into_inner();
        self.peer_progress.check_own_log(&response.recorded)?;
        let recorded = self.peer_progress.record(replica, response.progress.as_ref());
        recorded.map_err(|rollback| Status::unavailable(rollback.to_string()))
    }
}
