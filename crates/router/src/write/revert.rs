//! The writes of a revert (`docs/internals/adr/0033-revert.md`).

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_catalog::PATCH_VERSION;
use granary_proto::convert::{patch_to_wire, write_to_wire};
use granary_proto::internal::write::{Kind, Restore, RevertMarker};
use granary_proto::internal::{self, OnlineRevert, RestoredPatch};
use granary_types::record::RawValue;
use granary_types::{
    Error, FeatureGroup, FeatureOrdinal, NamedFeatures, Needs, Patch, Targets, Ttl, Version, WriteId, WriteKind,
    WriteStamp,
};

use crate::Router;
use crate::write::encoded_record::EncodedRecord;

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
#[derive(Debug, Clone, PartialEq)]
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
        /// The stamps of the patches that the record loses.
        dropped_patches: Vec<WriteStamp>,
        /// The patches that it gets, each with values as in [`RevertWrite::values`].
        patches: Vec<(Patch, Vec<(String, RawValue)>)>,
    },
    /// Writes a patch, in place of an update whose other values are taken back.
    Patch {
        /// The features that it sets, in ascending order, with the key and the event time.
        features: Vec<FeatureOrdinal>,
        /// Whether it goes to the online store too.
        is_online: bool,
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
        let mut record =
            EncodedRecord { kind, ..EncodedRecord::from_named(&group, values, ttl_seconds.map(Ttl::at_least))? };
        let version = match kind {
            WriteKind::SoftDelete => internal::WriteKind::SoftDelete,
            WriteKind::HardDelete => internal::WriteKind::HardDelete,
            _ => internal::WriteKind::Put,
        };
        let restore = |revert| Restore { revert: Some(revert), version: version.into(), ..Restore::default() };
        let (online, offline, special) = match target {
            RevertTarget::History { reverted } => {
                let marker = RevertMarker { reverted_stamp: reverted.0, is_deleted: kind != WriteKind::Put };
                (false, true, Some(Kind::RevertMarker(marker)))
            }
            RevertTarget::Online { changed_at, origin, hard_delete, dropped_patches, patches } => {
                let encode = |(patch, values)| {
                    let row = EncodedRecord::from_named(&group, values, None)?.row;
                    Ok(RestoredPatch { patch: Some(patch_to_wire(&patch)), row })
                };
                let restore = Restore {
                    dropped_patches: dropped_patches.iter().map(|stamp| stamp.0).collect(),
                    patches: patches.into_iter().map(encode).collect::<Result<_, Error>>()?,
                    ..restore(OnlineRevert { origin: origin.0, ..online_revert(changed_at, hard_delete) })
                };
                (true, true, Some(Kind::Restore(Box::new(restore))))
            }
            RevertTarget::DropDelete { changed_at, dropped, hard_delete } => {
                let revert = OnlineRevert { dropped_delete_stamp: dropped.0, ..online_revert(changed_at, hard_delete) };
                (true, false, Some(Kind::Restore(Box::new(restore(revert)))))
            }
            RevertTarget::Patch { features, is_online } => {
                self.context.view().membership().check_version(PATCH_VERSION, "reverts of events with updates")?;
                record.kind = WriteKind::Patch(Needs::Nothing);
                record.named = Some(Box::new(NamedFeatures { ordinals: features, ..NamedFeatures::default() }));
                (is_online, true, None)
            }
        };
        let write = self.complete_unchecked(&group, record, Targets { online, offline }, Some(write_id));
        let message = write_to_wire(&write);
        let message = internal::Write { kind: special.or(message.kind), ..message };
        self.write(write.slot, message, self.context.deadline(None)).await?;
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
