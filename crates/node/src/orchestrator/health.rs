//! The health of nodes and replicas, from the catalog and the responses to heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::{CatalogView, GROWTH_AND_RELAY_VERSION, NodeEntry, RaftGroup, ReplicaEntry};
use granary_placement::rebalancer::{self, Health, Layout};
use granary_proto::internal::{DiskState, HeartbeatResponse, ReplicaReport};
use granary_types::{NodeId, ShardId};
use tokio::time::Instant;

/// A node that is not expected back is lost after this time: another one has its address, or it is draining.
const UNEXPECTED_LOST_AFTER: Duration = Duration::from_secs(5);
/// A replica that has applied this many entries fewer than another one is not healthy.
const ENTRIES_BEHIND_MAX: u64 = 1_000;
/// How long a drain waits for a node without replicas to clean its disk.
const CLEANING_TIMEOUT: Duration = Duration::from_mins(5);

/// What the heartbeats to one node have shown.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeReport {
    last_response: Arc<HeartbeatResponse>,
    /// When the first of the heartbeats failed that have failed since.
    down_since: Option<Instant>,
    /// Since when the node has no replicas in the catalog, but has not reported a clean disk.
    cleaning_since: Option<Instant>,
}

impl NodeReport {
    pub(super) fn record(&mut self, response: Option<HeartbeatResponse>, has_replicas: bool, now: Instant) {
        match response {
            Some(response) => (self.last_response, self.down_since) = (Arc::new(response), None),
            None => self.down_since = self.down_since.or(Some(now)),
        }
        let is_cleaning = !has_replicas && !self.last_response.is_disk_clean;
        self.cleaning_since = is_cleaning.then_some(self.cleaning_since.unwrap_or(now));
    }
}

/// The cluster at one moment.
#[derive(Debug)]
pub(crate) struct ClusterHealth<'a> {
    pub(super) view: &'a CatalogView,
    pub(super) lost_after: Duration,
    /// The configured number.
    pub(super) replicas: usize,
    reports: BTreeMap<NodeId, NodeReport>,
    avoided: BTreeSet<NodeId>,
    now: Instant,
}

