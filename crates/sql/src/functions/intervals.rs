//! Intervals: their texts in Trino's format, and their multiplication and division by numbers, which DataFusion lacks.
//!
//! Arrow has several types of intervals. `Duration` is Trino's `interval day to second`, and `Interval(YearMonth)` its
//! `interval year to month`. `Interval(MonthDayNano)`, the type of DataFusion's literals, can have both parts.

use std::fmt::Write;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, Int64Array, PrimitiveArray, StringArray};
use arrow::compute::{cast, kernels::arity::try_binary};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
    IntervalYearMonthType, TimeUnit,
};
use arrow::error::ArrowError;

const NANOS_PER_DAY: i128 = 86_400 * 1_000_000_000;
/// The length of a month when a part of it is computed, as in PostgreSQL.
const DAYS_PER_MONTH: i128 = 30;

/// Whether this is a type of intervals.
pub fn is_interval(kind: &DataType) -> bool {
    matches!(kind, DataType::Duration(_) | DataType::Interval(_))
}

/// Formats a column of intervals as Trino does: `2 00:00:00.000`, `-0 12:30:00.000`, or `1-2` for a year and two
/// months. `None` if the column has another type.
///
/// # Errors
/// When Arrow cannot convert a value.
pub fn interval_texts(array: &ArrayRef) -> Result<Option<StringArray>, ArrowError> {
    if !is_interval(array.data_type()) {
        return Ok(None);
    }
    if let Some(months) = array.as_primitive_opt::<IntervalYearMonthType>() {
        return Ok(Some(months.iter().map(|months| months.map(|months| months_text(i64::from(months)))).collect()));
    }
    let parts = month_day_nanos(array)?;
    Ok(Some(parts.iter().map(|parts| parts.map(text)).collect()))
}

/// Converts intervals of any type. A duration is split into its days and the rest.
pub(crate) fn month_day_nanos(array: &ArrayRef) -> Result<PrimitiveArray<IntervalMonthDayNanoType>, ArrowError> {
    if let DataType::Duration(unit) = array.data_type() {
        let units = cast(array, &DataType::Int64)?;
        let (per_day, nanos) = (86_400 * per_second(*unit), 1_000_000_000 / per_second(*unit));
        let of = |value: i64| {
            let days = i32::try_from(value / per_day);
            let days = days.map_err(|_| ArrowError::ArithmeticOverflow(format!("{value} is too long an interval")))?;
            Ok::<_, ArrowError>(IntervalMonthDayNano::new(0, days, value % per_day * nanos))
        };
        return units.as_primitive::<Int64Type>().try_unary(of);
    }
    let parts = cast(array, &DataType::Interval(IntervalUnit::MonthDayNano))?;
    Ok(parts.as_primitive::<IntervalMonthDayNanoType>().clone())
}

fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

fn text(parts: IntervalMonthDayNano) -> String {
    let nanos = i128::from(parts.days) * NANOS_PER_DAY + i128::from(parts.nanoseconds);
    if parts.months == 0 {
        return nanos_text(nanos);
    }
    let months = months_text(i64::from(parts.months));
    if nanos == 0 { months } else { format!("{months} {}", nanos_text(nanos)) }
}

fn months_text(months: i64) -> String {
    let sign = if months < 0 { "-" } else { "" };
    format!("{sign}{}-{}", months.unsigned_abs() / 12, months.unsigned_abs() % 12)
}

fn nanos_text(nanos: i128) -> String {
    let millis = nanos / 1_000_000;
    let mut text = String::new();
    if millis < 0 {
        text.push('-');
    }
    let (seconds, millis) = (millis.unsigned_abs() / 1_000, millis.unsigned_abs() % 1_000);
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    let written = write!(text, "{days} {hours:02}:{minutes:02}:{:02}.{millis:03}", seconds % 60);
    written.expect("writing to a string does not fail");
    text
}

/// Whether an interval is multiplied or divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Scale {
    Multiply,
    Divide,
}

