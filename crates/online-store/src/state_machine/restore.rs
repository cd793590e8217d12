//! Applies the pieces of a restore, which fill a shard before it has slots (`docs/internals/adr/0051-backup.md`).
//!
//! The cells keep their bytes, so the state hashes of the new shards add up to those of the old shards.

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::convert::stream_from_wire;
use granary_proto::internal::{RestoreEnd, RestorePiece, RestoredCell};
use granary_types::{ApiError, StreamId, WriteStamp};

use super::apply::Apply;
use super::slots::Slots;
use crate::Error;
use crate::storage::cell::{PREFIX_LEN, StoredCell};

/// Checks a piece before it is proposed, because a malformed entry would stop all replicas.
///
/// # Errors
/// `Invalid`.
pub fn check_restore_piece(piece: &RestorePiece) -> Result<(), ApiError> {
    let is_valid = |it: &RestoredCell| it.key.len() >= PREFIX_LEN && StoredCell::decode(&it.key, &it.cell).is_ok();
    if !piece.cells.iter().all(is_valid) {
        return Err(ApiError::invalid("a restored cell is damaged"));
    }
    piece.end.iter().try_for_each(|end| stream_and_slots(end).map(drop))
}

fn stream_and_slots(end: &RestoreEnd) -> Result<(StreamId, Slots), ApiError> {
    let slots = Slots::from_wire(&end.slots).ok_or_else(|| ApiError::invalid("a restored slot is out of range"))?;
    Ok((stream_from_wire(end.stream.as_ref())?, slots))
}

impl Apply<'_> {
    pub(super) fn restore(&mut self, piece: RestorePiece) -> Result<(), Error> {
        let control = &mut *self.control;
        if control.slots.count() > 0 || control.hash.cells != piece.cells_before {
            return Ok(());
        }
        for RestoredCell { key, cell } in &piece.cells {
            // A copy, because the key is part of a whole Raft entry.
            control.put_cell(self.rows, Bytes::copy_from_slice(key), None, &StoredCell::decode(key, cell)?);
        }
        control.recent.extend_from_wire(piece.recent_writes, self.window);
        control.sources.extend(piece.partitions);
        let Some(end) = piece.end else { return Ok(()) };
        let (stream, slots) =
            stream_and_slots(&end).map_err(|error| Error::Entry { index: self.index, detail: error.message })?;
        control.last_stamp = control.last_stamp.max(WriteStamp(end.last_stamp));
        control.last_removal = control.last_stamp;
        control.groups.inherit(&end.group_cells);
        control.deleted_groups.search_again();
        control.change_log.set_stream(stream);
        (control.slots, control.is_read_only) = (Arc::new(slots), true);
        Ok(())
    }
}
