//! Applies one write.
//!
//! A refused write leaves no trace: no id and no event. An accepted write gets a stamp that is later than all earlier
//! ones, its id is remembered, and it creates exactly one event in the change log if it goes offline (CL-1).

use bytes::Bytes;
use granary_proto::convert;
use granary_proto::internal::write::Kind;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{self as wire, LoggedWrite, WriteOutcome};
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{EventTime, FeatureType, Version, Write, WriteKind, WriteStamp};

use super::apply::{Apply, outcome};
use super::dedup::KnownId;
use super::record::{Change, Effect, Refusal, newer_event_time};
use super::sources::Admission;
use crate::Error;
use crate::storage::cell::{self, StoredCell};
use crate::v12;

impl Apply<'_> {
    /// `key` is the key of the write's cell.
    pub(super) fn write(
        &mut self,
        proposed: WriteStamp,
        message: wire::Write,
        key: Bytes,
        budget: u64,
    ) -> Result<WriteOutcome, Error> {
        let (message, old_form) = v12::split(message).map_err(|error| self.entry_error(error.message))?;
        let write = convert::write_from_wire(&message).map_err(|error| self.entry_error(error.to_string()))?;
        if let Some(settled) = self.settle(&write, message.source.as_ref(), &key, budget)? {
            return Ok(settled);
        }
        let stored = write.targets.online.then(|| self.rows.get(&key)).transpose()?.flatten();
        let old = stored.as_ref().map(|stored| StoredCell::decode(&key, stored)).transpose()?;
        let failed = match &old_form {
            Some(old_form) => v12::failed(
                (self.control.groups.get(write.group), self.control.last_removal),
                old_form,
                stored.as_deref(),
                old.as_ref(),
            ),
            None => failed_condition(&message, stored.as_deref()),
        };
        if let Some(refused) = failed {
            return Ok(outcome(refused, 0, 0));
        }
        let restore = if let Some(Kind::Restore(restore)) = &message.kind { Some(&**restore) } else { None };
        let proposed = if is_planted(Mutant::ApplyReadsClock) { from_own_clock() } else { proposed };
        let mut stamp = self.control.last_stamp.next(proposed);
        if restore.is_some() {
            // It needs the stamp before its own for a reset.
            stamp = stamp.next(proposed);
        }
        self.control.last_stamp = stamp;
        let old = old.or_else(|| old_form.as_ref().map(|_| v12::empty_cell(self.control.groups.get(write.group))));
        let old = old.unwrap_or_default();
        let write = with_event_time(write, stamp, &old).map_err(|detail| self.entry_error(detail))?;
        let is_checked = old_form.as_ref().is_some_and(|old_form| old_form.kind() == wire::WriteKind::Update);
        let watermark = self.control.groups.watermark(write.group).filter(|_| !is_checked);
        let old_deletes = Vec::from_iter(old.hard_deletes());
        let mut effect = match (Change { write: &write, restore, stamp, now: proposed, watermark }).apply_to(old) {
            Ok(effect) => effect,
            Err(Refusal(status, newer)) => return Ok(outcome(status, 0, 0).with_newer(newer)),
        };
        if let Some(new) = effect.cell.take() {
            // A revert or many older hard deletes have displaced a hard delete, which a running load may still need.
            let is_displaced = |it: &Version| restore.is_some() || Some(it.event_time) > new.newest_delete_time();
            for delete in old_deletes.into_iter().filter(is_displaced) {
                self.control.groups.forget_hard_delete(write.group, delete);
            }
            self.control.put_cell(self.rows, key, stored.as_ref(), &new);
        }
        self.remember(&write, message.source, stamp);
        let is_revert = matches!(message.kind, Some(Kind::Restore(_) | Kind::RevertMarker(_)));
        self.control.sources.watches.note_write(&write, message.source.as_ref(), is_revert);
        let result = outcome(effect.status, 0, stamp.0).with_newer(effect.newer);
        if let Some(old_form) = &old_form {
            effect.merged_stamp = old_form.merged_stamp;
            v12::note_write(
                || self.control.groups.of(write.group),
                old_form,
                Version { event_time: write.event_time, stamp },
            );
        }
        if write.targets.offline {
            let (is_new_event, event) = (effect.is_new_event && !is_revert, event_of(message, &write, effect));
            if is_new_event {
                self.control.views.capture(&write, self.control.change_log.last_sequence() + 1, stamp, budget);
            }
            self.control.change_log.append(stamp, event);
        }
        Ok(result)
    }

    /// The outcome of a write that is a retry, or that the shard refuses whatever its record is.
    fn settle(
        &mut self,
        write: &Write,
        source: Option<&wire::SourceOffset>,
        key: &[u8],
        budget: u64,
    ) -> Result<Option<WriteOutcome>, Error> {
        let status = |status| Ok(Some(outcome(status, 0, 0)));
        match source.map(|it| self.control.sources.admit(it, write.slot)) {
            Some(Admission::Taken) => return status(Status::Duplicate),
            Some(Admission::Fenced) => return status(Status::Fenced),
            Some(Admission::New) | None => {}
        }
        let control = &*self.control;
        match control.recent.look_up(write.idempotency).filter(|_| source.is_none()) {
            Some(KnownId::Retry(stamp)) => {
                return Ok(Some(outcome(Status::Duplicate, 0, stamp.0).with_newer(self.newer_than(write, key)?)));
            }
            Some(KnownId::Reused) => return status(Status::WriteIdReused),
            None => {}
        }
        let (owned, group) = (control.slots.epoch_of(write.slot), write.group.0);
        match () {
            () if owned != Some(write.epoch) => Ok(Some(outcome(Status::WrongShard, owned.map_or(0, |it| it.0), 0))),
            () if control.is_read_only => status(Status::ReadOnly),
            // A row in the place of a view's cell would stop every replica at the entity's next event.
            () if control.deleted_groups.contains(group) || control.views.open.contains_key(&group) => {
                status(Status::GroupDeleted)
            }
            () if write.targets.offline && control.change_log.refuses(group, budget) => status(Status::TableRefused),
            () if write.targets.offline && control.change_log.is_full(budget) => status(Status::ChangeLogFull),
            () if control.sources.watches.is_overtaken(write, source) => status(Status::Raced),
            () => Ok(None),
        }
    }

    /// Remembers an accepted write, so that its retries are recognised.
    fn remember(&mut self, write: &Write, source: Option<wire::SourceOffset>, stamp: WriteStamp) {
        match source {
            Some(message) => {
                let is_new = self.control.sources.take(&message);
                check(Invariant::OneWritePerOffset, is_new, || {
                    format!("{message:?} is taken again at index {}", self.index)
                });
            }
            // An expiry is never retried, and millions of them must not displace the ids of other writes.
            None if matches!(write.kind, WriteKind::Expiry { .. }) => {}
            None => self.control.recent.insert(write.idempotency, stamp, self.window),
        }
    }

    /// The record's event time if it is why a write that was accepted earlier is not the online value.
    fn newer_than(&self, write: &Write, key: &[u8]) -> Result<Option<EventTime>, Error> {
        let has_own_time = write.stamped_feature.is_none();
        if !write.targets.online || !has_own_time || !matches!(write.kind, WriteKind::Put | WriteKind::SoftDelete) {
            return Ok(None);
        }
        let Some(stored) = self.rows.get(key)? else { return Ok(None) };
        Ok(newer_event_time(&StoredCell::decode(key, &stored)?, write))
    }
}

