//! Applies committed entries to the state. The result is a pure function of state and entry.

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::convert;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{self as wire, ShardReply, WriteOutcome, shard_command};
use granary_types::invariants::{Invariant, check};
use granary_types::{Epoch, FeatureGroupId, Slot, WriteStamp};

use crate::Error;
use crate::state_machine::apply_views::ApplyViews;
use crate::state_machine::control::Control;
use crate::state_machine::dedup::DedupWindow;
use crate::storage::LOOKUP_BATCH_KEYS;
use crate::storage::cell::{self, StoredCell};
use crate::storage::rows::Rows;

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
            Some(Command::WriteV12(batch)) => reply.outcomes = self.batch(batch.into())?,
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

    pub(super) fn entry_error(&self, detail: impl Into<String>) -> Error {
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

/// The key of the write's cell. Meaningless if the slot is invalid; such a write is refused as malformed.
fn key_of(write: &wire::Write) -> Bytes {
    let slot = u16::try_from(write.slot).unwrap_or_default();
    cell::key(Slot(slot), FeatureGroupId(write.feature_group), &write.record)
}

/// The write's idempotency key. Meaningless if the bytes are invalid; such a write is refused as malformed.
fn id_of(write: &wire::Write) -> u128 {
    convert::idempotency_from_wire(write).map_or(0, |idempotency| idempotency.key)
}

pub(crate) fn outcome(status: Status, epoch: u64, stamp: u64) -> WriteOutcome {
    WriteOutcome { status: status.into(), epoch, stamp, ..WriteOutcome::default() }
}
