//! Applies the pieces of bulk loads (`docs/internals/adr/0049-bulk-loads.md`).
//!
//! A loaded row has its version from the history, and may arrive long after its stamp. The record gets what it would
//! have if the row had been put at that stamp. So pieces need no write ids, and may come again and in any order.

use granary_proto::convert::ordinals_from_wire;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{LoadPiece, LoadReply, LoadedRow};
use granary_row::RowView;
use granary_types::{
    ApiError, Epoch, EventTime, FeatureGroupId, FeatureOrdinal, Patch, RecordIdentifier, Slot, Version, WriteStamp,
    supersedes,
};

use super::apply::Apply;
use super::record::is_in_doubt;
use crate::Error;
use crate::storage::cell::{self, StoredCell};
use crate::storage::sstable::reader::LastBlock;
use crate::ttl::is_expired;
use crate::v12;

/// Checks a piece before it is proposed, because a malformed entry would stop all replicas.
///
/// # Errors
/// `Invalid`.
pub fn check_piece(piece: &LoadPiece) -> Result<(), ApiError> {
    if !piece.rows.is_sorted_by(|one, next| (one.slot, &one.record) < (next.slot, &next.record)) {
        return Err(ApiError::invalid("the rows of a piece must ascend by slot and record"));
    }
    ordinals_from_wire(&piece.patched_features)?;
    for row in &piece.rows {
        slot_and_version(row)?;
        RecordIdentifier::check(&row.record)?;
        RowView::open(&row.row).map_err(|error| ApiError::invalid(error.to_string()))?;
    }
    Ok(())
}

fn slot_and_version(row: &LoadedRow) -> Result<(Slot, Version), ApiError> {
    let (Ok(slot), Ok(_)) = (u16::try_from(row.slot), i64::try_from(row.stamp)) else {
        return Err(ApiError::invalid(format!("a loaded row is out of range: slot={} stamp={}", row.slot, row.stamp)));
    };
    let event_time = EventTime::from_parts(row.event_seconds, row.event_nanos)?;
    Ok((Slot(slot), Version { event_time, stamp: WriteStamp(row.stamp) }))
}

impl Apply<'_> {
    pub(super) fn load(&mut self, piece: LoadPiece) -> Result<LoadReply, Error> {
        let status = self.status_of_piece(&piece);
        let group = FeatureGroupId(piece.feature_group);
        self.control.sources.watches.note_load(group);
        if let (Status::Applied | Status::BeforeWatermark, Some(first)) =
            (status, piece.rows.iter().map(|row| row.stamp).min())
        {
            self.control.groups.add_load(group, WriteStamp(first), WriteStamp(piece.stamp));
        }
        let rows = if status == Status::Applied { piece.rows } else { Vec::new() };
        // A write after this entry must win over its rows in the history too, whatever the clocks are.
        let latest = rows.iter().map(|row| WriteStamp(row.stamp)).fold(self.control.last_stamp, Ord::max);
        self.control.last_stamp = latest.next(WriteStamp(piece.stamp));
        let (stamp, last_erasure) = (self.control.last_stamp.0, self.control.last_erasure.0);
        let mut reply = LoadReply { status: status.into(), stamp, last_erasure, ..LoadReply::default() };
        let mut last_block = LastBlock::default();
        let patched = ordinals_from_wire(&piece.patched_features).map_err(|error| self.entry_error(error.message))?;
        for row in rows {
            self.load_row(group, row, (piece.heeds_all_deletes, &patched), &mut last_block, &mut reply)?;
        }
        Ok(reply)
    }

    fn status_of_piece(&self, piece: &LoadPiece) -> Status {
        let (control, group) = (&*self.control, piece.feature_group);
        let is_owned = |row: &LoadedRow| {
            u16::try_from(row.slot).is_ok_and(|slot| control.slots.epoch_of(Slot(slot)) == Some(Epoch(row.epoch)))
        };
        let is_unchecked = |row: &LoadedRow| {
            slot_and_version(row).is_ok_and(|(_, version)| control.groups.may_outrank(piece, version))
        };
        if control.slots.count() == 0 || !piece.rows.iter().all(is_owned) {
            Status::WrongShard
        } else if control.is_read_only {
            Status::ReadOnly
        } else if control.deleted_groups.contains(group) || control.views.open.contains_key(&group) {
            Status::GroupDeleted
        } else if !piece.rows.is_empty() && piece.last_erasure != control.last_erasure.0 {
            Status::Raced
        } else if piece.rows.iter().any(is_unchecked) {
            Status::BeforeWatermark
        } else {
            Status::Applied
        }
    }

    fn load_row(
        &mut self,
        group: FeatureGroupId,
        row: LoadedRow,
        (heeds_all_deletes, patched): (bool, &[FeatureOrdinal]),
        last_block: &mut LastBlock,
        reply: &mut LoadReply,
    ) -> Result<(), Error> {
        let (slot, version) =
            slot_and_version(&row).map_err(|error| Error::Entry { index: self.index, detail: error.message })?;
        let key = cell::key(slot, group, &row.record);
        let stored = self.rows.get_uncached(&key, last_block)?;
        let old = stored.as_ref().map(|stored| StoredCell::decode(&key, stored)).transpose()?;
        let old = old.or_else(|| (!heeds_all_deletes).then(|| v12::empty_cell(self.control.groups.get(group))));
        let old = old.unwrap_or_default();
        let deletes = old.hard_deletes().filter(|delete| heeds_all_deletes || delete.stamp > version.stamp);
        if !deletes.chain(old.put_version()).all(|other| supersedes(&version, &other)) {
            return Ok(());
        }
        let watermark = self.control.groups.online_only_watermark(group);
        let now = Version { stamp: self.control.last_stamp, ..version };
        let end_of_second = watermark.map(|second| EventTime::from_parts(second + 1, 0).unwrap_or(EventTime::MAX));
        if is_in_doubt(now, &old, end_of_second) && !is_expired(now.event_time, &row.row, now.stamp.0) {
            reply.refused_until = watermark;
            return Ok(());
        }
        let new = if patched.is_empty() {
            let new = old.set_all(version, now.stamp, Some(row.row));
            new.map(|new| Some(StoredCell { origin: Some(version.stamp), ..new }))
        } else {
            let ttl_seconds = RowView::ttl_seconds_of(&row.row);
            old.patch(Patch { version, ttl_seconds, features: patched.to_vec() }, &row.row, now.stamp)
        };
        match new {
            Ok(Some(new)) => {
                self.control.put_cell(self.rows, key, stored.as_ref(), &StoredCell { is_loaded: true, ..new });
                reply.stored_rows += 1;
            }
            Ok(None) => {}
            // The cell is intact, so every replica has this row, and stopping them all would not help.
            Err(error) => tracing::error!(%error, ?key, "stored row cannot be merged with a loaded row"),
        }
        Ok(())
    }
}
