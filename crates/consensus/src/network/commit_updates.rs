//! Piggybacks the committed index on the next entries, so that a group sends one request for each entry instead of two.
//!
//! After each commit, openraft sends the followers a request without entries. That request is held back, and dropped if a request
//! with entries follows. The leader's response to the writer does not wait for it; only the followers apply later. So the delay is
//! short for a follower that somebody reads from, and long for all others (ADR 38).

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use granary_runtime::Runtime;
use openraft::base::BoxStream;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::timeout_at;

use crate::type_config::{LogId, TypeConfig};

/// How long an update of the committed index waits for entries, if the follower serves reads and otherwise.
const DELAY_WITH_READS: Duration = Duration::from_millis(1);
const DELAY: Duration = Duration::from_millis(50);

type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// What one follower has answered to the last entries that it has appended.
#[derive(Debug, Default)]
pub(super) struct LastAppend {
    pub(super) matched: Option<LogId>,
    pub(super) serves_reads: bool,
}

impl LastAppend {
    /// How long a request without entries may wait. Any other than one that follows the appended entries searches for
    /// the end of the follower's log.
    fn delay(&self, previous: Option<LogId>) -> Duration {
        match self.matched.is_some() && previous == self.matched {
            true if self.serves_reads => DELAY_WITH_READS,
            true => DELAY,
            false => Duration::ZERO,
        }
    }
}

/// Drops each request that only updates the committed index if another request follows within the delay.
pub(super) fn coalesce_commit_updates(
    runtime: Runtime,
    last: Arc<Mutex<LastAppend>>,
    input: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendRequest> {
    Box::pin(stream::unfold((runtime, last, input.fuse()), async |(runtime, last, mut input)| {
        let mut request = input.next().await?;
        let send_at = runtime.instant() + last.lock().delay(request.prev_log_id);
        while request.entries.is_empty() && runtime.instant() < send_at {
            match timeout_at(send_at, input.next()).await {
                Ok(Some(next)) => request = next,
                Ok(None) | Err(_) => break,
            }
        }
        Some((request, (runtime, last, input)))
    }))
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;

    #[test]
    fn only_an_update_for_a_follower_without_reads_waits_long() {
        let id = |index| Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index));
        let delay_ms =
            |matched, serves_reads, previous| LastAppend { matched, serves_reads }.delay(previous).as_millis();
        assert_eq!(delay_ms(id(7), false, id(7)), 50);
        assert_eq!(delay_ms(id(7), true, id(7)), 1);
        assert_eq!(delay_ms(id(7), false, id(9)), 0, "a probe");
        assert_eq!(delay_ms(None, false, None), 0, "a probe of an empty log");
    }
}
