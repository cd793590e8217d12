//! The storage engine interface: an ordered map of bytes that holds a replica's rows.
//!
//! An engine holds a copy, which is compared with the replica's SSTables and repaired after every start. So the
//! interface promises nothing about a crash. One thread (the checkpointer) writes a tree, and any thread may read it.
//!
//! - [`memory`] is the engine for simulation and tests. It can lose everything that was not flushed.
//! - [`conformance`] is the test suite that every engine passes.
//! - [`disk`] reads the free space of a disk.
//!
//! The engine of a node is `granary-store-sled`.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

pub mod chunked;
pub mod conformance;
pub mod disk;
pub mod memory;

/// An engine's error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Stored bytes are damaged: the tree must be discarded and rebuilt.
    #[error("engine found corrupt data: {0}")]
    Corrupt(String),
    /// Reading or writing failed.
    #[error("engine I/O failed: {0}")]
    Io(String),
}

/// Key-value pairs in key order.
pub type Pairs<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), Error>> + Send + 'a>;

/// A node's storage engine, with one tree for each replica on the node.
pub trait Engine: Send + Sync + fmt::Debug {
    /// Opens the tree called `name` and creates it if it does not exist.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn tree(&self, name: &str) -> Result<Arc<dyn Tree>, Error>;

    /// Removes the tree called `name` and all it holds. Does nothing if there is no such tree. Handles to the tree must
    /// not be used afterwards.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn drop_tree(&self, name: &str) -> Result<(), Error>;

    /// The names of the trees, in no order.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn tree_names(&self) -> Result<Vec<String>, Error>;

    /// Records that all trees were read to their end. Damage can make an engine abort the process, so a directory is
    /// quarantined if several processes in a row end before this call.
    ///
    /// # Errors
    /// `Io`.
    fn mark_readable(&self) -> Result<(), Error>;

    /// Flushes everything and marks the shutdown as clean. No tree may be written afterwards.
    ///
    /// # Errors
    /// `Io`: then the shutdown counts as unclean.
    fn close(&self) -> Result<(), Error>;

    /// Bytes on disk, or 0 if they cannot be counted.
    fn size_on_disk(&self) -> u64;
}

/// An ordered map of bytes. No key is empty.
pub trait Tree: Send + Sync + fmt::Debug {
    /// The value of `key`.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Inserts the pairs, or removes those whose value is `None`. Pairs come in key order. Readers may see them appear
    /// one by one.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error>;

    /// Returns the pairs with keys at or after `from`, in key order, and reads little more than the caller takes. The
    /// result is consistent as long as nothing is written meanwhile.
    fn scan(&self, from: &[u8]) -> Pairs<'_>;
}
