//! The state of the checkpointer: its own, and what it shares with the store.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bytes::Bytes;

use crate::storage::merge::Merge;
use crate::storage::sstable::writer::SstableWriter;

/// What drives the checkpointer.
#[derive(Debug)]
pub(crate) enum Driver {
    /// A thread, which looks at the stores that have changed when it is woken.
    Thread { wake: SyncSender<()>, has_changed: AtomicBool },
    /// The store's owner, and functions that wait for the checkpointer.
    Steps,
}

/// The state that the checkpointer shares with the store: requests to it, and its progress.
#[derive(Debug, Default)]
pub(crate) struct CheckpointerState {
    /// Whether it must end.
    pub(crate) stop: bool,
    /// Whether it has ended.
    pub(crate) stopped: bool,
    /// Whether a checkpoint was requested.
    pub(crate) requested: bool,
    /// The memtable has nothing of the entries up to this one.
    pub(crate) written_index: u64,
    /// The cells that were missing, wrong or surplus in the engine since the store was opened.
    pub(crate) repaired_cells: u64,
}

/// The checkpointer's own state.
#[derive(Debug, Default)]
pub(crate) struct Worker {
    /// When the current interval ends, and the rows in the memtable are old enough to be written.
    pub(crate) flush_at: Option<Instant>,
    /// The bytes that checkpoints have written in the current interval.
    pub(crate) interval_bytes: usize,
    /// Whether little was written in the last interval, and since.
    pub(crate) is_at_rest: bool,
    /// Whether the tree is left alone, because much of the rows was written in this interval or the last.
    pub(crate) is_churning: bool,
    /// Whether the disk had no room for a merge in the current interval.
    pub(crate) lacks_space: bool,
    /// The cells of the current checkpoint that the engine and the row cache have yet to get, in key order.
    pub(crate) flush: Option<std::vec::IntoIter<(Bytes, Bytes)>>,
    /// The SSTables that loads append to, each for one feature group. The most recently used is last.
    pub(crate) loads: VecDeque<SstableWriter>,
    /// Only the last merge runs. A merge of new, small SSTables thus interrupts a long merge.
    pub(crate) merges: Vec<Merge>,
}
