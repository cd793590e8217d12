//! The destinations of reads.

use granary_types::{NodeId, ShardId};

/// Where a read is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Destination {
    /// A node that is expected to answer for all shards of the read.
    Node(NodeId),
    /// The replicas of one shard, one after the other.
    Shard(ShardId),
}
