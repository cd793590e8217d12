//! Joins a spine block by block within a memory budget: the histories stream past one block after the other.
//!
//! A block has as many rows as fit into the budget with the features of one group: those of the others can be spilled.
//! The first block's size is estimated from the types of the columns, and each later one's from the memory that the
//! previous block needed. A block that does not fit is joined again in halves.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricBuilder};
use futures::StreamExt;
use granary_types::{ApiError, ErrorKind, EventTime, with_causes};

use super::finished_groups::FinishedGroups;
use super::group_join::GroupJoin;
use super::history::History;
use super::plan::JoinPlan;
use super::spine::{Spine, batch_bytes};
use super::spine_reader::SpineReader;
use crate::Error;
use crate::sql::Session;

/// A join is refused if a block of this size does not fit, because it would read the histories too often.
const BLOCK_ROWS_MIN: usize = 1_024;
/// Sorting a block's lookups cannot be cancelled, and takes about a second for this many rows.
const BLOCK_ROWS_MAX: usize = 8 << 20;
/// The estimated memory for a row's key, cut-off and lookup, and for its candidates in a stored group.
const LOOKUP_BYTES: usize = 128;
const CANDIDATE_BYTES: usize = 128;
/// The estimated sizes of values that have no fixed size.
const TEXT_BYTES: usize = 32;
const LIST_BYTES: usize = 512;

/// Joins blocks, and adapts their size.
pub(super) struct BlockJoin<'a> {
    pub(super) plan: &'a JoinPlan,
    block_rows: usize,
    memory: JoinMemory,
    /// For `EXPLAIN ANALYZE`.
    blocks: Count,
    events: Count,
}

impl<'a> BlockJoin<'a> {
    /// `spine` has the columns of the spine.
    pub(super) fn new(
        plan: &'a JoinPlan,
        spine: &Schema,
        reservation: MemoryReservation,
        metrics: &ExecutionPlanMetricsSet,
    ) -> Result<Self, Error> {
        // While a group is joined, its features take up to twice their final size.
        let join_bytes = |(history, features): (&History, usize)| match &history.view {
            Some(view) => view.estimated_bytes_per_lookup() + features,
            None => CANDIDATE_BYTES + 2 * features,
        };
        let widest = plan.histories.iter().zip(estimated_feature_bytes(&plan.histories)?).map(join_bytes).max();
        let block_rows = plan.budget_bytes() / (LOOKUP_BYTES + estimated_row_bytes(spine) + widest.unwrap_or(0));
        let memory = JoinMemory { reservation, budget_bytes: plan.budget_bytes(), peak_bytes: 0, may_spill: true };
        let [blocks, events] = ["blocks", "joined_events"].map(|name| MetricBuilder::new(metrics).counter(name, 0));
        Ok(Self { plan, block_rows, memory, blocks, events })
    }

    /// The most rows of the next block.
    pub(super) fn rows_max(&self) -> usize {
        self.block_rows.clamp(BLOCK_ROWS_MIN, BLOCK_ROWS_MAX)
    }

    /// Whether the next block has all remaining rows of the spine, unless its features are wider than expected.
    pub(super) async fn is_last(&mut self, spine: &mut SpineReader) -> Result<bool, Error> {
        let batches = self.read(spine).await?;
        let is_last = spine.is_at_end().await?;
        spine.put_back(&batches);
        Ok(is_last)
    }

