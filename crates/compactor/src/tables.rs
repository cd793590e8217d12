//! The state of the offline tables: open handles, trim watermarks, and tables that fail.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::OfflineTable;
use granary_types::{FeatureGroup, FeatureGroupId, with_causes};

use crate::Error;
use crate::iceberg::IcebergPublisher;
use crate::trim_watermarks::TrimWatermarks;

/// The state of all tables, with an LRU cache of open handles.
#[derive(Debug)]
pub(crate) struct Tables {
    pub(crate) watermarks: TrimWatermarks,
    pub(crate) failing: FailingTables,
    publisher: Arc<IcebergPublisher>,
    /// The handles, each with the number of its last use.
    open: HashMap<FeatureGroupId, (u64, OfflineTable)>,
    open_max: usize,
    uses: u64,
}

impl Tables {
    pub(crate) fn new(publisher: Arc<IcebergPublisher>, open_max: usize) -> Self {
        let (watermarks, failing) = (TrimWatermarks::default(), FailingTables::default());
        Self { watermarks, failing, publisher, open: HashMap::new(), open_max, uses: 0 }
    }

    /// Takes the open handle of a group's table out of the cache.
    pub(crate) fn take(&mut self, group: FeatureGroupId) -> Option<OfflineTable> {
        self.open.remove(&group).map(|(_, table)| table)
    }

    /// Forgets the tables that are dropped.
    pub(crate) fn remove_dropped(&mut self, catalog: &CatalogView) {
        self.open.retain(|group, _| !catalog.is_dropped(*group));
        self.failing.0.retain(|group, _| !catalog.is_dropped(*group));
    }

    /// Puts a handle into the cache, and queues its version for the Iceberg publisher.
    pub(crate) fn put(&mut self, table: OfflineTable) {
        self.publisher.queue(&table);
        self.uses += 1;
        self.open.insert(table.group().id, (self.uses, table));
        if self.open.len() > self.open_max {
            let oldest = self.open.iter().min_by_key(|(_, (used, _))| *used).map(|(group, _)| *group);
            oldest.and_then(|group| self.open.remove(&group));
        }
    }
}

/// Brings an open handle up to date. `None` if its commits are gone, as after an erasure: the table must be opened again.
pub(crate) async fn refreshed(
    table: Option<OfflineTable>,
) -> Result<Option<OfflineTable>, granary_offline_store::Error> {
    let Some(mut table) = table else { return Ok(None) };
    match table.refresh().await {
        Err(granary_offline_store::Error::LogReplaced { .. }) => Ok(None),
        refreshed => refreshed.map(|()| Some(table)),
    }
}

/// The tables that cannot be written or read, with the reasons.
#[derive(Debug, Default)]
pub(crate) struct FailingTables(BTreeMap<FeatureGroupId, FailingTable>);

#[derive(Debug)]
struct FailingTable {
    group: Arc<FeatureGroup>,
    reason: String,
    is_data_loss: bool,
}

impl FailingTables {
    /// Records an error. Only the first one in a row is logged as an error, and one that turns into a data loss or
    /// back.
    pub(crate) fn record(&mut self, group: &Arc<FeatureGroup>, error: &Error) {
        let (name, reason) = (&group.name, with_causes(error));
        let is_data_loss = matches!(error, Error::DataLoss { .. });
        if self.0.get(&group.id).is_some_and(|known| known.is_data_loss == is_data_loss) {
            tracing::debug!(group = name, error = reason, "offline table still fails");
        } else {
            tracing::error!(group = name, error = reason, "offline table fails, retrying from the committed offsets");
        }
        self.0.insert(group.id, FailingTable { group: group.clone(), reason, is_data_loss });
    }

    /// Records that a table works.
    pub(crate) fn clear(&mut self, group: FeatureGroupId) {
        if let Some(failing) = self.0.remove(&group) {
            tracing::info!(group = failing.group.name, "offline table works again");
        }
    }

    /// The first group after `last`, or the first of all.
    pub(crate) fn next_group(&self, last: Option<FeatureGroupId>) -> Option<FeatureGroupId> {
        let after = self.0.keys().find(|group| last.is_none_or(|last| **group > last));
        after.or_else(|| self.0.keys().next()).copied()
    }

    /// The number of tables that fail, and how many of them have lost data.
    pub(crate) fn count(&self) -> (usize, usize) {
        (self.0.len(), self.0.values().filter(|failing| failing.is_data_loss).count())
    }

    /// A line of text for each table, for `granary status`.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.values().map(|failing| format!("{}: {}", failing.group.name, failing.reason)).collect()
    }
}
