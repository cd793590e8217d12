//! Merges an update into its record at the leader, before it is proposed (`docs/internals/adr/0011-update-record.md`).
//!
//! The result is a write of the whole merged row, with the last stamp before the record was read. Apply accepts it only
//! if the record's cell has not changed after that stamp. The online write of a revert is checked against its record in
//! the same way (`docs/internals/adr/0033-revert.md`).
//! A put that keeps protected features is merged too (`docs/internals/adr/0055-protected-features.md`).

use std::sync::atomic::Ordering;

use bytes::Bytes;
use granary_proto::convert::write_from_wire;
use granary_proto::internal as wire;
use granary_proto::internal::WriteOutcome;
use granary_proto::internal::write_outcome::Status;
use granary_row::RowView;
use granary_types::record::{RECORD_LEN_MAX, WRITABLE_PART_LEN_MAX};
use granary_types::ttl::expires_at;
use granary_types::{EventTime, KeptFeatures, Version, WriteKind, WriteStamp};

use crate::inner::Inner;
use crate::state_machine::dedup::KnownId;
use crate::storage::cell::{self, StoredCell};
use crate::ttl::has_passed;
use crate::{Error, ShardStore};

/// The result of merging an update.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most results are writes, and none is stored")]
pub enum MergeResult {
    /// The merged write, which must be proposed.
    Write(wire::Write),
    /// The outcome, without an entry: the update is a retry of an applied one, or the current state refuses it. A
    /// refusal is valid only if that state is not older than the call.
    Settled(WriteOutcome),
}

impl ShardStore {
    /// Merges `update`, as a router sent it, into the record's current row on this replica. Reads one cell.
    ///
    /// # Errors
    /// `Entry` for a malformed write; errors of reading the row, after which the store has failed.
    pub fn merge_update(&self, update: &wire::Write) -> Result<MergeResult, Error> {
        let write =
            write_from_wire(update.clone()).map_err(|error| Error::Entry { index: 0, detail: error.to_string() })?;
        loop {
            let replaced = self.inner.replaced.load(Ordering::SeqCst);
            let merged = self.inner.merge_update(update, &write);
            // As in a read, a result is invalid if all rows were replaced in the meantime.
            if self.inner.replaced.load(Ordering::SeqCst) == replaced {
                return merged;
            }
        }
    }
}

impl Inner {
    fn merge_update(&self, update: &wire::Write, write: &granary_types::Write) -> Result<MergeResult, Error> {
        self.check_usable()?;
        let (based_on, known) = {
            let control = self.control.lock();
            (control.last_stamp, control.recent.look_up(write.idempotency))
        };
        match known {
            Some(KnownId::Retry(stamp)) => return Ok(settled(Status::Duplicate, 0, stamp.0)),
            Some(KnownId::Reused) => return Ok(settled(Status::WriteIdReused, 0, 0)),
            None => {}
        }
        // Not from the control state, which is still the old one while all rows are replaced (see `ShardStore::read`).
        let owned = self.slots.read().epoch_of(write.slot);
        if owned != Some(write.epoch) {
            return Ok(settled(Status::WrongShard, owned.map_or(0, |epoch| epoch.0), 0));
        }
        let key = cell::key(write.slot, write.group, write.record.as_bytes());
        if let Some(revert) = update.revert {
            let stored = self.rows.get(&key).inspect_err(|error| self.fail(error.clone()))?;
            if stored.map(|stored| cell::changed_at(&stored)).unwrap_or_default() != WriteStamp(revert.changed_at) {
                return Ok(settled(Status::Changed, 0, 0));
            }
            return Ok(MergeResult::Write(wire::Write { based_on: based_on.0, ..update.clone() }));
        }
        if let (WriteKind::Put, Some(kept)) = (write.kind, &write.kept) {
            // A shard that has had no write has the stamp 0, which would make the put unconditional.
            let put = wire::Write { based_on: based_on.0.max(1), ..update.clone() };
            return self.merge_put(put, write, kept, &key).inspect_err(|error| self.fail(error.clone()));
        }
        // Read after the stamp, so the row is at least as new.
        let live = self.live(&key).inspect_err(|error| self.fail(error.clone()))?;
        let Some((version, row)) = live else { return Ok(settled(Status::NoRecord, 0, 0)) };
        let merged = match merge(update, write, version, &row) {
            Ok(Ok(merged)) => merged,
            Ok(Err(refused)) => {
                let newer = (refused == Status::OlderEventTime).then_some(version.event_time);
                let outcome = WriteOutcome { status: refused.into(), ..WriteOutcome::default() };
                return Ok(MergeResult::Settled(outcome.with_newer(newer)));
            }
            Err(error) => {
                // The cell is intact, so every replica has this row, and stopping them all would not help.
                tracing::error!(%error, ?key, "stored row or update cannot be merged");
                return Ok(settled(Status::RowUnreadable, 0, 0));
            }
        };
        let event_time = if update.keeps_event_time { version.event_time } else { write.event_time };
        Ok(MergeResult::Write(wire::Write {
            kind: wire::WriteKind::Update.into(),
            event_seconds: event_time.seconds(),
            event_nanos: event_time.subsec_nanos(),
            row: merged,
            based_on: based_on.0,
            merged_stamp: Some(version.stamp.0),
            ..without_merge_options(update.clone())
        }))
    }

