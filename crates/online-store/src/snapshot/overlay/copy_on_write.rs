//! Saves cells into the overlay before the checkpointer overwrites them, and returns them to the snapshot's scan.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::{SPILL_KEY_LEN, remove_spilled, spill_key};
use crate::Error;
use crate::inner::Inner;
use crate::storage::cell;
use crate::storage::checkpointer::state::Worker;
use crate::storage::yielding::yielding;

/// Saves the cells that the pinned snapshot needs and `batch` is about to overwrite.
///
/// # Errors
/// The engine's.
pub(crate) fn copy_on_write(store: &Inner, worker: &mut Worker, batch: &[(Bytes, Bytes)]) -> Result<(), Error> {
    for (key, new) in batch {
        let mut locked = store.overlay.lock();
        let Some(overlay) = locked.as_mut() else { return Ok(()) };
        if cell::is_tombstone(new) && !overlay.is_as_pinned(new) {
            overlay.erased.insert(Bytes::copy_from_slice(cell::prefix(key)));
        }
        if !overlay.needs_old_value(key, new) {
            continue;
        }
        drop(locked);
        let Some(cell) = store.rows.stored(key)? else { continue };
        // Checked again, because another pin may have replaced this one in the meantime.
        if let Some(overlay) = store.overlay.lock().as_mut()
            && overlay.needs_old_value(key, new)
            && overlay.is_as_pinned(&cell)
        {
            overlay.save(key.clone(), cell);
        }
        while spill(store, worker)? {}
    }
    Ok(())
}

/// Moves a batch of saved cells into the tree if they take too much memory, and returns whether they did. The batch is
/// no larger than a step of the checkpointer, because apply may wait for it. The cells stay in memory until they are in
/// the tree.
fn spill(store: &Inner, worker: &mut Worker) -> Result<bool, Error> {
    let surplus = store.overlay.lock().as_ref().and_then(|overlay| {
        let is_full = overlay.bytes > store.settings().snapshot_overlay_bytes;
        is_full.then(|| (overlay.pin, overlay.last(store.settings().checkpoint_step_cells.max(1))))
    });
    let Some((pin, cells)) = surplus else { return Ok(false) };
    worker.has_spilled_cells = true;
    let mut pairs = yielding(cells.iter()).map(|(key, cell)| (spill_key(pin, key), Some(cell.clone())));
    store.rows.tree.write(&mut pairs, &worker.marker.encode())?;
    if let Some(overlay) = store.overlay.lock().as_mut().filter(|overlay| overlay.pin == pin) {
        overlay.spilled = true;
        cells.iter().for_each(|(key, _)| overlay.remove(key));
    }
    Ok(true)
}

impl Inner {
    /// The cell of a key as of the pin, given the cell that the scan read; `None` when the key did not exist. If the
    /// pin is gone, the result is meaningless.
    ///
    /// # Errors
    /// `Corrupt` for a damaged cell that seems newer than the pin, and the engine's.
    pub(crate) fn cell_at_pin(&self, pin: u64, key: &Bytes, read: Bytes) -> Result<Option<Bytes>, Error> {
        let spilled = match &*self.overlay.lock() {
            Some(overlay) if overlay.pin == pin && !overlay.is_as_pinned(&read) => match overlay.cells.get(key) {
                Some(cell) => return Ok(Some(cell.clone())),
                None => overlay.spilled,
            },
            _ => return Ok(Some(read)),
        };
        cell::verify(key, &read)?;
        if spilled { Ok(self.rows.tree.get(&spill_key(pin, key))?) } else { Ok(None) }
    }

    /// The first key after `after` and before `before` that the scan has missed because it was erased, with its cell as
    /// of the pin.
    ///
    /// # Errors
    /// The engine's.
    pub(crate) fn next_erased(&self, pin: u64, after: &[u8], before: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
        let locked = self.overlay.lock();
        let Some(overlay) = locked.as_ref().filter(|overlay| overlay.pin == pin && after < before) else {
            return Ok(None);
        };
        if overlay
            .erased
            .range::<[u8], _>((Included(cell::prefix(after)), Included(cell::prefix(before))))
            .next()
            .is_none()
        {
            return Ok(None);
        }
        // Memory first, because a cell leaves it only after it is in the tree.
        let saved = overlay.cells.range::<[u8], _>((Excluded(after), Excluded(before))).next();
        let (saved, has_spilled) = (saved.map(|(key, cell)| (key.clone(), cell.clone())), overlay.spilled);
        drop(locked);
        let from = spill_key(pin, &[after, &[0]].concat());
        let spilled =
            if has_spilled { self.rows.tree.scan_within(&from, SPILL_KEY_LEN).next().transpose()? } else { None };
        let spilled = spilled.map(|(key, cell)| (key.slice(SPILL_KEY_LEN..), cell)).filter(|(key, _)| **key < *before);
        Ok(saved.into_iter().chain(spilled).min())
    }

    /// Records that the scan has visited the key and all keys before it.
    pub(crate) fn mark_visited(&self, pin: u64, key: Bytes) {
        if let Some(overlay) = self.overlay.lock().as_mut().filter(|overlay| overlay.pin == pin) {
            overlay.mark_visited(key);
        }
    }

    /// Removes some of the spilled cells. Must only be called while nothing is pinned.
    pub(crate) fn clean_up_spilled(&self, worker: &mut Worker) -> Result<(), Error> {
        worker.has_spilled_cells = remove_spilled(&*self.rows.tree, &worker.marker.encode())? > 0;
        Ok(())
    }
}
