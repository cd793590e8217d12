//! The deleted feature groups that a shard knows, and the removal of their cells
//! (`docs/internals/adr/0035-deleted-groups.md`).
//!
//! The shard refuses writes to a deleted group. Each entry `FreeDeletedGroups` then removes a bounded number of the
//! group's cells, in key order. The entry names no keys: every replica finds the same ones.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use granary_proto::internal as wire;
use granary_types::{FeatureGroupId, Slot};

use crate::Error;
use crate::state_machine::slots::Slots;
use crate::storage::cell;
use crate::storage::rows::{Rows, ScanCursors};

/// A part of the control state. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeletedGroups {
    /// Never shrinks, because a router with an old catalog may still write to any of them.
    deleted: Arc<BTreeSet<u32>>,
    /// The groups that may still have cells.
    pending: Arc<BTreeSet<u32>>,
    /// The key up to which the cells of the first pending group are removed; empty before its first slot.
    position: Bytes,
    /// The index of the last entry at which cells or events of a deleted group left the state, or 0.
    pub(crate) freed_at: u64,
    pub(crate) removed_cells: u64,
}

/// How far a shard has freed the rows of deleted feature groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletedGroupsStatus {
    /// The number of deleted groups that may still have cells.
    pub pending: usize,
    /// The index of the last entry at which cells or events of a deleted group left the state, or 0. Earlier snapshots
    /// and entries may still have them.
    pub freed_at: u64,
    /// The cells that were removed since the state with which the store began.
    pub removed_cells: u64,
}

impl DeletedGroups {
    pub(crate) fn contains(&self, group: u32) -> bool {
        self.deleted.contains(&group)
    }

    /// Whether a group is deleted and has no cells.
    pub(crate) fn has_no_cells(&self, group: u32) -> bool {
        self.contains(group) && !self.pending.contains(&group)
    }

    /// Records that a group is deleted. Returns whether that is new.
    pub(crate) fn insert(&mut self, group: u32) -> bool {
        if self.contains(group) {
            return false;
        }
        Arc::make_mut(&mut self.deleted).insert(group);
        Arc::make_mut(&mut self.pending).insert(group);
        if self.pending.first() == Some(&group) {
            self.position = Bytes::new();
        }
        true
    }

    /// Looks for the cells of all deleted groups again, because a restore may have added some.
    pub(crate) fn search_again(&mut self) {
        (self.pending, self.position) = (Arc::clone(&self.deleted), Bytes::new());
    }

    /// Moves the position back to the start of its slot, so that it has no record identifier.
    pub(crate) fn forget_identifier(&mut self) {
        self.position = Bytes::copy_from_slice(cell::prefix(&self.position));
    }

    /// Finds the next cells of the pending groups, with their keys, and moves the position past them. The caller
    /// removes them.
    ///
    /// # Errors
    /// Those of reading the SSTables.
    pub(crate) fn take_cells(
        &mut self,
        rows: &Rows,
        slots: &Slots,
        work_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (mut cells, mut searched_slots, mut cursors) = (Vec::new(), 0, ScanCursors::default());
        while let Some(&group) = self.pending.first().filter(|_| cells.len() + searched_slots < work_max) {
            let current = self.position.first_chunk().map(|slot| Slot(u16::from_be_bytes(*slot)));
            if current.is_some() {
                let scanned = rows.scan_group(&mut cursors, self.position.clone(), |key, cell| {
                    cells.push((key.clone(), cell.clone()));
                    Ok(if cells.len() + searched_slots < work_max {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    })
                })?;
                if let (ControlFlow::Break(()), Some((last, _))) = (scanned, cells.last()) {
                    self.position = Bytes::copy_from_slice(last);
                    break;
                }
                searched_slots += 1;
            }
            self.position =
                slots.after(current).map_or_else(Bytes::new, |slot| cell::key(slot, FeatureGroupId(group), &[]));
            if self.position.is_empty() {
                Arc::make_mut(&mut self.pending).remove(&group);
            }
        }
        Ok(cells)
    }

    pub(crate) fn status(&self, removed_before: u64) -> DeletedGroupsStatus {
        let removed_cells = self.removed_cells.saturating_sub(removed_before);
        DeletedGroupsStatus { pending: self.pending.len(), freed_at: self.freed_at, removed_cells }
    }

    /// `None` if no group is deleted.
    pub(crate) fn to_wire(&self) -> Option<wire::DeletedGroupsState> {
        (!self.deleted.is_empty()).then(|| wire::DeletedGroupsState {
            deleted: self.deleted.iter().copied().collect(),
            pending: self.pending.iter().copied().collect(),
            position: self.position.clone(),
            freed_at: self.freed_at,
            removed_cells: self.removed_cells,
        })
    }

    pub(crate) fn from_wire(state: wire::DeletedGroupsState) -> Self {
        let wire::DeletedGroupsState { deleted, pending, position, freed_at, removed_cells } = state;
        let [deleted, pending] = [deleted, pending].map(|groups| Arc::new(groups.into_iter().collect()));
        Self { deleted, pending, position, freed_at, removed_cells }
    }
}
