//! The command that records the cluster's warehouse, and what its tables must have.

use std::sync::Arc;

use granary_proto::convert::feature_group_from_wire;
use granary_proto::internal::SetWarehouse;
use granary_proto::v1;
use granary_types::{Error, FeatureGroup, FeatureGroupStatus};
use prost::Message;

use crate::CatalogState;
use crate::warehouse::witness_from_wire;

/// Twice as many as a warehouse has, because the names of deleted sets stay. The oldest are forgotten first.
const TRAINING_SETS_MAX: usize = 2_000;

impl CatalogState {
    pub(super) fn set_warehouse(&mut self, command: &SetWarehouse) -> Result<(), Error> {
        if let Some(present) = self.warehouse.as_ref().filter(|present| present.location != command.previous) {
            return present.check_location(&command.location);
        }
        self.restore_dropped_groups(&command.restored_groups)?;
        let warehouse = self.warehouse.get_or_insert_default();
        warehouse.location.clone_from(&command.location);
        warehouse.token = warehouse.token.max(command.token);
        for (group, witness) in command.witnesses.iter().map(witness_from_wire) {
            if self.groups.contains_key(&group) {
                warehouse.witnesses.entry(group).and_modify(|known| *known = witness.max(*known)).or_insert(witness);
            }
        }
        warehouse.training_sets.extend(command.training_sets.clone());
        while warehouse.training_sets.len() > TRAINING_SETS_MAX
            && let Some((oldest, _)) = warehouse.training_sets.iter().min_by_key(|(_, created_at_ms)| **created_at_ms)
        {
            warehouse.training_sets.remove(&oldest.clone());
        }
        Ok(())
    }

    /// A purge is refused until the drop of such a group has been repeated.
    fn restore_dropped_groups(&mut self, restored: &[v1::FeatureGroup]) -> Result<(), Error> {
        self.check_capacity(restored.iter().map(Message::encoded_len).sum())?;
        for group in restored.iter().map(feature_group_from_wire).collect::<Result<Vec<_>, _>>()? {
            if (1..self.next_feature_group).contains(&group.id.0) && !self.groups.contains_key(&group.id) {
                self.insert_group(Arc::new(FeatureGroup { status: FeatureGroupStatus::Dropping, ..group }));
            }
        }
        Ok(())
    }
}
