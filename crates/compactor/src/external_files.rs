//! Imports files that other programs wrote into the directories of feature groups' tables.
//!
//! To list a directory may take long. The importer therefore runs next to the flushes, with table handles of its own,
//! and delays nothing. It scans one group at a time, and all of them once in an interval. Idle tables take
//! turns, and a table with very many files is scanned less often.

use std::collections::{BTreeMap, BTreeSet};
use std::future;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::watch::own_cluster;
use granary_catalog::{CatalogView, set_warehouse};
use granary_offline_store::{ImportSummary, OfflineTable, RejectedFiles, Warehouse};
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use granary_types::{ApiError, FeatureGroup, FeatureGroupId, TableWitness, with_causes};
use tokio::sync::watch;

use crate::Error;
use crate::metadata::MetadataPublisher;
use crate::metrics::{EXTERNAL_FILE_OUTCOMES, Metrics};
use crate::tables::{FailingTables, refreshed};
use crate::trim_points::TrimPoints;
use crate::turns::Turns;

/// The most refused files, and the most removed files, that the log names for one scan.
const LOGGED_FILES_MAX: usize = 20;
/// A table may cost the listing of this many objects for each interval, which are ten requests. A larger one skips
/// scans.
const OBJECTS_PER_SCAN: usize = 10_000;
/// The most scans that a table skips in a row: an hour by default. Files that wait for days are too old to be imported.
const SKIPPED_SCANS_MAX: usize = 119;

/// The task that scans for files and imports them.
#[derive(Debug)]
pub(crate) struct FileImporter {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) trim_points: TrimPoints,
    pub(crate) publisher: Arc<MetadataPublisher>,
    pub(crate) failing: FailingTables,
    pub(crate) metrics: Metrics,
    /// The pause between two scans of all groups. Zero means that there are none.
    pub(crate) interval: Duration,
    /// The number of table handles that are kept open between scans.
    pub(crate) open_max: usize,
}

/// What the importer remembers between scans.
#[derive(Debug, Default)]
struct ScanState {
    open_tables: BTreeMap<FeatureGroupId, OfflineTable>,
    rejected: BTreeMap<FeatureGroupId, RejectedFiles>,
    /// Groups whose last scan failed, which is logged once.
    failing: BTreeSet<FeatureGroupId>,
    /// Groups for which import is suspended, which is logged once.
    suspended: BTreeSet<FeatureGroupId>,
    /// The witnesses of the tables that were scanned in this round.
    witnesses: BTreeMap<FeatureGroupId, TableWitness>,
}

impl ScanState {
    /// Drops the state of all groups but these.
    fn retain(&mut self, live: &BTreeSet<FeatureGroupId>) {
        self.open_tables.retain(|id, _| live.contains(id));
        self.rejected.retain(|id, _| live.contains(id));
        self.failing.retain(|id| live.contains(id));
        self.suspended.retain(|id| live.contains(id));
    }

    /// The number of files that are refused or wait, by the names of the groups that have some.
    fn files_not_imported(&self, groups: &[Arc<FeatureGroup>]) -> BTreeMap<String, u64> {
        let count = |group: &FeatureGroup| self.rejected.get(&group.id).map_or(0, RejectedFiles::files_not_imported);
        groups.iter().map(|group| (group.name.clone(), count(group))).filter(|(_, files)| *files > 0).collect()
    }
}

impl FileImporter {
    /// Scans all groups, again and again. Never ends.
    pub(crate) async fn run(&self, mut turns: Turns) {
        if self.interval.is_zero() {
            return future::pending().await;
        }
        let mut state = ScanState::default();
        let channels =
            ChannelPool::new(&self.runtime, granary_transport::Settings::default(), own_cluster(&self.catalog));
        for round in 0..usize::MAX {
            self.runtime.sleep(self.interval).await;
            let catalog = self.catalog.borrow().clone();
            let groups: Vec<Arc<FeatureGroup>> =
                catalog.groups().filter(|it| it.takes_external_files()).cloned().collect();
            state.retain(&groups.iter().map(|group| group.id).collect());
            for group in turns.next(&catalog, &groups) {
                let listed = state.rejected.get(&group.id).map_or(0, RejectedFiles::listed_objects);
                if !round.is_multiple_of(1 + (listed / OBJECTS_PER_SCAN).min(SKIPPED_SCANS_MAX)) {
                    turns.repeat(group.id);
                    continue;
                }
                self.scan(&catalog, &group, &mut state).await;
                if state.failing.contains(&group.id) || state.suspended.contains(&group.id) {
                    turns.repeat(group.id);
                }
            }
            self.failing.set_files_not_imported(state.files_not_imported(&groups));
            if let Err(error) = self.record_changes(std::mem::take(&mut state.witnesses), &channels).await {
                tracing::warn!(%error, "record imports in the catalog, retrying after the next scan");
            }
        }
    }

