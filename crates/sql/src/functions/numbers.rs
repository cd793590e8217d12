//! Functions of numbers that DataFusion lacks or defines differently.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, ListArray, StringArray};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::error::Result;
use datafusion::logical_expr::ScalarUDF;

use super::udf::{doubles, for_text, function, integers, invalid_argument, strict_cast, texts, unsupported_types};

/// The sort key of `max_by` and `min_by`: null for NaN, so that they ignore NaN like `max` and `min`.
pub const COMPARABLE: &str = "granary_comparable";

/// Returns `result` if all arguments are numbers.
fn for_numbers(function: &str, types: &[DataType], result: DataType) -> Result<DataType> {
    let is_number = |kind: &DataType| kind.is_numeric() || kind.is_null();
    if types.iter().all(is_number) { Ok(result) } else { Err(unsupported_types(function, types)) }
}

/// Returns `result` if all arguments are integers.
fn for_integers(function: &str, types: &[DataType], result: DataType) -> Result<DataType> {
    let is_integer = |kind: &DataType| kind.is_integer() || kind.is_null();
    if types.iter().all(is_integer) { Ok(result) } else { Err(unsupported_types(function, types)) }
}

/// Applies `bitwise` to two integers. A function of one argument gets it twice.
fn integer_function(arguments: &[ArrayRef], bitwise: fn(i64, i64) -> i64) -> Result<ArrayRef> {
    let (left, right) = (integers(&arguments[0])?, integers(arguments.last().unwrap_or(&arguments[0]))?);
    let rows = left.iter().zip(&right).map(|(left, right)| Some(bitwise(left?, right?)));
    Ok(Arc::new(rows.collect::<Int64Array>()))
}

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    let int = |name: &str, types: &[DataType]| for_integers(name, types, DataType::Int64);
    vec![
        function("nan", &[0], |_, _| Ok(DataType::Float64), |_| Ok(Arc::new(Float64Array::from(vec![f64::NAN])))),
        function(
            "infinity",
            &[0],
            |_, _| Ok(DataType::Float64),
            |_| Ok(Arc::new(Float64Array::from(vec![f64::INFINITY]))),
        ),
        function(
            "e",
            &[0],
            |_, _| Ok(DataType::Float64),
            |_| Ok(Arc::new(Float64Array::from(vec![std::f64::consts::E]))),
        ),
        function("power", &[2], |name, types| for_numbers(name, types, DataType::Float64), power),
        function("pow", &[2], |name, types| for_numbers(name, types, DataType::Float64), power),
        // DataFusion's `sqrt` fails for negative numbers.
        function(
            "sqrt",
            &[1],
            |name, types| for_numbers(name, types, DataType::Float64),
            |a| Ok(Arc::new(doubles(&a[0])?.unary::<_, Float64Type>(f64::sqrt))),
        ),
        function("sign", &[1], |name, types| for_numbers(name, types, sign_type(&types[0])), sign),
        function("width_bucket", &[2, 4], |_, _| Ok(DataType::Int64), width_bucket),
        function("bitwise_and", &[2], int, |a| integer_function(a, |x, y| x & y)),
        function("bitwise_or", &[2], int, |a| integer_function(a, |x, y| x | y)),
        function("bitwise_xor", &[2], int, |a| integer_function(a, |x, y| x ^ y)),
        function("bitwise_not", &[1], int, |a| integer_function(a, |x, _| !x)),
        function("from_base", &[2], |name, types| for_text(name, types, DataType::Int64), from_base),
        is_nan(),
        function("is_finite", &[1], |_, _| Ok(DataType::Boolean), |a| test(&a[0], f64::is_finite)),
        function("is_infinite", &[1], |_, _| Ok(DataType::Boolean), |a| test(&a[0], f64::is_infinite)),
        function(COMPARABLE, &[1], |_, types| Ok(types[0].clone()), |a| without_nan(&a[0])),
        function("to_base", &[2], |name, types| for_integers(name, types, DataType::Utf8), to_base),
    ]
}

fn power(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (bases, exponents) = (doubles(&arguments[0])?, doubles(&arguments[1])?);
    let powers = bases.iter().zip(&exponents).map(|(base, exponent)| Some(base?.powf(exponent?)));
    Ok(Arc::new(powers.collect::<Float64Array>()))
}

fn sign_type(of: &DataType) -> DataType {
    if of.is_integer() { DataType::Int64 } else { DataType::Float64 }
}

