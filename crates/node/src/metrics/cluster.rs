//! Metrics of the cluster as this node sees it: its nodes, its version, and moves of replicas.

use granary_catalog::CatalogView;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

#[derive(Debug)]
pub(crate) struct ClusterMetrics {
    known_nodes: IntGauge,
    draining_nodes: IntGauge,
    unreachable_nodes: IntGauge,
    version: IntGauge,
    paused: IntGauge,
    running_moves: IntGauge,
    started_moves: IntCounterVec,
    active_sources: IntGaugeVec,
}

impl ClusterMetrics {
    pub(super) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        let help = "Moves of replicas that this node started as the leader of the meta group";
        let started_moves = IntCounterVec::new(Opts::new("granary_node_started_moves_total", help), &["reason"])?;
        registry.register(Box::new(started_moves.clone()))?;
        let help = "1 for each source that is neither paused nor stopped, and so needs a consumer";
        let active_sources = IntGaugeVec::new(Opts::new("granary_node_active_source", help), &["source"])?;
        registry.register(Box::new(active_sources.clone()))?;
        Ok(Self {
            known_nodes: gauge("granary_node_known_nodes", "Nodes in the catalog")?,
            draining_nodes: gauge("granary_node_draining_nodes", "Nodes that are draining or drained")?,
            unreachable_nodes: gauge(
                "granary_node_unreachable_nodes",
                "Nodes that do not respond to the leader of the meta group; 0 on the others",
            )?,
            version: gauge("granary_node_cluster_version", "The cluster version, which all nodes must support")?,
            paused: gauge("granary_node_moves_paused", "1 while automatic moves and repairs are paused")?,
            running_moves: gauge("granary_node_running_moves", "Moves of replicas in progress in the cluster")?,
            started_moves,
            active_sources,
        })
    }

    pub(crate) fn export(&self, view: &CatalogView) {
        let membership = view.membership();
        set(&self.known_nodes, view.nodes().len());
        set(&self.draining_nodes, membership.draining.len());
        set(&self.running_moves, membership.moves.len());
        self.version.set(membership.cluster_version.into());
        self.paused.set(membership.is_paused.into());
        self.active_sources.reset();
        view.sources()
            .filter(|it| it.is_active())
            .for_each(|it| self.active_sources.with_label_values(&[&it.name]).set(1));
    }

    pub(crate) fn set_unreachable_nodes(&self, count: usize) {
        set(&self.unreachable_nodes, count);
    }

    pub(crate) fn count_move(&self, reason: &str) {
        self.started_moves.with_label_values(&[reason]).inc();
    }
}

fn set(gauge: &IntGauge, count: usize) {
    gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
}
