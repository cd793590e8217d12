//! The port that a replicated state machine implements, for example that of a shard or of the meta group.

use std::fmt;
use std::future::Future;
use std::io::{Read, Write};
use std::pin::Pin;

use bytes::Bytes;

/// Writes the body of one snapshot. It keeps the pinned state consistent while the state machine applies further
/// commands.
pub trait SnapshotSource: Send {
    /// Writes the body. Runs on a blocking thread, may take long, and never blocks `apply`.
    ///
    /// # Errors
    /// If the state cannot be read or the body cannot be written. The snapshot is discarded.
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> std::io::Result<()>;
}

/// A deterministic state machine: the same commands in the same order produce the same state and the same replies.
///
/// `apply` uses neither a clock nor randomness. Its effects depend only on the state and the entry.
pub trait StateMachine: Send + Sync + fmt::Debug + 'static {
    /// Applies the committed command at `index` and returns the reply. Indexes increase but have gaps, because blank
    /// and membership entries are not applied here.
    ///
    /// # Errors
    /// If the command cannot be applied. The replica stops then, because it would diverge if it skipped an entry.
    fn apply(&self, index: u64, command: &Bytes) -> std::io::Result<Bytes>;

    /// Waits until the state machine has capacity for more commands. This bounds its memory, and slows proposers down.
    fn wait_for_capacity(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;

    /// Pins the state after the last applied command for a snapshot. Must be quick, because it is called between two
    /// calls of `apply`. The long work belongs into [`SnapshotSource::write_to`], which runs at the same time as
    /// `apply`.
    ///
    /// # Errors
    /// If the state cannot be read.
    fn snapshot(&self) -> std::io::Result<Box<dyn SnapshotSource>>;

    /// Replaces the state with the body of the snapshot at `index`, whose checksum is verified.
    ///
    /// # Errors
    /// If the body cannot be read or the state cannot be written. The replica stops then. At its start, `InvalidData`
    /// means that this snapshot is unusable and the state is unchanged: an older snapshot or the log takes its place.
    fn restore(&self, index: u64, body: &mut dyn Read) -> std::io::Result<()>;

    /// The size of the files that a snapshot of the present state refers to. `None` if snapshots are self-contained.
    fn file_bytes(&self) -> Option<u64> {
        None
    }

    /// Converts the body of a snapshot into one that refers to no files, for another replica. Blocks. The same body must
    /// always give the same bytes, so that an interrupted transfer can resume.
    ///
    /// # Errors
    /// If the files cannot be read, or `out` fails because the transfer has ended.
    fn export(&self, body: &mut dyn Read, out: &mut dyn Write) -> std::io::Result<()> {
        std::io::copy(body, out).map(drop)
    }

    /// Removes the files that neither the state, nor a snapshot that is being written, nor one of these bodies refers
    /// to. Blocks.
    ///
    /// # Errors
    /// If a body cannot be read or a file cannot be removed.
    fn remove_unused_files(&self, _bodies: &mut [Box<dyn Read>]) -> std::io::Result<()> {
        Ok(())
    }

    /// Whether a new snapshot should replace all others, even if nothing was applied since. Must be quick, because it is
    /// polled.
    fn wants_snapshot(&self) -> bool {
        false
    }
}
