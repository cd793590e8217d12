//! Checks whether an external file can be read as rows of the table.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema, TimeUnit};
use deltalake_core::logstore::ObjectStoreRef;
use granary_ingest::{
    TIME_DIRECTORIES, check_pandas_index, is_int96, partition_columns, table_in_store, with_exact_int96,
};
use granary_types::feature_group::check_feature_name;
use granary_types::{FeatureGroup, WriteStamp};
use object_store::ObjectMeta;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::file::metadata::ParquetMetaData;

use super::check_pages::reserve_memory;
use super::check_rows::{TimeLimits, check_int96_years, check_rows, example_event_time};
use super::rejection::Rejection;
use super::scan::is_data_file;
use crate::parquet_file::{base_version, is_written_by_granary, is_written_for};
use crate::parquet_reader::{content_crc32, read_footer};
use crate::schema::{API_INVOCATION_TIME, SEQUENCE, WRITE_TIME, arrow_schema};
use crate::warehouse::import_memory::ImportMemory;

/// Time zones that all readers treat as UTC.
const UTC_NAMES: [&str; 3] = ["UTC", "Etc/UTC", "+00:00"];

/// A file that can be imported.
#[derive(Debug)]
pub(super) struct ExternalFile {
    /// The file as it was listed.
    pub(super) meta: ObjectMeta,
    pub(super) content_crc32: u32,
    pub(super) rows: u64,
    /// From the earliest to the latest `write_time` of its rows, if some row has one.
    pub(super) write_times: Option<RangeInclusive<WriteStamp>>,
    /// The statistics for the `add` action.
    pub(super) stats: String,
    /// If the file has gone back to an earlier content: the import stamp and the time to live that this content had.
    pub(super) earlier_import: Option<(WriteStamp, Option<u64>)>,
}

/// Reads a file's footer, then all bytes for the checksum, and then the identifiers and times of its rows.
///
/// # Errors
/// The reason why it is not imported.
pub(super) async fn check_file(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    group: &Arc<FeatureGroup>,
    times: TimeLimits,
    memory: &ImportMemory,
) -> Result<ExternalFile, Rejection> {
    let path = meta.location.as_ref();
    // Delta's paths are percent-encoded, and readers disagree on how often.
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/=_-.+:,@".contains(&byte)) {
        return Err(Rejection::Refused(
            "the path holds characters other than letters, digits and /=_-.+:,@".to_owned(),
        ));
    }
    if path.split('/').next().is_some_and(|first| first.contains(':')) {
        let reason = "the first part of the path has a colon, so readers would take it for a URL: rename the file";
        return Err(Rejection::Refused(reason.to_owned()));
    }
    if !is_data_file(path) {
        return Err(Rejection::Refused("only Parquet files whose names end in .parquet are imported".to_owned()));
    }
    let footer = Arc::new(read_footer(store, meta).await?);
    if is_written_for(group, &footer) {
        return Err(Rejection::OwnFile { base_version: base_version(&footer) });
    }
    if is_copy(&footer) {
        return Err(Rejection::copy());
    }
    let _memory = reserve_memory(memory, store, meta, &footer).await?;
    let metadata = granary_ingest::with_arrow_schema(footer)?;
    if let Err(reason) = check_columns(metadata.schema(), group) {
        let example = example_event_time(store, meta, metadata, group).await;
        let advice =
            example.map(|time| format!("; write event times as {time:?}, which is its first")).unwrap_or_default();
        return Err(Rejection::Refused(reason + &advice));
    }
    check_readers(&metadata, group).map_err(Rejection::Refused)?;
    check_other_columns(path, metadata.schema(), group).map_err(Rejection::Refused)?;
    check_reused_names(meta, metadata.schema(), group).map_err(Rejection::Refused)?;
    check_not_in_another_table(store, meta).await?;
    let rows = u64::try_from(metadata.metadata().file_metadata().num_rows()).unwrap_or(0);
    let content_crc32 = content_crc32(store, meta).await?;
    // Read as nanoseconds, INT96 shows digits below the microsecond. Only read as microseconds is it right in every year.
    let has_int96 = |name| metadata.schema().index_of(name).is_ok_and(|column| is_int96(&metadata, column));
    if has_int96(WRITE_TIME) || has_int96(API_INVOCATION_TIME) {
        check_int96_years(store, meta, with_exact_int96(&metadata)?).await?;
    }
    let checked = check_rows(store, meta, metadata, group, times).await?;
    if checked.write_times.as_ref().is_some_and(|period| period.end().micros() > times.now_us) {
        return Err(Rejection::NotYet);
    }
    Ok(ExternalFile {
        meta: meta.clone(),
        content_crc32,
        rows,
        write_times: checked.write_times,
        stats: checked.statistics.to_json(),
        earlier_import: None,
    })
}

