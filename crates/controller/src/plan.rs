//! The controller's decisions, as a pure function of the observed [`State`].
//!
//! - A pod is removed only if its node is drained, and is not cleaning its disk.
//! - A node that responds is restarted only if all other pods are available and `can-stop` agrees.
//! - No volume is ever deleted.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::state::{Cluster, Node, Phase, Pod, State};

/// What to do in one round.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The StatefulSet's `replicas`.
    pub(super) pod_count: u32,
    /// Must be stored before `set_draining` is applied.
    pub(super) drained_nodes: BTreeSet<u64>,
    pub(super) set_draining: Option<(u64, bool)>,
    pub(super) restart: Option<Restart>,
    /// Whether one pod may be unavailable because of an eviction.
    pub(super) is_budget_open: bool,
    pub(super) claims_to_grow: Vec<String>,
    /// What is not as requested yet, for people.
    pub(super) pending: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Restart {
    /// Uses the disruption budget, so that `kubectl drain` cannot stop another pod at the same time.
    Evict(Pod),
    /// For a pod that is not ready. The change may be what repairs it.
    Delete(Pod),
}

impl Plan {
    pub(super) fn new(state: &State) -> Self {
        // This takes back a `kubectl scale`, which may have stopped the majority of the meta group.
        let nodes = state.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let in_use = nodes.filter(|node| node.has_replicas).map(|node| node.ordinal + 1).max();
        let pod_count = state.pod_count.max(state.requested_count).max(in_use.unwrap_or(0));
        let mut plan = Self { pod_count, drained_nodes: state.drained_nodes.clone(), ..Self::default() };
        if state.pod_count != state.requested_count {
            plan.pending.push(format!("there are {} pods instead of {}", state.pod_count, state.requested_count));
        }
        match &state.cluster {
            Ok(cluster) if cluster.has_moves.is_some() => plan.scale(state, cluster),
            Ok(_) => plan.pending.push("the leader of the meta group does not respond".to_owned()),
            Err(error) => plan.pending.push(format!("the cluster does not respond: {error}")),
        }
        plan.limit_disruptions(state);
        plan.grow_volumes(state);
        plan
    }

    fn scale(&mut self, state: &State, cluster: &Cluster) {
        let absent =
            (0..state.requested_count).map(|ordinal| u32::from(cluster.node_in(ordinal).is_none())).sum::<u32>();
        let staying = state.requested_count + if needs_spares(cluster) { absent } else { 0 };
        self.pod_count = self.pod_count.max(staying);
        self.drained_nodes.retain(|id| cluster.nodes.iter().any(|node| node.id == *id && node.is_draining));
        let needed = cluster.nodes.iter().find(|it| it.ordinal < staying && self.drained_nodes.contains(&it.id));
        if let Some(node) = needed {
            self.set_draining = Some((node.id, false));
            self.pending.push(format!("node {} is needed again", node.id));
        } else if absent == 0 && self.pod_count > staying {
            self.shrink(staying, cluster);
        }
        if cluster.has_moves == Some(true) {
            let moves =
                if cluster.is_paused { "moves wait for `granary cluster resume`" } else { "replicas are moving" };
            self.pending.push(moves.to_owned());
        }
    }

    /// Drains all nodes that leave, so that no replica is moved twice, and removes the highest pod when it is empty.
    fn shrink(&mut self, staying: u32, cluster: &Cluster) {
        let undrained = cluster.nodes.iter().filter(|node| node.ordinal >= staying && !node.is_draining);
        let highest = self.pod_count - 1;
        if let Some(node) = undrained.max_by_key(|node| node.ordinal) {
            self.drained_nodes.insert(node.id);
            self.set_draining = Some((node.id, true));
        } else if cluster.nodes.iter().any(|node| node.ordinal == highest && node.is_cleaning_disk) {
            self.pending.push(format!("pod {highest} is cleaning its disk"));
        } else if !cluster.nodes.iter().any(|node| node.ordinal == highest && node.has_replicas) {
            self.pod_count = highest;
        }
    }

