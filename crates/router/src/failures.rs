//! The requests that fail through no fault of their callers, and their prevailing cause, for `granary status`.

use std::collections::BTreeMap;

use granary_proto::internal::RequestCounts;
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use prometheus::core::Collector;

const CAUSE_CHARS_MAX: usize = 300;

/// Whether an outcome in the metrics is such a failure. The alert `GranaryRequestsFailing` has the same list.
pub(crate) fn is_failure(outcome: &str) -> bool {
    matches!(outcome, "unavailable" | "unknown" | "overloaded" | "internal" | "corrupt")
}

/// For each operation, a message and its lead in Boyer and Moore's majority vote.
#[derive(Debug, Default)]
pub(crate) struct FailureCauses(Mutex<BTreeMap<String, (String, u64)>>);

impl FailureCauses {
    pub(crate) fn record(&self, operation: &str, message: &str) {
        let mut causes = self.0.lock();
        match causes.get_mut(operation).filter(|(_, lead)| *lead > 0) {
            Some((cause, lead)) if without_numbers(cause).eq(without_numbers(message)) => *lead += 1,
            Some((_, lead)) => *lead -= 1,
            None => drop(causes.insert(operation.to_owned(), (message.chars().take(CAUSE_CHARS_MAX).collect(), 1))),
        }
    }

    /// The counts in `requests` for each operation, with the causes. Begins a new vote.
    pub(crate) fn count(&self, requests: &IntCounterVec) -> Vec<RequestCounts> {
        let (families, mut all) = (requests.collect(), BTreeMap::<String, RequestCounts>::new());
        for series in families.iter().flat_map(|family| family.get_metric()) {
            let label = |name: &str| series.get_label().iter().find(|it| it.name() == name).map_or("", |it| it.value());
            let (counts, count) =
                (all.entry(label("operation").to_owned()).or_default(), series.get_counter().get_value() as u64);
            counts.total += count;
            counts.failed += if is_failure(label("outcome")) { count } else { 0 };
        }
        for (operation, (cause, lead)) in self.0.lock().iter_mut() {
            all.entry(operation.clone()).or_default().cause.clone_from(cause);
            *lead = 0;
        }
        all.into_iter().map(|(operation, counts)| RequestCounts { operation, ..counts }).collect()
    }
}

/// Errors with one cause differ in their shards and times.
fn without_numbers(message: &str) -> impl Iterator<Item = char> {
    message.chars().take(CAUSE_CHARS_MAX).filter(|character| !character.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_that_of_most_failures_since_the_last_count() {
        let requests =
            IntCounterVec::new(prometheus::Opts::new("requests", "help"), &["operation", "outcome"]).expect("valid");
        for (outcome, count) in [("ok", 10), ("invalid", 3), ("throttled", 2), ("overloaded", 5)] {
            requests.with_label_values(&["put", outcome]).inc_by(count);
        }
        let causes = FailureCauses::default();
        for message in ["slow", "full: shard=1", "full: shard=2", "full: shard=13", "slow"] {
            causes.record("put", message);
        }
        let counts = causes.count(&requests).remove(0);
        assert_eq!((counts.total, counts.failed, counts.cause.as_str()), (20, 5, "full: shard=2"));
        causes.record("put", "no leader");
        assert_eq!(causes.count(&requests)[0].cause, "no leader");
    }
}
