//! The metrics of a router, `granary_router_*`. Their labels have a bounded number of values: operations, kinds and
//! reasons, never names of users.

use granary_proto::convert::outcome_code;
use granary_proto::internal::RequestCounts;
use granary_shard_client::Metrics as ReplicaMetrics;
use granary_types::Error;
use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry};

use crate::failures::{FailureCauses, is_failure};

/// From 0.2 ms to 10 s, the default deadline.
const SECONDS: [f64; 15] = [0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];
const COUNTS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];

/// The metrics.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// Requests, by operation and outcome: `ok`, `throttled` or the code of the error kind.
    requests: IntCounterVec,
    causes: FailureCauses,
    /// Latency of requests, by operation.
    seconds: HistogramVec,
    /// Calls to replicas.
    pub(crate) replicas: ReplicaMetrics,
    /// Retries of requests, by operation and reason.
    pub(crate) retries: IntCounterVec,
    /// Computed features that an error made null.
    pub(crate) expression_errors: IntCounter,
    /// Entities of views that had no exact values at the present time.
    pub(crate) refused_view_reads: IntCounter,
    /// Requests that an overloaded router has refused to protect other requests.
    pub(crate) shed_requests: IntCounter,
    /// Retries that had to wait for the retry budget.
    pub(crate) throttled_retries: IntCounter,
    /// Reads whose leader was checked by the votes in responses to other reads, by the result.
    pub(crate) leader_checks: IntCounterVec,
    /// The number of writes in one request to a shard.
    pub(crate) batch_writes: Histogram,
    /// The number of keys in one request to a node.
    pub(crate) read_keys: Histogram,
    /// Writes that are queued, for all shards.
    pub(crate) queued_writes: IntGauge,
    /// Bytes of the writes that are queued or in flight.
    pub(crate) queued_bytes: IntGauge,
    /// Rows for serving logs, by what has become of them.
    pub(crate) logged_rows: IntCounterVec,
    /// The memory of the answers that wait for their serving log.
    pub(crate) log_queue_bytes: IntGauge,
}

impl Metrics {
    /// Creates and registers the metrics. If another router uses the same registry, logs a warning, and the metrics are
    /// not exposed.
    pub(crate) fn register(registry: &Registry) -> Self {
        let vec = |name: &str, help: &str, labels: &[&str]| {
            let metric = IntCounterVec::new(Opts::new(name, help), labels).expect("the name and labels are valid");
            register(registry, metric)
        };
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help).expect("the name is valid"));
        let histogram = |name: &str, help: &str, buckets: &[f64]| {
            let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
            register(registry, Histogram::with_opts(options).expect("the name and buckets are valid"))
        };
        let seconds = HistogramVec::new(
            HistogramOpts::new(
                "granary_router_request_duration_seconds",
                "Time from the arrival of a request to its end",
            )
            .buckets(SECONDS.to_vec()),
            &["operation"],
        );
        let throttled_retries =
            IntCounter::new("granary_router_throttled_retries_total", "Retries that had to wait for the retry budget");
        let shed_requests = IntCounter::new(
            "granary_router_shed_requests_total",
            "Bulk requests and requests of the heaviest callers that an overloaded router has refused",
        );
        let expression_errors = IntCounter::new(
            "granary_router_expression_errors_total",
            "Served computed features that an error made null",
        );
        let refused_view_reads = IntCounter::new(
            "granary_router_refused_view_reads_total",
            "Entities of views that had no exact values at the present time",
        );
        let replicas = ReplicaMetrics {
            failed_attempts: vec("granary_router_failed_attempts_total", "Calls to a replica that failed", &["reason"]),
            hedged_reads: vec(
                "granary_router_hedged_reads_total",
                "Read requests for which a second replica was called",
                &["winner"],
            ),
        };
        Self {
            requests: vec("granary_router_requests_total", "Completed requests", &["operation", "outcome"]),
            seconds: register(registry, seconds.expect("the name and labels are valid")),
            causes: FailureCauses::default(),
            replicas,
            retries: vec(
                "granary_router_retries_total",
                "Attempts after the first one of a request",
                &["operation", "reason"],
            ),
            throttled_retries: register(registry, throttled_retries.expect("the name is valid")),
            shed_requests: register(registry, shed_requests.expect("the name is valid")),
            expression_errors: register(registry, expression_errors.expect("the name is valid")),
            refused_view_reads: register(registry, refused_view_reads.expect("the name is valid")),
            leader_checks: vec(
                "granary_router_leader_checks_total",
                "Read requests whose leader the router checked by the votes in responses to other reads",
                &["result"],
            ),
            batch_writes: histogram("granary_router_writes_per_request", "Writes in one request to a shard", &COUNTS),
            read_keys: histogram("granary_router_keys_per_request", "Keys in one read request to a node", &COUNTS),
            queued_writes: gauge("granary_router_queued_writes", "Writes that are queued for their shard"),
            queued_bytes: gauge("granary_router_queued_bytes", "Bytes of the writes that are queued or in flight"),
            logged_rows: vec(
                "granary_router_serving_log_rows_total",
                "Rows for serving logs, with the outcome written, queue_full, not_written or invalid",
                &["outcome"],
            ),
            log_queue_bytes: gauge(
                "granary_router_serving_log_queued_bytes",
                "Memory of the answers that wait for their log",
            ),
        }
    }

    /// Records the outcome and the latency of a request.
    pub(crate) fn observe_request<T>(&self, operation: &str, seconds: f64, result: &Result<T, Error>) {
        let (outcome, cause) =
            result.as_ref().map_or_else(|error| (outcome_code(error), &*error.message), |_| ("ok", ""));
        self.observe(operation, seconds, outcome, cause);
    }

    pub(crate) fn observe(&self, operation: &str, seconds: f64, outcome: &str, cause: &str) {
        self.requests.with_label_values(&[operation, outcome]).inc();
        self.seconds.with_label_values(&[operation]).observe(seconds);
        if is_failure(outcome) {
            self.causes.record(operation, cause);
        }
    }

    pub(crate) fn request_counts(&self) -> Vec<RequestCounts> {
        self.causes.count(&self.requests)
    }
}

fn register<M: Collector + Clone + 'static>(registry: &Registry, metric: M) -> M {
    if let Err(error) = registry.register(Box::new(metric.clone())) {
        tracing::warn!(%error, "a metric of the router is not exposed");
    }
    metric
}
