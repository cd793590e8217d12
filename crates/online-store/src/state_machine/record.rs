//! What a write does to the cell of its record. Pure computation.

use bytes::Bytes;
use granary_proto::convert::patch_from_wire;
use granary_proto::internal::write::Restore;
use granary_proto::internal::write_outcome::Status;
use granary_row::{Part, PatchedRow, RowView, combine};
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::record::{RECORD_LEN_MAX, WRITABLE_PART_LEN_MAX};
use granary_types::{
    EventTime, FeatureOrdinal, NamedFeatures, Needs, Patch, Version, Versioned, Write, WriteKind, WriteStamp,
};

use crate::storage::cell::StoredCell;
use crate::ttl::is_expired;

/// A write that has its event time and its stamp.
pub(super) struct Change<'a> {
    pub(super) write: &'a Write,
    pub(super) restore: Option<&'a Restore>,
    pub(super) stamp: WriteStamp,
    /// The leader's clock, by which values have expired.
    pub(super) now: WriteStamp,
    /// The newest event time of the group's forgotten cells.
    pub(super) watermark: Option<EventTime>,
}

/// What an accepted write does.
pub(super) struct Effect {
    pub(super) status: Status,
    /// The record's event time, if it is why the write does not decide what is served.
    pub(super) newer: Option<EventTime>,
    /// `None` if the cell stays as it is.
    pub(super) cell: Option<StoredCell>,
    /// The row for the history, if it has more values than that of the write.
    pub(super) logged_row: Option<Bytes>,
    /// For an update, the newest event from which it has its other values.
    pub(super) merged_stamp: Option<u64>,
    /// Whether windows count it as an event, and not as a correction, which reaches them by their repair.
    pub(super) is_new_event: bool,
}

/// Why a write is refused, and the event time that the refusal names.
pub(crate) struct Refusal(pub(crate) Status, pub(crate) Option<EventTime>);

impl From<granary_row::Error> for Refusal {
    fn from(error: granary_row::Error) -> Self {
        // The cell is intact, so every replica has this row, and stopping them all would not help.
        tracing::error!(%error, "stored row or write cannot be merged");
        Self(Status::RowUnreadable, None)
    }
}

