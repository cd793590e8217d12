//! Hedged reads: if a replica takes longer than almost all reads do, another one is called too, and the first response
//! counts.
//!
//! Only reads that any replica may answer are hedged. A second write would meet the same leader, behind the first one.
//! For a linearizable read, a follower would first have to ask the leader for a read index, so that a leader which is
//! paused, overloaded or cut off delays both calls, and gets more work just then. Callers that need a short tail
//! latency more than the newest write use another consistency level.

use std::future::Future;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures::future::{Either, select};
use tokio::time::timeout;

use crate::{Metrics, ReplicaCallError};

/// Awaits `first`, and after the hedging delay also the call that `second` returns. That is `None` if no other replica
/// is left, or the retry budget is spent. The slower call is dropped, which cancels it at its node. Returns the result,
/// which is the error of the slower call if both failed, and whether the second call won.
pub(crate) async fn hedged<T, F, S>(
    metrics: &Metrics,
    hedge_after: Duration,
    first: F,
    second: impl FnOnce() -> Option<S>,
) -> (Result<T, ReplicaCallError>, bool)
where
    F: Future<Output = Result<T, ReplicaCallError>>,
    S: Future<Output = Result<T, ReplicaCallError>>,
{
    let mut first = pin!(first);
    if let Ok(result) = timeout(hedge_after, &mut first).await {
        return (result, false);
    }
    let Some(second) = second() else { return (first.await, false) };
    let (winner, result) = match select(first, pin!(second)).await {
        Either::Left((Ok(response), _)) => ("first", Ok(response)),
        Either::Right((Ok(response), _)) => ("second", Ok(response)),
        Either::Left((Err(error), second)) => ("second", wait_for_other(metrics, &error, second).await),
        Either::Right((Err(error), first)) => ("first", wait_for_other(metrics, &error, first).await),
    };
    let winner = if result.is_ok() { winner } else { "none" };
    metrics.hedged_reads.with_label_values(&[winner]).inc();
    (result, winner == "second")
}

async fn wait_for_other<T, F>(
    metrics: &Metrics,
    error: &ReplicaCallError,
    other: Pin<&mut F>,
) -> Result<T, ReplicaCallError>
where
    F: Future<Output = Result<T, ReplicaCallError>>,
{
    metrics.failed_attempts.with_label_values(&[error.reason()]).inc();
    other.await
}
