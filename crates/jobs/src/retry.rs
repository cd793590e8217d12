//! Repeats a call to the cluster or to the object store while it is overloaded or unavailable.

use std::time::Duration;

use granary_router::is_read_only;
use granary_runtime::{Backoff, Runtime};
use granary_types::{Error, ErrorKind};

/// The pauses between so many attempts add up to about a minute.
const ATTEMPTS_MAX: usize = 40;

/// Returns the result of the last attempt. The call must be safe to repeat after an unknown outcome.
pub(crate) async fn with_retries<T, F>(runtime: &Runtime, call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
    for _ in 1..ATTEMPTS_MAX {
        match call().await {
            Err(error) if is_read_only(&error) => return Err(error),
            Err(Error { kind: ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown, .. }) => {}
            result => return result,
        }
        runtime.sleep(backoff.next_pause(runtime)).await;
    }
    call().await
}
