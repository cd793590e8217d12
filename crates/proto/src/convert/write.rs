//! Conversions of writes and ids.

use bytes::Bytes;
use granary_types::{
    ClusterId, Epoch, Error, EventTime, FeatureGroupId, FeatureOrdinal, FeatureType, Idempotency, NamedFeatures, Needs,
    Patch, RecordIdentifier, ShardId, Slot, StreamId, Targets, Version, Write, WriteId, WriteKind, WriteStamp,
};

use crate::internal as wire;
use crate::internal::write::{self, Kind};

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
    let named = write.named.as_deref().map(|named| wire::NamedFeatures {
        ordinals: ordinals_to_wire(&named.ordinals),
        protected: ordinals_to_wire(&named.protected),
        time_type: named.time_type.map(|kind| kind as u32),
    });
    let kind = match write.kind {
        WriteKind::Put => Kind::Put(write::Put {}),
        WriteKind::SoftDelete => Kind::Delete(write::Delete { is_hard: false }),
        WriteKind::HardDelete => Kind::Delete(write::Delete { is_hard: true }),
        WriteKind::Patch(needs) => Kind::Patch(write::Patch {
            named,
            is_update: needs == Needs::Record,
            needs_others: needs == Needs::OtherFeatures,
        }),
        WriteKind::Update => Kind::Update(write::Update { named }),
        WriteKind::Expiry { changed_at } => Kind::Expiry(write::Expiry { changed_at: changed_at.0 }),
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
        kind: Some(kind),
        online: write.targets.online,
        offline: write.targets.offline,
        invoked_at_us: write.invoked_at_us,
        row: write.row.clone(),
        principal: principal.map_or_else(Bytes::new, |name| Bytes::copy_from_slice(name.as_bytes())),
        source: None,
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

/// The ordinals of features as numbers.
pub fn ordinals_to_wire(ordinals: &[FeatureOrdinal]) -> Vec<u32> {
    ordinals.iter().map(|ordinal| ordinal.0.into()).collect()
}

/// The ordinals of features from numbers.
///
/// # Errors
/// `Invalid` unless they are in range and ascend.
pub fn ordinals_from_wire(numbers: &[u32]) -> Result<Vec<FeatureOrdinal>, Error> {
    let ordinals: Option<_> = numbers.iter().map(|it| u16::try_from(*it).ok().map(FeatureOrdinal)).collect();
    ordinals
        .filter(|_| numbers.is_sorted_by(|one, next| one < next))
        .ok_or_else(|| Error::invalid("the ordinals of features must ascend, and have 16 bits"))
}

/// A patch as a message.
pub fn patch_to_wire(Patch { version, ttl_seconds, features }: &Patch) -> wire::StandingPatch {
    wire::StandingPatch {
        event_seconds: version.event_time.seconds(),
        event_nanos: version.event_time.subsec_nanos(),
        stamp: version.stamp.0,
        ttl_seconds: *ttl_seconds,
        features: ordinals_to_wire(features),
    }
}

/// A patch from a message.
///
/// # Errors
/// `Invalid`.
pub fn patch_from_wire(patch: &wire::StandingPatch) -> Result<Patch, Error> {
    let event_time = EventTime::from_parts(patch.event_seconds, patch.event_nanos)?;
    Ok(Patch {
        version: Version { event_time, stamp: WriteStamp(patch.stamp) },
        ttl_seconds: patch.ttl_seconds,
        features: ordinals_from_wire(&patch.features)?,
    })
}

fn named_from_wire(named: Option<&wire::NamedFeatures>) -> Result<Option<Box<NamedFeatures>>, Error> {
    let named = named.ok_or_else(|| Error::invalid("a patch or an update must name features"))?;
    let time_type = |index: u32| FeatureType::ALL.get(index as usize).ok_or_else(|| Error::invalid("unknown type"));
    Ok(Some(Box::new(NamedFeatures {
        ordinals: ordinals_from_wire(&named.ordinals)?,
        protected: ordinals_from_wire(&named.protected)?,
        time_type: named.time_type.map(time_type).transpose()?.copied(),
    })))
}

/// The writes of a revert have the kind of the row that they write.
fn kind_from_wire(write: &wire::Write) -> Result<(WriteKind, Option<Box<NamedFeatures>>), Error> {
    Ok(match write.kind.as_ref().ok_or_else(|| Error::invalid("unknown write kind"))? {
        Kind::Update(_) | Kind::Expiry(_) | Kind::Patch(write::Patch { is_update: true, .. }) if !write.online => {
            return Err(Error::invalid("an update or an expiry goes to the online store"));
        }
        Kind::Put(_) => (WriteKind::Put, None),
        Kind::Delete(it) => (if it.is_hard { WriteKind::HardDelete } else { WriteKind::SoftDelete }, None),
        Kind::Patch(it) => {
            let needs = if it.needs_others { Needs::OtherFeatures } else { Needs::Nothing };
            (WriteKind::Patch(if it.is_update { Needs::Record } else { needs }), named_from_wire(it.named.as_ref())?)
        }
        Kind::Update(it) => (WriteKind::Update, named_from_wire(it.named.as_ref())?),
        Kind::Expiry(it) => (WriteKind::Expiry { changed_at: WriteStamp(it.changed_at) }, None),
        Kind::RevertMarker(it) => (if it.is_deleted { WriteKind::SoftDelete } else { WriteKind::Put }, None),
        Kind::Restore(it) => {
            for restored in it.patches.iter().filter_map(|restored| restored.patch.as_ref()) {
                patch_from_wire(restored)?;
            }
            match it.version() {
                wire::WriteKind::SoftDelete => (WriteKind::SoftDelete, None),
                wire::WriteKind::HardDelete => (WriteKind::HardDelete, None),
                _ => (WriteKind::Put, None),
            }
        }
        Kind::V12(old) => return kind_from_wire(&crate::v12::upgrade(old)?),
    })
}

/// A write from a message.
///
/// # Errors
/// `Invalid`, naming the field.
pub fn write_from_wire(write: &wire::Write) -> Result<Write, Error> {
    let (kind, named) = kind_from_wire(write)?;
    let principal = str::from_utf8(&write.principal).map_err(|_| Error::invalid("principal is not UTF-8"))?;
    let stamped_feature = write.stamped_feature.map(|ordinal| u16::try_from(ordinal).map(FeatureOrdinal)).transpose();
    Ok(Write {
        id: WriteId(u128_from_wire("write id", &write.id)?),
        idempotency: idempotency_from_wire(write)?,
        named,
        slot: Slot(u16::try_from(write.slot).map_err(|_| Error::invalid("slot is out of range"))?),
        epoch: Epoch(write.epoch),
        group: FeatureGroupId(write.feature_group),
        record: RecordIdentifier::new(write.record.clone())?,
        event_time: EventTime::from_parts(write.event_seconds, write.event_nanos)?,
        stamped_feature: stamped_feature.map_err(|_| Error::invalid("stamped feature is out of range"))?,
        kind,
        targets: Targets { online: write.online, offline: write.offline },
        invoked_at_us: write.invoked_at_us,
        row: write.row.clone(),
        principal: (!principal.is_empty()).then(|| principal.into()),
    })
}
