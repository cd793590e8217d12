//! The properties that say whose table it is: the feature group's id, and the owner of the warehouse (ID-1).
//!
//! A group's location may be outside the warehouse's prefix, so that two clusters with different warehouses reach the
//! same table. Their streams differ, and their commits would never conflict. A handle checks the properties in every
//! version that it loads, and commits only on the loaded version. So changing them fails the commits that are under
//! way.

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, MetadataExt};
use deltalake_core::protocol::DeltaOperation;
use granary_types::FeatureGroup;

use super::GROUP_PROPERTY;
use crate::{Error, OfflineTable, Warehouse};

const GENERATION_PROPERTY: &str = "granary.generation";
const CLUSTER_PROPERTY: &str = "granary.cluster";

/// The properties that a group's table must have.
pub(super) fn owner_properties(group: &FeatureGroup, warehouse: &Warehouse) -> Result<Vec<(String, String)>, Error> {
    let owner = warehouse.owner()?.map(|owner| {
        [(GENERATION_PROPERTY, owner.generation.to_string()), (CLUSTER_PROPERTY, owner.cluster.to_string())]
    });
    let properties = [(GROUP_PROPERTY, group.id.to_string())].into_iter().chain(owner.into_iter().flatten());
    Ok(properties.map(|(key, value)| (key.to_owned(), value)).collect())
}

impl OfflineTable {
    /// Refuses the table of another cluster, and that of another group, whose offsets would hide this group's events. A
    /// table that another program has created belongs to nobody yet.
    pub(super) fn check_owner(&self) -> Result<(), Error> {
        let (owner, properties) = (self.warehouse.owner()?, self.delta.snapshot()?.metadata().configuration());
        let Some(group) = properties.get(GROUP_PROPERTY) else { return Ok(()) };
        if let Some(owner) = owner {
            let found = match (properties.get(GENERATION_PROPERTY), properties.get(CLUSTER_PROPERTY)) {
                (Some(generation), Some(cluster)) => format!("{generation}-{cluster}"),
                _ => "none (an earlier build has created it: use another warehouse)".to_owned(),
            };
            let expected = format!("{}-{}", owner.generation, owner.cluster);
            if found != expected {
                return Err(Error::TableOfOtherOwner { location: self.url().to_string(), found, expected });
            }
        }
        if *group != self.group.id.to_string() {
            let reason = format!("the table belongs to feature group {group}");
            return Err(Error::TableMismatch { group: self.group.id, reason });
        }
        Ok(())
    }

    /// Sets the properties of a table that belongs to nobody yet.
    pub(super) async fn adopt(&mut self) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let mut metadata = self.delta.snapshot()?.metadata().clone();
            if metadata.configuration().contains_key(GROUP_PROPERTY) {
                return Ok(());
            }
            let properties = owner_properties(&self.group, &self.warehouse)?;
            for (key, value) in properties.clone() {
                metadata = metadata.add_config_key(key, value).map_err(DeltaTableError::from)?;
            }
            let operation = DeltaOperation::SetTableProperties { properties: properties.into_iter().collect() };
            self.try_commit(vec![Action::Metadata(metadata)], operation).await?;
        }
        Err(Error::Busy { attempts })
    }
}
