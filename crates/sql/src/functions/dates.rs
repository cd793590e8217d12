//! Functions of dates and times that DataFusion lacks or defines differently: parts, arithmetic and truncation.
//!
//! All times are in UTC. Functions that parse or format times are in `date_formats`.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Date32Array, Float64Array, Int64Array, StringArray, TimestampMicrosecondArray,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Float64Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use chrono::{Datelike, Days, Months, NaiveDate, NaiveDateTime, TimeDelta, Timelike};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::ScalarUDF;

use super::date_patterns::{from_micros, parse_iso, to_micros};
use super::udf::{function, integers_or_null, invalid_argument, is_text, texts, unsupported_types};

/// The function for literals such as `timestamp '2024-01-31 08:30:00'`, and for timestamps in text files.
pub const TIMESTAMP_LITERAL: &str = "granary_timestamp";

/// Rounds a timestamp to the digits after the second that the second argument has, for a cast to `timestamp(3)`.
pub(crate) const ROUND_TIME: &str = "granary_round_time";

/// Trino's type `timestamp`, which has no time zone. Trino has milliseconds, but event times are more precise, so this
/// type has microseconds.
pub fn timestamp() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, None)
}

/// Trino's type `timestamp with time zone`. The only time zone is UTC.
pub(super) fn timestamp_utc() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    let part = |name, part: fn(&[ArrayRef]) -> Result<ArrayRef>| function(name, &[1], |_, _| Ok(DataType::Int64), part);
    vec![
        function(TIMESTAMP_LITERAL, &[1], |_, _| Ok(timestamp()), parse_literal),
        function(ROUND_TIME, &[2], |_, types| Ok(types[0].clone()), round_time),
        function("from_unixtime", &[1], |_, _| Ok(timestamp_utc()), |a| with_utc(from_unixtime(&a[0])?)),
        function("to_unixtime", &[1], |_, _| Ok(DataType::Float64), to_unixtime),
        function("date_diff", &[3], |_, _| Ok(DataType::Int64), date_diff),
        function("date_add", &[3], |_, types| Ok(date_add_type(&types[2])), date_add),
        function("date_trunc", &[2], date_trunc_type, date_trunc),
        function(
            "last_day_of_month",
            &[1],
            |name, types| for_time(name, types, 0, DataType::Date32),
            last_day_of_month,
        ),
        function("to_milliseconds", &[1], to_milliseconds_type, to_milliseconds),
        function("current_timezone", &[0], |_, _| Ok(DataType::Utf8), |_| Ok(Arc::new(StringArray::from(vec!["UTC"])))),
        function("at_timezone", &[2], |name, types| for_time(name, types, 0, timestamp_utc()), to_time_zone),
        function("with_timezone", &[2], |name, types| for_time(name, types, 0, timestamp_utc()), to_time_zone),
        part("year", |a| date_part(a, |time| time.year().into())),
        part("quarter", |a| date_part(a, |time| i64::from(time.month0() / 3 + 1))),
        part("month", |a| date_part(a, |time| time.month().into())),
        part("week", |a| date_part(a, |time| time.iso_week().week().into())),
        part("week_of_year", |a| date_part(a, |time| time.iso_week().week().into())),
        function("year_of_week", &[1], integer_of_time, |a| date_part(a, |time| time.iso_week().year().into())),
        function("yow", &[1], integer_of_time, |a| date_part(a, |time| time.iso_week().year().into())),
        part("day", |a| time_part(a, |time| time.day().into(), |length| length.num_days())),
        part("day_of_month", |a| date_part(a, |time| time.day().into())),
        part("day_of_week", |a| date_part(a, |time| time.weekday().number_from_monday().into())),
        function("dow", &[1], integer_of_time, |a| date_part(a, |time| time.weekday().number_from_monday().into())),
        part("day_of_year", |a| date_part(a, |time| time.ordinal().into())),
        function("doy", &[1], integer_of_time, |a| date_part(a, |time| time.ordinal().into())),
        part("hour", |a| time_part(a, |time| time.hour().into(), |length| length.num_hours() % 24)),
        part("minute", |a| time_part(a, |time| time.minute().into(), |length| length.num_minutes() % 60)),
        part("second", |a| time_part(a, |time| time.second().into(), |length| length.num_seconds() % 60)),
        function("millisecond", &[1], integer_of_time, |a| {
            date_part(a, |time| i64::from(time.nanosecond() / 1_000_000 % 1_000))
        }),
    ]
}

