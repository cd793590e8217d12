//! Chooses the tables of a round of background work, so that an idle table in a bucket costs few requests.

use std::collections::HashMap;
use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::Warehouse;
use granary_types::{FeatureGroup, FeatureGroupId, TableWitness};
use parking_lot::Mutex;

/// An idle table in a bucket has its turn once in this many rounds.
const IDLE_ROUNDS: usize = 20;

/// The number of flushes of each table. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct FlushCounts(Arc<Mutex<HashMap<FeatureGroupId, u64>>>);

impl FlushCounts {
    pub(crate) fn add(&self, group: FeatureGroupId) {
        *self.0.lock().entry(group).or_default() += 1;
    }

    pub(crate) fn remove_dropped(&self, catalog: &CatalogView) {
        self.0.lock().retain(|group, _| !catalog.is_dropped(*group));
    }
}

/// What shows without a request that a table has changed: its flushes, its definition, and its last load or purge.
type Activity = (Option<u64>, u64, Option<TableWitness>);

/// The turns of one task.
#[derive(Debug)]
pub(crate) struct Turns {
    flushes: FlushCounts,
    seen: HashMap<FeatureGroupId, Activity>,
    idle_rounds: usize,
    round: usize,
}

impl Turns {
    pub(crate) fn new(flushes: &FlushCounts, warehouse: &Warehouse) -> Self {
        let idle_rounds = if warehouse.is_bucket() { IDLE_ROUNDS } else { 1 };
        Self { flushes: flushes.clone(), seen: HashMap::new(), idle_rounds, round: 0 }
    }

    /// Begins a round. Returns those of `groups` that have changed since the last, and the idle ones whose turn it is.
    pub(crate) fn next(&mut self, catalog: &CatalogView, groups: &[Arc<FeatureGroup>]) -> Vec<Arc<FeatureGroup>> {
        let (before, flushes) = (std::mem::take(&mut self.seen), self.flushes.0.lock());
        self.round += 1;
        let mut due = Vec::new();
        for group in groups {
            let witness = catalog.warehouse.as_ref().map(|warehouse| warehouse.witness(group.id));
            let activity = (flushes.get(&group.id).copied(), group.updated_at_ms, witness);
            self.seen.insert(group.id, activity);
            if before.get(&group.id) != Some(&activity)
                || (group.id.0 as usize + self.round).is_multiple_of(self.idle_rounds)
            {
                due.push(Arc::clone(group));
            }
        }
        due
    }

    /// Makes a group due in the next round.
    pub(crate) fn repeat(&mut self, group: FeatureGroupId) {
        self.seen.remove(&group);
    }
}
