//! The server side of Raft's messages between replicas. It passes each request to the group that it is addressed to,
//! and refuses requests for other clusters, groups and replicas.

mod heartbeats;

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::cluster_from_wire;
use granary_proto::internal as wire;
use granary_proto::internal::consensus_server::{Consensus, ConsensusServer};
use granary_runtime::with_deferred_wakes;
use granary_transport::{Services, methods};
use granary_types::ShardId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use parking_lot::{RwLock, RwLockReadGuard};
use tonic::{Request, Response, Status, Streaming};

use crate::codec::{Malformed, entry_from_wire, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire};
use crate::group::Group;
use crate::snapshot::FileId;
use crate::snapshot::export::Export;
use crate::snapshot::transfer;
use crate::type_config::{LogId, TypeConfig};

/// Serves the groups of one node. Cheap to clone; clones share the groups.
#[derive(Debug, Clone, Default)]
pub struct ConsensusService {
    groups: Arc<RwLock<BTreeMap<ShardId, Group>>>,
}

impl ConsensusService {
    /// A service without groups.
    pub fn new() -> Self {
        Self::default()
    }

    /// Accepts requests to the group. Replaces a group that was registered under the same id.
    pub fn register(&self, group: Group) {
        self.groups.write().insert(group.spec().group, group);
    }

    /// Refuses requests to the group from now on.
    pub fn unregister(&self, group: ShardId) {
        if let Some(group) = self.groups.write().remove(&group) {
            group.set_raft_timers(true);
        }
    }

    fn groups(&self) -> RwLockReadGuard<'_, BTreeMap<ShardId, Group>> {
        self.groups.read()
    }

    /// The gRPC service, with the message size limits of internal requests.
    fn into_server(self) -> ConsensusServer<Self> {
        ConsensusServer::new(self).max_decoding_message_size(MESSAGE_LEN_MAX).max_encoding_message_size(MESSAGE_LEN_MAX)
    }

    /// Adds this service, whose most frequent calls then need no task each.
    pub fn add_to(self, services: Services) -> Services {
        let (appending, verifying) = (self.clone(), self.clone());
        let append = move |request| {
            let service = appending.clone();
            with_deferred_wakes(async move { service.append(request).await })
        };
        // Raft's messages name their cluster themselves.
        services.with(self.into_server()).with_method(&methods::APPEND_ENTRIES, None, append).with_method(
            &methods::VERIFY_LEADER,
            None,
            move |request| ready(verifying.verify(request)),
        )
    }

    async fn append(&self, request: wire::RaftAppendRequest) -> Result<wire::RaftAppendResponse, Status> {
        let group = self.route(request.header.as_ref())?;
        group.last_heartbeat().record(group.runtime().instant());
        group.peer_progress().record_gossip(&request.peer_progress);
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: vote_from_wire(request.vote).map_err(malformed)?,
            prev_log_id: request.previous.map(log_id_from_wire),
            leader_commit: request.committed.map(log_id_from_wire),
            entries: request.entries.into_iter().map(entry_from_wire).collect::<Result<_, _>>().map_err(malformed)?,
        };
        let last = request.last_log_id();
        let response = group.raft().append_entries(request).await.map_err(stopped)?;
        let progress = Some(group.peer_progress().own_progress());
        let (capacity_bytes, serves_reads) = (group.capacities().own(), group.serves_reads());
        Ok(wire::RaftAppendResponse {
            progress,
            capacity_bytes,
            serves_reads,
            load: Some(group.load()),
            ..append_response_to_wire(&response, last)
        })
    }

    fn verify(&self, request: wire::VerifyLeaderRequest) -> Result<wire::VerifyLeaderResponse, Status> {
        let group = self.route(request.header.as_ref())?;
        let vote = vote_from_wire(request.vote).map_err(malformed)?;
        let confirmed = group.vote().is_some_and(|given| given.leader_id == vote.leader_id);
        Ok(wire::VerifyLeaderResponse { confirmed, progress: Some(group.peer_progress().own_progress()) })
    }

    /// The group that the request is addressed to, after all checks: the cluster, the group and the replica match, and
    /// the replica takes part in its group.
    fn route(&self, header: Option<&wire::PeerHeader>) -> Result<Group, Status> {
        let (group, header) = self.find(header)?;
        group.peer_progress().check_request(header)?;
        group.peer_progress().check_active()?;
        Ok(group)
    }

    fn find<'h>(&self, header: Option<&'h wire::PeerHeader>) -> Result<(Group, &'h wire::PeerHeader), Status> {
        let header = header.ok_or_else(|| Status::invalid_argument("header is missing"))?;
        let cluster =
            cluster_from_wire(&header.cluster).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let group = self.groups.read().get(&ShardId(header.group)).cloned();
        let group =
            group.ok_or_else(|| Status::not_found(format!("node does not host the group: group={}", header.group)))?;
        if cluster != group.spec().cluster {
            return Err(Status::failed_precondition(format!(
                "request is for another cluster: cluster={:032x}",
                cluster.0
            )));
        }
        let replica = group.spec().replica.0;
        if header.to_replica != replica || header.from_replica == replica {
            return Err(Status::failed_precondition(format!(
                "request is for another replica: from={} to={} hosted={replica}",
                header.from_replica, header.to_replica
            )));
        }
        Ok((group, header))
    }
}