/// Multiplies or divides intervals by numbers, which must be `Int64` or `Float64`. Fractions of the unit are cut off.
///
/// # Errors
/// Division by zero, and results that are too long.
pub(crate) fn scaled(intervals: &ArrayRef, by: &ArrayRef, scale: Scale) -> Result<ArrayRef, ArrowError> {
    if by.data_type() == &DataType::Float64 {
        let by = by.as_primitive::<Float64Type>();
        return each(intervals, by, |value, by| real(value, by, scale));
    }
    each(intervals, by.as_primitive::<Int64Type>(), |value, by| whole(value, by, scale))
}

/// Applies `one` to each part of the intervals, from months to nanoseconds. The fraction that is left of one part is
/// added to the next.
fn each<N: ArrowPrimitiveType>(
    intervals: &ArrayRef,
    by: &PrimitiveArray<N>,
    one: impl Fn(i128, N::Native) -> Result<(i128, Remainder), ArrowError>,
) -> Result<ArrayRef, ArrowError> {
    let too_long = |_| ArrowError::ArithmeticOverflow("the interval is too long".to_owned());
    match intervals.data_type() {
        DataType::Duration(_) => {
            let values = cast(intervals, &DataType::Int64)?;
            let values = values.as_primitive::<Int64Type>();
            let scaled: Int64Array =
                try_binary(values, by, |value, by| i64::try_from(one(i128::from(value), by)?.0).map_err(too_long))?;
            cast(&(Arc::new(scaled) as ArrayRef), intervals.data_type())
        }
        DataType::Interval(IntervalUnit::YearMonth) => {
            let values = intervals.as_primitive::<IntervalYearMonthType>();
            let scaled: Int32Array =
                try_binary(values, by, |value, by| i32::try_from(one(i128::from(value), by)?.0).map_err(too_long))?;
            Ok(Arc::new(scaled.reinterpret_cast::<IntervalYearMonthType>()))
        }
        _ => {
            let values = month_day_nanos(intervals)?;
            let scaled: PrimitiveArray<IntervalMonthDayNanoType> = try_binary(&values, by, |value, by| {
                let (months, rest) = one(i128::from(value.months), by)?;
                let (days, more) = one(i128::from(value.days), by)?;
                let (nanos, _) = one(i128::from(value.nanoseconds), by)?;
                let nanos = nanos + rest.of(DAYS_PER_MONTH * NANOS_PER_DAY) + more.of(NANOS_PER_DAY);
                let (days, nanos) = (days + nanos / NANOS_PER_DAY, nanos % NANOS_PER_DAY);
                Ok::<_, ArrowError>(IntervalMonthDayNano::new(
                    i32::try_from(months).map_err(too_long)?,
                    i32::try_from(days).map_err(too_long)?,
                    i64::try_from(nanos).map_err(too_long)?,
                ))
            })?;
            Ok(Arc::new(scaled))
        }
    }
}

/// The fraction that is left after a division or a multiplication with a fraction.
enum Remainder {
    /// Numerator and denominator.
    Whole(i128, i128),
    Real(f64),
}

impl Remainder {
    /// This fraction of `units`.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        reason = "less than a month of nanoseconds"
    )]
    fn of(&self, units: i128) -> i128 {
        match self {
            Self::Whole(numerator, denominator) => numerator * units / denominator,
            Self::Real(part) => (part * units as f64).round() as i128,
        }
    }
}

fn whole(value: i128, by: i64, scale: Scale) -> Result<(i128, Remainder), ArrowError> {
    let by = i128::from(by);
    match scale {
        Scale::Multiply => Ok((value * by, Remainder::Whole(0, 1))),
        Scale::Divide if by == 0 => Err(ArrowError::DivideByZero),
        Scale::Divide => Ok((value / by, Remainder::Whole(value % by, by))),
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "the user multiplies with doubles")]
fn real(value: i128, by: f64, scale: Scale) -> Result<(i128, Remainder), ArrowError> {
    let scaled = match scale {
        Scale::Multiply => value as f64 * by,
        Scale::Divide if by == 0.0 => return Err(ArrowError::DivideByZero),
        Scale::Divide => value as f64 / by,
    };
    if !scaled.is_finite() || scaled.abs() > 1e30 {
        return Err(ArrowError::ArithmeticOverflow(format!("the interval is too long: factor={by}")));
    }
    Ok((scaled.trunc() as i128, Remainder::Real(scaled.fract())))
}

