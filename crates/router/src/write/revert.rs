//! The reads and writes of a revert (`docs/internals/adr/0033-revert.md`).

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_proto::convert::write_to_wire;
use granary_proto::internal::{OnlineRevert, Projection, RowResult, row_result};
use granary_row::RowView;
use granary_types::record::RawValue;
use granary_types::{Error, EventTime, FeatureGroup, Targets, Ttl, Version, WriteId, WriteKind, WriteStamp};

use crate::read::record::expiry_of;
use crate::read::{BatchRead, GroupProjection, RequestedKey};
use crate::write::encoded_record::EncodedRecord;
use crate::{Consistency, Router, WriteClass};

/// A write of a revert.
#[derive(Debug, Clone, PartialEq)]
pub struct RevertWrite {
    /// The feature group, which has an offline store.
    pub group: Arc<FeatureGroup>,
    /// A put or a soft delete. For the online store also a hard delete, which leaves the record without a version.
    pub kind: WriteKind,
    /// Feature names and their values, with the identifier and the event time. A delete has only those two.
    pub values: Vec<(String, RawValue)>,
    /// The time to live of a put, from its event time on.
    pub ttl_seconds: Option<u64>,
    /// The store to write to.
    pub target: RevertTarget,
    /// The same on every retry.
    pub write_id: WriteId,
}

/// What a write of a revert does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevertTarget {
    /// Adds a marker to the history.
    History {
        /// The stamp of the record's events that the marker takes back.
        reverted: WriteStamp,
    },
    /// Replaces the online version, also by an older one, and adds the marker of this restore to the history.
    Online {
        /// [`OnlineState::changed_at`], which must still hold.
        changed_at: WriteStamp,
        /// The stamp of the event whose version the record gets.
        origin: WriteStamp,
        /// The record's newest hard delete that stays.
        hard_delete: Option<Version>,
    },
    /// Removes a hard delete from the online record, which keeps its version. Adds nothing to the history.
    DropDelete {
        /// [`OnlineState::changed_at`], which must still hold.
        changed_at: WriteStamp,
        /// The stamp of the hard delete to remove.
        dropped: WriteStamp,
        /// The record's newest hard delete that stays.
        hard_delete: Option<Version>,
    },
}

/// Where the online value of a record has come from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnlineState {
    /// The version of the put or soft delete that the record has, even if it has expired.
    pub version: Option<Version>,
    /// Whether reads return the record: it is neither deleted nor has expired.
    pub is_served: bool,
    /// The last hard delete that the record remembers.
    pub hard_delete: Option<Version>,
    /// The hard deletes before the last one, which still count because they have newer event times.
    pub earlier_deletes: Vec<Version>,
    /// The stamp of the hard delete with the newest event time, which outranks the older rows of merges.
    pub newest_delete_stamp: Option<WriteStamp>,
    /// When a revert has last changed the record, unless there was a hard delete since.
    pub reverted_at: Option<WriteStamp>,
    /// The stamp of the last change; zero if the online store has never had the record.
    pub changed_at: WriteStamp,
}

impl OnlineState {
    /// All hard deletes that the record remembers. Any of them may have gone to the online store alone.
    pub fn hard_deletes(&self) -> impl Iterator<Item = Version> {
        self.earlier_deletes.iter().copied().chain(self.hard_delete)
    }

    fn of(read: &RowResult, now_us: i64) -> Result<Self, Error> {
        let event_time = EventTime::from_parts(read.event_seconds, read.event_nanos)?;
        let stamp = WriteStamp(read.origin.unwrap_or(read.stamp));
        let reset = WriteStamp(read.reset);
        let mut deletes = Vec::new();
        for delete in &read.hard_deletes {
            let event_time = EventTime::from_parts(delete.event_seconds, delete.event_nanos)?;
            deletes.push(Version { event_time, stamp: WriteStamp(delete.stamp) });
        }
        let is_served = read.status() == row_result::Status::Found
            && expiry_of(&RowView::open(&read.row)?, event_time).is_none_or(|expiry| expiry.micros() >= now_us);
        Ok(Self {
            version: (read.stamp > 0).then_some(Version { event_time, stamp }),
            is_served,
            hard_delete: deletes.pop(),
            earlier_deletes: deletes,
            newest_delete_stamp: read.hard_deletes.first().map(|delete| WriteStamp(delete.stamp)),
            reverted_at: read.reverted.then_some(reset),
            changed_at: WriteStamp(read.stamp.max(read.reset)),
        })
    }
}

