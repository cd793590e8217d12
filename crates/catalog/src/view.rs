//! An immutable copy of the catalog, for all readers outside the meta group.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use granary_placement::SlotTable;
use granary_proto::internal::{ClosedHistories, Recovery, SourceInheritance};
use granary_proto::v1;
use granary_types::{
    ClusterId, Epoch, Error, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus, NodeId, ReplicaId, ShardId,
    Slot, Subject, suggest,
};

use crate::key_states::KeyStates;
use crate::services::unknown_service;
use crate::{FeatureService, Membership, NodeEntry, Policies, Quotas, RaftGroup, ShardEntry, WarehouseEntry};

/// One version of the catalog. It is immutable and shared by reference count. It may be stale: the owner of a slot is a
/// hint, which the shard confirms when an entry is applied.
#[derive(Debug, Clone, PartialEq)]
pub struct CatalogView {
    /// The meta group's applied index; higher is newer. 0 before the first catalog is received.
    pub version: u64,
    /// The cluster; 0 before the first catalog is received.
    pub cluster: ClusterId,
    /// Set while another cluster answers in the place of this one. The view is then the last one of a cluster that may
    /// be gone for good.
    pub replaced_by: Option<ClusterId>,
    /// Why the nodes refuse to send this process its first catalog.
    pub refusal: Option<String>,
    /// `None` until a compactor or query service has used a warehouse.
    pub warehouse: Option<WarehouseEntry>,
    /// The revocations, expiries and last uses of access keys.
    pub key_states: Arc<KeyStates>,
    /// The histories that only some principals may read.
    pub closed_histories: Arc<ClosedHistories>,
    /// Sorted by id.
    nodes: Vec<NodeEntry>,
    /// Sorted by id.
    shards: Vec<ShardEntry>,
    membership: Membership,
    quotas: Arc<Quotas>,
    pub(crate) sources: Arc<BTreeMap<String, Arc<v1::Source>>>,
    pub(crate) source_inheritance: Arc<SourceInheritance>,
    pub(crate) next_ids: NextIds,
    pub(crate) recovery: Recovery,
    table: Option<Arc<SlotTable>>,
    pub(crate) definitions: DefinitionsVersion,
    /// Sorted by name, without deleted groups, and with only the current version of each view.
    listed: Vec<Arc<FeatureGroup>>,
    /// The other versions of the listed views, sorted by id.
    other_versions: Vec<Arc<FeatureGroup>>,
    /// By name, and the versions of views also by reference.
    by_name: HashMap<String, Arc<FeatureGroup>>,
    by_id: HashMap<FeatureGroupId, Arc<FeatureGroup>>,
    /// Sorted by name.
    services: Vec<Arc<FeatureService>>,
    policies: Arc<Policies>,
}

/// Identifies the state of all groups, views and services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DefinitionsVersion {
    /// The index of the last command that has changed a definition.
    pub(crate) index: u64,
    /// The id of the last batch that was applied.
    pub(crate) last_batch: u64,
    /// The last version of each service that a batch has deleted. A new service of that name goes on counting, because
    /// a model may still name an old version.
    pub(crate) pruned_services: Arc<BTreeMap<String, u32>>,
}

/// The lowest ids that are not assigned yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NextIds {
    pub(crate) node: u64,
    pub(crate) replica: u64,
    pub(crate) feature_group: u32,
}

/// The error for a feature group that does not exist, which names some that do.
pub(crate) fn unknown_group<'a>(name: &str, there: impl ExactSizeIterator<Item = &'a str>) -> Error {
    let message = format!("feature group {name:?} does not exist; {}", suggest::existing_names(name, there));
    Error::new(ErrorKind::NotFound, message).about(Subject::FeatureGroup { name: name.to_owned() })
}

impl CatalogView {
    /// The view before the first catalog is received: version 0, without nodes, shards and groups.
    pub fn empty() -> Self {
        Self::new(0, ClusterId(0), Vec::new(), Vec::new(), None, Vec::new(), Vec::new())
    }

