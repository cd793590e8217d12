//! The dead letter queue of a source: the feature group with the messages that it could not write
//! (`docs/guides/kafka.md`).
//!
//! The online store has the messages that wait for a replay. The history also has those that were replayed or deleted.

use crate::FeatureType;
use crate::schedule::ViewInput;

/// The record identifier: the source's run, the partition and the offset, with hyphens between them.
pub const MESSAGE_ID: &str = "message_id";
/// The event time.
pub const REJECTED_AT: &str = "rejected_at";

/// The record identifier that a message has in the source's group; null if the message does not tell. Groups of version
/// 0.1.0 lack this feature.
pub const RECORD: &str = "record";
/// The features of the group. `value_bytes` is the length of the message's value, of which `value` may have only the beginning.
pub const FEATURES: [(&str, FeatureType); 11] = [
    (MESSAGE_ID, FeatureType::String),
    (REJECTED_AT, FeatureType::Timestamp),
    ("topic", FeatureType::String),
    ("partition", FeatureType::Integral),
    ("offset", FeatureType::Integral),
    ("reason", FeatureType::String),
    ("timestamp_ms", FeatureType::Integral),
    ("key", FeatureType::Bytes),
    ("value", FeatureType::Bytes),
    ("value_bytes", FeatureType::Integral),
    (RECORD, FeatureType::String),
];

/// What makes a feature group the group of a source's rejected messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedMessages {
    /// The name of the source, which may have been deleted.
    pub source: String,
    /// The name of the source's connection.
    pub connection: String,
    /// The group that the source writes to, with the features that it had when the source was created.
    pub target: ViewInput,
}
