//! A token bucket that holds one second of its rate, and may go into debt.
//!
//! A request passes while there is no debt, whatever its size. So a batch that is larger than the bucket is not refused
//! for ever, and the bytes of a read can be charged when they are known.

use std::time::Duration;

use tokio::time::Instant;

/// The bounds of the time that a caller is told to wait, in seconds.
const WAIT_SECONDS_MIN: f64 = 0.02;
const WAIT_SECONDS_MAX: f64 = 3_600.0;

#[derive(Debug)]
pub(crate) struct TokenBucket {
    /// The tokens per second of the whole cluster.
    pub(crate) limit: u64,
    /// The part of the limit that this process has.
    pub(crate) fraction: f64,
    tokens: f64,
    filled_at: Instant,
}

impl TokenBucket {
    pub(crate) fn full(limit: u64, now: Instant) -> Self {
        Self { limit, fraction: 1.0, tokens: limit as f64, filled_at: now }
    }

    /// The time until the debt is paid, if there is a debt. Assumes the whole limit, because a process with a debt
    /// gets a larger fraction soon.
    pub(crate) fn wait(&mut self, now: Instant) -> Option<Duration> {
        self.charge(0.0, now);
        let seconds = || (-self.tokens / self.limit as f64).clamp(WAIT_SECONDS_MIN, WAIT_SECONDS_MAX);
        (self.tokens < 0.0).then(|| Duration::from_secs_f64(seconds()))
    }

    /// Takes tokens out. A negative amount puts them back.
    pub(crate) fn charge(&mut self, amount: f64, now: Instant) {
        if now > self.filled_at {
            let rate = self.limit as f64 * self.fraction;
            self.tokens = rate.min(self.tokens + rate * (now - self.filled_at).as_secs_f64());
            self.filled_at = now;
        }
        self.tokens -= amount;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "these tests need any instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_caller_gets_the_rate_whatever_the_size_of_its_requests() {
        for size in [1.0, 30.0, 500.0] {
            let start = Instant::now();
            let (mut bucket, mut taken) = (TokenBucket::full(100, start), 0.0);
            // The idle hour must not be saved up.
            for now in (3_600_000..=3_660_000).map(|ms| start + Duration::from_millis(ms)) {
                if bucket.wait(now).is_none() {
                    bucket.charge(size, now);
                    taken += size;
                }
            }
            assert!((6_099.0..=6_100.0 + size).contains(&taken), "{size}: {taken}");
        }
    }

    #[test]
    fn the_time_to_wait_is_the_time_that_pays_the_debt() {
        let start = Instant::now();
        let mut bucket = TokenBucket::full(100, start);
        bucket.charge(400.0, start);
        assert_eq!(bucket.wait(start), Some(Duration::from_secs(3)));
        assert_eq!(bucket.wait(start + Duration::from_secs(3)), None);
    }
}
