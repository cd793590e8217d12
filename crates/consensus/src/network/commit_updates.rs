//! Piggybacks the committed index on the next entries, so that a busy group sends one request for each entry instead of two.
//!
//! After each commit, openraft sends the followers a request without entries. That request is held back, and dropped if a request
//! with entries follows. The leader's response to the writer does not wait for it; only the followers apply later. So the delay is
//! long only while entries keep coming, and only for followers that nobody reads from (ADR 38).

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use granary_runtime::Runtime;
use openraft::base::BoxStream;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::type_config::TypeConfig;

/// The limits of the time for which an update of the committed index waits for entries.
const DELAY_MIN: Duration = Duration::from_millis(1);
const DELAY_MAX: Duration = Duration::from_millis(50);
/// The next entry of a busy group comes within this many times the duration of an append.
const APPENDS_PER_DELAY: u32 = 4;
/// How long after a read a follower still asks for prompt updates.
const READS_REMEMBERED: Duration = Duration::from_secs(60);

type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// How long updates of the committed index wait before they are sent to one follower.
#[derive(Debug)]
pub(super) struct CommitDelay {
    delay: Duration,
    /// The group is busy if its next entries are sent by then.
    next_entries_due: Option<Instant>,
}

impl Default for CommitDelay {
    fn default() -> Self {
        Self { delay: DELAY_MIN, next_entries_due: None }
    }
}

impl CommitDelay {
    /// Records a request with entries, and whether its response asked for prompt updates.
    pub(super) fn record_append(&mut self, sent: Instant, responded: Instant, serves_reads: bool) {
        let long = (APPENDS_PER_DELAY * (responded - sent)).clamp(DELAY_MIN, DELAY_MAX);
        let is_busy = self.next_entries_due.replace(responded + long).is_some_and(|due| sent <= due);
        self.delay = if is_busy && !serves_reads { long } else { DELAY_MIN };
    }
}

/// When a replica last served a read that needs no leader.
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

/// Drops each request that only updates the committed index if another request follows within the delay.
pub(super) fn coalesce_commit_updates(
    runtime: Runtime,
    delay: Arc<Mutex<CommitDelay>>,
    input: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendRequest> {
    Box::pin(stream::unfold((runtime, delay, input.fuse()), async |(runtime, delay, mut input)| {
        let mut request = input.next().await?;
        let send_at = runtime.instant() + delay.lock().delay;
        while request.entries.is_empty() && runtime.instant() < send_at {
            match timeout_at(send_at, input.next()).await {
                Ok(Some(next)) => request = next,
                Ok(None) | Err(_) => break,
            }
        }
        Some((request, (runtime, delay, input)))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_long_only_in_a_busy_group_whose_follower_serves_no_reads() {
        let (start, mut commit) = (Runtime::system().instant(), CommitDelay::default());
        let mut delay_ms_after = |sent_ms, responded_ms, serves_reads| {
            let at = |ms| start + Duration::from_millis(ms);
            commit.record_append(at(sent_ms), at(responded_ms), serves_reads);
            commit.delay.as_millis()
        };
        assert_eq!(delay_ms_after(0, 5, false), 1, "the first entry");
        assert_eq!(delay_ms_after(15, 20, false), 20, "entries keep coming");
        assert_eq!(delay_ms_after(30, 35, true), 1, "the follower serves reads");
        assert_eq!(delay_ms_after(40, 900, false), 50, "a slow follower");
        assert_eq!(delay_ms_after(2_000, 2_005, false), 1, "a lone entry");
    }

    #[test]
    fn a_follower_remembers_a_read_for_a_minute() {
        let (now, reads) = (Runtime::system().instant(), FollowerReads::default());
        assert!(!reads.are_recent(now));
        reads.record(now);
        assert_eq!([59, 61].map(|seconds| reads.are_recent(now + Duration::from_secs(seconds))), [true, false]);
    }
}