/// Why a write is refused that is for the record as it was read.
fn failed_condition(message: &wire::Write, stored: Option<&[u8]>) -> Option<Status> {
    let (changed_at, refusal) = match message.kind.as_ref()? {
        Kind::Expiry(expiry) => (expiry.changed_at, Status::Raced),
        Kind::Restore(restore) => (restore.revert.unwrap_or_default().changed_at, Status::Changed),
        _ => return None,
    };
    (stored.map(cell::changed_at).unwrap_or_default().0 != changed_at).then_some(refusal)
}

/// Gives a write without an event time its stamp as that time. The stamps of a shard increase, so the last of such writes
/// wins whatever the clocks of routers and leaders are. A patch also wins over a record that is dated ahead, and
/// SageMaker's update keeps the time of its record.
fn with_event_time(write: Write, stamp: WriteStamp, record: &StoredCell) -> Result<Write, String> {
    let time_type = write.named.as_ref().and_then(|named| named.time_type);
    if time_type.is_none() && write.stamped_feature.is_none() {
        return Ok(write);
    }
    let written = EventTime::from_nanos(stamp.0.into()).map_err(|error| error.message)?;
    let event_time = match (write.kind, time_type.and(record.newest_time())) {
        (WriteKind::Update, Some(newest)) => newest,
        (_, newest) => newest.map_or(written, |newest| newest.max(written)),
    };
    let stamped =
        |feature| granary_row::with_time(&write.row, feature, time_type.unwrap_or(FeatureType::Timestamp), event_time);
    let row = write.stamped_feature.map_or(Ok(write.row.clone()), stamped).map_err(|error| error.to_string())?;
    Ok(Write { event_time, row, ..write })
}

/// The event of an accepted write in the change log.
fn event_of(message: wire::Write, write: &Write, effect: Effect) -> LoggedWrite {
    let kind = match write.kind {
        WriteKind::Put | WriteKind::Update => wire::WriteKind::Put,
        WriteKind::SoftDelete => wire::WriteKind::SoftDelete,
        WriteKind::HardDelete => wire::WriteKind::HardDelete,
        WriteKind::Patch(_) => wire::WriteKind::Patch,
        WriteKind::Expiry { .. } => wire::WriteKind::Expiry,
    };
    LoggedWrite {
        id: message.id,
        slot: message.slot,
        epoch: message.epoch,
        feature_group: message.feature_group,
        record: message.record,
        event_seconds: write.event_time.seconds(),
        event_nanos: write.event_time.subsec_nanos(),
        kind: kind.into(),
        online: message.online,
        offline: message.offline,
        invoked_at_us: message.invoked_at_us,
        row: effect.logged_row.unwrap_or_else(|| write.row.clone()),
        principal: message.principal,
        revert: if let Some(Kind::Restore(restore)) = &message.kind { restore.revert } else { None },
        reverted_stamp: if let Some(Kind::RevertMarker(it)) = &message.kind { Some(it.reverted_stamp) } else { None },
        merged_stamp: effect.merged_stamp,
        features: write.named.as_ref().map(|named| convert::ordinals_to_wire(&named.ordinals)).unwrap_or_default(),
    }
}

/// Reads the clock, which apply must never do. Only for the mutant that tests it.
#[expect(clippy::disallowed_methods, reason = "a planted bug, which the simulation must find")]
fn from_own_clock() -> WriteStamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    WriteStamp(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}
