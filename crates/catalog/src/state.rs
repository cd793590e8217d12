//! The state machine of the meta group.
//!
//! It is pure: the effect of a command depends only on the state and the command. A rejected command gets its error in
//! the reply, and every replica rejects it alike. Only a command that this build does not know stops the replica,
//! because skipping it would let replicas diverge.
//!
//! Every rule in this module is part of the replicated history. If a rule changes, old and new builds give different
//! results for the same entry, so a changed rule needs a command of its own.

mod batch;
mod feature_groups;
mod moves;
mod nodes;
mod recovery;
mod services;
mod shards;
mod snapshot;
mod source_keys;
mod sources;
mod tags;
mod updates;
mod views;
mod warehouse;

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_placement::SlotTable;
use granary_proto::convert::{feature_group_to_wire, kind_code};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Outcome;
use granary_proto::internal::{ClosedHistories, MetaCommand, MetaError, MetaReply, Recovery};
use granary_types::{ClusterId, Error, FeatureGroup, FeatureGroupId, NodeId, ShardId, Subject};

use crate::key_states::KeyStates;
use crate::view::{DefinitionsVersion, NextIds};
use crate::{CatalogView, FeatureService, Membership, NodeEntry, Policies, Quotas, ShardEntry, WarehouseEntry};

pub use feature_groups::{CATALOG_BYTES_MAX, check_new};
pub use nodes::{FOUNDING_NODE_MAX, NODE_COUNT_MAX};
pub use services::{SERVICE_FEATURE_COUNT_MAX, SERVICE_SELECTION_COUNT_MAX, SERVICE_VERSION_COUNT_MAX};

/// A committed command that this build does not know. The replica must stop, because skipping it would make it diverge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the meta group's log has a command of a newer build, or of a format that is no longer supported: index={index}"
)]
pub struct UnknownCommand {
    /// The command's index in the meta group's Raft log.
    pub index: u64,
}

/// The catalog as the replicas of the meta group store it.
#[derive(Debug, Clone, PartialEq)]
pub struct CatalogState {
    /// The index of the last applied command.
    version: u64,
    cluster: ClusterId,
    nodes: BTreeMap<NodeId, NodeEntry>,
    shards: BTreeMap<ShardId, ShardEntry>,
    membership: Membership,
    /// `None` until shards are created.
    table: Option<Arc<SlotTable>>,
    /// All groups, including deleted ones until they are dropped.
    groups: BTreeMap<FeatureGroupId, Arc<FeatureGroup>>,
    /// The ids of the current groups that are not deleted, by name; derived from `groups`.
    names: BTreeMap<String, FeatureGroupId>,
    /// Encoded size of `groups`; derived from `groups`.
    groups_bytes: usize,
    services: BTreeMap<String, Arc<FeatureService>>,
    /// Encoded size of `services`; derived from `services`.
    services_bytes: usize,
    sources: Arc<BTreeMap<String, Arc<granary_proto::v1::Source>>>,
    source_inheritance: Arc<granary_proto::internal::SourceInheritance>,
    definitions: DefinitionsVersion,
    policies: Arc<Policies>,
    warehouse: Option<WarehouseEntry>,
    quotas: Arc<Quotas>,
    recovery: Recovery,
    key_states: Arc<KeyStates>,
    closed_histories: Arc<ClosedHistories>,
    /// Greater than the ids of founding nodes, which are not assigned here.
    next_node: u64,
    next_replica: u64,
    next_feature_group: u32,
}

