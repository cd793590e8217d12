//! Lineage: which groups, views, services and saved training sets read which (`docs/guides/lineage.md`).
//!
//! The graph is computed from the catalog and the saved sets for each request. What the caller may not describe never
//! enters the graph, so no edge, selection or error can reveal it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, FeatureService, ServiceVersion};
use granary_proto::v1::{GetLineageRequest, Lineage, LineageEdge, LineageNode, SavedTrainingSet};
use granary_types::{ApiError, ErrorKind, FeatureGroup};

use crate::Error;
use crate::service::Inner;

impl Inner {
    pub(crate) fn lineage(
        self: Arc<Self>,
        caller: Caller,
        request: GetLineageRequest,
    ) -> BoxFuture<'static, Result<Lineage, Error>> {
        Box::pin(async move {
            check_request(&caller, &request)?;
            // A definition may have changed a moment ago. Without the meta group, the last catalog is used.
            self.update_catalog(0).await;
            let sets = self.visible_sets(&caller).await?;
            let catalog = Arc::clone(&self.catalog.borrow());
            let lineage = visible_lineage(&caller, &catalog, &sets)?;
            Ok(if request.name.is_empty() { lineage } else { select(lineage, &request)? })
        })
    }
}

fn check_request(caller: &Caller, GetLineageRequest { name, kind }: &GetLineageRequest) -> Result<(), ApiError> {
    if !kind.is_empty() && (name.is_empty() || !LineageNode::KINDS.contains(&kind.as_str())) {
        let kinds = LineageNode::KINDS;
        return Err(ApiError::invalid(format!("a kind needs a name, and is one of {kinds:?}: kind={kind:?}")));
    }
    if name.is_empty() {
        caller.authorize(Action::ListFeatureGroups, Resource::Cluster)?;
        caller.authorize(Action::ListFeatureServices, Resource::Cluster)?;
    }
    Ok(())
}

fn visible_lineage(caller: &Caller, catalog: &CatalogView, sets: &[SavedTrainingSet]) -> Result<Lineage, ApiError> {
    let mut builder = Builder::default();
    let mut groups: Vec<_> = catalog.groups_with_versions().collect();
    // Groups stay in the order of their names. A view has a higher id than its inputs, and a log than the inputs of its service.
    groups.sort_by_key(|group| (group.view_sql().is_some() || group.serving_log.is_some()).then_some(group.id));
    let (mut versions, mut logged) = (Vec::new(), HashMap::new());
    for service in catalog.services() {
        if caller.may(Action::DescribeFeatureService, Resource::Service(&service.name))? {
            for version in &service.versions {
                match catalog.serving_log(service, version) {
                    Some(log) if caller.may(Action::DescribeFeatureGroup, Resource::Group(log))? => {
                        logged.insert(log.id, (service, version));
                    }
                    _ => versions.push((service, version)),
                }
            }
        }
    }
    for group in groups {
        if caller.may(Action::DescribeFeatureGroup, Resource::Group(group))? {
            let writer = logged.get(&group.id).map(|(service, version)| builder.add_service(service, version));
            builder.add_group(group, writer);
        }
    }
    for (service, version) in versions {
        builder.add_service(service, version);
    }
    for set in sets {
        builder.add_training_set(set);
    }
    Ok(builder.lineage)
}

/// A graph to which each node is added after its inputs. An input that was not added gets no edge.
#[derive(Default)]
struct Builder<'a> {
    lineage: Lineage,
    /// The indexes of the nodes, by the id of the group.
    groups: HashMap<u32, usize>,
    /// The indexes of the nodes, by the name and the version of the service.
    services: HashMap<(String, u32), (usize, &'a ServiceVersion)>,
}

impl<'a> Builder<'a> {
    /// `writer` is the node of the service whose serving log the group is.
    fn add_group(&mut self, group: &FeatureGroup, writer: Option<usize>) {
        let (prefix, inputs) = match (&group.view, &group.schedule) {
            (Some(view), _) => ("view", vec![view.source.0]),
            (_, Some(view)) => ("view", view.direct_inputs().map(|input| input.group.0).collect()),
            (None, None) => ("group", Vec::new()),
        };
        let node = LineageNode {
            version: group.view_version.map_or(0, |version| version.number),
            is_current: group.is_current(),
            owner: group.tags.get("owner").cloned().unwrap_or_default(),
            ..new_node(LineageNode::kind_of(group), &group.name)
        };
        let index = self.add(prefix, node, self.nodes_of(inputs).into_iter().chain(writer).collect());
        self.groups.insert(group.id.0, index);
    }

