//! Errors of a shard's store.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use granary_types::ErrorKind;

/// Why an operation of the store failed. Cheap to clone, because every later call returns a failure of the store.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A stored cell fails its checksum, or the cells do not match the state hash.
    #[error("stored bytes are corrupt: {what} key={key}")]
    Corrupt {
        /// What is wrong with them.
        what: &'static str,
        /// The key in hex, if the error is about one cell.
        key: String,
    },
    /// The engine failed.
    #[error("store engine failed")]
    Engine(#[source] Arc<granary_store::Error>),
    /// The engine panicked during a write.
    #[error("store engine panicked: {0}")]
    EnginePanicked(String),
    /// This version does not understand a committed entry. Skipping the entry would make the replica diverge, so the
    /// replica stops.
    #[error("raft entry cannot be applied index={index}: {detail}")]
    Entry {
        /// Its index in the Raft log.
        index: u64,
        /// What is not understood.
        detail: String,
    },
    /// An SSTable is missing or damaged, and so is every snapshot that refers to it.
    #[error("sstable {what}: path={}", path.display())]
    Sstable {
        /// What is wrong with the file.
        what: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// The disk failed under an SSTable or its directory.
    #[error("{action} sstables: path={}", path.display())]
    File {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or the directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Arc<std::io::Error>,
    },
    /// A merge of SSTables did not begin, because it could have filled the disk.
    #[error("the disk has no room for a copy of the rows: free={free} needed={needed}")]
    NoSpace {
        /// The free bytes.
        free: u64,
        /// The bytes that the merge needs.
        needed: u64,
    },
    /// The body of a snapshot is malformed.
    #[error("snapshot body is not usable: {0}")]
    Snapshot(String),
    /// Reading or writing a snapshot's body failed.
    #[error("{action} snapshot body")]
    SnapshotIo {
        /// `read` or `write`.
        action: &'static str,
        /// The cause.
        #[source]
        source: Arc<std::io::Error>,
    },
    /// A change-log segment fails its checksums or is not dense.
    #[error("change-log segment is corrupt: {0}")]
    Segment(String),
    /// The state was replaced by a restore during a snapshot or a merge.
    #[error("the state was replaced by a restore in the meantime")]
    SnapshotReplaced,
    /// The store is closed.
    #[error("store is closed")]
    Closed,
}

impl Error {
    /// The kind of the error, which determines what the caller should do.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Corrupt { .. } | Self::Sstable { .. } | Self::Snapshot(_) | Self::Segment(_) => ErrorKind::Corrupt,
            Self::Engine(error) => match **error {
                granary_store::Error::Corrupt(_) => ErrorKind::Corrupt,
                granary_store::Error::Io(_) => ErrorKind::Internal,
            },
            Self::EnginePanicked(_) => ErrorKind::Corrupt,
            Self::Entry { .. } | Self::File { .. } | Self::SnapshotIo { .. } => ErrorKind::Internal,
            Self::NoSpace { .. } | Self::SnapshotReplaced | Self::Closed => ErrorKind::Unavailable,
        }
    }

    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::File { action, path: path.to_owned(), source: Arc::new(source) }
    }

    pub(crate) fn corrupt(what: &'static str, key: &[u8]) -> Self {
        let key = key.iter().map(|byte| format!("{byte:02x}")).collect();
        Self::Corrupt { what, key }
    }

    pub(crate) fn reading(source: std::io::Error) -> Self {
        Self::SnapshotIo { action: "read", source: Arc::new(source) }
    }

    pub(crate) fn writing(source: std::io::Error) -> Self {
        Self::SnapshotIo { action: "write", source: Arc::new(source) }
    }
}

impl From<granary_store::Error> for Error {
    fn from(error: granary_store::Error) -> Self {
        Self::Engine(Arc::new(error))
    }
}
