//! Repairs five kinds of casts.
//!
//! DataFusion 55 casts a text to an array by making it the only element, so the usual way to unnest JSON gives one row. It casts a
//! local time to a timestamp without a zone by going back to UTC, although casts to dates and times stay local. And it writes a
//! timestamp with a `T`, which sorts after the space of every other database's texts. It does not read
//! `2024-01-01 10:00`, `1e2` or a text with spaces around it, so `TRY_CAST` gives null. That is also its result for a valid time
//! that nanoseconds cannot hold.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListArray, StringArray, UInt64Array, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{CastOptions, cast_with_options, concat, take};
use arrow::datatypes::{DataType, TimeUnit, TimestampSecondType};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, exec_err, plan_err};
use datafusion::functions::datetime::expr_fn::to_local_time;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, LogicalPlan, TryCast};
use datafusion::optimizer::AnalyzerRule;

use crate::functions::casts::WHOLE_ARRAY;
use crate::functions::json_path;
use crate::plans::conversion::prepare;
use crate::plans::expressions::rewrite_expressions;
use crate::refusals::comparison_check::is_local_time;
use crate::type_names::type_name;

/// The analyzer rule. It must run before the coercion of types, which adds casts of its own.
#[derive(Debug)]
pub(crate) struct RepairCasts;

impl AnalyzerRule for RepairCasts {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &|expr| matches!(expr, Expr::Cast(_) | Expr::TryCast(_)), &repair)
    }

    fn name(&self) -> &'static str {
        "repair_casts"
    }
}

/// Converts the value of a cast, so that the cast itself has nothing left to get wrong.
fn repair(mut cast: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let safe = matches!(cast, Expr::TryCast(_));
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) = &mut cast else {
        return Ok(Transformed::no(cast));
    };
    let to = field.data_type().clone();
    let is_parsed = to.is_decimal() || matches!(to, DataType::Timestamp(..) | DataType::Date32);
    let is_affected = matches!(to, DataType::List(_)) || is_parsed || to.is_string();
    let from = if is_affected { value.get_type(schema).unwrap_or(DataType::Null) } else { DataType::Null };
    let is_whole = matches!(value.as_ref(), Expr::ScalarFunction(call) if call.name() == WHOLE_ARRAY);
    **value = match (&from, &to) {
        (_, DataType::List(_)) if is_whole && !from.is_primitive() => {
            prepare("granary_array_or_null", std::mem::take(value), to, array_or_null)
        }
        (_, DataType::List(_)) if from.is_string() && safe => {
            prepare("granary_try_from_json", std::mem::take(value), to, |json, to| from_json(json, to, true))
        }
        (_, DataType::List(_)) if from.is_string() => {
            prepare("granary_from_json", std::mem::take(value), to, |json, to| from_json(json, to, false))
        }
        (_, DataType::List(_)) if from.is_primitive() => {
            return plan_err!("cannot cast {} to an array: write ARRAY[x]", type_name(&from));
        }
        (_, DataType::Timestamp(TimeUnit::Nanosecond, _)) if safe && from.is_string() => {
            prepare("granary_near_text", std::mem::take(value), DataType::Utf8, |texts, kind| {
                if_near(&in_usual_form(texts, kind)?, kind)
            })
        }
        (DataType::Date32, DataType::Timestamp(TimeUnit::Nanosecond, _)) if safe => {
            prepare("granary_near_date", std::mem::take(value), from, if_near)
        }
        _ if is_parsed && from.is_string() => {
            prepare("granary_usual_form", std::mem::take(value), DataType::Utf8, in_usual_form)
        }
        (_, DataType::Timestamp(_, None)) if is_local_time(&from) => to_local_time(vec![std::mem::take(value)]),
        (DataType::Timestamp(_, None), _) if to.is_string() => {
            prepare("granary_time_text", std::mem::take(value), DataType::Utf8, with_space)
        }
        _ => return Ok(Transformed::no(cast)),
    };
    Ok(Transformed::yes(cast))
}

