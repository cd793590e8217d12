//! Retries of the demo's calls, so that an election during one of them does not end the demo.

use std::future::Future;
use std::time::Duration;

use anyhow::bail;
use granary_runtime::Backoff;
use granary_types::Error;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::Demo;

/// Longer than an election and the recovery after it.
const RETRY_FOR: Duration = Duration::from_secs(60);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The deadline and the pauses of one call's attempts.
pub(super) struct Retry {
    deadline: Instant,
    backoff: Backoff,
}

impl Retry {
    pub(super) fn new(demo: &Demo) -> Self {
        Self { deadline: demo.runtime.instant() + RETRY_FOR, backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX) }
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// `error`, if it is not temporary, or the deadline has passed.
    pub(super) async fn wait_after(&mut self, demo: &Demo, error: Error) -> anyhow::Result<()> {
        if !error.kind.is_temporary() || demo.runtime.instant() >= self.deadline {
            bail!(error);
        }
        tracing::debug!(%error, "retrying a call of the demo");
        demo.runtime.sleep(self.backoff.next_pause(&demo.runtime)).await;
        Ok(())
    }
}

/// Repeats a call until it succeeds. The call must be idempotent.
///
/// # Errors
/// The call's error, if it is not temporary, or the deadline has passed.
pub(super) async fn call_until_answered<T, F>(demo: &Demo, mut call: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut retry = Retry::new(demo);
    loop {
        match call().await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => retry.wait_after(demo, demo.client.error(&status)).await?,
        }
    }
}
