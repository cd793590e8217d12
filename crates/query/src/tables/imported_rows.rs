//! Fills the missing columns of rows that were imported from external files.
//!
//! External files have the features and rarely more: `is_deleted`, `write_time` and the columns that
//! begin with `granary_` are null. Queries with `WHERE NOT is_deleted`, or that find the latest row by `write_time` or
//! `granary_event_time`, would miss such rows without an error. So tables with imported rows are read through a view
//! that fills these columns:
//!
//! * `granary_event_time` and `granary_event_nanos` from the event time feature,
//! * `is_deleted` with false, and `granary_operation` accordingly,
//! * `write_time` and `granary_write_stamp` with the time at which the file was imported, unless the row has a
//!   `write_time`,
//! * `granary_expires_at` from the time to live that the group had when the file was imported.
//!
//! Columns that only a change log can provide (`granary_stream`, `granary_sequence`, `granary_write_id`,
//! `granary_principal`) stay null.
//!
//! SQL, Trino's SQL and point-in-time joins all read tables through this module, so that they see the same rows.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, Int64Array, TimestampMicrosecondArray, UInt16Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Float64Type, Schema, TimestampMicrosecondType, UInt16Type};
use datafusion::catalog::TableProvider;
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{ColumnarValue, Expr, LogicalPlanBuilder, Volatility, create_udf, ident, lit, when};
use granary_ingest::columns::event_times_of;
use granary_offline_store::{
    API_INVOCATION_TIME, EVENT_NANOS, EVENT_TIME, EXPIRES_AT, IS_DELETED, OPERATION, OfflineTable, WRITE_STAMP,
    WRITE_TIME, expiry_micros,
};
use granary_sql::plans::computed_column::derive;
use granary_types::{EventTime, Feature, WriteStamp};

use super::checked_imports::{CheckedImports, ImportedContents};
use super::file_columns::FileMetadata;
use super::{FILE, timestamp};
use crate::Error;

/// The external files in a table.
#[derive(Debug)]
pub(crate) struct Imports {
    by_url: HashMap<String, Import>,
    contents: ImportedContents,
}

/// When a file was imported, in microseconds since the Unix epoch, and the time to live of its rows.
#[derive(Debug, Clone, Copy)]
struct Import {
    time_us: i64,
    ttl_seconds: Option<u64>,
}

impl Imports {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_url.is_empty()
    }

    /// Reads the imports from the loaded version of `table`.
    pub(crate) async fn of(table: &OfflineTable) -> Result<Self, Error> {
        let stamps = table.import_stamps()?;
        let ttls = if stamps.is_empty() { HashMap::new() } else { table.import_ttls()? };
        let import = |(path, stamp): (&String, &WriteStamp)| {
            let url = table.url().join(path).map_err(|error| DataFusionError::External(Box::new(error)))?;
            Ok((url.into(), Import { time_us: stamp.micros(), ttl_seconds: ttls.get(path).copied() }))
        };
        let contents = if stamps.is_empty() { ImportedContents::default() } else { ImportedContents::of(table)? };
        Ok(Self { by_url: stamps.iter().map(import).collect::<Result<_, Error>>()?, contents })
    }

    /// The import of each distinct URL in the column [`FILE`], and for each row the index of its URL.
    fn look_up<'a>(&self, files: &'a ArrayRef) -> (Vec<Option<Import>>, &'a UInt16Array) {
        let files = files.as_dictionary::<UInt16Type>();
        (files.values().as_string::<i32>().iter().map(|url| self.by_url.get(url?).copied()).collect(), files.keys())
    }

    fn write_times(&self, files: &ArrayRef) -> Result<ArrayRef> {
        let (imports, indexes) = self.look_up(files);
        let times: TimestampMicrosecondArray = imports.into_iter().map(|import| Some(import?.time_us)).collect();
        Ok(take(&times.with_timezone("UTC"), indexes, None)?)
    }

    fn expiries(&self, files: &ArrayRef, event_times: &ArrayRef) -> ArrayRef {
        let (imports, indexes) = self.look_up(files);
        let rows = indexes.iter().zip(event_times.as_primitive::<TimestampMicrosecondType>());
        let expiries =
            rows.map(|(index, micros)| Some(expiry_micros(micros?, imports[usize::from(index?)]?.ttl_seconds?)));
        Arc::new(expiries.collect::<TimestampMicrosecondArray>().with_timezone("UTC"))
    }
}

