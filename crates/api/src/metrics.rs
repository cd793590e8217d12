//! Prometheus metrics of the public API, `granary_api_*`. Labels name operations of this code and never contain text of
//! the request.

use granary_runtime::trace;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry};

/// Buckets from 0.2 ms to 10 s, the router's default deadline.
const SECONDS: [f64; 15] = [0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];

/// Counts and times requests.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// By protocol, operation and code: `ok` or the name of the error in that protocol.
    requests: IntCounterVec,
    /// By protocol and operation.
    seconds: HistogramVec,
}

impl Metrics {
    /// Registers the metrics. If another API has registered its metrics there already, these are counted but not shown,
    /// and a warning is logged.
    pub(crate) fn register(registry: &Registry) -> Self {
        let requests = IntCounterVec::new(
            Opts::new("granary_api_requests_total", "Requests that got a response"),
            &["protocol", "operation", "code"],
        );
        let seconds = HistogramVec::new(
            HistogramOpts::new("granary_api_request_duration_seconds", "Time from a request's arrival to its response")
                .buckets(SECONDS.to_vec()),
            &["protocol", "operation"],
        );
        let metrics = Self {
            requests: requests.expect("the name and labels are valid"),
            seconds: seconds.expect("the name and labels are valid"),
        };
        for collector in [
            Box::new(metrics.requests.clone()) as Box<dyn prometheus::core::Collector>,
            Box::new(metrics.seconds.clone()),
        ] {
            if let Err(error) = registry.register(collector) {
                tracing::warn!(%error, "cannot register a metric of the API");
            }
        }
        metrics
    }

    /// Counts a finished request, and gives its trace the outcome.
    pub(crate) fn record_request(&self, protocol: &str, operation: &str, code: &'static str, seconds: f64) {
        trace::set_outcome(code);
        self.requests.with_label_values(&[protocol, operation, code]).inc();
        self.seconds.with_label_values(&[protocol, operation]).observe(seconds);
    }
}
