//! Runs a join within a memory budget, as a block nested loop: the histories stream past one block of the spine after
//! the other.
//!
//! A block has as many rows as fit into the budget with the features of one group: those of the others can be spilled.
//! The first block's size is estimated from the types of the columns, and each later one's from the memory that the
//! previous block needed. A block that does not fit is joined again in halves.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use futures::stream::BoxStream;
use granary_offline_store::OfflineTable;
use granary_proto::v1::{JoinedFeatureGroup, joined_feature_group};
use granary_types::{Error as Refusal, ErrorKind, EventTime, with_causes};

use super::baselines::Baselines;
use super::finished_groups::FinishedGroups;
use super::group_join::GroupJoin;
use super::history::History;
use super::spine::{Spine, batch_bytes};
use super::{JoinedGroup, Workers, output_names};
use crate::Error;
use crate::sql::Session;

/// A join is refused if a block of this size does not fit, because it would read the histories too often.
const BLOCK_ROWS_MIN: usize = 1_024;
/// Sorting a block's lookups cannot be cancelled, and takes about a second for this many rows.
const BLOCK_ROWS_MAX: usize = 8 << 20;
/// The estimated memory for a row's key, cut-off, lookup and candidates, without the features.
const LOOKUP_BYTES: usize = 256;
/// The estimated sizes of values that have no fixed size.
const TEXT_BYTES: usize = 32;
const LIST_BYTES: usize = 512;

/// The rows of a spine, and which column has their cut-offs.
pub(crate) struct SpineStream<'a> {
    pub(crate) schema: SchemaRef,
    pub(crate) batches: BoxStream<'a, Result<RecordBatch, Error>>,
    pub(crate) cut_off_column: &'a str,
    /// The present time, by which cut-offs in a wrong unit are detected.
    pub(crate) now: EventTime,
}

/// A point-in-time join in progress.
pub(crate) struct Join<'a> {
    session: &'a Session,
    spine: SpineStream<'a>,
    /// Rows that were read from the spine, and belong to the next blocks.
    unjoined: VecDeque<RecordBatch>,
    histories: Vec<History>,
    workers: &'a Workers,
    schema: SchemaRef,
    block_rows: usize,
    memory: JoinMemory,
}

impl<'a> Join<'a> {
    /// Opens the tables of `groups`. The join will reserve at most `budget_bytes` in `reservation`.
    ///
    /// # Errors
    /// `Invalid` for a column that the spine lacks, and if two columns would have the same name; the errors of opening
    /// a table.
    pub(crate) async fn open(
        session: &'a Session,
        spine: SpineStream<'a>,
        mut groups: Vec<JoinedGroup>,
        workers: &'a Workers,
        reservation: MemoryReservation,
        budget_bytes: usize,
    ) -> Result<Self, Error> {
        // A wrong column is reported even if the spine has no rows.
        let empty = Spine::new(Arc::clone(&spine.schema), Vec::new(), spine.cut_off_column, spine.now)?;
        output_names::assign(&spine.schema, &mut groups);
        let mut histories = Vec::with_capacity(groups.len());
        for group in groups {
            empty.column(&group.spec.key_column)?;
            histories.push(History::open(session, group).await?);
        }
        let schema = joined_schema(&spine.schema, &histories)?;
        // While a group is joined, its features take up to twice their final size.
        let widest = histories.iter().map(|history| estimated_row_bytes(&history.schema)).max().unwrap_or(0);
        let block_rows = budget_bytes / (LOOKUP_BYTES + estimated_row_bytes(&spine.schema) + 2 * widest);
        let memory = JoinMemory { reservation, budget_bytes, peak_bytes: 0, may_spill: true };
        // The end of the spine is read again for the next block.
        let spine = SpineStream { batches: spine.batches.fuse().boxed(), ..spine };
        Ok(Self { session, spine, unjoined: VecDeque::new(), histories, workers, schema, block_rows, memory })
    }

