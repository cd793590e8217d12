//! The storage engine interface: an ordered map of bytes that holds a replica's rows, with a marker that says how far
//! it is written.
//!
//! An engine holds a copy that can be rebuilt. Durability comes from the Raft log and the snapshot files, so the
//! interface asks little of an engine: one thread (the checkpointer) writes a tree, in key order and with the marker
//! last, and any thread may read at any time.
//!
//! - [`memory`] is the engine for simulation and tests. It can lose everything that was not flushed.
//! - [`conformance`] is the test suite that every engine passes.
//! - [`disk`] opens an engine's directory safely, whichever engine it is.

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
    /// `sled`, `fjall`, `memory`.
    fn name(&self) -> &'static str;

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

    /// Copies the open trees into new files and deletes all old ones, so that nothing stays on disk of pairs that were
    /// removed or overwritten. Other trees are dropped. Blocks. Reads continue, and writes to a tree wait while it is
    /// copied.
    ///
    /// # Errors
    /// `Corrupt` or `Io`. The trees keep their pairs, and the call can be repeated.
    fn rewrite(&self) -> Result<(), Error>;

    /// Flushes everything and marks the shutdown as clean. No tree may be written afterwards.
    ///
    /// # Errors
    /// `Io`: then the shutdown counts as unclean.
    fn close(&self) -> Result<(), Error>;

    /// Bytes on disk, for metrics.
    fn size_on_disk(&self) -> u64;
}

/// An ordered map of bytes, and a marker that is written after the pairs it covers.
///
/// A key is not empty and does not start with the byte `0xff`, which engines reserve for themselves.
pub trait Tree: Send + Sync + fmt::Debug {
    /// The value of `key`.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Inserts the pairs, or removes those whose value is `None`, and then writes the marker. Pairs come in key order.
    /// After a crash of the process either the marker and all pairs are there, or some of the pairs without the marker.
    /// A write is never there, not even in part, unless all earlier writes are.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>, marker: &[u8]) -> Result<(), Error>;

    /// The marker of the last write.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn marker(&self) -> Result<Option<Bytes>, Error>;

    /// Returns the pairs with keys at or after `from`, in key order, without the marker. The result is consistent as
    /// long as nothing is written meanwhile.
    fn scan(&self, from: &[u8]) -> Pairs<'_> {
        self.scan_within(from, 0)
    }

    /// Like [`Self::scan`], but only returns pairs whose keys start with the first `prefix_len` bytes of `from`, which
    /// must be at least that long. Reads little more than these pairs, and little more than the caller takes.
    fn scan_within(&self, from: &[u8], prefix_len: usize) -> Pairs<'_>;

    /// Removes everything, the marker first.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn clear(&self) -> Result<(), Error>;
}
