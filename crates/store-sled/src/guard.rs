//! Guards calls into sled: turns its panics and hangs into errors.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

/// Calls `run` and returns the message if it panics.
///
/// What panicked may be left in a broken state: the caller must not use it again.
///
/// # Errors
/// The message of the panic.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| format!("sled panicked: {}", message(&*panic)))
}

/// Calls `run` on a thread of its own, catches its panic and waits for it for at most `limit`.
///
/// A thread that hangs is abandoned, because there is no way to end it. A late result is dropped.
///
/// # Errors
/// When `run` panics or takes too long.
#[expect(clippy::disallowed_methods, reason = "the simulation uses the engine in memory")]
pub(crate) fn run_with_timeout<T: Send + 'static>(
    limit: Duration,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, receiver) = sync_channel(1);
    let work = move || drop(sender.send(catch_panic(run)));
    thread::Builder::new()
        .name("sled-contained".to_owned())
        .spawn(work)
        .map_err(|error| format!("no thread could be started: {error}"))?;
    match receiver.recv_timeout(limit) {
        Ok(outcome) => outcome,
        Err(RecvTimeoutError::Timeout) => Err(format!("sled timed out: limit_ms={}", limit.as_millis())),
        Err(RecvTimeoutError::Disconnected) => Err("sled's thread ended without a result".to_owned()),
    }
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_and_hangs_become_errors() {
        assert_eq!(catch_panic(|| 1), Ok(1));
        assert_eq!(catch_panic(|| panic!("tried {}", 1)), Err::<(), _>("sled panicked: tried 1".into()));
        assert_eq!(
            run_with_timeout(Duration::from_secs(60), || panic!("so")),
            Err::<(), _>("sled panicked: so".into())
        );
        let (_keep, never) = sync_channel::<()>(0);
        let hung = run_with_timeout(Duration::from_millis(1), move || never.recv().is_ok());
        assert!(hung.expect_err("hangs").contains("timed out"));
    }
}
