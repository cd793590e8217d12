//! Aligns the pauses of periodic tasks, so that one wake-up of a thread serves many of them.

use std::time::Duration;

/// Aligned pauses end at multiples of this time.
const STEP: Duration = Duration::from_millis(100);

/// The pause from `now` that is nearest to `interval` and ends at a step. Shorter intervals stay as they are.
pub(crate) fn align(now: Duration, interval: Duration) -> Duration {
    if interval < STEP {
        return interval;
    }
    let longest = interval.saturating_add(STEP / 2);
    longest - Duration::from_nanos_u128(now.saturating_add(longest).as_nanos() % STEP.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_began_at_different_times_wake_together() {
        let end =
            |now, interval| now + align(Duration::from_millis(now), Duration::from_millis(interval)).as_millis() as u64;
        assert_eq!([end(951, 500), end(1_001, 500), end(1_049, 500), end(1_299, 200)], [1_500; 4]);
        assert_eq!(end(1_050, 500), 1_600);
        assert_eq!(end(1_001, 40), 1_041);
    }
}
