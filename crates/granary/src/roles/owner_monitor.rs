//! Checks that a process's cluster still owns its warehouse, and reports when it does not (ID-1).

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::CatalogView;
use granary_catalog::watch::own_cluster;
use granary_offline_store::Warehouse;
use granary_proto::internal::WarehouseReport;
use granary_proto::internal::node_health_client::NodeHealthClient;
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use granary_types::with_causes;
use prometheus::Registry;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::metrics::register_warehouse_refused;

/// How often the owner of the warehouse is read, and reported to the nodes.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a report that no node has received.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks the owner of a process's warehouse again and again, and tells the nodes for `granary status`.
pub(super) struct OwnerMonitor {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    warehouse: Arc<Warehouse>,
    channels: ChannelPool,
}

impl OwnerMonitor {
    /// Starts the monitor, and adds the gauge `granary_warehouse_refused`.
    ///
    /// # Errors
    /// When the name is taken, which does not happen.
    pub(super) fn start(
        runtime: &Runtime,
        catalog: &watch::Receiver<Arc<CatalogView>>,
        warehouse: &Arc<Warehouse>,
        registry: &Registry,
    ) -> prometheus::Result<()> {
        register_warehouse_refused(registry, Arc::clone(warehouse))?;
        let channels = ChannelPool::new(runtime, granary_transport::Settings::default(), own_cluster(catalog));
        let monitor =
            Self { runtime: runtime.clone(), catalog: catalog.clone(), warehouse: Arc::clone(warehouse), channels };
        runtime.spawn_until_shutdown("warehouse-owner", monitor.run());
        Ok(())
    }

    async fn run(self) {
        let mut logged = String::new();
        loop {
            let next_check = self.runtime.instant() + INTERVAL;
            let problem = self.warehouse.owner().err().map(|error| error.to_string()).unwrap_or_default();
            match problem.as_str() {
                same if same == logged => {}
                "" => tracing::info!("the warehouse is used again"),
                error => tracing::error!(error, "refusing to read and write the offline store"),
            }
            logged.clone_from(&problem);
            let report = WarehouseReport { location: self.warehouse.root().to_string(), problem };
            while !self.report(&report).await && self.runtime.instant() < next_check {
                self.runtime.sleep(RETRY_INTERVAL).await;
            }
            self.runtime.sleep(next_check.saturating_duration_since(self.runtime.instant())).await;
            self.check().await;
        }
    }

    async fn check(&self) {
        let replaced = self.catalog.borrow().check_cluster();
        if let Err(error) = replaced {
            // Retention and vacuums must not go on in the only copy that is left of a cluster.
            return self.warehouse.suspend(error.message);
        }
        if let Err(error) = self.warehouse.verify_owner().await {
            tracing::warn!(error = with_causes(&error), "read the owner of the warehouse, retrying");
        }
    }

    /// Returns whether a node has received the report.
    async fn report(&self, report: &WarehouseReport) -> bool {
        let catalog = Arc::clone(&self.catalog.borrow());
        let send = async |address: &str| {
            let mut client = NodeHealthClient::new(self.channels.get(address).ok()?);
            timeout(REPORT_TIMEOUT, client.report_warehouse(report.clone())).await.ok()?.ok()
        };
        let calls: Vec<_> = catalog.nodes().iter().map(|node| send(&node.address)).collect();
        join_all(calls).await.iter().any(Option::is_some)
    }
}
