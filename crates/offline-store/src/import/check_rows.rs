//! Checks the rows of an external file before it is imported. A point-in-time join needs the identifier and
//! event time of each row. A single row without them would make every join of its record fail. Other values
//! must be such that a put could have had them, or training would see what no model can be served.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::{cast, max, min};
use arrow::datatypes::{DataType, Float32Type, Int64Type, TimeUnit, TimestampMicrosecondType, TimestampNanosecondType};
use arrow::error::ArrowError;
use chrono::{DateTime, SecondsFormat};
use deltalake_core::logstore::ObjectStoreRef;
use futures::StreamExt;
use granary_ingest::columns::{record_keys, scalar_at, value_at};
use granary_types::feature_group::RESERVED_FEATURE_PREFIX;
use granary_types::number::FLOAT32_INEXACT_FROM;
use granary_types::record::check_len;
use granary_types::{EventTime, Feature, FeatureGroup, FeatureType, FeatureValue, RecordIdentifier, WriteStamp};
use object_store::ObjectMeta;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;

use super::rejection::Rejection;
use crate::blocking::run_blocking;
use crate::data_skipping::Statistics;
use crate::file_tags::stamp_of_micros;
use crate::parquet_reader::{BATCH_ROWS, read_columns, reader_of};
use crate::schema::{API_INVOCATION_TIME, SEQUENCE, WRITE_TIME, feature_type, timestamp};

/// Columns for which other programs may write timestamps.
const TIMESTAMP_COLUMNS: [&str; 2] = [WRITE_TIME, API_INVOCATION_TIME];
/// How far ahead of the clock a `write_time` may be, because clocks differ. The file then waits.
const WRITE_TIME_AHEAD_US: i64 = 60 * 1_000_000;
/// The rows that are decoded at a time. They take 88 MiB if all records have the largest size.
const CHECKED_ROWS: usize = 256;
/// A batch of the other readers may decode to this many bytes, or to [`EXPANSION_MAX`] times the size of its file.
const DECODED_BYTES_MAX: u64 = 128 << 20;
const EXPANSION_MAX: u64 = 16;

/// Refuses a small file that repeats large values. Statistics, queries and rewrites read [`BATCH_ROWS`] rows at a time, and would
/// run out of memory at each attempt.
struct DecodedSize {
    bytes_max: u64,
    rows: usize,
    bytes: u64,
}

impl DecodedSize {
    fn new(file_bytes: u64) -> Self {
        Self { bytes_max: DECODED_BYTES_MAX.max(file_bytes.saturating_mul(EXPANSION_MAX)), rows: 0, bytes: 0 }
    }

    fn add(&mut self, rows: usize, bytes: usize) -> Result<(), Rejection> {
        if self.rows >= BATCH_ROWS {
            (self.rows, self.bytes) = (0, 0);
        }
        (self.rows, self.bytes) = (self.rows + rows, self.bytes + bytes as u64);
        if self.bytes <= self.bytes_max {
            return Ok(());
        }
        Err(Rejection::Refused(format!(
            "{} of its rows take more than {} MiB in memory, far more than the file: use `granary load`",
            self.rows,
            self.bytes_max >> 20
        )))
    }
}

/// The bytes of a column, with a copy for each use of a dictionary's value.
fn decoded_len(column: &ArrayRef) -> usize {
    match column.data_type() {
        DataType::Dictionary(_, values) => cast(column, values).map_or(0, |plain| plain.get_array_memory_size()),
        _ => column.get_array_memory_size(),
    }
}

/// The latest times that a file may hold.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeLimits {
    /// The current time, in microseconds since the Unix epoch.
    pub(super) now_us: i64,
    /// How far ahead of `now_us` event times may be.
    pub(super) event_time_ahead_max: Duration,
}

impl TimeLimits {
    /// Checks an event time of a feature of type `kind` as a put does.
    fn check(self, kind: FeatureType, time: EventTime) -> Result<(), granary_types::Error> {
        time.check_ahead(self.now_us, self.event_time_ahead_max)?;
        if kind == FeatureType::Fractional { time.check_not_a_date(self.now_us) } else { Ok(()) }
    }
}

/// The shortest period that contains both.
pub(super) fn covering(
    one: RangeInclusive<WriteStamp>,
    other: RangeInclusive<WriteStamp>,
) -> RangeInclusive<WriteStamp> {
    *one.start().min(other.start())..=*one.end().max(other.end())
}