/// Whether the footer says that the rows come from a table of Granary. If it does not say, the rows themselves are
/// checked.
fn is_copy(footer: &ParquetMetaData) -> bool {
    // Files of loads have no sequence numbers.
    if is_written_by_granary(footer) {
        return true;
    }
    let chunks = footer.row_groups().iter().flat_map(|group| group.columns().iter().map(move |chunk| (group, chunk)));
    let mut sequence_chunks = chunks.filter(|(_, chunk)| chunk.column_path().string() == SEQUENCE);
    sequence_chunks.any(|(group, chunk)| {
        let nulls = chunk.statistics().and_then(|statistics| statistics.null_count_opt());
        nulls.is_some_and(|nulls| nulls < u64::try_from(group.num_rows()).unwrap_or(0))
    })
}

/// Checks that identifier and event time exist, and that every column of the table can be read as the table's type.
fn check_columns(file: &Schema, group: &FeatureGroup) -> Result<(), String> {
    let mut names = HashSet::new();
    if let Some(twice) = file.fields().iter().find(|field| !names.insert(field.name())) {
        return Err(format!(
            "column {:?} exists twice, which would keep Polars from reading the whole table",
            twice.name()
        ));
    }
    let features = group.schema.features().iter();
    for needed in features.filter(|feature| group.is_key_or_event_time(feature.ordinal)).map(|feature| &feature.name) {
        if file.field_with_name(needed).is_err() {
            return Err(format!("column {needed:?} is missing"));
        }
    }
    for column in arrow_schema(group).fields() {
        let Ok(found) = file.field_with_name(column.name()) else {
            let other_case = file.fields().iter().find(|field| field.name().eq_ignore_ascii_case(column.name()));
            match other_case {
                Some(other) => return Err(format!("column {:?} is called {:?} here", column.name(), other.name())),
                None => continue,
            }
        };
        if *found.data_type() == DataType::Utf8View {
            return Err(format!(
                "column {:?} has type Utf8View, which PyArrow cannot filter: write it as string",
                column.name()
            ));
        }
        if group.schema.by_name(column.name()).is_some() && has_other_timestamps(found.data_type(), column.data_type())
        {
            return Err(format!(
                "column {:?} has type {}: write timestamps in microseconds, with the zone UTC and not as INT96",
                column.name(),
                found.data_type()
            ));
        }
        if !is_readable_as(found.data_type(), column.data_type()) {
            return Err(format!(
                "column {:?} has type {}, which is not read as {}",
                column.name(),
                found.data_type(),
                column.data_type()
            ));
        }
    }
    Ok(())
}

/// Refuses a file that was written for a dropped feature, and has waited until a new feature got that name.
fn check_reused_names(meta: &ObjectMeta, file: &Schema, group: &FeatureGroup) -> Result<(), String> {
    let names = group.schema.dropped().iter().map(|dropped| dropped.feature.name.as_str());
    let mut reused = names.filter(|name| file.field_with_name(name).is_ok()).filter_map(|it| group.schema.by_name(it));
    match reused.find(|feature| meta.last_modified.timestamp_millis() < feature.created_at_ms.cast_signed()) {
        None => Ok(()),
        Some(feature) => Err(format!(
            "the file is older than feature {:?}, whose name a dropped feature had before: write the file again",
            feature.name
        )),
    }
}

/// Refuses values that the table would not show. A column that is no feature yet would be read with the type of a
/// feature that is added later, whatever it holds. Readers of the table take no values from paths.
fn check_other_columns(path: &str, file: &Schema, group: &FeatureGroup) -> Result<(), String> {
    let table = arrow_schema(group);
    let may_become_feature = |name: &&String| table.field_with_name(name).is_err() && check_feature_name(name).is_ok();
    if let Some(name) = file.fields().iter().map(|field| field.name()).find(may_become_feature) {
        return Err(format!("the group has no feature for column {name:?}: add the feature, or leave the column out"));
    }
    check_pandas_index(file).map_err(|error| error.message)?;
    let is_only_in_path = |name: &String| match table.fields().iter().find(|it| it.name().eq_ignore_ascii_case(name)) {
        Some(column) => file.field_with_name(column.name()).is_err(),
        None => may_become_feature(&name) && !TIME_DIRECTORIES.contains(&name.as_str()) && !name.ends_with("_trunc"),
    };
    match partition_columns(path).find(is_only_in_path) {
        Some(name) => Err(format!(
            "only the path has the values of {name:?}, where readers of the table would not find them: write the column \
             into the file, or use `granary load`"
        )),
        None => Ok(()),
    }
}

/// Refuses the files of a table that was copied into a directory of this table. They include removed files.
async fn check_not_in_another_table(store: &ObjectStoreRef, meta: &ObjectMeta) -> Result<(), Rejection> {
    for depth in 1..meta.location.parts().count() {
        let directory = meta.location.parts().take(depth).collect();
        let found = table_in_store(&**store, &directory).await.map_err(|error| Rejection::Unreadable(error.into()))?;
        if let Some(format) = found {
            let reason =
                format!("{directory} is a table of {format:?}, whose files also hold deleted and replaced rows");
            return Err(Rejection::Refused(reason));
        }
    }
    Ok(())
}

