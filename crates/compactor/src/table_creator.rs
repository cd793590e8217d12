//! Creates the Iceberg tables of new feature groups together with the groups, before their first events: Iceberg
//! clients open a table before it has rows.

use std::collections::BTreeSet;
use std::future;
use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::{Error, Warehouse};
use granary_runtime::{Backoff, Runtime};
use granary_types::{FeatureGroup, FeatureGroupId, FeatureGroupStatus, with_causes};
use tokio::sync::watch;

use crate::metadata::MetadataPublisher;
use crate::trim_points::TrimPoints;

/// The task that creates tables.
#[derive(Debug)]
pub(crate) struct TableCreator {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) trim_points: TrimPoints,
    pub(crate) publisher: Arc<MetadataPublisher>,
    /// Pauses while there is a table that could not be created.
    pub(crate) backoff: Backoff,
}

impl TableCreator {
    /// Creates tables whenever the catalog shows new groups. Never ends.
    pub(crate) async fn run(&self) {
        let (mut catalog, mut created, mut backoff) = (self.catalog.clone(), BTreeSet::new(), self.backoff.clone());
        loop {
            let view = catalog.borrow_and_update().clone();
            let groups: Vec<_> = view.groups().filter(|group| needs_table(group)).cloned().collect();
            let live: BTreeSet<FeatureGroupId> = groups.iter().map(|group| group.id).collect();
            created.retain(|id| live.contains(id));
            for group in groups.iter().filter(|group| !created.contains(&group.id)).collect::<Vec<_>>() {
                if self.create(&view, group).await {
                    created.insert(group.id);
                }
            }
            let retry = async {
                match created.len() < live.len() {
                    true => self.runtime.sleep(backoff.next_pause(&self.runtime)).await,
                    false => future::pending().await,
                }
            };
            tokio::select! {
                changed = catalog.changed() => match changed {
                    Ok(()) => backoff.reset(),
                    Err(_) => future::pending().await,
                },
                () = retry => {}
            }
        }
    }

    /// Returns whether the group's table exists now.
    async fn create(&self, catalog: &CatalogView, group: &FeatureGroup) -> bool {
        // A table that may have been lost must not start again empty.
        let may_create = self.trim_points.is_untrimmed(group.id, catalog.shards().iter().map(|shard| shard.stream));
        match self.runtime.run_outside_simulation(self.open_or_create(group, may_create)).await {
            Ok(exists) => exists,
            Err(error) => {
                let error = with_causes(&error);
                tracing::debug!(group = group.name, error, "create the table of a new group, retrying later");
                false
            }
        }
    }

    async fn open_or_create(&self, group: &FeatureGroup, may_create: bool) -> Result<bool, Error> {
        let table = match may_create {
            true => Some(self.warehouse.table(group).await?),
            false => self.warehouse.existing_table(group).await?,
        };
        if let Some(table) = &table {
            self.publisher.queue(table);
        }
        Ok(table.is_some())
    }
}

fn needs_table(group: &FeatureGroup) -> bool {
    group.is_iceberg() && group.status == FeatureGroupStatus::Created
}
