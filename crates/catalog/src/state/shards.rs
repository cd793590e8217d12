//! The command that creates the shards, places their replicas and assigns the slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_placement::{SlotTable, place_replicas, planner};
use granary_proto::internal::{CreateShards, RestorePhase};
use granary_types::{Error, ErrorKind, NodeId, ReplicaId, ShardId, StreamId};

use crate::{CatalogState, ReplicaEntry, ShardEntry};

impl CatalogState {
    /// Creates the first shards on the registered nodes and assigns the slots. This happens once.
    pub(super) fn create_shards(&mut self, command: &CreateShards) -> Result<(), Error> {
        if !self.shards.is_empty() {
            return self.check_same_shards(command);
        }
        let replicas = usize::try_from(command.replicas).map_err(|_| Error::invalid("too many replicas"))?;
        let table = first_table(command.shards)?;
        self.place_shards(&(1..=command.shards).map(ShardId).collect(), replicas)?;
        self.table = Some(Arc::new(table));
        if command.awaits_restore {
            self.recovery.set_phase(RestorePhase::Awaited);
            self.recovery.restoring_shards = (1..=command.shards).collect();
        }
        Ok(())
    }

    /// Gives each shard new replicas and a new stream.
    pub(super) fn place_shards(&mut self, shards: &BTreeSet<ShardId>, replicas: usize) -> Result<(), Error> {
        let hosts = &self.hosts() - &self.membership.draining;
        let is_new = |shard: &&ShardEntry| shards.contains(&shard.id);
        let incarnation =
            1 + self.shards.values().filter(is_new).map(|shard| shard.stream.incarnation).max().unwrap_or(0);
        for (shard, nodes) in place_replicas(&hosts, shards, replicas).map_err(invalid)? {
            let entry = ShardEntry {
                id: shard,
                stream: StreamId { cluster: self.cluster, shard, incarnation },
                replicas: nodes.into_iter().map(|node| self.assign_replica(node)).collect(),
            };
            self.shards.insert(shard, entry);
        }
        Ok(())
    }

    fn check_same_shards(&self, command: &CreateShards) -> Result<(), Error> {
        let same_count = u32::try_from(self.shards.len()) == Ok(command.shards);
        let same_replicas =
            self.shards.values().all(|shard| u32::try_from(shard.replicas.len()) == Ok(command.replicas));
        if same_count && same_replicas {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::InUse,
            format!("shards already exist with another layout: count={}", self.shards.len()),
        ))
    }

    /// The nodes that can host replicas. If several nodes registered with one address, only the last one counts: the
    /// earlier ones lost their disks and will not come back.
    pub(super) fn hosts(&self) -> BTreeSet<NodeId> {
        let by_address: BTreeMap<&str, NodeId> =
            self.nodes.values().map(|node| (node.address.as_str(), node.id)).collect();
        by_address.into_values().filter(|node| !self.recovery.banned_nodes.contains(&node.0)).collect()
    }

    fn assign_replica(&mut self, node: NodeId) -> ReplicaEntry {
        let replica = ReplicaId(self.next_replica);
        self.next_replica += 1;
        ReplicaEntry { replica, node }
    }
}

/// The slot table of the shards with the ids 1 to `count`.
pub(super) fn first_table(count: u32) -> Result<SlotTable, Error> {
    // One more than the maximum is enough to be rejected, however many shards were requested.
    let count_max = u32::from(granary_placement::SLOT_COUNT) + 1;
    planner::initial_table(&(1..=count.min(count_max)).map(ShardId).collect()).map_err(invalid)
}

pub(super) fn invalid(error: granary_placement::Error) -> Error {
    Error::invalid(error.to_string())
}
