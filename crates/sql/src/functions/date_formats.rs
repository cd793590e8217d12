//! Functions that parse and format dates and times.
//!
//! Each family of functions has its own syntax of patterns ([`super::date_patterns`]): MySQL's for `date_parse` and
//! `date_format`, Teradata's for `to_timestamp` and `to_char`, Joda's for `parse_datetime` and `format_datetime`.

use std::fmt::Write;
use std::sync::Arc;

use arrow::array::{ArrayRef, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::ScalarUDF;

use super::date_patterns::{joda, mysql, parse_with, teradata, to_micros};
use super::dates::{datetimes, for_time, from_iso, timestamp, timestamp_array, timestamp_utc, with_utc};
use super::udf::{function, invalid_argument, texts};

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        function("from_iso8601_timestamp", &[1], |_, _| Ok(timestamp_utc()), |a| with_utc(from_iso(&a[0], true)?)),
        function(
            "from_iso8601_timestamp_nanos",
            &[1],
            |_, _| Ok(timestamp_utc()),
            |a| with_utc(from_iso(&a[0], false)?),
        ),
        function("from_iso8601_date", &[1], |_, _| Ok(DataType::Date32), |a| to_date(from_iso(&a[0], true)?)),
        function("to_iso8601", &[1], |_, _| Ok(DataType::Utf8), to_iso),
        function("to_timestamp", &[2], |_, _| Ok(timestamp()), |a| parse(a, teradata, "to_timestamp")),
        function("to_date", &[2], |_, _| Ok(DataType::Date32), |a| to_date(parse(a, teradata, "to_date")?)),
        function("to_char", &[2], |_, _| Ok(DataType::Utf8), |a| format(a, teradata, "to_char")),
        function("date_parse", &[2], |_, _| Ok(timestamp()), |a| parse(a, mysql, "date_parse")),
        function("date_format", &[2], |_, _| Ok(DataType::Utf8), |a| format(a, mysql, "date_format")),
        function("parse_datetime", &[2], |_, _| Ok(timestamp_utc()), parse_datetime),
        function("format_datetime", &[2], |name, types| for_time(name, types, 0, DataType::Utf8), format_datetime),
    ]
}

fn to_date(array: ArrayRef) -> Result<ArrayRef> {
    Ok(cast(&array, &DataType::Date32)?)
}

fn to_iso(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let pattern = match arguments[0].data_type() {
        DataType::Date32 | DataType::Date64 => "%Y-%m-%d",
        DataType::Timestamp(_, Some(_)) => "%Y-%m-%dT%H:%M:%S%.3fZ",
        _ => "%Y-%m-%dT%H:%M:%S%.3f",
    };
    let values = datetimes(&arguments[0])?.into_iter().map(|time| time.map(|time| time.format(pattern).to_string()));
    Ok(Arc::new(values.collect::<StringArray>()))
}

/// Converts a pattern to chrono's syntax. `None` if it is invalid.
type ToChrono = fn(&str) -> Option<String>;

/// Converts the pattern of each row to chrono's syntax. The last one is cached, because nearly always all rows have the
/// same.
fn chrono_patterns(array: &ArrayRef, convert: ToChrono, function: &str) -> Result<Vec<Option<String>>> {
    let mut last: Option<(String, String)> = None;
    let texts = texts(array)?;
    let one = |text: &str| {
        if let Some((from, pattern)) = &last
            && from == text
        {
            return Ok(Some(pattern.clone()));
        }
        let pattern = convert(text)
            .ok_or_else(|| DataFusionError::Execution(format!("{function} does not support the format {text:?}")))?;
        last = Some((text.to_owned(), pattern.clone()));
        Ok(Some(pattern))
    };
    let mut one = one;
    texts.iter().map(|text| text.map_or(Ok(None), &mut one)).collect()
}

fn parse(arguments: &[ArrayRef], convert: ToChrono, function: &str) -> Result<ArrayRef> {
    let patterns = chrono_patterns(&arguments[1], convert, function)?;
    let texts = texts(&arguments[0])?;
    timestamp_array(texts.iter().zip(&patterns).map(|pair| match pair {
        (Some(text), Some(pattern)) => match parse_with(text, pattern) {
            Some(time) => Ok(Some(to_micros(time))),
            None => Err(invalid_argument(format!("{function} cannot parse {text:?}"))),
        },
        _ => Ok(None),
    }))
}

fn format(arguments: &[ArrayRef], convert: ToChrono, function: &str) -> Result<ArrayRef> {
    let patterns = chrono_patterns(&arguments[1], convert, function)?;
    let values = datetimes(&arguments[0])?.into_iter().zip(patterns);
    let values = values.map(|(time, pattern)| Some(time?.format(&pattern?).to_string()));
    Ok(Arc::new(values.collect::<StringArray>()))
}

fn format_datetime(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let patterns = texts(&arguments[1])?;
    let texts = datetimes(&arguments[0])?.into_iter().zip(&patterns).map(|row| match row {
        (Some(time), Some(pattern)) => {
            let mut text = String::new();
            let pattern = joda(pattern)?;
            write!(text, "{}", time.format(&pattern))
                .map_err(|_| invalid_argument(format!("invalid format: {pattern:?}")))?;
            Ok(Some(text))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
}

fn parse_datetime(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, patterns) = (texts(&arguments[0])?, texts(&arguments[1])?);
    with_utc(timestamp_array(values.iter().zip(&patterns).map(|row| match row {
        (Some(text), Some(pattern)) => match parse_with(text, &joda(pattern)?) {
            Some(time) => Ok(Some(to_micros(time))),
            None => Err(invalid_argument(format!("Invalid format: {text:?}"))),
        },
        _ => Ok(None),
    }))?)
}