impl Change<'_> {
    fn version(&self) -> Version {
        Version { event_time: self.write.event_time, stamp: self.stamp }
    }

    fn effect(&self, cell: Option<StoredCell>) -> Effect {
        let status = if cell.is_some() { Status::Applied } else { Status::Superseded };
        let is_new_event = matches!(self.write.kind, WriteKind::Put | WriteKind::Patch(_));
        Effect { status, newer: None, cell, logged_row: None, merged_stamp: None, is_new_event }
    }

    pub(super) fn apply_to(&self, old: StoredCell) -> Result<Effect, Refusal> {
        let (write, version, newer) = (self.write, self.version(), newer_event_time(&old, self.write));
        let mut effect = match (write.kind, write.named.as_deref(), self.restore) {
            _ if !write.targets.online => return Ok(self.effect(None)),
            (.., Some(restore)) => return Ok(self.effect(Some(self.restored(old, restore)?))),
            (WriteKind::Patch(needs), Some(named), _) => return self.patch(&old, needs, named),
            (WriteKind::Update, Some(named), _) => self.update(old, named)?,
            (WriteKind::Expiry { .. }, ..) => {
                let expired = old.row().is_some().then(|| old.expire(self.stamp));
                Effect { status: Status::Applied, ..self.effect(expired) }
            }
            (WriteKind::HardDelete, ..) if newer.is_some() => return Err(Refusal(Status::StaleHardDelete, newer)),
            (WriteKind::HardDelete, ..) => self.effect(Some(old.delete(version))),
            _ if !old.cell.accepts(&version) && !is_planted(Mutant::ForgetsEventTime) => {
                Effect { newer, ..self.effect(None) }
            }
            (WriteKind::SoftDelete, ..) => {
                let status = if newer.is_some() { Status::Superseded } else { Status::Applied };
                Effect { status, newer, ..self.effect(Some(old.set_all(version, self.stamp, None)?)) }
            }
            _ => {
                self.check_not_in_doubt(&old, &write.row)?;
                self.effect(Some(old.set_all(version, self.stamp, Some(write.row.clone()))?))
            }
        };
        if let Some(new) = &mut effect.cell {
            // The event time of an expiry is no version of its record.
            let is_stored = matches!(write.kind, WriteKind::Expiry { .. }) || !new.cell.accepts(&version);
            check(Invariant::NothingSupersedesOnline, is_stored, || {
                format!("{version:?} supersedes what it has stored")
            });
            new.is_online_only |= !write.targets.offline;
        }
        Ok(effect)
    }

    /// After an expired row the record is absent, whatever was forgotten.
    fn check_not_in_doubt(&self, old: &StoredCell, row: &[u8]) -> Result<(), Refusal> {
        if is_in_doubt(self.version(), old, self.watermark) && !is_expired(self.write.event_time, row, self.now.0) {
            return Err(Refusal(Status::BeforeWatermark, self.watermark));
        }
        Ok(())
    }

    /// The values of the record, unless all have expired.
    fn live<'a>(&self, cell: &'a StoredCell) -> Option<PatchedRow<'a>> {
        cell.values().filter(|values| values.expires_at().is_none_or(|end| end.nanos() > self.now.0.into()))
    }

    fn patch(&self, old: &StoredCell, needs: Needs, named: &NamedFeatures) -> Result<Effect, Refusal> {
        let (version, own_ttl) = (self.version(), RowView::ttl_seconds_of(&self.write.row));
        let ttl_seconds = match (needs, self.live(old)) {
            (Needs::Record, None) => return Err(Refusal(Status::NoRecord, None)),
            (Needs::OtherFeatures, None) => return Err(Refusal(Status::OtherFeaturesMissing, None)),
            (Needs::Record, Some(values)) => own_ttl.or(values.ttl_seconds()),
            _ => own_ttl,
        };
        let copies = old.values().map(|values| values.as_of(version.event_time)).transpose()?.flatten();
        let is_copy = |feature| named.ordinals.binary_search(&feature).is_err();
        let own: Part<'_> = (&self.write.row, &|feature| !is_copy(feature));
        let row = combine(ttl_seconds, copies.iter().map(|row| (&row[..], &is_copy as _)).chain([own]))?;
        let new = old.patch(Patch { version, ttl_seconds, features: named.ordinals.clone() }, &row, self.stamp)?;
        if let Some(stored) = new.as_ref().and_then(StoredCell::row) {
            self.check_not_in_doubt(old, &row)?;
            check_len(stored, &named.protected)?;
        }
        let newer = newer_event_time(old, self.write).filter(|_| new.is_none());
        let is_new_event = old.row().is_none() && !old.is_expired && old.patches.is_none();
        Ok(Effect { newer, logged_row: Some(row), is_new_event, ..self.effect(new) })
    }

    fn update(&self, old: StoredCell, named: &NamedFeatures) -> Result<Effect, Refusal> {
        let values = self.live(&old).ok_or(Refusal(Status::NoRecord, None))?;
        if let newer @ Some(_) = newer_event_time(&old, self.write).filter(|_| !is_planted(Mutant::UpdatesBlindly)) {
            return Err(Refusal(Status::OlderEventTime, newer));
        }
        let present = values.served(None, self.now.0.into(), |_| false)?.ok_or(Refusal(Status::NoRecord, None))?;
        // The write has the key and the event time in any case, because the record's may have expired with a patch.
        let mut copied: Vec<_> = RowView::open(&present)?.present().collect();
        copied.retain(|feature| named.ordinals.binary_search(feature).is_err());
        let is_copy = |feature| copied.binary_search(&feature).is_ok();
        let parts: [Part<'_>; 2] = [(&present, &is_copy), (&self.write.row, &|feature| !is_copy(feature))];
        let row = combine(RowView::ttl_seconds_of(&self.write.row).or(values.ttl_seconds()), parts)?;
        check_len(&row, &named.protected)?;
        let merged_stamp = old.newest_version().map(|version| version.stamp.0);
        let new = old.set_all(self.version(), self.stamp, Some(row.clone()))?;
        Ok(Effect { logged_row: Some(row), merged_stamp, ..self.effect(Some(new)) })
    }

    /// The cell after the online write of a revert. The patches that it does not drop stay.
    fn restored(&self, old: StoredCell, restore: &Restore) -> Result<StoredCell, Refusal> {
        let (revert, invalid) = (restore.revert.unwrap_or_default(), |_| Refusal(Status::RowUnreadable, None));
        let event_time = EventTime::from_parts(revert.delete_seconds, revert.delete_nanos).map_err(invalid)?;
        let staying =
            (revert.delete_stamp > 0).then_some(Version { event_time, stamp: WriteStamp(revert.delete_stamp) });
        if revert.dropped_delete_stamp > 0 {
            return Ok(old.drop_delete(self.stamp, WriteStamp(revert.dropped_delete_stamp), staying));
        }
        let mut patches = Vec::new();
        if let Some(row) = old.row() {
            let kept = old.patch_list().iter().filter(|it| !restore.dropped_patches.contains(&it.version.stamp.0));
            patches.extend(kept.map(|patch| (patch.clone(), row.clone())));
        }
        for (patch, row) in restore.patches.iter().filter_map(|it| Some((it.patch.as_ref()?, &it.row))) {
            patches.push((patch_from_wire(patch).map_err(invalid)?, row.clone()));
        }
        let version = Version { event_time: self.write.event_time, stamp: WriteStamp(revert.origin) };
        let value = (self.write.kind == WriteKind::Put).then(|| self.write.row.clone());
        let event = (self.write.kind != WriteKind::HardDelete).then_some(Versioned { version, value });
        let add = |cell: StoredCell, (patch, row)| Ok(cell.patch(patch, &row, self.stamp)?.unwrap_or(cell));
        patches.into_iter().try_fold(old.revert(self.stamp, event, staying), add)
    }
}

