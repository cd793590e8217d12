//! Applies the rule of a record to its events, in the order of their versions. One record at a time is in memory.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::{cast, concat_batches, take};
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::datasource::provider_as_source;
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{TaskContext, async_try_stream};
use datafusion::logical_expr::{LogicalPlanBuilder, ident, lit};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream, execute_stream};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_offline_store::{
    EVENT_NANOS, EVENT_TIME, EXPIRES_AT, FEATURES, IS_DELETED, IS_ONLINE, Named, OPERATION, Operation, SEQUENCE,
    WRITE_STAMP,
};
use granary_types::FeatureGroup;
use granary_types::setters::Setters;

use crate::repeats::record_hashes;

/// The column with the first cut-off, in nanoseconds, at which a result of [`Fold::Corrections`] counts.
pub(crate) const COUNTS_FROM: &str = "granary_counts_from";

/// What becomes of the events of a record. Times are microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fold {
    /// Each patch, with the record's values at its event time. It expires with the last of them.
    Rows,
    /// The newest event with the record's values just before a time, if the record exists then.
    Latest { end_us: i64 },
    /// For each patch or update before a time, a later write of the preceding put, with the new values. A patch without such a
    /// put is an event of its own. With `as_known`, a correction counts only once it is written.
    Corrections { until_us: i64, as_known: bool },
}

/// Some `columns` of the results of a fold. `events` has no reverted events.
pub(crate) fn folded<'a>(
    state: &'a dyn Session,
    events: LogicalPlanBuilder,
    group: &'a Arc<FeatureGroup>,
    fold: Fold,
    columns: &'a [&'a str],
) -> BoxFuture<'a, Result<LogicalPlanBuilder>> {
    Box::pin(async move {
        let order = [group.record_identifier_feature().name.as_str(), EVENT_TIME, EVENT_NANOS, WRITE_STAMP, IS_DELETED];
        let mut names = [&order[..], &[OPERATION, SEQUENCE, IS_ONLINE, EXPIRES_AT, FEATURES], columns].concat();
        names.retain(|name| events.schema().has_column_with_unqualified_name(name));
        names.sort_unstable();
        names.dedup();
        let sorted = events
            .filter(ident(OPERATION).not_eq(lit(Operation::Expire.as_str())))?
            .project(names.into_iter().map(ident))?
            .sort(order.map(|name| ident(name).sort(true, false)))?;
        let sorted = state.create_physical_plan(&sorted.build()?).await?;
        let mut fields: Vec<_> =
            sorted.schema().fields().iter().map(|it| it.as_ref().clone().with_nullable(true)).collect();
        fields.push(Field::new(COUNTS_FROM, DataType::Int64, true));
        let schema = Arc::new(Schema::new(fields));
        let folder = Folder { sorted, schema: Arc::clone(&schema), group: Arc::clone(group), fold };
        let table = Arc::new(StreamingTable::try_new(schema, vec![Arc::new(folder)])?);
        LogicalPlanBuilder::scan("folded", provider_as_source(table), None)?.project(columns.iter().copied().map(ident))
    })
}

#[derive(Debug, Clone)]
struct Folder {
    sorted: Arc<dyn ExecutionPlan>,
    /// The columns of `sorted`, and [`COUNTS_FROM`].
    schema: SchemaRef,
    group: Arc<FeatureGroup>,
    fold: Fold,
}

impl PartitionStream for Folder {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let folder = self.clone();
        let results = async_try_stream(|mut output| async move {
            let memory = MemoryConsumer::new("history of a patched record").register(context.memory_pool());
            let (mut batches, schema) = (execute_stream(Arc::clone(&folder.sorted), context)?, folder.sorted.schema());
            let (mut open, mut last) = (Vec::new(), None);
            while let Some(batch) = batches.try_next().await? {
                let records = record_hashes(column(&batch, &folder.group.record_identifier_feature().name));
                let Some(newest) = records.last().copied() else { continue };
                let ended = records.iter().rposition(|record| *record != newest).map_or(0, |row| row + 1);
                if last.replace(newest) != Some(newest) {
                    open.push(batch.slice(0, ended));
                    output.emit(folder.fold(&concat_batches(&schema, &std::mem::take(&mut open))?)?).await;
                    memory.free();
                }
                // With the copy that the fold gets.
                memory.try_grow(2 * batch.get_array_memory_size())?;
                open.push(batch.slice(ended, batch.num_rows() - ended));
            }
            output.emit(folder.fold(&concat_batches(&schema, &open)?)?).await;
            Ok(())
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), results))
    }
}

