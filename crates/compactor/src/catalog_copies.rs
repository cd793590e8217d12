//! Stores each version of the catalog in the warehouse, so that the definitions of the tables and their policies
//! outlive the nodes' disks. Of versions that follow each other faster than a put takes, only the last is stored.

use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::Warehouse;
use granary_runtime::{Backoff, Runtime};
use granary_types::with_causes;
use prost::Message;
use tokio::sync::watch;

use crate::metrics::Metrics;

/// The task that stores the catalog.
#[derive(Debug)]
pub(crate) struct CatalogCopier {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) metrics: Metrics,
    pub(crate) backoff: Backoff,
}

impl CatalogCopier {
    /// Stores the catalog whenever it changes. Never ends.
    pub(crate) async fn run(mut self) {
        let (mut stored, mut is_failing) = (0, false);
        loop {
            let newer = self.catalog.wait_for(|view| view.version > stored).await.map(|view| Arc::clone(&view));
            // The catalog only ends on shutdown.
            let Ok(view) = newer else { return std::future::pending().await };
            let store = self.warehouse.store_catalog(view.version, view.to_wire().encode_to_vec());
            let result = self.runtime.run_outside_simulation(store).await;
            self.metrics.catalog_copy_failing.set(result.is_err().into());
            let was_failing = std::mem::replace(&mut is_failing, result.is_err());
            let Err(error) = result else {
                stored = view.version;
                self.backoff.reset();
                continue;
            };
            if !was_failing {
                tracing::warn!(error = with_causes(&error), "store the catalog in the warehouse, retrying");
            }
            self.runtime.sleep(self.backoff.next_pause(&self.runtime)).await;
        }
    }
}
