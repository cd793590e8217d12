//! Writes the Parquet files of a flush.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use deltalake_core::kernel::Add;
use deltalake_core::logstore::ObjectStoreRef;
use futures::{StreamExt, TryStreamExt, stream};
use granary_runtime::Runtime;
use granary_types::{EventTime, FeatureGroup, FeatureType, WriteStamp};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::metadata::{ParquetMetaData, SortingColumn};
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use parquet::schema::types::ColumnPath;

use crate::blocking::run_blocking;
use crate::data_skipping::Statistics;
use crate::file_tags::FileTags;
use crate::iceberg_columns::{day_directory, schema_with_field_ids};
use crate::layout::{file_name, file_path, time_directory};
use crate::markers::Markers;
use crate::record_batch::{record_batch, sort_rows};
use crate::schema::{EVENT_NANOS, EVENT_TIME, WRITE_STAMP, arrow_schema};
use crate::{Error, OfflineRow, Settings, seal};

/// The number of rows that are converted to columns at a time. Limits the Arrow memory, which comes on top of the rows
/// and the file.
pub(crate) const BATCH_ROWS: usize = 8_192;
/// The number of rows that are examined to find out whether a column's values repeat.
pub(crate) const SAMPLE_ROWS: usize = 500;
pub(crate) const HOUR_MICROS: i64 = 3_600_000_000;
/// The `created_by` of every file begins with this.
const CREATOR: &str = "granary ";
/// The key in the footer of a file of a load or an optimization, whose value is the table version at which that work began.
pub(crate) const BASE_VERSION: &str = "granary.baseVersion";

/// A file that is in the object store, and in no table version yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenFile {
    /// The path below the table: directory and name.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The number of rows.
    pub rows: usize,
    /// The earliest event time.
    pub earliest: EventTime,
    /// The latest event time.
    pub latest: EventTime,
    /// The latest write stamp.
    pub latest_stamp: WriteStamp,
    /// The markers among the rows.
    pub markers: Markers,
    /// Statistics by which readers skip files, as JSON for Delta's log.
    pub stats: String,
    /// When it was written, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
}

impl WrittenFile {
    /// The file as an `add` action of a table commit.
    pub(crate) fn to_add(&self) -> Add {
        let tags =
            FileTags { latest_stamp: Some(self.latest_stamp), markers: Some(self.markers), ..FileTags::default() };
        Add {
            path: self.path.clone(),
            partition_values: HashMap::new(),
            size: i64::try_from(self.size).expect("a file in memory is smaller than 2^63 bytes"),
            modification_time: i64::try_from(self.written_at_ms).unwrap_or(i64::MAX),
            data_change: true,
            stats: Some(self.stats.clone()),
            tags: Some(tags.to_map()),
            ..Add::default()
        }
    }
}

/// Whether Granary wrote the file with this footer.
pub fn is_written_by_granary(footer: &ParquetMetaData) -> bool {
    footer.file_metadata().created_by().is_some_and(|creator| creator.starts_with(CREATOR))
}

/// Whether Granary wrote the file with this footer for the table of `group`, and not for a table from which it was copied.
pub(crate) fn is_written_for(group: &FeatureGroup, footer: &ParquetMetaData) -> bool {
    let creator = footer.file_metadata().created_by();
    is_written_by_granary(footer) && creator.is_some_and(|creator| creator.ends_with(&table_mark(group)))
}

/// The [`BASE_VERSION`] of a file. Files of flushes have none.
pub(crate) fn base_version(footer: &ParquetMetaData) -> Option<u64> {
    let entry = footer.file_metadata().key_value_metadata()?.iter().find(|entry| entry.key == BASE_VERSION)?;
    entry.value.as_deref()?.parse().ok()
}

/// The end of the `created_by` of a table's files. Groups of different clusters may have the same id.
fn table_mark(group: &FeatureGroup) -> String {
    format!("(table {}-{})", group.id.0, group.created_at_ms)
}

