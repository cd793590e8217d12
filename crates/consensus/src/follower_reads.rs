//! Whether the followers of a node are read from, and so need prompt updates of the committed index (ADR 38).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long after a read a follower still asks for prompt updates.
const READS_REMEMBERED: Duration = Duration::from_secs(60);

/// When a node last served a read that needs no leader.
#[derive(Debug, Default)]
pub(crate) struct FollowerReads(Mutex<Option<Instant>>);

impl FollowerReads {
    pub(crate) fn record(&self, now: Instant) {
        *self.0.lock() = Some(now);
    }

    pub(crate) fn are_recent(&self, now: Instant) -> bool {
        self.0.lock().is_some_and(|read| now < read + READS_REMEMBERED)
    }
}

#[cfg(test)]
mod tests {
    use granary_runtime::Runtime;

    use super::*;

    #[test]
    fn a_follower_remembers_a_read_for_a_minute() {
        let (now, reads) = (Runtime::system().instant(), FollowerReads::default());
        assert!(!reads.are_recent(now));
        reads.record(now);
        assert_eq!([59, 61].map(|seconds| reads.are_recent(now + Duration::from_secs(seconds))), [true, false]);
    }
}
