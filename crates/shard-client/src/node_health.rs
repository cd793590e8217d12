//! The nodes that did not respond lately, which are called after the other replicas until a probe has reached them.
//!
//! No request of a caller serves as the probe: each would wait for the timeout again, as long as the node hangs.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_types::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The unhealthy nodes.
#[derive(Debug, Default)]
pub(crate) struct NodeHealth(Mutex<BTreeMap<NodeId, Unhealthy>>);

#[derive(Debug, Clone, Copy)]
enum Unhealthy {
    /// When a call or a probe last failed.
    Since(Instant),
    /// A probe is in flight.
    Probed,
}

impl NodeHealth {
    pub(crate) fn is_unhealthy(&self, node: NodeId) -> bool {
        self.0.lock().contains_key(&node)
    }

    pub(crate) fn unhealthy(&self) -> Vec<NodeId> {
        self.0.lock().keys().copied().collect()
    }

    /// Records that a call to the node has failed.
    pub(crate) fn mark_unhealthy(&self, node: NodeId, now: Instant) {
        let mut nodes = self.0.lock();
        if let Unhealthy::Since(since) = nodes.entry(node).or_insert(Unhealthy::Since(now)) {
            *since = now;
        }
    }

    /// The nodes whose last failure is `interval` ago. The caller must probe each, and then call [`Self::end_probe`].
    pub(crate) fn begin_probes(&self, now: Instant, interval: Duration) -> Vec<NodeId> {
        let mut due = Vec::new();
        for (node, state) in self.0.lock().iter_mut() {
            if matches!(*state, Unhealthy::Since(since) if now.saturating_duration_since(since) >= interval) {
                *state = Unhealthy::Probed;
                due.push(*node);
            }
        }
        due
    }

    pub(crate) fn end_probe(&self, node: NodeId, has_failed: bool, now: Instant) {
        let mut nodes = self.0.lock();
        if has_failed {
            nodes.insert(node, Unhealthy::Since(now))
        } else {
            nodes.remove(&node)
        };
    }
}