    /// The columns of the spine, followed by the features of each group.
    pub(crate) fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// The joins with all their features and table versions, and the tables, from which this join can be repeated. `None`
    /// for a group that has no table yet.
    pub(crate) fn sources(&self) -> impl Iterator<Item = Option<(JoinedFeatureGroup, &OfflineTable)>> {
        self.histories.iter().map(|History { version, spec, .. }| {
            let table = version.as_ref()?;
            let join = JoinedFeatureGroup {
                feature_group: table.group().name.clone(),
                spine_key_column: spec.key_column.clone(),
                feature_names: spec.features.iter().map(|feature| feature.feature.clone()).collect(),
                look_back_seconds: spec.look_back_seconds.unwrap_or(0),
                as_of: Some(joined_feature_group::AsOf::Version(table.version())),
            };
            Some((join, table))
        })
    }

    /// Empty samples for the joined rows.
    pub(crate) fn baselines(&self) -> Result<Baselines, Error> {
        Baselines::new(&self.spine.schema, &self.histories)
    }

    /// Joins the next rows of the spine; `None` after the last. The previous block must have been dropped.
    ///
    /// # Errors
    /// `Invalid` for keys and cut-offs, `Overloaded` if not even a small block fits into memory; the errors of reading
    /// the spine and the tables.
    pub(crate) async fn next_block(&mut self) -> Result<Option<JoinedBlock>, Error> {
        loop {
            let Some(spine) = self.read_block().await? else { return Ok(None) };
            let rows = spine.row_count();
            let held_bytes = spine.memory_bytes() + self.unjoined.iter().map(batch_bytes).sum::<usize>();
            let mut block =
                JoinedBlock { schema: self.schema(), spine, finished: FinishedGroups::default(), events: 0 };
            self.memory.peak_bytes = 0;
            match block.join(self.session, self.workers, &self.histories, held_bytes, &mut self.memory).await {
                Ok(()) => {
                    // A fifth of the budget is left for rows that are wider. The limit of twice the size keeps a join
                    // from starting most blocks in vain while other queries have the memory.
                    let row_bytes = self.memory.peak_bytes.div_ceil(rows).max(1);
                    self.block_rows = (self.memory.budget_bytes / 5 * 4 / row_bytes).min(2 * rows);
                    return Ok(Some(block));
                }
                Err(Error::Refused(error)) if error.kind == ErrorKind::Overloaded && rows > BLOCK_ROWS_MIN => {
                    tracing::debug!(rows, %error, "joining a smaller block of the spine");
                    self.block_rows = rows / 2;
                    block.spine.batches().iter().rev().for_each(|batch| self.unjoined.push_front(batch.clone()));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the rows of the next block. They take at most half of the budget, and one batch more.
    async fn read_block(&mut self) -> Result<Option<Spine>, Error> {
        let rows_max = self.block_rows.clamp(BLOCK_ROWS_MIN, BLOCK_ROWS_MAX);
        let (mut batches, mut rows, mut bytes) = (Vec::new(), 0, 0);
        while rows < rows_max && (rows == 0 || self.memory.try_resize(2 * bytes, 0).is_ok()) {
            let Some(batch) = self.next_rows().await? else { break };
            let taken = batch.slice(0, batch.num_rows().min(rows_max - rows));
            if taken.num_rows() < batch.num_rows() {
                self.unjoined.push_front(batch.slice(taken.num_rows(), batch.num_rows() - taken.num_rows()));
            }
            (rows, bytes) = (rows + taken.num_rows(), bytes + batch_bytes(&taken));
            batches.push(taken);
        }
        let SpineStream { schema, cut_off_column, now, .. } = &self.spine;
        let spine = Spine::new(Arc::clone(schema), batches, cut_off_column, *now)?;
        Ok((rows > 0).then_some(spine))
    }

    async fn next_rows(&mut self) -> Result<Option<RecordBatch>, Error> {
        match self.unjoined.pop_front() {
            Some(batch) => Ok(Some(batch)),
            None => self.spine.batches.next().await.transpose(),
        }
    }
}

fn joined_schema(spine: &Schema, histories: &[History]) -> Result<SchemaRef, Error> {
    let mut fields: Vec<FieldRef> = spine.fields().to_vec();
    let mut names: HashSet<&String> = spine.fields().iter().map(|field| field.name()).collect();
    for field in histories.iter().flat_map(|history| history.schema.fields()) {
        if !names.insert(field.name()) {
            return Err(super::Error::DuplicateOutput { column: field.name().clone() }.into());
        }
        fields.push(Arc::clone(field));
    }
    Ok(Arc::new(Schema::new(fields)))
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
    fn try_resize(&mut self, needed_bytes: usize, spillable_bytes: usize) -> Result<(), Refusal> {
        let bytes = needed_bytes + spillable_bytes;
        if bytes > self.budget_bytes || self.reservation.try_resize(bytes).is_err() {
            let message = format!(
                "the join has too little memory for {BLOCK_ROWS_MIN} rows and their features, try again when fewer \
                 queries run or raise query.memory_limit: needed_bytes={bytes} budget_bytes={}",
                self.budget_bytes
            );
            return Err(Refusal::new(ErrorKind::Overloaded, message));
        }
        self.peak_bytes = self.peak_bytes.max(if self.may_spill { needed_bytes } else { bytes });
        Ok(())
    }
}

/// A block of the spine with the features of all groups.
pub(crate) struct JoinedBlock {
    schema: SchemaRef,
    spine: Spine,
    finished: FinishedGroups,
    /// The number of events that counted for some row.
    pub(crate) events: usize,
}

impl JoinedBlock {
    /// Joins one group after the other. The join holds `held_bytes` without them.
    async fn join(
        &mut self,
        session: &Session,
        workers: &Workers,
        histories: &[History],
        held_bytes: usize,
        memory: &mut JoinMemory,
    ) -> Result<(), Error> {
        let Self { spine, finished, events, .. } = self;
        let mut reserve = |finished: &mut FinishedGroups, bytes: usize| {
            reserve_or_spill(memory, held_bytes + bytes, finished, spine, session)
        };
        // Without a cut-off, no row sees an event.
        let cut_offs = spine.cut_off_range().unwrap_or((EventTime::MIN, EventTime::MIN));
        for same_lookups in histories.chunk_by(History::has_lookups_of) {
            let lookups = same_lookups[0].lookups(spine)?;
            for history in same_lookups {
                let resets = history.read_resets(session, Arc::clone(&lookups), cut_offs.1).await?;
                let mut join = GroupJoin::new(&history.spec, Arc::clone(&history.schema), resets);
                reserve(finished, join.memory_bytes())?;
                let mut push = |batch: &RecordBatch| {
                    *events += join.push(batch)?;
                    reserve(finished, join.memory_bytes())
                };
                // An event that is pushed twice changes nothing, so it does not matter how far the workers came.
                if !workers.scan(history, spine, &mut push).await? {
                    let mut batches = history.events(session, cut_offs).await?;
                    while let Some(batch) = batches.next().await {
                        push(&batch?)?;
                    }
                }
                let features = join.finish()?;
                reserve(finished, features.memory_bytes())?;
                finished.push(features);
            }
        }
        Ok(())
    }

    /// The cut-off of each row.
    pub(crate) fn cut_offs(&self) -> &[Option<EventTime>] {
        self.spine.cut_offs()
    }

    /// The joined rows in the order of the spine.
    pub(crate) fn batches(&self) -> Result<impl Iterator<Item = Result<RecordBatch, Error>>, Error> {
        let slices = self.finished.joined_columns(&self.spine)?;
        Ok(slices.map(|columns| Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns?)?)))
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
