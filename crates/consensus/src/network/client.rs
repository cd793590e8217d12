//! The client side of Raft's messages between replicas, over the node's shared connections.
//!
//! Each request names the cluster, group and replica that it is addressed to. A peer that does not respond, or does not
//! host the replica, is reported as unreachable. openraft then backs off from it.

mod send_snapshot;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, TryFutureExt};
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal as wire;
use granary_proto::internal::consensus_client::ConsensusClient;
use granary_runtime::Runtime;
use granary_transport::{Channel, Method, methods};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message;
use tonic::{Code, Response, Status};

use crate::Settings;
use crate::capacity::Capacities;
use crate::codec::{Malformed, entry_to_wire, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire};
use crate::network::commit_updates::{LastAppend, coalesce_commit_updates};
use crate::peers::{PeerPool, consensus_client};
use crate::rollback_protection::log_progress::PeerProgress;
use crate::snapshot::{SnapshotFile, SnapshotStore};
use crate::spec::GroupSpec;
use crate::stats::Stats;
use crate::type_config::{LogId, Peer, TypeConfig, Vote};

type AppendRequest = AppendEntriesRequest<TypeConfig>;
type RpcError = RPCError<TypeConfig>;
type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// Creates the clients of one group.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    peers: Arc<PeerPool>,
    runtime: Runtime,
    pub(crate) spec: Arc<GroupSpec>,
    pub(crate) stats: Arc<Stats>,
    peer_progress: Arc<PeerProgress>,
    pub(crate) capacities: Arc<Capacities>,
    append_timeout: Duration,
    snapshot_bytes_per_second: u64,
    snapshots: Arc<SnapshotStore>,
    /// The highest committed index that was sent to followers. No follower has applied more.
    pub(crate) committed_sent: Arc<AtomicU64>,
}

impl Network {
    pub(crate) fn new(
        peers: &Arc<PeerPool>,
        runtime: &Runtime,
        spec: &Arc<GroupSpec>,
        stats: &Arc<Stats>,
        peer_progress: &Arc<PeerProgress>,
        snapshots: &Arc<SnapshotStore>,
        settings: &Settings,
    ) -> Self {
        Self {
            peers: Arc::clone(peers),
            runtime: runtime.clone(),
            spec: Arc::clone(spec),
            stats: Arc::clone(stats),
            peer_progress: Arc::clone(peer_progress),
            capacities: Arc::default(),
            append_timeout: Duration::from_millis(settings.append_timeout_ms),
            snapshot_bytes_per_second: settings.snapshot_bytes_per_second,
            snapshots: Arc::clone(snapshots),
            committed_sent: Arc::default(),
        }
    }

    fn header(&self, to_replica: u64) -> wire::PeerHeader {
        wire::PeerHeader {
            cluster: cluster_to_wire(self.spec.cluster),
            group: self.spec.group.0,
            from_replica: self.spec.replica.0,
            to_replica,
            ..Default::default()
        }
    }

    /// Asks `replica` whether it leads, over a new connection.
    pub(crate) async fn probe_leader(&self, replica: u64, peer: &Peer) -> Result<bool, Status> {
        let channel = self.peers.probe_channel_to(peer, self.runtime.instant());
        let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let message = wire::ProbeLeaderRequest { header: Some(self.header(replica)) };
        Ok(consensus_client(channel.multiplexed()).probe_leader(message).await?.into_inner().is_leader)
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &Peer) -> PeerClient {
        PeerClient {
            peers: Arc::clone(&self.peers),
            peer: node.clone(),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
            snapshots: Arc::clone(&self.snapshots),
            reserved_slots: None,
            header: self.header(target),
            runtime: self.runtime.clone(),
            peer_progress: Arc::clone(&self.peer_progress),
            capacities: Arc::clone(&self.capacities),
            stats: Arc::clone(&self.stats),
            append_timeout: self.append_timeout,
            committed_sent: Arc::clone(&self.committed_sent),
            last_append: Arc::default(),
        }
    }
}

