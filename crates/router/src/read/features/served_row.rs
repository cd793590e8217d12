//! Which values of a stored record a read of features returns.

use bytes::Bytes;
use granary_proto::internal::RowResult;
use granary_proto::internal::row_result::Status;
use granary_row::PatchedRow;
use granary_types::{Error, EventTime, FeatureGroup};

/// The result of reading an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntityStatus {
    /// The entity has a record.
    Found,
    /// The entity has no record, or a deleted one.
    NotFound,
    /// The record has expired, or is older than the look-back.
    Expired,
    /// The entity could not be read.
    Failed,
}

/// The time for which a read asks.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReadTime {
    /// The router's clock, in nanoseconds since the Unix epoch.
    Now(u64),
    At(EventTime),
}

/// The status and the event time of a record, and the row with its values at that time.
///
/// # Errors
/// `Invalid` if the online store no longer has these values.
pub(super) fn served_row(
    found: &RowResult,
    group: &FeatureGroup,
    look_back_seconds: Option<u64>,
    time: ReadTime,
) -> Result<(EntityStatus, Option<EventTime>, Option<Bytes>), Error> {
    let nanos = match time {
        ReadTime::Now(nanos) => nanos.into(),
        ReadTime::At(at) => check_unchanged_since(found, at).map(|()| at.nanos())?,
    };
    if found.status() != Status::Found && !found.expired {
        return Ok((EntityStatus::NotFound, None, None));
    }
    let (put_time, patches) = found.events()?;
    let values = PatchedRow { put_time, patches: &patches, row: &found.row };
    let row = if found.expired {
        None
    } else {
        values.served(look_back_seconds, nanos, |it| group.is_key_or_event_time(it))?
    };
    Ok((if row.is_some() { EntityStatus::Found } else { EntityStatus::Expired }, Some(values.event_time()), row))
}

fn check_unchanged_since(found: &RowResult, at: EventTime) -> Result<(), Error> {
    let put = (found.stamp > 0).then_some((found.event_seconds, found.event_nanos));
    let patches = found.patches.iter().map(|patch| (patch.event_seconds, patch.event_nanos));
    let deletes = found.hard_deletes.iter().map(|delete| (delete.event_seconds, delete.event_nanos));
    let newest = patches.chain(deletes).chain(put).max();
    let is_freed_since = found.expired && i128::from(found.stamp.max(found.patched_at)) > at.nanos();
    if is_freed_since || newest > Some((at.seconds(), at.subsec_nanos())) {
        return Err(Error::invalid(format!(
            "the record has changed after {at}, and the online store has only its latest values: use a training set"
        )));
    }
    if i128::from(found.forgotten_until) > at.nanos() {
        return Err(Error::invalid(format!(
            "the record may have ended after {at}, and the online store has forgotten such records: use a training set"
        )));
    }
    Ok(())
}
