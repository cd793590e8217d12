//! Positions in a table's feed of changes, which its dependants store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// All changes up to one version of a table. The default is before all changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPosition {
    /// The version.
    pub version: u64,
    /// The last event of each stream, by the text in `granary_stream`.
    pub offsets: BTreeMap<String, i64>,
    /// The rows that are from no change log.
    pub loads: LoadPosition,
    pub(crate) loss_accepted_at_ms: Option<u64>,
}

/// The loads and erasures up to one version of a table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadPosition {
    /// How many documents the load history has had.
    pub documents: i64,
    /// The latest write stamp in the table. Later loads have later stamps, unless they had begun by then.
    pub stamp: i64,
}