/// A provider for the loaded version of `table`, or for the files of it in `only_files`. With `files`, it also has the hidden columns. A table without imported
/// rows and hidden columns is read directly, without a view.
pub(crate) async fn provider(
    table: &OfflineTable,
    imports: &Arc<Imports>,
    files: Option<&Arc<FileMetadata>>,
    state: &Arc<SessionState>,
    only_files: Option<&[String]>,
) -> Result<Arc<dyn TableProvider>, Error> {
    let builder = || {
        let all = table.delta().table_provider().with_session(Arc::clone(state));
        match only_files {
            Some(paths) => all.with_file_paths(paths),
            None => all,
        }
    };
    let checked = |provider| CheckedImports::wrap(provider, table, &imports.contents);
    let plain = checked(builder().await?);
    if imports.by_url.is_empty() && files.is_none() {
        return Ok(plain);
    }
    let with_file = checked(builder().with_file_column(FILE).await?);
    let Some(files) = files else { return Ok(with_filled_columns(table, imports, plain, with_file, &[])?) };
    let hidden = files.columns();
    if imports.by_url.is_empty() {
        let columns = plain.schema().fields().iter().map(|field| ident(field.name())).chain(hidden).collect::<Vec<_>>();
        let all = LogicalPlanBuilder::scan("written", provider_as_source(with_file), None)?.project(columns)?;
        return Ok(Arc::new(ViewTable::new(all.build()?, None)));
    }
    Ok(with_filled_columns(table, imports, plain, with_file, &hidden)?)
}

/// A view with the union of Granary's own rows and the imported rows with filled columns. If the log of the table has
/// the number of nulls in a file's `granary_event_time`, only one of the two scans opens the file.
fn with_filled_columns(
    table: &OfflineTable,
    imports: &Arc<Imports>,
    plain: Arc<dyn TableProvider>,
    with_file: Arc<dyn TableProvider>,
    hidden: &[Expr],
) -> Result<Arc<dyn TableProvider>> {
    let schema = plain.schema();
    let row = ImportedRow { event_time: table.group().event_time_feature(), schema: &schema, imports };
    let mut columns = schema.fields().iter().map(|field| row.column(field)).collect::<Result<Vec<_>>>()?;
    columns.extend(hidden.iter().cloned());
    let written = if hidden.is_empty() { plain } else { Arc::clone(&with_file) };
    let imported = LogicalPlanBuilder::scan("imported", provider_as_source(with_file), None)?
        .filter(ident(EVENT_TIME).is_null())?
        .project(columns)?;
    let mut all = LogicalPlanBuilder::scan("written", provider_as_source(written), None)?
        .filter(ident(EVENT_TIME).is_not_null())?;
    if !hidden.is_empty() {
        let columns = schema.fields().iter().map(|field| ident(field.name())).chain(hidden.iter().cloned());
        all = all.project(columns.collect::<Vec<_>>())?;
    }
    let all = all.union(imported.build()?)?;
    Ok(Arc::new(ViewTable::new(all.build()?, None)))
}

/// The context for the expressions that fill the columns of an imported row.
struct ImportedRow<'a> {
    event_time: &'a Feature,
    schema: &'a Schema,
    imports: &'a Arc<Imports>,
}

