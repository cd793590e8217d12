//! Records the outcome of a request on records, and tells an impatient caller from a failing cluster.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use granary_proto::convert::outcome_code;
use granary_types::{Error, ErrorKind};
use tokio::time::Instant;

use crate::Router;
use crate::failures::is_failure;

/// A healthy cluster misses shorter timeouts too, so their failures raise no alert.
const TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// With a shorter timeout the caller may be the cause, and is named.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// A caller that leaves earlier may have hedged its request, and has not seen a failure.
const ABANDONED_AFTER: Duration = Duration::from_millis(100);

/// A request that has begun. If it is dropped without an outcome, its caller has stopped waiting.
pub(crate) struct RequestTimer<'a> {
    router: &'a Router,
    operation: &'static str,
    timeout: Duration,
    pub(crate) began: Instant,
    has_outcome: AtomicBool,
}

impl Router {
    /// `timeout` is that of the caller.
    pub(crate) fn time_request(&self, operation: &'static str, timeout: Option<Duration>) -> RequestTimer<'_> {
        RequestTimer {
            router: self,
            operation,
            timeout: timeout.unwrap_or(Duration::MAX),
            began: self.context.runtime.instant(),
            has_outcome: AtomicBool::new(false),
        }
    }
}

impl RequestTimer<'_> {
    pub(crate) fn observe<T>(&self, result: &Result<T, Error>) {
        self.observe_after(self.began.elapsed(), result.as_ref().err());
    }

    /// For a read whose keys have `errors`. The read has failed if a key has.
    pub(crate) fn observe_keys<'a, T>(
        &self,
        result: &'a Result<T, Error>,
        mut errors: impl Iterator<Item = &'a Error>,
    ) {
        self.observe_after(
            self.began.elapsed(),
            errors.find(|error| is_failure(outcome_code(error))).or(result.as_ref().err()),
        );
    }

    pub(crate) fn observe_after(&self, elapsed: Duration, error: Option<&Error>) {
        self.has_outcome.store(true, Relaxed);
        let observe = |outcome, cause: &str| {
            self.router.context.metrics.observe(self.operation, elapsed.as_secs_f64(), outcome, cause)
        };
        let Some(error) = error else { return observe("ok", "") };
        if self.timeout >= PATIENT_TIMEOUT || !matches!(error.kind, ErrorKind::Unknown | ErrorKind::Unavailable) {
            observe(outcome_code(error), &error.message);
        } else if self.timeout < TIMEOUT_MIN {
            observe("short_timeout", "");
        } else {
            let (timeout_ms, principal) = (self.timeout.as_millis(), self.router.payer());
            observe(outcome_code(error), &format!("{} timeout_ms={timeout_ms} principal={principal}", error.message));
        }
    }
}

/// An HTTP client does not send its timeout, and just closes the connection.
impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        if *self.has_outcome.get_mut() {
            return;
        }
        self.timeout = self.began.elapsed();
        if self.timeout >= ABANDONED_AFTER {
            let error = Error::new(ErrorKind::Unknown, "the caller stopped waiting for the response");
            self.observe_after(self.timeout, Some(&error));
        }
    }
}
