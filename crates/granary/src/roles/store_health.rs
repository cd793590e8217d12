//! Whether a process can read its object store, for `granary status`, the metrics and the log.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::Registry;

use super::reporter::Reporter;
use crate::metrics::register_flag;

const FAILURE_CHARS_MAX: usize = 1_000;

/// The error of the last check of the object store. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct StoreHealth(Arc<Mutex<Option<String>>>);

impl StoreHealth {
    /// Adds the error to the reports of the process, and a gauge to its metrics. Fails only if the gauge's name is taken.
    pub(super) fn register(reporter: &Reporter, registry: &Registry) -> prometheus::Result<Self> {
        let health = Self::default();
        let (reported, measured) = (Arc::clone(&health.0), Arc::clone(&health.0));
        reporter.add(move |report| report.object_store_failure = reported.lock().clone().unwrap_or_default());
        let help = "1 while this process cannot read its warehouse";
        register_flag(registry, "granary_object_store_failing", help, move || measured.lock().is_some())?;
        Ok(health)
    }

    pub(super) fn record_failure(&self, error: &str) {
        *self.0.lock() = Some(error.chars().take(FAILURE_CHARS_MAX).collect());
    }

    pub(super) fn record_success(&self) {
        if self.0.lock().take().is_some() {
            tracing::info!("the object store can be read again");
        }
    }
}