    /// Opens or closes the budget, and chooses the next pod of a rolling change.
    fn limit_disruptions(&mut self, state: &State) {
        let objections: Vec<_> = (0..self.pod_count).filter_map(|ordinal| objection(state, ordinal)).collect();
        let is_healthy = objections.is_empty();
        // With one pod down, an open budget admits only that pod's eviction. Its machine must remain drainable.
        let is_only_one_down = |ordinal: u32| is_down(state, ordinal) && are_others_available(state, ordinal);
        self.is_budget_open = is_healthy || (0..self.pod_count).any(is_only_one_down);
        let unavailable = (0..self.pod_count).find_map(|ordinal| unavailability(state, ordinal));
        self.pending.extend(unavailable.or_else(|| objections.into_iter().next()));
        if !state.is_revision_known {
            self.pending.push("Kubernetes has not processed the last change yet".to_owned());
            return;
        }
        let outdated: Vec<_> = state.pods.range(..self.pod_count).rev().filter(|(_, pod)| pod.is_outdated).collect();
        if !outdated.is_empty() {
            self.pending.push(format!("outdated pods: {}", outdated.len()));
        }
        self.restart = outdated.into_iter().find_map(|(&ordinal, pod)| {
            if is_healthy {
                return Some(Restart::Evict(pod.clone()));
            }
            let can_stop = node_in(state, ordinal).is_some_and(|node| node.reason_not_to_stop.is_none());
            let is_stuck = pod.phase == Phase::NotReady && can_stop && are_others_available(state, ordinal);
            (is_stuck || is_down(state, ordinal)).then(|| Restart::Delete(pod.clone()))
        });
    }

    fn grow_volumes(&mut self, state: &State) {
        let small = state.claims.iter().filter(|(_, bytes)| *bytes < state.requested_volume_bytes);
        self.claims_to_grow = small.map(|(name, _)| name.clone()).collect();
        self.pending.extend(self.claims_to_grow.first().map(|claim| format!("{claim} is too small")));
    }
}

/// Whether lost replicas cannot be replaced, because every node that is left has one of their shard.
fn needs_spares(cluster: &Cluster) -> bool {
    let usable = cluster.nodes.iter().filter(|node| node.responds && !node.is_draining).count();
    usable < cluster.replicas_per_shard && cluster.nodes.iter().any(|node| node.is_lost && node.has_replicas)
}

fn node_in(state: &State, ordinal: u32) -> Option<&Node> {
    state.cluster.as_ref().ok()?.node_in(ordinal)
}

/// Why no pod may be evicted because of this one. A budget cannot tell pods apart.
fn objection(state: &State, ordinal: u32) -> Option<String> {
    unavailability(state, ordinal).or_else(|| {
        let reason = node_in(state, ordinal)?.reason_not_to_stop.as_ref()?;
        Some(format!("pod {ordinal} cannot be stopped: {reason}"))
    })
}

fn unavailability(state: &State, ordinal: u32) -> Option<String> {
    let problem = match state.pods.get(&ordinal).map(|pod| pod.phase) {
        None => "does not exist",
        Some(Phase::Terminating) => "is terminating",
        Some(Phase::NotRunning) => "is not running",
        Some(Phase::NotReady) => "is not ready",
        Some(Phase::Ready) => "has only just become ready",
        Some(Phase::Available) if node_in(state, ordinal).is_none() => "does not respond",
        Some(Phase::Available) => return None,
    };
    Some(format!("pod {ordinal} {problem}"))
}

fn are_others_available(state: &State, ordinal: u32) -> bool {
    (0..state.pod_count).all(|other| other == ordinal || unavailability(state, other).is_none())
}

/// Whether the pod serves nobody, so that stopping it takes nothing away.
fn is_down(state: &State, ordinal: u32) -> bool {
    // A controller that reaches no node while some are ready is cut off, and knows nothing about the others.
    let has_ready_pods = state.pods.values().any(|pod| matches!(pod.phase, Phase::Ready | Phase::Available));
    let is_cut_off = state.cluster.is_err() && has_ready_pods;
    let phase = state.pods.get(&ordinal).map(|pod| pod.phase);
    let looks_down = phase == Some(Phase::NotRunning) || (phase == Some(Phase::NotReady) && !is_cut_off);
    looks_down && node_in(state, ordinal).is_none()
}
