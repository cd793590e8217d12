//! The command that records the cluster's warehouse, and what its tables must have.

use std::sync::Arc;

use granary_proto::convert::feature_group_from_wire;
use granary_proto::internal::SetWarehouse;
use granary_proto::v1;
use granary_types::{Error, FeatureGroup, FeatureGroupStatus};
use prost::Message;

use crate::warehouse::witness_from_wire;
use crate::{CatalogState, WarehouseEntry};

impl CatalogState {
    pub(super) fn set_warehouse(&mut self, command: &SetWarehouse) -> Result<(), Error> {
        if let Some(present) = self.warehouse.as_ref().filter(|present| present.location != command.previous) {
            return present.check_location(&command.location);
        }
        self.restore_dropped_groups(&command.restored_groups)?;
        let (token, mut witnesses) = self.warehouse.take().map(|it| (it.token, it.witnesses)).unwrap_or_default();
        for (group, witness) in command.witnesses.iter().map(witness_from_wire) {
            if self.groups.contains_key(&group) {
                witnesses.entry(group).and_modify(|known| *known = witness.max(*known)).or_insert(witness);
            }
        }
        let (location, token) = (command.location.clone(), token.max(command.token));
        self.warehouse = Some(WarehouseEntry { location, token, witnesses });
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
