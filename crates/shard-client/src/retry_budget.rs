//! The retry budget: bounds how many retries a process makes, so that an outage does not multiply the load on the
//! nodes.
//!
//! Each response deposits a fraction of a retry, and some retries are added each second, so that a process with little
//! load can retry too. All requests of a process withdraw from the same budget, for each call to a replica after the
//! first one of the request, including hedged reads. A request that finds the budget spent does not have to fail: it
//! may wait until there is something to withdraw, or its deadline passes.
//!
//! Two kinds of retries are free: a call to the leader that another replica has named, and another attempt after any
//! request has found a leader ([`LeaderCache::found`](crate::LeaderCache::found)), unless the last attempt timed out.
//! So an election, during which thousands of requests wait and few are sent, ends for all of them at the same moment.

use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Settings;

/// One retry, in the thousandths in which the budget is counted.
const RETRY: i64 = 1_000;

/// The retries that a process may still make.
pub struct RetryBudget {
    /// In thousandths. It exceeds `max` only by concurrent deposits.
    available: AtomicI64,
    max: i64,
    deposit_per_response: i64,
    refill_per_second: u32,
    /// When the retries that are added each second were last added.
    refilled_at: Mutex<Instant>,
}

impl fmt::Debug for RetryBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetryBudget").field("available", &self.available()).finish_non_exhaustive()
    }
}

impl RetryBudget {
    /// Creates a full budget.
    pub fn new(settings: &Settings, now: Instant) -> Self {
        let max = i64::from(settings.retry_budget_max) * RETRY;
        Self {
            available: AtomicI64::new(max),
            max,
            deposit_per_response: i64::from(settings.retry_budget_percent) * RETRY / 100,
            refill_per_second: settings.retry_budget_per_second,
            refilled_at: Mutex::new(now),
        }
    }

    /// Adds the share of a retry that a response earns.
    pub fn deposit(&self) {
        // The budget is nearly always full, and then nothing is written that other threads read.
        if self.available.load(Ordering::Relaxed) < self.max {
            self.available.fetch_add(self.deposit_per_response, Ordering::Relaxed);
        }
    }

    /// Withdraws one retry; returns `false` if the budget is spent.
    pub fn withdraw(&self, now: Instant) -> bool {
        self.refill(now);
        let withdrawn = |available: i64| (available >= RETRY).then(|| available - RETRY);
        self.available.try_update(Ordering::Relaxed, Ordering::Relaxed, withdrawn).is_ok()
    }

    /// The whole retries that are left.
    pub fn available(&self) -> i64 {
        self.available.load(Ordering::Relaxed) / RETRY
    }

    /// Adds the retries for the time since the last refill.
    fn refill(&self, now: Instant) {
        let mut refilled_at = self.refilled_at.lock();
        let elapsed = now.saturating_duration_since(*refilled_at);
        let thousandths = elapsed.as_micros() * u128::from(self.refill_per_second) / 1_000;
        let thousandths = i64::try_from(thousandths).unwrap_or(i64::MAX).min(self.max);
        if thousandths > 0 {
            *refilled_at = now;
            let refilled = |available: i64| Some((available + thousandths).min(self.max.max(available)));
            // It always has a new value to set.
            self.available.try_update(Ordering::Relaxed, Ordering::Relaxed, refilled).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn withdraw_all(budget: &RetryBudget, now: Instant) -> usize {
        std::iter::repeat_with(|| budget.withdraw(now)).take_while(|withdrawn| *withdrawn).count()
    }

    #[test]
    fn the_budget_is_filled_by_responses_and_time_up_to_its_bound() {
        let settings = Settings {
            retry_budget_max: 50,
            retry_budget_percent: 20,
            retry_budget_per_second: 10,
            ..Settings::default()
        };
        let start = Instant::now();
        let budget = RetryBudget::new(&settings, start);
        assert_eq!(withdraw_all(&budget, start), 50);
        (0..99).for_each(|_| budget.deposit());
        assert_eq!(withdraw_all(&budget, start), 19, "a fifth of the responses");
        assert_eq!(withdraw_all(&budget, start + Duration::from_secs(3)), 30);
        assert_eq!(withdraw_all(&budget, start + Duration::from_secs(3)), 0, "refilled once");
        assert_eq!(withdraw_all(&budget, start + Duration::from_secs(3_600)), 50, "no more than the bound");
        (0..10_000).for_each(|_| budget.deposit());
        assert_eq!(withdraw_all(&budget, start + Duration::from_secs(3_600)), 50);
    }
}
