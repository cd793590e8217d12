//! The rebalancer: proposes which replica to move to which node next, and which replica should lead.
//!
//! It is greedy. Each move removes a replica from a lost or draining node, adds a missing one, spreads a group over more zones, or lowers
//! the difference between two nodes, and never undoes a more important one of these. So every plan ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use granary_types::{NodeId, ShardId};

/// A node gives a replica or a leader to one that has at least this many fewer. With 1 they would move back and forth.
const IMBALANCE_MIN: usize = 2;
/// Lost nodes alone do not shrink the meta group below this.
const META_REPLICAS_MIN: usize = 3;

/// The nodes of a cluster and the replicas on them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layout {
    /// The nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The shards and the meta group.
    pub groups: BTreeMap<ShardId, Group>,
    /// A group with fewer replicas grows.
    pub wanted_replicas: usize,
}

/// A node of a [`Layout`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// Its failure domain. A node with an empty one shares it with no other node.
    pub zone: String,
    /// Whether it responds.
    pub is_up: bool,
    /// Whether it should lose all its replicas.
    pub is_draining: bool,
    /// Whether it is not expected back.
    pub is_lost: bool,
    /// Whether a move to it has failed lately. It then only gets replicas that must move and have no other place.
    pub is_avoided: bool,
}

/// A Raft group of a [`Layout`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// The replicas as they will be after a move in progress. The first is the preferred leader.
    pub replicas: Vec<(NodeId, Health)>,
    /// Whether a move is in progress. A group has one at a time.
    pub is_moving: bool,
}

/// The health of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// It follows its leader, or leads.
    Healthy,
    /// It is down, starts or is behind, and may recover.
    Unavailable,
    /// It must be replaced.
    Lost,
}

/// Why a replica is moved, the most urgent reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The replica is lost.
    Repair,
    /// Its node is draining.
    Drain,
    /// The group has too few replicas.
    Grow,
    /// It shares its zone with another replica of the group.
    Zones,
    /// Its node has more replicas than another one.
    Balance,
}

/// A proposed move of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedMove {
    /// The group.
    pub shard: ShardId,
    /// The node of the old replica; `None` if the group grows.
    pub from: Option<NodeId>,
    /// The node of the new replica, which is `from` if a damaged replica has no better place. `None` if the meta group
    /// has more replicas than nodes will be left.
    pub to: Option<NodeId>,
    /// The reason.
    pub reason: Reason,
}

/// A number for each node.
struct Counts(BTreeMap<NodeId, usize>);

impl Counts {
    fn of(nodes: impl Iterator<Item = NodeId>) -> Self {
        let mut counts = BTreeMap::new();
        nodes.for_each(|node| *counts.entry(node).or_default() += 1);
        Self(counts)
    }

    fn get(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }

    fn excess(&self, from: NodeId, to: NodeId) -> usize {
        self.get(from).saturating_sub(self.get(to))
    }
}

impl Group {
    fn healthy(&self) -> usize {
        self.replicas.iter().filter(|(_, health)| *health == Health::Healthy).count()
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().map(|(node, _)| *node)
    }

    fn is_on(&self, node: NodeId) -> bool {
        self.nodes().any(|host| host == node)
    }
}

impl Layout {
    /// The most urgent move. Among repairs it is that of the group with the fewest healthy replicas. Takes time in
    /// proportion to replicas times nodes.
    pub fn next_move(&self) -> Option<PlannedMove> {
        let counts = Counts::of(self.shards().flat_map(|(_, group)| group.nodes()));
        // A group without a majority cannot change its members.
        let movable = self.groups.iter().filter(|(_, it)| !it.is_moving && 2 * it.healthy() > it.replicas.len());
        let moves = movable.flat_map(|(shard, group)| {
            let of_replicas =
                group.replicas.iter().filter_map(|replica| self.move_of(*shard, group, *replica, &counts));
            of_replicas.chain(self.growth_of(*shard, group, &counts)).map(|planned| {
                let gain = planned.from.zip(planned.to).map_or(0, |(from, to)| counts.excess(from, to));
                ((planned.reason, group.healthy(), planned.shard != ShardId::META, Reverse(gain)), planned)
            })
        });
        moves.min_by_key(|(urgency, _)| *urgency).map(|(_, planned)| planned)
    }

    /// All moves that follow those in progress if nothing else happens. Each is applied to this layout.
    pub fn plan(&mut self) -> impl Iterator<Item = PlannedMove> {
        self.groups.values_mut().for_each(|group| group.is_moving = false);
        std::iter::from_fn(|| self.next_move().inspect(|planned| self.apply(planned.shard, planned.from, planned.to)))
    }

    /// Replaces the replica of a group on `from` by a healthy one on `to`.
    pub fn apply(&mut self, shard: ShardId, from: Option<NodeId>, to: Option<NodeId>) {
        let Some(group) = self.groups.get_mut(&shard) else { return };
        let new = to.map(|to| (to, Health::Healthy));
        let position = group.nodes().position(|node| Some(node) == from);
        match position {
            Some(position) => drop(group.replicas.splice(position..=position, new)),
            None => group.replicas.extend(new.filter(|_| from.is_none())),
        }
    }

