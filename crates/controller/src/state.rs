//! The input of the controller's decisions: what is requested, and what Kubernetes and the nodes report.

use std::collections::{BTreeMap, BTreeSet};

/// Everything that one round has observed.
#[derive(Debug)]
pub(super) struct State {
    /// The chart's `nodes.count`.
    pub(super) requested_count: u32,
    /// The chart's `nodes.storage.size`.
    pub(super) requested_volume_bytes: u64,
    /// The StatefulSet's `replicas`.
    pub(super) pod_count: u32,
    /// Whether Kubernetes has processed the last change of the StatefulSet, and so knows which pods are outdated.
    pub(super) is_revision_known: bool,
    /// The nodes that the controller has drained. It takes back no other drain.
    pub(super) drained_nodes: BTreeSet<u64>,
    /// By ordinal.
    pub(super) pods: BTreeMap<u32, Pod>,
    /// The names of the pods' volume claims, with the bytes that they request.
    pub(super) claims: Vec<(String, u64)>,
    /// Or the reason why no node has a catalog for the controller.
    pub(super) cluster: Result<Cluster, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) name: String,
    /// Its `resourceVersion`.
    pub(super) version: String,
    pub(super) phase: Phase,
    /// Whether it was created from an earlier template.
    pub(super) is_outdated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It waits for a machine or an image, or its process has ended.
    NotRunning,
    NotReady,
    Ready,
    /// It has been ready for `minReadySeconds`.
    Available,
    Terminating,
}

/// The Granary cluster.
#[derive(Debug)]
pub struct Cluster {
    /// After the loss of a volume, two of them have the same ordinal.
    pub nodes: Vec<Node>,
    /// The replication factor.
    pub replicas_per_shard: usize,
    /// Whether an operator has paused the moves of replicas.
    pub is_paused: bool,
    /// Whether moves of replicas run or are planned. `None` if the leader of the meta group did not respond.
    pub has_moves: Option<bool>,
    /// The address of a node that responds.
    pub admin_address: String,
}

/// A node of the catalog that has the address of a pod of the StatefulSet.
#[derive(Debug, Default)]
pub struct Node {
    /// Its id in the catalog.
    pub id: u64,
    /// The number of its pod.
    pub ordinal: u32,
    /// Whether it has answered as this node.
    pub responds: bool,
    /// Whether the cluster no longer waits for it.
    pub is_lost: bool,
    /// Whether its replicas are being moved away.
    pub is_draining: bool,
    /// Includes replicas that are being copied to it.
    pub has_replicas: bool,
    /// Whether it is removing the data of its former replicas. False once it is lost, or has taken too long.
    pub is_cleaning_disk: bool,
    /// The first objection of `can-stop`.
    pub reason_not_to_stop: Option<String>,
}

impl Cluster {
    /// The node that responds in the pod with this ordinal.
    pub(super) fn node_in(&self, ordinal: u32) -> Option<&Node> {
        self.nodes.iter().find(|node| node.ordinal == ordinal && node.responds)
    }
}
