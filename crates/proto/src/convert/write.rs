//! Conversions of writes and ids.

use bytes::Bytes;
use granary_types::{
    ClusterId, Epoch, Error, EventTime, FeatureGroupId, FeatureOrdinal, Idempotency, KeptFeatures, RecordIdentifier,
    ShardId, Slot, StreamId, Targets, Write, WriteId, WriteKind, WriteStamp,
};

use crate::internal as wire;

/// A 128-bit number as 16 bytes, big endian.
pub fn u128_to_wire(value: u128) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

/// A 128-bit number from 16 bytes, big endian.
///
/// # Errors
/// `Invalid`, naming `what`, for any other length.
pub fn u128_from_wire(what: &str, bytes: &[u8]) -> Result<u128, Error> {
    let bytes: [u8; 16] =
        bytes.try_into().map_err(|_| Error::invalid(format!("{what} must have 16 bytes, got {}", bytes.len())))?;
    Ok(u128::from_be_bytes(bytes))
}

/// A cluster id as bytes.
pub fn cluster_to_wire(cluster: ClusterId) -> Bytes {
    u128_to_wire(cluster.0)
}

/// A cluster id from bytes.
///
/// # Errors
/// `Invalid` when it is not 16 bytes.
pub fn cluster_from_wire(bytes: &[u8]) -> Result<ClusterId, Error> {
    u128_from_wire("cluster id", bytes).map(ClusterId)
}

/// A stream id as a message.
pub fn stream_to_wire(stream: StreamId) -> wire::StreamId {
    wire::StreamId { cluster: cluster_to_wire(stream.cluster), shard: stream.shard.0, incarnation: stream.incarnation }
}

/// A stream id from a message.
///
/// # Errors
/// `Invalid` when it is missing or its cluster id is not 16 bytes.
pub fn stream_from_wire(stream: Option<&wire::StreamId>) -> Result<StreamId, Error> {
    let stream = stream.ok_or_else(|| Error::invalid("stream id is missing"))?;
    Ok(StreamId {
        cluster: cluster_from_wire(&stream.cluster)?,
        shard: ShardId(stream.shard),
        incarnation: stream.incarnation,
    })
}

impl wire::WriteOutcome {
    /// Adds the record's event time, where it is newer than the write's.
    #[must_use]
    pub fn with_newer(self, newer: Option<EventTime>) -> Self {
        Self {
            newer_event_seconds: newer.map(EventTime::seconds),
            newer_event_nanos: newer.map_or(0, EventTime::subsec_nanos),
            ..self
        }
    }

    /// The record's event time, where it is newer than the write's.
    pub fn newer_event_time(&self) -> Option<EventTime> {
        EventTime::from_parts(self.newer_event_seconds?, self.newer_event_nanos).ok()
    }
}

/// A write as a message. Shares the bytes of record and row. Only a write to the offline store keeps its principal.
pub fn write_to_wire(write: &Write) -> wire::Write {
    let kind = match write.kind {
        WriteKind::Put => wire::WriteKind::Put,
        WriteKind::SoftDelete => wire::WriteKind::SoftDelete,
        WriteKind::HardDelete => wire::WriteKind::HardDelete,
        WriteKind::Update { .. } => wire::WriteKind::Update,
        WriteKind::Expiry { .. } => wire::WriteKind::Expiry,
    };
    let principal = write.principal.as_deref().filter(|_| write.targets.offline);
    let is_unique = write.idempotency == Idempotency::of_unique(write.id);
    wire::Write {
        id: u128_to_wire(write.id.0),
        idempotency_key: if is_unique { Bytes::new() } else { u128_to_wire(write.idempotency.key) },
        content_hash: write.idempotency.content_hash,
        slot: u32::from(write.slot.0),
        epoch: write.epoch.0,
        feature_group: write.group.0,
        record: write.record.as_bytes().clone(),
        event_seconds: write.event_time.seconds(),
        event_nanos: write.event_time.subsec_nanos(),
        stamped_feature: write.stamped_feature.map(|ordinal| ordinal.0.into()),
        kept_features: write.kept.iter().flat_map(|kept| &kept.ordinals).map(|ordinal| ordinal.0.into()).collect(),
        requires_kept_features: write.kept.as_ref().is_some_and(|kept| kept.are_required),
        history_check: None,
        kind: kind.into(),
        online: write.targets.online,
        offline: write.targets.offline,
        invoked_at_us: write.invoked_at_us,
        row: write.row.clone(),
        principal: principal.map_or_else(Bytes::new, |name| Bytes::copy_from_slice(name.as_bytes())),
        based_on: write.kind.based_on().map_or(0, |stamp| stamp.0),
        ..wire::Write::default()
    }
}

