//! A running estimate of the median of durations.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Each duration moves the estimate by this factor.
const STEP: f64 = 1.05;

/// Follows the time that most requests take. A mean, or a high percentile, would follow a single slow shard or node.
#[derive(Debug, Clone)]
pub struct Median {
    estimate: Duration,
    limits: RangeInclusive<Duration>,
}

impl Median {
    /// An estimate that begins at `first`, and stays within `limits`.
    pub fn new(first: Duration, limits: RangeInclusive<Duration>) -> Self {
        Self { estimate: first, limits }
    }

    /// The present estimate.
    pub fn get(&self) -> Duration {
        self.estimate
    }

    /// Moves the estimate towards a duration.
    pub fn observe(&mut self, took: Duration) {
        let factor = if took > self.estimate { STEP } else { STEP.recip() };
        self.estimate = self.estimate.mul_f64(factor).clamp(*self.limits.start(), *self.limits.end());
    }
}