/// Returns `result` if the argument at `index` is a time, a date or a text.
pub(super) fn for_time(function: &str, types: &[DataType], index: usize, result: DataType) -> Result<DataType> {
    let kind = &types[index];
    if matches!(kind, DataType::Timestamp(..) | DataType::Date32 | DataType::Null) || is_text(kind) {
        return Ok(result);
    }
    Err(unsupported_types(function, types))
}

fn integer_of_time(function: &str, types: &[DataType]) -> Result<DataType> {
    for_time(function, types, 0, DataType::Int64)
}

/// Converts timestamps of any type, dates and texts.
pub(super) fn datetimes(array: &ArrayRef) -> Result<Vec<Option<NaiveDateTime>>> {
    if let DataType::Timestamp(_, Some(zone)) = array.data_type()
        && !is_utc(zone)
    {
        return Err(invalid_argument(format!(
            "this function takes only times in UTC, so use extract: time_zone={zone}"
        )));
    }
    if array.data_type().is_numeric() {
        return Err(invalid_argument("this function takes a time and not a number: convert it with from_unixtime"));
    }
    let array = if is_text(array.data_type()) {
        parse_literal(std::slice::from_ref(array))?
    } else {
        cast(&cast(array, &zoned(array.data_type()))?, &timestamp())?
    };
    Ok(array.as_primitive::<TimestampMicrosecondType>().iter().map(|micros| micros.and_then(from_micros)).collect())
}

/// The timestamp type in microseconds that has a time zone if `kind` has one, so that a cast does not change the time.
pub(super) fn zoned(kind: &DataType) -> DataType {
    match kind {
        DataType::Timestamp(_, Some(_)) => timestamp_utc(),
        _ => timestamp(),
    }
}

pub(super) fn timestamp_array(values: impl Iterator<Item = Result<Option<i64>>>) -> Result<ArrayRef> {
    Ok(Arc::new(values.collect::<Result<TimestampMicrosecondArray>>()?))
}

pub(super) fn with_utc(array: ArrayRef) -> Result<ArrayRef> {
    Ok(Arc::new(array.as_primitive::<TimestampMicrosecondType>().clone().with_timezone("UTC")))
}

fn parse_literal(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let parse = |text: &str| {
        let micros = parse_iso(text.trim()).map(to_micros);
        let message = || format!("INVALID_CAST_ARGUMENT: value cannot be cast to timestamp: {text}");
        micros.map(Some).ok_or_else(|| DataFusionError::Execution(message()))
    };
    timestamp_array(texts(&arguments[0])?.iter().map(|text| text.map_or(Ok(None), parse)))
}

fn round_time(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (micros, digits) = (integers_or_null(&arguments[0])?, integers_or_null(&arguments[1])?);
    let rounded = micros.iter().zip(&digits).map(|(micros, digits)| {
        let step = 10_i64.checked_pow(u32::try_from(6 - digits?).ok()?)?;
        Some(micros?.saturating_add(step / 2).div_euclid(step) * step)
    });
    Ok(cast(&rounded.collect::<Int64Array>(), arguments[0].data_type())?)
}