/// By what the retries of a write are recognised.
///
/// # Errors
/// `Invalid` for an id or a key that does not have 16 bytes.
pub fn idempotency_from_wire(write: &wire::Write) -> Result<Idempotency, Error> {
    let key = if write.idempotency_key.is_empty() { &write.id } else { &write.idempotency_key };
    Ok(Idempotency { key: u128_from_wire("write id", key)?, content_hash: write.content_hash })
}

fn kept_from_wire(write: &wire::Write) -> Result<Option<KeptFeatures>, Error> {
    if write.kept_features.is_empty() {
        return Ok(None);
    }
    let is_merged = matches!(write.kind(), wire::WriteKind::Put | wire::WriteKind::Update) && write.revert.is_none();
    if !is_merged || !write.online || !write.kept_features.is_sorted() {
        return Err(Error::invalid("kept features must be sorted, and of a put or an update for the online store"));
    }
    let ordinals: Result<_, _> = write.kept_features.iter().map(|it| u16::try_from(*it).map(FeatureOrdinal)).collect();
    let ordinals = ordinals.map_err(|_| Error::invalid("kept feature is out of range"))?;
    Ok(Some(KeptFeatures { ordinals, are_required: write.requires_kept_features }))
}

/// A write from a message.
///
/// # Errors
/// `Invalid`, naming the field.
pub fn write_from_wire(write: wire::Write) -> Result<Write, Error> {
    let kind = match wire::WriteKind::try_from(write.kind) {
        Ok(wire::WriteKind::Put) => WriteKind::Put,
        Ok(wire::WriteKind::SoftDelete) => WriteKind::SoftDelete,
        Ok(wire::WriteKind::HardDelete) => WriteKind::HardDelete,
        Ok(kind @ (wire::WriteKind::Update | wire::WriteKind::Expiry)) if !write.online => {
            let what = if kind == wire::WriteKind::Update { "an update" } else { "an expiry" };
            return Err(Error::invalid(format!("{what} goes to the online store")));
        }
        Ok(wire::WriteKind::Update) => WriteKind::Update { based_on: WriteStamp(write.based_on) },
        Ok(wire::WriteKind::Expiry) => WriteKind::Expiry { based_on: WriteStamp(write.based_on) },
        Err(_) => return Err(Error::invalid(format!("unknown write kind {}", write.kind))),
    };
    let principal = str::from_utf8(&write.principal).map_err(|_| Error::invalid("principal is not UTF-8"))?;
    let stamped_feature = write.stamped_feature.map(|ordinal| u16::try_from(ordinal).map(FeatureOrdinal)).transpose();
    Ok(Write {
        id: WriteId(u128_from_wire("write id", &write.id)?),
        idempotency: idempotency_from_wire(&write)?,
        kept: kept_from_wire(&write)?.map(Box::new),
        slot: Slot(u16::try_from(write.slot).map_err(|_| Error::invalid("slot is out of range"))?),
        epoch: Epoch(write.epoch),
        group: FeatureGroupId(write.feature_group),
        record: RecordIdentifier::new(write.record)?,
        event_time: EventTime::from_parts(write.event_seconds, write.event_nanos)?,
        stamped_feature: stamped_feature.map_err(|_| Error::invalid("stamped feature is out of range"))?,
        kind,
        targets: Targets { online: write.online, offline: write.offline },
        invoked_at_us: write.invoked_at_us,
        row: write.row,
        principal: (!principal.is_empty()).then(|| principal.into()),
    })
}
