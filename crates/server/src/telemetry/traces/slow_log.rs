//! The slow log: a line for a request, query or job that took long, which says where the time went.

use std::time::Duration;

use granary_runtime::trace::{FinishedTrace, Operation, SpanData};
use prometheus::{IntCounterVec, Opts, Registry};

use super::rate_limit::RateLimit;

const WINDOW: Duration = Duration::from_secs(10);
/// The most lines in a window. Each operation has its own limit, so that slow batches do not hide slow gets.
const LINES_PER_OPERATION_MAX: u32 = 5;
const LINES_MAX: u32 = 50;

/// Decides which traces are logged.
#[derive(Debug)]
pub(super) struct SlowLog {
    slow_request: Duration,
    slow_query: Duration,
    lines: RateLimit<Operation>,
    slow: IntCounterVec,
}

impl SlowLog {
    /// A threshold of zero means that nothing is slow.
    pub(super) fn new(slow_request: Duration, slow_query: Duration, registry: &Registry) -> anyhow::Result<Self> {
        let help = "Requests, queries and jobs beyond the thresholds of the slow log, whether they were logged or not";
        let slow = IntCounterVec::new(Opts::new("granary_process_slow_requests_total", help), &["api", "operation"])?;
        registry.register(Box::new(slow.clone()))?;
        Ok(Self { slow_request, slow_query, lines: RateLimit::new(WINDOW, LINES_PER_OPERATION_MAX, LINES_MAX), slow })
    }

    /// Whether the trace is slow, and the log has room for its line.
    pub(super) fn admit(&self, trace: &FinishedTrace<'_>) -> bool {
        let threshold = match trace.operation.api {
            Operation::QUERY | Operation::JOB => self.slow_query,
            _ => self.slow_request,
        };
        if trace.duration < threshold || threshold.is_zero() {
            return false;
        }
        self.slow.with_label_values(&[trace.operation.api, trace.operation.name]).inc();
        self.lines.admit(trace.operation, trace.began + trace.duration)
    }
}

/// Logs a trace.
pub(super) fn write(trace: &FinishedTrace<'_>, trace_id: Option<u128>) {
    let (mut spans, dropped) = trace.spans();
    spans.sort_by_key(|span| span.began);
    let call = spans.iter().filter(|span| span.node.is_some()).max_by_key(|span| span.ended - span.began);
    let counts: Vec<_> = trace.counts.iter().map(|(name, sum)| format!("{name}={sum}")).collect();
    tracing::info!(
        target: "slow",
        operation = %trace.operation,
        outcome = trace.outcome,
        total_ms = millis(trace.duration),
        spans_ms = times_by_name(&spans, trace.duration),
        slowest_node = call.and_then(|call| call.node),
        slowest_shard = call.and_then(|call| call.shard),
        slowest_error = call.and_then(|call| call.error),
        counts = (!counts.is_empty()).then(|| counts.join(" ")),
        dropped_spans = (dropped > 0).then_some(dropped),
        principal = trace.principal.map(|name| &**name),
        job = trace.job,
        trace_id = trace_id.map(|id| format!("{id:032x}")),
        "slow request"
    );
}

/// The milliseconds that the spans of each name cover, and as `other` those that no span covers.
fn times_by_name(sorted: &[SpanData], total: Duration) -> String {
    let mut times = Vec::new();
    for (index, first) in sorted.iter().enumerate() {
        if sorted[..index].iter().all(|earlier| earlier.name != first.name) {
            let time = covered(sorted.iter().filter(|span| span.name == first.name));
            times.push(format!("{}={}", first.name.replace(' ', "_"), millis(time)));
        }
    }
    times.push(format!("other={}", millis(total.saturating_sub(covered(sorted.iter())))));
    times.join(" ")
}

/// The time during which at least one of the spans was open. The spans are sorted by their starts.
fn covered<'a>(sorted: impl Iterator<Item = &'a SpanData>) -> Duration {
    let (mut time, mut until) = (Duration::ZERO, None);
    for span in sorted {
        let from = span.began.max(until.unwrap_or(span.began));
        time += span.ended.saturating_duration_since(from);
        until = Some(span.ended.max(from));
    }
    time
}

/// With one decimal place.
fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e4).round() / 10.0
}
