//! The state of the checkpointer: its own, and what it shares with the store.

use std::sync::atomic::AtomicBool;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bytes::Bytes;

use crate::storage::marker::Marker;

/// Whether and how the checkpointer must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Stop {
    /// It must not stop.
    #[default]
    No,
    /// It must write everything first: a clean stop.
    Drain,
    /// It must stop immediately, as in a crash.
    Immediate,
}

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
    pub(crate) stop: Stop,
    /// Whether it has ended.
    pub(crate) stopped: bool,
    /// Whether a snapshot is pinned. There is at most one.
    pub(crate) pinned: bool,
    /// Whether a checkpoint was requested.
    pub(crate) requested: bool,
    /// The tree contains every entry up to this one.
    pub(crate) written_index: u64,
}

/// The checkpointer's own state.
#[derive(Debug)]
pub(crate) struct Worker {
    /// When the rows in the memtable will be old enough to be written.
    pub(super) flush_at: Option<Instant>,
    pub(super) flush: Option<Flush>,
    /// The marker of the rows in the tree; during a checkpoint, that of the last batch.
    pub(crate) marker: Marker,
    /// Whether spilled cells of a snapshot's overlay may still be in the tree.
    pub(crate) has_spilled_cells: bool,
    pub(super) ended: bool,
}

impl Worker {
    pub(crate) fn new(marker: Marker) -> Self {
        Self { flush_at: None, flush: None, marker, has_spilled_cells: false, ended: false }
    }

    /// Abandons the current checkpoint, because the rows were replaced.
    pub(crate) fn reset(&mut self, marker: Marker) {
        (self.flush, self.marker, self.has_spilled_cells) = (None, marker, false);
    }
}

/// An immutable memtable that is being written to the tree.
#[derive(Debug)]
pub(super) struct Flush {
    /// The marker of the tree once all cells are written.
    pub(super) marker: Marker,
    /// The cells that are not in the tree yet, in key order.
    pub(super) cells: std::vec::IntoIter<(Bytes, Bytes)>,
}
