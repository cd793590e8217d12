//! A write to one record, as routers send it to a shard and as the Raft log stores it.
//!
//! The router checks and encodes the row once. Only a patch and an update get more values before they are written to the
//! Parquet file.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Epoch, EventTime, FeatureGroupId, FeatureOrdinal, FeatureType, RecordIdentifier, Slot, WriteId, WriteStamp,
};

/// The kind of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteKind {
    /// Replaces the whole record.
    Put,
    /// Hides the record, like a tombstone. The delete is a version like any other.
    SoftDelete,
    /// Resets the record, so that a later put may have an older event time.
    HardDelete,
    /// Sets the features in [`Write::named`].
    Patch(Needs),
    /// SageMaker's update: a put of a live record's values, with new ones for the features in [`Write::named`].
    Update,
    /// Frees the row of an expired record, which still outranks older events. The event time is that of the expiry. It
    /// is refused if the record was written to after it was read.
    Expiry {
        /// The stamp of the record's last change when it was read.
        changed_at: WriteStamp,
    },
}

/// Why a patch is refused if its record does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Needs {
    /// It is not: it creates the record.
    Nothing,
    /// An expectation refuses nulls in the features that it does not name.
    OtherFeatures,
    /// It is an update. Without a time to live, it also gets the longest that the record has.
    Record,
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

/// The features that a patch or an update names. Ordinals ascend.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamedFeatures {
    /// Those without a value in the row become null. A patch always names the key and the event time.
    pub ordinals: Vec<FeatureOrdinal>,
    /// The other features that are protected from the caller.
    pub protected: Vec<FeatureOrdinal>,
    /// The type of the event time feature, if the caller has left out an event time that it could have given.
    pub time_type: Option<FeatureType>,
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
    /// The event time feature, if the shard must give the write its event time.
    pub stamped_feature: Option<FeatureOrdinal>,
    /// Set for a patch and an update.
    pub named: Option<Box<NamedFeatures>>,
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
