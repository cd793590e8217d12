//! The gauges that say whether a process has met another cluster (ID-1), cannot use its warehouse, or is flooded.

use prometheus::{IntGauge, PullingGauge, Registry, Result};

/// Adds the gauge whose value `is_replaced` gives. Fails only if its name is taken.
pub(crate) fn register_cluster_mismatch(
    registry: &Registry,
    is_replaced: impl Fn() -> bool + Send + Sync + 'static,
) -> Result<()> {
    let help = "1 while the nodes or seeds belong to another cluster than this process, which then refuses requests";
    register_flag(registry, "granary_cluster_mismatch", help, is_replaced)
}

/// Adds the gauge that follows the owner of `warehouse`. Fails only if its name is taken.
#[cfg(feature = "offline")]
pub(crate) fn register_warehouse_refused(
    registry: &Registry,
    warehouse: std::sync::Arc<granary_offline_store::Warehouse>,
) -> Result<()> {
    let help = "1 while this process does not use its warehouse, because its cluster is not the owner or is gone";
    register_flag(registry, "granary_warehouse_refused", help, move || warehouse.owner().is_err())
}

/// Adds a gauge that is 1 while `is_set`. Fails only if its name is taken.
pub(crate) fn register_flag(
    registry: &Registry,
    name: &str,
    help: &str,
    is_set: impl Fn() -> bool + Send + Sync + 'static,
) -> Result<()> {
    registry.register(Box::new(PullingGauge::new(name, help, Box::new(move || u8::from(is_set()).into()))?))
}

/// The gauge of the flooding connections of all ports.
#[derive(Clone)]
pub(crate) struct FloodingConnections(IntGauge);

impl FloodingConnections {
    /// Fails only if the gauge's name is taken.
    pub(crate) fn register(registry: &Registry) -> Result<Self> {
        let help = "Connections that are served at a low priority, because their clients ignore throttling";
        let gauge = IntGauge::new("granary_flooding_connections", help)?;
        registry.register(Box::new(gauge.clone()))?;
        Ok(Self(gauge))
    }

    pub(crate) fn count_one(&self) -> ConnectionGuard<'_> {
        self.0.inc();
        ConnectionGuard(&self.0)
    }
}

/// Counts a connection until the guard is dropped.
pub(crate) struct ConnectionGuard<'a>(&'a IntGauge);

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
