//! The writes that the leaders on a node refuse, by cause, for the metrics, the log and `granary status`.
//!
//! Refusals come and go with each flush and each measurement of the memory. So the refusals for a cause count as one period
//! until they pause, and the log has two lines for each period.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_proto::internal::RefusedWrites;
use granary_proto::internal::refused_writes::Cause;
use granary_types::{NodeId, ShardId};
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use tokio::time::Instant;

/// A period ends after so long without a refusal.
const PAUSE: Duration = Duration::from_secs(15);

/// The refusals of a node.
#[derive(Debug)]
pub(crate) struct Refusals {
    /// By shard and reason.
    counter: IntCounterVec,
    periods: Mutex<BTreeMap<(Cause, Option<NodeId>), Period>>,
}

#[derive(Debug)]
struct Period {
    began: Instant,
    last: Instant,
    writes: u64,
}

impl Refusals {
    pub(crate) fn new(counter: IntCounterVec) -> Self {
        Self { counter, periods: Mutex::default() }
    }

    /// Creates the series of a shard, because an alert would miss the first refusals in a series that begins with them.
    pub(crate) fn export(&self, shard: &str) {
        for cause in [Cause::Memory, Cause::ChangeLogFull, Cause::QueueFull] {
            self.counter.with_label_values(&[shard, reason(cause)]);
        }
    }

    /// Counts refused writes. `node` is the node that is short of memory.
    pub(crate) fn record(&self, shard: ShardId, cause: Cause, node: Option<NodeId>, writes: usize, now: Instant) {
        self.counter.with_label_values(&[shard.to_string().as_str(), reason(cause)]).inc_by(writes as u64);
        let mut periods = self.periods.lock();
        let period = periods.entry((cause, node)).or_insert_with(|| {
            tracing::warn!(reason = reason(cause), of_node = node.map(|node| node.0), "began to refuse writes");
            Period { began: now, last: now, writes: 0 }
        });
        period.last = now;
        period.writes += writes as u64;
    }

    /// Ends the periods whose refusals have paused. Called at regular intervals.
    pub(crate) fn end_periods(&self, now: Instant) {
        self.periods.lock().retain(|(cause, node), period| {
            let has_ended = now >= period.last + PAUSE;
            if has_ended {
                let (of_node, seconds) = (node.map(|node| node.0), (period.last - period.began).as_secs());
                tracing::info!(
                    reason = reason(*cause),
                    of_node,
                    writes = period.writes,
                    seconds,
                    "stopped refusing writes"
                );
            }
            !has_ended
        });
    }

    /// The periods that have not ended.
    pub(crate) fn current(&self, now: Instant) -> Vec<RefusedWrites> {
        let periods = self.periods.lock();
        let reports = periods.iter().map(|((cause, node), period)| RefusedWrites {
            cause: (*cause).into(),
            node: node.map_or(0, |node| node.0),
            writes: period.writes,
            seconds: (now - period.began).as_secs(),
        });
        reports.collect()
    }
}

fn reason(cause: Cause) -> &'static str {
    match cause {
        Cause::Memory => "memory",
        Cause::ChangeLogFull => "change_log_full",
        Cause::QueueFull => "queue_full",
    }
}
