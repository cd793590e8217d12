//! The part of the catalog that changes a cluster: its version, draining nodes, and moves of replicas (ADR 24).

use std::collections::{BTreeMap, BTreeSet};

use granary_proto::internal::{self, ClusterMembership, MoveReason};
use granary_types::{NodeId, ReplicaId, ShardId};

use crate::ReplicaEntry;

/// The highest cluster version that this build supports. Every change of a format, and every new kind of log entry,
/// raises it, and may be written only once [`Membership::check_version`] allows that.
///
/// A cluster has version 0 while it is being created. The first release has version 12.
pub const CLUSTER_VERSION: u32 = 13;
/// From this version on, a cluster without policies permits nothing, and the catalog knows closed histories.
pub const DENY_BY_DEFAULT_VERSION: u32 = 13;
/// From this version on, Raft groups can grow, and nodes relay calls.
pub const GROWTH_AND_RELAY_VERSION: u32 = 13;
/// From this version on, only groups with a horizon take event times far ahead.
pub const HORIZON_VERSION: u32 = 13;
/// From this version on, shards take patches.
pub const PATCH_VERSION: u32 = 13;

/// The changes of a cluster that are requested or in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// The version that all nodes support. It never goes back.
    pub cluster_version: u32,
    /// Whether automatic moves are stopped.
    pub is_paused: bool,
    /// The nodes that should lose all their replicas.
    pub draining: BTreeSet<NodeId>,
    /// The moves in progress, at most one for each group.
    pub moves: BTreeMap<ShardId, ReplicaMove>,
    /// Empty while the cluster is being created.
    pub(crate) meta_replicas: Vec<ReplicaEntry>,
    /// The groups whose voters are no longer those that they were created with.
    pub(crate) changed_groups: BTreeSet<ShardId>,
}

/// The replacement of one replica of a group by a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaMove {
    /// Never reused. It is also the id of the new replica.
    pub id: u64,
    /// The old replica; `None` if the group grows.
    pub from: Option<ReplicaEntry>,
    /// The node of the new replica; `None` if the meta group shrinks.
    pub to_node: Option<NodeId>,
    /// Why it moves.
    pub reason: MoveReason,
    /// Whether the group may switch its voters. Until then the new replica is a learner, and the move can be cancelled.
    pub is_promoted: bool,
}

impl ReplicaMove {
    /// The new replica.
    pub fn to(&self) -> Option<ReplicaEntry> {
        self.to_node.map(|node| ReplicaEntry { replica: ReplicaId(self.id), node })
    }
}

/// The replicas of a shard or of the meta group.
#[derive(Debug, Clone, Copy)]
pub struct RaftGroup<'a> {
    /// The shard, or [`ShardId::META`].
    pub id: ShardId,
    /// The replicas that may be voters. The first is the preferred leader.
    pub replicas: &'a [ReplicaEntry],
    /// The move in progress.
    pub moving: Option<&'a ReplicaMove>,
    /// Whether `replicas` are those that the group was created with.
    pub has_first_voters: bool,
}

impl RaftGroup<'_> {
    /// The new replica of a move that is not promoted yet.
    pub fn learner(self) -> Option<ReplicaEntry> {
        self.moving.filter(|moving| !moving.is_promoted)?.to()
    }

    /// All replicas, the learner included.
    pub fn members(self) -> impl Iterator<Item = ReplicaEntry> {
        self.replicas.iter().copied().chain(self.learner())
    }

    /// The voters before the move in progress.
    pub fn old_voters(self) -> impl Iterator<Item = ReplicaEntry> {
        self.members().filter(move |member| self.moving.and_then(ReplicaMove::to) != Some(*member))
    }

    /// The voters after the move in progress.
    pub fn new_voters(self) -> impl Iterator<Item = ReplicaEntry> {
        self.members().filter(move |member| self.moving.is_none_or(|moving| moving.from != Some(*member)))
    }

    /// The replica that `node` should run. If a damaged replica is replaced on its own node, this is the new one.
    pub fn replica_on(self, node: NodeId) -> Option<ReplicaId> {
        self.members().filter(|member| member.node == node).map(|member| member.replica).max()
    }
}

impl Membership {
    /// Whether all founding nodes have been up at once, which gives the cluster its first version.
    pub fn is_formed(&self) -> bool {
        self.cluster_version > 0
    }

    /// Refuses `subject`, a noun in the plural, until the cluster [is formed](Self::is_formed).
    ///
    /// # Errors
    /// `Unavailable`.
    pub fn check_formed(&self, subject: &str) -> Result<(), granary_types::Error> {
        self.check_version(1, subject)
    }

    /// Refuses `subject`, a noun in the plural, until the cluster version is at least `needed`.
    ///
    /// # Errors
    /// `Unavailable`.
    pub fn check_version(&self, needed: u32, subject: &str) -> Result<(), granary_types::Error> {
        if self.cluster_version >= needed {
            return Ok(());
        }
        let message = match self.cluster_version {
            0 => format!("the cluster is still being created, and {subject} must wait until all its nodes are up"),
            _ => format!("{subject} need a newer cluster version: upgrade all nodes, and resume paused moves"),
        };
        Err(granary_types::Error::new(granary_types::ErrorKind::Unavailable, message))
    }

    pub(crate) fn group<'a>(&'a self, id: ShardId, replicas: &'a [ReplicaEntry]) -> RaftGroup<'a> {
        RaftGroup { id, replicas, moving: self.moves.get(&id), has_first_voters: !self.changed_groups.contains(&id) }
    }

    pub(crate) fn to_wire(&self) -> Option<ClusterMembership> {
        let move_to_wire = |(shard, moving): (&ShardId, &ReplicaMove)| internal::ReplicaMove {
            id: moving.id,
            shard: shard.0,
            from: moving.from.as_ref().map(Into::into),
            to_node: moving.to_node.map_or(0, |node| node.0),
            reason: moving.reason.into(),
            promoted: moving.is_promoted,
        };
        self.is_formed().then(|| ClusterMembership {
            cluster_version: self.cluster_version,
            paused: self.is_paused,
            draining_nodes: self.draining.iter().map(|node| node.0).collect(),
            meta_replicas: self.meta_replicas.iter().map(Into::into).collect(),
            moves: self.moves.iter().map(move_to_wire).collect(),
            changed_groups: self.changed_groups.iter().map(|shard| shard.0).collect(),
        })
    }

    pub(crate) fn from_wire(wire: &ClusterMembership) -> Self {
        let move_from_wire = |wire: &internal::ReplicaMove| {
            let from = wire.from.as_ref().map(Into::into);
            let to_node = (wire.to_node != 0).then_some(NodeId(wire.to_node));
            let moving = ReplicaMove { id: wire.id, from, to_node, reason: wire.reason(), is_promoted: wire.promoted };
            (ShardId(wire.shard), moving)
        };
        Self {
            cluster_version: wire.cluster_version,
            is_paused: wire.paused,
            draining: wire.draining_nodes.iter().copied().map(NodeId).collect(),
            moves: wire.moves.iter().map(move_from_wire).collect(),
            meta_replicas: wire.meta_replicas.iter().map(Into::into).collect(),
            changed_groups: wire.changed_groups.iter().copied().map(ShardId).collect(),
        }
    }
}
