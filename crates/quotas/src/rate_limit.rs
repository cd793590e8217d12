//! A rate limit: a token bucket that holds one second of its rate, and may go into debt.
//!
//! A request passes while its payer has no debt, whatever its size. So a batch that is larger than the bucket is not
//! refused for ever, and the bytes of a read can be charged when they are known. Each payer has its own debt, so that a
//! large request does not lock the other payers out. All debts are paid from the one rate.

use std::time::Duration;

use tokio::time::Instant;

/// The bounds of the time that a caller is told to wait, in seconds.
const WAIT_SECONDS_MIN: f64 = 0.02;
const WAIT_SECONDS_MAX: f64 = 3_600.0;
/// Further payers share the debt of [`UNNAMED`].
const DEBTORS_MAX: usize = 256;
/// The payer whose debt stops every payer without a debt of its own.
pub(crate) const UNNAMED: &str = "";

#[derive(Debug)]
pub(crate) struct TokenBucket {
    /// The tokens per second of the whole cluster.
    pub(crate) limit: u64,
    /// The part of the limit that this process has.
    pub(crate) fraction: f64,
    /// Not negative.
    tokens: f64,
    /// The tokens that each payer owes.
    debts: Vec<(String, f64)>,
    filled_at: Instant,
}

impl TokenBucket {
    pub(crate) fn full(limit: u64, now: Instant) -> Self {
        Self { limit, fraction: 1.0, tokens: limit as f64, debts: Vec::new(), filled_at: now }
    }

    /// The time until the debt of `payer` is paid, if there is a debt. Assumes the whole limit, because a process with
    /// a debt gets a larger fraction soon.
    pub(crate) fn wait(&mut self, payer: &str, now: Instant) -> Option<Duration> {
        if self.debts.is_empty() {
            return None;
        }
        self.fill(now);
        let missing = self.debts[self.find_debt(payer)?].1 - self.tokens;
        let seconds = || (missing / self.limit as f64).clamp(WAIT_SECONDS_MIN, WAIT_SECONDS_MAX);
        (missing > 0.0).then(|| Duration::from_secs_f64(seconds()))
    }

    /// Whether any payer has to wait.
    pub(crate) fn has_debt(&mut self, now: Instant) -> bool {
        self.fill(now);
        self.debts.iter().any(|(_, debt)| *debt > self.tokens)
    }

    /// Takes tokens out, and `payer` owes those that are missing. A negative amount puts tokens back.
    pub(crate) fn charge(&mut self, payer: &str, amount: f64, now: Instant) {
        if amount == 0.0 && self.debts.is_empty() {
            return;
        }
        self.fill(now);
        if self.debts.is_empty() && amount <= self.tokens {
            self.tokens -= amount;
            return;
        }
        let (debtor, debt) = self.find_debt(payer).map(|index| self.debts.remove(index)).unzip();
        let missing = debt.unwrap_or(0.0) + amount - self.tokens;
        self.tokens = (-missing).max(0.0);
        if missing > 0.0 {
            let payer = if self.debts.len() < DEBTORS_MAX { payer } else { UNNAMED };
            self.debts.push((debtor.unwrap_or_else(|| payer.to_owned()), missing));
        }
    }

    fn find_debt(&self, payer: &str) -> Option<usize> {
        let find = |name: &str| self.debts.iter().position(|(debtor, _)| debtor == name);
        find(payer).or_else(|| find(UNNAMED))
    }

    /// Divides the new tokens equally between the bucket and the debts. What is not needed there goes to the others.
    fn fill(&mut self, now: Instant) {
        if now <= self.filled_at {
            return;
        }
        let (rate, debtors) = (self.limit as f64 * self.fraction, self.debts.len());
        let mut left = rate * (now - std::mem::replace(&mut self.filled_at, now)).as_secs_f64();
        if debtors == 0 {
            self.tokens = rate.min(self.tokens + left);
            return;
        }
        let saved = (left / (debtors + 1) as f64).min(rate - self.tokens).max(0.0);
        left -= saved;
        self.debts.sort_by(|one, other| one.1.total_cmp(&other.1));
        for (index, (_, debt)) in self.debts.iter_mut().enumerate() {
            let paid = debt.min(left / (debtors - index) as f64);
            *debt -= paid;
            left -= paid;
        }
        self.debts.retain(|(_, debt)| *debt > 0.0);
        self.tokens = rate.min(self.tokens + saved + left);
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
                if bucket.wait("a", now).is_none() {
                    bucket.charge("a", size, now);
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
        bucket.charge("a", 400.0, start);
        assert_eq!(bucket.wait("a", start), Some(Duration::from_secs(3)));
        assert_eq!(bucket.wait("a", start + Duration::from_secs(3)), None);
    }

    #[test]
    fn a_debt_stops_only_its_payer_and_is_paid_from_the_same_rate() {
        let start = Instant::now();
        let (mut bucket, mut taken) = (TokenBucket::full(100, start), 0);
        bucket.charge("a", 10_100.0, start);
        let mut now = start;
        while bucket.wait("a", now).is_some() {
            // This payer asks for 40 tokens a second, in bursts.
            now += Duration::from_secs(1);
            for _ in 0..40 {
                assert_eq!(bucket.wait("b", now), None);
                bucket.charge("b", 1.0, now);
                taken += 1;
            }
        }
        assert_eq!(taken, 40 * 10_000_u32.div_ceil(100 - 40));
    }

    #[test]
    fn further_payers_share_a_debt() {
        let start = Instant::now();
        let mut bucket = TokenBucket::full(1, start);
        (0..DEBTORS_MAX + 5).for_each(|payer| bucket.charge(&payer.to_string(), 2.0, start));
        assert_eq!(bucket.debts.len(), DEBTORS_MAX + 1);
        assert_eq!(bucket.wait("new", start), Some(Duration::from_secs(10)));
    }
}