    /// Returns the index of the version's node.
    fn add_service(&mut self, service: &FeatureService, version: &'a ServiceVersion) -> usize {
        let node = LineageNode {
            version: version.version,
            is_current: version.version == service.current,
            owner: service.tags.get("owner").cloned().unwrap_or_default(),
            ..new_node(LineageNode::SERVICE, &service.name)
        };
        let index = self.add("service", node, self.nodes_of(groups_of(version)));
        self.services.insert((service.name.clone(), version.version), (index, version));
        index
    }

    /// A set reads the groups of its labels, and its service. If the graph lacks that service, the set reads what it has
    /// joined, and in place of a window view that the graph lacks, the view's source.
    fn add_training_set(&mut self, set: &SavedTrainingSet) {
        let (mut joined, mut inputs) = (BTreeSet::new(), BTreeSet::new());
        for (source, join) in set.feature_group_ids.iter().zip(0_u32..) {
            let group = set.view_ids.get(&join).unwrap_or(source);
            joined.insert(*group);
            inputs.extend(self.groups.get(group).or(self.groups.get(source)).copied());
        }
        // The service may have been deleted, and another service may have its name now.
        if let Some(&(service, version)) =
            self.services.get(&(set.feature_service.clone(), set.feature_service_version))
            && version.created_at_ms <= set.created_at_ms
            && groups_of(version) == joined
        {
            inputs = BTreeSet::from([service]);
        }
        inputs.extend(self.nodes_of(set.label_versions.keys().copied()));
        self.add("training-set", new_node(LineageNode::TRAINING_SET, &set.name), inputs);
    }

    fn nodes_of(&self, groups: impl IntoIterator<Item = u32>) -> BTreeSet<usize> {
        groups.into_iter().filter_map(|id| self.groups.get(&id).copied()).collect()
    }

    /// Gives the node an id that begins with `prefix`, and returns its index.
    fn add(&mut self, prefix: &str, node: LineageNode, inputs: BTreeSet<usize>) -> usize {
        let (Lineage { nodes, edges }, id) = (&mut self.lineage, format!("{prefix}:{}", node.reference()));
        for input in inputs {
            edges.push(LineageEdge { upstream: nodes[input].id.clone(), downstream: id.clone() });
        }
        nodes.push(LineageNode { id, ..node });
        nodes.len() - 1
    }
}

fn new_node(kind: &str, name: &str) -> LineageNode {
    LineageNode { kind: kind.to_owned(), name: name.to_owned(), is_current: true, ..LineageNode::default() }
}

fn groups_of(version: &ServiceVersion) -> BTreeSet<u32> {
    version.selections.iter().map(|selection| selection.group.0).collect()
}

/// Keeps the nodes that a request names, the nodes upstream and downstream of them, and all edges between these nodes.
fn select(mut lineage: Lineage, GetLineageRequest { name, kind }: &GetLineageRequest) -> Result<Lineage, ApiError> {
    for node in &mut lineage.nodes {
        node.is_selected = (kind.is_empty() || node.kind == *kind) && (node.name == *name || node.reference() == *name);
    }
    let selected: Vec<usize> = (0..lineage.nodes.len()).filter(|node| lineage.nodes[*node].is_selected).collect();
    if selected.is_empty() {
        let what = if kind.is_empty() { "feature group, view, service or training set" } else { kind.as_str() };
        return Err(ApiError::new(ErrorKind::NotFound, format!("there is no {what} {name:?} that you may describe")));
    }
    let (neighbours, mut kept) = (lineage.neighbours(), HashSet::new());
    for next in [&neighbours.upstream, &neighbours.downstream] {
        let (mut waiting, mut seen) = (selected.clone(), HashSet::new());
        while let Some(node) = waiting.pop() {
            kept.insert(lineage.nodes[node].id.clone());
            waiting.extend(next[node].iter().copied().filter(|other| seen.insert(*other)));
        }
    }
    lineage.nodes.retain(|node| kept.contains(&node.id));
    lineage.edges.retain(|edge| kept.contains(&edge.upstream) && kept.contains(&edge.downstream));
    Ok(lineage)
}
