//! The errors of operations, and their conversion to the error kinds that callers get.

use arrow::error::ArrowError;
use granary_types::{ErrorKind, with_causes};

/// An error of an operation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// An error that has its kind already.
    #[error(transparent)]
    Refused(#[from] granary_types::Error),
    /// Rows of a load are older than writes that neither store remembers, so the same load would fail again.
    #[error("{0}")]
    Forgotten(String),
    /// A table could not be read or changed.
    #[error("open offline table")]
    Table(#[from] granary_offline_store::Error),
    /// Rows could not be converted.
    #[error("convert rows")]
    Arrow(#[from] ArrowError),
    /// A temporary file of a sort could not be read or encoded.
    #[error("sort rows")]
    Sort(#[from] std::io::Error),
}

impl From<granary_query::Error> for Error {
    fn from(error: granary_query::Error) -> Self {
        Self::Refused(error.into())
    }
}

impl From<granary_backup::Error> for Error {
    fn from(error: granary_backup::Error) -> Self {
        Self::Refused(error.into())
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        Self::Table(error.into())
    }
}

impl From<granary_statistics::Error> for Error {
    fn from(error: granary_statistics::Error) -> Self {
        Self::Refused(error.into())
    }
}

impl From<Error> for granary_types::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(error) => error,
            Error::Forgotten(message) => Self::new(ErrorKind::Conflict, message),
            Error::Table(error) => Self::new(error.kind(), with_causes(&error)),
            Error::Arrow(_) | Error::Sort(_) => Self::new(ErrorKind::Internal, with_causes(&error)),
        }
    }
}

/// Says that the change of a job, such as a `purge`, has begun and is not complete.
pub(crate) fn unfinished(kind: &str, error: impl Into<granary_types::Error>) -> Error {
    let error = error.into();
    let message = format!("the {kind} is not complete and must be repeated: {}", error.message);
    granary_types::Error { message, ..error }.into()
}

pub(crate) fn no_shards() -> granary_types::Error {
    granary_types::Error::new(ErrorKind::Unavailable, "the cluster has no shards yet")
}
