//! The state of the offline tables: open handles, trim points, and tables that fail.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_catalog::CatalogView;
use granary_offline_store::OfflineTable;
use granary_types::{FeatureGroup, FeatureGroupId, damage, with_causes};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Error;
use crate::metadata::MetadataPublisher;
use crate::metrics::Metrics;
use crate::trim_points::TrimPoints;

/// The state of all tables, with an LRU cache of open handles.
#[derive(Debug)]
pub(crate) struct Tables {
    pub(crate) trim_points: TrimPoints,
    pub(crate) failing: FailingTables,
    publisher: Arc<MetadataPublisher>,
    /// The handles, each with the number of its last use.
    open: HashMap<FeatureGroupId, (u64, OfflineTable)>,
    open_max: usize,
    uses: u64,
}

impl Tables {
    pub(crate) fn new(publisher: Arc<MetadataPublisher>, metrics: &Metrics, open_max: usize) -> Self {
        let failing = FailingTables {
            tables: Arc::default(),
            not_imported: Arc::default(),
            damaged: Arc::default(),
            metrics: metrics.clone(),
        };
        Self { trim_points: TrimPoints::default(), failing, publisher, open: HashMap::new(), open_max, uses: 0 }
    }

    /// Takes the open handle of a group's table out of the cache. A table that fails has none: its handle would not
    /// notice damage in the commits that it has already read.
    pub(crate) fn take(&mut self, group: FeatureGroupId) -> Option<OfflineTable> {
        self.open.remove(&group).map(|(_, table)| table).filter(|_| !self.failing.contains(group))
    }

    /// Forgets the tables that are dropped.
    pub(crate) fn remove_dropped(&mut self, catalog: &CatalogView) {
        self.open.retain(|group, _| !catalog.is_dropped(*group));
        self.failing.remove_dropped(catalog);
    }

    /// Puts a handle into the cache, and queues its version for checkpoints and Iceberg metadata.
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
    brought_up_to_date(table, OfflineTable::refresh).await
}

/// As [`refreshed`], by `update`.
pub(crate) async fn brought_up_to_date(
    table: Option<OfflineTable>,
    update: fn(&mut OfflineTable) -> BoxFuture<'_, Result<(), granary_offline_store::Error>>,
) -> Result<Option<OfflineTable>, granary_offline_store::Error> {
    let Some(mut table) = table else { return Ok(None) };
    match update(&mut table).await {
        Err(granary_offline_store::Error::LogReplaced { .. }) => Ok(None),
        refreshed => refreshed.map(|()| Some(table)),
    }
}

/// The tables that cannot be written or read, with the reasons. Clones share their contents.
#[derive(Debug, Clone)]
pub(crate) struct FailingTables {
    tables: Arc<Mutex<BTreeMap<FeatureGroupId, FailingTable>>>,
    /// The number of external files whose rows a table lacks, by the name of its group.
    not_imported: Arc<Mutex<BTreeMap<String, u64>>>,
    /// The number of damaged files of a table, by the name of its group.
    damaged: Arc<Mutex<BTreeMap<String, usize>>>,
    metrics: Metrics,
}

#[derive(Debug)]
struct FailingTable {
    group: Arc<FeatureGroup>,
    reason: String,
    is_data_loss: bool,
    /// The table refuses writes, so until then an audit, which only reads, proves nothing.
    kept_until: Option<Instant>,
}

impl FailingTables {
    /// Records an error. Only the first one in a row is logged as an error, and one that turns into a data loss or
    /// back.
    pub(crate) fn record(&self, group: &Arc<FeatureGroup>, error: &Error) {
        let (name, reason) = (&group.name, with_causes(error));
        let is_data_loss = match error {
            Error::Table { source, .. } => source.is_loss_of_commits(),
            error => matches!(error, Error::DataLoss { .. }),
        };
        let mut failing = self.tables.lock();
        if failing.get(&group.id).is_some_and(|known| known.is_data_loss == is_data_loss) {
            tracing::debug!(group = name, error = reason, "offline table still fails");
        } else {
            tracing::error!(group = name, error = reason, "offline table fails, retrying from the committed offsets");
        }
        let kept_until = failing.get(&group.id).and_then(|known| known.kept_until);
        failing.insert(group.id, FailingTable { group: group.clone(), reason, is_data_loss, kept_until });
        self.update_metrics(&failing);
    }

    /// Records that the events of a failing table are held, and will be tried again before `until`.
    pub(crate) fn keep_until(&self, group: FeatureGroupId, until: Instant) {
        self.tables.lock().entry(group).and_modify(|table| table.kept_until = Some(until));
    }

    /// Records that an audit has found no fault.
    pub(crate) fn clear_unless_kept(&self, group: FeatureGroupId, now: Instant) {
        if self.tables.lock().get(&group).is_some_and(|table| table.kept_until <= Some(now)) {
            self.clear(group);
        }
    }

    /// Records that a table works.
    pub(crate) fn clear(&self, group: FeatureGroupId) {
        let mut failing = self.tables.lock();
        if let Some(table) = failing.remove(&group) {
            tracing::info!(group = table.group.name, "offline table works again");
            self.update_metrics(&failing);
        }
    }

    pub(crate) fn remove_dropped(&self, catalog: &CatalogView) {
        let mut failing = self.tables.lock();
        failing.retain(|group, _| !catalog.is_dropped(*group));
        self.update_metrics(&failing);
    }

    pub(crate) fn contains(&self, group: FeatureGroupId) -> bool {
        self.tables.lock().contains_key(&group)
    }

    /// The first group after `last`, or the first of all.
    pub(crate) fn next_group(&self, last: Option<FeatureGroupId>) -> Option<FeatureGroupId> {
        let failing = self.tables.lock();
        let after = failing.keys().find(|group| last.is_none_or(|last| **group > last));
        after.or_else(|| failing.keys().next()).copied()
    }

    fn update_metrics(&self, failing: &BTreeMap<FeatureGroupId, FailingTable>) {
        let lost = failing.values().filter(|table| table.is_data_loss).count();
        self.metrics.failing_tables.set(i64::try_from(failing.len()).unwrap_or(i64::MAX));
        self.metrics.lost_tables.set(i64::try_from(lost).unwrap_or(i64::MAX));
    }

    /// Replaces the numbers of external files that are refused or wait, which are given by the names of their groups.
    pub(crate) fn set_files_not_imported(&self, counts: BTreeMap<String, u64>) {
        self.metrics.files_not_imported.set(i64::try_from(counts.values().sum::<u64>()).unwrap_or(i64::MAX));
        *self.not_imported.lock() = counts;
    }

    /// Replaces the numbers of damaged files, which are given by the names of their groups.
    pub(crate) fn set_damaged_files(&self, counts: BTreeMap<String, usize>) {
        self.metrics.damaged_files.set(i64::try_from(counts.values().sum::<usize>()).unwrap_or(i64::MAX));
        *self.damaged.lock() = counts;
    }

    /// A line of text for each table that fails, is damaged or lacks the rows of external files, for `granary status`.
    pub(crate) fn lines(&self) -> Vec<String> {
        let failing = |table: &FailingTable| format!("{}: {}", table.group.name, table.reason);
        let mut lines: Vec<String> = self.tables.lock().values().map(failing).collect();
        lines.extend(self.not_imported.lock().iter().map(|(name, files)| {
            format!(
                "{name}: external files are not imported, and `granary offline status {name}` says why: files={files}"
            )
        }));
        lines.extend(self.damaged.lock().iter().map(|(name, files)| damage::status_line(name, *files)));
        lines
    }
}
