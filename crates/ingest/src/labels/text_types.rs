//! Finds the type of a column of labels that a file has as texts.
//!
//! Arrow's own inference reads `007` as the number 7, which would find another record or none. Here a column is numeric
//! only if that loses nothing in any row.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Float64Array, Int64Array, StringArray, TimestampMicrosecondArray, TimestampNanosecondArray,
};
use arrow::datatypes::{DataType, TimeUnit};
use granary_types::{Error, EventTime};

use crate::format::json::exact_double;
use crate::time::LocalZone;

/// Doubles have all integers up to this size.
const EXACT_INTEGER_MAX: u64 = 1 << 53;

/// The types that all values of a column so far have.
#[derive(Debug, Clone, Copy)]
pub(super) struct TextTypes {
    has_values: bool,
    integer: bool,
    double: bool,
    nanos: bool,
    micros: bool,
}

impl TextTypes {
    /// Only the cut-off can be a timestamp, and a key is no float.
    pub(super) fn new(is_cut_off: bool, is_key: bool) -> Self {
        Self { has_values: false, integer: true, double: is_cut_off || !is_key, nanos: is_cut_off, micros: is_cut_off }
    }

    pub(super) fn add(&mut self, column: &str, text: &str, zone: LocalZone) -> Result<(), Error> {
        if text.is_empty() {
            return Ok(());
        }
        self.has_values = true;
        self.integer = self.integer && as_integer(text).is_some();
        self.double = self.double && is_double(text);
        if self.nanos || self.micros {
            let nanos = zone.parse_time(column, text)?.map(EventTime::nanos);
            self.nanos &= nanos.is_some_and(|nanos| i64::try_from(nanos).is_ok());
            self.micros &= nanos.is_some_and(|nanos| nanos % 1_000 == 0);
        }
        Ok(())
    }

    /// The narrowest type; `None` if there was no value.
    pub(super) fn data_type(self) -> Option<DataType> {
        self.has_values.then(|| match self {
            Self { integer: true, .. } => DataType::Int64,
            Self { double: true, .. } => DataType::Float64,
            Self { nanos: true, .. } => DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())),
            Self { micros: true, .. } => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            _ => DataType::Utf8,
        })
    }
}

/// Converts texts to the type that was found for them. An empty text is no number and no time.
pub(super) fn convert(column: &str, texts: &StringArray, to: &DataType, zone: LocalZone) -> Result<ArrayRef, Error> {
    let times = || {
        let times = texts.iter().map(|text| zone.parse_time(column, text.unwrap_or_default()));
        Ok::<_, Error>(times.collect::<Result<Vec<_>, _>>()?.into_iter())
    };
    Ok(match to {
        DataType::Int64 => Arc::new(texts.iter().map(|text| text?.parse().ok()).collect::<Int64Array>()),
        DataType::Float64 => Arc::new(texts.iter().map(|text| text?.parse().ok()).collect::<Float64Array>()),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            let nanos: TimestampNanosecondArray = times()?.map(|time| i64::try_from(time?.nanos()).ok()).collect();
            Arc::new(nanos.with_timezone("UTC"))
        }
        DataType::Timestamp(..) => {
            let micros: TimestampMicrosecondArray = times()?.map(|time| Some(time?.micros())).collect();
            Arc::new(micros.with_timezone("UTC"))
        }
        _ => Arc::new(texts.clone()),
    })
}

/// The integer that is written exactly like this.
fn as_integer(text: &str) -> Option<i64> {
    text.parse().ok().filter(|integer: &i64| integer.to_string() == text)
}

/// Whether this is a number of which a double keeps all digits. `12e3` may be hexadecimal, and `01.5` a code.
fn is_double(text: &str) -> bool {
    let has_bare_exponent = text.contains(['e', 'E']) && ![".", "e-", "e+"].iter().any(|mark| text.contains(mark));
    let is_plain =
        matches!(text.trim_start_matches('-').as_bytes(), [b'0'] | [b'0', b'.', ..] | [b'1'..=b'9' | b'.', ..]);
    let is_small = || as_integer(text).is_some_and(|integer| integer.unsigned_abs() <= EXACT_INTEGER_MAX);
    matches!(text, "NaN" | "nan") || is_small() || (is_plain && !has_bare_exponent && exact_double(text).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_must_be_numeric_only_if_no_value_changes() {
        let timestamp = |unit| DataType::Timestamp(unit, Some("UTC".into()));
        for (name, values, kind) in [
            ("id", ["7", "", "-8"], DataType::Int64),
            ("id", ["7", "0.5", "1e-05"], DataType::Float64),
            ("id", ["0.0", "-12.50", "0.1"], DataType::Float64),
            ("id", ["1.0E20", "NaN", "100000000000000000000"], DataType::Float64),
            ("key", ["7", "", "-8"], DataType::Int64),
            ("key", ["7", "5.0", "NaN"], DataType::Utf8),
            ("id", ["7", "0.5", "01.5"], DataType::Utf8),
            ("id", ["7", "0.5", "1e+999"], DataType::Utf8),
            ("at", ["7", "0.5", "1767225599.999999999"], DataType::Utf8),
            ("id", ["7", "8", "007"], DataType::Utf8),
            ("id", ["7", "8", "+41"], DataType::Utf8),
            ("id", ["7", "8", "12e3"], DataType::Utf8),
            ("id", ["7", "8", "12345678901234567890"], DataType::Utf8),
            ("id", ["0.5", "8", "9007199254740993"], DataType::Utf8),
            ("id", ["", "", ""], DataType::Utf8),
            ("id", ["2024-01-31T08:30:00Z", "", ""], DataType::Utf8),
            (
                "at",
                ["2024-01-31T08:30:00Z", "2024-01-31 08:30:00.5+02:00", "2024-01-31"],
                timestamp(TimeUnit::Nanosecond),
            ),
            ("at", ["2024-01-31T08:30:00Z", "9999-12-31T00:00:00.000Z", ""], timestamp(TimeUnit::Microsecond)),
        ] {
            let mut types = TextTypes::new(name == "at", name == "key");
            values.iter().try_for_each(|text| types.add(name, text, LocalZone::default())).expect("values");
            assert_eq!(types.data_type().unwrap_or(DataType::Utf8), kind, "{values:?}");
        }
    }
}
