//! The error type of Granary's public interfaces. Its kind says what the caller should do. Kinds are part of the API;
//! messages are for people and may change.

use std::time::Duration;

use thiserror::Error as ThisError;

/// The kind of an error, which says what the caller should do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// Fix the request. Nothing was changed.
    Invalid,
    /// The thing does not exist.
    NotFound,
    /// The name is taken, or the thing is in use.
    InUse,
    /// The stored data is newer than what the request is based on: read it again. Nothing was changed.
    Conflict,
    /// The caller has no permission.
    Forbidden,
    /// A limit is reached: delete something, or raise the limit. Nothing was changed.
    LimitExceeded,
    /// The service is overloaded: back off. Nothing was changed.
    Overloaded,
    /// Retry later or elsewhere. Nothing was changed.
    Unavailable,
    /// The request may have been applied, as when its deadline has passed. Retry with the same write id.
    Unknown,
    /// Stored bytes failed a check.
    Corrupt,
    /// A bug.
    Internal,
}

impl ErrorKind {
    /// All kinds.
    pub const ALL: [Self; 11] = [
        Self::Invalid,
        Self::NotFound,
        Self::InUse,
        Self::Conflict,
        Self::Forbidden,
        Self::LimitExceeded,
        Self::Overloaded,
        Self::Unavailable,
        Self::Unknown,
        Self::Corrupt,
        Self::Internal,
    ];

    /// Whether the same request may succeed later. After `Unknown`, only an idempotent request may be repeated.
    pub fn is_temporary(self) -> bool {
        matches!(self, Self::Overloaded | Self::Unavailable | Self::Unknown)
    }
}

/// The thing that does not exist or is in use. Some APIs need it for messages of their own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A feature group.
    FeatureGroup {
        /// Its name.
        name: String,
    },
    /// A feature of a feature group that exists.
    Feature {
        /// The group's name.
        group: String,
        /// The feature's name.
        name: String,
    },
}

/// An error that is returned to callers outside of a crate.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
#[error("{message}")]
pub struct Error {
    /// What the caller should do.
    pub kind: ErrorKind,
    /// The reason, in lower case and without a full stop.
    pub message: String,
    /// What does not exist or is in use. Some errors of the kinds `NotFound` and `InUse` have it.
    pub subject: Option<Box<Subject>>,
    /// See [`Self::retry_after`]; 0 for none. A `Duration` would make every result larger.
    pub retry_after_ms: u32,
}

/// The beginning of the message of [`Error::outcome_unknown`], which clients know too.
const OUTCOME_UNKNOWN: &str = "the outcome is unknown";

impl Error {
    /// An error of the kind `Unknown` before the deadline: a retry was refused for `reason` after a response was lost.
    pub fn outcome_unknown(reason: &str) -> Self {
        Self::new(
            ErrorKind::Unknown,
            format!("{OUTCOME_UNKNOWN}, and an earlier attempt may have been applied: {reason}"),
        )
    }

    /// Whether the request has run out of time.
    pub fn is_timeout(&self) -> bool {
        self.kind == ErrorKind::Unknown && !self.message.starts_with(OUTCOME_UNKNOWN)
    }

    /// An error without a subject.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), subject: None, retry_after_ms: 0 }
    }

    /// An error of kind `Overloaded` for a caller that uses more than its quota or its share, and should wait.
    pub fn throttled(message: impl Into<String>, retry_after: Duration) -> Self {
        let retry_after_ms = u32::try_from(retry_after.as_millis()).unwrap_or(u32::MAX).max(1);
        Self { retry_after_ms, ..Self::new(ErrorKind::Overloaded, message) }
    }

    /// How long the caller should wait, if the caller is throttled.
    pub fn retry_after(&self) -> Option<Duration> {
        (self.retry_after_ms > 0).then(|| Duration::from_millis(self.retry_after_ms.into()))
    }

    /// Adds a subject.
    #[must_use]
    pub fn about(self, subject: Subject) -> Self {
        Self { subject: Some(Box::new(subject)), ..self }
    }

    /// An error of kind `Invalid`.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }
}

/// The messages of an error and its causes in one line, for logs and for responses without a source chain. Some
/// libraries repeat the cause in the error's own message, so causes that are already in the line are left out. An
/// [outage](crate::outage) of the object store is one sentence.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
    }
    crate::outage::shorten(&text).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, ThisError)]
    #[error("{0}")]
    struct Caused(&'static str, #[source] Option<Box<Self>>);

    #[test]
    fn each_cause_must_occur_once() {
        let caused = |text, source| Caused(text, Some(Box::new(source)));
        let error = caused("write row", caused("sync file: disk is full", Caused("disk is full", None)));
        assert_eq!(with_causes(&error), "write row: sync file: disk is full");
        assert_eq!(
            with_causes(&caused("write row", caused("sync file", Caused("disk is full", None)))),
            "write row: sync file: disk is full"
        );
        assert_eq!(with_causes(&Caused("alone", None)), "alone");
    }
}
