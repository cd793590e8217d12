//! Reads a file of a table as rows with all columns, so that they mean the same in a file that Granary writes.
//!
//! Rows of other programs get the values that queries fill in for them: `is_deleted`, `write_time`, the expiry and the
//! columns of the event time. Their `granary_sequence` stays null, by which joins know them.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int32Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray, new_null_array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{CastOptions, cast_with_options, is_null};
use arrow::datatypes::{FieldRef, Schema, TimestampMicrosecondType};
use deltalake_core::kernel::LogicalFileView;
use futures::StreamExt;
use futures::stream::BoxStream;
use granary_ingest::columns::event_times_of;
use granary_types::{EventTime, FeatureGroup, WriteStamp};
use object_store::path::Path;

use crate::blocking::run_blocking;
use crate::file_tags::{FileTags, import_ttl};
use crate::parquet_reader::{open_committed, read_columns};
use crate::schema::{
    API_INVOCATION_TIME, EVENT_NANOS, EVENT_TIME, EXPIRES_AT, IS_DELETED, OPERATION, WRITE_STAMP, WRITE_TIME,
    arrow_schema,
};
use crate::table::file_stamps::ImportStamps;
use crate::{Error, OfflineTable};

/// A file as a version of the table names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableFile {
    /// As in the log.
    pub(crate) path: String,
    pub(crate) location: Path,
    pub(crate) bytes: u64,
    pub(crate) modified_ms: i64,
    pub(crate) rows: Option<usize>,
    /// Whether some of its rows are not part of the table.
    pub(crate) has_deletion_vector: bool,
    /// The tag with the time to live of its imported rows.
    pub(crate) ttl_tag: Option<u64>,
}

impl TableFile {
    pub(crate) fn of(file: &LogicalFileView) -> Self {
        Self {
            path: file.path().into_owned(),
            location: file.object_store_path(),
            bytes: u64::try_from(file.size()).unwrap_or(0),
            modified_ms: file.modification_time(),
            rows: file.num_records(),
            has_deletion_vector: file.deletion_vector_descriptor().is_some(),
            ttl_tag: FileTags::of(file).ttl_seconds,
        }
    }
}

impl OfflineTable {
    /// The rows of a file, with the group's columns and then those that only the file has, but none of a dropped
    /// feature. `stamps` must be those of a version that has the file. The stream ends with an error if the file has other
    /// rows than the log says.
    pub(crate) async fn read_rows(
        &self,
        file: &TableFile,
        stamps: &ImportStamps,
    ) -> Result<BoxStream<'static, Result<RecordBatch, Error>>, Error> {
        let (store, path) = (self.file_store()?, &file.path);
        let mismatch = |reason| Error::TableMismatch { group: self.group.id, reason };
        let opened = open_committed(&store, &file.location).await?;
        let (meta, footer) = opened.ok_or_else(|| Error::FileMissing { path: path.clone() })?;
        let rows = usize::try_from(footer.metadata().file_metadata().num_rows()).unwrap_or(0);
        if meta.size != file.bytes || file.rows.is_some_and(|expected| expected != rows) {
            return Err(mismatch(format!("file {path} has {rows} rows and {} bytes, unlike in the log", meta.size)));
        }
        if file.has_deletion_vector {
            return Err(mismatch(format!("file {path} has a deletion vector, which its writer must apply first")));
        }
        let (group, imported_at) = (Arc::clone(&self.group), stamps.get(path).copied());
        let ttl_seconds = import_ttl(file.ttl_tag, &group);
        let obsolete = self.obsolete_columns()?;
        let completed = read_columns(&store, &meta, footer, move |name| !obsolete.contains(name))?.then(move |batch| {
            let group = Arc::clone(&group);
            run_blocking(move || complete(&group, &batch?, imported_at, ttl_seconds, |_| true))
        });
        Ok(completed.boxed())
    }
}