/// A client of one replica.
#[derive(Debug)]
pub(crate) struct PeerClient {
    peers: Arc<PeerPool>,
    peer: Peer,
    snapshot_bytes_per_second: u64,
    snapshots: Arc<SnapshotStore>,
    /// Kept for the next snapshot, if the last one became outdated while it waited for them.
    reserved_slots: Option<send_snapshot::Slots>,
    header: wire::PeerHeader,
    runtime: Runtime,
    peer_progress: Arc<PeerProgress>,
    capacities: Arc<Capacities>,
    stats: Arc<Stats>,
    append_timeout: Duration,
    committed_sent: Arc<AtomicU64>,
    last_append: Arc<Mutex<LastAppend>>,
}

impl PeerClient {
    /// The channel to the peer. An error unless this replica takes part in its group.
    fn channel(&self) -> Result<Channel, RpcError> {
        self.peer_progress.check_active().map_err(|status| rpc_error(&status))?;
        // An invalid address is treated like one where nothing listens.
        self.peers.channel_to(&self.peer).map_err(|error| Unreachable::from_string(error).into())
    }

    /// The client for unary calls.
    fn client(&self) -> Result<ConsensusClient<Channel>, RpcError> {
        Ok(consensus_client(self.channel()?.multiplexed()))
    }

    fn header(&self) -> wire::PeerHeader {
        wire::PeerHeader {
            sender_progress: Some(self.peer_progress.own_progress()),
            receiver_progress: self.peer_progress.recorded(self.header.to_replica),
            ..self.header.clone()
        }
    }

    /// Records the progress in a response. A response is discarded if its sender is not the addressed replica, or no
    /// longer is.
    fn record_progress(&self, progress: Option<&wire::LogProgress>) -> Result<(), RpcError> {
        self.peer_progress.record(self.header.to_replica, progress).map_err(|rollback| {
            tracing::warn!(to = self.header.to_replica, %rollback, "discarding the response of a replica");
            Unreachable::from_string(rollback).into()
        })
    }