/// Refuses a row that is too long. The `protected` features always have half of the room, so that no refusal tells their length.
pub(crate) fn check_len(row: &[u8], protected: &[FeatureOrdinal]) -> Result<(), Refusal> {
    let view = RowView::open(row)?;
    let writable = view.values().filter(|(ordinal, _)| protected.binary_search(ordinal).is_err());
    if !protected.is_empty() && writable.map(|(_, value)| value.counted_len()).sum::<usize>() > WRITABLE_PART_LEN_MAX {
        return Err(Refusal(Status::WritablePartTooLong, None));
    }
    if view.counted_len() > RECORD_LEN_MAX { Err(Refusal(Status::RecordTooLong, None)) } else { Ok(()) }
}

/// Whether a forgotten version of a record may outrank a new version. The cell of an absent record may be from after the
/// forgetting, so it proves nothing unless a revert or a hard delete has replaced all earlier versions.
pub(super) fn is_in_doubt(new: Version, old: &StoredCell, watermark: Option<EventTime>) -> bool {
    let is_absent =
        |it: &Versioned<Bytes>| it.value.as_ref().is_none_or(|row| is_expired(it.version.event_time, row, new.stamp.0));
    watermark > old.delete_time.max(Some(new.event_time))
        && !old.is_reverted
        && old.cell.latest.as_ref().is_none_or(is_absent)
}

/// The record's event time if it is newer than the write's. A soft delete is only outranked by values.
pub(super) fn newer_event_time(cell: &StoredCell, write: &Write) -> Option<EventTime> {
    let is_outranked = write.kind != WriteKind::SoftDelete || cell.row().is_some();
    cell.newest_time().filter(|newest| is_outranked && *newest > write.event_time)
}
