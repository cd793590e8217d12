//! A running estimate of a quantile of durations, which keeps no samples.

use std::ops::RangeInclusive;
use std::time::Duration;

/// A step up and a step down together are this part of the estimate.
const STEPS: f64 = 0.1;

/// Follows the time within which a share of the requests end.
#[derive(Debug, Clone)]
pub struct Quantile {
    share: f64,
    estimate: Duration,
    limits: RangeInclusive<Duration>,
}

impl Quantile {
    /// An estimate that begins at `first`, and stays within `limits`. If these are in the wrong order, the upper one holds.
    pub fn new(share: f64, first: Duration, limits: RangeInclusive<Duration>) -> Self {
        Self { share, estimate: first, limits }
    }

    /// Follows the time that most requests take. A mean, or a high quantile, would follow a single slow shard or node.
    pub fn median(first: Duration, limits: RangeInclusive<Duration>) -> Self {
        Self::new(0.5, first, limits)
    }

    /// The present estimate.
    pub fn get(&self) -> Duration {
        self.estimate
    }

    /// Moves the estimate towards a duration. The steps cancel out where the share of the durations is below it.
    pub fn observe(&mut self, took: Duration) {
        let (up, down) = (1.0 + STEPS * self.share, 1.0 + STEPS * (1.0 - self.share));
        let moved = self.estimate.mul_f64(if took > self.estimate { up } else { down.recip() });
        self.estimate = moved.max(*self.limits.start()).min(*self.limits.end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_stable_where_one_duration_in_twenty_is_longer() {
        let (least, most) = (Duration::from_micros(10), Duration::from_millis(100));
        let mut p95 = Quantile::new(0.95, most, least..=most);
        // 1 to 100 ms, in an irregular order.
        let mut estimates = Vec::new();
        for number in 0..20_000_u64 {
            p95.observe(Duration::from_millis(number * 37 % 100 + 1));
            estimates.push(p95.get().as_micros());
        }
        let stable = &estimates[5_000..];
        let mean = stable.iter().sum::<u128>() / stable.len() as u128;
        assert!((88_000..=99_000).contains(&mean), "{mean}");
        (0..5_000).for_each(|_| p95.observe(Duration::from_micros(1)));
        assert_eq!(p95.get(), least);
    }
}