    async fn with_timeout<T>(
        &self,
        action: RPCTypes,
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, RpcError> {
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                self.peer_progress.stop_if_refused(&status);
                Err(rpc_error(&status))
            }
            Err(_) => {
                Err(Timeout { action, id: self.header.from_replica, target: self.header.to_replica, timeout }.into())
            }
        }
    }

    async fn call<Q, R>(&self, method: &Method<Q, R>, request: &Q, timeout: Duration) -> Result<R, RpcError>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let channel = self.channel()?;
        let call = channel.call_method(method, request).map_ok(Response::new);
        self.with_timeout(RPCTypes::AppendEntries, timeout, call).await
    }

    /// Asks the peer whether it still votes for this replica, which leads with `vote`.
    pub(crate) async fn verify_leader(&self, vote: &Vote, timeout: Duration) -> Result<bool, RpcError> {
        let message = wire::VerifyLeaderRequest { header: Some(self.header()), vote: Some(vote_to_wire(vote)) };
        let response = self.call(&methods::VERIFY_LEADER, &message, timeout).await?;
        self.record_progress(response.progress.as_ref())?;
        Ok(response.confirmed)
    }

    fn vote_request(&self, request: &VoteRequest<TypeConfig>) -> wire::RaftVoteRequest {
        wire::RaftVoteRequest {
            header: Some(self.header()),
            vote: Some(vote_to_wire(&request.vote)),
            last: request.last_log_id.as_ref().map(log_id_to_wire),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        // A heartbeat may take until the next one is due. Entries have to be sent, synced and confirmed, which takes
        // longer.
        let timeout =
            if request.entries.is_empty() { option.hard_ttl() } else { option.hard_ttl().max(self.append_timeout) };
        if !request.entries.is_empty() {
            self.stats.append_requests.add(1);
            self.stats.append_entries.add(request.entries.len() as u64);
        }
        self.committed_sent.fetch_max(request.leader_commit.map_or(0, |id| id.index), Ordering::SeqCst);
        let heartbeat = request.entries.is_empty();
        self.stats.raft_heartbeats.add(heartbeat.into());
        let peer_progress = if heartbeat { self.peer_progress.gossip_for(self.header.to_replica) } else { Vec::new() };
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let message = wire::RaftAppendRequest {
            header: Some(self.header()),
            peer_progress,
            vote: Some(vote_to_wire(&request.vote)),
            previous: request.prev_log_id.as_ref().map(log_id_to_wire),
            committed: request.leader_commit.as_ref().map(log_id_to_wire),
            entries: request.entries.into_iter().map(entry_to_wire).collect(),
        };
        let response = self.call(&methods::APPEND_ENTRIES, &message, timeout).await?;
        self.record_progress(response.progress.as_ref())?;
        self.capacities.record(self.header.to_replica, response.capacity_bytes, response.load);
        let serves_reads = response.serves_reads;
        let result = append_response_from_wire(response, previous, last).map_err(malformed)?;
        if !heartbeat {
            *self.last_append.lock() = LastAppend { matched: result.as_ref().ok().copied().flatten(), serves_reads };
        }
        Ok(result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        let requests = coalesce_commit_updates(self.runtime.clone(), Arc::clone(&self.last_append), input);
        stream_append_sequential(self, requests, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let message = self.vote_request(&request);
        let mut client = self.client()?;
        let response = self.with_timeout(RPCTypes::Vote, option.soft_ttl(), client.vote(message)).await?;
        self.record_progress(response.progress.as_ref())?;
        vote_response_from_wire(response).map_err(malformed)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let message = self.vote_request(&request);
        let mut client = self.client()?;
        let response = self.with_timeout(RPCTypes::Vote, option.soft_ttl(), client.pre_vote(message)).await?;
        self.record_progress(response.progress.as_ref())?;
        vote_response_from_wire(response).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let transfer = self.send_snapshot(&vote, snapshot.snapshot, option.soft_ttl());
        let response = tokio::select! {
            response = transfer => response?,
            closed = cancel => return Err(closed.into()),
        };
        self.record_progress(response.progress.as_ref())?;
        self.stats.snapshots_sent.add(1);
        let vote = vote_from_wire(response.vote).map_err(malformed)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let message = wire::RaftTransferRequest {
            header: Some(self.header()),
            from: Some(vote_to_wire(request.from_leader())),
            to_replica: *request.to_node_id(),
            last: request.last_log_id().map(log_id_to_wire),
        };
        let mut client = self.client()?;
        let response =
            self.with_timeout(RPCTypes::TransferLeader, option.soft_ttl(), client.transfer_leader(message)).await?;
        transfer_response_from_wire(response).map_err(malformed)
    }
}

fn malformed(error: Malformed) -> RpcError {
    NetworkError::new(&error).into()
}

/// Converts a refusal for openraft, which backs off after `Unreachable` and retries at once after `Network`.
fn rpc_error(status: &Status) -> RpcError {
    match status.code() {
        Code::Unavailable | Code::NotFound | Code::FailedPrecondition | Code::Unimplemented | Code::Internal => {
            Unreachable::from_string(status).into()
        }
        _ => NetworkError::from_string(status).into(),
    }
}

/// `previous` and `last` are those of the request.
fn append_response_from_wire(
    response: wire::RaftAppendResponse,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> Result<AppendResult<TypeConfig>, Malformed> {
    use wire::raft_append_response::Outcome;
    Ok(match response.outcome.ok_or(Malformed("append response"))? {
        Outcome::Success(_) => Ok(last),
        Outcome::Partial(partial) => Ok(partial.upto.map(log_id_from_wire)),
        Outcome::Conflict(_) => {
            Err(AppendError::Conflict { log_id: previous.ok_or(Malformed("conflict"))?, hint: None })
        }
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(Some(vote))?)),
    })
}

fn vote_response_from_wire(response: wire::RaftVoteResponse) -> Result<VoteResponse<TypeConfig>, Malformed> {
    let vote = vote_from_wire(response.vote)?;
    Ok(VoteResponse::new(vote, response.last.map(log_id_from_wire), response.granted))
}

fn transfer_response_from_wire(
    response: wire::RaftTransferResponse,
) -> Result<TransferLeaderResponse<TypeConfig>, Malformed> {
    use wire::raft_transfer_response::Outcome;
    Ok(match response.outcome.ok_or(Malformed("transfer response"))? {
        Outcome::Accepted(_) => Ok(()),
        Outcome::VoteChanged(votes) => Err(TransferLeaderError::VoteChanged {
            expected: vote_from_wire(votes.expected)?,
            actual: vote_from_wire(votes.actual)?,
        }),
        Outcome::NotFlushed(logs) => Err(TransferLeaderError::LogNotFlushed {
            expected: logs.expected.map(log_id_from_wire),
            actual: logs.actual.map(log_id_from_wire),
        }),
    })
}
