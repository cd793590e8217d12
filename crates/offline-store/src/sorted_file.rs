//! Sorts rows that are columns already, and encodes them as one Parquet file in which a record is quick to find.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::{interleave, take_record_batch};
use arrow::datatypes::{DataType, Field, Float64Type, Int32Type, Int64Type, SchemaRef, TimestampMicrosecondType};
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::{EventTime, FeatureGroup, WriteStamp};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::arrow::arrow_writer::{ArrowColumnChunk, ArrowColumnWriter, compute_leaves};
use parquet::file::metadata::KeyValue;
use parquet::schema::types::ColumnPath;

use crate::blocking::run_blocking;
use crate::data_skipping::Statistics;
use crate::file_tags::latest_stamp_of;
use crate::markers::Markers;
use crate::parquet_file::{BASE_VERSION, BATCH_ROWS, SAMPLE_ROWS, file_schema, writer_properties};
use crate::schema::{EVENT_NANOS, EVENT_TIME, WRITE_STAMP};
use crate::{Error, seal};

/// How many row groups of a file are encoded at a time.
const ROW_GROUPS_IN_FLIGHT: usize = 3;
/// The rows of a row group, which is the least that readers without a page index read for one record.
const ROW_GROUP_ROWS: usize = 128 << 10;
/// How often a row group's Bloom filter wrongly says that it has a record.
const FALSE_POSITIVE_RATE: f64 = 0.01;

/// An encoded file.
pub(crate) struct SortedFile {
    pub(crate) bytes: Vec<u8>,
    pub(crate) rows: usize,
    /// The range of the event times, rounded down to microseconds.
    pub(crate) earliest: EventTime,
    pub(crate) latest: EventTime,
    pub(crate) latest_stamp: WriteStamp,
    pub(crate) markers: Markers,
    pub(crate) statistics: Statistics,
}

/// The rows from which files are made.
#[derive(Debug)]
pub(crate) struct Rows {
    /// At least one. All have the same columns: the group's, and perhaps others after them, but for those of `constants`.
    pub(crate) batches: Vec<RecordBatch>,
    pub(crate) constants: Option<Constants>,
    /// Whether only one row group is encoded at a time.
    pub(crate) is_serial: bool,
}

/// The columns that have the same value in all rows, and need no sorting.
#[derive(Debug, Clone)]
pub(crate) struct Constants {
    /// Of all columns.
    pub(crate) schema: SchemaRef,
    /// [`BATCH_ROWS`] rows.
    pub(crate) columns: RecordBatch,
}

impl Rows {
    /// All columns of at most [`BATCH_ROWS`] rows.
    fn gather(&self, keys: &[RowKey]) -> Result<RecordBatch, Error> {
        let schema = self.constants.as_ref().map_or_else(|| self.batches[0].schema(), |it| Arc::clone(&it.schema));
        let rows: Vec<_> = keys.iter().map(|key| (key.batch as usize, key.row as usize)).collect();
        let mut varying = 0..;
        let column = |field: &Arc<Field>| match self
            .constants
            .as_ref()
            .and_then(|it| it.columns.column_by_name(field.name()))
        {
            Some(constant) => Ok(constant.slice(0, rows.len())),
            None => {
                let index = varying.next().expect("the range has no end");
                interleave(&self.batches.iter().map(|batch| batch.column(index).as_ref()).collect::<Vec<_>>(), &rows)
            }
        };
        let columns = schema.fields().iter().map(column).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(schema, columns)?)
    }
}

/// A row among several batches, with as much of its sort key as decides nearly all comparisons.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowKey {
    /// The first bytes of the identifier, in the order of the identifiers.
    identifier: u128,
    /// The event time in microseconds.
    pub(crate) micros: i64,
    batch: u32,
    row: u32,
}