/// Writes `rows` into files below the table. `store` is the table's store.
pub(crate) async fn write(
    group: &Arc<FeatureGroup>,
    rows: Vec<OfflineRow>,
    store: &ObjectStoreRef,
    runtime: &Runtime,
    settings: &Settings,
) -> Result<Vec<WrittenFile>, Error> {
    let rows = Arc::new(rows);
    let files = {
        let (group, rows, rows_max) = (group.clone(), Arc::clone(&rows), settings.file_rows_max);
        run_blocking(move || split_into_files(&group, &rows, rows_max)).await?
    };
    let level = settings.compression_level;
    let rows = &rows;
    stream::iter(files)
        .map(|(directory, indexes)| async move {
            let (earliest, latest) = event_times(rows, &indexes);
            let latest_stamp = indexes.iter().map(|index| rows[*index].stamp).max().expect("a file has rows");
            let markers = indexes.iter().map(|index| Markers::of_row(&rows[*index]));
            let (markers, count) = (markers.fold(Markers::default(), Markers::merge), indexes.len());
            let random = runtime.random_id();
            let path = file_path(group, &directory, &file_name(latest, random), random);
            let (group, rows) = (group.clone(), Arc::clone(rows));
            let (bytes, statistics) = run_blocking(move || encode(&group, &rows, &indexes, level)).await?;
            let file = WrittenFile {
                path,
                size: bytes.len() as u64,
                rows: count,
                earliest,
                latest,
                latest_stamp,
                markers,
                stats: statistics.to_json(),
                written_at_ms: runtime.now_millis(),
            };
            store.put(&Path::from(file.path.as_str()), bytes.into()).await?;
            Ok(file)
        })
        .buffered(settings.files_in_flight.max(1))
        .try_collect()
        .await
}

/// Splits the rows into files. Returns the directory of each file, and the indexes of its rows in the file's order.
fn split_into_files(
    group: &FeatureGroup,
    rows: &[OfflineRow],
    rows_max: usize,
) -> Result<Vec<(String, Vec<usize>)>, Error> {
    // Rows are grouped by hour first. No directory is finer than an hour, and formatting its name takes longer than
    // everything else here.
    let mut by_hour: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
    for (index, row) in rows.iter().enumerate() {
        by_hour.entry(row.event_time.micros().div_euclid(HOUR_MICROS)).or_default().push(index);
    }
    let mut by_directory: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for indexes in by_hour.into_values() {
        by_directory.entry(directory(group, rows[indexes[0]].event_time)).or_default().extend(indexes);
    }
    let mut files = Vec::with_capacity(by_directory.len());
    for (directory, indexes) in by_directory {
        let indexes = sort_rows(group, rows, indexes)?;
        files.extend(indexes.chunks(rows_max.max(1)).map(|chunk| (directory.clone(), chunk.to_vec())));
    }
    Ok(files)
}

/// The directory of rows with this event time.
pub(crate) fn directory(group: &FeatureGroup, event_time: EventTime) -> String {
    if group.is_iceberg() {
        return day_directory(group, &event_time.to_utc().format("%Y-%m-%d").to_string());
    }
    time_directory(group.offline.as_ref().map(|offline| offline.granularity).unwrap_or_default(), event_time)
}

fn event_times(rows: &[OfflineRow], indexes: &[usize]) -> (EventTime, EventTime) {
    let times = || indexes.iter().map(|index| rows[*index].event_time);
    let earliest = times().min().expect("a file has rows");
    (earliest, times().max().expect("a file has rows"))
}

