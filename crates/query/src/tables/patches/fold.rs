//! Applies the rule of a record to its events, in the order of their versions. One record at a time is in memory.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, Scalar, UInt32Array};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, concat_batches, take};
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::ScalarValue;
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

use super::corrections::{Correction, corrections};
use super::event::Event;
use crate::repeats::record_hashes;

/// The column with the first cut-off, in nanoseconds, at which a result of [`Fold::Corrections`] counts.
pub(crate) const COUNTS_FROM: &str = "granary_counts_from";

/// What becomes of the events of a record. Times are microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fold {
    /// Each patch, with the record's values at its event time. It expires with the last of them.
    Rows,
    /// The newest event with the record's values just before a time, if the record exists then. Of later events it takes
    /// only the hard deletes, and needs them.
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
    /// Whether the row deletes its event.
    deletes: Vec<bool>,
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
        let mut pick = |Correction { row, setters, stamp, counts_from }: Correction<'_>, read_at: Option<i128>| {
            let is_fresh = |row: &usize| events[*row].expires_at.zip(read_at).is_none_or(|(end, time)| time < end);
            if setters.is_none_or(|setters| setters.events().any(|row| is_fresh(&row))) {
                for (rows, feature) in picks.values.iter_mut().zip(&features) {
                    rows.push(setters.and_then(|it| it.of(*feature)).filter(is_fresh).map(|row| row as u32));
                }
                let expiry = |row: &usize| events[*row].expires_at.unwrap_or(i128::MAX);
                picks.rows.push(row as u32);
                picks.expiries.push(setters.and_then(|it| it.events().max_by_key(expiry)).map(|row| row as u32));
                picks.stamps.push(stamp);
                picks.counts_from.push(counts_from);
                picks.deletes.push(setters.is_none());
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
            let in_deletes = |value: ScalarValue| {
                let value = Scalar::new(cast(&value.to_array()?, field.data_type())?);
                zip(&BooleanArray::from(picks.deletes.clone()), &value, &take_rows(&rows)?)
            };
            match field.name().as_str() {
                OPERATION => in_deletes(Operation::Delete.as_str().into()),
                IS_DELETED => in_deletes(true.into()),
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

    /// Calls `pick` for each result, with the time at which values have expired.
    fn fold_record(&self, events: &[Event], rows: Range<usize>, pick: &mut impl FnMut(Correction<'_>, Option<i128>)) {
        let end = if let Fold::Latest { end_us } = self.fold { i128::from(end_us) * 1_000 } else { i128::MAX };
        if let Fold::Corrections { until_us, .. } = self.fold {
            let mut reset = None;
            let rows = in_order_of_effect(events, rows).into_iter().map(|row| {
                reset = (events[row].operation == Operation::Reset).then_some(row).or(reset);
                // What outlives a hard delete corrects nothing before it.
                (row, self.counts_from(&events[row]).max(self.counts_from(&events[row.max(reset.unwrap_or(row))])))
            });
            let rows = rows.filter(|(_, counts_from)| counts_from.div_euclid(1_000) < until_us);
            return corrections(&self.group, events, rows, |correction| pick(correction, None));
        }
        let (mut setters, mut standing) = (Setters::default(), Vec::new());
        let add = |setters: &mut Setters<usize>, row: usize| match events[row].patched() {
            Some(features) => setters.patch(features, row),
            None => setters.set_all((events[row].operation == Operation::Put).then_some(row)),
        };
        let mut pick = |row: usize, setters: &Setters<usize>, time| {
            pick(Correction { row, setters: Some(setters), stamp: events[row].stamp, counts_from: 0 }, Some(time));
        };
        for row in self.counting_before(events, rows, end) {
            add(&mut setters, row);
            if events[row].operation == Operation::Reset {
                standing.retain(|it| outlives(events, *it, row));
                standing.iter().for_each(|row| add(&mut setters, *row));
                continue;
            }
            standing.push(row);
            if self.fold == Fold::Rows && events[row].patched().is_some() {
                pick(row, &setters, events[row].time);
            }
        }
        if let (Fold::Latest { .. }, Some(&newest)) = (self.fold, standing.last()) {
            pick(newest, &setters, end);
        }
    }

    /// The rows of a record that count before a time. One that outlives a hard delete counts from its write.
    fn counting_before(&self, events: &[Event], rows: Range<usize>, end: i128) -> impl Iterator<Item = usize> {
        let mut first_written_reset = None;
        let counts = |row: &usize| {
            let event = &events[*row];
            if event.operation == Operation::Reset {
                first_written_reset = first_written_reset.into_iter().chain([*row]).min_by_key(|it| events[*it].stamp);
                return event.time < end;
            }
            let waits =
                self.counts_from_write(event) || first_written_reset.is_some_and(|it| outlives(events, *row, it));
            !waits || i128::from(event.stamp) < end
        };
        Vec::from_iter(rows.rev().filter(counts)).into_iter().rev()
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

/// Whether the online store has taken an event after a hard delete that is newer.
fn outlives(events: &[Event], row: usize, reset: usize) -> bool {
    events[row].is_written_online && events[row].stamp > events[reset].stamp
}

/// Moves each event behind the hard deletes that it outlives.
fn in_order_of_effect(events: &[Event], rows: impl Iterator<Item = usize>) -> Vec<usize> {
    let (mut ended, mut standing) = (Vec::new(), Vec::new());
    for row in rows {
        if events[row].operation == Operation::Reset {
            ended.extend(standing.extract_if(.., |it| !outlives(events, *it, row)).chain([row]));
        } else {
            standing.push(row);
        }
    }
    [ended, standing].concat()
}

fn column<'a>(batch: &'a RecordBatch, name: &str) -> &'a ArrayRef {
    batch.column_by_name(name).expect("the plan has selected the column")
}
