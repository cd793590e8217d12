//! The gRPC services of the peer port, which routers, nodes and compactors of the cluster call.

mod admin;
pub(crate) mod authorization;
pub(crate) mod backup;
pub mod change_log;
pub(crate) mod erasure;
pub mod meta;
mod node_health;
mod process_reports;
pub mod replica;
pub mod shard;
pub(crate) mod views;
mod warehouse_reports;

use std::time::Duration;

use granary_consensus::PeerPool;
use granary_proto::convert::status_of;
use granary_proto::internal::{self, read_index_response, shard_client::ShardClient};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use tonic::Status;

use crate::replica::error::ReplicaError;
use crate::replica::registry::Replicas;

/// How long a follower waits for its leader's read index. A round takes milliseconds, but a hung leader may never
/// answer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The response of a replica that does not lead.
fn not_leader(leader: Option<NodeId>) -> internal::NotLeader {
    internal::NotLeader { leader_node: leader.map_or(0, |node| node.0) }
}

/// The status for a shard without a running replica on this node, with the reason if it is known.
fn no_replica(replicas: &Replicas, shard: ShardId) -> Status {
    let why = replicas.note(shard).unwrap_or_else(|| "it has no replica here".to_owned());
    status_of(&Error::new(ErrorKind::Unavailable, format!("shard {shard} is not available on this node: {why}")))
}

/// Asks a store on a blocking thread, so that no thread which serves reads waits for apply (ADR 20).
async fn ask_store<T: Send + 'static>(
    runtime: &Runtime,
    ask: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    runtime.blocking(ask).await.map_err(|error| Status::internal(error.to_string()))
}

/// Requests the read index of the shard's leader on another node.
async fn read_index_at(peers: &PeerPool, address: &str, shard: ShardId) -> Result<u64, ReplicaError> {
    let unavailable = |message: String| ReplicaError::Failed(Error::new(ErrorKind::Unavailable, message));
    let channel = peers.channel(address).map_err(|error| unavailable(error.to_string()))?;
    let mut request = tonic::Request::new(internal::ReadIndexRequest { shard: shard.0 });
    request.set_timeout(LEADER_TIMEOUT);
    let response =
        ShardClient::new(channel).read_index(request).await.map_err(|status| unavailable(status.to_string()))?;
    match response.into_inner().result {
        Some(read_index_response::Result::ReadIndex(index)) => Ok(index),
        Some(read_index_response::Result::NotLeader(other)) => {
            Err(ReplicaError::NotLeader((other.leader_node != 0).then_some(NodeId(other.leader_node))))
        }
        None => Err(unavailable("the leader returned no read index".to_owned())),
    }
}