impl Router {
    /// Reads where the online values of records have come from, in the order of `identifiers`. Linearizable.
    ///
    /// # Errors
    /// `Forbidden` without the permission to read the group's history; `Overloaded`; `Unavailable`.
    pub async fn online_states(
        &self,
        group: &Arc<FeatureGroup>,
        identifiers: &[String],
    ) -> Result<Vec<OnlineState>, Error> {
        self.caller.authorize(Action::ReadHistory, Resource::Group(group))?;
        let _permit = self.context.admit_keys(identifiers.len())?;
        let mut batch = BatchRead::new(self, Consistency::Linearizable);
        let projection = Some(Arc::new(Projection { ordinals: vec![group.record_identifier.0.into()] }));
        batch.add_entry(Some(GroupProjection { group: Arc::clone(group), projection, named: None }));
        for (index, key) in RequestedKey::all(identifiers, Some(group)).enumerate() {
            batch.add(0, index, key);
        }
        batch.run(self, None).await?;
        let now_us = self.context.runtime.now_micros();
        batch.results().map(|(.., read)| OnlineState::of(&read?, now_us)).collect()
    }

    /// Makes a write of a revert. Expectations do not apply to it. Quotas are charged, but refuse nothing.
    ///
    /// # Errors
    /// As [`Router::put`]; `Conflict` if the online record was changed.
    pub async fn write_revert(&self, write: RevertWrite) -> Result<(), Error> {
        let RevertWrite { group, kind, values, ttl_seconds, target, write_id } = write;
        let _permit = self.context.admit(1)?;
        let action = if kind == WriteKind::Put { Action::PutRecord } else { Action::DeleteRecord };
        self.caller.authorize(action, Resource::Group(&group))?;
        let record =
            EncodedRecord { kind, ..EncodedRecord::from_named(&group, values, ttl_seconds.map(Ttl::at_least))? };
        let targets = Targets {
            online: !matches!(target, RevertTarget::History { .. }),
            offline: !matches!(target, RevertTarget::DropDelete { .. }),
        };
        let write = self.complete_unchecked(&group, record, targets, Some(write_id));
        let mut message = write_to_wire(&write);
        match target {
            RevertTarget::History { reverted } => message.reverted_stamp = Some(reverted.0),
            RevertTarget::Online { changed_at, origin, hard_delete } => {
                message.revert = Some(OnlineRevert { origin: origin.0, ..online_revert(changed_at, hard_delete) });
            }
            RevertTarget::DropDelete { changed_at, dropped, hard_delete } => {
                message.revert =
                    Some(OnlineRevert { dropped_delete_stamp: dropped.0, ..online_revert(changed_at, hard_delete) });
            }
        }
        let class = if targets.online { WriteClass::Updates } else { WriteClass::Plain };
        self.write(class, write.slot, message, self.context.deadline(None)).await?;
        self.charge_paced_write(&write, self.context.runtime.instant());
        Ok(())
    }
}

fn online_revert(changed_at: WriteStamp, hard_delete: Option<Version>) -> OnlineRevert {
    OnlineRevert {
        changed_at: changed_at.0,
        delete_seconds: hard_delete.map_or(0, |delete| delete.event_time.seconds()),
        delete_nanos: hard_delete.map_or(0, |delete| delete.event_time.subsec_nanos()),
        delete_stamp: hard_delete.map_or(0, |delete| delete.stamp.0),
        ..OnlineRevert::default()
    }
}