    /// Joins the next rows of the spine; `None` after the last. The previous block must have been dropped.
    ///
    /// # Errors
    /// `Invalid` for keys and cut-offs, `Overloaded` if not even a small block fits into memory; the errors of reading
    /// the spine and the tables.
    pub(super) async fn next(
        &mut self,
        spine: &mut SpineReader,
        histories: &[History],
    ) -> Result<Option<JoinedBlock>, Error> {
        while !spine.is_at_end().await? {
            let rows = self.plan.spine(Arc::clone(&spine.schema), self.read(spine).await?)?;
            let (count, held_bytes) = (rows.row_count(), rows.memory_bytes() + spine.memory_bytes());
            let mut block = JoinedBlock { spine: rows, finished: FinishedGroups::default(), events: 0 };
            self.memory.peak_bytes = 0;
            match block.join(self.plan, histories, held_bytes, &mut self.memory).await {
                Ok(()) => {
                    self.count(&block);
                    return Ok(Some(block));
                }
                Err(Error::Refused(error)) if error.kind == ErrorKind::Overloaded && count > BLOCK_ROWS_MIN => {
                    tracing::debug!(rows = count, %error, "joining a smaller block of the spine");
                    self.block_rows = count / 2;
                    spine.put_back(block.spine.batches());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reserves memory for work between two blocks, in place of the previous block's.
    ///
    /// # Errors
    /// `Overloaded`.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.memory.try_resize(bytes, 0)
    }

    /// Reads the rows of the next block. They take at most half of the budget, and one batch more.
    async fn read(&mut self, spine: &mut SpineReader) -> Result<Vec<RecordBatch>, Error> {
        let (mut batches, mut rows, mut bytes) = (Vec::new(), 0, 0);
        while rows < self.rows_max() && (rows == 0 || self.reserve(2 * bytes).is_ok()) {
            let Some(batch) = spine.next(self.rows_max() - rows).await? else { break };
            (rows, bytes) = (rows + batch.num_rows(), bytes + batch_bytes(&batch));
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Counts a finished block in the metrics, and chooses the size of the next.
    fn count(&mut self, block: &JoinedBlock) {
        let (metrics, method) = (&self.plan.environment.metrics, [self.plan.method]);
        metrics.joined_blocks.with_label_values(&method).inc();
        metrics.joined_events.with_label_values(&method).inc_by(block.events as u64);
        self.blocks.add(1);
        self.events.add(block.events);
        // The few rows at the end of a spine say little about the memory of a row.
        let rows = block.spine.row_count();
        if 2 * rows >= self.rows_max() {
            // A fifth of the budget is left for rows that are wider. The limit of twice the size keeps a join from
            // starting most blocks in vain while other queries have the memory.
            let row_bytes = self.memory.peak_bytes.div_ceil(rows).max(1);
            self.block_rows = (self.memory.budget_bytes / 5 * 4 / row_bytes).min(2 * rows);
        }
    }
}

/// The estimated size of a row's features, for each history.
pub(super) fn estimated_feature_bytes(histories: &[History]) -> Result<Vec<usize>, Error> {
    histories.iter().map(|history| Ok(estimated_row_bytes(history.output_schema()?.as_ref()))).collect()
}

fn estimated_row_bytes(schema: &Schema) -> usize {
    let value_bytes =
        |kind: &DataType| kind.primitive_width().unwrap_or(if kind.is_nested() { LIST_BYTES } else { TEXT_BYTES });
    schema.fields().iter().map(|field| value_bytes(field.data_type())).sum()
}

/// The memory that a join has reserved.
struct JoinMemory {
    reservation: MemoryReservation,
    budget_bytes: usize,
    /// The most that the present block has needed, without what it could have spilled.
    peak_bytes: usize,
    /// False once a temporary file could not be written. The join then goes on with smaller blocks.
    may_spill: bool,
}

impl JoinMemory {
    /// Reserves `needed_bytes` and `spillable_bytes` in all. Fails with `Overloaded` above the budget, and if other queries
    /// have the memory.
    fn try_resize(&mut self, needed_bytes: usize, spillable_bytes: usize) -> Result<(), ApiError> {
        let bytes = needed_bytes + spillable_bytes;
        if bytes > self.budget_bytes || self.reservation.try_resize(bytes).is_err() {
            let message = format!(
                "the join has too little memory for {BLOCK_ROWS_MIN} rows and their features, try again when fewer \
                 queries run or raise query.memory_limit: needed_bytes={bytes} budget_bytes={}",
                self.budget_bytes
            );
            return Err(ApiError::new(ErrorKind::Overloaded, message));
        }
        self.peak_bytes = self.peak_bytes.max(if self.may_spill { needed_bytes } else { bytes });
        Ok(())
    }
}

/// A block of the spine with the features of all groups.
pub(super) struct JoinedBlock {
    spine: Spine,
    finished: FinishedGroups,
    /// The number of events that counted for some row.
    events: usize,
}

impl JoinedBlock {
    /// Joins one group after the other. The join holds `held_bytes` without them.
    async fn join(
        &mut self,
        plan: &JoinPlan,
        histories: &[History],
        held_bytes: usize,
        memory: &mut JoinMemory,
    ) -> Result<(), Error> {
        let (Self { spine, finished, events }, session) = (self, &plan.session);
        let mut reserve = |finished: &mut FinishedGroups, bytes: usize| {
            reserve_or_spill(memory, held_bytes + bytes, finished, spine, session)
        };
        // Without a cut-off, no row sees an event.
        let cut_offs = spine.cut_off_range().unwrap_or((EventTime::MIN, EventTime::MIN));
        for same_lookups in histories.chunk_by(History::has_lookups_of) {
            let lookups = same_lookups[0].lookups(spine)?;
            for history in same_lookups {
                if let Some(view) = &history.view {
                    let scan_memory = session.reserve_memory("view scan", plan.budget_bytes() / 4)?;
                    let (features, counted, errors) = view
                        .run(&history.spec, &lookups, scan_memory.size(), &mut |bytes| reserve(finished, bytes))
                        .await?;
                    plan.environment.metrics.expression_errors.with_label_values(&[plan.method]).inc_by(errors);
                    *events += counted;
                    reserve(finished, features.memory_bytes())?;
                    finished.push(features);
                    continue;
                }
                let reserve_hidden = |bytes| reserve(finished, bytes);
                let hidden = history.read_hidden_events(session, Arc::clone(&lookups), reserve_hidden).await?;
                let mut join = GroupJoin::new(&history.spec, history.output_schema()?, hidden);
                reserve(finished, join.memory_bytes())?;
                let mut push = |batch: &RecordBatch| {
                    *events += join.push(batch)?;
                    reserve(finished, join.memory_bytes())
                };
                // An event that is pushed twice changes nothing, so it does not matter how far the workers came.
                if !plan.environment.workers.scan(history, spine, &mut push).await? {
                    let mut batches = history.events(session, &lookups, cut_offs).await?;
                    while let Some(batch) = batches.next().await {
                        push(&batch?)?;
                    }
                }
                let features = join.finish()?;
                history.oldest_joined_us.fetch_min(features.oldest_event_us, Relaxed);
                reserve(finished, features.memory_bytes())?;
                finished.push(features);
            }
        }
        Ok(())
    }

    /// The columns of the joined rows, batch by batch in the order of the spine: those of the spine, and the features.
    pub(super) fn columns(&self) -> Result<impl Iterator<Item = Result<Vec<ArrayRef>, Error>>, Error> {
        self.finished.joined_columns(&self.spine)
    }
}

/// Reserves `needed_bytes` beside the finished groups, which are spilled if both do not fit.
fn reserve_or_spill(
    memory: &mut JoinMemory,
    needed_bytes: usize,
    finished: &mut FinishedGroups,
    spine: &Spine,
    session: &Session,
) -> Result<(), Error> {
    let reserved = memory.try_resize(needed_bytes, finished.memory_bytes());
    if reserved.is_ok() || !memory.may_spill || finished.memory_bytes() == 0 {
        return Ok(reserved?);
    }
    if let Err(error) = session.temporary_file().and_then(|file| finished.spill(spine, file, 2 * memory.budget_bytes)) {
        tracing::warn!(error = %with_causes(&error), "cannot spill features of a join, joining smaller blocks");
        memory.may_spill = false;
    }
    Ok(memory.try_resize(needed_bytes, finished.memory_bytes())?)
}
