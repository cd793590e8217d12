//! `sequence(start, stop[, step])` of integers, dates and timestamps.
//!
//! DataFusion's `generate_series` differs from it. Without a step it does not descend, and it adds months to the previous
//! element, so a series from January 31 stays on the 29th.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, ListArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int64Type, IntervalMonthDayNano};
use chrono::Months;
use datafusion::error::Result;
use datafusion::logical_expr::ScalarUDF;

use super::date_patterns::{from_micros, to_micros};
use super::dates::zoned;
use super::intervals::{is_interval, month_day_nanos};
use super::udf::{function, integers, invalid_argument, strict_cast, unsupported_types};

/// The most elements of all sequences of a batch of rows.
const ELEMENTS_MAX: usize = 10_000_000;
const DAY_MICROS: i64 = 86_400_000_000;

/// The distance of two elements.
#[derive(Clone, Copy)]
struct Step {
    months: i64,
    /// Integers, or microseconds.
    units: i64,
}

pub(super) fn sequence() -> Arc<ScalarUDF> {
    function("sequence", &[2, 3], |name, types| Ok(DataType::new_list(element_type(name, types)?, true)), run)
}

fn element_type(function: &str, types: &[DataType]) -> Result<DataType> {
    let all = |types: &[DataType], test: fn(&DataType) -> bool| types.iter().all(|kind| kind.is_null() || test(kind));
    let (ends, step) = types.split_at(2);
    if all(types, DataType::is_integer) {
        return Ok(DataType::Int64);
    }
    if !all(ends, |kind| matches!(kind, DataType::Date32 | DataType::Timestamp(..))) || !all(step, is_interval) {
        return Err(unsupported_types(function, types));
    }
    match ends.iter().find(|kind| matches!(kind, DataType::Timestamp(..))) {
        None => Ok(DataType::Date32),
        Some(_) if step.is_empty() => Err(unsupported_types(function, types)),
        Some(time) => Ok(zoned(time)),
    }
}

fn run(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let kind = element_type("sequence", &arguments.iter().map(|it| it.data_type().clone()).collect::<Vec<_>>())?;
    // Times are computed as microseconds.
    let (computed, unit) = if kind.is_integer() { (kind.clone(), 1) } else { (zoned(&kind), DAY_MICROS) };
    let numbers = |array| strict_cast(&strict_cast(array, &computed)?, &DataType::Int64);
    let (starts, stops) = (numbers(&arguments[0])?, numbers(&arguments[1])?);
    let steps = arguments.get(2).map(|steps| steps_of(steps, &kind)).transpose()?;
    let (mut elements, mut lengths, mut valid) = (Vec::new(), Vec::new(), Vec::new());
    for (row, ends) in starts.as_primitive::<Int64Type>().iter().zip(stops.as_primitive::<Int64Type>()).enumerate() {
        let default = Step { months: 0, units: if ends.0 > ends.1 { -unit } else { unit } };
        let (step, before) = (steps.as_ref().map_or(Some(default), |steps| steps[row]), elements.len());
        if let ((Some(start), Some(stop)), Some(step)) = (ends, step) {
            add_elements(start, stop, step, &mut elements)?;
        }
        lengths.push(elements.len() - before);
        valid.push(elements.len() > before);
    }
    let elements = cast(&cast(&Int64Array::from(elements), &computed)?, &kind)?;
    let (field, offsets) = (Arc::new(Field::new_list_field(kind, true)), OffsetBuffer::from_lengths(lengths));
    Ok(Arc::new(ListArray::try_new(field, offsets, elements, Some(NullBuffer::from(valid)))?))
}

fn steps_of(steps: &ArrayRef, elements: &DataType) -> Result<Vec<Option<Step>>> {
    if !is_interval(steps.data_type()) {
        return Ok(integers(steps)?.iter().map(|units| Some(Step { months: 0, units: units? })).collect());
    }
    let step = |parts: IntervalMonthDayNano| {
        let units = i64::from(parts.days).saturating_mul(DAY_MICROS).saturating_add(parts.nanoseconds / 1_000);
        if *elements == DataType::Date32 && units % DAY_MICROS != 0 {
            return Err(invalid_argument("the step of a sequence of dates must be whole days or months"));
        }
        Ok(Step { months: parts.months.into(), units })
    };
    month_day_nanos(steps)?.iter().map(|parts| parts.map(step).transpose()).collect()
}

fn add_elements(start: i64, stop: i64, step: Step, elements: &mut Vec<i64>) -> Result<()> {
    let direction = (step.months.signum() + step.units.signum()).signum();
    if direction == 0 || (start != stop && (stop > start) != (direction > 0)) {
        return Err(invalid_argument("the step of a sequence must lead from its start to its stop"));
    }
    let is_within = |element: &i64| if direction > 0 { *element <= stop } else { *element >= stop };
    let all = (0..).map_while(|index| step.nth(start, index).filter(is_within));
    elements.extend(all.take(ELEMENTS_MAX + 1 - elements.len()));
    if elements.len() > ELEMENTS_MAX {
        return Err(invalid_argument(format!("the sequences have more than {ELEMENTS_MAX} elements")));
    }
    Ok(())
}

impl Step {
    /// `None` beyond the range of the type.
    fn nth(self, start: i64, index: i64) -> Option<i64> {
        let months = Months::new(u32::try_from(self.months.checked_mul(index)?.unsigned_abs()).ok()?);
        let moved = match self.months {
            0 => start,
            1.. => to_micros(from_micros(start)?.checked_add_months(months)?),
            _ => to_micros(from_micros(start)?.checked_sub_months(months)?),
        };
        i64::try_from(i128::from(moved) + i128::from(self.units) * i128::from(index)).ok()
    }
}
