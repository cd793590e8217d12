//! The hidden columns `"$path"`, `"$file_size"` and `"$file_modified_time"`, which say in which file a row is.
//!
//! Athena has the same columns. `*` does not include them, and a table only has them in queries that name one of them.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, StringArray, TimestampMicrosecondArray};
use arrow::compute::take;
use arrow::datatypes::{DataType, UInt16Type};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, ident};
use granary_offline_store::OfflineTable;
use granary_sql::hidden_columns::{MODIFIED, PATH, SIZE};
use granary_sql::plans::computed_column::derive;

use super::{FILE, timestamp};
use crate::Error;

/// Whether a statement may use a hidden column.
pub(crate) fn may_use_file_columns(sql: &str) -> bool {
    [PATH, SIZE, MODIFIED].iter().any(|name| sql.contains(&format!("\"{name}\"")))
}

/// The metadata of a table's files by their URLs, from the log of the table.
#[derive(Debug)]
pub(crate) struct FileMetadata(HashMap<String, FileEntry>);

#[derive(Debug)]
struct FileEntry {
    /// `s3://bucket/key`.
    path: String,
    size: i64,
    modified_micros: i64,
}

impl FileMetadata {
    /// Reads the metadata from the loaded version of `table`.
    pub(crate) fn of(table: &OfflineTable) -> Result<Self, Error> {
        let location = table.group().offline.as_ref().map_or("", |offline| offline.resolved_uri.trim_end_matches('/'));
        let files = table.delta().snapshot().map_err(granary_offline_store::Error::from)?.log_data();
        let file = |path: &str, size, modified_ms: i64| {
            let url = table.url().join(path).map_err(|error| DataFusionError::External(Box::new(error)))?;
            let decoded = object_store::path::Path::from_url_path(path)
                .map_err(|error| DataFusionError::External(Box::new(error)))?;
            let file = FileEntry {
                path: format!("{location}/{decoded}"),
                size,
                modified_micros: modified_ms.saturating_mul(1_000),
            };
            Ok((url.into(), file))
        };
        files
            .iter()
            .map(|of| file(&of.path(), of.size(), of.modification_time()))
            .collect::<Result<_, Error>>()
            .map(Self)
    }

    /// Expressions for the hidden columns. They look up the URLs in the column [`FILE`].
    pub(crate) fn columns(self: &Arc<Self>) -> Vec<Expr> {
        let column = |name: &str, kind: DataType, values: fn(Vec<Option<&FileEntry>>) -> ArrayRef| {
            let files = Arc::clone(self);
            let file = DataType::Dictionary(Box::new(DataType::UInt16), Box::new(DataType::Utf8));
            let look_up = move |names: &ArrayRef| files.look_up(names, values);
            derive(name, ident(FILE), file, kind, look_up).alias(name)
        };
        vec![
            column(PATH, DataType::Utf8, |files| {
                Arc::new(files.iter().map(|file| Some(file.as_ref()?.path.as_str())).collect::<StringArray>())
            }),
            column(SIZE, DataType::Int64, |files| {
                Arc::new(files.iter().map(|file| Some(file.as_ref()?.size)).collect::<Int64Array>())
            }),
            column(MODIFIED, timestamp(), |files| {
                let times = files.iter().map(|file| Some(file.as_ref()?.modified_micros));
                Arc::new(times.collect::<TimestampMicrosecondArray>().with_timezone("UTC"))
            }),
        ]
    }

    fn look_up(&self, files: &ArrayRef, values: fn(Vec<Option<&FileEntry>>) -> ArrayRef) -> Result<ArrayRef> {
        let files = files.as_dictionary::<UInt16Type>();
        let urls = files.values().as_string::<i32>();
        let values = values(urls.iter().map(|url| self.0.get(url?)).collect());
        Ok(take(&values, files.keys(), None)?)
    }
}
