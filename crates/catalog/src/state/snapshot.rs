//! Converts the state to a message and back, for snapshots of the meta group and for watchers of the catalog.
//!
//! Equal states give equal messages, but their bytes may differ in the order of tags. Compare states, never bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_placement::SlotTable;
use granary_proto::convert::{
    cluster_from_wire, cluster_to_wire, feature_group_from_wire, feature_group_to_wire, stream_from_wire,
    stream_to_wire, u128_from_wire, u128_to_wire,
};
use granary_proto::internal::{Catalog, ClosedHistories, Node, ShardInfo};
use granary_types::{NodeId, ShardId};

use super::feature_groups::name_entry;
use crate::key_states::KeyStates;
use crate::view::DefinitionsVersion;
use crate::warehouse::{witness_from_wire, witness_to_wire};
use crate::{
    CLUSTER_VERSION, CatalogState, CatalogView, Error, Membership, NodeEntry, Policies, Quotas, ReplicaEntry,
    ShardEntry, WarehouseEntry,
};

impl CatalogState {
    /// Converts the whole state to a message.
    pub fn to_wire(&self) -> Catalog {
        self.view().to_wire()
    }

    /// Reads the state from a message. The result equals the state that was written.
    ///
    /// # Errors
    /// When a field is invalid or the parts contradict each other, including ids that are not assigned yet.
    pub fn from_wire(wire: &Catalog) -> Result<Self, Error> {
        let state = Self::parse(wire)?;
        if state.membership.cluster_version > CLUSTER_VERSION {
            return Err(Error::NewerVersion(state.membership.cluster_version));
        }
        state.check_ids()?;
        Ok(state)
    }

    /// Like [`from_wire`](Self::from_wire), without the checks that matter only to a replica that applies further
    /// commands.
    fn parse(wire: &Catalog) -> Result<Self, Error> {
        let mut state = Self::new(cluster_from_wire(&wire.cluster)?);
        state.version = wire.version;
        state.nodes = nodes_from_wire(&wire.nodes)?;
        state.shards = shards_from_wire(&wire.shards)?;
        state.membership = wire.membership.as_ref().map(Membership::from_wire).unwrap_or_default();
        state.table = table_from_wire(wire, &state.shards)?;
        for group in &wire.feature_groups {
            let group = Arc::new(feature_group_from_wire(group)?);
            if state.groups.contains_key(&group.id) {
                return Err(Error::Inconsistent(format!("feature group {} is listed twice", group.id)));
            }
            if let Some((name, id)) = name_entry(&group)
                && let Some(other) = state.names.insert(name, id)
            {
                return Err(Error::Inconsistent(format!("feature groups {id} and {other} have the same name")));
            }
            state.insert_group(group);
        }
        state.key_states = Arc::new(KeyStates {
            revocations: wire.key_revocations.clone(),
            expiries: wire.key_expiries.clone(),
            uses: wire.key_uses.clone(),
        });
        state.closed_histories = Arc::new(ClosedHistories { by_feature_group: wire.closed_histories.clone() });
        state.load_services(&wire.feature_services)?;
        state.load_sources(&wire.sources)?;
        state.source_inheritance = Arc::new(wire.source_inheritance.clone().unwrap_or_default());
        state.policies = Arc::new(Policies::new(wire.policies_version, wire.policies.iter().cloned()));
        state.warehouse = (!wire.warehouse.is_empty()).then(|| WarehouseEntry {
            location: wire.warehouse.clone(),
            token: wire.warehouse_token,
            witnesses: wire.table_witnesses.iter().map(witness_from_wire).collect(),
            training_sets: wire.training_sets.clone(),
        });
        state.definitions = DefinitionsVersion {
            index: wire.definitions_version,
            last_batch: wire.last_batch,
            pruned_services: Arc::new(wire.pruned_services.clone()),
        };
        state.recovery = wire.recovery.clone().unwrap_or_default();
        state.quotas = Arc::new(Quotas::new(wire.quotas.iter().cloned()));
        state.next_node = wire.next_node;
        state.next_replica = wire.next_replica;
        state.next_feature_group = wire.next_feature_group;
        Ok(state)
    }

    /// Checks that no id can be assigned twice and that replicas are on existing nodes.
    fn check_ids(&self) -> Result<(), Error> {
        let fail = |what: String| Err(Error::Inconsistent(what));
        if self.nodes.keys().any(|node| node.0 == 0 || node.0 >= self.next_node) {
            return fail(format!("a node id is not below next_node={}", self.next_node));
        }
        if self.groups.keys().any(|group| group.0 == 0 || group.0 >= self.next_feature_group) {
            return fail(format!("a feature group id is not below next_feature_group={}", self.next_feature_group));
        }
        let mut replicas = BTreeSet::new();
        for ReplicaEntry { replica, node } in self.shards.values().flat_map(|shard| &shard.replicas) {
            if replica.0 == 0 || replica.0 >= self.next_replica || !replicas.insert(*replica) {
                return fail(format!("replica {replica} is listed twice or its id is not below {}", self.next_replica));
            }
            if !self.nodes.contains_key(node) {
                return fail(format!("replica {replica} is on node {node}, which does not exist"));
            }
        }
        let uuids: BTreeSet<u128> = self.nodes.values().map(|node| node.uuid).collect();
        if uuids.len() != self.nodes.len() {
            return fail("two nodes have the same uuid".to_owned());
        }
        let live = self.live_groups().filter(|group| group.is_current()).count();
        debug_assert_eq!(live, self.names.len(), "every group that is not deleted has an entry in `names`");
        Ok(())
    }
}