/// The keys of all rows. The batches must have the group's columns, with an identifier and an event time in each row.
pub(crate) fn row_keys(group: &FeatureGroup, batches: &[RecordBatch]) -> Result<Vec<RowKey>, Error> {
    let mut keys = Vec::with_capacity(batches.iter().map(RecordBatch::num_rows).sum());
    for (batch, rows) in (0..).zip(batches) {
        let [identifiers, times, ..] = sort_columns(group, rows)?;
        if identifiers.null_count() + times.null_count() > 0 {
            let reason = "a row has no record identifier or no valid event time".to_owned();
            return Err(Error::TableMismatch { group: group.id, reason });
        }
        let times = times.as_primitive::<TimestampMicrosecondType>().values();
        let rows = (0..).zip(key_prefixes(identifiers).into_iter().zip(times));
        keys.extend(rows.map(|(row, (identifier, micros))| RowKey { identifier, micros: *micros, batch, row }));
    }
    Ok(keys)
}

fn sort_columns<'a>(group: &FeatureGroup, rows: &'a RecordBatch) -> Result<[&'a ArrayRef; 4], Error> {
    let names = [group.record_identifier_feature().name.as_str(), EVENT_TIME, EVENT_NANOS, WRITE_STAMP];
    let [identifier, micros, nanos, stamp] = names.map(|name| rows.schema_ref().index_of(name));
    Ok([identifier?, micros?, nanos?, stamp?].map(|index| rows.column(index)))
}

/// Sorts a batch while it is in the processor's cache. A file then reads each of its batches in order, which is much faster.
pub(crate) fn presort(group: &FeatureGroup, rows: &RecordBatch) -> Result<RecordBatch, Error> {
    let mut keys = row_keys(group, std::slice::from_ref(rows))?;
    keys.sort_unstable_by_key(|key| (key.identifier, key.micros));
    Ok(take_record_batch(rows, &keys.iter().map(|key| key.row).collect::<UInt32Array>())?)
}

fn key_prefixes(identifiers: &dyn Array) -> Vec<u128> {
    let of_integer = |number: i64| u128::from(number.cast_unsigned() ^ (1 << 63));
    let of_double = |number: &f64| {
        let bits = number.to_bits().cast_signed();
        of_integer(if bits < 0 { bits ^ i64::MAX } else { bits })
    };
    let of_text = |text: Option<&str>| {
        let (text, mut prefix) = (text.unwrap_or_default().as_bytes(), [0; 16]);
        let len = text.len().min(prefix.len());
        prefix[..len].copy_from_slice(&text[..len]);
        u128::from_be_bytes(prefix)
    };
    match identifiers.data_type() {
        DataType::Int64 => identifiers.as_primitive::<Int64Type>().values().iter().copied().map(of_integer).collect(),
        DataType::Float64 => identifiers.as_primitive::<Float64Type>().values().iter().map(of_double).collect(),
        _ => identifiers.as_string::<i32>().iter().map(of_text).collect(),
    }
}

