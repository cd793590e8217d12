//! Nodes that give no sign of life. They may be gone, or serve on the other side of a partition.

use super::{ClusterState, Group, Problem};

impl ClusterState {
    /// The groups whose majority depends on silent nodes. Nothing that cannot be undone is advised on such evidence.
    pub(super) fn reach_problem(&self, groups: &[Group]) -> Option<Problem> {
        let unknown = groups.iter().filter(|it| !self.has_majority(it) && self.may_have_majority(it)).count();
        let silent: Vec<_> = self.nodes.iter().filter(|node| node.is_silent).map(|node| node.id.to_string()).collect();
        (unknown > 0).then(|| {
            let (noun, names) = (if silent.len() == 1 { "node" } else { "nodes" }, silent.join(" and "));
            Problem::new(
                format!("{noun} {names} cannot be reached from here, so it is unknown whether {unknown} Raft groups serve"),
                "run `granary status` on another machine; repair the network if the nodes serve there, and otherwise start \
                 them; only if their disks are gone, see docs/operations/lost-cluster.md",
            )
        })
    }

    pub(super) fn is_silent(&self, id: u64) -> bool {
        self.nodes.iter().any(|node| node.id == id && node.is_silent)
    }

    /// Whether the running replicas are a majority together with those on silent nodes.
    pub(super) fn may_have_majority(&self, group: &Group) -> bool {
        let possible =
            group.members.iter().filter(|node| self.replica(group, **node).is_some() || self.is_silent(**node));
        possible.count() >= group.majority()
    }
}