/// Encodes the rows at `indexes`, at least one, in that order, as a Parquet file.
fn encode(
    group: &FeatureGroup,
    rows: &[OfflineRow],
    indexes: &[usize],
    compression_level: i32,
) -> Result<(Vec<u8>, Statistics), Error> {
    let batch = |indexes: &[usize]| record_batch(group, &indexes.iter().map(|index| &rows[*index]).collect::<Vec<_>>());
    let mut batches = indexes.chunks(BATCH_ROWS).map(batch);
    let first = batches.next().expect("a file has rows")?;
    let properties = writer_properties(group, &first, indexes.len(), compression_level)?;
    let mut bytes = Vec::new();
    let mut writer =
        ArrowWriter::try_new(&mut bytes, file_schema(group, first.schema_ref()), Some(properties.build()))?;
    for batch in std::iter::once(Ok(first)).chain(batches) {
        writer.write(&batch?)?;
    }
    writer.append_key_value_metadata(seal::footer_entry());
    let footer = ArrowReaderMetadata::try_new(Arc::new(writer.close()?), ArrowReaderOptions::new())?;
    Ok((seal::seal_parquet(bytes), Statistics::of_own_file(group, &footer)?))
}

/// The indexes of the columns by which every file is sorted.
fn sort_columns(group: &FeatureGroup) -> Result<[usize; 4], Error> {
    let schema = arrow_schema(group);
    let [micros, nanos, stamp] = [EVENT_TIME, EVENT_NANOS, WRITE_STAMP].map(|name| schema.index_of(name));
    Ok([schema.index_of(&group.record_identifier_feature().name)?, micros?, nanos?, stamp?])
}

/// The properties of a sorted file with `rows` rows, of which `first` are the first.
pub(crate) fn writer_properties(
    group: &FeatureGroup,
    first: &RecordBatch,
    rows: usize,
    compression_level: i32,
) -> Result<WriterPropertiesBuilder, Error> {
    let mut properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(compression_level)?))
        .set_created_by(format!("{CREATOR}{} {}", env!("CARGO_PKG_VERSION"), table_mark(group)))
        .set_sorting_columns(Some(sort_columns(group)?.into_iter().map(ascending).collect()));
    for name in distinct_columns(first, rows)? {
        properties = properties.set_column_dictionary_enabled(ColumnPath::from(name), false);
    }
    // The numbers of embeddings do not repeat, whether or not whole vectors do.
    let vectors = group.schema.features().iter().filter(|feature| feature.collection.is_some());
    for feature in vectors.filter(|feature| matches!(feature.kind, FeatureType::Float32 | FeatureType::Fractional)) {
        let elements = ColumnPath::new([&feature.name, "list", "element"].map(String::from).into());
        properties = properties.set_column_dictionary_enabled(elements, false);
    }
    Ok(properties)
}

/// The schema of a file whose rows have the group's columns, and perhaps others after them.
pub(crate) fn file_schema(group: &FeatureGroup, rows: &Schema) -> SchemaRef {
    let own = if group.is_iceberg() { schema_with_field_ids(group) } else { arrow_schema(group) };
    let fields = own.fields().iter().chain(&rows.fields()[own.fields().len()..]).cloned();
    Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), own.metadata().clone()))
}

/// The columns in which almost every row of a file with `rows` rows has another value, judging by the first rows. A
/// dictionary would hold nearly all values, so it would only cost time and space.
fn distinct_columns(batch: &RecordBatch, rows: usize) -> Result<Vec<&str>, Error> {
    let sample = batch.slice(0, batch.num_rows().min(SAMPLE_ROWS));
    let count = sample.num_rows();
    let mut names = Vec::new();
    for (field, column) in batch.schema_ref().fields().iter().zip(sample.columns()) {
        let converter = RowConverter::new(vec![SortField::new(column.data_type().clone())])?;
        let values = converter.convert_columns(std::slice::from_ref(column))?;
        let repeated = count - values.iter().collect::<HashSet<_>>().len();
        // Among n values drawn from d, about n² / 2d repeat an earlier one.
        if repeated * rows <= count * count / 2 {
            names.push(field.name().as_str());
        }
    }
    Ok(names)
}

/// Every column has one leaf, so a column's index is also its leaf's index.
fn ascending(index: usize) -> SortingColumn {
    SortingColumn {
        column_idx: i32::try_from(index).expect("a table has a few thousand columns"),
        descending: false,
        nulls_first: false,
    }
}
