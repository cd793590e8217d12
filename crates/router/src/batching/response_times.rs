//! Decides when a node's response to a read is late.
//!
//! A router that stops waiting sends more requests. With a fixed limit, a cluster that is merely busy would get more work for
//! each read just when it has no time for that. So the limit follows the time that most responses take.

use std::time::Duration;

use granary_runtime::Quantile;
use parking_lot::Mutex;

/// A response is late after so many times the median, within these limits.
const MEDIANS: u32 = 4;
const LATE_MIN: Duration = Duration::from_millis(5);
const LATE_MAX: Duration = Duration::from_millis(200);

/// The times of the responses of all nodes.
#[derive(Debug)]
pub(crate) struct ResponseTimes(Mutex<Quantile>);

impl Default for ResponseTimes {
    fn default() -> Self {
        Self(Quantile::median(LATE_MIN / MEDIANS, LATE_MIN / MEDIANS..=LATE_MAX / MEDIANS).into())
    }
}

impl ResponseTimes {
    pub(super) fn observe(&self, took: Duration) {
        self.0.lock().observe(took);
    }

    pub(super) fn late_after(&self) -> Duration {
        self.0.lock().get() * MEDIANS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_a_busy_cluster_but_not_one_slow_node() {
        let late_ms = |times_ms: [u64; 3]| {
            let times = ResponseTimes::default();
            times_ms.iter().cycle().take(300).for_each(|ms| times.observe(Duration::from_millis(*ms)));
            times.late_after().as_millis()
        };
        assert_eq!(late_ms([900, 1, 1]), 5);
        assert!((72..=88).contains(&late_ms([900, 20, 20])));
        assert_eq!(late_ms([900; 3]), 200);
    }
}
