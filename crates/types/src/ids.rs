//! Identifiers. Each has a type of its own, so that the compiler detects when two are confused.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

/// A cluster. Random, chosen when the cluster is initialised. Part of every request between peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClusterId(pub u128);

/// 32 hexadecimal digits.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl std::str::FromStr for ClusterId {
    type Err = std::num::ParseIntError;

    fn from_str(digits: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(digits, 16).map(Self)
    }
}

id!(
    /// A node (a process with a disk). Assigned by the meta group, starting at 1, and never reused.
    NodeId(u64)
);
id!(
    /// A replica of one shard or of the meta group: openraft's node id. It is never reused, not even by the same node
    /// after it lost its disk.
    ReplicaId(u64)
);
id!(
    /// A shard: a Raft group and the slots it owns. 0 is the meta group, which owns none.
    ShardId(u32)
);
id!(
    /// A hash bucket of record identifiers, `0..SLOT_COUNT`: the unit that moves between shards.
    Slot(u16)
);
id!(
    /// The version of one slot's placement. Every committed move of the slot increases it.
    Epoch(u64)
);
id!(
    /// A feature group. If a group is deleted and created again with the same name, it has a new id.
    FeatureGroupId(u32)
);
id!(
    /// The index of a feature in its group, starting at 0. It never changes and is never reused.
    FeatureOrdinal(u16)
);
id!(
    /// The version of a feature group's list of features, starting at 1. Adding features increases it.
    SchemaVersion(u32)
);
id!(
    /// A write. Chosen by the client, or once by the router, and the same on every retry. A client's id counts only
    /// within its feature group, record and principal.
    WriteId(u128)
);

impl ShardId {
    /// The meta group's id among the Raft groups.
    pub const META: Self = Self(0);
}

/// A change log. Sequence numbers never restart in one stream (CL-2), so a shard that has permanently lost its state
/// gets a new incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The cluster that wrote the stream.
    pub cluster: ClusterId,
    /// The shard that wrote the stream.
    pub shard: ShardId,
    /// Starts at 1 and increases when the shard's sequence numbers have to restart.
    pub incarnation: u32,
}

impl fmt::Display for StreamId {
    /// `<cluster, 32 hex digits>-<shard>-<incarnation>`. This is the application id in commits of Delta tables.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.cluster, self.shard, self.incarnation)
    }
}

/// A position in a change log (CL-2). Sequence numbers are dense and start at 1; 0 means "before the first event".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamPosition {
    /// The stream.
    pub stream: StreamId,
    /// The event's sequence number.
    pub sequence: u64,
}