fn sign(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    if arguments[0].data_type().is_integer() {
        return Ok(Arc::new(integers(&arguments[0])?.unary::<_, Int64Type>(i64::signum)));
    }
    let sign = |value: f64| if value == 0.0 || value.is_nan() { value } else { value.signum() };
    Ok(Arc::new(doubles(&arguments[0])?.unary::<_, Float64Type>(sign)))
}

/// The number of the bucket that a value is in. Buckets have equal width, or an array has their bounds.
fn width_bucket(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let values = doubles(&arguments[0])?;
    if let [_, bounds] = arguments {
        let bounds = strict_cast(bounds, &DataType::new_list(DataType::Float64, true))?;
        let bounds: &ListArray = bounds.as_list();
        let buckets = values.iter().enumerate().map(|(row, value)| {
            let bounds = bounds.is_valid(row).then(|| bounds.value(row))?;
            let below = bounds
                .as_primitive::<Float64Type>()
                .iter()
                .flatten()
                .filter(|bound| *bound <= value.unwrap_or(f64::NAN));
            value.map(|_| i64::try_from(below.count()).unwrap_or(i64::MAX))
        });
        return Ok(Arc::new(buckets.collect::<Int64Array>()));
    }
    let (from, until, counts) = (doubles(&arguments[1])?, doubles(&arguments[2])?, integers(&arguments[3])?);
    let buckets = values.iter().zip(from.iter().zip(&until)).zip(&counts).map(|row| match row {
        ((Some(value), (Some(from), Some(until))), Some(count)) => bucket(value, from, until, count).map(Some),
        _ => Ok(None),
    });
    Ok(Arc::new(buckets.collect::<Result<Int64Array>>()?))
}

#[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "the bucket is at most the count")]
fn bucket(value: f64, from: f64, until: f64, count: i64) -> Result<i64> {
    if count <= 0 {
        return Err(invalid_argument("bucketCount must be greater than 0"));
    }
    if value.is_nan() || !from.is_finite() || !until.is_finite() || from == until {
        return Err(invalid_argument("bounds must be finite and different, and the operand a number"));
    }
    let (low, high) = (from.min(until), from.max(until));
    let bucket = if value < low {
        0
    } else if value >= high {
        count + 1
    } else {
        (count as f64 * (value - low) / (high - low)) as i64 + 1
    };
    Ok(if from > until { count - bucket + 1 } else { bucket })
}

fn radix(value: i64) -> Result<u32> {
    let radix = u32::try_from(value).ok().filter(|radix| (2..=36).contains(radix));
    radix.ok_or_else(|| invalid_argument("Radix must be between 2 and 36"))
}

fn from_base(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (texts, bases) = (texts(&arguments[0])?, integers(&arguments[1])?);
    let numbers = texts.iter().zip(&bases).map(|row| match row {
        (Some(text), Some(base)) => {
            let number = i64::from_str_radix(text, radix(base)?);
            number.map(Some).map_err(|_| invalid_argument(format!("Not a valid base-{base} number: {text}")))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(numbers.collect::<Result<Int64Array>>()?))
}

fn to_base(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (numbers, bases) = (integers(&arguments[0])?, integers(&arguments[1])?);
    let texts = numbers.iter().zip(&bases).map(|row| match row {
        (Some(number), Some(base)) => Ok(Some(in_base(number, radix(base)?))),
        _ => Ok(None),
    });
    Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
}

fn in_base(number: i64, radix: u32) -> String {
    let mut rest = number.unsigned_abs();
    let mut digits = Vec::new();
    loop {
        let digit = u32::try_from(rest % u64::from(radix)).unwrap_or_default();
        digits.extend(char::from_digit(digit, radix));
        rest /= u64::from(radix);
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        digits.push('-');
    }
    digits.into_iter().rev().collect()
}

/// The function `is_nan`.
pub(crate) fn is_nan() -> Arc<ScalarUDF> {
    function("is_nan", &[1], |_, _| Ok(DataType::Boolean), |a| test(&a[0], f64::is_nan))
}

/// Replaces NaN by null. Arrays of other types than floats are not changed.
pub(super) fn without_nan(array: &ArrayRef) -> Result<ArrayRef> {
    if !array.data_type().is_floating() {
        return Ok(Arc::clone(array));
    }
    let is_nan = test(array, f64::is_nan)?;
    Ok(nullif(array, is_nan.as_boolean())?)
}

fn test(array: &ArrayRef, condition: fn(f64) -> bool) -> Result<ArrayRef> {
    let values = cast(array, &DataType::Float64)?;
    let values = values.as_primitive::<Float64Type>();
    Ok(Arc::new(values.iter().map(|value| value.map(condition)).collect::<BooleanArray>()))
}
