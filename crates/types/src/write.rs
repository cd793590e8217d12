//! A write to one record, as routers send it to a shard and as the Raft log stores it.
//!
//! The router checks and encodes the row once. No other component changes these bytes before they are written to the
//! Parquet file.

use std::sync::Arc;

use bytes::Bytes;

use crate::{Epoch, EventTime, FeatureGroupId, FeatureOrdinal, RecordIdentifier, Slot, WriteId, WriteStamp};

/// The kind of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteKind {
    /// Replaces the whole record.
    Put,
    /// Hides the record, like a tombstone. The delete is a version like any other.
    SoftDelete,
    /// Resets the record, so that a later put may have an older event time.
    HardDelete,
    /// Replaces some values of a live record. The row is the merged one. The write is refused if the record was written
    /// to after it was read.
    Update {
        /// The last stamp of the shard when the record was read.
        based_on: WriteStamp,
    },
    /// Frees the row of an expired version, which still outranks older events. The event time is that of the expiry. It
    /// is refused if the record was written to after it was read.
    Expiry {
        /// The last stamp of the shard when the record was read.
        based_on: WriteStamp,
    },
}

impl WriteKind {
    /// For a conditional write, the last stamp of the shard when the record was read.
    pub fn based_on(self) -> Option<WriteStamp> {
        match self {
            Self::Update { based_on } | Self::Expiry { based_on } => Some(based_on),
            Self::Put | Self::SoftDelete | Self::HardDelete => None,
        }
    }
}

/// The stores that a write goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Targets {
    /// The online store, which keeps the latest values.
    pub online: bool,
    /// The offline store, which keeps the history.
    pub offline: bool,
}

/// What a shard remembers of an accepted write, to recognise its retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Idempotency {
    /// Equal for two writes only if they have the same write id, feature group, record and principal.
    pub key: u128,
    /// A hash of what the write asks for. A write with a known key and another hash is no retry, and is refused.
    pub content_hash: u64,
}

impl Idempotency {
    /// For a random id that Granary has chosen for one write, so that no other write can have it.
    pub fn of_unique(id: WriteId) -> Self {
        Self { key: id.0, content_hash: 0 }
    }
}

/// The features that keep their values in a write, because they are protected from its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptFeatures {
    /// Not empty, and in ascending order.
    pub ordinals: Vec<FeatureOrdinal>,
    /// Whether an expectation refuses a record that lacks them.
    pub are_required: bool,
}

/// A write, as in a Raft entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The same on every retry, and stored in the history.
    pub id: WriteId,
    /// By what the shard recognises a retry.
    pub idempotency: Idempotency,
    /// The slot of the record identifier.
    pub slot: Slot,
    /// The epoch of the slot's placement that the router knew.
    pub epoch: Epoch,
    /// The feature group.
    pub group: FeatureGroupId,
    /// The record identifier.
    pub record: RecordIdentifier,
    /// The event time given by the caller.
    pub event_time: EventTime,
    /// The event time feature, if the shard must replace the event time by the write's stamp.
    pub stamped_feature: Option<FeatureOrdinal>,
    /// Only set until the leader has merged the write into its record.
    pub kept: Option<Box<KeptFeatures>>,
    /// The kind of write.
    pub kind: WriteKind,
    /// The stores that it goes to.
    pub targets: Targets,
    /// When the call arrived at the router, in microseconds since the Unix epoch.
    pub invoked_at_us: i64,
    /// The encoded row (`granary-row`). That of a delete has only identifier and event time.
    pub row: Bytes,
    /// Who made the write, for the history. `None` without authentication, and for an expiry.
    pub principal: Option<Arc<str>>,
}
