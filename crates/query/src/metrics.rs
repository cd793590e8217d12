//! The query service's metrics, `granary_query_*`.

use prometheus::{GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, IntGauge, Opts, Registry};

use crate::Error;

/// The metrics of one query service.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    /// Requests in progress.
    pub(crate) running: IntGauge,
    /// Subscriptions, which are not among the requests in progress.
    pub(crate) subscriptions: IntGauge,
    /// Completed requests, by method and outcome.
    pub(crate) calls: IntCounterVec,
    /// Duration of requests, by method.
    pub(crate) seconds: HistogramVec,
    /// Rows in responses, by method.
    pub(crate) rows: IntCounterVec,
    /// Bytes of Arrow in responses, by method.
    pub(crate) bytes: IntCounterVec,
    /// Memory that operators have reserved.
    pub(crate) memory: IntGauge,
    /// Events that joins have compared.
    pub(crate) joined_events: IntCounterVec,
    /// Computed values that an error made null.
    pub(crate) expression_errors: IntCounterVec,
    /// Blocks of spines that were joined.
    pub(crate) joined_blocks: IntCounterVec,
    /// Bytes that joins have spilled to sort their spines.
    pub(crate) join_spilled_bytes: IntCounterVec,
    /// Scans of histories on workers, by outcome.
    pub(crate) distributed_scans: IntCounterVec,
    /// The share of the logged answers that differ from training, by service and cause.
    pub(crate) skew: GaugeVec,
    /// Whether the last measurement of a service's skew has failed.
    pub(crate) skew_failing: GaugeVec,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry, memory_bytes_max: usize) -> Result<Self, Error> {
        let counter = |name: &str, help: &str, labels: &[&str]| -> Result<IntCounterVec, Error> {
            let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(counter.clone()))?;
            Ok(counter)
        };
        let gauges = |name: &str, help: &str, labels: &[&str]| -> Result<GaugeVec, Error> {
            let gauges = GaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(gauges.clone()))?;
            Ok(gauges)
        };
        let running = IntGauge::new("granary_query_running_requests", "Requests in progress")?;
        registry.register(Box::new(running.clone()))?;
        let subscriptions =
            IntGauge::new("granary_query_subscriptions", "Open subscriptions to the changes of a feature group")?;
        registry.register(Box::new(subscriptions.clone()))?;
        let memory = IntGauge::new("granary_query_memory_bytes", "Memory that queries have reserved")?;
        registry.register(Box::new(memory.clone()))?;
        let budget = IntGauge::new("granary_query_memory_budget_bytes", "Memory that all queries may reserve")?;
        budget.set(i64::try_from(memory_bytes_max).unwrap_or(i64::MAX));
        registry.register(Box::new(budget))?;
        let buckets = prometheus::exponential_buckets(0.005, 3.0, 12)?;
        let seconds = HistogramVec::new(
            HistogramOpts::new("granary_query_request_duration_seconds", "Time from the start of a request to its end")
                .buckets(buckets),
            &["method"],
        )?;
        registry.register(Box::new(seconds.clone()))?;
        Ok(Self {
            running,
            subscriptions,
            memory,
            seconds,
            skew: gauges(
                "granary_skew_ratio",
                "The share of the logged answers of a day that differ from a training set",
                &["feature_service", "cause"],
            )?,
            skew_failing: gauges(
                "granary_skew_measurement_failing",
                "1 while the skew of a service that is logged cannot be measured",
                &["feature_service"],
            )?,
            calls: counter("granary_query_requests_total", "Completed requests", &["method", "outcome"])?,
            rows: counter("granary_query_response_rows_total", "Rows in responses", &["method"])?,
            bytes: counter("granary_query_response_bytes_total", "Bytes of Arrow in responses", &["method"])?,
            expression_errors: counter(
                "granary_query_expression_errors_total",
                "Values of expressions in training sets that an error made null",
                &["method"],
            )?,
            joined_events: counter(
                "granary_query_joined_events_total",
                "Events that point-in-time joins read and compared",
                &["method"],
            )?,
            distributed_scans: counter(
                "granary_query_distributed_scans_total",
                "Scans of a history that several query services shared; a failed one is repeated",
                &["outcome"],
            )?,
            joined_blocks: counter(
                "granary_query_joined_blocks_total",
                "Blocks of spines that point-in-time joins finished, each with one scan of its range of identifiers",
                &["method"],
            )?,
            join_spilled_bytes: counter(
                "granary_query_join_spilled_bytes_total",
                "Bytes of spines and features that point-in-time joins put into temporary files to sort them",
                &["method"],
            )?,
        })
    }
}
