//! Applies committed entries to the state. The result is a pure function of state and entry.
//!
//! A refused write leaves no trace: no id and no event. An accepted write gets a stamp that is later than all earlier
//! ones, its id is remembered, and it creates exactly one event in the change log if it goes offline (CL-1).
//!
//! During a replay the rows may be ahead of the entry (see the crate's documentation). Then merging changes nothing,
//! and the effects on the control state are the same as the first time. Only one of them depends on a row, and the cell
//! remembers that decision. Whether an update or an expiry is still valid depends on the control state alone
//! (`write_timestamps.rs`). Only the reply may differ, `SUPERSEDED` instead of `APPLIED`, and no caller waits for it.

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::convert;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{self as wire, ShardReply, WriteOutcome, shard_command};
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{Epoch, EventTime, FeatureGroupId, Slot, Version, Versioned, Write, WriteKind, WriteStamp};

use crate::Error;
use crate::change_log::Pressure;
use crate::state_machine::apply_views::ApplyViews;
use crate::state_machine::control::Control;
use crate::state_machine::dedup::{DedupWindow, KnownId};
use crate::storage::cell::{self, HardDelete, StoredCell};
use crate::storage::rows::{LOOKUP_BATCH_KEYS, Rows};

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
            Some(Command::Seal(seal)) => self.seal(WriteStamp(seal.stamp)),
            Some(Command::Trim(trim)) => self.trim(trim.sequence),
            Some(Command::OpenSlots(open)) => self.open_slots(&open)?,
            Some(Command::ForgetWriteIds(it)) => self.control.recent.forget(it.keep, WriteStamp(it.before_stamp)),
            Some(Command::Erase(erase)) => reply.outcomes = vec![self.erase(&erase)?],
            Some(Command::FreeDeletedGroups(free)) => self.free_deleted_groups(&free)?,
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
        match self.control.recent.look_up(write.idempotency) {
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
        // A router from before views takes a view for a stored group.
        if self.control.deleted_groups.contains(write.group.0) || self.control.views.open.contains_key(&write.group.0) {
            return Ok(outcome(Status::GroupDeleted, 0, 0));
        }
        let pressure = Pressure::of(self.control.change_log.bytes(), budget);
        if write.targets.offline && pressure == Pressure::Refuse {
            return Ok(outcome(Status::ChangeLogFull, 0, 0));
        }
        let key = write.targets.online.then_some(key);
        // A put or a delete is conditional if it is the online write of a revert.
        let based_on = write.kind.based_on().or((message.based_on != 0).then_some(WriteStamp(message.based_on)));
        if let (Some(based_on), Some(key)) = (based_on, &key)
            && self.control.write_timestamps.last(key) > based_on
            && !is_planted(Mutant::UpdatesBlindly)
        {
            return Ok(outcome(Status::Raced, 0, 0));
        }
        // Assigned even if a hard delete turns out to be stale. So a stamp belongs to one write, by which a cell that
        // is ahead during a replay knows the decision on that write, and no stamp depends on a row.
        let proposed = if is_planted(Mutant::ApplyReadsClock) { from_own_clock() } else { proposed };
        let mut stamp = self.control.last_stamp.next(proposed);
        if message.revert.is_some() {
            // It needs the stamp before its own for a reset.
            stamp = stamp.next(proposed);
        }
        self.control.last_stamp = stamp;
        let (write, message) = with_write_time(write, message, stamp).map_err(|detail| self.entry_error(detail))?;
        let (status, newer) = match key {
            Some(key) => {
                // Recorded whatever the outcome of the write, because it must not depend on the row.
                self.control.write_timestamps.record(&key, stamp);
                self.online(key, &write, stamp, message.revert)?
            }
            // The write only goes to the offline store.
            None => (Status::Superseded, None),
        };
        if status == Status::StaleHardDelete {
            return Ok(outcome(status, 0, 0).with_newer(newer));
        }
        self.control.recent.insert(write.idempotency, stamp, self.window);
        if write.targets.offline {
            self.control.views.capture(&write, &message, self.control.change_log.last_sequence() + 1, stamp, budget);
            self.control.change_log.append(stamp, event_of(message));
        }
        Ok(outcome(status, 0, stamp.0).with_newer(newer))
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
        write: &Write,
        stamp: WriteStamp,
        revert: Option<wire::OnlineRevert>,
    ) -> Result<(Status, Option<EventTime>), Error> {
        let stored = self.rows.get(&key)?;
        let old = stored.as_ref().map(|stored| StoredCell::decode(&key, stored)).transpose()?.unwrap_or_default();
        let version = Version { event_time: write.event_time, stamp };
        let is_ahead = old.changed_at() >= stamp;
        let new = match (write.kind, revert) {
            // The control state has decided that these are valid. A cell that is ahead already has their effect.
            (WriteKind::Expiry { .. }, _) | (_, Some(_)) if is_ahead => return Ok((Status::Applied, None)),
            (WriteKind::Expiry { .. }, _) if old.cell.live().is_none() => return Ok((Status::Applied, None)),
            (WriteKind::Expiry { .. }, _) => old.expire(stamp),
            (_, Some(revert)) => old.revert(stamp, reverted_to(write, revert)),
            (WriteKind::HardDelete, None) => match old.hard_delete(stamp, write.event_time) {
                HardDelete::Reset => old.delete(version),
                HardDelete::Done => return Ok((Status::Applied, None)),
                HardDelete::Stale => return Ok((Status::StaleHardDelete, newer_event_time(&old, write))),
                HardDelete::Unknown => return Err(Error::RowsAhead { index: self.index }),
            },
            _ if !old.cell.accepts(&version) && !is_planted(Mutant::ForgetsEventTime) => {
                return Ok((Status::Superseded, newer_event_time(&old, write)));
            }
            (WriteKind::Put | WriteKind::Update { .. }, None) => old.write(version, Some(write.row.clone())),
            (WriteKind::SoftDelete, None) => old.write(version, None),
        };
        // The event time of an expiry is no version of its record.
        let is_stored = matches!(write.kind, WriteKind::Expiry { .. }) || !new.cell.accepts(&version);
        check(Invariant::NothingSupersedesOnline, is_stored, || {
            format!("{version:?} supersedes what was stored for it at index {}", self.index)
        });
        let encoded = new.encode(&key);
        match stored {
            Some(stored) => self.control.rows.hash.replace(cell::digest(&stored), cell::digest(&encoded)),
            None => self.control.rows.hash.add(cell::digest(&encoded)),
        }
        self.rows.put(key, encoded);
        Ok((Status::Applied, None))
    }

    /// Removes cells. All earlier writes have earlier stamps than the outcome.
    fn erase(&mut self, erase: &wire::EraseRecords) -> Result<WriteOutcome, Error> {
        let stamp = self.control.last_stamp.next(WriteStamp(erase.stamp));
        self.control.last_stamp = stamp;
        self.control.rows.erased_at = self.index;
        self.control.deleted_groups.forget_identifier();
        for record in &erase.keys {
            let slot = Slot(u16::try_from(record.slot).unwrap_or_default());
            let key = cell::key(slot, FeatureGroupId(record.feature_group), &record.record);
            // An update that was merged before must not bring the values back.
            self.control.write_timestamps.record(&key, stamp);
            if let Some(stored) = self.rows.get(&key)? {
                self.control.rows.hash.remove(cell::verify(&key, &stored)?);
                self.rows.put(key, cell::tombstone(stamp));
            }
        }
        Ok(outcome(Status::Applied, 0, stamp.0))
    }

    /// Records the deleted groups, and removes the next cells of those that have some.
    fn free_deleted_groups(&mut self, free: &wire::FreeDeletedGroups) -> Result<(), Error> {
        let Control { deleted_groups, change_log, slots, last_stamp, rows: marker, views, .. } = &mut *self.control;
        for group in &free.feature_groups {
            views.close(*group);
            if deleted_groups.insert(*group) && change_log.last_trimmed(*group).is_some() {
                deleted_groups.freed_at = self.index;
            }
        }
        let cells = deleted_groups.take_cells(self.rows, slots, free.work_max as usize)?;
        if !cells.is_empty() {
            *last_stamp = last_stamp.next(WriteStamp(free.stamp));
            (marker.erased_at, deleted_groups.freed_at) = (self.index, self.index);
            deleted_groups.removed_cells += cells.len() as u64;
        }
        for (key, stored) in cells {
            marker.hash.remove(cell::verify(&key, &stored)?);
            // A copy, because a key from the engine may be part of a larger buffer.
            self.rows.put(Bytes::copy_from_slice(&key), cell::tombstone(*last_stamp));
        }
        Ok(())
    }

    fn trim(&mut self, sequence: u64) {
        let Control { deleted_groups, change_log, .. } = &mut *self.control;
        if change_log.trim(sequence).into_iter().any(|group| deleted_groups.contains(group)) {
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
    wire::Write { kind: kind.into(), based_on: 0, idempotency_key: Bytes::new(), content_hash: 0, ..write }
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
