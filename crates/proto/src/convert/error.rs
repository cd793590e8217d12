//! Conversions of error kinds to gRPC statuses and to the short codes of batch errors.

use std::time::Duration;

use granary_types::{Error, ErrorKind};
use tonic::metadata::MetadataValue;
use tonic::{Code, ConnectError, Status};

/// The metadata key that holds the kind where the code of the status is ambiguous.
const KIND: &str = "granary-error-kind";

/// The metadata key with the milliseconds that a throttled caller should wait. gRPC's own retry policies obey it.
pub const RETRY_PUSHBACK: &str = "grpc-retry-pushback-ms";

/// The code of the one kind that shares its gRPC code with another.
const LIMIT_EXCEEDED: &str = "limit_exceeded";

/// The gRPC status of an error. `Overloaded` and `LimitExceeded` have the same code, and the latter has the metadata
/// `granary-error-kind: limit_exceeded`.
pub fn status_of(error: &Error) -> Status {
    let code = match error.kind {
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::InUse => Code::AlreadyExists,
        ErrorKind::Conflict => Code::Aborted,
        ErrorKind::Forbidden => Code::PermissionDenied,
        ErrorKind::Overloaded | ErrorKind::LimitExceeded => Code::ResourceExhausted,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::Unknown if error.is_timeout() => Code::DeadlineExceeded,
        ErrorKind::Unknown => Code::Unknown,
        ErrorKind::Corrupt => Code::DataLoss,
        ErrorKind::Internal => Code::Internal,
    };
    let mut status = Status::new(code, error.message.clone());
    if error.kind == ErrorKind::LimitExceeded {
        status.metadata_mut().insert(KIND, MetadataValue::from_static(LIMIT_EXCEEDED));
    }
    if error.retry_after_ms > 0 {
        status.metadata_mut().insert(RETRY_PUSHBACK, error.retry_after_ms.into());
    }
    status
}

/// How long the caller should wait, if the status says that the caller is throttled.
pub fn retry_after_of(status: &Status) -> Option<Duration> {
    let milliseconds: u32 = status.metadata().get(RETRY_PUSHBACK)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(milliseconds.into()))
}

/// The error of a gRPC status, with its time to wait.
pub fn error_of_status(status: &Status) -> Error {
    match retry_after_of(status) {
        Some(wait) => Error::throttled(status.message(), wait),
        None => Error::new(kind_of_status(status), status.message()),
    }
}

/// The outcome of a failed request in metrics: `throttled`, or the code of its kind.
pub fn outcome_code(error: &Error) -> &'static str {
    if error.retry_after_ms > 0 { "throttled" } else { kind_code(error.kind) }
}

/// The gRPC status of an error that occurred while the caller was identified.
pub fn authentication_status(error: &Error) -> Status {
    if error.kind == ErrorKind::Forbidden { Status::unauthenticated(&error.message) } else { status_of(error) }
}

/// The error kind of a gRPC status. A connection that broke during a call gives `Unknown`.
pub fn kind_of_status(status: &Status) -> ErrorKind {
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::InUse,
        Code::Aborted => ErrorKind::Conflict,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Forbidden,
        Code::ResourceExhausted if is_limit(status) => ErrorKind::LimitExceeded,
        Code::ResourceExhausted => ErrorKind::Overloaded,
        Code::Unavailable | Code::FailedPrecondition => ErrorKind::Unavailable,
        Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => ErrorKind::Unknown,
        Code::DataLoss => ErrorKind::Corrupt,
        _ => ErrorKind::Internal,
    }
}

/// Whether a call failed because there was no connection: nothing was sent.
pub fn never_connected(status: &Status) -> bool {
    let source = std::error::Error::source(status);
    std::iter::successors(source, |error| error.source()).any(|error| error.is::<ConnectError>())
}

fn is_limit(status: &Status) -> bool {
    status.metadata().get(KIND).is_some_and(|kind| kind.as_bytes() == LIMIT_EXCEEDED.as_bytes())
}

/// Whether the machine has answered that no process listens there.
pub fn is_connection_refused(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.any(|it| {
        it.downcast_ref::<std::io::Error>().is_some_and(|it| it.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

/// The code of a kind in batch errors and on the command line.
pub fn kind_code(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Invalid => "invalid",
        ErrorKind::NotFound => "not_found",
        ErrorKind::InUse => "in_use",
        ErrorKind::Conflict => "conflict",
        ErrorKind::Forbidden => "forbidden",
        ErrorKind::LimitExceeded => LIMIT_EXCEEDED,
        ErrorKind::Overloaded => "overloaded",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Unknown => "unknown",
        ErrorKind::Corrupt => "corrupt",
        ErrorKind::Internal => "internal",
    }
}

/// The kind of a code; `Internal` for a code that this build does not know.
pub fn kind_of_code(code: &str) -> ErrorKind {
    ErrorKind::ALL.into_iter().find(|kind| kind_code(*kind) == code).unwrap_or(ErrorKind::Internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_must_survive_a_round_trip() {
        for kind in ErrorKind::ALL {
            assert_eq!(kind_of_status(&status_of(&Error::new(kind, "x"))), kind);
            assert_eq!(kind_of_code(kind_code(kind)), kind);
        }
    }
}