/// Parses ISO 8601 texts, with microseconds or truncated to milliseconds.
pub(super) fn from_iso(array: &ArrayRef, to_millis: bool) -> Result<ArrayRef> {
    let parse = |text: &str| match parse_iso(text).map(to_micros) {
        Some(micros) => Ok(Some(if to_millis { micros.div_euclid(1_000) * 1_000 } else { micros })),
        None => Err(invalid_argument(format!("Invalid format: {text:?}"))),
    };
    timestamp_array(texts(array)?.iter().map(|text| text.map_or(Ok(None), parse)))
}

/// Converts Unix seconds. Also accepts ISO texts, because the dataset builder of the SageMaker Python SDK 3 calls it
/// for event times of type String.
fn from_unixtime(array: &ArrayRef) -> Result<ArrayRef> {
    if is_text(array.data_type()) {
        return from_iso(array, true);
    }
    let seconds = cast(array, &DataType::Float64)?;
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked before")]
    let micros = |seconds: f64| {
        let millis = (seconds * 1_000.0).round();
        if millis.abs() > 9e15 || millis.is_nan() {
            return Err(invalid_argument(format!("not a time in seconds: {seconds}")));
        }
        Ok(Some(millis as i64 * 1_000))
    };
    timestamp_array(seconds.as_primitive::<Float64Type>().iter().map(|value| value.map_or(Ok(None), micros)))
}

fn to_unixtime(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    #[expect(clippy::cast_precision_loss, reason = "Trino returns a double")]
    let seconds = |time: NaiveDateTime| to_micros(time) as f64 / 1e6;
    let values = datetimes(&arguments[0])?.into_iter().map(|time| time.map(seconds));
    Ok(Arc::new(values.collect::<Float64Array>()))
}

/// A unit of `date_diff` and `date_add`.
enum Unit {
    Micros(i64),
    Months(i64),
}

fn unit(text: &str) -> Result<Unit> {
    const SECOND: i64 = 1_000_000;
    Ok(match text.to_ascii_lowercase().as_str() {
        "millisecond" => Unit::Micros(1_000),
        "second" => Unit::Micros(SECOND),
        "minute" => Unit::Micros(60 * SECOND),
        "hour" => Unit::Micros(3_600 * SECOND),
        "day" => Unit::Micros(86_400 * SECOND),
        "week" => Unit::Micros(7 * 86_400 * SECOND),
        "month" => Unit::Months(1),
        "quarter" => Unit::Months(3),
        "year" => Unit::Months(12),
        _ => return Err(invalid_argument(format!("{text:?} is not a valid TIME field"))),
    })
}

/// The number of whole units between two times, rounded towards zero.
fn date_diff(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (units, from, to) = (texts(&arguments[0])?, datetimes(&arguments[1])?, datetimes(&arguments[2])?);
    let values = units.iter().zip(from.into_iter().zip(to)).map(|row| match row {
        (Some(text), (Some(from), Some(to))) => Ok(Some(match unit(text)? {
            Unit::Micros(width) => {
                let between = to_micros(to).checked_sub(to_micros(from));
                between.ok_or_else(|| out_of_range("date_diff"))? / width
            }
            Unit::Months(width) => months_between(from, to) / width,
        })),
        _ => Ok(None),
    });
    Ok(Arc::new(values.collect::<Result<Int64Array>>()?))
}

fn months_between(from: NaiveDateTime, to: NaiveDateTime) -> i64 {
    if to < from {
        return -months_between(to, from);
    }
    let count = |t: NaiveDateTime| i64::from(t.year()) * 12 + i64::from(t.month0());
    let months = count(to) - count(from);
    let whole = u32::try_from(months).ok().and_then(|months| from.checked_add_months(Months::new(months)));
    if whole.is_some_and(|whole| whole > to) { months - 1 } else { months }
}

/// The result of `date_add` has the type of its third argument.
fn date_add_type(kind: &DataType) -> DataType {
    match kind {
        DataType::Date32 => DataType::Date32,
        other => zoned(other),
    }
}

