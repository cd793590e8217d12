//! Runs a join: chooses for the next rows of the spine between a block in memory and a chunk on disk.
//!
//! A *chunk* has as many rows as fit into temporary files with their features. It is [joined in the order of the record
//! identifier](super::sorted_join), so all its blocks together read each history about once. Blocks in the order of the
//! spine each read the whole history. They are used if the spine is one block, if the histories are short, and if
//! temporary files cannot be written.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use datafusion::execution::TryEmitter;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricBuilder};
use futures::TryStreamExt;
use granary_types::{ApiError, ErrorKind};

use super::blocks::{BlockJoin, estimated_feature_bytes};
use super::history::History;
use super::plan::JoinPlan;
use super::sorted_join::{Limits, SortedJoin};
use super::spill::{SequentialFile, SequentialWriter};
use super::spine::JOINED_BATCH_ROWS;
use super::spine_reader::SpineReader;
use crate::Error;

/// The estimated size of a row's key and cut-off in a temporary file.
const SPILLED_LOOKUP_BYTES: usize = 48;

/// A join in progress.
pub(super) struct Execution<'a> {
    plan: &'a JoinPlan,
    blocks: BlockJoin<'a>,
    spine: SpineReader,
    /// The columns of the result.
    schema: SchemaRef,
    output: TryEmitter<RecordBatch, Error>,
    /// The histories, in sets with the same lookups.
    by_lookups: Vec<Vec<History>>,
    /// For each history of the plan, the index of its set.
    set_of: Vec<usize>,
    /// The estimated size in temporary files of a row's features, key and cut-off.
    spilled_row_bytes: usize,
    /// The length of the longest history.
    events_max: u64,
    /// For `EXPLAIN ANALYZE`.
    spilled_rows: Count,
    spilled_bytes: Count,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        (plan, schema): (&'a JoinPlan, SchemaRef),
        spine: SpineReader,
        reservation: MemoryReservation,
        metrics: &ExecutionPlanMetricsSet,
        output: TryEmitter<RecordBatch, Error>,
    ) -> Result<Self, Error> {
        let (mut by_lookups, mut set_of, mut events_max) = (Vec::<Vec<History>>::new(), Vec::new(), 0);
        for history in &plan.histories {
            let set = by_lookups.iter().position(|set| set[0].has_lookups_of(history)).unwrap_or(by_lookups.len());
            by_lookups.resize_with(by_lookups.len().max(set + 1), Vec::new);
            by_lookups[set].push(history.clone());
            set_of.push(set);
            // The files of a view's source are not sorted by the view's key, so a sorted spine would skip none of them.
            if history.view.is_none() {
                events_max = events_max.max(history.event_count()?);
            }
        }
        Ok(Self {
            blocks: BlockJoin::new(plan, &spine.schema, reservation, metrics)?,
            spilled_row_bytes: SPILLED_LOOKUP_BYTES + estimated_feature_bytes(&plan.histories)?.iter().sum::<usize>(),
            spilled_rows: MetricBuilder::new(metrics).spilled_rows(0),
            spilled_bytes: MetricBuilder::new(metrics).spilled_bytes(0),
            plan,
            spine,
            schema,
            output,
            by_lookups,
            set_of,
            events_max,
        })
    }

    /// Emits all joined rows, in the order of the spine.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let mut may_spill = true;
        while !self.spine.is_at_end().await? {
            if may_spill && self.is_chunk_cheaper() && !self.blocks.is_last(&mut self.spine).await? {
                may_spill = self.join_chunk().await?;
            } else if let Some(block) = self.blocks.next(&mut self.spine, &self.plan.histories).await? {
                for columns in block.columns()? {
                    self.emit(columns?).await?;
                }
            }
        }
        Ok(())
    }

    /// Spilling a row costs about as much as reading an event. So it pays if a history is longer than a block, and if a
    /// chunk has several blocks.
    fn is_chunk_cheaper(&self) -> bool {
        let rows = self.blocks.rows_max();
        self.events_max > rows as u64 && self.fits_in_files(2 * rows, 0)
    }

    /// A quarter of the budget is left for features that are wider than estimated.
    fn fits_in_files(&self, rows: usize, spine_bytes: usize) -> bool {
        spine_bytes + rows * self.spilled_row_bytes < self.plan.spill_budget_bytes() / 4 * 3
    }

    /// Joins and emits the next chunk. If memory or temporary files do not suffice, it returns the rows to the spine and
    /// `false`.
    async fn join_chunk(&mut self) -> Result<bool, Error> {
        let give_up = |error: ApiError| {
            tracing::warn!(%error, "cannot sort the spine of a join, reading the histories once for each block");
            Ok(false)
        };
        let mut file = match SequentialWriter::create(&self.plan.session, &self.spine.schema) {
            Ok(file) => file,
            Err(error) => return give_up(error),
        };
        let joined = async {
            self.spill_chunk(&mut file).await?;
            self.join_sorted(&file.written).await
        };
        let (joined, mut rows) = (joined.await, file.written.read()?);
        let mut joins = match joined {
            Err(Error::Refused(error)) if error.kind == ErrorKind::Overloaded => {
                self.spine.put_back_stream(rows);
                return give_up(error);
            }
            joined => joined?,
        };
        while let Some(batch) = rows.try_next().await? {
            let columns = self.joined_columns(&batch, &mut joins)?;
            self.emit(columns).await?;
        }
        Ok(true)
    }

    /// Moves the next rows of the spine to a file. Each row is either in the file or in the spine, also after an error.
    async fn spill_chunk(&mut self, file: &mut SequentialWriter) -> Result<(), Error> {
        while file.written.rows == 0 || self.fits_in_files(file.written.rows, file.written.bytes()) {
            let Some(batch) = self.spine.next(JOINED_BATCH_ROWS).await? else { break };
            if let Err(error) = file.write(&batch) {
                self.spine.put_back(&[batch]);
                return Err(error.into());
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Joins each set of histories to a chunk, and reserves the memory to read their features back.
    async fn join_sorted(&mut self, chunk: &SequentialFile) -> Result<Vec<SortedJoin>, Error> {
        let (mut joins, mut bytes) = (Vec::new(), chunk.bytes());
        for histories in &self.by_lookups {
            let limits = Limits {
                memory_bytes: self.plan.budget_bytes() / 4 / self.by_lookups.len(),
                spill_bytes: self.plan.spill_budget_bytes().saturating_sub(bytes),
            };
            let join = SortedJoin::run(&mut self.blocks, (chunk, &self.spine.schema), histories, limits).await?;
            bytes += join.spilled_bytes();
            joins.push(join);
        }
        self.blocks.reserve(joins.iter().map(SortedJoin::memory_bytes).sum())?;
        self.spilled_rows.add(chunk.rows);
        self.spilled_bytes.add(bytes);
        let metrics = &self.plan.environment.metrics;
        metrics.join_spilled_bytes.with_label_values(&[self.plan.method]).inc_by(bytes as u64);
        Ok(joins)
    }

    /// The columns of the next rows of a chunk, followed by their features in the order of the plan.
    fn joined_columns(&self, rows: &RecordBatch, joins: &mut [SortedJoin]) -> Result<Vec<ArrayRef>, Error> {
        let of_set = |join: &mut SortedJoin| Ok(join.next_features(rows)?.into_parts().1.into_iter());
        let mut features = joins.iter_mut().map(of_set).collect::<Result<Vec<_>, Error>>()?;
        let mut columns = rows.columns().to_vec();
        for (history, set) in self.plan.histories.iter().zip(&self.set_of) {
            columns.extend(features[*set].by_ref().take(history.spec.features.len()));
        }
        Ok(columns)
    }

    async fn emit(&mut self, columns: Vec<ArrayRef>) -> Result<(), Error> {
        self.output.emit(RecordBatch::try_new(Arc::clone(&self.schema), columns)?).await;
        Ok(())
    }
}
