//! The errors of the query service, and their conversion to the error kinds that callers get.

pub(crate) mod join;

use std::time::Duration;

use arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use granary_sql::errors::{of_datafusion, of_object_store};
use granary_types::{ErrorKind, with_causes};
use thiserror::Error as ThisError;

/// How long the caller of a preempted query should wait.
const PREEMPTED_RETRY_AFTER: Duration = Duration::from_secs(1);

/// An error of the query service.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The request is invalid, or exceeds a limit of the service.
    #[error(transparent)]
    Refused(#[from] granary_types::Error),
    /// DataFusion could not plan or run the query.
    #[error("run query")]
    Query(#[source] Box<DataFusionError>),
    /// The point-in-time join failed.
    #[error("point-in-time join")]
    Join(#[from] join::Error),
    /// A feature group's table could not be opened.
    #[error("open offline table")]
    Table(#[from] granary_offline_store::Error),
    /// A response could not be encoded.
    #[error("encode response")]
    Encode(#[from] ArrowError),
    /// A metric could not be registered.
    #[error("register metrics")]
    Metrics(#[from] prometheus::Error),
    /// The deadline passed.
    #[error("the query took longer than its deadline allows")]
    DeadlinePassed,
    /// The client has stopped reading the response.
    #[error("the query was ended because the client stopped reading its result: query.stall_timeout={timeout:?}")]
    ReaderStalled {
        /// How long the client has read nothing.
        timeout: Duration,
    },
    /// The query's permit has gone to a principal that had none.
    #[error("the query was preempted, because its principal ran the most queries and another principal could run none")]
    Preempted,
    /// The query's task panicked.
    #[error("the query ended early, which is a bug")]
    Panicked,
    /// The process is shutting down.
    #[error("the query service is shutting down")]
    ShuttingDown,
}

impl From<DataFusionError> for Error {
    fn from(error: DataFusionError) -> Self {
        Self::Query(Box::new(error))
    }
}

/// For operators. Callers later get the same kind and message.
impl From<Error> for DataFusionError {
    fn from(error: Error) -> Self {
        match error {
            Error::Query(error) => *error,
            other => Self::External(Box::new(granary_types::Error::from(other))),
        }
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
    /// The error for callers. For a bad query it keeps DataFusion's message, which has the line and column.
    fn from(error: Error) -> Self {
        if let Error::Join(_) | Error::Table(_) = error
            && let Some(failure) = of_object_store(&error)
        {
            return failure;
        }
        match error {
            Error::Refused(error) => error,
            Error::Query(error) => of_datafusion(&error),
            Error::Join(error) => {
                let kind = match &error {
                    join::Error::Damaged { .. } => ErrorKind::Corrupt,
                    join::Error::Undecidable(error) => error.kind(),
                    join::Error::Arrow(_) => ErrorKind::Internal,
                    _ => ErrorKind::Invalid,
                };
                Self::new(kind, with_causes(&error))
            }
            Error::Table(error) => Self::new(error.kind(), with_causes(&error)),
            Error::Encode(_) | Error::Metrics(_) | Error::Panicked => {
                Self::new(ErrorKind::Internal, with_causes(&error))
            }
            Error::DeadlinePassed | Error::ReaderStalled { .. } => Self::new(ErrorKind::Unknown, error.to_string()),
            Error::Preempted => Self::throttled(error.to_string(), PREEMPTED_RETRY_AFTER),
            Error::ShuttingDown => Self::new(ErrorKind::Unavailable, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_errors_must_survive_datafusion() {
        let ours = granary_types::Error::new(ErrorKind::NotFound, "no such thing");
        let wrapped = DataFusionError::External(Box::new(ours.clone())).context("plan");
        assert_eq!(granary_types::Error::from(Error::from(wrapped)), ours);
    }

    #[test]
    fn exhausted_memory_must_be_reported_as_overload() {
        let error = DataFusionError::ResourcesExhausted("no memory".to_owned());
        assert_eq!(granary_types::Error::from(Error::from(error)).kind, ErrorKind::Overloaded);
    }
}