    /// `nodes` and `shards` must be sorted by id and `services` by name. `groups` include deleted ones.
    pub(crate) fn new(
        version: u64,
        cluster: ClusterId,
        nodes: Vec<NodeEntry>,
        shards: Vec<ShardEntry>,
        table: Option<Arc<SlotTable>>,
        groups: Vec<Arc<FeatureGroup>>,
        services: Vec<Arc<FeatureService>>,
    ) -> Self {
        let is_listed = |group: &&Arc<FeatureGroup>| group.status == FeatureGroupStatus::Created && group.is_current();
        let listed = groups.iter().filter(is_listed).cloned().collect();
        let by_id = groups.into_iter().map(|group| (group.id, group)).collect();
        let (membership, next_ids, policies) = (Membership::default(), NextIds::default(), Arc::default());
        Self {
            version,
            cluster,
            replaced_by: None,
            refusal: None,
            warehouse: None,
            quotas: Arc::default(),
            sources: Arc::default(),
            source_inheritance: Arc::default(),
            key_states: Arc::default(),
            closed_histories: Arc::default(),
            recovery: Recovery::default(),
            nodes,
            shards,
            membership,
            next_ids,
            table,
            definitions: DefinitionsVersion::default(),
            listed: Vec::new(),
            other_versions: Vec::new(),
            by_name: HashMap::new(),
            by_id,
            services,
            policies,
        }
        .listing(listed)
    }

    fn listing(self, mut listed: Vec<Arc<FeatureGroup>>) -> Self {
        listed.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut by_name: HashMap<_, _> = listed.iter().map(|group| (group.name.clone(), group.clone())).collect();
        let is_other = |group: &&Arc<FeatureGroup>| {
            group.status == FeatureGroupStatus::Created && !group.is_current() && by_name.contains_key(&group.name)
        };
        let mut other_versions: Vec<_> = self.by_id.values().filter(is_other).cloned().collect();
        other_versions.sort_unstable_by_key(|group| group.id);
        let versions = listed.iter().chain(&other_versions).filter(|group| group.view_version.is_some());
        by_name.extend(versions.map(|group| (group.reference(), group.clone())));
        Self { listed, other_versions, by_name, ..self }
    }

    pub(crate) fn with_definitions(self, definitions: DefinitionsVersion) -> Self {
        Self { definitions, ..self }
    }

    /// The index of the last change of a group, a view or a service.
    pub fn definitions_version(&self) -> u64 {
        self.definitions.index
    }

    /// The retention that a group's table has or is about to get, where 0 is forever.
    pub fn retention_seconds(&self, group: &FeatureGroup) -> u64 {
        group.declared_retention_seconds.unwrap_or_else(|| self.table_retention_seconds(group.id))
    }

    /// The retention that a group's table is known to have, where 0 is forever.
    pub fn table_retention_seconds(&self, group: FeatureGroupId) -> u64 {
        let witness = self.warehouse.as_ref().and_then(|warehouse| warehouse.witnesses.get(&group));
        witness.map_or(0, |witness| witness.retention_seconds)
    }

    pub(crate) fn with_membership(self, membership: Membership, next_ids: NextIds) -> Self {
        Self { membership, next_ids, ..self }
    }

    pub(crate) fn with_policies(self, policies: Arc<Policies>) -> Self {
        Self { policies, ..self }
    }

    pub(crate) fn with_recovery(self, recovery: Recovery) -> Self {
        Self { recovery, ..self }
    }

    pub(crate) fn with_key_states(self, key_states: Arc<KeyStates>) -> Self {
        Self { key_states, ..self }
    }

    pub(crate) fn with_closed_histories(self, closed_histories: Arc<ClosedHistories>) -> Self {
        Self { closed_histories, ..self }
    }

    pub(crate) fn with_sources(
        self,
        sources: Arc<BTreeMap<String, Arc<v1::Source>>>,
        source_inheritance: Arc<SourceInheritance>,
    ) -> Self {
        Self { sources, source_inheritance, ..self }
    }

    pub(crate) fn with_quotas(self, quotas: Arc<Quotas>) -> Self {
        Self { quotas, ..self }
    }

    pub(crate) fn with_warehouse(self, warehouse: Option<WarehouseEntry>) -> Self {
        Self { warehouse, ..self }
    }

