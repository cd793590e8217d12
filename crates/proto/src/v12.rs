//! Frozen: converts between a [`Write`] and the form that cluster version 12 has.
//!
//! On its way from a router to apply, an old write travels inside a new one, which has copies of the common fields.

use granary_types::Error;

use crate::internal::shard_command::Command;
use crate::internal::write::{Delete, Expiry, Kind, Patch, Put, Restore, RevertMarker, Update};
use crate::internal::{ShardWriteRequest, Write, WriteBatch, WriteBatchV12, WriteKind, WriteV12};

/// The cluster version whose nodes know only the old form.
pub const VERSION: u32 = 12;

fn with_kind(old: &WriteV12, kind: Kind) -> Write {
    Write {
        id: old.id.clone(),
        slot: old.slot,
        epoch: old.epoch,
        feature_group: old.feature_group,
        record: old.record.clone(),
        event_seconds: old.event_seconds,
        event_nanos: old.event_nanos,
        online: old.online,
        offline: old.offline,
        invoked_at_us: old.invoked_at_us,
        row: old.row.clone(),
        principal: old.principal.clone(),
        idempotency_key: old.idempotency_key.clone(),
        content_hash: old.content_hash,
        stamped_feature: old.stamped_feature,
        source: old.source,
        kind: Some(kind),
    }
}

/// Puts an old write inside a new one.
pub fn wrap(old: WriteV12) -> Write {
    with_kind(&old, Kind::V12(Box::new(old.clone())))
}

/// The write with the same effect as an old one whose conditions hold. An update has its whole row by then.
///
/// # Errors
/// `Invalid` for an unknown kind.
pub fn upgrade(old: &WriteV12) -> Result<Write, Error> {
    let kind = WriteKind::try_from(old.kind).ok().filter(|kind| *kind != WriteKind::Patch);
    let kind = match (kind.ok_or_else(|| Error::invalid("unknown write kind"))?, old.revert, old.reverted_stamp) {
        (WriteKind::Expiry, ..) => Kind::Expiry(Expiry { changed_at: old.based_on }),
        (_, revert @ Some(_), _) => {
            Kind::Restore(Box::new(Restore { revert, version: old.kind, ..Restore::default() }))
        }
        (kind, _, Some(reverted_stamp)) => {
            Kind::RevertMarker(RevertMarker { reverted_stamp, is_deleted: kind != WriteKind::Put })
        }
        (kind @ (WriteKind::SoftDelete | WriteKind::HardDelete), ..) => {
            Kind::Delete(Delete { is_hard: kind == WriteKind::HardDelete })
        }
        _ => Kind::Put(Put {}),
    };
    Ok(with_kind(old, kind))
}

/// The old form of a write, inside a new one. A patch becomes an update, so it must be one. `present` are the ordinals
/// of the values in its row, and `now_nanos` is the sender's clock.
pub fn downgrade(write: Write, present: impl FnOnce() -> Vec<u32>, now_nanos: u64) -> Write {
    let common = WriteV12 {
        id: write.id,
        slot: write.slot,
        epoch: write.epoch,
        feature_group: write.feature_group,
        record: write.record,
        event_seconds: write.event_seconds,
        event_nanos: write.event_nanos,
        online: write.online,
        offline: write.offline,
        invoked_at_us: write.invoked_at_us,
        row: write.row,
        principal: write.principal,
        idempotency_key: write.idempotency_key,
        content_hash: write.content_hash,
        stamped_feature: write.stamped_feature,
        source: write.source,
        ..WriteV12::default()
    };
    let of_kind = |kind: WriteKind| WriteV12 { kind: kind.into(), ..common.clone() };
    wrap(match write.kind {
        None | Some(Kind::Put(_)) => common,
        Some(Kind::Delete(it)) => of_kind(if it.is_hard { WriteKind::HardDelete } else { WriteKind::SoftDelete }),
        Some(Kind::Patch(Patch { named, .. }) | Kind::Update(Update { named })) => {
            let (mut named, present) = (named.unwrap_or_default(), present());
            named.ordinals.retain(|it| !present.contains(it) && Some(*it) != common.stamped_feature);
            WriteV12 {
                keeps_event_time: named.time_type.is_some() || common.stamped_feature.is_some(),
                stamped_feature: common.stamped_feature.filter(|_| named.time_type.is_none()),
                null_features: named.ordinals,
                kept_features: named.protected,
                now_nanos,
                ..of_kind(WriteKind::Update)
            }
        }
        Some(Kind::Expiry(it)) => WriteV12 { based_on: it.changed_at, ..of_kind(WriteKind::Expiry) },
        Some(Kind::RevertMarker(it)) => WriteV12 {
            reverted_stamp: Some(it.reverted_stamp),
            ..of_kind(if it.is_deleted { WriteKind::SoftDelete } else { WriteKind::Put })
        },
        Some(Kind::Restore(it)) => WriteV12 { revert: it.revert, ..of_kind(it.version()) },
        Some(Kind::V12(old)) => *old,
    })
}

fn is_old(write: &Write) -> bool {
    matches!(write.kind, Some(Kind::V12(_)))
}

fn unwrap(write: Write) -> Option<WriteV12> {
    if let Some(Kind::V12(old)) = write.kind { Some(*old) } else { None }
}

/// Makes a request readable for an old node, if all its writes are old.
pub fn unwrap_request(request: &mut ShardWriteRequest) {
    if request.writes.iter().all(is_old) {
        request.writes_v12 = request.writes.drain(..).filter_map(unwrap).collect();
    }
}

/// The command for a batch, which an old replica can read if all its writes are old.
pub fn command_of(batch: WriteBatch) -> Command {
    if !batch.writes.iter().all(is_old) {
        return Command::Write(batch);
    }
    let WriteBatch { stamp, writes, change_log_budget } = batch;
    Command::WriteV12(WriteBatchV12 {
        stamp,
        writes: writes.into_iter().filter_map(unwrap).collect(),
        change_log_budget,
    })
}

impl From<WriteBatchV12> for WriteBatch {
    fn from(WriteBatchV12 { stamp, writes, change_log_budget }: WriteBatchV12) -> Self {
        Self { stamp, writes: writes.into_iter().map(wrap).collect(), change_log_budget }
    }
}
