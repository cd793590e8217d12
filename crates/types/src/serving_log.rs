//! Serving logs: feature groups whose rows are the answers of one version of a feature service (`docs/guides/skew.md`).
//!
//! A log has only an offline store, and its features never change. So the ordinal of a feature is also its index.

use std::time::Duration;

use crate::schedule::ViewInput;
use crate::{FeatureGroupId, FeatureOrdinal};

/// A router drops the rows that it could not write within this time after their read. So whoever has waited this long finds all
/// earlier answers in the change logs.
pub const LOG_DELAY_MAX: Duration = Duration::from_secs(5);

/// 16 random hexadecimal digits for the read, a hyphen, and the index of the entity.
pub const LOG_ID: FeatureOrdinal = FeatureOrdinal(0);
/// When the read began. It is the event time of the log.
pub const SERVED_AT: FeatureOrdinal = FeatureOrdinal(1);
/// The time for which windows and expressions were computed.
pub const CUT_OFF: FeatureOrdinal = FeatureOrdinal(2);
/// The version of the feature service.
pub const SERVICE_VERSION: FeatureOrdinal = FeatureOrdinal(3);
/// The consistency level of the read.
pub const CONSISTENCY: FeatureOrdinal = FeatureOrdinal(4);

/// The value of [`CONSISTENCY`] for a read that cannot be stale.
pub const LINEARIZABLE: &str = "linearizable";
/// The value of [`LoggedSelection::status`] for a record whose values were served.
pub const FOUND: &str = "found";

/// What makes a feature group a serving log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServingLog {
    /// The name of the feature service, which may have been deleted.
    pub service: String,
    /// The number of the version.
    pub version: u32,
    /// Tells the version from that of a later service with the same name.
    pub version_created_at_ms: u64,
    /// One for each selection of the version.
    pub selections: Vec<LoggedSelection>,
    /// The log's feature for each request input.
    pub request_inputs: Vec<FeatureOrdinal>,
    /// The log's feature for each computed feature.
    pub computed_features: Vec<FeatureOrdinal>,
    /// What the version reads, and then all that these inputs read.
    pub inputs: Vec<ViewInput>,
}

/// The features of a log that have what one selection has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedSelection {
    /// The group that was read.
    pub group: FeatureGroupId,
    /// One for each part of the group's key. Selections with the same keys share these features.
    pub keys: Vec<FeatureOrdinal>,
    /// The canonical text of the record identifier, by which a purge finds the row.
    pub record: FeatureOrdinal,
    /// The features of the group that the model gets, each with its feature in the log.
    pub features: Vec<(FeatureOrdinal, FeatureOrdinal)>,
}

impl ServingLog {
    /// Such as `fraud@1`.
    pub fn reference(&self) -> String {
        format!("{}@{}", self.service, self.version)
    }
}

impl LoggedSelection {
    /// `found`, `not_found` or `expired`. Null if the read had fewer keys for this selection than for another.
    pub fn status(&self) -> FeatureOrdinal {
        FeatureOrdinal(self.record.0 + 1)
    }

    /// The event time of the record. Null for a window view.
    pub fn event_time(&self) -> FeatureOrdinal {
        FeatureOrdinal(self.record.0 + 2)
    }
}
