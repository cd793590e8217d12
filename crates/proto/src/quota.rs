//! Words and accessors for the messages of quotas.

use crate::v1::{Quota, QuotaScope};

impl QuotaScope {
    /// The name in metrics and in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Principal => "principal",
            Self::FeatureGroup => "feature_group",
        }
    }

    /// The owner of a quota in a message, such as `principal "alice"`.
    pub fn describe(self, name: &str) -> String {
        format!("{} {name:?}", self.word().replace('_', " "))
    }
}

impl Quota {
    /// The names of [`Self::limits`].
    pub const LIMIT_NAMES: [&str; 5] =
        ["reads_per_second", "writes_per_second", "bytes_per_second", "running_queries", "running_jobs"];

    /// All limits, the rates first.
    pub fn limits(&self) -> [Option<u64>; 5] {
        [self.reads_per_second, self.writes_per_second, self.bytes_per_second, self.running_queries, self.running_jobs]
    }
}
