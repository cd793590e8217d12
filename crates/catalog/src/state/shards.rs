//! The command that creates the shards, places their replicas and assigns the slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_placement::{place_replicas, planner};
use granary_proto::internal::CreateShards;
use granary_types::{Error, ErrorKind, NodeId, ReplicaId, ShardId, StreamId};

use crate::{CatalogState, ReplicaEntry, ShardEntry};

impl CatalogState {
    /// Creates the first shards on the registered nodes and assigns the slots. This happens once.
    pub(super) fn create_shards(&mut self, command: &CreateShards) -> Result<(), Error> {
        if !self.shards.is_empty() {
            return self.check_same_shards(command);
        }
        let replicas = usize::try_from(command.replicas).map_err(|_| Error::invalid("too many replicas"))?;
        // One more than the maximum is enough to be rejected, however many shards were requested.
        let count_max = u32::from(granary_placement::SLOT_COUNT) + 1;
        let shards: BTreeSet<ShardId> = (1..=command.shards.min(count_max)).map(ShardId).collect();
        let table = planner::initial_table(&shards).map_err(invalid)?;
        let hosts = place_replicas(&self.hosts(), &shards, replicas).map_err(invalid)?;

        for (shard, nodes) in hosts {
            let entry = ShardEntry {
                id: shard,
                stream: StreamId { cluster: self.cluster, shard, incarnation: 1 },
                replicas: nodes.into_iter().map(|node| self.assign_replica(node)).collect(),
            };
            self.shards.insert(shard, entry);
        }
        self.table = Some(Arc::new(table));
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
        by_address.into_values().collect()
    }

    fn assign_replica(&mut self, node: NodeId) -> ReplicaEntry {
        let replica = ReplicaId(self.next_replica);
        self.next_replica += 1;
        ReplicaEntry { replica, node }
    }
}

fn invalid(error: granary_placement::Error) -> Error {
    Error::invalid(error.to_string())
}