    /// If tables are newer than the catalog says, makes the cluster refuse every earlier copy of the warehouse and of these tables.
    async fn record_changes(
        &self,
        mut witnesses: BTreeMap<FeatureGroupId, TableWitness>,
        channels: &ChannelPool,
    ) -> Result<(), ApiError> {
        let catalog = self.catalog.borrow().clone();
        let Some(recorded) = &catalog.warehouse else { return Ok(()) };
        witnesses.retain(|group, witness| *witness > recorded.witness(*group));
        if witnesses.is_empty() {
            return Ok(());
        }
        let failed = |error: granary_offline_store::Error| ApiError::new(error.kind(), with_causes(&error));
        recorded.check_location(self.warehouse.location())?;
        let token = self.warehouse.token().await.map_err(failed)?;
        recorded.check_token(token)?;
        self.warehouse.put_token(token + 1).await.map_err(failed)?;
        let nodes: Vec<_> = catalog.nodes().iter().filter_map(|node| channels.get(&node.address).ok()).collect();
        set_warehouse(&self.runtime, &nodes, recorded.raised_to(token + 1, &witnesses)).await
    }

    /// Imports the new files of one group, and logs the result.
    async fn scan(&self, catalog: &CatalogView, group: &Arc<FeatureGroup>, state: &mut ScanState) {
        let may_create = self.trim_points.is_untrimmed(group.id, catalog.shards().iter().map(|shard| shard.stream));
        let (table, rejected) = (state.open_tables.remove(&group.id), state.rejected.entry(group.id).or_default());
        let import = self.import(table, group, may_create, rejected);
        match self.runtime.run_outside_simulation(import).await {
            Ok(imported) => {
                if state.failing.remove(&group.id) {
                    tracing::info!(group = group.name, "import of external files works again");
                }
                let Some((table, summary, witness)) = imported else { return };
                state.witnesses.insert(group.id, witness);
                self.record(group, &summary);
                match &summary.suspended {
                    None => drop(state.suspended.remove(&group.id)),
                    Some(reason) if state.suspended.insert(group.id) => {
                        tracing::warn!(group = group.name, reason, "import of external files is suspended");
                    }
                    Some(_) => {}
                }
                self.publisher.queue(&table);
                if state.open_tables.len() < self.open_max {
                    state.open_tables.insert(group.id, table);
                }
            }
            Err(error) => {
                let (group, is_new, error) = (&group.name, state.failing.insert(group.id), with_causes(&error));
                if is_new {
                    tracing::warn!(group, error, "import external files, retrying later");
                } else {
                    tracing::debug!(group, error, "import of external files still fails");
                }
            }
        }
    }

    /// Imports the new files of one group. Returns the table's handle, if the table exists now. A table that never
    /// existed is created only if there are files for it, and only if `may_create` says that no data can be lost by it.
    ///
    /// # Errors
    /// [`Error::Table`]. The next scan tries again.
    async fn import(
        &self,
        table: Option<OfflineTable>,
        group: &Arc<FeatureGroup>,
        may_create: bool,
        rejected: &mut RejectedFiles,
    ) -> Result<Option<(OfflineTable, ImportSummary, TableWitness)>, Error> {
        let failed = |source| Error::Table { group: group.id, source };
        let table = match refreshed(table).await.map_err(failed)? {
            Some(table) => Some(table),
            None => self.warehouse.existing_table(group).await.map_err(failed)?,
        };
        let mut table = match table {
            Some(table) => table,
            None if may_create && self.warehouse.has_files(group).await.map_err(failed)? => {
                self.warehouse.table(group).await.map_err(failed)?
            }
            None => return Ok(None),
        };
        table.evolve_schema(group).await.map_err(failed)?;
        let summary = table.import_external_files(rejected).await.map_err(failed)?;
        let witness = table.witness().await.map_err(failed)?;
        Ok(Some((table, summary, witness)))
    }

    /// Counts and logs the result of a scan.
    fn record(&self, group: &FeatureGroup, summary: &ImportSummary) {
        let ImportSummary { files, rows, refused, removed, suspended: _ } = summary;
        for (outcome, count) in EXTERNAL_FILE_OUTCOMES.iter().zip([files.len(), refused.len(), removed.len()]) {
            self.metrics.external_files.with_label_values(&[outcome]).inc_by(count as u64);
        }
        self.metrics.rows.inc_by(*rows);
        if !files.is_empty() {
            tracing::info!(group = group.name, files = files.len(), rows, "imported external files");
        }
        for (path, reason) in refused.iter().take(LOGGED_FILES_MAX) {
            tracing::warn!(group = group.name, path, reason, "external file is refused and not imported");
        }
        for path in removed.iter().take(LOGGED_FILES_MAX) {
            let group = &group.name;
            tracing::warn!(group, path, "imported file was deleted or overwritten, its rows left the offline table");
        }
        let more = refused.len().saturating_sub(LOGGED_FILES_MAX) + removed.len().saturating_sub(LOGGED_FILES_MAX);
        if more > 0 {
            tracing::warn!(group = group.name, more, "more external files were refused or removed");
        }
    }
}