    /// Completes a put with the values that the record has for the kept features.
    fn merge_put(
        &self,
        put: wire::Write,
        write: &granary_types::Write,
        kept: &KeptFeatures,
        key: &Bytes,
    ) -> Result<MergeResult, Error> {
        let stored =
            self.rows.get(key)?.map(|stored| StoredCell::decode(key, &stored)).transpose()?.unwrap_or_default();
        let (known_from, live) = present_state(&stored, RowView::ttl_seconds_of(&write.row), put.now_nanos);
        let known_from = match live {
            Some(_) => known_from,
            None => known_from.max(self.control.lock().groups.forgotten_until(write.group, put.now_nanos)),
        };
        if write.stamped_feature.is_none() && Some(write.event_time) < known_from {
            let outcome = WriteOutcome { status: Status::KeptFeaturesUnknown.into(), ..WriteOutcome::default() };
            return Ok(MergeResult::Settled(outcome.with_newer(known_from)));
        }
        let merged = match live {
            Some((_, row)) => granary_row::keep(row, &kept.ordinals, &write.row),
            None if kept.are_required => return Ok(settled(Status::KeptFeaturesMissing, 0, 0)),
            None => Ok(write.row.clone()),
        };
        // With 0, a revert looks in the history for the event that has ended the record. The cell may be forgotten.
        let merged_stamp = Some(live.map_or(0, |(stamp, _)| stamp.0));
        Ok(match merged.and_then(|row| check_len(row, Some(kept))) {
            Ok(Ok(row)) => MergeResult::Write(wire::Write { row, merged_stamp, ..without_merge_options(put) }),
            Ok(Err(refused)) => settled(refused, 0, 0),
            Err(error) => {
                tracing::error!(%error, group = write.group.0, "stored row or put cannot be merged");
                settled(Status::RowUnreadable, 0, 0)
            }
        })
    }

    /// The version and row of a record that exists, whether or not it has expired. The version has the stamp of the
    /// event in the history, also if a revert has restored the version later.
    pub(crate) fn live(&self, key: &Bytes) -> Result<Option<(Version, Bytes)>, Error> {
        let Some(stored) = self.rows.get(key)? else { return Ok(None) };
        let StoredCell { cell, origin, .. } = StoredCell::decode(key, &stored)?;
        let of_event = |version: Version| Version { stamp: origin.unwrap_or(version.stamp), ..version };
        Ok(cell.latest.and_then(|latest| Some((of_event(latest.version), latest.value?))))
    }
}