    /// Checks that no other cluster has taken the place of this one (ID-1).
    ///
    /// # Errors
    /// `Unavailable`, naming both clusters.
    pub fn check_cluster(&self) -> Result<(), Error> {
        let Some(other) = self.replaced_by else { return Ok(()) };
        let message = format!(
            "the nodes belong to another cluster than this process, probably because they have lost their disks: see \
             docs/operations/lost-cluster.md cluster={} other_cluster={other}",
            self.cluster
        );
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// The quotas.
    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    /// The access policies.
    pub fn policies(&self) -> &Arc<Policies> {
        &self.policies
    }

    /// Whether the cluster is from before version 13 and never had a policy, so that every authenticated caller had nearly
    /// all permissions. A router turns these permissions into policies.
    pub fn awaits_inherited_policies(&self) -> bool {
        self.membership().is_formed() && self.policies().version == 0
    }

    /// A copy in which only these of the feature groups are listed and can be found by name.
    #[must_use]
    pub fn with_only(&self, listed: Vec<Arc<FeatureGroup>>) -> Self {
        self.clone().listing(listed)
    }

    /// All feature groups in any order, including deleted ones, whose history is still in the offline store.
    pub fn groups_with_deleted(&self) -> impl Iterator<Item = &Arc<FeatureGroup>> {
        self.by_id.values()
    }

    /// The deleted feature groups that are not completely dropped, in the order of their creation.
    pub fn deleted_groups(&self) -> Vec<&Arc<FeatureGroup>> {
        let mut deleted: Vec<_> =
            self.by_id.values().filter(|group| group.status != FeatureGroupStatus::Created).collect();
        deleted.sort_unstable_by_key(|group| group.id);
        deleted
    }

    /// Those of [`Self::deleted_groups`] that had this name, in any case.
    pub fn deleted_groups_named(&self, name: &str) -> Vec<Arc<FeatureGroup>> {
        self.deleted_groups().into_iter().filter(|group| group.name.eq_ignore_ascii_case(name)).cloned().collect()
    }

    /// The deleted groups whose name was given to a later group, in any case. Policies about the name mean that later
    /// one.
    pub fn superseded_groups(&self) -> HashSet<FeatureGroupId> {
        let mut newest: HashMap<String, FeatureGroupId> = HashMap::new();
        for group in self.by_id.values() {
            newest.entry(group.name.to_ascii_lowercase()).and_modify(|id| *id = group.id.max(*id)).or_insert(group.id);
        }
        let deleted = self.deleted_groups().into_iter();
        deleted.filter(|group| newest[&group.name.to_ascii_lowercase()] != group.id).map(|group| group.id).collect()
    }

    /// Whether the drop of a feature group has begun, so that nothing may be written to its table. That is final, so a
    /// stale view never says it wrongly.
    pub fn is_dropped(&self, id: FeatureGroupId) -> bool {
        self.by_id
            .get(&id)
            .map_or(id.0 < self.next_ids.feature_group, |group| group.status == FeatureGroupStatus::Dropping)
    }

    /// The feature group with a name or a [reference](FeatureGroup::reference), unless it is deleted.
    pub fn group(&self, name: &str) -> Option<&Arc<FeatureGroup>> {
        self.by_name.get(name)
    }

    /// As [`Self::group`], but without regard to case, as in SQL.
    pub fn group_in_any_case(&self, name: &str) -> Option<&Arc<FeatureGroup>> {
        let search = || self.by_name.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        self.group(name).or_else(|| Some(search()?.1))
    }

    /// The error for a feature group that does not exist, which names some that do.
    pub fn unknown_group(&self, name: &str) -> Error {
        if self.version == 0 {
            return Error::new(ErrorKind::Unavailable, "the catalog has not been received yet");
        }
        unknown_group(name, self.listed.iter().map(|group| group.name.as_str()))
    }

    /// The feature group with this id, even if it is deleted.
    pub fn group_by_id(&self, id: FeatureGroupId) -> Option<&Arc<FeatureGroup>> {
        self.by_id.get(&id)
    }

    /// The group whose table has the history of a group: the source of a window view, and otherwise the group itself.
    pub fn table_of(&self, id: FeatureGroupId) -> Option<&Arc<FeatureGroup>> {
        self.group_by_id(self.group_by_id(id)?.view.as_ref().map_or(id, |view| view.source))
    }

    /// The feature groups that are not deleted, sorted by name. Of each view, only the current version.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &Arc<FeatureGroup>> {
        self.listed.iter()
    }

    /// [`Self::groups`], and then the other versions of the views. All of these take writes and serve reads.
    pub fn groups_with_versions(&self) -> impl Iterator<Item = &Arc<FeatureGroup>> {
        self.listed.iter().chain(&self.other_versions)
    }

    /// All versions of the view with this name, the oldest first; for a group that is no view, only that group.
    pub fn versions_of(&self, name: &str) -> Vec<&Arc<FeatureGroup>> {
        let mut versions: Vec<_> =
            self.other_versions.iter().filter(|it| it.name == name).chain(self.group(name)).collect();
        versions.sort_unstable_by_key(|group| group.id);
        versions
    }

    /// All versions of all window views.
    pub fn views(&self) -> impl Iterator<Item = &Arc<FeatureGroup>> {
        self.groups_with_versions().filter(|group| group.view.is_some())
    }

    /// The feature services, sorted by name.
    pub fn services(&self) -> impl ExactSizeIterator<Item = &Arc<FeatureService>> {
        self.services.iter()
    }

