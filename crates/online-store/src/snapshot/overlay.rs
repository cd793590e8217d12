//! The overlay of a pinned snapshot: the old values of cells that the checkpointer overwrites while the snapshot is
//! written.
//!
//! This is copy-on-write. Each change of a cell leaves a stamp in it that is later than all earlier ones, so a cell
//! shows whether it is older than the pin. Before the checkpointer overwrites such a cell, it saves the old value here.
//! The snapshot's scan uses an old cell as it reads it, and replaces a newer one by the saved value; if there is none,
//! the key is newer than the pin. The result is the state at the pin, wherever the scan is and however late it reads a
//! key:
//!
//! - If a key was not written since the pin, the tree still has the cell of the pin.
//! - If it was, the old cell was saved before the new one could be read, and stays saved until the scan has passed the
//!   key.
//! - The scan may miss the key of a cell that was erased since the pin. So it also takes the saved cells between
//!   each two keys that it reads, if the overlay knows of an erasure there.
//!
//! The saved values in memory are bounded. Beyond [`crate::Settings::snapshot_overlay_bytes`] they are moved into the
//! tree itself, in small batches, under keys after all rows: `0xfe`, number of the pin (u64 BE), the row's key. These
//! entries are only used for the pin in their key. The checkpointer removes them once the pin is gone, and so does
//! opening a tree.

pub(crate) mod copy_on_write;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};
use granary_store::Tree;
use granary_types::WriteStamp;

use crate::Error;
use crate::storage::cell;

/// Sorts after every row, because the keys of rows begin with a slot below 4096.
const SPILL_PREFIX: u8 = 0xfe;
const SPILL_KEY_LEN: usize = 1 + 8;
/// The memory of an entry in addition to key and cell: two handles, two allocations, its share of a tree node.
const ENTRY_OVERHEAD: usize = 160;
/// Spilled cells removed in one step.
const CLEAN_UP_CELLS: usize = 1_024;

/// The saved cells of one pin.
#[derive(Debug)]
pub(crate) struct SnapshotOverlay {
    /// The number of the pin, counted since the store was opened.
    pin: u64,
    /// The last stamp assigned before the pin.
    stamp: WriteStamp,
    /// The cells that were in the tree, by key.
    cells: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    /// Whether some cells were moved into the tree.
    spilled: bool,
    /// The last key that the scan has visited.
    visited: Option<Bytes>,
    /// The slot and feature group of each key that was erased since the pin.
    erased: BTreeSet<Bytes>,
}

impl SnapshotOverlay {
    pub(crate) fn new(pin: u64, stamp: WriteStamp) -> Self {
        Self { pin, stamp, cells: BTreeMap::new(), bytes: 0, spilled: false, visited: None, erased: BTreeSet::new() }
    }

    pub(crate) fn belongs_to(&self, pin: u64) -> bool {
        self.pin == pin
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn entry_bytes(key: &Bytes, cell: &Bytes) -> usize {
        key.len() + cell.len() + ENTRY_OVERHEAD
    }

    /// Whether the cell existed at the pin and has not changed since.
    fn is_as_pinned(&self, cell: &[u8]) -> bool {
        cell::changed_at(cell) <= self.stamp
    }

    /// Whether the scan needs the cell that `new` is about to replace. If `new` was applied before the pin, it is
    /// itself part of the snapshot.
    fn needs_old_value(&self, key: &Bytes, new: &[u8]) -> bool {
        !self.is_as_pinned(new) && self.visited.as_ref() < Some(key) && !self.cells.contains_key(key)
    }

    fn save(&mut self, key: Bytes, cell: Bytes) {
        self.bytes += Self::entry_bytes(&key, &cell);
        self.cells.insert(key, cell);
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(cell) = self.cells.remove(key) {
            self.bytes -= Self::entry_bytes(key, &cell);
        }
    }

    /// The `count` cells that the scan needs last, in key order.
    fn last(&self, count: usize) -> Vec<(Bytes, Bytes)> {
        let mut last: Vec<_> =
            self.cells.iter().rev().take(count).map(|(key, cell)| (key.clone(), cell.clone())).collect();
        last.reverse();
        last
    }

    /// Records that the scan has visited the key, and drops the cells that it no longer needs.
    fn mark_visited(&mut self, key: Bytes) {
        while let Some(first) = self.cells.first_entry().filter(|first| *first.key() <= key) {
            let (key, cell) = first.remove_entry();
            self.bytes -= Self::entry_bytes(&key, &cell);
        }
        self.visited = Some(key);
    }
}

/// Whether a key of the tree is a spilled cell of an overlay, not a row.
pub(crate) fn is_spilled(key: &[u8]) -> bool {
    key.first() == Some(&SPILL_PREFIX)
}

fn spill_key(pin: u64, key: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(SPILL_KEY_LEN + key.len());
    out.put_u8(SPILL_PREFIX);
    out.put_u64(pin);
    out.put_slice(key);
    out.into()
}

/// Removes up to [`CLEAN_UP_CELLS`] spilled cells and returns their number.
fn remove_spilled(tree: &dyn Tree, marker: &[u8]) -> Result<usize, Error> {
    let keys: Result<Vec<_>, _> =
        tree.scan(&[SPILL_PREFIX]).take(CLEAN_UP_CELLS).map(|pair| pair.map(|(key, _)| key)).collect();
    let keys = keys?;
    let removed = keys.len();
    if removed > 0 {
        tree.write(&mut keys.into_iter().map(|key| (key, None)), marker)?;
    }
    Ok(removed)
}

/// Removes the spilled cells of a snapshot that a crash interrupted.
///
/// # Errors
/// The engine's.
pub(crate) fn remove_all_spilled(tree: &dyn Tree, marker: &[u8]) -> Result<(), Error> {
    while remove_spilled(tree, marker)? > 0 {}
    Ok(())
}