/// Checks the rows of a file batch by batch, and collects their statistics.
#[derive(Debug)]
pub(super) struct RowChecker {
    group: Arc<FeatureGroup>,
    times: TimeLimits,
    rows: usize,
    /// From the earliest to the latest `write_time`, if some row has one.
    pub(super) write_times: Option<RangeInclusive<WriteStamp>>,
    pub(super) statistics: Statistics,
}

/// Checks that every row has an identifier and a valid event time, that its values are valid, and that none has
/// provenance. Reads one row group at a time.
///
/// # Errors
/// The first row that keeps the file from being imported.
pub(super) async fn check_rows(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    metadata: ArrowReaderMetadata,
    group: &Arc<FeatureGroup>,
    times: TimeLimits,
) -> Result<RowChecker, Rejection> {
    let is_wanted =
        |name: &str| group.schema.by_name(name).is_some() || TIMESTAMP_COLUMNS.contains(&name) || is_reserved(name);
    let mut batches = reader_of(store, meta, metadata, is_wanted).with_batch_size(CHECKED_ROWS).build()?;
    let mut size = DecodedSize::new(meta.size);
    let statistics = Statistics::new(group);
    let mut checker = RowChecker { group: group.clone(), times, rows: 0, write_times: None, statistics };
    while let Some(batch) = batches.next().await {
        let batch = batch?;
        size.add(batch.num_rows(), batch.columns().iter().map(decoded_len).sum())?;
        let check = move || Ok(checker.add(&batch).map(|()| checker));
        checker = run_blocking(check).await.map_err(Rejection::Unreadable)??;
    }
    Ok(checker)
}

/// Refuses timestamps that wrap around when a reader takes INT96 as nanoseconds, as most do. `exact` reads microseconds.
pub(super) async fn check_int96_years(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    exact: ArrowReaderMetadata,
) -> Result<(), Rejection> {
    let mut batches = read_columns(store, meta, exact, |name| TIMESTAMP_COLUMNS.contains(&name))?;
    while let Some(batch) = batches.next().await {
        let batch = batch?;
        for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            let mut micros = column.as_primitive_opt::<TimestampMicrosecondType>().into_iter().flatten().flatten();
            if micros.any(|micros| micros.checked_mul(1_000).is_none()) {
                let reason = format!("column {:?} has an INT96 time outside of the years 1678 to 2261", field.name());
                return Err(Rejection::Refused(reason));
            }
        }
    }
    Ok(())
}

impl RowChecker {
    /// Checks more rows.
    fn add(&mut self, batch: &RecordBatch) -> Result<(), Rejection> {
        check_provenance(batch)?;
        let group = self.group.clone();
        let refused = |error: ArrowError| Rejection::Refused(error.to_string());
        let column = |name: &str, kind: &DataType| -> Result<ArrayRef, ArrowError> {
            let missing = || ArrowError::SchemaError(format!("no column {name:?}"));
            cast(&cast(batch.column_by_name(name).ok_or_else(missing)?, kind)?, &DataType::Utf8)
        };
        let (identifier, event_time) = (group.record_identifier_feature(), group.event_time_feature());
        let identifiers = column(&identifier.name, &feature_type(identifier)).map_err(refused)?;
        let event_times = column(&event_time.name, &feature_type(event_time)).map_err(refused)?;
        check_exact_times(batch, &event_time.name)?;
        let rows = identifiers.as_string::<i32>().iter().zip(event_times.as_string::<i32>());
        for (row, (id, time)) in (self.rows + 1..).zip(rows) {
            let id = id.ok_or_else(|| Rejection::Refused(format!("row {row} has no record identifier")))?;
            let wrong = |why: &str| wrong_row(row, id, why);
            RecordIdentifier::parse(identifier, id.to_owned()).map_err(|error| wrong(&error.message))?;
            let time = time.ok_or_else(|| wrong("it has no event time"))?;
            let time = EventTime::parse(event_time.kind, time).map_err(|error| wrong(&error.message))?;
            self.times.check(event_time.kind, time).map_err(|error| wrong(&error.message))?;
        }
        // Texts in ISO-8601 are no numbers, so the first of them ends the check.
        let numbers = event_times.as_string::<i32>().iter().map_while(|time| EventTime::parse_seconds(time?).ok());
        EventTime::check_not_months(numbers).map_err(|error| Rejection::Refused(error.message))?;
        for name in TIMESTAMP_COLUMNS {
            self.check_timestamps(batch, name, identifiers.as_string::<i32>())?;
        }
        if let Some((index, why)) = first_invalid_row(&group, batch).map_err(refused)? {
            return Err(wrong_row(self.rows + index + 1, identifiers.as_string::<i32>().value(index), &why));
        }
        if let Some((index, why)) = first_wrong_key(&group, batch, identifiers.as_string()).map_err(refused)? {
            return Err(wrong_row(self.rows + index + 1, identifiers.as_string::<i32>().value(index), &why));
        }
        self.statistics.add(batch).map_err(refused)?;
        self.rows += batch.num_rows();
        Ok(())
    }

