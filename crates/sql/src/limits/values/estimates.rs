//! Upper bounds for the results of the functions that can return much more than their largest argument.
//!
//! Sizes are floats here, so that products cannot overflow.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, IntervalMonthDayNano, TimeUnit};
use datafusion::error::Result;
use regex::Regex;

use super::sizes::{element_count, fixed_bytes, row_bytes};
use crate::functions::intervals::{is_interval, month_day_nanos};

const DAY_MICROS: f64 = 86_400e6;

/// How the result of a function grows with its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Growth {
    /// The result has all arguments.
    Concat,
    ConcatWithSeparator,
    /// The result has at most this many bytes for each byte of the arguments.
    Factor(u8),
    Repeat,
    Pad,
    Resize,
    Series,
    JoinElements,
    ReplaceElements,
    Zip,
    ReplaceText,
    ReplaceMatches,
    CaptureGroups,
}

impl Growth {
    /// The growth of a function in either dialect; `None` if its result is about as large as an argument at most.
    pub(super) fn of(function: &str) -> Option<Self> {
        Some(match function {
            "concat" | "granary_concat" | "array_concat" | "granary_concat_arrays" | "make_array" => Self::Concat,
            "concat_ws" => Self::ConcatWithSeparator,
            "encode" | "url_encode" | "translate" => Self::Factor(4),
            "split" | "string_to_array" | "regexp_extract_all" => Self::Factor(5),
            "to_char" | "date_format" | "format_datetime" => Self::Factor(16),
            "repeat" | "array_repeat" => Self::Repeat,
            "lpad" | "rpad" => Self::Pad,
            "array_resize" => Self::Resize,
            "range" | "generate_series" | "sequence" => Self::Series,
            "array_to_string" => Self::JoinElements,
            "array_replace_n" | "array_replace_all" => Self::ReplaceElements,
            "arrays_zip" => Self::Zip,
            "replace" => Self::ReplaceText,
            "regexp_replace" => Self::ReplaceMatches,
            "regexp_match" => Self::CaptureGroups,
            _ => return None,
        })
    }

    /// The bytes of the result for each row. An argument has `rows` values, or one value for all rows. With `search`, the
    /// matches of a pattern are counted, which takes longer than assuming a match at every position.
    pub(super) fn estimate(self, arguments: &[ArrayRef], rows: usize, search: bool) -> Result<Vec<f64>> {
        let size =
            |index: usize, row| arguments.get(index).map_or(0.0, |it| row_bytes(it.as_ref(), at(it, row)) as f64);
        let all = |row| (0..arguments.len()).map(|index| size(index, row)).sum::<f64>();
        let elements =
            |list: &ArrayRef, row| element_count(list.as_ref(), at(list, row)..at(list, row) + 1, usize::MAX) as f64;
        let string = |index: usize, row| arguments.get(index).and_then(|it| text(it, row));
        let length = |index, row| string(index, row).map_or_else(|| size(index, row), |it| it.len() as f64);
        let occurrences = |index, row, of: &[char]| string(index, row).map_or(1, |it| it.matches(of).count()) as f64;
        let counts = match self {
            Self::Repeat | Self::Pad | Self::Resize => numbers(&arguments[1], rows)?,
            Self::Series => series_lengths(arguments, rows)?,
            Self::ReplaceText | Self::ReplaceMatches if search => self.match_counts(arguments, rows),
            Self::ReplaceText | Self::ReplaceMatches => (0..rows).map(|row| size(0, row)).collect(),
            _ => Vec::new(),
        };
        let of_row = |row: usize| match self {
            Self::Concat => all(row),
            Self::ConcatWithSeparator => all(row) + length(0, row) * arguments.len() as f64,
            Self::Factor(factor) => all(row) * f64::from(factor),
            Self::Repeat => counts[row] * length(0, row).max(1.0),
            // A character has up to four bytes.
            Self::Pad => counts[row] * if string(2, row).is_none_or(str::is_ascii) { 1.0 } else { 4.0 },
            Self::Resize => counts[row] * size(2, row).max(fixed_bytes(arguments[0].data_type()) as f64),
            Self::Series => counts[row] * 8.0,
            Self::JoinElements => size(0, row) + elements(&arguments[0], row) * (length(1, row) + length(2, row)),
            Self::ReplaceElements => size(0, row) + elements(&arguments[0], row) * size(2, row),
            Self::Zip => {
                arguments.iter().map(|it| elements(it, row)).fold(0.0, f64::max) * 8.0 * arguments.len() as f64
                    + all(row)
            }
            Self::ReplaceText => size(0, row) + counts[row] * length(2, row),
            // Each reference to a group can repeat the whole text.
            Self::ReplaceMatches => {
                size(0, row) * (1.0 + occurrences(2, row, &['$', '\\'])) + counts[row] * length(2, row)
            }
            Self::CaptureGroups => size(0, row) * occurrences(1, row, &['(']),
        };
        // This makes 0 of a negative size, and of the NaN that stands for null.
        Ok((0..rows).map(|row| of_row(row).max(0.0)).collect())
    }

