//! The writes of a revert (`docs/internals/adr/0033-revert.md`).

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_proto::convert::write_to_wire;
use granary_proto::internal::OnlineRevert;
use granary_types::record::RawValue;
use granary_types::{Error, FeatureGroup, Targets, Ttl, Version, WriteId, WriteKind, WriteStamp};

use crate::write::encoded_record::EncodedRecord;
use crate::{Router, WriteClass};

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
        /// [`crate::OnlineState::changed_at`], which must still hold.
        changed_at: WriteStamp,
        /// The stamp of the event whose version the record gets.
        origin: WriteStamp,
        /// The record's newest hard delete that stays.
        hard_delete: Option<Version>,
    },
    /// Removes a hard delete from the online record, which keeps its version. Adds nothing to the history.
    DropDelete {
        /// [`crate::OnlineState::changed_at`], which must still hold.
        changed_at: WriteStamp,
        /// The stamp of the hard delete to remove.
        dropped: WriteStamp,
        /// The record's newest hard delete that stays.
        hard_delete: Option<Version>,
    },
}

impl Router {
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