    /// The feature service called `name`.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn service(&self, name: &str) -> Result<&Arc<FeatureService>, Error> {
        let place = self.services.binary_search_by(|service| service.name.as_str().cmp(name));
        place
            .map(|place| &self.services[place])
            .map_err(|_| unknown_service(name, self.services.iter().map(|service| service.name.as_str())))
    }

    /// Like [`Self::service`], for a caller who may not list services: the error names no other service.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn service_without_suggestions(&self, name: &str) -> Result<&Arc<FeatureService>, Error> {
        self.service(name)
            .map_err(|error| Error { message: format!("feature service {name:?} does not exist"), ..error })
    }

    /// Describes a feature service for users, at a version; 0 means the current version.
    ///
    /// # Errors
    /// `NotFound` for a version that does not exist.
    pub fn describe_service(&self, service: &FeatureService, version: u32) -> Result<v1::FeatureService, Error> {
        Ok(service.describe(service.version(version)?, |id| self.by_id.get(&id)))
    }

    /// The number and the selections of a feature service's version; 0 means the current version. The selections name
    /// views by their [references](FeatureGroup::reference), and so mean the same in a later catalog.
    ///
    /// # Errors
    /// `NotFound` for an unknown service or version.
    pub fn selections(&self, service: &str, version: u32) -> Result<(u32, Vec<v1::FeatureSelection>), Error> {
        let version = self.service(service)?.version(version)?;
        Ok((version.version, version.describe(|id| self.by_id.get(&id), FeatureGroup::reference)))
    }

    /// The owner of `slot` and the epoch of that ownership; `None` until shards are created.
    pub fn shard_of(&self, slot: Slot) -> Option<(ShardId, Epoch)> {
        self.table.as_ref()?.get(slot)
    }

    /// The slot table; `None` until shards are created.
    pub fn slot_table(&self) -> Option<&Arc<SlotTable>> {
        self.table.as_ref()
    }

    /// The shards, sorted by id.
    pub fn shards(&self) -> &[ShardEntry] {
        &self.shards
    }

    /// The shard with this id.
    pub fn shard(&self, id: ShardId) -> Option<&ShardEntry> {
        self.shards.binary_search_by_key(&id, |shard| shard.id).ok().map(|index| &self.shards[index])
    }

    /// The cluster version, draining nodes and moves of replicas.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The replicas of a shard, or those of the meta group once the cluster is created.
    pub fn raft_group(&self, id: ShardId) -> Option<RaftGroup<'_>> {
        let replicas = if id == ShardId::META { &self.membership.meta_replicas } else { &self.shard(id)?.replicas };
        (!replicas.is_empty()).then(|| self.membership.group(id, replicas))
    }

    /// The meta group and the shards, sorted by id.
    pub fn raft_groups(&self) -> impl Iterator<Item = RaftGroup<'_>> {
        let shards = self.shards.iter().map(|shard| self.membership.group(shard.id, &shard.replicas));
        self.raft_group(ShardId::META).into_iter().chain(shards)
    }

    /// The replicas that a node should run, sorted by group.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = (RaftGroup<'_>, ReplicaId)> {
        self.raft_groups().filter_map(move |group| Some((group, group.replica_on(node)?)))
    }

    /// Whether a replica was removed from its group. That is final, so a stale view never says it wrongly.
    pub fn is_retired(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let is_missing = |group: RaftGroup<'_>| group.members().all(|member| member.replica != replica);
        // What is left of a lost shard stays until its restore has ended.
        let is_replaced = shard != ShardId::META && self.recovery.restoring_shards.is_empty();
        replica.0 < self.next_ids.replica && self.raft_group(shard).map_or(is_replaced, is_missing)
    }

    /// The nodes, sorted by id.
    pub fn nodes(&self) -> &[NodeEntry] {
        &self.nodes
    }

    /// Whether all nodes encrypt their disks.
    pub fn is_encrypted(&self) -> bool {
        !self.nodes().is_empty() && self.nodes().iter().all(|node| !node.wrapping_key.is_empty())
    }

    /// Whether a node or the backup is encrypted. From then on, no other process may store records without encryption.
    pub fn has_wrapping_key(&self) -> bool {
        self.nodes().iter().any(|node| !node.wrapping_key.is_empty())
            || self.backup().is_some_and(|backup| !backup.wrapping_keys.is_empty())
    }

    /// The node with this id.
    pub fn node(&self, id: NodeId) -> Option<&NodeEntry> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok().map(|index| &self.nodes[index])
    }

    /// The address at which a node listens.
    pub fn node_address(&self, id: NodeId) -> Option<&str> {
        self.node(id).map(|node| node.address.as_str())
    }
}
