//! Sorts rows that are columns already, and encodes them as one Parquet file in which a record is quick to find.

use std::cmp::Ordering;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::interleave_record_batch;
use arrow::datatypes::{DataType, Float64Type, Int32Type, Int64Type, TimestampMicrosecondType};
use granary_types::{EventTime, FeatureGroup, WriteStamp};
use parquet::schema::types::ColumnPath;

use crate::Error;
use crate::parquet_file::{BATCH_ROWS, encode_batches, sort_columns, writer_properties};
use crate::statistics::Statistics;
use crate::table::file_tags::latest_stamp_of;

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
    pub(crate) statistics: Statistics,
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
    let [identifier, event_time, ..] = sort_columns(group)?;
    let mut keys = Vec::with_capacity(batches.iter().map(RecordBatch::num_rows).sum());
    for (batch, rows) in (0..).zip(batches) {
        let (identifiers, times) = (rows.column(identifier), rows.column(event_time));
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
pub(crate) fn encode_sorted(
    group: &FeatureGroup,
    batches: &[RecordBatch],
    mut keys: Vec<RowKey>,
    compression_level: i32,
) -> Result<SortedFile, Error> {
    sort(group, batches, &mut keys)?;
    let sources: Vec<&RecordBatch> = batches.iter().collect();
    let mut sorted = keys.chunks(BATCH_ROWS).map(|keys| {
        let rows: Vec<_> = keys.iter().map(|key| (key.batch as usize, key.row as usize)).collect();
        Ok(interleave_record_batch(&sources, &rows)?)
    });
    let first = sorted.next().expect("files have rows")?;
    let identifier = ColumnPath::from(group.record_identifier_feature().name.as_str());
    let properties = writer_properties(group, &first, keys.len(), compression_level)?
        .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
        .set_column_bloom_filter_fpp(identifier.clone(), FALSE_POSITIVE_RATE)
        .set_column_bloom_filter_max_ndv(identifier, keys.len().min(ROW_GROUP_ROWS) as u64);
    let schema = first.schema();
    let (bytes, footer) = encode_batches(group, schema, properties, std::iter::once(Ok(first)).chain(sorted))?;
    let times = || keys.iter().map(|key| key.micros);
    let [earliest, latest] = [times().min(), times().max()].map(|micros| {
        let time = EventTime::from_micros(micros.expect("files have rows"));
        time.map_err(|error| Error::TableMismatch { group: group.id, reason: error.message })
    });
    let (latest_stamp, statistics) = (latest_stamp_of(&footer)?, Statistics::of_own_file(group, &footer)?);
    Ok(SortedFile { bytes, rows: keys.len(), earliest: earliest?, latest: latest?, latest_stamp, statistics })
}

fn sort(group: &FeatureGroup, batches: &[RecordBatch], keys: &mut [RowKey]) -> Result<(), Error> {
    let [identifier, _, nanos, stamp] = sort_columns(group)?;
    let texts: Vec<_> = batches.iter().filter_map(|batch| batch.column(identifier).as_string_opt::<i32>()).collect();
    let text = |key: &RowKey| texts.get(key.batch as usize).map(|texts| texts.value(key.row as usize));
    let version = |key: &RowKey| {
        let (batch, row) = (&batches[key.batch as usize], key.row as usize);
        let nanos = batch.column(nanos).as_primitive::<Int32Type>().value(row);
        (nanos, batch.column(stamp).as_primitive::<Int64Type>().value(row))
    };
    keys.sort_unstable_by_key(|key| (key.identifier, key.micros));
    for same_prefix in keys.chunk_by_mut(|one, other| one.identifier == other.identifier) {
        let compare = |one: &RowKey, other: &RowKey| -> Ordering {
            (text(one), one.micros).cmp(&(text(other), other.micros)).then_with(|| version(one).cmp(&version(other)))
        };
        same_prefix.sort_unstable_by(compare);
    }
    Ok(())
}
