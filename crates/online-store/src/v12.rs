//! Frozen: the conditions under which apply accepts a write of cluster version 12, and the watermarks that these need. Such
//! writes are in stored Raft logs and in backups, and an old replica must get the same state from the same entries.

use granary_proto::internal::write::Kind;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{GroupCells, HistoryCheck, Write, WriteKind, WriteV12};
use granary_proto::v12::upgrade;
use granary_types::{ApiError, EventTime, Version, WriteStamp};

use crate::storage::cell::{self, StoredCell};

/// The write with the effect of `message`, and the old write inside of that message, if any.
pub(crate) fn split(message: Write) -> Result<(Write, Option<Box<WriteV12>>), ApiError> {
    match message.kind {
        Some(Kind::V12(old)) => Ok((upgrade(&old)?, Some(old))),
        _ => Ok((message, None)),
    }
}

/// Why a write is refused that a leader has based on the record's cell.
pub(crate) fn failed(
    (group, last_removal): (Option<&GroupCells>, WriteStamp),
    write: &WriteV12,
    stored: Option<&[u8]>,
    decoded: Option<&StoredCell>,
) -> Option<Status> {
    if !write.online {
        return None;
    }
    let is_conditional = write.based_on != 0 || matches!(write.kind(), WriteKind::Update | WriteKind::Expiry);
    if is_conditional && stored.map_or(last_removal, cell::changed_at) > WriteStamp(write.based_on) {
        return Some(Status::Raced);
    }
    let check = write.history_check?;
    history_may_differ(group, &decoded.cloned().unwrap_or_default(), check).then_some(Status::HistoryMayDiffer)
}

/// Whether the newest event of a record in the history may be another event than that of the record's cell.
fn history_may_differ(group: Option<&GroupCells>, stored: &StoredCell, check: HistoryCheck) -> bool {
    let is_accepted = |stamp: WriteStamp| stamp.micros() <= check.accepted_until_us;
    let version = stored.cell.latest.as_ref().map(|latest| latest.version);
    let deleted_at = stored.newest_delete_time();
    let event_time = version.map(|version| version.event_time).or(deleted_at);
    let changed_at = version.map(|version| version.stamp).max(stored.cell.reset).unwrap_or_default();
    // After a hard delete, the online store takes an event that is older than those of the history.
    let may_be_hidden =
        deleted_at > event_time || stored.forgotten_delete_time.is_some() && stored.cell.live().is_some();
    if (stored.is_online_only || may_be_hidden) && !is_accepted(changed_at) {
        return true;
    }
    let group = group.filter(|group| !is_accepted(WriteStamp(group.one_store_stamp)));
    let newest_us = group.and_then(|group| group.one_store_event_us).max(check.newest_offline_only_us);
    // An online-only event hides nothing in the history, however new the event is.
    newest_us.is_some() && (stored.is_online_only || newest_us >= event_time.map(EventTime::micros))
}

/// What a write starts from if its record has no cell. The record may have had any of the forgotten hard deletes.
pub(crate) fn empty_cell(group: Option<&GroupCells>) -> StoredCell {
    StoredCell { forgotten_delete_time: group.and_then(delete_watermark), ..StoredCell::default() }
}

/// Records an accepted write. The marker of a revert adds no value to the history.
pub(crate) fn note_write<'a>(group: impl FnOnce() -> &'a mut GroupCells, write: &WriteV12, version: Version) {
    if !write.online && write.reverted_stamp.is_none() {
        add_one_store_write(group(), version);
    }
}

/// Records a dead cell that is forgotten.
pub(crate) fn note_forgotten(group: &mut GroupCells, dead: &StoredCell) {
    raise_delete_watermark(group, dead.newest_delete_time().max(dead.forgotten_delete_time));
    if dead.is_online_only {
        let version = dead.cell.latest.as_ref().map(|latest| latest.version);
        let event_time = version.map(|version| version.event_time).max(dead.newest_delete_time());
        let stamp = version.map(|version| version.stamp).max(dead.cell.reset).unwrap_or_default();
        add_one_store_write(group, Version { event_time: event_time.unwrap_or(EventTime::MIN), stamp });
    }
}

/// Takes the watermarks of a shard whose cells a restore has brought.
pub(crate) fn inherit(group: &mut GroupCells, old: &GroupCells) {
    raise_delete_watermark(group, delete_watermark(old));
    group.one_store_event_us = group.one_store_event_us.max(old.one_store_event_us);
    group.one_store_stamp = group.one_store_stamp.max(old.one_store_stamp);
}

fn add_one_store_write(group: &mut GroupCells, write: Version) {
    group.one_store_event_us = group.one_store_event_us.max(Some(write.event_time.micros()));
    group.one_store_stamp = group.one_store_stamp.max(write.stamp.0);
}

pub(crate) fn delete_watermark(group: &GroupCells) -> Option<EventTime> {
    EventTime::from_parts(group.delete_watermark?, group.delete_watermark_nanos).ok()
}

fn raise_delete_watermark(group: &mut GroupCells, time: Option<EventTime>) {
    if let Some(time) = delete_watermark(group).max(time) {
        (group.delete_watermark, group.delete_watermark_nanos) = (Some(time.seconds()), time.subsec_nanos());
    }
}
