//! The compactor's metrics, `granary_compactor_*`.

mod freshness;
mod statistics;

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

pub(crate) use self::freshness::{Freshness, RowTimes};
pub(crate) use self::statistics::StatisticsMetrics;

/// Counters and gauges of one compactor.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    pub(crate) fetched_bytes: IntCounter,
    pub(crate) freshness: Freshness,
    pub(crate) rows: IntCounter,
    pub(crate) files: IntCounter,
    pub(crate) file_bytes: IntCounter,
    pub(crate) external_files: IntCounterVec,
    pub(crate) commits: IntCounter,
    pub(crate) checkpoints: IntCounter,
    pub(crate) conflicts: IntCounter,
    pub(crate) failures: IntCounterVec,
    pub(crate) flush_seconds: Histogram,
    pub(crate) lag_events: IntGaugeVec,
    pub(crate) buffered_bytes: IntGauge,
    pub(crate) waiting: IntGaugeVec,
    pub(crate) failing_tables: IntGauge,
    pub(crate) files_not_imported: IntGauge,
    pub(crate) damaged_files: IntGauge,
    pub(crate) catalog_copy_failing: IntGauge,
    pub(crate) lost_tables: IntGauge,
    pub(crate) deleted_groups: IntGauge,
    pub(crate) optimized_files: IntCounter,
    pub(crate) expired_files: IntCounter,
    pub(crate) vacuumed_files: IntCounter,
    pub(crate) maintenance_failures: IntCounter,
    pub(crate) iceberg_published: IntCounter,
    pub(crate) iceberg_failures: IntCounter,
    pub(crate) iceberg_waiting: IntGauge,
}

/// What happens to an external file.
pub(crate) const EXTERNAL_FILE_OUTCOMES: [&str; 3] = ["imported", "refused", "removed"];

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let counter = |name: &str, help: &str| registered(registry, IntCounter::new(name, help)?);
        let gauge = |name: &str, help: &str| registered(registry, IntGauge::new(name, help)?);
        let by_shard =
            |name: &str, help: &str| registered(registry, IntGaugeVec::new(Opts::new(name, help), &["shard"])?);
        let external_files = registered(
            registry,
            IntCounterVec::new(
                Opts::new(
                    "granary_compactor_external_files_total",
                    "External Parquet files that were imported into a table, refused, or removed from it",
                ),
                &["outcome"],
            )?,
        )?;
        // Shown from the beginning on, so that the first file is seen as an increase.
        for outcome in EXTERNAL_FILE_OUTCOMES {
            external_files.with_label_values(&[outcome]).inc_by(0);
        }
        // 10 ms to 41 s.
        let buckets = prometheus::exponential_buckets(0.01, 2.0, 13)?;
        Ok(Self {
            fetched_bytes: counter(
                "granary_compactor_fetched_bytes_total",
                "Bytes of events that were read from change logs",
            )?,
            rows: counter("granary_compactor_rows_total", "Rows that were committed to offline tables")?,
            files: counter("granary_compactor_files_total", "Files that were committed to offline tables")?,
            file_bytes: counter("granary_compactor_file_bytes_total", "Bytes of the committed files")?,
            external_files,
            freshness: Freshness::register(registry)?,
            commits: counter("granary_compactor_commits_total", "Commits to offline tables")?,
            checkpoints: counter("granary_compactor_checkpoints_total", "Checkpoints of the logs of offline tables")?,
            conflicts: counter(
                "granary_compactor_commit_conflicts_total",
                "Commits that failed because another compactor had committed the same events",
            )?,
            failures: registered(
                registry,
                IntCounterVec::new(
                    Opts::new(
                        "granary_compactor_failures_total",
                        "Reads and flushes of a shard's change log that failed and are tried again later",
                    ),
                    &["shard"],
                )?,
            )?,
            flush_seconds: registered(
                registry,
                Histogram::with_opts(
                    HistogramOpts::new(
                        "granary_compactor_flush_duration_seconds",
                        "Time to write and commit the events that were read",
                    )
                    .buckets(buckets),
                )?,
            )?,
            lag_events: by_shard("granary_compactor_lag_events", "Events of a shard that are not committed yet")?,
            buffered_bytes: gauge(
                "granary_compactor_buffered_bytes",
                "Bytes of events that were read and are not committed yet",
            )?,
            failing_tables: gauge(
                "granary_compactor_failing_tables",
                "Offline tables whose last read or write failed",
            )?,
            files_not_imported: gauge(
                "granary_compactor_files_not_imported",
                "External files that are refused, or wait because the import is suspended",
            )?,
            damaged_files: gauge(
                "granary_compactor_damaged_files",
                "Files of offline tables that a scrub or a verification has found to be damaged or gone",
            )?,
            deleted_groups: gauge(
                "granary_compactor_deleted_groups",
                "Feature groups that are deleted and not dropped, so that their tables are kept",
            )?,
            catalog_copy_failing: gauge(
                "granary_compactor_catalog_copy_failing",
                "1 while the newest version of the catalog cannot be stored in the warehouse",
            )?,
            lost_tables: gauge(
                "granary_compactor_tables_with_data_loss",
                "Offline tables that lack acknowledged history and are not written until an operator acts",
            )?,
            optimized_files: counter("granary_compactor_optimized_files_total", "Small files that were combined")?,
            expired_files: counter(
                "granary_compactor_expired_files_total",
                "Files that left a table by its retention",
            )?,
            vacuumed_files: counter(
                "granary_compactor_vacuumed_files_total",
                "Replaced files and orphans that were deleted",
            )?,
            maintenance_failures: counter(
                "granary_compactor_maintenance_failures_total",
                "Attempts to checkpoint, rewrite or vacuum a table, or to apply its retention, that failed",
            )?,
            iceberg_published: counter(
                "granary_compactor_iceberg_commits_total",
                "Iceberg metadata files that were written",
            )?,
            iceberg_failures: counter(
                "granary_compactor_iceberg_failures_total",
                "Iceberg metadata files that could not be written; each is tried again later",
            )?,
            iceberg_waiting: gauge(
                "granary_compactor_iceberg_pending_tables",
                "Tables whose newest version has no Iceberg metadata yet",
            )?,
            waiting: by_shard(
                "granary_compactor_waiting_for_catalog",
                "1 if the shard's next event belongs to a feature group or schema that the catalog does not have yet",
            )?,
        })
    }
}

fn registered<C: Collector + Clone + 'static>(registry: &Registry, collector: C) -> Result<C, prometheus::Error> {
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}