#[cfg(test)]
mod tests {
    use arrow::array::{DurationMicrosecondArray, Float64Array, IntervalMonthDayNanoArray, IntervalYearMonthArray};

    use super::*;

    fn one_text(array: &ArrayRef) -> String {
        interval_texts(array).expect("texts").expect("intervals").value(0).to_owned()
    }

    fn seconds(seconds: i64) -> ArrayRef {
        Arc::new(DurationMicrosecondArray::from(vec![seconds * 1_000_000]))
    }

    fn months(months: i32) -> ArrayRef {
        Arc::new(IntervalYearMonthArray::from(vec![months]))
    }

    fn parts(months: i32, days: i32, nanos: i64) -> ArrayRef {
        Arc::new(IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(months, days, nanos)]))
    }

    fn times(interval: &ArrayRef, by: f64, scale: Scale) -> Result<String, ArrowError> {
        let by: ArrayRef = Arc::new(Float64Array::from(vec![by]));
        Ok(one_text(&scaled(interval, &by, scale)?))
    }

    fn by_whole(interval: &ArrayRef, by: i64, scale: Scale) -> Result<String, ArrowError> {
        let by: ArrayRef = Arc::new(Int64Array::from(vec![by]));
        Ok(one_text(&scaled(interval, &by, scale)?))
    }

    #[test]
    fn texts_must_have_trinos_format() {
        assert_eq!(one_text(&seconds(172_800)), "2 00:00:00.000");
        assert_eq!(one_text(&seconds(-45_000)), "-0 12:30:00.000");
        assert_eq!(one_text(&months(14)), "1-2");
        assert_eq!(one_text(&months(-14)), "-1-2");
        assert_eq!(one_text(&parts(0, 1, 1_500_000_000)), "1 00:00:01.500");
        assert_eq!(one_text(&parts(13, 1, 0)), "1-1 1 00:00:00.000");
    }

    #[test]
    fn fractions_must_be_added_to_smaller_parts() {
        assert_eq!(by_whole(&seconds(86_400), 2, Scale::Divide).expect("half"), "0 12:00:00.000");
        assert_eq!(times(&seconds(1), 1.5, Scale::Multiply).expect("more"), "0 00:00:01.500");
        assert_eq!(times(&months(12), 2.5, Scale::Multiply).expect("more"), "2-6");
        assert_eq!(by_whole(&parts(1, 0, 0), 2, Scale::Divide).expect("half"), "15 00:00:00.000");
        assert_eq!(by_whole(&parts(0, 1, 0), 2, Scale::Divide).expect("half"), "0 12:00:00.000");
        assert_eq!(times(&parts(0, 1, 0), 0.5, Scale::Multiply).expect("half"), "0 12:00:00.000");
        assert_eq!(by_whole(&parts(2, 3, 4_000_000), -3, Scale::Multiply).expect("more"), "-0-6 -9 00:00:00.012");
    }

    #[test]
    fn results_that_are_no_interval_must_be_errors() {
        for interval in [seconds(1), months(1), parts(1, 1, 1)] {
            assert!(by_whole(&interval, 0, Scale::Divide).is_err());
            assert!(times(&interval, 0.0, Scale::Divide).is_err());
            assert!(times(&interval, f64::NAN, Scale::Multiply).is_err());
            assert!(times(&interval, 1e300, Scale::Multiply).is_err());
            assert!(
                by_whole(&interval, i64::MAX, Scale::Multiply).is_err()
                    || interval.data_type() == seconds(1).data_type()
            );
        }
        assert!(by_whole(&seconds(2), i64::MAX, Scale::Multiply).is_err());
    }
}