/// A row without its values. Times are nanoseconds.
struct Event {
    time: i128,
    stamp: i64,
    operation: Operation,
    named: Option<Arc<Named>>,
    expires_at: Option<i128>,
    /// Whether the online store has taken it also after a hard delete with a newer event time.
    is_written_online: bool,
}

/// A record after some of its events.
#[derive(Default)]
struct State {
    setters: Setters<usize>,
    /// The put that patches correct, or else the first patch; and the number of its corrections.
    corrected: Option<(usize, i64)>,
    counts_from: i64,
    /// The events that no hard delete has ended.
    events: Vec<usize>,
}

/// The rows of a result, by the rows of the input from which they have their columns.
#[derive(Default)]
struct Picks {
    rows: Vec<u32>,
    /// For each column of a feature's value.
    values: Vec<Vec<Option<u32>>>,
    /// The row whose expiry it gets.
    expiries: Vec<Option<u32>>,
    stamps: Vec<i64>,
    counts_from: Vec<i64>,
}

impl Folder {
    /// Folds a batch of whole records.
    fn fold(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let value_of = |field: &Arc<Field>| {
            self.group
                .schema
                .by_name(field.name())
                .map(|it| it.ordinal)
                .filter(|it| !self.group.is_key_or_event_time(*it))
        };
        let (events, features) =
            (self.events(batch)?, Vec::from_iter(self.schema.fields().iter().filter_map(value_of)));
        let mut picks = Picks { values: vec![Vec::new(); features.len()], ..Picks::default() };
        let mut pick = |row: usize, state: &State, read_at: Option<i128>, stamp: i64| {
            let is_fresh = |row: &usize| events[*row].expires_at.zip(read_at).is_none_or(|(end, time)| time < end);
            if state.setters.events().any(|row| is_fresh(&row)) {
                for (rows, feature) in picks.values.iter_mut().zip(&features) {
                    rows.push(state.setters.of(*feature).filter(is_fresh).map(|row| row as u32));
                }
                let last = state.setters.events().max_by_key(|row| events[*row].expires_at.unwrap_or(i128::MAX));
                picks.rows.push(row as u32);
                picks.expiries.push(last.map(|row| row as u32));
                picks.stamps.push(stamp);
                picks.counts_from.push(state.counts_from);
            }
        };
        let (records, mut first) = (record_hashes(column(batch, &self.group.record_identifier_feature().name)), 0);
        for count in records.chunk_by(|one, next| one == next).map(<[_]>::len) {
            self.fold_record(&events, first..first + count, &mut pick);
            first += count;
        }
        let (rows, mut values) = (UInt32Array::from(picks.rows), picks.values.into_iter());
        let result = |field: &Arc<Field>| {
            let take_rows = |rows: &UInt32Array| take(column(batch, field.name()), rows, None);
            match field.name().as_str() {
                COUNTS_FROM => Ok(Arc::new(Int64Array::from(picks.counts_from.clone())) as ArrayRef),
                WRITE_STAMP => Ok(Arc::new(Int64Array::from(picks.stamps.clone())) as ArrayRef),
                EXPIRES_AT => take_rows(&picks.expiries.clone().into()),
                _ if value_of(field).is_some() => take_rows(&values.next().unwrap_or_default().into()),
                _ => take_rows(&rows),
            }
        };
        let columns = self.schema.fields().iter().map(result).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// Calls `pick` for each result, with its row, its record, the time at which values have expired, and its stamp.
    fn fold_record(
        &self,
        events: &[Event],
        rows: Range<usize>,
        pick: &mut impl FnMut(usize, &State, Option<i128>, i64),
    ) {
        let end = if let Fold::Latest { end_us } = self.fold { i128::from(end_us) * 1_000 } else { i128::MAX };
        let is_written = |row: usize| i128::from(events[row].stamp) < end;
        let mut rows = Vec::from_iter(rows.filter(|row| is_written(*row) || !self.counts_from_write(&events[*row])));
        if let Fold::Corrections { .. } = self.fold {
            // The corrections of one event follow each other as they begin to count.
            for run in rows.chunk_by_mut(|_, next| events[*next].named.is_some()) {
                let corrected = run.iter().position(|row| events[*row].operation == Operation::Put).unwrap_or(0);
                run[corrected + 1..].sort_by_key(|row| self.counts_from(&events[*row]));
            }
        }
        let mut state = State::default();
        for row in rows {
            let event = &events[row];
            if event.operation == Operation::Reset {
                let stays =
                    |it: &usize| events[*it].is_written_online && events[*it].stamp > event.stamp && is_written(*it);
                let earlier = std::mem::take(&mut state).events;
                earlier.into_iter().filter(stays).for_each(|row| self.add(&mut state, events, row));
                continue;
            }
            self.add(&mut state, events, row);
            match (self.fold, &event.named, state.corrected) {
                (Fold::Rows, Some(named), _) if !named.is_update => pick(row, &state, Some(event.time), event.stamp),
                (Fold::Corrections { until_us, .. }, Some(_), Some((put, count)))
                    if state.counts_from.div_euclid(1_000) < until_us =>
                {
                    // The stamps of writes are whole microseconds.
                    pick(put, &state, None, events[put].stamp + count);
                }
                _ => {}
            }
        }
        if let (Fold::Latest { .. }, Some(&newest)) = (self.fold, state.events.last()) {
            pick(newest, &state, Some(end), events[newest].stamp);
        }
    }

    fn add(&self, state: &mut State, events: &[Event], row: usize) {
        let event = &events[row];
        match &event.named {
            Some(older) if state.setters.events().any(|setter| setter > row) => {
                let features = self.group.schema.features().iter().map(|feature| feature.ordinal);
                let features =
                    Vec::from_iter(features.filter(|it| older.sets(*it) && state.setters.of(*it) < Some(row)));
                state.setters.patch(&features, row);
            }
            Some(patch) if !patch.is_update => state.setters.patch(&patch.features, row),
            _ => state.setters.set_all((event.operation == Operation::Put).then_some(row)),
        }
        let counts_from = self.counts_from(event);
        (state.corrected, state.counts_from) = match state.corrected.filter(|_| event.named.is_some()) {
            Some((put, count)) => (Some((put, count + 1)), counts_from.max(state.counts_from)),
            None => ((event.operation == Operation::Put).then_some((row, 0)), counts_from),
        };
        state.events.push(row);
    }

    /// The first cut-off that sees an event.
    fn counts_from(&self, event: &Event) -> i64 {
        let waits = matches!(self.fold, Fold::Corrections { as_known: true, .. }) || self.counts_from_write(event);
        let time = event.time.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        if waits { time.max(event.stamp) } else { time }
    }

    fn counts_from_write(&self, event: &Event) -> bool {
        event.named.as_ref().is_some_and(|named| named.counts_from_write(&self.group))
    }

    fn events(&self, batch: &RecordBatch) -> Result<Vec<Event>> {
        let numbers = |name| {
            Ok::<_, arrow::error::ArrowError>(
                cast(column(batch, name), &DataType::Int64)?.as_primitive::<Int64Type>().clone(),
            )
        };
        let (micros, stamps, expiries) = (numbers(EVENT_TIME)?, numbers(WRITE_STAMP)?, numbers(EXPIRES_AT)?);
        let (nanos, sequences) = (column(batch, EVENT_NANOS).as_primitive::<Int32Type>(), column(batch, SEQUENCE));
        let operations = cast(column(batch, OPERATION), &DataType::Utf8)?;
        let texts = batch.column_by_name(FEATURES).map(|texts| cast(texts, &DataType::Utf8)).transpose()?;
        let (mut parsed, online) = (std::collections::HashMap::new(), column(batch, IS_ONLINE).as_boolean());
        let event = |row: usize| {
            let in_nanos = |micros: i64| i128::from(micros) * 1_000 + i128::from(nanos.value(row));
            let is_named = |it: &Operation| it.as_str() == operations.as_string::<i32>().value(row);
            let text = texts.as_ref().filter(|texts| texts.is_valid(row)).map(|it| it.as_string::<i32>().value(row));
            let parse =
                |text| Arc::clone(parsed.entry(text).or_insert_with(|| Arc::new(Named::parse(&self.group, text))));
            Event {
                time: in_nanos(micros.value(row)),
                stamp: stamps.value(row),
                operation: [Operation::Delete, Operation::Reset].into_iter().find(is_named).unwrap_or(Operation::Put),
                named: text.map(parse),
                expires_at: expiries.is_valid(row).then(|| in_nanos(expiries.value(row))),
                is_written_online: sequences.is_valid(row) && online.is_valid(row) && online.value(row),
            }
        };
        Ok((0..batch.num_rows()).map(event).collect())
    }
}

fn column<'a>(batch: &'a RecordBatch, name: &str) -> &'a ArrayRef {
    batch.column_by_name(name).expect("the plan has selected the column")
}
