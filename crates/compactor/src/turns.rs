//! Chooses the tables of a round of background work, so that an idle table costs few requests.

use std::collections::HashMap;
use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_types::{FeatureGroup, FeatureGroupId, TableWitness};
use parking_lot::Mutex;

/// About this many idle tables have their turn in each round,
const IDLE_PER_ROUND: usize = 8;
/// and each at least once in this many rounds.
const ROUNDS_MAX: usize = 20;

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
    round: usize,
}

impl Turns {
    pub(crate) fn new(flushes: &FlushCounts) -> Self {
        Self { flushes: flushes.clone(), seen: HashMap::new(), round: 0 }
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
            if before.get(&group.id) != Some(&activity) || has_turn(group.id, groups.len(), self.round) {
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

fn has_turn(group: FeatureGroupId, groups: usize, round: usize) -> bool {
    (group.0 as usize + round).is_multiple_of(groups.div_ceil(IDLE_PER_ROUND).clamp(1, ROUNDS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_tables_have_every_round_and_many_one_in_twenty() {
        for (groups, turns) in [(1, 40), (8, 40), (16, 20), (160, 2), (5_000, 2)] {
            assert_eq!((0..40).filter(|round| has_turn(FeatureGroupId(7), groups, *round)).count(), turns);
        }
    }
}