    /// A shard that should get another preferred leader, and that leader's node. Draining nodes lose their leaders at
    /// once. Otherwise leaders are balanced only while no replica moves.
    pub fn next_preferred_leader(&self) -> Option<(ShardId, NodeId)> {
        let counts = Counts::of(self.shards().filter_map(|(_, group)| group.nodes().next()));
        let is_settled = self.groups.values().all(|group| !group.is_moving);
        let changes = self.shards().filter(|(_, group)| !group.is_moving).filter_map(|(shard, group)| {
            let ((from, _), others) = group.replicas.split_first()?;
            let able = others.iter().filter(|(node, health)| *health == Health::Healthy && !self.is_draining(*node));
            let to = able.map(|(node, _)| *node).min_by_key(|node| counts.get(*node))?;
            let gain = counts.excess(*from, to);
            (self.is_draining(*from) || is_settled && gain >= IMBALANCE_MIN).then_some((Reverse(gain), shard, to))
        });
        changes.min().map(|(_, shard, to)| (shard, to))
    }

    /// The groups without the meta group, which is too small to count as load.
    fn shards(&self) -> impl Iterator<Item = (ShardId, &Group)> {
        self.groups.iter().map(|(shard, group)| (*shard, group)).filter(|(shard, _)| *shard != ShardId::META)
    }

    /// The move of one replica, if there is a reason and a place.
    fn move_of(
        &self,
        shard: ShardId,
        group: &Group,
        (from, health): (NodeId, Health),
        counts: &Counts,
    ) -> Option<PlannedMove> {
        let is_lost = health == Health::Lost;
        let leaves_sick = usize::from(health != Health::Healthy && self.is_draining(from));
        if !is_lost && group.healthy() + leaves_sick < group.replicas.len() {
            return None;
        }
        let in_zone = |node| group.nodes().filter(|other| *other != from && self.share_zone(*other, node)).count();
        let accepting = self.nodes.iter().filter(|(_, node)| node.is_up && !node.is_draining).map(|(id, _)| *id);
        let free = accepting.filter(|node| !group.is_on(*node) || is_lost && *node == from);
        let Some(to) =
            free.min_by_key(|node| (self.nodes[node].is_avoided, in_zone(*node), *node == from, counts.get(*node)))
        else {
            return (shard == ShardId::META).then(|| self.shrink_meta_group(group, from, is_lost))?;
        };
        let is_fuller = shard != ShardId::META && counts.excess(from, to) >= IMBALANCE_MIN;
        let reason = match () {
            () if is_lost => Reason::Repair,
            () if self.is_draining(from) => Reason::Drain,
            () if self.nodes[&to].is_avoided => return None,
            () if in_zone(to) < in_zone(from) => Reason::Zones,
            () if in_zone(to) == in_zone(from) && is_fuller => Reason::Balance,
            () => return None,
        };
        Some(PlannedMove { shard, from: Some(from), to: Some(to), reason })
    }

    /// A further replica, if there are nodes for an odd number. Two replicas would stop at the failure of either.
    fn growth_of(&self, shard: ShardId, group: &Group, counts: &Counts) -> Option<PlannedMove> {
        let size = group.replicas.len();
        if size >= self.wanted_replicas || group.healthy() < size {
            return None;
        }
        let is_free = |(id, node): &(&NodeId, &Node)| node.is_up && !node.is_draining && !group.is_on(**id);
        let free: Vec<_> = self.nodes.iter().filter(is_free).collect();
        let in_zone = |node| group.nodes().filter(|other| self.share_zone(*other, node)).count();
        let (to, _) = free.iter().min_by_key(|(id, node)| (node.is_avoided, in_zone(**id), counts.get(**id)))?;
        (free.len() > size % 2).then_some(PlannedMove { shard, from: None, to: Some(**to), reason: Reason::Grow })
    }

    /// Removes a replica of the meta group, which began with one on each seed, if no node is left that could take it.
    fn shrink_meta_group(&self, group: &Group, from: NodeId, is_lost: bool) -> Option<PlannedMove> {
        let of_shards = self.shards().next()?.1.replicas.len();
        let (reason, needed) = match () {
            () if self.is_draining(from) => (Reason::Drain, of_shards),
            () if is_lost => (Reason::Repair, of_shards.max(META_REPLICAS_MIN)),
            () => return None,
        };
        let has_place = self.nodes.iter().any(|(id, node)| !node.is_draining && !node.is_lost && !group.is_on(*id));
        (!has_place && group.replicas.len() > needed).then_some(PlannedMove {
            shard: ShardId::META,
            from: Some(from),
            to: None,
            reason,
        })
    }

    fn is_draining(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_draining)
    }

    fn share_zone(&self, one: NodeId, other: NodeId) -> bool {
        let zone = |node| self.nodes.get(&node).map_or("", |node| node.zone.as_str());
        !zone(one).is_empty() && zone(one) == zone(other)
    }
}
