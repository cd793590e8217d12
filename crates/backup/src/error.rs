//! Why a backup cannot be written or read.

use granary_types::{ApiError, ErrorKind, EventTime, ShardId, with_causes};

/// The beginning of the message of [`Error::NotRestorable`].
pub(crate) const CANNOT_RESTORE: &str = "the backup cannot restore";

/// An error of this crate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The object store has failed.
    #[error("access the backup")]
    Store(#[from] object_store::Error),
    /// A temporary file or a thread has failed.
    #[error("use a temporary file of the backup")]
    Io(#[from] std::io::Error),
    /// A call to the nodes has failed.
    #[error(transparent)]
    Cluster(#[from] ApiError),
    /// The process cannot use the key of the backup. That is never taken for damage.
    #[error("use the key of the backup")]
    Key(#[from] granary_encryption::Error),
    /// An object fails its checksum, or has another format.
    #[error("an object of the backup is damaged: path={path}")]
    Damaged {
        /// The object.
        path: String,
    },
    /// Another process has written the next object of the log.
    #[error("another process has continued the backup")]
    Overtaken,
    /// A restore has ended the log.
    #[error("a restore has replaced this cluster, and has closed its backup")]
    Closed,
    /// No base with an unbroken log reaches the wanted moment.
    #[error("{CANNOT_RESTORE} {wanted}: {reason}")]
    NotRestorable {
        /// The moment.
        wanted: String,
        /// What is missing, and what can be restored instead.
        reason: String,
    },
    /// Intact objects do not give the state that the shard had.
    #[error("the backup of shard {shard} does not give the shard's state: {reason}")]
    Diverged {
        /// The shard.
        shard: ShardId,
        /// What differs.
        reason: String,
    },
}

impl Error {
    pub(crate) fn damaged(path: &object_store::path::Path) -> Self {
        Self::Damaged { path: path.to_string() }
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Store(object_store::Error::NotFound { .. }))
    }
}

/// `None` for an object that is missing or damaged.
pub(crate) fn if_intact<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_missing() || matches!(error, Error::Damaged { .. }) => Ok(None),
        result => result.map(Some),
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let kind = match error {
            Error::Cluster(error) => return error,
            Error::Store(_) | Error::Overtaken => ErrorKind::Unavailable,
            Error::Key(granary_encryption::Error::Service { .. }) => ErrorKind::Unavailable,
            Error::Key(_) => ErrorKind::Invalid,
            Error::Io(_) => ErrorKind::Internal,
            Error::Damaged { .. } | Error::Diverged { .. } => ErrorKind::Corrupt,
            Error::Closed => ErrorKind::InUse,
            Error::NotRestorable { .. } => ErrorKind::NotFound,
        };
        Self::new(kind, with_causes(&error))
    }
}

/// Formats milliseconds since the Unix epoch for a message, as in `2027-01-02T03:04:05.678Z`.
pub fn time_text(ms: u64) -> String {
    EventTime::from_nanos(i128::from(ms) * 1_000_000).map_or_else(|_| String::new(), |time| time.to_string())
}
