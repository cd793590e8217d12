//! What the command line and the console say about the use of a feature group.

use crate::v1::{FeatureUsage, GroupUsage, PrincipalUsage};

impl GroupUsage {
    /// The counts of all principals, for each of [`PrincipalUsage::KINDS`].
    pub fn totals(&self) -> [u64; PrincipalUsage::KINDS.len()] {
        PrincipalUsage::KINDS.map(|kind| self.principals.iter().filter(|it| it.kind == kind).map(|it| it.count).sum())
    }

    /// The principals that read online records without a feature service, the heaviest first.
    pub fn direct_readers(&self) -> impl Iterator<Item = &str> {
        let is_direct = |it: &&PrincipalUsage| it.kind == PrincipalUsage::READ && it.feature_service.is_empty();
        self.principals.iter().filter(is_direct).map(|it| it.principal.as_str())
    }

    /// The names of the features in a [state](FeatureUsage::state).
    pub fn features_in<'a>(&'a self, state: &'a str) -> impl Iterator<Item = &'a str> {
        self.features.iter().filter(move |it| it.state == state).map(|it| it.name.as_str())
    }
}

impl PrincipalUsage {
    /// Records that were read from the online store.
    pub const READ: &str = "read";
    /// Puts, updates and deletes.
    pub const WRITE: &str = "write";
    /// Rows that were loaded.
    pub const LOAD: &str = "load";
    /// SQL statements.
    pub const QUERY: &str = "query";
    /// Point-in-time joins.
    pub const JOIN: &str = "join";
    /// Reads of the Parquet files: requests of the S3 API, and statements with an external table.
    pub const FILE: &str = "file";
    /// Events that were sent to a subscriber.
    pub const FEED: &str = "feed";
    /// In the order in which they are listed.
    pub const KINDS: [&str; 7] = [Self::READ, Self::WRITE, Self::LOAD, Self::QUERY, Self::JOIN, Self::FILE, Self::FEED];
    /// The titles of the counts of [`Self::KINDS`].
    pub const TITLES: [&str; 7] =
        ["Records read", "Records written", "Rows loaded", "Queries", "Joins", "File reads", "Changes sent"];
}

impl FeatureUsage {
    /// A read, a query or a join has named the feature.
    pub const READ: &str = "read";
    /// A view is computed from the feature.
    pub const IN_A_VIEW: &str = "in a view";
    /// The feature came only with reads of all features.
    pub const NOT_NAMED: &str = "not named";
    /// Nothing has read the feature.
    pub const UNUSED: &str = "unused";
}
