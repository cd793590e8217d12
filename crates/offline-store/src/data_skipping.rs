//! Data skipping statistics: the column ranges in `add` actions by which readers skip files, and the table property
//! that lists the columns that have them.
//!
//! PyArrow's reader of Delta tables treats a missing range as a range of nulls, and skips the file whatever it holds.
//! It expects a range of every column that `delta.dataSkippingStatsColumns` lists, and of the first 32 columns if the
//! table has no such property. So Granary's tables list exactly the columns that have a range in every file.
//!
//! Readers do not verify statistics, and a wrong range loses rows. So a range is widened if a value cannot be expressed
//! exactly.

use std::fmt::Write;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::{cast, max, max_string, min, min_string};
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow::error::ArrowError;
use chrono::{DateTime, SecondsFormat};
use granary_types::{EventTime, FeatureGroup};
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use serde_json::{Map, Value, json};

use crate::Error;
use crate::schema::{EVENT_TIME, feature_type, timestamp};

/// The table property that lists the columns with statistics.
pub(crate) const PROPERTY: &str = "delta.dataSkippingStatsColumns";
/// Longer texts are truncated in ranges.
const TEXT_BYTES_MAX: usize = 128;

/// The columns that have statistics in every file that Granary adds, with their types: the record identifier, the event
/// time feature, and the event time as a timestamp.
pub(crate) fn indexed_columns(group: &FeatureGroup) -> [(&str, DataType); 3] {
    let (identifier, event_time) = (group.record_identifier_feature(), group.event_time_feature());
    [
        (identifier.name.as_str(), feature_type(identifier)),
        (event_time.name.as_str(), feature_type(event_time)),
        (EVENT_TIME, timestamp()),
    ]
}

/// A value of a column that can be compared.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
enum Bound {
    Text(String),
    Integral(i64),
    Fractional(f64),
    /// Microseconds since the Unix epoch.
    Timestamp(i64),
}

/// The range of a column's values in one file.
#[derive(Debug, Default)]
struct Range {
    nulls: u64,
    bounds: Option<(Bound, Bound)>,
    /// Whether some values are outside every range, or the range is not known.
    is_unknown: bool,
}

impl Range {
    /// Widens the range to the values between `least` and `greatest`, two columns of the same type.
    fn widen(&mut self, least: &ArrayRef, greatest: &ArrayRef) {
        let (Some(least), Some(greatest)) = (extreme(least, false), extreme(greatest, true)) else { return };
        let is_finite = |bound: &Bound| !matches!(bound, Bound::Fractional(number) if !number.is_finite());
        self.is_unknown |= !is_finite(&least) || !is_finite(&greatest);
        self.bounds = Some(match self.bounds.take() {
            None => (least, greatest),
            Some((lower, upper)) => {
                (if least < lower { least } else { lower }, if greatest > upper { greatest } else { upper })
            }
        });
    }
}

/// The least or greatest value of a column, without nulls.
fn extreme(column: &ArrayRef, greatest: bool) -> Option<Bound> {
    match column.data_type() {
        DataType::Utf8 => {
            let texts = column.as_string::<i32>();
            let found = if greatest { max_string(texts) } else { min_string(texts) };
            found.map(|text| Bound::Text(text.to_owned()))
        }
        DataType::Int64 => {
            let numbers = column.as_primitive::<Int64Type>();
            (if greatest { max(numbers) } else { min(numbers) }).map(Bound::Integral)
        }
        DataType::Float64 => {
            let numbers = column.as_primitive::<Float64Type>();
            (if greatest { max(numbers) } else { min(numbers) }).map(Bound::Fractional)
        }
        DataType::Timestamp(..) => {
            let timestamps = column.as_primitive::<TimestampMicrosecondType>();
            (if greatest { max(timestamps) } else { min(timestamps) }).map(Bound::Timestamp)
        }
        other => unreachable!("no column of type {other} has statistics"),
    }
}

/// The statistics of one file.
#[derive(Debug)]
pub(crate) struct Statistics {
    rows: u64,
    columns: Vec<(String, DataType, Range)>,
}

impl Statistics {
    /// The statistics of a file without rows.
    pub(crate) fn new(group: &FeatureGroup) -> Self {
        let columns = indexed_columns(group).map(|(name, kind)| (name.to_owned(), kind, Range::default()));
        Self { rows: 0, columns: columns.into() }
    }

    /// Adds rows of a file. Columns that they lack count as null.
    ///
    /// # Errors
    /// If a column cannot be converted to the table's type.
    pub(crate) fn add(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        let rows = count(batch.num_rows());
        for (name, kind, range) in &mut self.columns {
            match batch.column_by_name(name) {
                Some(values) => {
                    let values = cast(values, kind)?;
                    range.nulls += count(values.null_count());
                    range.widen(&values, &values);
                }
                None => range.nulls += rows,
            }
        }
        self.rows += rows;
        Ok(())
    }