/// Encodes the rows with these keys, at least one, in the order of all files of a table.
pub(crate) async fn encode_sorted(
    group: &Arc<FeatureGroup>,
    rows: Arc<Rows>,
    mut keys: Vec<RowKey>,
    compression_level: i32,
    base_version: u64,
) -> Result<SortedFile, Error> {
    let (own_group, own_rows) = (Arc::clone(group), Arc::clone(&rows));
    let keys = Arc::new(run_blocking(move || sort(&own_group, &own_rows.batches, &mut keys).map(|()| keys)).await?);
    let first = rows.gather(&keys[..keys.len().min(SAMPLE_ROWS)])?;
    let identifier = ColumnPath::from(group.record_identifier_feature().name.as_str());
    let properties = writer_properties(group, &first, keys.len(), compression_level)?
        .set_key_value_metadata(Some(vec![KeyValue::new(BASE_VERSION.to_owned(), base_version.to_string())]))
        .set_column_bloom_filter_fpp(identifier.clone(), FALSE_POSITIVE_RATE)
        .set_column_bloom_filter_max_ndv(identifier, keys.len().min(ROW_GROUP_ROWS) as u64);
    let schema = file_schema(group, first.schema_ref());
    let writer = ArrowWriter::try_new(Vec::new(), Arc::clone(&schema), Some(properties.build()))?;
    let (mut writer, row_groups) = writer.into_serialized_writer()?;
    let encode = |index: usize| {
        let (rows, keys, schema) = (Arc::clone(&rows), Arc::clone(&keys), Arc::clone(&schema));
        let columns = row_groups.create_column_writers(index);
        run_blocking(move || {
            let keys = keys.chunks(ROW_GROUP_ROWS).nth(index).expect("the index is that of a row group");
            encode_row_group(&rows, keys, &schema, columns?)
        })
    };
    let in_flight = if rows.is_serial { 1 } else { ROW_GROUPS_IN_FLIGHT };
    let mut encoded = stream::iter(0..keys.len().div_ceil(ROW_GROUP_ROWS)).map(encode).buffered(in_flight);
    let mut markers = Markers::default();
    while let Some((chunks, of_row_group)) = encoded.try_next().await? {
        markers = markers.merge(of_row_group);
        let mut row_group = writer.next_row_group()?;
        chunks.into_iter().try_for_each(|chunk| chunk.append_to_row_group(&mut row_group))?;
        row_group.close()?;
    }
    writer.append_key_value_metadata(seal::footer_entry());
    let footer = ArrowReaderMetadata::try_new(Arc::new(writer.finish()?), ArrowReaderOptions::new())?;
    let bytes = std::mem::take(writer.inner_mut());
    let bytes = run_blocking(move || Ok(seal::seal_parquet(bytes))).await?;
    let times = || keys.iter().map(|key| key.micros);
    let [earliest, latest] = [times().min(), times().max()].map(|micros| {
        let time = EventTime::from_micros(micros.expect("files have rows"));
        time.map_err(|error| Error::TableMismatch { group: group.id, reason: error.message })
    });
    let (latest_stamp, statistics) = (latest_stamp_of(&footer)?, Statistics::of_own_file(group, &footer)?);
    Ok(SortedFile { bytes, rows: keys.len(), earliest: earliest?, latest: latest?, latest_stamp, markers, statistics })
}

fn encode_row_group(
    rows: &Rows,
    keys: &[RowKey],
    schema: &SchemaRef,
    mut writers: Vec<ArrowColumnWriter>,
) -> Result<(Vec<ArrowColumnChunk>, Markers), Error> {
    let mut markers = Markers::default();
    for keys in keys.chunks(BATCH_ROWS) {
        let (batch, mut writers) = (rows.gather(keys)?, writers.iter_mut());
        markers = markers.merge(Markers::of_batch(&batch)?);
        for (field, column) in schema.fields().iter().zip(batch.columns()) {
            for leaf in compute_leaves(field, column)? {
                writers.next().expect("each leaf has a writer").write(&leaf)?;
            }
        }
    }
    Ok((writers.into_iter().map(ArrowColumnWriter::close).collect::<Result<_, _>>()?, markers))
}

fn sort(group: &FeatureGroup, batches: &[RecordBatch], keys: &mut [RowKey]) -> Result<(), Error> {
    let columns = batches.iter().map(|batch| sort_columns(group, batch)).collect::<Result<Vec<_>, _>>()?;
    let texts: Vec<_> = columns.iter().filter_map(|[identifiers, ..]| identifiers.as_string_opt::<i32>()).collect();
    let text = |key: &RowKey| texts.get(key.batch as usize).map(|texts| texts.value(key.row as usize));
    let version = |key: &RowKey| {
        let ([.., nanos, stamps], row) = (columns[key.batch as usize], key.row as usize);
        (nanos.as_primitive::<Int32Type>().value(row), stamps.as_primitive::<Int64Type>().value(row))
    };
    // The stable sort merges runs that are sorted already, as those of files and loads are.
    keys.sort_by_key(|key| (key.identifier, key.micros));
    for same_prefix in keys.chunk_by_mut(|one, other| one.identifier == other.identifier) {
        let compare = |one: &RowKey, other: &RowKey| -> Ordering {
            (text(one), one.micros).cmp(&(text(other), other.micros)).then_with(|| version(one).cmp(&version(other)))
        };
        same_prefix.sort_unstable_by(compare);
    }
    Ok(())
}