fn date_add(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (units, counts) = (texts(&arguments[0])?, integers_or_null(&arguments[1])?);
    let is_date = *arguments[2].data_type() == DataType::Date32;
    let rows = units.iter().zip(&counts).zip(datetimes(&arguments[2])?);
    let array = timestamp_array(rows.map(|row| match row {
        ((Some(text), Some(count)), Some(time)) => {
            let moved = match unit(text)? {
                Unit::Micros(width) if is_date && width < 86_400_000_000 => {
                    return Err(invalid_argument(format!(
                        "'{text}' is not a valid DATE field: cast the date to a timestamp"
                    )));
                }
                Unit::Micros(width) => {
                    count.checked_mul(width).map(TimeDelta::microseconds).and_then(|by| time.checked_add_signed(by))
                }
                Unit::Months(width) => count.checked_mul(width).and_then(|months| add_months(time, months)),
            };
            moved.map(|moved| Some(to_micros(moved))).ok_or_else(|| out_of_range("date_add"))
        }
        _ => Ok(None),
    }))?;
    match date_add_type(arguments[2].data_type()) {
        DataType::Date32 => Ok(Arc::new(cast(&array, &DataType::Date32)?.as_primitive::<Date32Type>().clone())),
        DataType::Timestamp(_, Some(_)) => with_utc(array),
        _ => Ok(array),
    }
}

fn add_months(time: NaiveDateTime, months: i64) -> Option<NaiveDateTime> {
    let by = Months::new(u32::try_from(months.unsigned_abs()).ok()?);
    if months < 0 { time.checked_sub_months(by) } else { time.checked_add_months(by) }
}

fn out_of_range(function: &str) -> DataFusionError {
    DataFusionError::Execution(format!("the result of {function} is out of range"))
}

/// The result of `date_trunc` has the type of its second argument.
fn date_trunc_type(function: &str, types: &[DataType]) -> Result<DataType> {
    let kind = if types[1] == DataType::Date32 { DataType::Date32 } else { zoned(&types[1]) };
    for_time(function, types, 1, kind)
}

fn date_trunc(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let is_date = *arguments[1].data_type() == DataType::Date32;
    let (units, times) = (texts(&arguments[0])?, datetimes(&arguments[1])?);
    let truncated = timestamp_array(units.iter().zip(times).map(|row| match row {
        (Some(unit), Some(time)) => match truncate(time, &unit.to_ascii_lowercase(), is_date) {
            Some(time) => Ok(Some(to_micros(time))),
            None => {
                let kind = if is_date { "DATE" } else { "TIMESTAMP" };
                Err(invalid_argument(format!("'{unit}' is not a valid {kind} field")))
            }
        },
        _ => Ok(None),
    }))?;
    match date_trunc_type("date_trunc", &[DataType::Utf8, arguments[1].data_type().clone()])? {
        DataType::Date32 => Ok(cast(&truncated, &DataType::Date32)?),
        DataType::Timestamp(_, Some(_)) => with_utc(truncated),
        _ => Ok(truncated),
    }
}

/// Sets all parts below the unit to their first value. `None` if the unit is unknown, or too small for a date.
fn truncate(time: NaiveDateTime, unit: &str, is_date: bool) -> Option<NaiveDateTime> {
    let midnight = |date: Option<NaiveDate>| date?.and_hms_opt(0, 0, 0);
    let date = time.date();
    match unit {
        "year" => return midnight(NaiveDate::from_ymd_opt(date.year(), 1, 1)),
        "quarter" => return midnight(NaiveDate::from_ymd_opt(date.year(), date.month0() / 3 * 3 + 1, 1)),
        "month" => return midnight(date.with_day(1)),
        "week" => return midnight(date.checked_sub_days(Days::new(date.weekday().num_days_from_monday().into()))),
        "day" => return midnight(Some(date)),
        _ if is_date => return None,
        _ => {}
    }
    match unit {
        "hour" => date.and_hms_opt(time.hour(), 0, 0),
        "minute" => date.and_hms_opt(time.hour(), time.minute(), 0),
        "second" => time.with_nanosecond(0),
        "millisecond" => time.with_nanosecond(time.nanosecond() / 1_000_000 * 1_000_000),
        _ => None,
    }
}

