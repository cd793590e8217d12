//! Reads Parquet files, with the two kinds of times that Arrow's reader would get wrong without an error.
//!
//! INT96, in which Spark and Hive write timestamps, spans more years than 64 bits of nanoseconds do: 9999-12-31 would
//! wrap around to 1816. And old writers count early days by the Julian calendar, so these would be off by some days.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, make_array};
use arrow::compute::{cast, min};
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type, Schema, TimeUnit};
use arrow::error::ArrowError;
use granary_types::Error;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt};
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::arrow::{ARROW_SCHEMA_META_KEY, ProjectionMask};
use parquet::basic::Type as PhysicalType;
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use parquet::file::reader::ChunkReader;

use super::BATCH_ROWS;
use crate::time::ticks_per_second;

/// Keys of a file's metadata. Spark sets the last two if it was told to write the old calendar.
const SPARK_VERSION: &str = "org.apache.spark.version";
const SPARK_LEGACY_KEYS: [&str; 2] = ["org.apache.spark.legacyDateTime", "org.apache.spark.legacyINT96"];
/// The calendars agree on dates from 1582-10-15 on, and on timestamps from 1900 on. Both count from 1970.
const FIRST_SAFE_DAY: i64 = -141_427;
const FIRST_SAFE_SECOND: i64 = -2_208_988_800;

/// Returns a batch without rows, and then the rows of the file.
pub(crate) fn read(file: File) -> Result<impl Iterator<Item = Result<RecordBatch, Error>> + Send, Error> {
    let footer =
        load_footer(&file).map_err(|error| Error::invalid(format!("is not a complete Parquet file: {error}")))?;
    let footer = with_int96_unit(&footer, int96_unit(&file, &footer)?).map_err(damaged)?;
    super::check_pandas_index(footer.schema())?;
    let (columns, is_old) = (RecordBatch::new_empty(Arc::clone(footer.schema())), has_old_calendar(&footer));
    let batches = batches(file, footer, ProjectionMask::all())?.map(move |batch| {
        let batch = batch.map_err(damaged)?;
        if is_old { check_calendar(&batch).map(|()| batch) } else { Ok(batch) }
    });
    Ok(std::iter::once(Ok(columns)).chain(batches))
}

/// The footer of a Parquet file with its columns as Arrow's types.
///
/// # Errors
/// For a damaged footer, also if Arrow panics at the schema in it.
pub fn with_arrow_schema(footer: Arc<ParquetMetaData>) -> Result<ArrowReaderMetadata, ParquetError> {
    catch_unwind(AssertUnwindSafe(|| ArrowReaderMetadata::try_new(footer, ArrowReaderOptions::new())))
        .unwrap_or_else(|_| Err(ParquetError::General("the Arrow schema in the footer is damaged".to_owned())))
}

fn load_footer(file: &impl ChunkReader) -> Result<ArrowReaderMetadata, ParquetError> {
    with_arrow_schema(Arc::new(ParquetMetaDataReader::new().parse_and_finish(file)?))
}

/// The number of rows that the footer states.
pub(crate) fn count_rows(file: &File) -> Option<u64> {
    let footer = load_footer(file).ok()?;
    footer.metadata().file_metadata().num_rows().try_into().ok()
}

fn batches(
    file: File,
    footer: ArrowReaderMetadata,
    columns: ProjectionMask,
) -> Result<ParquetRecordBatchReader, Error> {
    let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, footer);
    builder.with_projection(columns).with_batch_size(BATCH_ROWS).build().map_err(damaged)
}

/// Whether a column of the file has INT96 timestamps.
pub fn is_int96(footer: &ArrowReaderMetadata, column: usize) -> bool {
    let leaves = footer.parquet_schema();
    let mut own = (0..leaves.num_columns()).filter(|leaf| leaves.get_column_root_idx(*leaf) == column);
    own.any(|leaf| leaves.column(leaf).physical_type() == PhysicalType::INT96)
}

fn int96_columns(footer: &ArrowReaderMetadata) -> Vec<usize> {
    let leaves = footer.parquet_schema();
    let has_any = leaves.columns().iter().any(|leaf| leaf.physical_type() == PhysicalType::INT96);
    (0..footer.schema().fields().len()).filter(|column| has_any && is_int96(footer, *column)).collect()
}

/// The same footer, with which INT96 is read as microseconds. These are right in every year.
///
/// # Errors
/// If the footer is inconsistent.
pub fn with_exact_int96(footer: &ArrowReaderMetadata) -> Result<ArrowReaderMetadata, ParquetError> {
    with_int96_unit(footer, TimeUnit::Microsecond)
}

/// INT96 is in UTC, unless the Arrow schema in the file says that its times have no zone.
fn with_int96_unit(footer: &ArrowReaderMetadata, unit: TimeUnit) -> Result<ArrowReaderMetadata, ParquetError> {
    let (columns, mut fields) = (int96_columns(footer), footer.schema().fields().to_vec());
    if columns.is_empty() {
        return Ok(footer.clone());
    }
    let default_zone = metadata_value(footer, ARROW_SCHEMA_META_KEY).is_none().then(|| "UTC".into());
    for column in columns {
        fields[column] = with_unit(&fields[column], unit, default_zone.as_ref());
    }
    let options = ArrowReaderOptions::new().with_schema(Arc::new(Schema::new(fields)));
    ArrowReaderMetadata::try_new(Arc::clone(footer.metadata()), options)
}