#[tonic::async_trait]
impl Consensus for ConsensusService {
    async fn append_entries(
        &self,
        request: Request<wire::RaftAppendRequest>,
    ) -> Result<Response<wire::RaftAppendResponse>, Status> {
        self.append(request.into_inner()).await.map(Response::new)
    }

    async fn coalesced_heartbeat(
        &self,
        request: Request<wire::CoalescedHeartbeatRequest>,
    ) -> Result<Response<wire::CoalescedHeartbeatResponse>, Status> {
        let (request, groups) = (request.into_inner(), self.groups());
        let cluster = cluster_from_wire(&request.cluster).ok();
        let acks = request.groups.iter().map(|heartbeat| {
            let group = groups.get(&ShardId(heartbeat.group)).filter(|group| Some(group.spec().cluster) == cluster);
            group.map(|group| group.receive_heartbeat(heartbeat)).unwrap_or_default()
        });
        Ok(Response::new(wire::CoalescedHeartbeatResponse { groups: acks.collect() }))
    }

    async fn vote(&self, request: Request<wire::RaftVoteRequest>) -> Result<Response<wire::RaftVoteResponse>, Status> {
        let request = request.into_inner();
        let group = self.route(request.header.as_ref())?;
        let response = group.raft().vote(vote_request(&group, &request)?).await.map_err(stopped)?;
        let progress = Some(group.peer_progress().own_progress());
        Ok(Response::new(wire::RaftVoteResponse { progress, ..vote_response_to_wire(&response) }))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::RaftVoteRequest>,
    ) -> Result<Response<wire::RaftVoteResponse>, Status> {
        let request = request.into_inner();
        let group = self.route(request.header.as_ref())?;
        let mut response = group.raft().pre_vote(vote_request(&group, &request)?).await.map_err(stopped)?;
        response.vote_granted &= !group.has_working_leader();
        let progress = Some(group.peer_progress().own_progress());
        Ok(Response::new(wire::RaftVoteResponse { progress, ..vote_response_to_wire(&response) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::RaftTransferRequest>,
    ) -> Result<Response<wire::RaftTransferResponse>, Status> {
        let request = request.into_inner();
        let group = self.route(request.header.as_ref())?;
        let from = vote_from_wire(request.from).map_err(malformed)?;
        group.last_heartbeat().end_lease();
        let last = request.last.map(log_id_from_wire);
        let transfer = TransferLeaderRequest::<TypeConfig>::new(from, request.to_replica, last);
        let response = group.raft().handle_transfer_leader(transfer).await.map_err(stopped)?;
        Ok(Response::new(transfer_response_to_wire(&response)))
    }

    async fn verify_leader(
        &self,
        request: Request<wire::VerifyLeaderRequest>,
    ) -> Result<Response<wire::VerifyLeaderResponse>, Status> {
        self.verify(request.into_inner()).map(Response::new)
    }

    async fn probe_leader(
        &self,
        request: Request<wire::ProbeLeaderRequest>,
    ) -> Result<Response<wire::ProbeLeaderResponse>, Status> {
        let (group, _) = self.find(request.get_ref().header.as_ref())?;
        Ok(Response::new(wire::ProbeLeaderResponse { is_leader: group.is_elected() }))
    }

    type FetchSnapshotStream = Pin<Box<dyn Stream<Item = Result<wire::SnapshotChunk, Status>> + Send>>;

    async fn fetch_snapshot(
        &self,
        request: Request<wire::FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let request = request.into_inner();
        let group = self.route(request.header.as_ref())?;
        let failed = |error: std::io::Error| Status::internal(format!("export snapshot: {error}"));
        let (slot, snapshots) = (group.peers().export_slot().await, group.snapshots());
        let partial = FileId { len: request.total_bytes, checksum: request.checksum };
        // The caller may have purged its log beyond an earlier snapshot.
        if !snapshots.newest().is_some_and(|it| it.index() >= group.applied_index() || it.id().ok() == Some(partial)) {
            group.trigger_snapshot().await.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let newest = snapshots.newest().ok_or_else(|| Status::not_found("no snapshot was taken yet"))?;
        let export = Export::new(snapshots, newest).map_err(failed)?;
        let offset = if export.id == partial { request.offset } else { 0 };
        let first = wire::SnapshotChunk { header: request.header, offset, ..Default::default() };
        Ok(Response::new(Box::pin(export.chunks(first, slot, group.runtime()).map_err(failed))))
    }

    async fn snapshot_progress(
        &self,
        request: Request<wire::SnapshotProgressRequest>,
    ) -> Result<Response<wire::SnapshotProgressResponse>, Status> {
        let request = request.into_inner();
        let group = self.route(request.header.as_ref())?;
        let id = FileId { len: request.total_bytes, checksum: request.checksum };
        let offset = group.snapshots().partial().filter(|(partial, _)| *partial == id).map_or(0, |(_, here)| here);
        Ok(Response::new(wire::SnapshotProgressResponse { offset }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotResponse>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.ok_or_else(|| Status::invalid_argument("snapshot is empty"))?;
        let group = self.route(first.header.as_ref())?;
        let vote = vote_from_wire(first.vote).map_err(malformed)?;
        let slot = group.snapshot_receive_slot().try_acquire();
        let _slot = slot.map_err(|_| Status::resource_exhausted("another snapshot is being received"))?;
        let received = transfer::receive(group.snapshots(), group.stats(), group.runtime(), first, chunks).await?;
        let snapshot = Snapshot { meta: received.meta().clone(), snapshot: received };
        let response = group.raft().install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        let progress = Some(group.peer_progress().own_progress());
        Ok(Response::new(wire::SnapshotResponse { vote: Some(vote_to_wire(&response.vote)), progress }))
    }

    async fn report_log_progress(
        &self,
        request: Request<wire::ReportLogProgressRequest>,
    ) -> Result<Response<wire::ReportLogProgressResponse>, Status> {
        let request = request.into_inner();
        let (group, header) = self.find(request.header.as_ref())?;
        // Read before the new incarnation of the sender is recorded.
        let recorded = group.peer_progress().recorded(header.from_replica);
        group.peer_progress().check_request(header)?;
        Ok(Response::new(wire::ReportLogProgressResponse {
            recorded,
            progress: Some(group.peer_progress().own_progress()),
        }))
    }
}

fn malformed(error: Malformed) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("group is stopped: {error}"))
}

fn vote_request(group: &Group, request: &wire::RaftVoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
    Ok(VoteRequest {
        vote: vote_from_wire(request.vote).map_err(malformed)?,
        last_log_id: request.last.map(log_id_from_wire),
        // Any transfer ends the lease of the present leader, on which no read depends.
        leadership_transfer_from: group.vote().filter(|_| request.leadership_transfer),
    })
}

fn vote_response_to_wire(response: &VoteResponse<TypeConfig>) -> wire::RaftVoteResponse {
    wire::RaftVoteResponse {
        vote: Some(vote_to_wire(&response.vote)),
        last: response.last_log_id.as_ref().map(log_id_to_wire),
        granted: response.vote_granted,
        progress: None,
    }
}

/// `last` is the last entry of the request.
fn append_response_to_wire(response: &AppendResult<TypeConfig>, last: Option<LogId>) -> wire::RaftAppendResponse {
    use wire::raft_append_response::Outcome;
    let outcome = match response {
        Ok(upto) if *upto == last => Outcome::Success(true),
        Ok(upto) => Outcome::Partial(wire::PartialSuccess { upto: upto.as_ref().map(log_id_to_wire) }),
        Err(AppendError::Conflict { .. }) => Outcome::Conflict(true),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_wire(vote)),
    };
    wire::RaftAppendResponse { outcome: Some(outcome), ..Default::default() }
}

fn transfer_response_to_wire(response: &TransferLeaderResponse<TypeConfig>) -> wire::RaftTransferResponse {
    use wire::raft_transfer_response::Outcome;
    let outcome = match response {
        Ok(()) => Outcome::Accepted(true),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            let (expected, actual) = (Some(vote_to_wire(expected)), Some(vote_to_wire(actual)));
            Outcome::VoteChanged(wire::TransferVoteChanged { expected, actual })
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            let (expected, actual) = (expected.as_ref().map(log_id_to_wire), actual.as_ref().map(log_id_to_wire));
            Outcome::NotFlushed(wire::TransferNotFlushed { expected, actual })
        }
    };
    wire::RaftTransferResponse { outcome: Some(outcome) }
}