    /// Refuses timestamps that other readers cannot show, and a `write_time` in the future, because its row would win
    /// over all writes until then.
    fn check_timestamps(
        &mut self,
        batch: &RecordBatch,
        name: &str,
        identifiers: &StringArray,
    ) -> Result<(), Rejection> {
        let Some(values) = batch.column_by_name(name) else { return Ok(()) };
        let wrong = |index: usize, why: &str| wrong_row(self.rows + index + 1, identifiers.value(index), why);
        if let DataType::Timestamp(TimeUnit::Nanosecond, _) = values.data_type() {
            let mut nanos = values.as_primitive::<TimestampNanosecondType>().iter();
            if let Some(index) = nanos.position(|nanos| nanos.is_some_and(|nanos| nanos % 1_000 != 0)) {
                let value =
                    DateTime::from_timestamp_nanos(values.as_primitive::<TimestampNanosecondType>().value(index));
                let value = value.to_rfc3339_opts(SecondsFormat::Nanos, true);
                let reason = format!(
                    "{name} {value} has digits below the microsecond, which would keep PyArrow from reading the whole \
                     table: write timestamps in microseconds"
                );
                return Err(wrong(index, &reason));
            }
        }
        let refused = |error: ArrowError| Rejection::Refused(error.to_string());
        let micros = cast(&cast(values, &timestamp()).map_err(refused)?, &DataType::Int64).map_err(refused)?;
        let micros = micros.as_primitive::<Int64Type>();
        if name != WRITE_TIME {
            return Ok(());
        }
        let latest_allowed = self.times.now_us.saturating_add(WRITE_TIME_AHEAD_US);
        if let Some(index) = micros.iter().position(|micros| micros > Some(latest_allowed)) {
            return Err(wrong(
                index,
                "its write_time lies in the future, so that it would win over later writes: write it in UTC, not in \
                 local time",
            ));
        }
        let period = min(micros).zip(max(micros)).map(|(first, last)| stamp_of_micros(first)..=stamp_of_micros(last));
        self.write_times = self.write_times.take().into_iter().chain(period).reduce(covering);
        Ok(())
    }
}

/// The index of a row whose record identifier is not that of the parts of its composite key, and why.
fn first_wrong_key(
    group: &FeatureGroup,
    batch: &RecordBatch,
    identifiers: &StringArray,
) -> Result<Option<(usize, String)>, ArrowError> {
    if group.key_parts.is_empty() {
        return Ok(None);
    }
    let part = |part: &Feature| cast(batch.column(batch.schema_ref().index_of(&part.name)?), &feature_type(part));
    let computed = record_keys(&group.key_features().map(part).collect::<Result<Vec<_>, _>>()?);
    let wrong = computed.iter().zip(identifiers).enumerate().find(|(_, (computed, given))| computed != given);
    Ok(wrong.map(|(row, (computed, _))| match computed {
        Some(computed) => (row, format!("the parts of its key give the record identifier {computed:?}")),
        None => (row, "a part of its key is null or empty".to_owned()),
    }))
}

