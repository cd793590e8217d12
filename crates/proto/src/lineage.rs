//! The lineage graph as the query service, the command line and the console walk it.

use std::collections::HashMap;

use granary_types::FeatureGroup;

use crate::v1::{Lineage, LineageNode};

/// The neighbours of each node of a [`Lineage`]. Nodes are indexes into its `nodes`.
#[derive(Debug, Clone)]
pub struct Neighbours {
    /// For each node, the nodes that it reads. Their indexes are lower.
    pub upstream: Vec<Vec<usize>>,
    /// For each node, the nodes that read it. Their indexes are higher.
    pub downstream: Vec<Vec<usize>>,
}

impl Lineage {
    /// The edges by node, in the order of `edges`.
    pub fn neighbours(&self) -> Neighbours {
        let indexes: HashMap<&String, usize> = self.nodes.iter().map(|node| &node.id).zip(0..).collect();
        let empty = vec![Vec::new(); self.nodes.len()];
        let mut neighbours = Neighbours { upstream: empty.clone(), downstream: empty };
        for edge in &self.edges {
            if let (Some(&input), Some(&reader)) = (indexes.get(&edge.upstream), indexes.get(&edge.downstream)) {
                neighbours.upstream[reader].push(input);
                neighbours.downstream[input].push(reader);
            }
        }
        neighbours
    }
}

impl LineageNode {
    /// The kind of a feature group that is no view.
    pub const GROUP: &str = "feature group";
    /// The kind of a version of a window view.
    pub const WINDOW_VIEW: &str = "window view";
    /// The kind of a version of a scheduled view.
    pub const SCHEDULED_VIEW: &str = "scheduled view";
    /// The kind of a version of a feature service.
    pub const SERVICE: &str = "feature service";
    /// The kind of a saved training set.
    pub const TRAINING_SET: &str = "training set";
    /// All kinds.
    pub const KINDS: [&str; 5] =
        [Self::GROUP, Self::WINDOW_VIEW, Self::SCHEDULED_VIEW, Self::SERVICE, Self::TRAINING_SET];

    /// The kind of a group's or a view's node.
    pub fn kind_of(group: &FeatureGroup) -> &'static str {
        match (&group.view, &group.schedule) {
            (Some(_), _) => Self::WINDOW_VIEW,
            (_, Some(_)) => Self::SCHEDULED_VIEW,
            (None, None) => Self::GROUP,
        }
    }

    /// The name with the version, if the node has a version: `cards@2`.
    pub fn reference(&self) -> String {
        if self.version == 0 { self.name.clone() } else { format!("{}@{}", self.name, self.version) }
    }

    /// For people, such as `window view, not current, owner risk`.
    pub fn summary(&self) -> String {
        let state = if self.is_current { "" } else { ", not current" };
        let owner = if self.owner.is_empty() { String::new() } else { format!(", owner {}", self.owner) };
        format!("{}{state}{owner}", self.kind)
    }
}
