//! The metrics of use, `granary_usage_*`. They are updated once a second, so they cost a request nothing.
//!
//! Unlike other labels, `name` has names that users choose. The number of meters bounds its values.

use std::sync::Arc;

use granary_proto::v1::Usage;
use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};

use crate::memory_budget::{MemoryBudget, MemoryKind};
use crate::meter::{Counts, Meter};

const LABELS: [&str; 2] = ["scope", "name"];

#[derive(Debug)]
pub(crate) struct Metrics {
    counters: [IntCounterVec; 4],
    gauges: [IntGaugeVec; 2],
    reserved_bytes: IntGaugeVec,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name: &str, help: &str| {
            let metric = IntCounterVec::new(Opts::new(name, help), &LABELS)?;
            registry.register(Box::new(metric.clone())).map(|()| metric)
        };
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            let metric = IntGaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(metric.clone())).map(|()| metric)
        };
        let counters = [
            counter("granary_usage_reads_total", "Records that were requested")?,
            counter("granary_usage_writes_total", "Records that were admitted for writing")?,
            counter("granary_usage_bytes_total", "Bytes of the rows that were read and written")?,
            counter("granary_usage_throttled_total", "Requests that a quota or an overloaded router has refused")?,
        ];
        let gauges = [
            gauge("granary_usage_running_queries", "Queries that are running", &LABELS)?,
            gauge("granary_usage_running_jobs", "Jobs that are running", &LABELS)?,
        ];
        let reserved_bytes =
            gauge("granary_usage_reserved_bytes", "Memory of large requests and responses", &["budget"])?;
        Ok(Self { counters, gauges, reserved_bytes })
    }

    pub(crate) fn record_memory(&self, budgets: &[Arc<MemoryBudget>]) {
        for (label, budget) in MemoryKind::LABELS.into_iter().zip(budgets) {
            self.reserved_bytes.with_label_values(&[label]).set(budget.reserved_bytes() as i64);
        }
    }

    pub(crate) fn record(&self, counts: Counts, usage: &Usage) {
        let labels = [usage.scope().word(), usage.name.as_str()];
        for (counter, count) in self.counters.iter().zip(counts) {
            counter.with_label_values(&labels).inc_by(count);
        }
        for (gauge, count) in self.gauges.iter().zip([usage.running_queries, usage.running_jobs]) {
            gauge.with_label_values(&labels).set(count as i64);
        }
    }

    pub(crate) fn remove(&self, meter: &Meter) {
        let labels = [meter.scope.word(), meter.name()];
        self.counters.iter().for_each(|counter| drop(counter.remove_label_values(&labels)));
        self.gauges.iter().for_each(|gauge| drop(gauge.remove_label_values(&labels)));
    }
}
