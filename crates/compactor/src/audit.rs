//! Checks that offline tables still hold the events that were trimmed from the change logs (CP-2), also those tables
//! that get no new events, and the loads, imports and purges that the catalog knows of.
//!
//! The auditor lists the files that a reader needs to open a table. It reads all of them only if one of those that it
//! has read before is gone or has changed, or if there is a new checkpoint. So a table at rest costs two requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_offline_store::{LogSegment, OfflineTable, Warehouse};
use granary_runtime::Runtime;
use granary_types::{FeatureGroup, FeatureGroupId, FeatureGroupStatus, StreamId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::metadata::MetadataPublisher;
use crate::tables::FailingTables;
use crate::trim_points::TrimPoints;
use crate::{Error, Settings};

/// The least time between two audits of a healthy table in a bucket, where each request costs money.
const PAUSE_IN_BUCKETS: Duration = Duration::from_mins(20);

/// The task that audits one table after the other.
#[derive(Debug)]
pub(crate) struct Auditor {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) trim_points: TrimPoints,
    pub(crate) failing: FailingTables,
    pub(crate) publisher: Arc<MetadataPublisher>,
    pub(crate) settings: Settings,
}

/// A table that has passed an audit, and the files of its log that the audit has read.
#[derive(Debug)]
struct AuditedTable {
    table: OfflineTable,
    log: LogSegment,
    audited_at: Instant,
}

impl Auditor {
    /// Audits one table in each interval. Never ends.
    pub(crate) async fn run(&self) {
        let (mut schedule, mut audited) = (AuditSchedule::default(), BTreeMap::new());
        loop {
            self.runtime.sleep(self.settings.audit_interval).await;
            let mut groups = self.trim_points.groups();
            groups.extend(self.catalog.borrow().warehouse.iter().flat_map(|warehouse| warehouse.witnesses.keys()));
            let Some(id) = schedule.next_group(&groups, &self.failing) else { continue };
            let is_recent = |it: &AuditedTable| self.runtime.instant() < it.audited_at + PAUSE_IN_BUCKETS;
            if self.warehouse.is_bucket() && !self.failing.contains(id) && audited.get(&id).is_some_and(is_recent) {
                continue;
            }
            let known = audited.remove(&id);
            let live =
                |group: &Arc<FeatureGroup>| group.offline.is_some() && group.status == FeatureGroupStatus::Created;
            let Some(group) = self.catalog.borrow().group_by_id(id).cloned().filter(live) else {
                self.failing.clear_unless_kept(id, self.runtime.instant());
                continue;
            };
            let mut result = self.runtime.run_outside_simulation(self.audit(&group, known)).await;
            if matches!(result, Err(Error::Table { .. })) {
                // An erasure may have deleted the commits while they were read.
                result = self.runtime.run_outside_simulation(self.audit(&group, None)).await;
            }
            match result {
                Ok(table) => {
                    self.failing.clear_unless_kept(id, self.runtime.instant());
                    audited.extend((audited.len() < self.settings.tables_open_max).then_some((id, table)));
                }
                Err(error) => self.failing.record(&group, &error),
            }
        }
    }

    /// Checks that a table can be opened, and has its history.
    ///
    /// # Errors
    /// [`Error::DataLoss`], [`Error::Table`].
    async fn audit(&self, group: &Arc<FeatureGroup>, known: Option<AuditedTable>) -> Result<AuditedTable, Error> {
        let failed = |source| Error::Table { group: group.id, source };
        let trim_points = self.trim_points.of_group(group.id);
        let log = self.warehouse.log_segment(group).await.map_err(failed)?;
        let is_unchanged = known.as_ref().is_some_and(|known| known.log == log);
        let mut table = match known.filter(|known| log.extends(&known.log)) {
            Some(AuditedTable { mut table, .. }) if !is_unchanged => {
                table.refresh().await.map_err(failed)?;
                table
            }
            Some(known) => known.table,
            None if trim_points.is_empty() => {
                let table = self.warehouse.existing_table(group).await.map_err(failed)?;
                table.ok_or_else(|| failed(granary_offline_store::Error::ChangesLost { group: group.name.clone() }))?
            }
            None => open_existing(&self.warehouse, group, &trim_points).await?,
        };
        check_history(&mut table, &trim_points).await?;
        if !is_unchanged {
            self.warehouse.check_witness(group, Some(&table)).await.map_err(failed)?;
        }
        table.evolve_schema(group).await.map_err(failed)?;
        if !is_unchanged || self.publisher.iceberg.is_failing(group.id) {
            self.publisher.queue(&table);
        }
        Ok(AuditedTable { table, log, audited_at: self.runtime.instant() })
    }
}

/// Says which table is checked next. Every second turn belongs to the tables that fail, so that it is soon reported
/// when they work again.
#[derive(Debug, Default)]
struct AuditSchedule {
    last: Option<FeatureGroupId>,
    last_failing: Option<FeatureGroupId>,
    is_turn_of_failing: bool,
}

impl AuditSchedule {
    /// The feature group whose table is checked next. `groups` are those whose tables have something to lose.
    fn next_group(&mut self, groups: &BTreeSet<FeatureGroupId>, failing: &FailingTables) -> Option<FeatureGroupId> {
        self.is_turn_of_failing = !self.is_turn_of_failing;
        let failing = failing.next_group(self.last_failing).filter(|_| self.is_turn_of_failing);
        // A table that has nothing to lose yet is tried again with its next events.
        if let Some(failing) = failing.filter(|failing| groups.contains(failing)) {
            self.last_failing = Some(failing);
            return Some(failing);
        }
        self.last = groups.iter().find(|group| Some(**group) > self.last).or(groups.first()).copied();
        self.last
    }
}

/// Opens a table that must exist, because its group has trim points.
///
/// # Errors
/// [`Error::DataLoss`] if it does not exist, [`Error::Table`].
pub(crate) async fn open_existing(
    warehouse: &Warehouse,
    group: &Arc<FeatureGroup>,
    trim_points: &BTreeMap<StreamId, u64>,
) -> Result<OfflineTable, Error> {
    let failed = |source| Error::Table { group: group.id, source };
    if let Some(table) = warehouse.existing_table(group).await.map_err(failed)? {
        return Ok(table);
    }
    let location = warehouse.table_url(group).map_err(failed)?.to_string();
    let (stream, trimmed) = trim_points.first_key_value().expect("a group with trim points");
    Err(Error::DataLoss { group: group.id, location, stream: *stream, offset: 0, trimmed: *trimmed })
}

/// Checks that the offsets of the loaded version have reached the trim points, which must have been read before it.
///
/// # Errors
/// [`Error::DataLoss`] if one has not, [`Error::Table`].
pub(crate) async fn check_history(
    table: &mut OfflineTable,
    trim_points: &BTreeMap<StreamId, u64>,
) -> Result<(), Error> {
    let group = table.group().id;
    let streams: Vec<StreamId> = trim_points.keys().copied().collect();
    let offsets = table.loaded_offsets(&streams).await.map_err(|source| Error::Table { group, source })?;
    for (stream, trimmed) in trim_points {
        let offset = offsets[stream];
        if offset < *trimmed {
            let location = table.url().to_string();
            return Err(Error::DataLoss { group, location, stream: *stream, offset, trimmed: *trimmed });
        }
    }
    Ok(())
}
