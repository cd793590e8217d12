//! The catalog's entries for nodes, shards and replicas.

use granary_proto::internal::ReplicaInfo;
use granary_types::{NodeId, ReplicaId, ShardId, StreamId};

/// A node that has registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEntry {
    /// Its id, never reused.
    pub id: NodeId,
    /// A random id that is stored on the node's disk: the same disk is the same node.
    pub uuid: u128,
    /// Where the node listens, as `host:port`. The host is a stable name that is resolved again for each connection.
    pub address: String,
    /// The name of the key that has wrapped the node's data key. Empty if the node does not encrypt.
    pub wrapping_key: String,
}

/// A shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardEntry {
    /// Its id.
    pub id: ShardId,
    /// The stream id of its change log.
    pub stream: StreamId,
    /// Its replicas. The first is the preferred leader. While a move switches the voters, both the old and the new
    /// replica are listed.
    pub replicas: Vec<ReplicaEntry>,
}

/// A replica of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ReplicaEntry {
    /// Its id, never reused.
    pub replica: ReplicaId,
    /// The node that hosts it.
    pub node: NodeId,
}

impl From<&ReplicaInfo> for ReplicaEntry {
    fn from(info: &ReplicaInfo) -> Self {
        Self { replica: ReplicaId(info.replica), node: NodeId(info.node) }
    }
}

impl From<&ReplicaEntry> for ReplicaInfo {
    fn from(entry: &ReplicaEntry) -> Self {
        Self { replica: entry.replica.0, node: entry.node.0 }
    }
}
