//! The commands that move replicas, drain and forget nodes, and raise the cluster version.
//!
//! A move is started, promoted and finished, or cancelled before its promotion. Each command names the move or replica
//! that it expects, by an id that is never reused. So a command that is repeated or late has no effect.

use std::sync::Arc;

use granary_proto::internal::membership_command::Change;
use granary_proto::internal::{RaiseClusterVersion, SetDraining, SetPreferredLeader, StartMove};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{Error, ErrorKind, NodeId, ShardId};

use crate::{
    CLUSTER_VERSION, CatalogState, DENY_BY_DEFAULT_VERSION, FOUNDING_NODE_MAX, GROWTH_AND_RELAY_VERSION,
    HORIZON_VERSION, ReplicaEntry, ReplicaMove,
};

/// Whether this build may apply the change, and the entries that follow it.
pub(super) fn is_supported(change: &Change) -> bool {
    !matches!(change, Change::RaiseClusterVersion(raise) if raise.version > CLUSTER_VERSION)
}

impl CatalogState {
    pub(super) fn change_membership(&mut self, index: u64, change: &Change) -> Result<(), Error> {
        match change {
            Change::RaiseClusterVersion(raise) => self.raise_cluster_version(index, raise),
            _ if !self.membership.is_formed() => {
                let message = "the cluster cannot be changed while it is being created";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            Change::SetPaused(paused) => self.membership.is_paused = *paused,
            Change::SetDraining(set) => self.set_draining(set)?,
            Change::ForgetNode(node) => self.forget_node(NodeId(*node))?,
            Change::StartMove(start) => self.start_move(start)?,
            Change::PromoteMove(id) => self.promote_move(*id)?,
            Change::FinishMove(id) => self.finish_move(*id)?,
            Change::CancelMove(id) => self.cancel_move(*id)?,
            Change::SetPreferredLeader(set) => self.set_preferred_leader(set)?,
        }
        Ok(())
    }

    fn raise_cluster_version(&mut self, index: u64, command: &RaiseClusterVersion) {
        if !self.membership.is_formed() && command.version > 0 {
            self.membership.meta_replicas = command.meta_replicas.iter().map(Into::into).collect();
            // The first replicas of the meta group have the ids of their nodes.
            self.next_replica = self.next_replica.max(FOUNDING_NODE_MAX + 1);
            if command.version >= DENY_BY_DEFAULT_VERSION {
                Arc::make_mut(&mut self.policies).inherit(index, &[]);
            }
        }
        if self.membership.is_formed()
            && (self.membership.cluster_version..command.version).contains(&(HORIZON_VERSION - 1))
        {
            self.await_horizons();
        }
        self.membership.cluster_version = self.membership.cluster_version.max(command.version);
    }

    fn set_draining(&mut self, command: &SetDraining) -> Result<(), Error> {
        let node = self.known_node(command.node)?;
        if !command.draining {
            self.membership.draining.remove(&node);
            return Ok(());
        }
        let draining = &self.membership.draining;
        let staying = self.hosts().into_iter().filter(|other| *other != node && !draining.contains(other)).count();
        let needed = self.replication_factor();
        if staying < needed && !draining.contains(&node) {
            return Err(Error::invalid(format!(
                "node {node} cannot be drained: each shard has {needed} replicas, and {staying} nodes would be left; \
                 add a node first"
            )));
        }
        self.membership.draining.insert(node);
        Ok(())
    }

    fn forget_node(&mut self, node: NodeId) -> Result<(), Error> {
        if self.view().replicas_on(node).next().is_some() {
            return Err(Error::new(ErrorKind::InUse, format!("node {node} still has replicas")));
        }
        self.nodes.remove(&node);
        self.membership.draining.remove(&node);
        Ok(())
    }

    fn start_move(&mut self, command: &StartMove) -> Result<(), Error> {
        let shard = ShardId(command.shard);
        let to_node = (command.to_node != 0).then(|| self.known_node(command.to_node)).transpose()?;
        match self.membership.moves.get(&shard) {
            Some(moving)
                if (moving.from.map_or(0, |it| it.replica.0), moving.to_node) == (command.from_replica, to_node) =>
            {
                return Ok(());
            }
            Some(moving) if !is_planted(Mutant::StartsSecondMove) => {
                let message = format!("another replica of shard {shard} is being moved: move={}", moving.id);
                return Err(Error::new(ErrorKind::InUse, message));
            }
            _ => {}
        }
        let replicas = self.replicas_mut(shard)?.clone();
        let from = replicas.iter().copied().find(|entry| entry.replica.0 == command.from_replica);
        let may_grow = to_node.is_some() && self.membership.cluster_version >= GROWTH_AND_RELAY_VERSION;
        if from.is_none() && !(command.from_replica == 0 && may_grow) {
            return Err(not_found(format!("shard {shard} has no replica {}", command.from_replica)));
        }
        match to_node {
            Some(to) if self.membership.draining.contains(&to) => {
                return Err(Error::invalid(format!("node {to} is draining")));
            }
            Some(to) if from.is_none_or(|from| to != from.node) && replicas.iter().any(|entry| entry.node == to) => {
                return Err(Error::invalid(format!("node {to} already has a replica of shard {shard}")));
            }
            None if replicas.len() <= self.replication_factor() => {
                return Err(Error::invalid(format!("shard {shard} needs all its replicas")));
            }
            _ => {}
        }
        let moving = ReplicaMove { id: self.next_replica, from, to_node, reason: command.reason(), is_promoted: false };
        self.next_replica += 1;
        self.membership.moves.insert(shard, moving);
        Ok(())
    }

    /// Lists the new replica in the place of the old one, and the old one last: routers must find both from now on.
    fn promote_move(&mut self, id: u64) -> Result<(), Error> {
        let Some((shard, moving)) = self.find_move(id).filter(|(_, moving)| !moving.is_promoted) else { return Ok(()) };
        let replicas = self.replicas_mut(shard)?;
        let replaced =
            replicas.iter().filter_map(|entry| if Some(*entry) == moving.from { moving.to() } else { Some(*entry) });
        *replicas = replaced.chain(moving.from.or(moving.to())).collect();
        self.membership.moves.insert(shard, ReplicaMove { is_promoted: true, ..moving });
        self.membership.changed_groups.insert(shard);
        Ok(())
    }

    fn finish_move(&mut self, id: u64) -> Result<(), Error> {
        let Some((shard, moving)) = self.find_move(id).filter(|(_, moving)| moving.is_promoted) else { return Ok(()) };
        self.replicas_mut(shard)?.retain(|entry| Some(*entry) != moving.from);
        self.membership.moves.remove(&shard);
        Ok(())
    }

    fn cancel_move(&mut self, id: u64) -> Result<(), Error> {
        if !(FOUNDING_NODE_MAX + 1..self.next_replica).contains(&id) {
            return Err(not_found(format!("there is no move {id}")));
        }
        let Some((shard, moving)) = self.find_move(id) else { return Ok(()) };
        if moving.is_promoted && !is_planted(Mutant::CancelsPromotedMove) {
            let message = format!("move {id} cannot be cancelled: its group is already switching to the new replica");
            return Err(Error::new(ErrorKind::InUse, message));
        }
        self.membership.moves.remove(&shard);
        Ok(())
    }

    fn set_preferred_leader(&mut self, command: &SetPreferredLeader) -> Result<(), Error> {
        self.replicas_mut(ShardId(command.shard))?.sort_by_key(|entry| entry.node.0 != command.node);
        Ok(())
    }

    fn find_move(&self, id: u64) -> Option<(ShardId, ReplicaMove)> {
        self.membership.moves.iter().find(|(_, moving)| moving.id == id).map(|(shard, moving)| (*shard, *moving))
    }

    fn replicas_mut(&mut self, shard: ShardId) -> Result<&mut Vec<ReplicaEntry>, Error> {
        if shard == ShardId::META {
            return Ok(&mut self.membership.meta_replicas);
        }
        let entry =
            self.shards.get_mut(&shard).ok_or_else(|| not_found(format!("the cluster has no shard {shard}")))?;
        Ok(&mut entry.replicas)
    }

    /// The number of voters of each shard.
    pub(super) fn replication_factor(&self) -> usize {
        let first = self.shards.values().next();
        first.map_or(1, |shard| self.membership.group(shard.id, &shard.replicas).old_voters().count())
    }

    fn known_node(&self, id: u64) -> Result<NodeId, Error> {
        let node = self.nodes.get(&NodeId(id)).ok_or_else(|| not_found(format!("the cluster has no node {id}")))?;
        Ok(node.id)
    }
}

fn not_found(message: String) -> Error {
    Error::new(ErrorKind::NotFound, message)
}
