//! The table `"<name>$history"`, which lists the versions of a feature group's table.
//!
//! Its name and its columns are those of Trino's connector for Delta tables.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use datafusion::catalog::{MemTable, TableProvider};
use datafusion::error::Result;
use granary_offline_store::TableVersion;

/// The most rows. Each is a request to the object store.
pub(super) const VERSIONS_MAX: usize = 1_000;

/// A table with a row for each version.
pub(super) fn provider(versions: &[TableVersion]) -> Result<Arc<dyn TableProvider>> {
    let numbers = versions.iter().map(|version| i64::try_from(version.number).unwrap_or(i64::MAX));
    let times = versions.iter().map(|version| version.committed_at_micros);
    let operations: StringArray = versions.iter().map(|version| version.operation.as_deref()).collect();
    let columns: [(&str, ArrayRef, bool); 3] = [
        ("version", Arc::new(Int64Array::from_iter_values(numbers)), false),
        ("timestamp", Arc::new(TimestampMicrosecondArray::from_iter_values(times).with_timezone("UTC")), false),
        ("operation", Arc::new(operations), true),
    ];
    let rows = RecordBatch::try_from_iter_with_nullable(columns)?;
    Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?))
}
