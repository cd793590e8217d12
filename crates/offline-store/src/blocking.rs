//! Runs work beside its caller: on a blocking thread, or as a task.

use futures::FutureExt;
use futures::future::RemoteHandle;

use crate::Error;

/// Runs CPU work on a blocking thread.
#[expect(clippy::disallowed_methods, reason = "the offline store runs outside of simulated time")]
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|_| Error::TaskDied)?
}

/// Runs a future as a task of the caller's runtime. It is cancelled if the handle is dropped, and passes on a panic.
#[expect(clippy::disallowed_methods, reason = "the offline store runs outside of simulated time")]
pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> RemoteHandle<T> {
    let (task, handle) = work.remote_handle();
    tokio::spawn(task);
    handle
}
