//! Which values of a stored record a read of features returns.

use bytes::Bytes;
use granary_proto::internal::RowResult;
use granary_proto::internal::RowStatus as Status;
use granary_row::PatchedRow;
use granary_types::{Error, EventTime, FeatureGroup, FeatureOrdinal, Patch};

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

/// A record as a read finds it.
#[derive(Default)]
pub(super) struct ServedRow {
    /// `None` without a record.
    pub(super) event_time: Option<EventTime>,
    /// `None` also if all values have expired.
    pub(super) row: Option<Bytes>,
    pub(super) patched: Option<Box<PatchedRecord>>,
}

impl ServedRow {
    pub(super) fn status(&self) -> EntityStatus {
        match (&self.row, self.event_time) {
            (Some(_), _) => EntityStatus::Found,
            (None, Some(_)) => EntityStatus::Expired,
            (None, None) => EntityStatus::NotFound,
        }
    }
}

/// The events of a record whose features have their own times.
#[derive(Debug, Clone, PartialEq)]
pub struct PatchedRecord {
    put_time: Option<EventTime>,
    patches: Vec<Patch>,
    row: Bytes,
    look_back_seconds: Option<u64>,
    read_nanos: i128,
}

impl PatchedRecord {
    /// The event time of the event that sets a feature, and whether the read has returned its value.
    pub fn setter(&self, feature: FeatureOrdinal) -> Option<(EventTime, bool)> {
        let values = PatchedRow { put_time: self.put_time, patches: &self.patches, row: &self.row };
        values.setter(feature, self.look_back_seconds, self.read_nanos)
    }
}

/// A record with its values at that time.
///
/// # Errors
/// `Invalid` if the online store no longer has these values.
pub(super) fn served_row(
    found: &RowResult,
    group: &FeatureGroup,
    look_back_seconds: Option<u64>,
    time: ReadTime,
) -> Result<ServedRow, Error> {
    let nanos = match time {
        ReadTime::Now(nanos) => nanos.into(),
        ReadTime::At(at) => check_unchanged_since(found, at).map(|()| at.nanos())?,
    };
    let is_expired = found.details().expired;
    if found.status() != Status::Found && !is_expired {
        return Ok(ServedRow::default());
    }
    let (put_time, patches) = found.events()?;
    let values = PatchedRow { put_time, patches: &patches, row: &found.row };
    let row =
        if is_expired { None } else { values.served(look_back_seconds, nanos, |it| group.is_key_or_event_time(it))? };
    let event_time = Some(values.event_time());
    let patched = (!patches.is_empty()).then(|| {
        Box::new(PatchedRecord { put_time, patches, row: found.row.clone(), look_back_seconds, read_nanos: nanos })
    });
    Ok(ServedRow { event_time, row, patched })
}

fn check_unchanged_since(found: &RowResult, at: EventTime) -> Result<(), Error> {
    let details = found.details();
    let put = (found.stamp > 0).then_some((found.event_seconds, found.event_nanos));
    let patches = details.patches.iter().map(|patch| (patch.event_seconds, patch.event_nanos));
    let deletes = details.hard_deletes.iter().map(|delete| (delete.event_seconds, delete.event_nanos));
    let newest = patches.chain(deletes).chain(put).max();
    let is_freed_since = details.expired && i128::from(found.stamp.max(details.patched_at)) > at.nanos();
    if is_freed_since || newest > Some((at.seconds(), at.subsec_nanos())) {
        return Err(Error::invalid(format!(
            "the record has changed after {at}, and the online store has only its latest values: use a training set"
        )));
    }
    if i128::from(details.forgotten_until) > at.nanos() {
        return Err(Error::invalid(format!(
            "the record may have ended after {at}, and the online store has forgotten such records: use a training set"
        )));
    }
    Ok(())
}
