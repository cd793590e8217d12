//! Applies committed entries to the state. The result is a pure function of state and entry.
//!
//! A refused write leaves no trace: no id and no event. An accepted write gets a stamp that is later than all earlier
//! ones, its id is remembered, and it creates exactly one event in the change log if it goes offline (CL-1).

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::convert;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{self as wire, ShardReply, WriteOutcome, shard_command};
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{Epoch, EventTime, FeatureGroupId, Slot, Version, Versioned, Write, WriteKind, WriteStamp};

use crate::Error;
use crate::state_machine::apply_views::ApplyViews;
use crate::state_machine::control::Control;
use crate::state_machine::dedup::{DedupWindow, KnownId};
use crate::state_machine::sources::Admission;
use crate::storage::cell::{self, StoredCell};
use crate::storage::rows::{LOOKUP_BATCH_KEYS, Rows};
use crate::ttl::is_expired;

/// The state that one entry is applied to.
#[derive(Debug)]
pub(crate) struct Apply<'a> {
    pub(crate) control: &'a mut Control,
    pub(crate) rows: &'a Rows,
    /// How many write ids are remembered. Must always be the same on every replica.
    pub(crate) window: DedupWindow,
    /// The entry's index.
    pub(crate) index: u64,
}

impl Apply<'_> {
    /// Applies the entry. After an error the state must not be used.
    ///
    /// # Errors
    /// `Entry` for an unknown command or a malformed write; errors of reading the rows.
    pub(crate) fn command(mut self, command: wire::ShardCommand) -> Result<ShardReply, Error> {
        use shard_command::Command;
        let mut reply = ShardReply::default();
        match command.command {
            Some(Command::Write(batch)) => reply.outcomes = self.batch(batch)?,
            Some(Command::Load(piece)) => reply.load = Some(self.load(piece)?),
            Some(Command::Seal(seal)) => self.seal(WriteStamp(seal.stamp)),
            Some(Command::Trim(trim)) => self.trim(&trim),
            Some(Command::OpenSlots(open)) => self.open_slots(&open)?,
            Some(Command::ForgetWriteIds(it)) => self.control.recent.forget(it.keep, WriteStamp(it.before_stamp)),
            Some(Command::Erase(erase)) => reply.outcomes = vec![self.erase(&erase)?],
            Some(Command::FreeDeletedGroups(free)) => self.free_deleted_groups(&free)?,
            Some(Command::ForgetDeadCells(forget)) => self.forget_dead_cells(&forget)?,
            Some(Command::Restore(piece)) => self.restore(piece)?,
            Some(Command::SetReadOnly(value)) => self.control.is_read_only = value,
            Some(Command::Source(command)) => reply.source = Some(self.source(&command)),
            Some(Command::View(command)) => {
                reply.view =
                    Some(ApplyViews { control: self.control, rows: self.rows, index: self.index }.command(command)?);
            }
            // Skipping it would make this replica diverge from the others.
            None => {
                let detail =
                    "this version does not know the command: start the node with the version of the other nodes";
                return Err(self.entry_error(detail));
            }
        }
        self.control.applied_index = self.index;
        Ok(reply)
    }

    fn entry_error(&self, detail: impl Into<String>) -> Error {
        Error::Entry { index: self.index, detail: detail.into() }
    }

    fn batch(&mut self, batch: wire::WriteBatch) -> Result<Vec<WriteOutcome>, Error> {
        let last_before = self.control.change_log.last_sequence();
        let mut outcomes = Vec::with_capacity(batch.writes.len());
        let mut accepted_offline = 0;
        let mut keys: Vec<_> = batch.writes.iter().map(key_of).collect();
        let ids: Vec<_> = batch.writes.iter().map(id_of).collect();
        for (position, write) in batch.writes.into_iter().enumerate() {
            if position.is_multiple_of(LOOKUP_BATCH_KEYS) {
                let next = position..keys.len().min(position + LOOKUP_BATCH_KEYS);
                self.rows.prefetch(&keys[next.clone()]);
                self.control.recent.prefetch(&ids[next]);
            }
            let offline = write.offline;
            let proposed = WriteStamp(batch.stamp.saturating_add(position as u64 * WriteStamp::STEP));
            let key = std::mem::take(&mut keys[position]);
            let outcome = self.write(proposed, write, key, batch.change_log_budget)?;
            let accepted = matches!(outcome.status(), Status::Applied | Status::Superseded);
            accepted_offline += u64::from(accepted && offline);
            outcomes.push(outcome);
        }
        let events = self.control.change_log.last_sequence() - last_before;
        check(Invariant::OneEventPerWrite, events == accepted_offline, || {
            format!("{accepted_offline} accepted writes created {events} events at index {}", self.index)
        });
        Ok(outcomes)
    }

    /// Applies one write. `key` is the key of its cell.
    fn write(
        &mut self,
        proposed: WriteStamp,
        message: wire::Write,
        key: Bytes,
        budget: u64,
    ) -> Result<WriteOutcome, Error> {
        let write = convert::write_from_wire(message.clone()).map_err(|error| self.entry_error(error.to_string()))?;
        match message.source.map(|it| self.control.sources.admit(&it, write.slot)) {
            Some(Admission::Taken) => return Ok(outcome(Status::Duplicate, 0, 0)),
            Some(Admission::Fenced) => return Ok(outcome(Status::Fenced, 0, 0)),
            Some(Admission::New) | None => {}
        }
        match self.control.recent.look_up(write.idempotency).filter(|_| message.source.is_none()) {
            Some(KnownId::Retry(stamp)) => {
                return Ok(outcome(Status::Duplicate, 0, stamp.0).with_newer(self.newer_than(&write, &key)?));
            }
            Some(KnownId::Reused) => return Ok(outcome(Status::WriteIdReused, 0, 0)),
            None => {}
        }
        let owned = self.control.slots.epoch_of(write.slot);
        if owned != Some(write.epoch) {
            return Ok(outcome(Status::WrongShard, owned.map_or(0, |epoch| epoch.0), 0));
        }
        if self.control.is_read_only {
            return Ok(outcome(Status::ReadOnly, 0, 0));
        }
        // A row in the place of a view's cell would stop every replica at the entity's next event.
        if self.control.deleted_groups.contains(write.group.0) || self.control.views.open.contains_key(&write.group.0) {
            return Ok(outcome(Status::GroupDeleted, 0, 0));
        }
        if write.targets.offline && self.control.change_log.refuses(write.group.0, budget) {
            return Ok(outcome(Status::TableRefused, 0, 0));
        }
        if write.targets.offline && self.control.change_log.is_full(budget) {
            return Ok(outcome(Status::ChangeLogFull, 0, 0));
        }
        if self.control.sources.watches.is_overtaken(&write, message.source.as_ref()) {
            return Ok(outcome(Status::Raced, 0, 0));
        }
        let key = write.targets.online.then_some(key);
        let stored = key.as_ref().map(|key| self.rows.get(key)).transpose()?.flatten();
        if let Some(key) = &key
            && let Some(refused) = self.failed_condition(&write, &message, key, stored.as_ref())?
        {
            return Ok(outcome(refused, 0, 0));
        }
        let proposed = if is_planted(Mutant::ApplyReadsClock) { from_own_clock() } else { proposed };
        let mut stamp = self.control.last_stamp.next(proposed);
        if message.revert.is_some() {
            // It needs the stamp before its own for a reset.
            stamp = stamp.next(proposed);
        }
        self.control.last_stamp = stamp;
        let (write, message) = with_write_time(write, message, stamp).map_err(|detail| self.entry_error(detail))?;
        let (status, newer) = match key {
            Some(key) => self.online(key, stored, &write, message.revert, proposed)?,
            // The write only goes to the offline store.
            None => (Status::Superseded, None),
        };
        if matches!(status, Status::StaleHardDelete | Status::BeforeWatermark) {
            return Ok(outcome(status, 0, 0).with_newer(newer));
        }
        self.remember(&write, message.source, stamp);
        let is_revert = message.revert.is_some() || message.reverted_stamp.is_some();
        self.control.sources.watches.note_write(&write, message.source.as_ref(), is_revert);
        // The marker of a revert adds no value to the history.
        if !write.targets.online && message.reverted_stamp.is_none() {
            self.control.groups.add_one_store_write(write.group, Version { event_time: write.event_time, stamp });
        }
        if write.targets.offline {
            self.control.views.capture(&write, &message, self.control.change_log.last_sequence() + 1, stamp, budget);
            self.control.change_log.append(stamp, event_of(message));
        }
        Ok(outcome(status, 0, stamp.0).with_newer(newer))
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

    fn source(&mut self, command: &wire::SourceCommand) -> wire::SourceReply {
        let refusal = match () {
            () if self.control.is_read_only || self.control.slots.count() == 0 => wire::source_reply::Status::ReadOnly,
            () if self.control.deleted_groups.contains(command.source) => wire::source_reply::Status::Fenced,
            () => {
                let group = command.watch.as_ref().map(|watch| FeatureGroupId(watch.feature_group));
                let forgotten_stamp = group.map_or(0, |group| self.control.groups.forgotten_stamp(group));
                return wire::SourceReply { forgotten_stamp, ..self.control.sources.apply(command) };
            }
        };
        wire::SourceReply { status: refusal.into(), ..Default::default() }
    }

    /// Why a write is refused that the leader has based on the record's cell.
    fn failed_condition(
        &self,
        write: &Write,
        message: &wire::Write,
        key: &[u8],
        stored: Option<&Bytes>,
    ) -> Result<Option<Status>, Error> {
        // A put or a delete is conditional if it is the online write of a revert, or keeps features.
        let based_on = write.kind.based_on().or((message.based_on != 0).then_some(WriteStamp(message.based_on)));
        if let Some(based_on) = based_on
            && stored.map_or(self.control.last_removal, |stored| cell::changed_at(stored)) > based_on
            && !is_planted(Mutant::UpdatesBlindly)
        {
            return Ok(Some(Status::Raced));
        }
        let Some(history_check) = message.history_check else { return Ok(None) };
        let old = stored.map(|stored| StoredCell::decode(key, stored)).transpose()?.unwrap_or_default();
        Ok(self.control.groups.history_may_differ(write.group, &old, history_check).then_some(Status::HistoryMayDiffer))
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

    /// Merges the write into its cell. If nothing changes because the record's event time is newer, returns that event
    /// time too.
    fn online(
        &mut self,
        key: Bytes,
        stored: Option<Bytes>,
        write: &Write,
        revert: Option<wire::OnlineRevert>,
        now: WriteStamp,
    ) -> Result<(Status, Option<EventTime>), Error> {
        let stamp = self.control.last_stamp;
        let old = stored.as_ref().map(|stored| StoredCell::decode(&key, stored)).transpose()?;
        let old = old.unwrap_or_else(|| self.control.groups.empty_cell(write.group));
        let version = Version { event_time: write.event_time, stamp };
        let (watermark, old_deletes) = (self.control.groups.watermark(write.group), Vec::from_iter(old.hard_deletes()));
        let mut new = match (write.kind, revert) {
            (WriteKind::Expiry { .. }, _) if old.cell.live().is_none() => return Ok((Status::Applied, None)),
            (WriteKind::Expiry { .. }, _) => old.expire(stamp),
            (_, Some(revert)) => self.reverted_cell(old, write, revert)?,
            (WriteKind::HardDelete, None) => match newer_event_time(&old, write) {
                None => old.delete(version),
                newer => return Ok((Status::StaleHardDelete, newer)),
            },
            _ if !old.cell.accepts(&version) && !is_planted(Mutant::ForgetsEventTime) => {
                return Ok((Status::Superseded, newer_event_time(&old, write)));
            }
            // After a delete or an expired put the record is absent, whatever was forgotten.
            (WriteKind::Put, None)
                if is_in_doubt(version, &old, watermark) && !is_expired(write.event_time, &write.row, now.0) =>
            {
                return Ok((Status::BeforeWatermark, watermark));
            }
            (WriteKind::Put | WriteKind::Update { .. }, None) => old.write(version, Some(write.row.clone())),
            (WriteKind::SoftDelete, None) => old.write(version, None),
        };
        // The event time of an expiry or of a dropped delete is no version of its record.
        let is_stored = matches!(write.kind, WriteKind::Expiry { .. })
            || revert.is_some_and(|revert| revert.dropped_delete_stamp > 0)
            || !new.cell.accepts(&version);
        check(Invariant::NothingSupersedesOnline, is_stored, || {
            format!("{version:?} supersedes what was stored for it at index {}", self.index)
        });
        new.is_online_only |= !write.targets.offline && revert.is_none();
        // A revert or many older hard deletes have displaced a hard delete, which a running load may still need.
        let is_displaced = |delete: &Version| revert.is_some() || Some(delete.event_time) > new.newest_delete_time();
        for delete in old_deletes.into_iter().filter(is_displaced) {
            self.control.groups.forget_hard_delete(write.group, delete);
        }
        self.control.put_cell(self.rows, key, stored.as_ref(), &new);
        Ok((Status::Applied, None))
    }

    /// The cell after the online write of a revert.
    fn reverted_cell(&self, old: StoredCell, write: &Write, revert: wire::OnlineRevert) -> Result<StoredCell, Error> {
        let event_time = EventTime::from_parts(revert.delete_seconds, revert.delete_nanos)
            .map_err(|error| self.entry_error(error.message))?;
        let staying =
            (revert.delete_stamp > 0).then_some(Version { event_time, stamp: WriteStamp(revert.delete_stamp) });
        Ok(match revert.dropped_delete_stamp {
            0 => old.revert(self.control.last_stamp, reverted_to(write, revert), staying),
            dropped => old.drop_delete(self.control.last_stamp, WriteStamp(dropped), staying),
        })
    }

    /// Removes cells. All earlier writes have earlier stamps than the outcome.
    fn erase(&mut self, erase: &wire::EraseRecords) -> Result<WriteOutcome, Error> {
        let stamp = self.control.last_stamp.next(WriteStamp(erase.stamp));
        self.control.last_stamp = stamp;
        // A conditional write that has read before must not bring a record back, even if the record has no cell.
        self.control.last_removal = stamp;
        self.control.last_erasure = stamp;
        self.control.deleted_groups.forget_identifier();
        erase.fenced_sources.iter().for_each(|source| self.control.sources.fence(*source));
        for record in &erase.keys {
            let slot = Slot(u16::try_from(record.slot).unwrap_or_default());
            let key = cell::key(slot, FeatureGroupId(record.feature_group), &record.record);
            if let Some(stored) = self.rows.get(&key)? {
                self.control.remove_cell(self.rows, &key, &stored)?;
            }
        }
        Ok(outcome(Status::Applied, 0, stamp.0))
    }

    /// Records the deleted groups, and removes the next cells of those that have some.
    fn free_deleted_groups(&mut self, free: &wire::FreeDeletedGroups) -> Result<(), Error> {
        let Control { deleted_groups, change_log, slots, last_stamp, views, sources, .. } = &mut *self.control;
        for group in &free.feature_groups {
            views.close(*group);
            sources.remove(*group);
            if deleted_groups.insert(*group) && change_log.last_trimmed(*group).is_some() {
                deleted_groups.freed_at = self.index;
            }
        }
        let cells = deleted_groups.take_cells(self.rows, slots, free.work_max as usize)?;
        if !cells.is_empty() {
            *last_stamp = last_stamp.next(WriteStamp(free.stamp));
            deleted_groups.freed_at = self.index;
            deleted_groups.removed_cells += cells.len() as u64;
        }
        cells.iter().try_for_each(|(key, stored)| self.control.remove_cell(self.rows, key, stored))?;
        self.control.groups.retain(|group| !self.control.deleted_groups.has_no_cells(group));
        Ok(())
    }

    fn forget_dead_cells(&mut self, forget: &wire::ForgetDeadCells) -> Result<(), Error> {
        self.control.last_stamp = self.control.last_stamp.next(WriteStamp(forget.stamp));
        for wire::DeadCell { key, changed_at } in &forget.cells {
            let is_unchanged = |stored: &Bytes| cell::is_dead(stored) && cell::changed_at(stored).0 == *changed_at;
            if let Some(stored) = self.rows.get(key)?.filter(is_unchanged) {
                self.control.groups.forget(key, &StoredCell::decode(key, &stored)?);
                self.control.remove_cell(self.rows, key, &stored)?;
            }
        }
        Ok(())
    }

    fn trim(&mut self, trim: &wire::TrimChangeLog) {
        let Control { deleted_groups, change_log, .. } = &mut *self.control;
        if change_log.trim(trim.sequence, &trim.held_groups).into_iter().any(|group| deleted_groups.contains(group)) {
            deleted_groups.freed_at = self.index;
        }
    }

    fn seal(&mut self, proposed: WriteStamp) {
        if self.control.change_log.has_open_events() {
            self.control.last_stamp = self.control.last_stamp.max(proposed);
            self.control.change_log.seal(self.control.last_stamp);
        }
    }

    fn open_slots(&mut self, open: &wire::OpenSlots) -> Result<(), Error> {
        let stream = convert::stream_from_wire(open.stream.as_ref());
        let stream = stream.map_err(|error| self.entry_error(error.to_string()))?;
        let slots = Arc::make_mut(&mut self.control.slots);
        for slot in &open.slots {
            let Ok(slot) = u16::try_from(*slot) else {
                return Err(self.entry_error(format!("slot {slot} is out of range")));
            };
            slots.open(Slot(slot), Epoch(open.epoch));
        }
        self.control.change_log.set_stream(stream);
        Ok(())
    }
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

/// The event whose version the online write of a revert gives its record; `None` if the record is to have no version.
fn reverted_to(write: &Write, revert: wire::OnlineRevert) -> Option<Versioned<Bytes>> {
    let version = Version { event_time: write.event_time, stamp: WriteStamp(revert.origin) };
    let value = (write.kind == WriteKind::Put).then(|| write.row.clone());
    (write.kind != WriteKind::HardDelete).then_some(Versioned { version, value })
}

/// The record's event time if it is newer than the write's.
fn newer_event_time(cell: &StoredCell, write: &Write) -> Option<EventTime> {
    let latest = cell.cell.latest.as_ref()?.version.event_time;
    (latest > write.event_time).then_some(latest)
}

/// The key of the write's cell. Meaningless if the slot is invalid; such a write is refused as malformed.
fn key_of(write: &wire::Write) -> Bytes {
    let slot = u16::try_from(write.slot).unwrap_or_default();
    cell::key(Slot(slot), FeatureGroupId(write.feature_group), &write.record)
}

/// The write's idempotency key. Meaningless if the bytes are invalid; such a write is refused as malformed.
fn id_of(write: &wire::Write) -> u128 {
    convert::idempotency_from_wire(write).map_or(0, |idempotency| idempotency.key)
}

/// Gives a write its stamp as its event time, if it asks for that. The stamps of a shard increase, so the last of such writes
/// wins whatever the clocks of routers and leaders are.
fn with_write_time(write: Write, message: wire::Write, stamp: WriteStamp) -> Result<(Write, wire::Write), String> {
    let Some(feature) = write.stamped_feature else { return Ok((write, message)) };
    let event_time = EventTime::from_nanos(stamp.0.into()).map_err(|error| error.message)?;
    let row = granary_row::with_timestamp(&write.row, feature, event_time).map_err(|error| error.to_string())?;
    let (event_seconds, event_nanos) = (event_time.seconds(), event_time.subsec_nanos());
    let message = wire::Write { event_seconds, event_nanos, row: row.clone(), stamped_feature: None, ..message };
    Ok((Write { event_time, row, stamped_feature: None, ..write }, message))
}

/// The event of an accepted write in the change log. There, an update is a put of the merged row.
fn event_of(write: wire::Write) -> wire::Write {
    let kind = match write.kind() {
        wire::WriteKind::Update => wire::WriteKind::Put,
        kind => kind,
    };
    wire::Write {
        kind: kind.into(),
        based_on: 0,
        idempotency_key: Bytes::new(),
        content_hash: 0,
        history_check: None,
        source: None,
        ..write
    }
}

/// Reads the clock, which apply must never do. Only for the mutant that tests it.
#[expect(clippy::disallowed_methods, reason = "a planted bug, which the simulation must find")]
fn from_own_clock() -> WriteStamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    WriteStamp(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

fn outcome(status: Status, epoch: u64, stamp: u64) -> WriteOutcome {
    WriteOutcome { status: status.into(), epoch, stamp, ..WriteOutcome::default() }
}
