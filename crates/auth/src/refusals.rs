//! Counts refused requests, and logs at most one per second and caller.

use std::collections::HashMap;
use std::time::Duration;

use granary_runtime::Runtime;
use parking_lot::Mutex;
use prometheus::{IntCounterVec, Opts};
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(1);
/// The most callers whose refusals are logged in one interval.
const CALLERS_MAX: usize = 100;

#[derive(Debug)]
pub(crate) struct Refusals {
    pub(crate) count: IntCounterVec,
    logged_at: Mutex<HashMap<String, Instant>>,
}

impl Refusals {
    pub(crate) fn new() -> Self {
        let help = "Requests that were refused, as unauthenticated, as denied, or for their origin or host";
        let count = IntCounterVec::new(Opts::new("granary_auth_refusals_total", help), &["reason"]);
        let count = count.expect("the name is valid");
        for reason in ["unauthenticated", "denied", "foreign_origin"] {
            count.with_label_values(&[reason]);
        }
        Self { count, logged_at: Mutex::default() }
    }

    /// `caller` is the name of a principal, or the address of a client that has none.
    pub(crate) fn record(&self, runtime: &Runtime, reason: &'static str, caller: &str, error: &str) {
        self.count.with_label_values(&[reason]).inc();
        if self.is_due(caller, runtime.instant()) {
            tracing::info!(reason, caller, error, "request refused");
        }
    }

    fn is_due(&self, caller: &str, now: Instant) -> bool {
        let mut logged_at = self.logged_at.lock();
        logged_at.retain(|_, at| now < *at + INTERVAL);
        let is_due = logged_at.len() < CALLERS_MAX && !logged_at.contains_key(caller);
        if is_due {
            logged_at.insert(caller.to_owned(), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_is_logged_once_per_second() {
        let (refusals, start) = (Refusals::new(), Runtime::system().instant());
        let calls = [("a", 0), ("a", 999), ("b", 999), ("a", 1_000), ("b", 1_000)];
        let logged = calls.map(|(caller, ms)| refusals.is_due(caller, start + Duration::from_millis(ms)));
        assert_eq!(logged, [true, false, true, true, false]);
    }
}