fn with_unit(field: &FieldRef, unit: TimeUnit, default_zone: Option<&Arc<str>>) -> FieldRef {
    let kind = match field.data_type() {
        DataType::Timestamp(_, zone) => DataType::Timestamp(unit, zone.as_ref().or(default_zone).cloned()),
        DataType::List(item) => DataType::List(with_unit(item, unit, default_zone)),
        DataType::LargeList(item) => DataType::LargeList(with_unit(item, unit, default_zone)),
        DataType::FixedSizeList(item, size) => DataType::FixedSizeList(with_unit(item, unit, default_zone), *size),
        // No feature and no label takes other nested types.
        other => other.clone(),
    };
    Arc::new(Field::clone(field).with_data_type(kind))
}

/// The unit that holds all INT96 values of a file exactly. Spark has only microseconds; other files are searched.
fn int96_unit(file: &File, footer: &ArrowReaderMetadata) -> Result<TimeUnit, Error> {
    let columns = int96_columns(footer);
    if columns.is_empty() || metadata_value(footer, SPARK_VERSION).is_some() {
        return Ok(TimeUnit::Microsecond);
    }
    let [micros, nanos] = [TimeUnit::Microsecond, TimeUnit::Nanosecond].map(|unit| {
        let columns = ProjectionMask::roots(footer.parquet_schema(), columns.iter().copied());
        batches(file.try_clone().map_err(damaged)?, with_int96_unit(footer, unit).map_err(damaged)?, columns)
    });
    let (mut needs_nanos, mut needs_micros) = (false, false);
    for (micros, nanos) in micros?.zip(nanos?) {
        for (micros, nanos) in micros.map_err(damaged)?.columns().iter().zip(nanos.map_err(damaged)?.columns()) {
            let Some(((_, micros), (_, nanos))) = times(micros).zip(times(nanos)) else { continue };
            let (micros, nanos) = (micros.as_primitive::<Int64Type>(), nanos.as_primitive::<Int64Type>());
            for (micros, nanos) in micros.iter().flatten().zip(nanos.iter().flatten()) {
                let below_micros = nanos.wrapping_sub(micros.wrapping_mul(1_000));
                needs_nanos |= below_micros != 0;
                needs_micros |= i128::from(micros) * 1_000 + i128::from(below_micros) != i128::from(nanos);
            }
        }
    }
    match (needs_nanos, needs_micros) {
        (true, true) => Err(Error::invalid(
            "has INT96 times with nanoseconds, and also times outside of the years 1678 to 2261: write microseconds",
        )),
        (true, false) => Ok(TimeUnit::Nanosecond),
        (false, _) => Ok(TimeUnit::Microsecond),
    }
}

/// The type and the 64-bit numbers of the dates or timestamps in a column or in its lists.
fn times(column: &ArrayRef) -> Option<(DataType, ArrayRef)> {
    match column.data_type() {
        kind @ (DataType::Date32 | DataType::Timestamp(..)) => {
            Some((kind.clone(), cast(column, &DataType::Int64).ok()?))
        }
        DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(..) => {
            times(&make_array(column.to_data().child_data().first()?.clone()))
        }
        _ => None,
    }
}

/// Whether the file is from Spark before 3.1, from a later Spark in its legacy mode, or from Hive.
fn has_old_calendar(footer: &ArrowReaderMetadata) -> bool {
    let writer = footer.metadata().file_metadata().created_by().unwrap_or_default();
    let is_old_writer = match metadata_value(footer, SPARK_VERSION) {
        Some(version) => version.starts_with("2.") || version.starts_with("3.0."),
        None => writer.starts_with("parquet-mr") && !int96_columns(footer).is_empty(),
    };
    is_old_writer || SPARK_LEGACY_KEYS.iter().any(|key| metadata_value(footer, key).is_some())
}

/// As for any file of a load, whether the writer of a Parquet object with this size has used the Julian calendar for early days.
///
/// # Errors
/// `Invalid` if the footer cannot be read.
pub async fn object_has_old_calendar(store: &dyn ObjectStore, key: &Key, size: u64) -> Result<bool, Error> {
    let tail = async |length: u64| {
        store
            .get_range(key, size.saturating_sub(length)..size)
            .await
            .map_err(|error| ArrowError::ExternalError(error.into()))
            .map_err(damaged)
    };
    let footer_length = tail(8).await?.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
    let footer = load_footer(&tail(u64::from(footer_length) + 8).await?);
    Ok(has_old_calendar(&footer.map_err(damaged)?))
}

/// Refuses the values on which the Julian and the Gregorian calendar disagree, as Spark itself does.
///
/// # Errors
/// `Invalid`, with the column.
pub fn check_calendar(batch: &RecordBatch) -> Result<(), Error> {
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let Some((kind, numbers)) = times(column) else { continue };
        let first_safe = match kind {
            DataType::Timestamp(unit, Some(_)) => FIRST_SAFE_SECOND * ticks_per_second(unit),
            DataType::Date32 => FIRST_SAFE_DAY,
            _ => continue,
        };
        if min(numbers.as_primitive::<Int64Type>()).is_some_and(|earliest| earliest < first_safe) {
            return Err(Error::invalid(format!(
                "column {:?} has a time before 1900 or a date before 1582-10-15 in the old calendar of Spark 2 and Hive: \
                 write the file with spark.sql.parquet.datetimeRebaseModeInWrite and int96RebaseModeInWrite CORRECTED",
                field.name()
            )));
        }
    }
    Ok(())
}

fn metadata_value<'a>(footer: &'a ArrowReaderMetadata, key: &str) -> Option<&'a str> {
    let pairs = footer.metadata().file_metadata().key_value_metadata()?;
    pairs.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_deref().unwrap_or_default())
}

pub(crate) fn damaged(error: impl Into<ArrowError>) -> Error {
    Error::invalid(format!("the file is damaged: {}", error.into()))
}
