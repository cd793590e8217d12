//! The identity of a replica and the members of its group.

use std::path::PathBuf;

use granary_types::{ClusterId, NodeId, ReplicaId, ShardId};

/// The identity of one replica of a Raft group, and the directory of its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSpec {
    /// The cluster. Requests and snapshots of other clusters are refused.
    pub cluster: ClusterId,
    /// The group.
    pub group: ShardId,
    /// This replica. The id is valid only with the replica's files: it must never be used again with an empty
    /// directory.
    pub replica: ReplicaId,
    /// Contains `log/` and `snapshots/`.
    pub dir: PathBuf,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The replica.
    pub replica: ReplicaId,
    /// The node that hosts the replica.
    pub node: NodeId,
    /// `host:port` of the node's peer listener.
    pub address: String,
}
