//! The proof with which a restore ends.

use std::collections::BTreeSet;

use granary_catalog::CatalogView;
use serde::{Deserialize, Serialize};

/// What a restore has compared.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Proof {
    /// Every write that was acknowledged before this time is restored, in milliseconds since the Unix epoch.
    pub complete_at_ms: u64,
    /// The number of new shards.
    pub shards: usize,
    /// The cells of the old shards.
    pub replayed: Cells,
    /// Those of these cells that belong to purged records.
    pub purged: Cells,
    /// Those that belong to deleted groups, or to views that are built again from the tables.
    pub left_out: Cells,
    /// The cells that the leaders of the new shards have reported: all others.
    pub restored: Cells,
    /// The offline store.
    pub tables: TableProof,
}

impl Proof {
    /// The proof of the cluster's last restore, if that restore has come so far.
    pub fn recorded_in(catalog: &CatalogView) -> Option<Self> {
        serde_json::from_str(&catalog.recovery().proof).ok()
    }
}

/// A set of cells: live, deleted and expired records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cells {
    /// Their number.
    pub count: u64,
    /// Their state hash, which does not depend on the shards.
    pub hash: u128,
}

impl Cells {
    pub(crate) fn add(&mut self, other: Self) {
        *self = Self { count: self.count + other.count, hash: self.hash.wrapping_add(other.hash) };
    }
}

/// What a restore has found in the tables.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TableProof {
    /// The number of tables that have all their files, and the offsets of the replayed change logs.
    pub complete: usize,
    /// The groups whose tables have lost history, which this restore or an operator before it has accepted.
    pub incomplete: BTreeSet<String>,
    /// The groups whose tables a clone has not copied.
    pub left_out: BTreeSet<String>,
    /// The events that the restore has added to the tables.
    pub committed_events: usize,
}
