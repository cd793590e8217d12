//! The metrics of a consumer. Each consumer reports the partitions that it reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use granary_proto::internal::SourceReport;
use granary_proto::v1::{Source, SourceStatus};
use parking_lot::Mutex;
use prometheus::{GaugeVec, IntCounterVec, IntGauge, Opts, Registry};

const OUTCOMES: [&str; 4] = ["written", "rejected", "skipped", "replayed"];

#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    pub(crate) reload_failed: IntGauge,
    messages: IntCounterVec,
    state: GaugeVec,
    lag_messages: GaugeVec,
    lag_seconds: GaugeVec,
    partitions: GaugeVec,
    buffered_bytes: GaugeVec,
    /// The names of the sources that have series.
    sources: Arc<Mutex<BTreeSet<String>>>,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            let gauge = GaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        let messages = Opts::new("granary_source_messages_total", "Messages of a source, by what has become of them.");
        let messages = IntCounterVec::new(messages, &["source", "outcome"])?;
        registry.register(Box::new(messages.clone()))?;
        let reload_failed =
            IntGauge::new("granary_kafka_reload_failed", "1 while the file of connections is refused.")?;
        registry.register(Box::new(reload_failed.clone()))?;
        Ok(Self {
            reload_failed,
            messages,
            state: gauge(
                "granary_source_state",
                "1 for the state of a source in this consumer, and 0 for the other states.",
                &["source", "state"],
            )?,
            lag_messages: gauge(
                "granary_source_lag_messages",
                "Offsets that this consumer's partitions have yet to be read.",
                &["source"],
            )?,
            lag_seconds: gauge(
                "granary_source_lag_seconds",
                "Age of the oldest message that this consumer has yet to write.",
                &["source"],
            )?,
            partitions: gauge("granary_source_partitions", "Partitions that this consumer has claimed.", &["source"])?,
            buffered_bytes: gauge(
                "granary_source_buffered_bytes",
                "Size of the messages that are decoded and not yet written.",
                &["source"],
            )?,
            sources: Arc::default(),
        })
    }

    pub(crate) fn count(&self, source: &str, outcome: &str, messages: usize) {
        self.messages.with_label_values(&[source, outcome]).inc_by(messages as u64);
    }

    /// Sets the gauges of all sources, each with its report and its buffered bytes. Removes the series of other sources.
    pub(crate) fn set(&self, sources: Vec<(&Source, SourceReport, usize)>) {
        let mut names = BTreeSet::new();
        for (source, SourceReport { partitions, problem, .. }, buffered_bytes) in sources {
            let (name, state) = (source.name.as_str(), SourceStatus::state_of(source, !problem.is_empty()));
            let lag_messages: u64 = partitions.iter().filter_map(|it| Some(it.end_offset? - it.next_offset)).sum();
            let lag_ms = partitions.iter().map(|it| it.lag_ms).max().unwrap_or(0);
            let values = [lag_messages as f64, lag_ms as f64 / 1e3, partitions.len() as f64, buffered_bytes as f64];
            self.gauges()
                .into_iter()
                .zip(values)
                .for_each(|(gauge, value)| gauge.with_label_values(&[name]).set(value));
            SourceStatus::STATES
                .into_iter()
                .for_each(|it| self.state.with_label_values(&[name, it]).set(f64::from(it == state)));
            OUTCOMES.into_iter().for_each(|outcome| self.count(name, outcome, 0));
            names.insert(source.name.clone());
        }
        let earlier = std::mem::replace(&mut *self.sources.lock(), names.clone());
        for name in earlier.difference(&names).map(String::as_str) {
            self.gauges().into_iter().for_each(|gauge| drop(gauge.remove_label_values(&[name])));
            SourceStatus::STATES.into_iter().for_each(|state| drop(self.state.remove_label_values(&[name, state])));
            OUTCOMES.into_iter().for_each(|outcome| drop(self.messages.remove_label_values(&[name, outcome])));
        }
    }

    fn gauges(&self) -> [&GaugeVec; 4] {
        [&self.lag_messages, &self.lag_seconds, &self.partitions, &self.buffered_bytes]
    }
}