impl ImportedRow<'_> {
    fn column(&self, field: &Field) -> Result<Expr> {
        let name = field.name().as_str();
        let column = match name {
            IS_DELETED => is_deleted(),
            WRITE_TIME => self.write_time(),
            // SageMaker's query for the latest row sorts by this column before it sorts by `write_time`.
            API_INVOCATION_TIME => coalesce(vec![ident(name), self.write_time()]),
            EVENT_TIME => self.event_time_column(name, micros)?,
            EVENT_NANOS => self.event_time_column(name, nanos)?,
            WRITE_STAMP => derive(name, self.write_time(), timestamp(), DataType::Int64, |times| Ok(stamps(times))),
            EXPIRES_AT if self.imports.by_url.values().any(|import| import.ttl_seconds.is_some()) => self.expiry()?,
            OPERATION => when(is_deleted(), lit("delete")).otherwise(lit("put"))?,
            _ => ident(name),
        };
        Ok(column.alias(name))
    }

    fn write_time(&self) -> Expr {
        let imports = Arc::clone(self.imports);
        let imported =
            derive(WRITE_TIME, ident(FILE), file_type(), timestamp(), move |files| imports.write_times(files));
        coalesce(vec![ident(WRITE_TIME), imported])
    }

    fn expiry(&self) -> Result<Expr> {
        let imports = Arc::clone(self.imports);
        let run = move |arguments: &[ColumnarValue]| {
            let columns = ColumnarValue::values_to_arrays(arguments)?;
            Ok(imports.expiries(&columns[0], &columns[1]).into())
        };
        let (name, from) = (format!("{EXPIRES_AT}_of"), vec![file_type(), timestamp()]);
        let function = create_udf(&name, from, timestamp(), Volatility::Immutable, Arc::new(run));
        Ok(function.call(vec![ident(FILE), self.event_time_column(EVENT_TIME, micros)?]))
    }

    /// A column that `part` computes from the event time feature. Texts that are no event time are `None`.
    fn event_time_column(&self, name: &str, part: fn(EventTimes) -> ArrayRef) -> Result<Expr> {
        let feature = &self.event_time.name;
        let from = self.schema.field_with_name(feature)?.data_type().clone();
        let to = self.schema.field_with_name(name)?.data_type().clone();
        let part = move |column: &ArrayRef| Ok(part(event_times(column)));
        Ok(derive(name, ident(feature), from, to, part))
    }
}

/// The type of the column [`FILE`].
fn file_type() -> DataType {
    DataType::Dictionary(Box::new(DataType::UInt16), Box::new(DataType::Utf8))
}

fn is_deleted() -> Expr {
    coalesce(vec![ident(IS_DELETED), lit(false)])
}

/// The event times of a column.
enum EventTimes {
    /// The usual case for numbers, which is much faster.
    WholeMicros(Vec<i64>),
    Any(Vec<Option<EventTime>>),
}

fn event_times(column: &ArrayRef) -> EventTimes {
    let seconds = column.as_primitive_opt::<Float64Type>().filter(|seconds| seconds.null_count() == 0);
    let micros = seconds.map(|seconds| {
        seconds.values().iter().map(|seconds| EventTime::whole_micros(*seconds).unwrap_or(i64::MIN)).collect::<Vec<_>>()
    });
    match micros.filter(|micros| !micros.contains(&i64::MIN)) {
        Some(micros) => EventTimes::WholeMicros(micros),
        None => EventTimes::Any(event_times_of(column)),
    }
}

fn micros(times: EventTimes) -> ArrayRef {
    let micros: TimestampMicrosecondArray = match times {
        EventTimes::WholeMicros(micros) => micros.into(),
        EventTimes::Any(times) => times.into_iter().map(|time| Some(time?.micros())).collect(),
    };
    Arc::new(micros.with_timezone("UTC"))
}

fn nanos(times: EventTimes) -> ArrayRef {
    Arc::new(match times {
        EventTimes::WholeMicros(micros) => Int32Array::from_value(0, micros.len()),
        EventTimes::Any(times) => {
            times.into_iter().map(|time| i32::try_from(time?.subsec_nanos() % 1_000).ok()).collect()
        }
    })
}

/// Converts write times to stamps, which are nanoseconds. There are no stamps before 1970.
fn stamps(times: &ArrayRef) -> ArrayRef {
    let stamps: Int64Array =
        times.as_primitive::<TimestampMicrosecondType>().unary(|micros| micros.max(0).saturating_mul(1_000));
    Arc::new(stamps)
}