impl CatalogState {
    /// The empty catalog of a new cluster.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            version: 0,
            cluster,
            nodes: BTreeMap::new(),
            shards: BTreeMap::new(),
            membership: Membership::default(),
            table: None,
            groups: BTreeMap::new(),
            names: BTreeMap::new(),
            groups_bytes: 0,
            services: BTreeMap::new(),
            services_bytes: 0,
            sources: Arc::default(),
            source_inheritance: Arc::default(),
            definitions: DefinitionsVersion::default(),
            policies: Arc::default(),
            warehouse: None,
            quotas: Arc::default(),
            recovery: Recovery::default(),
            key_states: Arc::default(),
            closed_histories: Arc::default(),
            next_node: FOUNDING_NODE_MAX + 1,
            next_replica: 1,
            next_feature_group: 1,
        }
    }

    /// The index of the last applied command; 0 before the first.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Applies the committed command at `index`. A rejected command changes nothing but the version.
    ///
    /// # Errors
    /// `UnknownCommand` for a command that this build does not know; the state is unchanged.
    pub fn apply(&mut self, index: u64, command: &MetaCommand) -> Result<MetaReply, UnknownCommand> {
        debug_assert!(index > self.version, "index {index} comes after version {}", self.version);
        let outcome = self.execute(index, command)?;
        self.version = index;
        Ok(MetaReply { version: index, result: Some(outcome.unwrap_or_else(refusal)) })
    }

    fn execute(&mut self, index: u64, command: &MetaCommand) -> Result<Result<Outcome, Error>, UnknownCommand> {
        let command = command.command.as_ref().ok_or(UnknownCommand { index })?;
        let outcome = match command {
            Command::RegisterNode(register) => self.register_node(register).map(|node| Outcome::Node(node.0)),
            Command::CreateShards(create) => self.create_shards(create).map(|()| Outcome::Done(true)),
            Command::CreateFeatureGroup(create) => self.create_group(create).map(|group| group_of(&group)),
            Command::DeleteFeatureGroup(delete) => self.delete_group(delete).map(|()| Outcome::Done(true)),
            Command::DropFeatureGroup(drop) => self.drop_group(drop).map(|()| Outcome::Done(true)),
            Command::UpdateFeatureGroup(update) => self.update_group(update).map(|group| group_of(&group)),
            Command::UpdateFeature(update) => self.update_feature(update).map(|group| group_of(&group)),
            Command::UpdateTags(update) => self.update_tags(update).map(|group| group_of(&group)),
            Command::CreateFeatureService(create) => self.create_service(create).map(Outcome::FeatureService),
            Command::UpdateFeatureService(update) => self.update_service(update).map(Outcome::FeatureService),
            Command::SetBaseline(set) => self.set_baseline(set).map(Outcome::FeatureService),
            Command::SetServingLog(set) => self.set_serving_log(set).map(Outcome::FeatureService),
            Command::DeleteFeatureService(delete) => self.delete_service(delete).map(|()| Outcome::Done(true)),
            Command::Define(define) => self.define(define).map(|()| Outcome::Done(true)),
            Command::DefineSource(define) => self.define_source(define).map(|()| Outcome::Done(true)),
            Command::ChangeSource(command) => {
                let change = command.change.as_ref().ok_or(UnknownCommand { index })?;
                self.change_source(command.source, change).map(|()| Outcome::Done(true))
            }
            Command::DeleteSource(delete) => self.delete_source(delete).map(|()| Outcome::Done(true)),
            Command::AddPurge(purge) => self.add_purge(purge).map(|()| Outcome::Done(true)),
            Command::Batch(batch) => self.apply_batch(index, batch)?.map(|()| Outcome::Done(true)),
            Command::MarkViewReady(id) => self.mark_view_ready(FeatureGroupId(*id)).map(|()| Outcome::Done(true)),
            Command::SetProperties(set) => self.set_properties(set).map(|group| group_of(&group)),
            Command::RevokeKey(key) => Arc::make_mut(&mut self.key_states).revoke(key).map(|()| Outcome::Done(true)),
            Command::ExpireKey(key) => Arc::make_mut(&mut self.key_states).expire(key).map(|()| Outcome::Done(true)),
            Command::RecordKeyUses(keys) => {
                Arc::make_mut(&mut self.key_states).record_uses(&keys.uses);
                Ok(Outcome::Done(true))
            }
            Command::PutPolicy(policy) => {
                Arc::make_mut(&mut self.policies).put(index, policy).map(|()| Outcome::Done(true))
            }
            Command::DeletePolicy(name) => {
                Arc::make_mut(&mut self.policies).delete(index, name).map(|()| Outcome::Done(true))
            }
            Command::InheritPolicies(inherited) => {
                Arc::make_mut(&mut self.policies).inherit(index, &inherited.policies);
                Ok(Outcome::Done(true))
            }
            Command::SetClosedHistories(closed) => {
                self.closed_histories = Arc::new(closed.clone());
                Ok(Outcome::Done(true))
            }
            Command::SetWarehouse(set) => self.set_warehouse(set).map(|()| Outcome::Done(true)),
            Command::SetQuota(quota) => Arc::make_mut(&mut self.quotas).set(quota).map(|()| Outcome::Done(true)),
            Command::DeleteQuota(owner) => Arc::make_mut(&mut self.quotas).delete(owner).map(|()| Outcome::Done(true)),
            Command::SetBackup(settings) => {
                self.set_backup(settings);
                Ok(Outcome::Done(true))
            }
            Command::SetFence(value) => {
                self.recovery.fence = *value;
                Ok(Outcome::Done(true))
            }
            Command::RecordErasures(erasures) => {
                self.record_erasures(*erasures);
                Ok(Outcome::Done(true))
            }
            Command::BeginRestore(begin) => self.begin_restore(index, begin).map(|()| Outcome::Done(true)),
            Command::AdvanceRestore(advance) => self.advance_restore(advance).map(|()| Outcome::Done(true)),
            Command::Membership(command) => {
                let change = command.change.as_ref().filter(|change| moves::is_supported(change));
                self.change_membership(index, change.ok_or(UnknownCommand { index })?).map(|()| Outcome::Done(true))
            }
        };
        if outcome.is_ok() && batch::changes_definitions(command) {
            self.definitions.index = index;
        }
        Ok(outcome)
    }

    /// The view of this state for readers. Takes one pass over nodes, shards and groups; their entries are shared, not
    /// copied.
    pub fn view(&self) -> CatalogView {
        let next_ids =
            NextIds { node: self.next_node, replica: self.next_replica, feature_group: self.next_feature_group };
        CatalogView::new(
            self.version,
            self.cluster,
            self.nodes.values().cloned().collect(),
            self.shards.values().cloned().collect(),
            self.table.clone(),
            self.groups.values().cloned().collect(),
            self.services.values().cloned().collect(),
        )
        .with_membership(self.membership.clone(), next_ids)
        .with_policies(Arc::clone(&self.policies))
        .with_warehouse(self.warehouse.clone())
        .with_quotas(Arc::clone(&self.quotas))
        .with_recovery(self.recovery.clone())
        .with_closed_histories(Arc::clone(&self.closed_histories))
        .with_key_states(Arc::clone(&self.key_states))
        .with_sources(Arc::clone(&self.sources), Arc::clone(&self.source_inheritance))
        .with_definitions(self.definitions.clone())
    }
}

fn group_of(group: &FeatureGroup) -> Outcome {
    Outcome::FeatureGroup(feature_group_to_wire(group))
}

fn refusal(error: Error) -> Outcome {
    let (feature_group, feature) = match error.subject.map(|subject| *subject) {
        None => (String::new(), String::new()),
        Some(Subject::FeatureGroup { name }) => (name, String::new()),
        Some(Subject::Feature { group, name }) => (group, name),
    };
    Outcome::Error(MetaError { kind: kind_code(error.kind).to_owned(), message: error.message, feature_group, feature })
}
