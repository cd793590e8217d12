//! The domain types that all crates share: feature groups, values, records, event times, record versions, ids and
//! errors. [`supersedes`] is the one rule that decides between two versions of a record.
//!
//! This crate depends on no other crate of Granary. It reads no clock, does no I/O and knows no wire or disk format:
//! those have types of their own, with conversions that can fail. It also lists the invariants ([`invariants`]).

pub mod composite_key;
pub mod computed;
mod computed_features;
mod conversion;
pub mod damage;
pub mod error;
pub mod event_time;
pub mod expectation;
mod expectation_syntax;
pub mod feature_group;
pub mod feature_type;
pub mod horizon;
pub mod identifier;
pub mod ids;
pub mod invariants;
pub mod mutants;
pub mod names;
pub mod number;
pub mod outage;
pub mod packed;
pub mod record;
pub mod rejected_messages;
pub mod scalar;
pub mod schedule;
pub mod serving_log;
pub mod setters;
pub mod spelling;
pub mod suggest;
pub mod ttl;
pub mod value;
pub mod version;
mod witness;
pub mod write;

/// The name of [`Error`] in crates that have an `Error` of their own.
pub use error::Error as ApiError;
pub use error::{Error, ErrorKind, Subject, with_causes};
pub use event_time::EventTime;
pub use expectation::Expectations;
pub use feature_group::{
    DroppedFeature, Feature, FeatureGroup, FeatureGroupStatus, Granularity, OfflineConfig, OnlineConfig, Schema,
    ThroughputConfig,
};
pub use feature_type::{CollectionType, FeatureType};
pub use identifier::RecordIdentifier;
pub use ids::{
    ClusterId, Epoch, FeatureGroupId, FeatureOrdinal, NodeId, ReplicaId, SchemaVersion, ShardId, Slot, StreamId,
    StreamPosition, WriteId,
};
pub use number::NumberText;
pub use packed::Packed;
pub use record::Record;
pub use scalar::Scalar;
pub use ttl::{Ttl, TtlUnit};
pub use value::{FeatureValue, Value};
pub use version::{Cell, Patch, Version, Versioned, WriteStamp, supersedes};
pub use witness::TableWitness;
pub use write::{Idempotency, NamedFeatures, Needs, Targets, Write, WriteKind};

/// The largest message between nodes and to clients, in bytes: a batch of 100 records of 350 KB each fits.
pub const MESSAGE_LEN_MAX: usize = 64 << 20;