fn last_day_of_month(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let last = |time: NaiveDateTime| {
        let next = time.date().with_day(1)?.checked_add_months(Months::new(1))?;
        Some(Date32Type::from_naive_date(next.pred_opt()?))
    };
    Ok(Arc::new(datetimes(&arguments[0])?.into_iter().map(|time| last(time?)).collect::<Date32Array>()))
}

fn to_milliseconds_type(function: &str, types: &[DataType]) -> Result<DataType> {
    match types[0] {
        DataType::Duration(_) => Ok(DataType::Int64),
        _ => integer_of_time(function, types),
    }
}

fn to_milliseconds(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    if let DataType::Duration(_) = arguments[0].data_type() {
        return Ok(cast(&cast(&arguments[0], &DataType::Duration(TimeUnit::Millisecond))?, &DataType::Int64)?);
    }
    date_part(arguments, |time| time.and_utc().timestamp_millis())
}

/// Converts times to another time zone. Only UTC is supported.
fn to_time_zone(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let zones = texts(&arguments[1])?;
    if let Some(zone) = zones.iter().flatten().find(|zone| !is_utc(zone)) {
        return Err(DataFusionError::Execution(format!(
            "NOT_SUPPORTED: the only supported time zone is UTC, got {zone}"
        )));
    }
    let times = datetimes(&arguments[0])?.into_iter().zip(&zones);
    with_utc(timestamp_array(times.map(|(time, zone)| Ok(zone.and(time).map(to_micros))))?)
}

fn is_utc(zone: &str) -> bool {
    ["utc", "z", "gmt", "etc/utc", "+00:00"].iter().any(|utc| zone.eq_ignore_ascii_case(utc))
}

fn date_part(arguments: &[ArrayRef], part: fn(NaiveDateTime) -> i64) -> Result<ArrayRef> {
    Ok(Arc::new(datetimes(&arguments[0])?.into_iter().map(|time| time.map(part)).collect::<Int64Array>()))
}

/// A part that differences of times have too.
fn time_part(
    arguments: &[ArrayRef],
    of_time: fn(NaiveDateTime) -> i64,
    of_length: fn(TimeDelta) -> i64,
) -> Result<ArrayRef> {
    if !matches!(arguments[0].data_type(), DataType::Duration(_)) {
        return date_part(arguments, of_time);
    }
    let micros = cast(&cast(&arguments[0], &DataType::Duration(TimeUnit::Microsecond))?, &DataType::Int64)?;
    let part = |micros| of_length(TimeDelta::microseconds(micros));
    Ok(Arc::new(micros.as_primitive::<Int64Type>().unary::<_, Int64Type>(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: i64) -> ArrayRef {
        Arc::new(TimestampMicrosecondArray::from(vec![micros]))
    }

    #[test]
    fn date_diff_must_fail_on_overflow() {
        let unit: ArrayRef = Arc::new(StringArray::from(vec!["day"]));
        let far = 8_000_000_000_000_000_000;
        let days = date_diff(&[Arc::clone(&unit), at(0), at(far)]).expect("days");
        assert_eq!(days.as_primitive::<Int64Type>().value(0), 92_592_592);
        let refused = date_diff(&[unit, at(-far), at(far)]).expect_err("too far").to_string();
        assert!(refused.contains("out of range"), "{refused}");
    }

    #[test]
    fn from_unixtime_must_refuse_seconds_out_of_range() {
        for seconds in [1e18, -1e18, f64::NAN, f64::INFINITY] {
            let seconds: ArrayRef = Arc::new(Float64Array::from(vec![seconds]));
            assert!(from_unixtime(&seconds).is_err());
        }
    }
}
