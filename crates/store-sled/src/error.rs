//! The errors of the engine's directory.

use std::io;
use std::path::PathBuf;

/// Why a directory could not be opened at all. Damage is not among the reasons: it leads to a quarantine.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This process or another one has the directory open.
    #[error("engine directory is already open: dir={dir:?}")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The file system returned an error.
    #[error("{doing} failed: path={path:?}")]
    Io {
        /// The operation, as verb and object.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// sled could not open even an empty directory.
    #[error("sled cannot open an empty directory: {reason}")]
    Unusable {
        /// sled's error.
        reason: String,
    },
}