/// The index of a row whose values a put would refuse, and why.
fn first_invalid_row(group: &FeatureGroup, batch: &RecordBatch) -> Result<Option<(usize, String)>, ArrowError> {
    let mut lengths = vec![0; batch.num_rows()];
    for feature in group.schema.features() {
        let Some(values) = batch.column_by_name(&feature.name) else { continue };
        let values = cast(values, &feature_type(feature))?;
        for row in (0..values.len()).filter(|row| values.is_valid(*row)) {
            match checked_len(feature, &values, row) {
                Ok(length) => lengths[row] += length,
                Err(why) => return Ok(Some((row, why))),
            }
        }
    }
    Ok(lengths.into_iter().enumerate().find_map(|(row, length)| Some((row, check_len(length).err()?.message))))
}

/// The bytes that a value counts, or why a put would refuse the value. `values` has the table's type.
fn checked_len(feature: &Feature, values: &ArrayRef, row: usize) -> Result<usize, String> {
    match scalar_at(values, row) {
        Some(number) if !number.is_valid() && feature.kind.is_number() => {
            Err(format!("feature {:?} is {}: write null for a missing value", feature.name, number.text()))
        }
        Some(scalar) if scalar.is_valid() && scalar.kind() == feature.kind => Ok(scalar.counted_len()),
        _ => {
            let checked =
                value_at(feature, values, row).and_then(|raw| raw.map(|it| FeatureValue::of(feature, it)).transpose());
            Ok(checked.map_err(|error| error.message)?.map_or(0, |value| value.counted_len()))
        }
    }
}

fn wrong_row(row: usize, identifier: &str, why: &str) -> Rejection {
    Rejection::Refused(format!("row {row}, of record {identifier:?}: {why}"))
}

/// Refuses event times in floats of 32 bits, in which today's times are off by up to a minute.
fn check_exact_times(batch: &RecordBatch, name: &str) -> Result<(), Rejection> {
    let times = batch.column_by_name(name).and_then(|column| column.as_primitive_opt::<Float32Type>());
    match times.into_iter().flatten().flatten().find(|time| f64::from(time.abs()) >= FLOAT32_INEXACT_FROM) {
        Some(time) => Err(Rejection::Refused(format!("column {name:?}: the Float32 {time} may have lost digits"))),
        None => Ok(()),
    }
}

/// Refuses rows with values in columns that are reserved for Granary.
fn check_provenance(batch: &RecordBatch) -> Result<(), Rejection> {
    let schema = batch.schema_ref();
    let has_values =
        |name: &str| batch.column_by_name(name).is_some_and(|column| column.logical_null_count() < column.len());
    if has_values(SEQUENCE) {
        return Err(Rejection::copy());
    }
    match schema.fields().iter().map(|field| field.name()).find(|name| is_reserved(name) && has_values(name)) {
        Some(name) => Err(Rejection::Refused(format!("column {name:?} has values, which only Granary may give it"))),
        None => Ok(()),
    }
}

/// The first event time of a file that has timestamps or dates although the group has another type, in the form in
/// which it should be written.
pub(super) async fn example_event_time(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    metadata: ArrowReaderMetadata,
    group: &FeatureGroup,
) -> Option<String> {
    let event_time = group.event_time_feature();
    let mut batches = read_columns(store, meta, metadata, |name| name == event_time.name).ok()?;
    while let Some(batch) = batches.next().await {
        let batch = batch.ok()?;
        let values = batch.column_by_name(&event_time.name)?;
        if !matches!(values.data_type(), DataType::Timestamp(..) | DataType::Date32 | DataType::Date64) {
            return None;
        }
        let micros = cast(&cast(values, &timestamp()).ok()?, &DataType::Int64).ok()?;
        if let Some(micros) = micros.as_primitive::<Int64Type>().iter().flatten().next() {
            let time = EventTime::from_nanos(i128::from(micros) * 1_000).ok()?;
            return Some(time.text(event_time.kind));
        }
    }
    None
}

/// Whether a column name is reserved for Granary.
fn is_reserved(name: &str) -> bool {
    name.get(..RESERVED_FEATURE_PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(RESERVED_FEATURE_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_batch_that_is_far_larger_than_its_file_is_refused() {
        let fits = |file_mib: u64, row_kib: usize| {
            let mut size = DecodedSize::new(file_mib << 20);
            (0..100).all(|_| size.add(CHECKED_ROWS, (CHECKED_ROWS * row_kib) << 10).is_ok())
        };
        assert_eq!([fits(1, 16), fits(1, 17), fits(32, 64), fits(31, 64)], [true, false, true, false]);
    }
}