impl<'a> ClusterHealth<'a> {
    pub(super) fn new(
        view: &'a CatalogView,
        reports: BTreeMap<NodeId, NodeReport>,
        avoided: BTreeSet<NodeId>,
        now: Instant,
        (lost_after, replicas): (Duration, usize),
    ) -> Self {
        Self { view, lost_after, replicas, reports, avoided, now }
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.down_since.is_none())
    }

    /// A node that a restore has banned is down for good.
    pub(super) fn is_down_for(&self, node: NodeId, time: Duration) -> bool {
        self.view.recovery().banned_nodes.contains(&node.0)
            || self
                .reports
                .get(&node)
                .and_then(|report| report.down_since)
                .is_some_and(|since| self.now - since >= time)
    }

    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.view.membership().draining.contains(&node)
    }

    /// Whether a drain has taken all replicas from the node, so that nothing is missing without it.
    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        self.is_draining(node) && self.view.replicas_on(node).next().is_none()
    }

    /// Whether another node responds at this one's address, as after the loss of its disk.
    pub(super) fn has_successor(&self, node: &NodeEntry) -> bool {
        self.is_down_for(node.id, UNEXPECTED_LOST_AFTER)
            && self.view.nodes().iter().any(|other| other.address == node.address && self.is_up(other.id))
    }

    /// Whether the node's replicas should be replaced.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        self.is_down_for(node, self.lost_after)
            || self.is_draining(node) && self.is_down_for(node, UNEXPECTED_LOST_AFTER)
            || self.view.node(node).is_none_or(|entry| self.has_successor(entry))
    }

    pub(super) fn disk(&self, node: NodeId) -> DiskState {
        let cleaning_since = self.reports.get(&node).and_then(|report| report.cleaning_since);
        if self.view.replicas_on(node).next().is_some() {
            DiskState::InUse
        } else if self.last_response(node).is_some_and(|response| response.is_disk_clean) {
            DiskState::Clean
        } else if self.is_lost(node) {
            DiskState::Unknown
        } else if cleaning_since.is_some_and(|since| self.now - since >= CLEANING_TIMEOUT) {
            DiskState::Overdue
        } else {
            DiskState::Cleaning
        }
    }

    pub(super) fn last_response(&self, node: NodeId) -> Option<&HeartbeatResponse> {
        self.reports.get(&node).map(|report| &*report.last_response)
    }

    pub(super) fn zone(&self, node: NodeId) -> String {
        self.last_response(node).map(|response| response.zone.clone()).unwrap_or_default()
    }

    /// The highest cluster version that all nodes support, other than lost ones. 0 while one of them is down, because
    /// it may come back with any build.
    pub(super) fn supported_version(&self) -> u32 {
        let nodes = self.view.nodes().iter().map(|node| node.id).filter(|node| !self.is_lost(*node));
        let version = |node| self.last_response(node).filter(|_| self.is_up(node)).map_or(0, |it| it.supported_version);
        nodes.map(version).min().unwrap_or(0)
    }

    fn report(&self, shard: ShardId, member: ReplicaEntry) -> Option<&ReplicaReport> {
        let replicas = &self.last_response(member.node).filter(|_| self.is_up(member.node))?.replicas;
        let report = &replicas[replicas.binary_search_by_key(&shard.0, |report| report.shard).ok()?];
        (report.replica == member.replica.0).then_some(report)
    }

    /// The leader of a group. Of two that claim it, this is the one that has applied more.
    pub(super) fn leader(&self, group: RaftGroup<'_>) -> Option<(ReplicaEntry, &ReplicaReport)> {
        let reports = group.members().filter_map(|member| Some((member, self.report(group.id, member)?)));
        reports.filter(|(_, report)| report.leads).max_by_key(|(_, report)| report.applied_index)
    }

    pub(super) fn of_replica(&self, group: RaftGroup<'_>, member: ReplicaEntry) -> Health {
        let is_current = |report: &ReplicaReport| {
            let mut all = group.members().filter_map(|other| self.report(group.id, other));
            all.all(|other| report.applied_index + ENTRIES_BEHIND_MAX >= other.applied_index)
        };
        match self.report(group.id, member) {
            Some(report) if report.damaged => Health::Lost,
            Some(report) if report.caught_up && is_current(report) => Health::Healthy,
            None if self.is_lost(member.node) => Health::Lost,
            _ => Health::Unavailable,
        }
    }

    /// The id, the target and a measure of progress of each move whose new replica has not caught up.
    pub(super) fn copying(&self) -> impl Iterator<Item = (u64, NodeId, u64)> {
        self.view.raft_groups().filter_map(|group| {
            let to = group.learner().filter(|to| self.of_replica(group, *to) != Health::Healthy)?;
            let progress = self.report(group.id, to).map_or(0, |it| it.applied_index + it.snapshot_bytes_received);
            Some((to.replica.0, to.node, progress))
        })
    }

    /// The input of the rebalancer.
    pub(super) fn layout(&self) -> Layout {
        let version = self.view.membership().cluster_version;
        let is_supported = |id| self.last_response(id).is_some_and(|it| it.supported_version >= version);
        let node = |id| rebalancer::Node {
            zone: self.zone(id),
            is_up: self.is_up(id) && is_supported(id),
            is_draining: self.is_draining(id),
            is_lost: self.is_lost(id),
            is_avoided: self.avoided.contains(&id),
        };
        let group = |group: RaftGroup<'_>| rebalancer::Group {
            replicas: group.old_voters().map(|member| (member.node, self.of_replica(group, member))).collect(),
            is_moving: group.moving.is_some(),
        };
        let mut layout = Layout {
            nodes: self.view.nodes().iter().map(|entry| (entry.id, node(entry.id))).collect(),
            groups: self.view.raft_groups().map(|listed| (listed.id, group(listed))).collect(),
            wanted_replicas: if version >= GROWTH_AND_RELAY_VERSION { self.replicas } else { 0 },
        };
        for (shard, moving) in &self.view.membership().moves {
            layout.apply(*shard, moving.from.map(|it| it.node), moving.to_node);
        }
        layout
    }
}

#[cfg(test)]
mod tests {
    use granary_catalog::CatalogState;
    use granary_proto::internal::meta_command::Command;
    use granary_proto::internal::{MetaCommand, RegisterNode};
    use granary_types::ClusterId;

    use super::*;

    #[test]
    fn the_wait_for_a_clean_disk_ends_also_if_the_node_is_slow_or_lost() {
        let (node, mut state) = (NodeId(100), CatalogState::new(ClusterId(1)));
        let register =
            RegisterNode { node: 0, uuid: vec![7; 16].into(), address: "n4:4".to_owned(), ..Default::default() };
        let command = MetaCommand { command: Some(Command::RegisterNode(register)) };
        state.apply(1, &command).expect("is known");
        let (view, start, mut report) = (state.view(), Instant::now(), NodeReport::default());
        for (minute, is_disk_clean, expected) in [
            (0, Some(false), DiskState::Cleaning),
            (4, Some(false), DiskState::Cleaning),
            (5, Some(false), DiskState::Overdue),
            (6, None, DiskState::Overdue),
            (16, None, DiskState::Unknown),
            (17, Some(true), DiskState::Clean),
            (18, None, DiskState::Clean),
            (60, None, DiskState::Clean),
        ] {
            let now = start + Duration::from_mins(minute);
            let response = is_disk_clean.map(|is_disk_clean| HeartbeatResponse { is_disk_clean, ..Default::default() });
            report.record(response, false, now);
            let reports = BTreeMap::from([(node, report.clone())]);
            let health = ClusterHealth::new(&view, reports, BTreeSet::new(), now, (Duration::from_mins(10), 3));
            assert_eq!(health.disk(node), expected, "in minute {minute}");
        }
    }
}
