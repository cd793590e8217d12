//! Opens the offline store of a compactor or query service, which waits while the object store is away.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use granary_auth::AccessControl;
use granary_catalog::CatalogView;
use granary_offline_store::{Claim, Error, Warehouse};
use granary_runtime::{Backoff, Runtime};
use granary_types::with_causes;
use prometheus::Registry;
use tokio::sync::watch;

use super::owner_monitor::OwnerMonitor;
use super::store_health::StoreHealth;
use crate::roles::service_settings::ServiceSettings;

/// The pauses between attempts. An attempt itself may take seconds, because each request is retried.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often an outage is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The offline store of a process that is starting. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct OfflineStore {
    warehouse: Arc<OnceLock<Arc<Warehouse>>>,
    failures: Arc<AtomicU32>,
    health: StoreHealth,
}

impl OfflineStore {
    pub(super) fn new(health: StoreHealth) -> Self {
        Self { health, ..Self::default() }
    }

    /// Opens the store for the cluster of `catalog`, and tries again until the object store and the nodes respond. The
    /// cluster may not be the owner, which is checked again and again from then on.
    ///
    /// # Errors
    /// When waiting cannot help: the location or the credentials are wrong, the bucket does not exist, or the object
    /// store ignores conditional puts.
    pub(super) async fn open(
        &self,
        parts: &ServiceSettings<'_>,
        data_dir: &Path,
        runtime: &Runtime,
        catalog: &watch::Receiver<Arc<CatalogView>>,
        registry: &Registry,
    ) -> anyhow::Result<Arc<Warehouse>> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut next_log = runtime.instant();
        loop {
            let opened = async {
                let warehouse = parts.warehouse(data_dir).await?;
                let cluster = catalog.clone().wait_for(|view| view.version > 0).await?.cluster;
                anyhow::Ok(Arc::new(warehouse.for_cluster(cluster, Claim::IfUnused).await?))
            };
            let error = match opened.await {
                Ok(warehouse) => {
                    OwnerMonitor::new(runtime, catalog, &warehouse, self.health.clone(), registry)?.start().await;
                    return Ok(Arc::clone(self.warehouse.get_or_init(|| warehouse)));
                }
                Err(error) => error,
            };
            if !error.downcast_ref::<Error>().is_some_and(Error::is_outage) {
                return Err(error);
            }
            self.health.record_failure(&with_causes(&*error));
            let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
            if runtime.instant() >= next_log {
                tracing::warn!(failures, error = with_causes(&*error), "waiting for the object store");
                next_log = runtime.instant() + LOG_INTERVAL;
            }
            runtime.sleep(backoff.next_pause(runtime)).await;
        }
    }

    /// Whether the store is open, and belongs to the cluster.
    ///
    /// # Errors
    /// The reason why it is not.
    pub(super) fn ready(&self) -> Result<(), String> {
        match (self.warehouse.get(), self.failures.load(Ordering::Relaxed)) {
            (Some(warehouse), _) => warehouse.owner().map(drop).map_err(|error| error.to_string()),
            (None, 0) => Err("the object store is being opened, or the catalog has not been received yet".to_owned()),
            (None, failures) => Err(format!("waiting for the object store: failures={failures}")),
        }
    }
}

/// Whether a process that works on the offline store has opened it, and belongs to the cluster that owns it.
pub(super) fn offline_readiness(
    store: &OfflineStore,
    catalog: &watch::Receiver<Arc<CatalogView>>,
    access: &AccessControl,
) -> impl Fn() -> Result<(), String> + Send + Sync + 'static {
    let (store, catalog, access) = (store.clone(), catalog.clone(), access.clone());
    move || {
        catalog.borrow().check_cluster().map_err(|error| error.message)?;
        store.ready()?;
        access.ready().map_err(|error| error.to_string())
    }
}