/// Gives a batch the wanted features and all columns of provenance, with the types of the table. `imported_at` and
/// `ttl_seconds` are for rows of other programs.
pub(crate) fn complete(
    group: &FeatureGroup,
    batch: &RecordBatch,
    imported_at: Option<WriteStamp>,
    ttl_seconds: Option<u64>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<RecordBatch, Error> {
    let (own, strict) = (arrow_schema(group), CastOptions { safe: false, ..CastOptions::default() });
    let others = batch.schema_ref().fields().iter().filter(|field| own.index_of(field.name()).is_err());
    let (features, provenance) = own.fields().split_at(group.schema.features().len());
    let fields = features.iter().filter(|field| is_wanted(field.name())).chain(provenance);
    let schema = Arc::new(Schema::new(fields.chain(others).cloned().collect::<Vec<_>>()));
    let column = |field: &FieldRef| match batch.column_by_name(field.name()) {
        Some(column) => cast_with_options(column, field.data_type(), &strict),
        None => Ok(new_null_array(field.data_type(), batch.num_rows())),
    };
    let columns = schema.fields().iter().map(column).collect::<Result<_, _>>()?;
    let rows = RecordBatch::try_new(schema, columns)?;
    imported_at.map_or(Ok(rows.clone()), |stamp| fill_imported(group, &rows, stamp, ttl_seconds))
}

/// Fills the nulls in the rows of other programs, which are those without `granary_event_time`.
fn fill_imported(
    group: &FeatureGroup,
    rows: &RecordBatch,
    imported_at: WriteStamp,
    ttl_seconds: Option<u64>,
) -> Result<RecordBatch, Error> {
    let column = |name: &str| rows.column_by_name(name).expect("the rows have all columns");
    let micros = |name: &str| column(name).as_primitive::<TimestampMicrosecondType>().iter();
    let timestamps = |micros: Vec<i64>| Arc::new(TimestampMicrosecondArray::from(micros).with_timezone("UTC"));
    let written: Vec<i64> = micros(WRITE_TIME).map(|time| time.unwrap_or(imported_at.micros())).collect();
    let invoked = micros(API_INVOCATION_TIME).zip(&written).map(|(time, written)| time.unwrap_or(*written));
    let stamps = written.iter().map(|micros| micros.max(&0).saturating_mul(1_000));
    let deleted: Vec<bool> = column(IS_DELETED).as_boolean().iter().map(Option::unwrap_or_default).collect();
    let operations = deleted.iter().map(|deleted| if *deleted { "delete" } else { "put" });
    let [event_micros, event_nanos] = event_time_columns(&event_times_of(column(&group.event_time_feature().name)));
    let filled: [(&str, ArrayRef); 8] = [
        (EXPIRES_AT, expiry_column(&event_micros, ttl_seconds)),
        (API_INVOCATION_TIME, timestamps(invoked.collect())),
        (WRITE_STAMP, Arc::new(Int64Array::from_iter_values(stamps))),
        (OPERATION, Arc::new(StringArray::from_iter_values(operations))),
        (WRITE_TIME, timestamps(written)),
        (IS_DELETED, Arc::new(BooleanArray::from(deleted))),
        (EVENT_TIME, event_micros),
        (EVENT_NANOS, event_nanos),
    ];
    let (is_imported, mut columns) = (is_null(column(EVENT_TIME))?, rows.columns().to_vec());
    for (name, values) in filled {
        let index = rows.schema_ref().index_of(name)?;
        let is_own_nowhere = is_imported.false_count() == 0;
        columns[index] = if is_own_nowhere { values } else { zip(&is_imported, &values, &columns[index])? };
    }
    Ok(RecordBatch::try_new(rows.schema(), columns)?)
}

/// The columns `granary_event_time` and `granary_event_nanos`.
pub(crate) fn event_time_columns(times: &[Option<EventTime>]) -> [ArrayRef; 2] {
    let micros: TimestampMicrosecondArray = times.iter().map(|time| time.map(EventTime::micros)).collect();
    let nanos: Int32Array = times.iter().map(|time| time.map(|time| (time.subsec_nanos() % 1_000) as i32)).collect();
    [Arc::new(micros.with_timezone("UTC")), Arc::new(nanos)]
}

/// The value of `granary_expires_at` for a row with this `granary_event_time`.
pub fn expiry_micros(event_micros: i64, ttl_seconds: u64) -> i64 {
    event_micros.saturating_add_unsigned(ttl_seconds.saturating_mul(1_000_000)).min(EventTime::MAX.micros())
}

/// The time to live, in seconds, of a row with these values of `granary_event_time` and `granary_expires_at`.
pub fn ttl_of(event_micros: i64, expiry_micros: i64) -> u64 {
    expiry_micros.abs_diff(event_micros).div_ceil(1_000_000).max(1)
}

/// The column `granary_expires_at` for rows that have `event_times` as their `granary_event_time`.
pub(crate) fn expiry_column(event_times: &ArrayRef, ttl_seconds: Option<u64>) -> ArrayRef {
    let Some(seconds) = ttl_seconds else { return new_null_array(event_times.data_type(), event_times.len()) };
    let micros = event_times.as_primitive::<TimestampMicrosecondType>();
    Arc::new(micros.unary::<_, TimestampMicrosecondType>(|micros| expiry_micros(micros, seconds)).with_timezone("UTC"))
}
