//! The responses to throttled requests: their headers, and their delay if a client does not back off.

use std::time::Duration;

use granary_auth::Caller;
use granary_proto::convert::RETRY_PUSHBACK;
use granary_runtime::Runtime;
use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderName};

/// The header from which AWS's SDKs take the time to wait, in milliseconds.
const AWS_RETRY_AFTER: HeaderName = HeaderName::from_static("x-amz-retry-after");
const GRPC_RETRY_AFTER: HeaderName = HeaderName::from_static(RETRY_PUSHBACK);
/// A few gRPC connections carry thousands of requests, so only long delays slow their client down.
const GRPC_DELAY_MAX: Duration = Duration::from_secs(8);
const HTTP_DELAY_MAX: Duration = Duration::from_secs(2);

/// Tells an HTTP client to wait for so many milliseconds, unless they are 0.
pub fn set_retry_after(headers: &mut HeaderMap, retry_after_ms: u32) {
    if retry_after_ms > 0 {
        headers.insert(RETRY_AFTER, retry_after_ms.div_ceil(1_000).into());
        headers.insert(AWS_RETRY_AFTER, retry_after_ms.into());
    }
}

/// The longest delay that does not turn a refusal into a timeout. Only gRPC requests state their timeout.
pub(crate) fn delay_max(is_grpc: bool, timeout: Option<Duration>) -> Duration {
    let limit = if is_grpc { GRPC_DELAY_MAX } else { HTTP_DELAY_MAX };
    timeout.map_or(limit, |timeout| limit.min(timeout / 4 * 3))
}

/// Whether a response with these headers tells its client to wait.
pub(crate) fn is_refusal(headers: &HeaderMap) -> bool {
    headers.contains_key(GRPC_RETRY_AFTER) || headers.contains_key(RETRY_AFTER)
}

/// How long a response with these headers should be delayed, if at all.
pub(crate) fn delay_of(headers: &HeaderMap, caller: &Caller, runtime: &Runtime, max: Duration) -> Option<Duration> {
    if !is_refusal(headers) {
        return None;
    }
    Some(caller.meter()?.refusal_delay(runtime, max, runtime.instant())).filter(|delay| !delay.is_zero())
}
