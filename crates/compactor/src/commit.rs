//! Writes the rows of a flush into one table, and commits them together with the offsets that they reach.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use granary_offline_store::{CommitOutcome, OfflineRow, OfflineTable, OffsetMove, Warehouse};
use granary_runtime::Runtime;
use granary_types::{FeatureGroup, StreamId};

use crate::audit::{check_history, open_existing};
use crate::failpoint::Failpoint;
use crate::maintenance::OptimizeTrigger;
use crate::metrics::{Metrics, RowTimes};
use crate::tables::brought_up_to_date;
use crate::turns::FlushCounts;
use crate::{Error, Settings};

/// The rows of one flush for one table.
#[derive(Debug)]
pub(crate) struct TableBatch {
    pub(crate) group: Arc<FeatureGroup>,
    /// Rows of all streams.
    pub(crate) rows: Vec<OfflineRow>,
    /// The offsets that the table must have reached already, by stream.
    pub(crate) trim_points: BTreeMap<StreamId, u64>,
}

impl TableBatch {
    /// The last event of each stream.
    fn last_events(&self) -> BTreeMap<StreamId, u64> {
        let mut last_events = BTreeMap::new();
        for row in &self.rows {
            let last = last_events.entry(row.stream).or_insert(row.sequence);
            *last = row.sequence.max(*last);
        }
        last_events
    }
}

/// A batch that is committed.
#[derive(Debug)]
pub(crate) struct CommittedBatch {
    pub(crate) table: OfflineTable,
    /// For each stream of the batch: its offset as read back, which is not lower than the batch's last event of it.
    pub(crate) offsets: HashMap<StreamId, u64>,
}

/// Writes batches into tables.
#[derive(Debug)]
pub(crate) struct TableWriter {
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) runtime: Runtime,
    pub(crate) settings: Settings,
    pub(crate) metrics: Metrics,
    pub(crate) rewrites: Arc<OptimizeTrigger>,
    pub(crate) flushes: FlushCounts,
}

impl TableWriter {
    /// Writes a batch into its table, commits it, and reads the offsets back. `table` is the group's open handle, if
    /// there is one. After an error the handle is dropped, and the next one begins with what the log says.
    ///
    /// # Errors
    /// [`Error::OffsetConflict`] if another compactor committed first, [`Error::DataLoss`], [`Error::NotCovered`],
    /// [`Error::Table`].
    pub(crate) async fn write_and_commit(
        &self,
        table: Option<OfflineTable>,
        batch: TableBatch,
    ) -> Result<CommittedBatch, Error> {
        let group = batch.group.id;
        let failed = |source| Error::Table { group, source };
        let runtime = &self.runtime;
        let mut table = match runtime
            .run_outside_simulation(brought_up_to_date(table, OfflineTable::follow_flushes))
            .await
            .map_err(failed)?
        {
            Some(table) => table,
            // A table that existed must not start again empty.
            None if batch.trim_points.is_empty() => {
                runtime.run_outside_simulation(self.warehouse.table(&batch.group)).await.map_err(failed)?
            }
            None => {
                let opened = open_existing(&self.warehouse, &batch.group, &batch.trim_points);
                runtime.run_outside_simulation(opened).await?
            }
        };
        runtime.run_outside_simulation(check_history(&mut table, &batch.trim_points)).await?;
        runtime.run_outside_simulation(table.evolve_schema(&batch.group)).await.map_err(failed)?;
        let last_events = batch.last_events();
        let streams: Vec<StreamId> = last_events.keys().copied().collect();
        let committed = runtime.run_outside_simulation(table.loaded_offsets(&streams)).await.map_err(failed)?;
        let mut rows = batch.rows;
        rows.retain(|row| row.sequence > committed[&row.stream]);
        if !rows.is_empty() {
            self.commit(&mut table, rows, &offset_moves(&committed, &last_events)).await?;
        }
        self.settings.reached(Failpoint::Committed).await;
        runtime.run_outside_simulation(table.follow_flushes()).await.map_err(failed)?;
        let offsets = runtime.run_outside_simulation(table.durable_offsets(&streams)).await.map_err(failed)?;
        for (stream, events) in last_events {
            let offset = offsets[&stream];
            if offset < events {
                return Err(Error::NotCovered { stream, group, offset, events });
            }
        }
        Ok(CommittedBatch { table, offsets })
    }

    /// Writes the files, then makes one commit.
    async fn commit(&self, table: &mut OfflineTable, rows: Vec<OfflineRow>, moves: &[OffsetMove]) -> Result<(), Error> {
        let (group, metrics) = (table.group().id, &self.metrics);
        let failed = |source| Error::Table { group, source };
        let times = RowTimes::of(&rows);
        let files = self.runtime.run_outside_simulation(table.write_files(rows)).await.map_err(failed)?;
        self.settings.reached(Failpoint::FilesWritten).await;
        match self.runtime.run_outside_simulation(table.append(&files, moves)).await.map_err(failed)? {
            CommitOutcome::Committed(version) => {
                let rows: usize = files.iter().map(|file| file.rows).sum();
                tracing::debug!(table = %table.url(), version, rows, files = files.len(), "committed");
                metrics.commits.inc();
                metrics.freshness.committed(group, &times, self.runtime.now_micros());
                metrics.rows.inc_by(rows as u64);
                metrics.files.inc_by(files.len() as u64);
                metrics.file_bytes.inc_by(files.iter().map(|file| file.size).sum());
                Ok(())
            }
            // The offsets that are read back afterwards show it too.
            CommitOutcome::AlreadyCommitted => {
                metrics.conflicts.inc();
                Ok(())
            }
            CommitOutcome::Conflict => {
                metrics.conflicts.inc();
                Err(Error::OffsetConflict { group })
            }
        }
    }
}

/// The offsets that a commit moves from `committed` to the last events of its streams.
fn offset_moves(committed: &HashMap<StreamId, u64>, last_events: &BTreeMap<StreamId, u64>) -> Vec<OffsetMove> {
    let moves =
        last_events.iter().map(|(stream, new)| OffsetMove { stream: *stream, expected: committed[stream], new: *new });
    moves.filter(|offset| offset.new > offset.expected).collect()
}