/// Checks that other readers can still read the whole table when it contains this file.
fn check_readers(file: &ArrowReaderMetadata, group: &FeatureGroup) -> Result<(), String> {
    let table = arrow_schema(group);
    for (index, field) in file.schema().fields().iter().enumerate() {
        let (name, kind) = (field.name(), field.data_type());
        if let Some(zone) = other_zone(kind) {
            return Err(format!(
                "column {name:?} has timestamps of zone {zone:?}, which would keep Polars or PyIceberg from reading \
                 the whole table: write them with the zone UTC"
            ));
        }
        // Spark's INT96 is always in UTC, without saying so, and has no statistics, which would make PyArrow fail.
        if [WRITE_TIME, API_INVOCATION_TIME].contains(&name.as_str())
            && matches!(kind, DataType::Timestamp(_, None))
            && !is_int96(file, index)
        {
            return Err(format!(
                "column {name:?} has timestamps without a zone, which would keep PyArrow from filtering the whole \
                 table: write them in UTC with the zone UTC"
            ));
        }
        if !group.is_iceberg() {
            continue;
        }
        if table.field_with_name(name).is_err() {
            return Err(format!(
                "the Iceberg table has no column {name:?}, which would keep PyIceberg from reading all of it: leave \
                 the column out, or add the feature first"
            ));
        }
        if has_dictionary(kind) {
            return Err(format!(
                "column {name:?} has Arrow's type dictionary (category in pandas), which would keep PyIceberg from \
                 reading the whole table: write plain values"
            ));
        }
    }
    Ok(())
}

/// The first time zone other than UTC in a type.
fn other_zone(kind: &DataType) -> Option<&str> {
    match kind {
        DataType::Timestamp(_, Some(zone)) => (!UTC_NAMES.contains(&&**zone)).then_some(&**zone),
        DataType::Dictionary(_, values) => other_zone(values),
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => other_zone(item.data_type()),
        DataType::Struct(fields) => fields.iter().find_map(|field| other_zone(field.data_type())),
        _ => None,
    }
}

fn has_dictionary(kind: &DataType) -> bool {
    match kind {
        DataType::Dictionary(..) => true,
        DataType::List(item) | DataType::LargeList(item) => has_dictionary(item.data_type()),
        _ => false,
    }
}

/// Whether a file has timestamps for a Timestamp feature that readers may cut or take for local times.
fn has_other_timestamps(file: &DataType, table: &DataType) -> bool {
    match (file, table) {
        (DataType::Dictionary(_, values), table) => has_other_timestamps(values, table),
        (DataType::List(file) | DataType::LargeList(file), DataType::List(table)) => {
            has_other_timestamps(file.data_type(), table.data_type())
        }
        (DataType::Timestamp(unit, zone), DataType::Timestamp(..)) => *unit != TimeUnit::Microsecond || zone.is_none(),
        _ => false,
    }
}

/// Whether values of the file's type can be converted to the table's type without loss.
fn is_readable_as(file: &DataType, table: &DataType) -> bool {
    match (file, table) {
        (DataType::Dictionary(_, values), table) => is_readable_as(values, table),
        (DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View, DataType::Utf8) => true,
        (DataType::List(file) | DataType::LargeList(file), DataType::List(table)) => {
            is_readable_as(file.data_type(), table.data_type())
        }
        (DataType::Timestamp(..), DataType::Timestamp(..)) | (DataType::Boolean, DataType::Boolean) => true,
        (DataType::Float32 | DataType::Float64, DataType::Float64) => true,
        (file, DataType::Int64) => file.is_integer() && *file != DataType::UInt64,
        (DataType::Binary | DataType::LargeBinary, DataType::Binary) => true,
        (DataType::Int32, DataType::Int32) | (DataType::Float32, DataType::Float32) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lossless_type_conversions_are_accepted() {
        let text = || DataType::Utf8;
        assert!(is_readable_as(&DataType::LargeUtf8, &text()));
        assert!(is_readable_as(&DataType::Dictionary(Box::new(DataType::Int32), Box::new(text())), &text()));
        assert!(
            is_readable_as(&DataType::Int32, &DataType::Int64)
                && is_readable_as(&DataType::Float32, &DataType::Float64)
        );
        for (file, table) in [
            (DataType::Int64, DataType::Utf8),
            (DataType::Float64, DataType::Int64),
            (DataType::UInt64, DataType::Int64),
            (DataType::Utf8, DataType::Boolean),
            (DataType::Int64, DataType::Float64),
        ] {
            assert!(!is_readable_as(&file, &table), "{file} as {table}");
        }
    }
}
