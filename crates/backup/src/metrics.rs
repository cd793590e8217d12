//! Metrics of the backup. The ages are computed at each scrape, so they also grow while the archiver hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use granary_runtime::Runtime;
use prometheus::core::Collector;
use prometheus::{IntCounterVec, IntGauge, Opts, PullingGauge, Registry};

/// The metrics. Clones share their values.
#[derive(Debug, Clone)]
pub struct Metrics {
    pub(crate) complete_at_ms: Arc<AtomicU64>,
    pub(crate) verified_at_ms: Arc<AtomicU64>,
    pub(crate) verification_failed: IntGauge,
    pub(crate) gap_shards: IntGauge,
    pub(crate) written_bytes: IntCounterVec,
    pub(crate) failures: IntCounterVec,
}

impl Metrics {
    /// Registers the metrics of a backup that is configured as enabled or not.
    ///
    /// # Errors
    /// If a name is taken.
    pub fn register(registry: &Registry, runtime: &Runtime, is_enabled: bool) -> prometheus::Result<Self> {
        let gauge = |name, help| added(registry, IntGauge::new(name, help)?);
        let counters = |name, help, label, values: &[&str]| {
            let counters = added(registry, IntCounterVec::new(Opts::new(name, help), &[label])?)?;
            values.iter().for_each(|value| drop(counters.with_label_values(&[value])));
            Ok::<_, prometheus::Error>(counters)
        };
        let age = |name, help| {
            let (since_ms, runtime) = (Arc::new(AtomicU64::new(runtime.now_millis())), runtime.clone());
            let read = Arc::clone(&since_ms);
            let age_ms = move || runtime.now_millis().saturating_sub(read.load(Ordering::Relaxed));
            let seconds = move || if is_enabled { age_ms() as f64 / 1e3 } else { 0.0 };
            added(registry, PullingGauge::new(name, help, Box::new(seconds))?).map(|_| since_ms)
        };
        gauge("granary_backup_enabled", "1 if the compactor is configured to back up the shards.")?
            .set(is_enabled.into());
        Ok(Self {
            complete_at_ms: age(
                "granary_backup_age_seconds",
                "The backup has all writes that were acknowledged so long ago.",
            )?,
            verified_at_ms: age(
                "granary_backup_verification_age_seconds",
                "Time since the last successful verification began, or since the first base.",
            )?,
            verification_failed: gauge(
                "granary_backup_verification_failed",
                "1 if the last verification could not prove the newest state.",
            )?,
            gap_shards: gauge(
                "granary_backup_gap_shards",
                "Shards whose backup is of no use until they have a new base.",
            )?,
            written_bytes: counters(
                "granary_backup_written_bytes_total",
                "Compressed bytes written to the backup.",
                "kind",
                &["log", "base"],
            )?,
            failures: counters(
                "granary_backup_failures_total",
                "Failed steps of the backup, which are repeated.",
                "step",
                &["log", "base", "retention", "verification"],
            )?,
        })
    }

    /// How many attempts to back up the logs have failed.
    pub fn log_failures(&self) -> u64 {
        self.failures.with_label_values(&["log"]).get()
    }
}

fn added<C: Collector + Clone + 'static>(registry: &Registry, collector: C) -> prometheus::Result<C> {
    registry.register(Box::new(collector.clone())).map(|()| collector)
}