/// Returns the merged row, or the status with which the update is refused.
fn merge(
    update: &wire::Write,
    write: &granary_types::Write,
    version: Version,
    row: &Bytes,
) -> Result<Result<Bytes, Status>, granary_row::Error> {
    debug_assert!(matches!(write.kind, WriteKind::Update { .. }), "only updates are merged");
    if has_expired(version.event_time, RowView::open(row)?.ttl_seconds(), update.now_nanos) {
        return Ok(Err(Status::NoRecord));
    }
    if !update.keeps_event_time && write.event_time < version.event_time {
        return Ok(Err(Status::OlderEventTime));
    }
    let mut merged = granary_row::merge(row, &write.row)?;
    if !update.null_features.is_empty() {
        let all = RowView::open(&merged)?.values().map(|(ordinal, _)| ordinal).collect::<Vec<_>>();
        let kept: Vec<_> =
            all.into_iter().filter(|ordinal| !update.null_features.contains(&ordinal.0.into())).collect();
        merged = granary_row::project(&merged, &kept)?;
    }
    check_len(merged, write.kept.as_deref())
}

/// Returns a merged row, or the status that says which limit the row exceeds.
fn check_len(merged: Bytes, kept: Option<&KeptFeatures>) -> Result<Result<Bytes, Status>, granary_row::Error> {
    let row = RowView::open(&merged)?;
    if let Some(kept) = kept {
        let writable = row.values().filter(|(ordinal, _)| kept.ordinals.binary_search(ordinal).is_err());
        if writable.map(|(_, value)| value.counted_len()).sum::<usize>() > WRITABLE_PART_LEN_MAX {
            return Ok(Err(Status::WritablePartTooLong));
        }
    }
    Ok(if row.counted_len() > RECORD_LEN_MAX { Err(Status::RecordTooLong) } else { Ok(merged) })
}

/// The event time from which a record has been as it is now; and if it exists, the stamp of its event and its row.
fn present_state(
    stored: &StoredCell,
    default_ttl_seconds: Option<u64>,
    now_nanos: u64,
) -> (Option<EventTime>, Option<(WriteStamp, &Bytes)>) {
    let Some(latest) = &stored.cell.latest else { return (stored.newest_delete_time(), None) };
    let Version { event_time, stamp } = latest.version;
    let expiry = |ttl_seconds: Option<u64>| ttl_seconds.map(|seconds| expires_at(event_time, seconds));
    match &latest.value {
        Some(row) => match expiry(RowView::ttl_seconds_of(row)).filter(|expiry| has_passed(*expiry, now_nanos)) {
            None => (Some(event_time), Some((stored.origin.unwrap_or(stamp), row))),
            expiry => (expiry, None),
        },
        // The row is gone with its time to live, but it has expired before the stamp at which it was freed.
        None if stored.is_expired => {
            let freed_at = EventTime::from_nanos(stamp.0.into()).ok();
            (expiry(default_ttl_seconds).into_iter().chain(freed_at).min(), None)
        }
        None => (Some(event_time), None),
    }
}

/// Clears the fields that only the merge reads.
fn without_merge_options(write: wire::Write) -> wire::Write {
    wire::Write {
        keeps_event_time: false,
        null_features: Vec::new(),
        now_nanos: 0,
        kept_features: Vec::new(),
        requires_kept_features: false,
        ..write
    }
}

/// Whether a record has expired at `now_nanos` since the Unix epoch.
pub(crate) fn has_expired(event_time: EventTime, ttl_seconds: Option<u64>, now_nanos: u64) -> bool {
    ttl_seconds.is_some_and(|seconds| has_passed(expires_at(event_time, seconds), now_nanos))
}

fn settled(status: Status, epoch: u64, stamp: u64) -> MergeResult {
    MergeResult::Settled(WriteOutcome { status: status.into(), epoch, stamp, ..WriteOutcome::default() })
}