    fn match_counts(self, arguments: &[ArrayRef], rows: usize) -> Vec<f64> {
        let mut compiled: Option<(String, Regex)> = None;
        let mut count = |row| {
            let (value, pattern) = (text(&arguments[0], row)?, text(&arguments[1], row)?);
            if self == Self::ReplaceText {
                return Some(value.matches(pattern).count());
            }
            let flags = arguments.get(3).and_then(|it| text(it, row)).unwrap_or_default().replace('g', "");
            let pattern = if flags.is_empty() { pattern.to_owned() } else { format!("(?{flags}){pattern}") };
            if compiled.as_ref().is_none_or(|(last, _)| *last != pattern) {
                let expression = Regex::new(&pattern).ok()?;
                compiled = Some((pattern, expression));
            }
            Some(compiled.as_ref()?.1.find_iter(value).count())
        };
        (0..rows)
            .map(|row| count(row).unwrap_or_else(|| row_bytes(arguments[0].as_ref(), at(&arguments[0], row))) as f64)
            .collect()
    }
}

/// The index of a row's value in an argument, which may have one value for all rows.
pub(super) fn at(argument: &ArrayRef, row: usize) -> usize {
    if argument.len() == 1 { 0 } else { row }
}

pub(super) fn text(argument: &ArrayRef, row: usize) -> Option<&str> {
    match argument.data_type() {
        DataType::Utf8 => Some(argument.as_string::<i32>().value(at(argument, row))),
        DataType::LargeUtf8 => Some(argument.as_string::<i64>().value(at(argument, row))),
        DataType::Utf8View => Some(argument.as_string_view().value(at(argument, row))),
        _ => None,
    }
}

/// Integers, or times in microseconds. Null is NaN.
fn numbers(argument: &ArrayRef, rows: usize) -> Result<Vec<f64>> {
    let unit = match argument.data_type() {
        DataType::Date32 => DAY_MICROS,
        DataType::Timestamp(TimeUnit::Second, _) => 1e6,
        DataType::Date64 | DataType::Timestamp(TimeUnit::Millisecond, _) => 1e3,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => 1e-3,
        _ => 1.0,
    };
    let integers = cast(argument, &DataType::Int64)?;
    let values: Vec<f64> =
        integers.as_primitive::<Int64Type>().iter().map(|it| it.map_or(f64::NAN, |it| it as f64 * unit)).collect();
    Ok((0..rows).map(|row| values[at(argument, row)]).collect())
}

fn series_lengths(arguments: &[ArrayRef], rows: usize) -> Result<Vec<f64>> {
    let starts = numbers(&arguments[0], rows)?;
    let Some(stops) = arguments.get(1) else { return Ok(starts) };
    let has_dates = arguments[..2].iter().all(|it| matches!(it.data_type(), DataType::Date32 | DataType::Date64));
    let steps = match arguments.get(2) {
        None => vec![if has_dates { DAY_MICROS } else { 1.0 }; rows],
        Some(steps) if is_interval(steps.data_type()) => {
            let micros: Vec<f64> = month_day_nanos(steps)?
                .iter()
                .map(|it| it.map_or(f64::NAN, |it| least_micros(it, has_dates)))
                .collect();
            (0..rows).map(|row| micros[at(steps, row)]).collect()
        }
        Some(steps) => numbers(steps, rows)?,
    };
    let stops = numbers(stops, rows)?;
    // The function refuses a step of 0.
    Ok((0..rows)
        .map(|row| if steps[row] == 0.0 { 0.0 } else { ((stops[row] - starts[row]) / steps[row]).abs() })
        .collect())
}

/// The least distance that a step covers. The parts of an interval can have different signs, and then cancel each other.
fn least_micros(step: IntervalMonthDayNano, has_dates: bool) -> f64 {
    if step == IntervalMonthDayNano::ZERO {
        return 0.0;
    }
    let has_days = step.months != 0 || step.days != 0;
    let time = if has_dates && has_days { 0.0 } else { step.nanoseconds as f64 / 1e3 };
    let [short, long] =
        [28.0, 31.0].map(|month: f64| (f64::from(step.months) * month + f64::from(step.days)) * DAY_MICROS + time);
    if short * long > 0.0 { short.abs().min(long.abs()) } else { f64::MIN_POSITIVE }
}
