//! Frozen: completes the updates, the puts that keep features and the reverts of cluster version 12 at the leader.
//!
//! The result is a write of the whole row, with the last stamp before the record was read. Apply accepts it only if the
//! record's cell has not changed after that stamp.

use bytes::Bytes;
use granary_proto::convert::{ordinals_from_wire, write_from_wire};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{GroupCells, WriteKind, WriteOutcome, WriteV12};
use granary_proto::v12::upgrade;
use granary_row::{Part, RowView, combine};
use granary_types::ttl::expires_at;
use granary_types::{EventTime, FeatureOrdinal, Write};

use crate::state_machine::apply::outcome;
use crate::state_machine::dedup::KnownId;
use crate::state_machine::group_cells::watermark_of;
use crate::state_machine::record::{Refusal, check_len};
use crate::storage::cell::{self, StoredCell};
use crate::v12::delete_watermark;
use crate::{Error, ShardStore};

impl ShardStore {
    /// Returns the write to propose for a write of an old router, or its outcome if it needs no entry. The replica must have
    /// applied all that was committed before the call.
    ///
    /// # Errors
    /// `Entry` for a malformed write; errors of reading the row, after which the store has failed.
    pub fn merge_v12(&self, old: &WriteV12) -> Result<Result<WriteV12, WriteOutcome>, Error> {
        let invalid = |error: granary_types::Error| Error::Entry { index: 0, detail: error.message };
        let write = upgrade(old).and_then(|write| write_from_wire(&write)).map_err(invalid)?;
        let kept = ordinals_from_wire(&old.kept_features).map_err(invalid)?;
        self.inner.check_usable()?;
        let (based_on, known, group) = {
            let control = self.inner.control.lock();
            (control.last_stamp, control.recent.look_up(write.idempotency), control.groups.get(write.group).copied())
        };
        let owned = self.owner_epoch(write.slot);
        match known {
            Some(KnownId::Retry(stamp)) => return Ok(Err(outcome(Status::Duplicate, 0, stamp.0))),
            Some(KnownId::Reused) => return Ok(Err(outcome(Status::WriteIdReused, 0, 0))),
            None if owned != Some(write.epoch) => {
                return Ok(Err(outcome(Status::WrongShard, owned.map_or(0, |epoch| epoch.0), 0)));
            }
            None => {}
        }
        let key = cell::key(write.slot, write.group, write.record.as_bytes());
        let read = self.inner.rows.get(&key).and_then(|it| it.map(|it| StoredCell::decode(&key, &it)).transpose());
        let stored = read.inspect_err(|error| self.inner.fail(error.clone()))?.unwrap_or_default();
        let merged = match old.revert {
            Some(revert) if stored.changed_at().0 != revert.changed_at => Err(Refusal(Status::Changed, None)),
            Some(_) => Ok(old.clone()),
            None if old.kind() == WriteKind::Update => update(old, &write, &kept, &stored),
            None => put(old, &write, &kept, &stored, group),
        };
        Ok(match merged {
            Ok(merged) => Ok(WriteV12 {
                // The stamp 0 would make the write unconditional.
                based_on: based_on.0.max(1),
                keeps_event_time: false,
                null_features: Vec::new(),
                now_nanos: 0,
                kept_features: Vec::new(),
                requires_kept_features: false,
                ..merged
            }),
            Err(Refusal(status, newer)) => Err(outcome(status, 0, 0).with_newer(newer)),
        })
    }
}

/// A row, and its event time and time to live.
type Present = (Bytes, (EventTime, Option<u64>));

/// The record at the router's time.
fn present(stored: &StoredCell, now_nanos: u64) -> Result<Option<Present>, Refusal> {
    let Some(values) = stored.values() else { return Ok(None) };
    // The newest patch has the key.
    let is_newest = |feature| values.patches.last().is_some_and(|patch| patch.features.contains(&feature));
    Ok(values.served(None, now_nanos.into(), is_newest)?.map(|row| (row, (values.event_time(), values.ttl_seconds()))))
}

fn update(old: &WriteV12, write: &Write, kept: &[FeatureOrdinal], stored: &StoredCell) -> Result<WriteV12, Refusal> {
    let (row, (newest, ttl_seconds)) = present(stored, old.now_nanos)?.ok_or(Refusal(Status::NoRecord, None))?;
    let event_time = if old.keeps_event_time { newest } else { write.event_time };
    if event_time < newest {
        return Err(Refusal(Status::OlderEventTime, Some(newest)));
    }
    let merged = granary_row::merge(&row, &write.row)?;
    let part: Part<'_> = (&merged, &|feature| !old.null_features.contains(&feature.0.into()));
    let row = combine(RowView::ttl_seconds_of(&write.row).or(ttl_seconds), [part])?;
    check_len(&row, kept)?;
    Ok(WriteV12 {
        event_seconds: event_time.seconds(),
        event_nanos: event_time.subsec_nanos(),
        row,
        merged_stamp: stored.newest_version().map(|version| version.stamp.0),
        ..old.clone()
    })
}

/// Completes a put with the values that the record has for the kept features.
fn put(
    old: &WriteV12,
    write: &Write,
    kept: &[FeatureOrdinal],
    stored: &StoredCell,
    group: Option<GroupCells>,
) -> Result<WriteV12, Refusal> {
    let present = present(stored, old.now_nanos)?;
    let known_from = match &present {
        Some((_, (newest, _))) => Some(*newest),
        None => ended_at(stored, RowView::ttl_seconds_of(&write.row))
            .max(group.and_then(|group| forgotten_until(&group, old.now_nanos))),
    };
    if write.stamped_feature.is_none() && Some(write.event_time) < known_from {
        return Err(Refusal(Status::KeptFeaturesUnknown, known_from));
    }
    let (row, source) = match present {
        Some((row, (_, ttl_seconds))) => {
            let parts: [Part<'_>; 2] = [(&row, &|it| kept.contains(&it)), (&write.row, &|it| !kept.contains(&it))];
            (combine(ttl_seconds, parts)?, stored.newest_version())
        }
        None if old.requires_kept_features => return Err(Refusal(Status::OtherFeaturesMissing, None)),
        None => (write.row.clone(), None),
    };
    check_len(&row, kept)?;
    Ok(WriteV12 { row, merged_stamp: Some(source.map_or(0, |version| version.stamp.0)), ..old.clone() })
}

/// The event time from which a record is deleted or has expired.
fn ended_at(stored: &StoredCell, default_ttl_seconds: Option<u64>) -> Option<EventTime> {
    let Some(time) = stored.newest_time() else { return stored.newest_delete_time() };
    match stored.values() {
        Some(values) => values.expires_at(),
        // The row is gone with its time to live, but it has expired before the stamp at which it was freed.
        None if stored.is_expired => {
            let freed_at = EventTime::from_nanos(stored.changed_at().0.into()).ok();
            default_ttl_seconds.map(|seconds| expires_at(time, seconds)).into_iter().chain(freed_at).min()
        }
        None => Some(time),
    }
}

/// The event time from which all forgotten records of a group are deleted or have expired. A hard delete for a time after
/// `now_nanos` does not count, because it prevents no write.
fn forgotten_until(group: &GroupCells, now_nanos: u64) -> Option<EventTime> {
    let freed = EventTime::from_nanos(group.forgotten_stamp.into()).ok().filter(|_| group.forgotten_stamp > 0)?;
    let deleted = EventTime::from_parts(group.forgotten_time + 1, 0).ok().into_iter().chain(delete_watermark(group));
    watermark_of(group).max(Some(freed)).max(deleted.filter(|time| time.nanos() <= i128::from(now_nanos)).max())
}