impl CatalogView {
    /// Converts the view to a message, from which the meta group's whole state can be read.
    pub fn to_wire(&self) -> Catalog {
        let (slot_shards, slot_epochs) = self.slot_table().map(|table| table.to_vectors()).unwrap_or_default();
        let mut groups: Vec<_> = self.groups_with_deleted().collect();
        groups.sort_unstable_by_key(|group| group.id);
        Catalog {
            version: self.version,
            cluster: cluster_to_wire(self.cluster),
            nodes: self.nodes().iter().map(node_to_wire).collect(),
            shards: self.shards().iter().map(shard_to_wire).collect(),
            slot_shards,
            slot_epochs,
            feature_groups: groups.into_iter().map(|group| feature_group_to_wire(group)).collect(),
            next_node: self.next_ids.node,
            next_replica: self.next_ids.replica,
            next_feature_group: self.next_ids.feature_group,
            feature_services: self.services().map(|service| service.to_wire()).collect(),
            sources: self.sources().map(|source| (**source).clone()).collect(),
            source_inheritance: Some((*self.source_inheritance).clone()).filter(|it| *it != Default::default()),
            closed_histories: self.closed_histories.by_feature_group.clone(),
            key_revocations: self.key_states.revocations.clone(),
            key_expiries: self.key_states.expiries.clone(),
            key_uses: self.key_states.uses.clone(),
            membership: self.membership().to_wire(),
            recovery: Some(self.recovery.clone()).filter(|recovery| *recovery != Default::default()),
            policies: self.policies().by_name.values().cloned().collect(),
            policies_version: self.policies().version,
            definitions_version: self.definitions.index,
            quotas: self.quotas().all().cloned().collect(),
            last_batch: self.definitions.last_batch,
            pruned_services: BTreeMap::clone(&self.definitions.pruned_services),
            warehouse: self.warehouse.as_ref().map(|it| it.location.clone()).unwrap_or_default(),
            warehouse_token: self.warehouse.as_ref().map_or(0, |it| it.token),
            table_witnesses: self.warehouse.iter().flat_map(|it| &it.witnesses).map(witness_to_wire).collect(),
            training_sets: self.warehouse.as_ref().map(|it| it.training_sets.clone()).unwrap_or_default(),
        }
    }

    /// Reads a view from its message.
    ///
    /// # Errors
    /// `Corrupt` when a field is malformed or the parts contradict each other.
    pub fn from_wire(wire: &Catalog) -> Result<Self, granary_types::Error> {
        Ok(CatalogState::parse(wire)?.view())
    }
}

fn node_to_wire(node: &NodeEntry) -> Node {
    Node {
        id: node.id.0,
        uuid: u128_to_wire(node.uuid),
        address: node.address.clone(),
        wrapping_key: node.wrapping_key.clone(),
    }
}

fn nodes_from_wire(wire: &[Node]) -> Result<BTreeMap<NodeId, NodeEntry>, Error> {
    let mut nodes = BTreeMap::new();
    for node in wire {
        let id = NodeId(node.id);
        let entry = NodeEntry {
            id,
            uuid: u128_from_wire("node uuid", &node.uuid)?,
            address: node.address.clone(),
            wrapping_key: node.wrapping_key.clone(),
        };
        if nodes.insert(id, entry).is_some() {
            return Err(Error::Inconsistent(format!("node {id} is listed twice")));
        }
    }
    Ok(nodes)
}

fn shard_to_wire(shard: &ShardEntry) -> ShardInfo {
    ShardInfo {
        id: shard.id.0,
        replicas: shard.replicas.iter().map(Into::into).collect(),
        stream: Some(stream_to_wire(shard.stream)),
    }
}

fn shards_from_wire(wire: &[ShardInfo]) -> Result<BTreeMap<ShardId, ShardEntry>, Error> {
    let mut shards = BTreeMap::new();
    for shard in wire {
        let id = ShardId(shard.id);
        let stream = stream_from_wire(shard.stream.as_ref())?;
        if stream.shard != id {
            return Err(Error::Inconsistent(format!("shard {id} has the stream of shard {}", stream.shard)));
        }
        let entry = ShardEntry { id, stream, replicas: shard.replicas.iter().map(Into::into).collect() };
        if id == ShardId::META || shards.insert(id, entry).is_some() {
            return Err(Error::Inconsistent(format!("shard {id} is the meta group or is listed twice")));
        }
    }
    Ok(shards)
}

/// `None` if there are no shards and no slots.
fn table_from_wire(wire: &Catalog, shards: &BTreeMap<ShardId, ShardEntry>) -> Result<Option<Arc<SlotTable>>, Error> {
    if wire.slot_shards.is_empty() && wire.slot_epochs.is_empty() && shards.is_empty() {
        return Ok(None);
    }
    let table = SlotTable::from_vectors(&wire.slot_shards, &wire.slot_epochs)?;
    table.check(&shards.keys().copied().collect())?;
    Ok(Some(Arc::new(table)))
}
