//! The properties that say whose table it is: the feature group's id, and the owner of the warehouse (ID-1).
//!
//! A group's location may be outside the warehouse's prefix, so that two clusters with different warehouses reach the
//! same table. Their streams differ, and their commits would never conflict. A handle checks the properties in every
//! version that it loads, and commits only on the loaded version. So changing them fails the commits that are under
//! way.

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, MetadataExt};
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use granary_types::{FeatureGroup, FeatureGroupStatus};

use super::GROUP_PROPERTY;
use crate::{Error, OfflineTable, Owner, Warehouse};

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

impl Warehouse {
    /// Gives the table of an earlier owner of this warehouse to the present one, so that the commits of the old cluster
    /// fail. Creates the table of a live group that has none, so that the old cluster cannot. `None` for other groups
    /// without a table, and for a group that is being dropped. Takes back the commits of other programs. Can be repeated.
    ///
    /// These commits are not witnessed, so [`Self::check_witness`] still reports what the table has lost.
    ///
    /// # Errors
    /// [`Error::TableOfOtherOwner`] for the table of a later generation or of another warehouse, [`Error::Busy`], and
    /// those of [`Self::table`].
    pub fn take_over_table<'a>(
        &'a self,
        group: &'a FeatureGroup,
    ) -> BoxFuture<'a, Result<Option<OfflineTable>, Error>> {
        Box::pin(async move {
            let owner = self.required_owner()?;
            if group.offline.is_none() || group.status == FeatureGroupStatus::Dropping {
                return Ok(None);
            }
            if let Some(foreign) = self.unchecked().foreign_commits(group).await?
                && let Some(named) = foreign.own.named_owner()?
                && named.generation <= owner.generation
                && self.has_had_owner(named).await?
            {
                foreign.take_back().await?;
            }
            let attempts = self.settings().commit_attempts_max;
            for _ in 0..attempts {
                if let Some(mut table) = self.table_of_any_owner(group).await? {
                    table.pass_on(self, owner).await?;
                    return self.existing_table(group).await;
                }
                if group.status != FeatureGroupStatus::Created || group.view.is_some() {
                    return Ok(None);
                }
                self.check_not_emptied().await?;
                let created = self.table(group).await;
                // The old cluster may have been faster.
                if created.is_ok() || self.table_of_any_owner(group).await?.is_none() {
                    return created.map(Some);
                }
            }
            Err(Error::Busy { attempts })
        })
    }

    /// A handle that checks the table's group, but not its cluster. Opening it writes nothing.
    pub(crate) fn table_of_any_owner<'a>(
        &'a self,
        group: &'a FeatureGroup,
    ) -> BoxFuture<'a, Result<Option<OfflineTable>, Error>> {
        Box::pin(async move {
            let table = OfflineTable::read_existing(group, self.log_store(group)?, &self.unchecked()).await?;
            let Some(table) = table else { return Ok(None) };
            table.check_writer().await?;
            table.check_owner().map(|()| Some(table))
        })
    }
}

impl OfflineTable {
    /// The owner in the properties of the loaded version.
    pub(crate) fn named_owner(&self) -> Result<Option<Owner>, Error> {
        let properties = self.delta.snapshot()?.metadata().configuration();
        let generation = properties.get(GENERATION_PROPERTY).and_then(|text| text.parse().ok());
        let cluster = properties.get(CLUSTER_PROPERTY).and_then(|text| text.parse().ok());
        Ok(generation.zip(cluster).map(|(generation, cluster)| Owner { generation, cluster }))
    }

    /// Commits until the table names no predecessor of `owner`, who owns `warehouse`.
    async fn pass_on(&mut self, warehouse: &Warehouse, owner: Owner) -> Result<(), Error> {
        let attempts = warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let Some(named) = self.named_owner()? else { return Ok(()) };
            if named.generation >= owner.generation || !warehouse.has_had_owner(named).await? {
                return Ok(());
            }
            self.try_set_owner(warehouse).await?;
        }
        Err(Error::Busy { attempts })
    }

    /// Makes one attempt to commit the properties that a table of `warehouse` must have.
    pub(crate) fn try_set_owner<'a>(&'a mut self, warehouse: &'a Warehouse) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut metadata = self.delta.snapshot()?.metadata().clone();
            let properties = owner_properties(&self.group, warehouse)?;
            for (key, value) in properties.clone() {
                metadata = metadata.add_config_key(key, value).map_err(DeltaTableError::from)?;
            }
            let operation = DeltaOperation::SetTableProperties { properties: properties.into_iter().collect() };
            self.try_commit(vec![Action::Metadata(metadata)], operation).await
        })
    }

    /// Refuses the table of another cluster, and that of another group, whose offsets would hide this group's events.
    pub(super) fn check_owner(&self) -> Result<(), Error> {
        let (owner, properties) = (self.warehouse.owner()?, self.delta.snapshot()?.metadata().configuration());
        let Some(group) = properties.get(GROUP_PROPERTY) else {
            let reason = format!("another program has created {}, so move it away", self.url());
            return Err(Error::TableMismatch { group: self.group.id, reason });
        };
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
}
