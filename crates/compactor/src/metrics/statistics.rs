//! Metrics of the drift of features, of expectations, and of the work on statistics.

use prometheus::{Counter, GaugeVec, IntCounter, Opts, Registry};

use super::registered;

/// The series of all feature groups.
#[derive(Debug)]
pub(crate) struct StatisticsMetrics {
    pub(crate) drift: GaugeVec,
    pub(crate) failed_expectations: GaugeVec,
    pub(crate) findings: GaugeVec,
    pub(crate) service_findings: GaugeVec,
    pub(crate) record_age: GaugeVec,
    pub(crate) served_age: GaugeVec,
    pub(crate) served_missing: GaugeVec,
    pub(crate) seconds: Counter,
    pub(crate) failures: IntCounter,
}

impl StatisticsMetrics {
    pub(crate) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let gauges = |name, help, labels: &[&str]| registered(registry, GaugeVec::new(Opts::new(name, help), labels)?);
        let drift = "A feature's drift from its baselines relative to the threshold; above 1 it has drifted";
        let failed = "1 while an expectation fails, 0 while it passes";
        let findings = "The number of a group's features that have drifted, or of its expectations that fail";
        let seconds =
            Counter::new("granary_compactor_statistics_seconds_total", "Time spent on statistics of features")?;
        let failures =
            IntCounter::new("granary_compactor_statistics_failures_total", "Updates of statistics that failed")?;
        Ok(Self {
            drift: gauges("granary_feature_drift_ratio", drift, &["feature_group", "feature", "source"])?,
            failed_expectations: gauges(
                "granary_expectation_failed",
                failed,
                &["feature_group", "feature", "expectation"],
            )?,
            findings: gauges("granary_data_quality_findings", findings, &["feature_group", "kind"])?,
            service_findings: gauges(
                "granary_data_quality_service_findings",
                "The number of a group's features that have drifted from the baseline of a service",
                &["feature_group", "feature_service"],
            )?,
            record_age: gauges(
                "granary_record_age_seconds",
                "The age of the online records",
                &["feature_group", "percentile"],
            )?,
            served_age: gauges(
                "granary_served_age_seconds",
                "The age of the values in the sampled reads",
                &["feature_group", "reader", "percentile"],
            )?,
            served_missing: gauges(
                "granary_served_missing_ratio",
                "The share of the sampled reads that got no record",
                &["feature_group", "reader"],
            )?,
            seconds: registered(registry, seconds)?,
            failures: registered(registry, failures)?,
        })
    }
}
