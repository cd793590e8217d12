//! The metrics of window views, for the shards that this node leads.

use prometheus::core::Collector;
use prometheus::{GaugeVec, IntCounter, IntGauge, Opts, Registry};

/// Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ViewMetrics {
    pub(crate) lag: GaugeVec,
    pub(crate) unready_shards: GaugeVec,
    pub(crate) outbox_bytes: IntGauge,
    pub(crate) events: IntCounter,
    pub(crate) expression_errors: IntCounter,
}

impl ViewMetrics {
    pub(super) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let by_view =
            |name: &str, help: &str| registered(registry, GaugeVec::new(Opts::new(name, help), &["feature_group"])?);
        let counter = |name: &str, help: &str| registered(registry, IntCounter::new(name, help)?);
        let outbox = IntGauge::new(
            "granary_node_view_outbox_bytes",
            "Memory of the puts that this node's leaders keep for views",
        );
        Ok(Self {
            lag: by_view(
                "granary_node_view_lag_seconds",
                "Age of the oldest put that this node has not delivered to a view",
            )?,
            unready_shards: by_view(
                "granary_node_view_unready_shards",
                "Shards led by this node that refuse reads of a view",
            )?,
            outbox_bytes: registered(registry, outbox?)?,
            events: counter("granary_node_view_events_total", "Events that this node has computed for views")?,
            expression_errors: counter(
                "granary_node_expression_errors_total",
                "Keys and arguments of views that an error made null",
            )?,
        })
    }
}

fn registered<T: Collector + Clone + 'static>(registry: &Registry, metric: T) -> prometheus::Result<T> {
    registry.register(Box::new(metric.clone())).map(|()| metric)
}
