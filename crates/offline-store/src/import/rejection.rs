//! Why an external file is not imported.

use parquet::errors::ParquetError;

use crate::Error;
use crate::parquet_reader::ReadError;

/// The reason why a file is not imported.
#[derive(Debug)]
pub(super) enum Rejection {
    /// Granary wrote it for this table: other files hold its rows, or they are never committed.
    OwnFile {
        /// The table version at which the load or the optimization began that wrote the file.
        base_version: Option<u64>,
    },
    /// It cannot be read as rows of this table, for this reason.
    Refused(String),
    /// It has changed since it was listed, or has a `write_time` that the clock has not reached, with which it would win
    /// over later puts. The next scan checks it again.
    NotYet,
    /// It could not be read.
    Unreadable(Error),
}

impl Rejection {
    /// For rows that have the provenance of a table. They would pass for events of this table's change log.
    pub(super) fn copy() -> Self {
        let reason = "the file is a copy of rows of a Granary table: to import them, write a file without the columns \
                      that begin with granary_";
        Self::Refused(reason.to_owned())
    }
}

impl From<ReadError> for Rejection {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Invalid(reason) => Self::Refused(reason),
            ReadError::Changed => Self::NotYet,
            ReadError::Store(error) => Self::Unreadable(error),
        }
    }
}

impl From<ParquetError> for Rejection {
    fn from(error: ParquetError) -> Self {
        ReadError::from(error).into()
    }
}
