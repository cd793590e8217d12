//! Snapshots of the state machine: files on disk, and their transfer between replicas.

pub(crate) mod export;
pub(crate) mod policy;
mod store;
pub(crate) mod transfer;

pub use store::{FileId, SnapshotError, SnapshotFile, SnapshotStore};
pub use transfer::fetch_snapshot;
