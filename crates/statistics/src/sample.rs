//! The values of sampled rows, which are only ever in memory.

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use granary_types::expectation::Observed;
use granary_types::{FeatureGroup, FeatureOrdinal};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::HOUR_US;

/// A longer text is no category.
const CATEGORY_LEN_MAX: usize = 128;
/// A sample has about this many values, within the bounds of its rows.
const VALUES_MAX: usize = 1 << 20;
const ROWS_MIN: usize = 1_000;
const ROWS_MAX: usize = 50_000;

/// The value of a feature in a sampled row.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Cell {
    pub(crate) value: Value,
    /// Of the original value, for counting distinct ones. `None` for nulls and collections.
    pub(crate) hash: Option<u64>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Null,
    /// Finite.
    Number(f64),
    Text(Box<str>),
    /// A value of which only its presence is kept.
    Hidden,
}

impl Cell {
    pub(crate) fn of(observed: Observed<'_>) -> Self {
        let (value, hash) = match observed {
            Observed::Null => (Value::Null, None),
            // The addition makes -0 the same as 0.
            Observed::Number(number) if number.is_finite() => {
                (Value::Number(number + 0.0), Some(xxh3_64(&(number + 0.0).to_le_bytes())))
            }
            Observed::Text(text) if text.len() <= CATEGORY_LEN_MAX => {
                (Value::Text(text.into()), Some(xxh3_64(text.as_bytes())))
            }
            Observed::Text(text) => (Value::Hidden, Some(xxh3_64(text.as_bytes()))),
            Observed::Number(_) | Observed::Collection => (Value::Hidden, None),
        };
        Self { value, hash }
    }

    /// Of an identifier, only the hash is kept.
    pub(crate) fn of_identifier(hash: u64) -> Self {
        Self { value: Value::Hidden, hash: Some(hash) }
    }

    /// Of an event time, only the hour is kept.
    pub(crate) fn of_event_time(micros: i64) -> Self {
        Self { value: Value::Number(micros.div_euclid(HOUR_US) as f64), hash: None }
    }
}

/// The value in a row of a feature's column, which has the type that it has in the offline table.
pub fn observed(column: &dyn Array, row: usize) -> Observed<'_> {
    match column.data_type() {
        _ if column.is_null(row) => Observed::Null,
        DataType::Float64 => Observed::Number(column.as_primitive::<Float64Type>().value(row)),
        DataType::Int64 => Observed::Number(column.as_primitive::<Int64Type>().value(row) as f64),
        DataType::Utf8 => Observed::Text(column.as_string::<i32>().value(row)),
        DataType::Utf8View => Observed::Text(column.as_string_view().value(row)),
        _ => Observed::Collection,
    }
}

/// A hash of each identifier in a column of any type.
pub(crate) fn record_hashes(identifiers: &dyn Array) -> Result<Vec<u64>, arrow::error::ArrowError> {
    let texts = arrow::compute::cast(identifiers, &DataType::Utf8)?;
    Ok(texts.as_string::<i32>().iter().map(|text| xxh3_64(text.unwrap_or_default().as_bytes())).collect())
}

/// Whether a feature has a distribution that can drift.
pub(crate) fn is_measured(group: &FeatureGroup, feature: FeatureOrdinal) -> bool {
    feature != group.record_identifier && feature != group.event_time
}

/// The most rows in a sample of this many features.
pub(crate) fn rows_max(features: usize) -> usize {
    (VALUES_MAX / features.max(1)).clamp(ROWS_MIN, ROWS_MAX)
}

/// A number that is as good as random for each row. One in `n` rows is sampled if it is a multiple of `n`.
pub(crate) fn draw(seed: u64, row: u64) -> u64 {
    xxh3_64_with_seed(&row.to_le_bytes(), seed)
}