    /// The statistics of a file that Granary wrote, from the ranges of its row groups.
    ///
    /// # Errors
    /// [`Error::Parquet`], [`Error::Arrow`].
    pub(crate) fn of_own_file(group: &FeatureGroup, file: &ArrowReaderMetadata) -> Result<Self, Error> {
        let mut statistics = Self::new(group);
        let row_groups = file.metadata().row_groups();
        statistics.rows = row_groups.iter().map(|rows| u64::try_from(rows.num_rows()).unwrap_or(0)).sum();
        for (name, kind, range) in &mut statistics.columns {
            let converter = StatisticsConverter::try_new(name, file.schema(), file.parquet_schema())?;
            let (least, greatest) = (converter.row_group_mins(row_groups)?, converter.row_group_maxes(row_groups)?);
            let nulls = converter.row_group_null_counts(row_groups)?;
            for (index, rows) in row_groups.iter().enumerate() {
                let all_null = nulls.is_valid(index) && i64::try_from(nulls.value(index)) == Ok(rows.num_rows());
                range.is_unknown |=
                    nulls.is_null(index) || (!all_null && (least.is_null(index) || greatest.is_null(index)));
            }
            range.nulls = nulls.iter().flatten().sum();
            range.widen(&cast(&least, kind)?, &cast(&greatest, kind)?);
        }
        Ok(statistics)
    }

    /// The statistics as JSON for the `add` action.
    pub(crate) fn to_json(&self) -> String {
        let [mut least, mut greatest, mut nulls] = [(); 3].map(|()| Map::new());
        for (name, _, range) in self.columns.iter().filter(|(_, _, range)| !range.is_unknown) {
            nulls.insert(name.clone(), range.nulls.into());
            if let Some((lower, upper)) = &range.bounds {
                least.insert(name.clone(), lower_json(lower));
                greatest.insert(name.clone(), upper_json(upper));
            }
        }
        json!({ "numRecords": self.rows, "minValues": least, "maxValues": greatest, "nullCount": nulls }).to_string()
    }
}

fn count(rows: usize) -> u64 {
    rows as u64
}

/// A value that no reader considers greater than `bound`.
fn lower_json(bound: &Bound) -> Value {
    match bound {
        Bound::Text(text) => text[..text.floor_char_boundary(TEXT_BYTES_MAX)].into(),
        Bound::Integral(number) => (*number).into(),
        // Some readers distinguish -0.0 from 0.0.
        Bound::Fractional(number) => (if *number == 0.0 { -0.0 } else { *number }).into(),
        Bound::Timestamp(micros) => timestamp_text(micros.div_euclid(1_000) * 1_000).into(),
    }
}

/// A value that no reader considers less than `bound`.
fn upper_json(bound: &Bound) -> Value {
    match bound {
        Bound::Text(text) => upper_text(text).into(),
        Bound::Integral(number) => (*number).into(),
        Bound::Fractional(number) => (if *number == 0.0 { 0.0 } else { *number }).into(),
        Bound::Timestamp(micros) => {
            let millis = -(-micros).div_euclid(1_000);
            // The next millisecond would be in a year with five digits, which readers do not support.
            timestamp_text(if millis * 1_000 > EventTime::MAX.micros() { *micros } else { millis * 1_000 }).into()
        }
    }
}

/// The text itself, or the least text that is greater than all texts with the same first characters.
fn upper_text(text: &str) -> String {
    let mut prefix = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
    if prefix.len() == text.len() {
        return prefix;
    }
    while let Some(last) = prefix.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            prefix.push(next);
            return prefix;
        }
    }
    text.to_owned()
}

/// In milliseconds, which is Delta's unit, unless the time has smaller parts.
fn timestamp_text(micros: i64) -> String {
    let digits = if micros % 1_000 == 0 { SecondsFormat::Millis } else { SecondsFormat::Micros };
    DateTime::from_timestamp_micros(micros).map(|time| time.to_rfc3339_opts(digits, true)).unwrap_or_default()
}

/// The value of [`PROPERTY`] that lists `columns`.
pub(crate) fn column_list<'a>(columns: impl IntoIterator<Item = &'a str>) -> String {
    let mut list = String::new();
    for column in columns {
        let comma = if list.is_empty() { "" } else { "," };
        let is_plain = !column.starts_with(|first: char| first.is_ascii_digit())
            && column.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let written = match is_plain {
            true => write!(list, "{comma}{column}"),
            false => write!(list, "{comma}`{}`", column.replace('`', "``")),
        };
        written.expect("a string takes any text");
    }
    list
}
