//! Table maintenance in the background: applies retention, combines small files, and deletes replaced ones.
//!
//! It works on one table at a time, with handles of its own, and delays no flush. Each step is fenced by its commit, so
//! several compactors and the `granary offline` commands may do the same work at once.

use std::collections::BTreeMap;
use std::future;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_offline_store::{OfflineTable, OptimizeScope, Warehouse};
use granary_proto::internal::ReadSegmentsRequest;
use granary_runtime::Runtime;
use granary_shard_client::ReplicaPolicy;
use granary_types::{FeatureGroup, FeatureGroupId, FeatureGroupStatus, Granularity, with_causes};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::audit::check_history;
use crate::change_log_reader::ChangeLogReader;
use crate::metadata::MetadataPublisher;
use crate::metrics::Metrics;
use crate::trim_points::TrimPoints;
use crate::turns::Turns;
use crate::{Error, Settings};

/// A vacuum lists all files of a table, so only the first of this many rounds has one.
const ROUNDS_PER_VACUUM: u64 = 36;
/// A table is maintained after this many flushes, without waiting for the next round. A query reads a file for each.
const FLUSHES_PER_OPTIMIZE: u32 = 64;

/// Counts the flushes of each table since the last round, and wakes the maintainer when a table has had enough.
#[derive(Debug, Default)]
pub(crate) struct OptimizeTrigger {
    flushes: Mutex<BTreeMap<FeatureGroupId, u32>>,
    is_due: Notify,
}

impl OptimizeTrigger {
    pub(crate) fn note_flush(&self, group: FeatureGroupId) {
        let mut flushes = self.flushes.lock();
        let count = flushes.entry(group).or_default();
        *count = count.saturating_add(1);
        if *count == FLUSHES_PER_OPTIMIZE {
            self.is_due.notify_one();
        }
    }

    /// Waits until tables have had enough flushes, and returns their groups.
    async fn due_groups(&self) -> Vec<FeatureGroupId> {
        self.is_due.notified().await;
        self.flushes.lock().extract_if(.., |_, count| *count >= FLUSHES_PER_OPTIMIZE).map(|(group, _)| group).collect()
    }
}

/// The task that maintains all tables.
#[derive(Debug)]
pub(crate) struct TableMaintainer {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) publisher: Arc<MetadataPublisher>,
    pub(crate) metrics: Metrics,
    pub(crate) settings: Settings,
    pub(crate) trigger: Arc<OptimizeTrigger>,
}

impl TableMaintainer {
    /// Maintains all tables, again and again. Never ends.
    pub(crate) async fn run(&self, mut turns: Turns) {
        if self.settings.maintenance_interval == Duration::ZERO {
            return future::pending().await;
        }
        for round in 0..u64::MAX {
            let next_round = self.runtime.instant() + self.settings.maintenance_interval;
            while self.runtime.instant() < next_round
                && let Ok(due) = tokio::time::timeout_at(next_round, self.trigger.due_groups()).await
            {
                self.maintain_all(|group| due.contains(&group.id), false).await;
            }
            self.trigger.flushes.lock().clear();
            let (catalog, vacuums) = (self.catalog.borrow().clone(), round % ROUNDS_PER_VACUUM == 0);
            let due = turns.next(&catalog, &Vec::from_iter(catalog.groups_with_versions().cloned()));
            self.maintain_all(|group| vacuums || due.iter().any(|it| it.id == group.id), vacuums).await;
        }
    }

    async fn maintain_all(&self, is_wanted: impl Fn(&FeatureGroup) -> bool, vacuums: bool) {
        let catalog = self.catalog.borrow().clone();
        // Without them, a table that has lost history would not be recognised.
        let trim_points = match read_trim_points(&self.runtime, &catalog, self.settings.call_timeout).await {
            Ok(trim_points) => trim_points,
            Err(error) => return self.failed("all", &error),
        };
        // The retention also holds for the table of a deleted group, which gets no new files.
        let kept =
            catalog.deleted_groups().into_iter().filter(|it| vacuums && it.status == FeatureGroupStatus::Deleted);
        let groups =
            catalog.groups_with_versions().chain(kept).filter(|group| group.offline.is_some() && is_wanted(group));
        for group in groups.cloned().collect::<Vec<_>>() {
            if let Err(error) = self.runtime.run_outside_simulation(self.maintain(&group, &trim_points, vacuums)).await
            {
                self.failed(&group.short_reference(), &error);
            }
        }
    }

    fn failed(&self, group: &str, error: &Error) {
        self.metrics.maintenance_failures.inc();
        tracing::warn!(group, error = with_causes(error), "maintain offline table, retrying in the next round");
    }

    async fn maintain(&self, group: &FeatureGroup, trim_points: &TrimPoints, vacuums: bool) -> Result<(), Error> {
        let failed = |source| Error::Table { group: group.id, source };
        let Some(mut table) = self.warehouse.existing_table(group).await.map_err(failed)? else { return Ok(()) };
        if group.status != FeatureGroupStatus::Created && table.retention().map_err(failed)?.is_none() {
            return Ok(());
        }
        check_history(&mut table, &trim_points.of_group(group.id)).await?;
        let maintained = self.change(&mut table, vacuums).await;
        self.publisher.queue(&table);
        maintained.map_err(failed)
    }

    async fn change(&self, table: &mut OfflineTable, vacuums: bool) -> Result<(), granary_offline_store::Error> {
        // Directories by the hour are SageMaker's layout. Its users read them without the log, and would see the rows of
        // replaced files twice.
        if table.group().offline.as_ref().is_some_and(|offline| offline.granularity != Granularity::Hour) {
            let plan = table.plan_optimize(OptimizeScope::SizeTiered)?;
            self.metrics.optimized_files.inc_by(table.optimize(&plan, &|_| true).await?.removed_files as u64);
        }
        let expired = table.apply_retention().await;
        self.metrics.expired_files.inc_by(expired.as_ref().map_or(0, |files| *files as u64));
        if vacuums {
            let plan = table.plan_vacuum(None).await?;
            let files = plan.file_count() as u64;
            table.vacuum(plan).await?;
            self.metrics.vacuumed_files.inc_by(files);
        }
        expired.map(drop)
    }
}

/// Reads the trim points from one replica of each shard. A replica that lags has lower trim points.
async fn read_trim_points(
    runtime: &Runtime,
    catalog: &Arc<CatalogView>,
    call_timeout: Duration,
) -> Result<TrimPoints, Error> {
    let (_catalog, view) = watch::channel(Arc::clone(catalog));
    let reader = ChangeLogReader::new(runtime, view, call_timeout);
    let trim_points = TrimPoints::default();
    for shard in catalog.shards() {
        let stream = shard.stream;
        // No sequence number is higher, so the response has no events.
        let after_sequence = i64::MAX.cast_unsigned();
        let request = ReadSegmentsRequest { shard: shard.id.0, after_sequence, ..Default::default() };
        let response = reader.read_segments(request, ReplicaPolicy::Any).await;
        let response = response.map_err(|source| Error::ReadChangeLog { stream, source })?;
        trim_points.record(stream, &response);
    }
    Ok(trim_points)
}