/// The texts without spaces around them, with the seconds of a time, and without the exponent of a number.
fn in_usual_form(texts: &ArrayRef, _: &DataType) -> Result<ArrayRef> {
    let changed = |text: &str| {
        let trimmed = text.trim();
        match trimmed.as_bytes() {
            [_, _, _, _, b'-', _, _, b'-', _, _, _, _, _, b':', _, _] => Some(format!("{trimmed}:00")),
            _ if trimmed.contains(['e', 'E'])
                && let Ok(number) = trimmed.parse::<f64>() =>
            {
                Some(number.to_string())
            }
            _ => (trimmed.len() < text.len()).then(|| trimmed.to_owned()),
        }
    };
    let plain = arrow::compute::cast(texts, &DataType::Utf8)?;
    if plain.as_string::<i32>().iter().flatten().all(|text| changed(text).is_none()) {
        return Ok(plain);
    }
    let usual = plain.as_string::<i32>().iter().map(|text| changed(text?).or_else(|| text.map(str::to_owned)));
    Ok(Arc::new(usual.collect::<StringArray>()))
}

/// The texts or dates as they are, unless one of them is a time that nanoseconds cannot hold.
fn if_near(values: &ArrayRef, _: &DataType) -> Result<ArrayRef> {
    let seconds = arrow::compute::cast(values, &DataType::Timestamp(TimeUnit::Second, None))?;
    if seconds.as_primitive::<TimestampSecondType>().iter().flatten().any(|it| it.checked_mul(1_000_000_000).is_none())
    {
        return exec_err!("a timestamp has nanoseconds, which reach from 1677 to 2262: cast to timestamp(6)");
    }
    Ok(Arc::clone(values))
}

fn with_space(times: &ArrayRef, _: &DataType) -> Result<ArrayRef> {
    let texts = arrow::compute::cast(times, &DataType::Utf8)?;
    let texts = texts.as_string::<i32>().iter().map(|text| Some(text?.replace('T', " ")));
    Ok(Arc::new(texts.collect::<StringArray>()))
}

/// Converts arrays, or texts of JSON, to the arrays `kind`. A row is null if one of its elements cannot be converted.
fn array_or_null(rows: &ArrayRef, kind: &DataType) -> Result<ArrayRef> {
    let converted = match rows.data_type().is_string() {
        true => from_json(rows, kind, false),
        false => {
            cast_with_options(rows, kind, &CastOptions { safe: false, ..CastOptions::default() }).map_err(Into::into)
        }
    };
    match (converted, rows.len()) {
        (Ok(converted), _) => Ok(converted),
        (Err(_), count @ ..=1) => Ok(new_null_array(kind, count)),
        (Err(_), count) => {
            // A slice of lists still has the elements of the other rows, and a cast converts them too.
            let part = |rows_in_part: Range<usize>| {
                take(rows, &rows_in_part.map(|row| row as u64).collect::<UInt64Array>(), None)
            };
            let (first, second) = (part(0..count / 2)?, part(count / 2..count)?);
            Ok(concat(&[&array_or_null(&first, kind)?, &array_or_null(&second, kind)?])?)
        }
    }
}

/// Converts texts to `kind`. The texts of arrays are JSON. With `safe`, a text that cannot be converted gives null.
fn from_json(texts: &ArrayRef, kind: &DataType, safe: bool) -> Result<ArrayRef> {
    let DataType::List(element) = kind else {
        return Ok(cast_with_options(texts, kind, &CastOptions { safe, ..CastOptions::default() })?);
    };
    let (mut lengths, mut is_valid, mut values) = (Vec::new(), Vec::new(), Vec::new());
    for text in arrow::compute::cast(texts, &DataType::Utf8)?.as_string::<i32>() {
        let text = text.filter(|text| text.trim() != "null");
        let elements = text.and_then(json_path::parse).and_then(json_path::elements);
        if let (Some(text), None, false) = (text, &elements, safe) {
            return exec_err!("only the text of a JSON array can be cast to an array, split other texts: '{text}'");
        }
        is_valid.push(elements.is_some());
        lengths.push(elements.as_ref().map_or(0, Vec::len));
        let text_of = if element.data_type().is_integer() { json_path::integer_text } else { json_path::unquoted };
        values.extend(elements.into_iter().flatten().map(text_of));
    }
    let values = from_json(&(Arc::new(StringArray::from(values)) as ArrayRef), element.data_type(), safe)?;
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, values, Some(is_valid.into()))?))
}
