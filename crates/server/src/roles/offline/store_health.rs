//! Whether a process can use its object store, for `granary status`, the metrics and the log.

use std::sync::Arc;
use std::time::Duration;

use granary_compactor::Compactor;
use granary_offline_store::Warehouse;
use granary_runtime::Runtime;
use granary_types::with_causes;
use parking_lot::Mutex;
use prometheus::Registry;

use crate::metrics::register_flag;
use crate::roles::reporter::Reporter;

const FAILURE_CHARS_MAX: usize = 1_000;
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The errors of the last checks of the object store. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreHealth {
    read_failure: Arc<Mutex<Option<String>>>,
    write_failure: Arc<Mutex<Option<String>>>,
}

impl StoreHealth {
    /// Adds the error to the reports of the process, and a gauge to its metrics. Fails only if the gauge's name is taken.
    pub(crate) fn register(reporter: &Reporter, registry: &Registry) -> prometheus::Result<Self> {
        let health = Self::default();
        let (reported, measured) = (health.clone(), health.clone());
        reporter.add(move |report| report.object_store_failure = reported.failure().unwrap_or_default());
        let help = "1 while this process cannot read its warehouse, or its compactor cannot write there";
        register_flag(registry, "granary_object_store_failing", help, move || measured.failure().is_some())?;
        Ok(health)
    }

    /// Probes a bucket with a put while the compactor has failures, whose cause may also be one table or one KMS key.
    pub(crate) fn watch_writes(&self, runtime: &Runtime, compactor: &Compactor, warehouse: Arc<Warehouse>) {
        if warehouse.root().scheme() == "file" {
            return;
        }
        let (failure, mut has_failed, clock) =
            (Arc::clone(&self.write_failure), compactor.watch_failures(), runtime.clone());
        runtime.spawn_until_shutdown("write-probe", async move {
            while !clock.sleep_or_shutdown(PROBE_INTERVAL).await {
                let is_due = (has_failed() || failure.lock().is_some()) && warehouse.owner().is_ok();
                let error = if is_due { warehouse.probe().await.err() } else { None };
                *failure.lock() = error.map(|error| with_causes(&error));
            }
        });
    }

    fn failure(&self) -> Option<String> {
        let failure = self.read_failure.lock().clone().or_else(|| self.write_failure.lock().clone())?;
        Some(failure.chars().take(FAILURE_CHARS_MAX).collect())
    }

    pub(crate) fn record_failure(&self, error: &str) {
        *self.read_failure.lock() = Some(error.to_owned());
    }

    pub(crate) fn record_success(&self) {
        if self.read_failure.lock().take().is_some() {
            tracing::info!("the object store can be read again");
        }
    }
}
