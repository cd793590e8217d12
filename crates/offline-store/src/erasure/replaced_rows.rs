//! Rows of a scheduled view that a later run with the same end has replaced.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::Error;
use crate::schema::{EVENT_TIME, WRITE_STAMP};

/// A set of rows, by their hashes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ReplacedRows(Arc<HashSet<(u128, i64), ahash::RandomState>>);

impl ReplacedRows {
    /// The memory for a row, while the set grows.
    pub const ROW_BYTES: usize = 96;

    /// Adds the row with this record identifier, `granary_event_time` and write stamp.
    pub fn insert(&mut self, record: &str, time_us: i64, stamp: i64) {
        Arc::make_mut(&mut self.0).insert(key(record, time_us, stamp));
    }

    /// Which of some rows are in the set.
    pub(super) fn mask(&self, identifiers: &ArrayRef, rows: &RecordBatch) -> Result<BooleanArray, Error> {
        let numbers = |name| cast(rows.column(rows.schema_ref().index_of(name)?), &DataType::Int64);
        let (records, times, stamps) =
            (cast(identifiers, &DataType::Utf8)?, numbers(EVENT_TIME)?, numbers(WRITE_STAMP)?);
        let [times, stamps] = [&times, &stamps].map(|it| it.as_primitive::<Int64Type>());
        let is_replaced = |(row, record): (usize, Option<&str>)| {
            Some(record.is_some_and(|record| self.0.contains(&key(record, times.value(row), stamps.value(row)))))
        };
        Ok(records.as_string::<i32>().iter().enumerate().map(is_replaced).collect())
    }
}

fn key(record: &str, time_us: i64, stamp: i64) -> (u128, i64) {
    (xxh3_128_with_seed(record.as_bytes(), time_us.cast_unsigned()), stamp)
}
