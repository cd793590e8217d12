//! Functions that give casts the semantics of Trino.
//!
//! * `CAST(x AS varchar)` is rewritten to the function `VARCHAR`, because Trino formats numbers, times and intervals
//!   differently.
//! * Other casts stay casts, but their value is wrapped in the function [`CASTABLE`]. It rounds floats that become
//!   integers, which DataFusion truncates, and refuses casts of numbers to times, which Trino does not allow.
//! * `WHOLE_ARRAY` marks a `TRY_CAST` that gives null for an array with a bad element, and not only for that element.
//! * `JOINABLE` formats the elements for `array_join` as a cast does.
//! * `NAMED_CAST` adds a cast to the name of its column.

use std::fmt::Write;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float32Type, Float64Type, TimeUnit, TimestampMicrosecondType};
use datafusion::common::ScalarValue;
use datafusion::common::utils::base_type;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::date_patterns::from_micros;
use super::intervals::interval_texts;
use super::udf::{function, is_text, texts};
use crate::type_names::type_name;

/// The function for `CAST(x AS varchar)`. The optional second argument is the length.
pub(crate) const VARCHAR: &str = "granary_varchar";
/// The function for the value of a cast. The second argument is the name of the target type.
pub const CASTABLE: &str = "granary_castable";
/// The function that returns its argument, and marks the `TRY_CAST` around it.
pub(crate) const WHOLE_ARRAY: &str = "granary_whole_array";
/// The function for the first argument of `array_join`.
pub(crate) const JOINABLE: &str = "granary_joinable";

fn unsupported_cast(from: &DataType, to: &str) -> DataFusionError {
    let message = format!("cannot cast {} to {to}", type_name(from));
    DataFusionError::External(Box::new(granary_types::Error::invalid(message)))
}

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Arc::new(ScalarUDF::from(Varchar::new())),
        Arc::new(ScalarUDF::from(Castable::new())),
        Arc::new(ScalarUDF::from(NamedCast::new())),
        function(WHOLE_ARRAY, &[1], |_, types| Ok(types[0].clone()), |arguments| Ok(Arc::clone(&arguments[0]))),
        function(JOINABLE, &[1], |_, types| Ok(joinable_type(&types[0])), |arguments| joinable(&arguments[0])),
    ]
}

fn joinable_type(kind: &DataType) -> DataType {
    match kind {
        DataType::List(element) if !element.data_type().is_nested() => DataType::new_list(DataType::Utf8, true),
        other => other.clone(),
    }
}

fn joinable(array: &ArrayRef) -> Result<ArrayRef> {
    match (array.as_list_opt::<i32>(), joinable_type(array.data_type())) {
        (Some(list), DataType::List(element)) if !list.value_type().is_nested() => {
            let texts = Arc::new(varchar(list.values())?);
            Ok(Arc::new(ListArray::try_new(element, list.offsets().clone(), texts, list.nulls().cloned())?))
        }
        _ => Ok(Arc::clone(array)),
    }
}

/// The implementation of [`VARCHAR`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct Varchar(Signature);

impl Varchar {
    fn new() -> Self {
        Self(Signature::variadic_any(Volatility::Immutable))
    }
}

impl ScalarUDFImpl for Varchar {
    fn name(&self) -> &str {
        VARCHAR
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        if arguments[0].is_nested()
            || matches!(arguments[0], DataType::Binary | DataType::LargeBinary | DataType::BinaryView)
        {
            return Err(unsupported_cast(&arguments[0], "varchar"));
        }
        Ok(DataType::Utf8)
    }

    /// Removes the cast of a text, so that DataFusion can still skip files by conditions on the column.
    fn simplify(&self, mut arguments: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        if arguments.len() == 1 && context.get_data_type(&arguments[0])? == DataType::Utf8 {
            return Ok(ExprSimplifyResult::Simplified(arguments.remove(0)));
        }
        Ok(ExprSimplifyResult::Original(arguments))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let length = match args.args.get(1) {
            Some(ColumnarValue::Scalar(ScalarValue::Int64(Some(length)))) => usize::try_from(*length).ok(),
            _ => None,
        };
        let shortened = |array: ArrayRef| -> Result<ArrayRef> {
            let is_text = is_text(array.data_type());
            let texts = varchar(&array)?;
            let Some(length) = length else { return Ok(Arc::new(texts)) };
            let cut = texts.iter().map(|text| text.map_or(Ok(None), |text| limited(text, length, is_text).map(Some)));
            Ok(Arc::new(cut.collect::<Result<StringArray>>()?))
        };
        match args.args.into_iter().next() {
            Some(ColumnarValue::Array(array)) => shortened(array).map(ColumnarValue::Array),
            Some(ColumnarValue::Scalar(value)) => {
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&shortened(value.to_array()?)?, 0)?))
            }
            None => Err(DataFusionError::Internal("a cast has a value".to_owned())),
        }
    }
}

/// Limits a value to the length of the type. Texts are truncated, other values must fit.
fn limited(text: &str, length: usize, is_text: bool) -> Result<&str> {
    match text.char_indices().nth(length) {
        None => Ok(text),
        Some((at, _)) if is_text => Ok(&text[..at]),
        Some(_) => Err(DataFusionError::Execution(format!(
            "INVALID_CAST_ARGUMENT: value {text} cannot be represented as varchar({length})"
        ))),
    }
}

/// Formats values as Trino does.
fn varchar(array: &ArrayRef) -> Result<StringArray> {
    if let Some(intervals) = interval_texts(array)? {
        return Ok(intervals);
    }
    match array.data_type() {
        DataType::Float64 => Ok(array
            .as_primitive::<Float64Type>()
            .iter()
            .map(|value| value.map(|value| scientific(format!("{value:e}"))))
            .collect()),
        DataType::Float32 => Ok(array
            .as_primitive::<Float32Type>()
            .iter()
            .map(|value| {
                value.map(|value| {
                    let shortest = format!("{value:e}");
                    // Trino's format has at most seven digits for this type.
                    let digits =
                        shortest.split('e').next().unwrap_or_default().bytes().filter(u8::is_ascii_digit).count();
                    scientific(if digits > 7 { format!("{value:.6e}") } else { shortest })
                })
            })
            .collect()),
        DataType::Timestamp(_, zone) => {
            let zone = if zone.is_some() { " UTC" } else { "" };
            let micros = cast(array, &DataType::Timestamp(TimeUnit::Microsecond, None))?;
            let text = |micros: i64| {
                let digits = if micros % 1_000 == 0 { "%.3f" } else { "%.6f" };
                from_micros(micros).map(|time| format!("{}{zone}", time.format(&format!("%Y-%m-%d %H:%M:%S{digits}"))))
            };
            Ok(micros.as_primitive::<TimestampMicrosecondType>().iter().map(|micros| micros.and_then(text)).collect())
        }
        _ => texts(array),
    }
}

/// Converts a number that Rust formatted with an exponent to Java's format `0.0###################E0`, which Trino
/// uses.
fn scientific(text: String) -> String {
    let Some((digits, exponent)) = text.split_once('e') else {
        return match text.as_str() {
            "inf" => "Infinity".to_owned(),
            "-inf" => "-Infinity".to_owned(),
            _ => text,
        };
    };
    let mut out = digits.to_owned();
    if out.contains('.') {
        out.truncate(out.trim_end_matches('0').len());
    } else {
        out.push('.');
    }
    if out.ends_with('.') {
        out.push('0');
    }
    write!(out, "E{exponent}").expect("writing to a string does not fail");
    out
}

/// The implementation of [`CASTABLE`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct Castable(Signature);

impl Castable {
    fn new() -> Self {
        Self(Signature::any(2, Volatility::Immutable))
    }
}

/// Whether a value must be rounded before the cast.
fn is_rounded(from: &DataType, to: &str) -> bool {
    let from = base_type(from);
    to == "integer" && (from.is_floating() || from.is_decimal())
}

/// The name of the target type in the second argument.
fn target(value: Option<&ScalarValue>) -> &str {
    match value {
        Some(ScalarValue::Utf8(Some(target)) | ScalarValue::Utf8View(Some(target))) => target,
        _ => "",
    }
}

impl ScalarUDFImpl for Castable {
    fn name(&self) -> &str {
        CASTABLE
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        Ok(arguments.first().map_or_else(String::new, |argument| argument.schema_name().to_string()))
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Err(DataFusionError::Internal("its type depends on its second argument".to_owned()))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<arrow::datatypes::FieldRef> {
        let from = args.arg_fields[0].data_type();
        let to = target(args.scalar_arguments.get(1).copied().flatten());
        let is_number = from.is_numeric() || *from == DataType::Boolean;
        if matches!(to, "date" | "time" | "timestamp") && is_number {
            return Err(unsupported_cast(from, to));
        }
        if to == "char" {
            return Err(unsupported_cast(from, "char: write rpad(CAST(x AS varchar), n, ' ')"));
        }
        if to == "array(varchar)"
            && (base_type(from).is_floating() || matches!(base_type(from), DataType::Timestamp(..)))
        {
            return Err(unsupported_cast(from, "array(varchar): write transform(array, x -> CAST(x AS varchar))"));
        }
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    /// Removes the function if the value needs no change, so that DataFusion can optimize the cast.
    fn simplify(&self, mut arguments: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let to = match &arguments[1] {
            Expr::Literal(value, _) => target(Some(value)).to_owned(),
            _ => String::new(),
        };
        if is_rounded(&context.get_data_type(&arguments[0])?, &to) {
            return Ok(ExprSimplifyResult::Original(arguments));
        }
        Ok(ExprSimplifyResult::Simplified(arguments.remove(0)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = match &args.args[1] {
            ColumnarValue::Scalar(value) => target(Some(value)).to_owned(),
            ColumnarValue::Array(_) => String::new(),
        };
        if !is_rounded(&args.args[0].data_type(), &to) {
            return Ok(args.args[0].clone());
        }
        match &args.args[0] {
            ColumnarValue::Array(array) => rounded(array).map(ColumnarValue::Array),
            ColumnarValue::Scalar(value) => {
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&rounded(&value.to_array()?)?, 0)?))
            }
        }
    }
}

/// A function that returns its first argument, a cast, and has the type of the cast in its column name. DataFusion's
/// names do not include casts, so that it would confuse `sum(x)` and `sum(CAST(x AS double))`.
pub(crate) const NAMED_CAST: &str = "granary_named_cast";

/// The implementation of [`NAMED_CAST`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct NamedCast(Signature);

impl NamedCast {
    fn new() -> Self {
        Self(Signature::any(2, Volatility::Immutable))
    }
}

impl ScalarUDFImpl for NamedCast {
    fn name(&self) -> &str {
        NAMED_CAST
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        match arguments {
            [value, Expr::Literal(kind, _)] => Ok(format!("CAST({} AS {})", value.schema_name(), target(Some(kind)))),
            _ => Ok(self.name().to_owned()),
        }
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn simplify(&self, mut arguments: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        Ok(ExprSimplifyResult::Simplified(arguments.remove(0)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(args.args[0].clone())
    }
}

/// Rounds to whole numbers, half away from zero.
fn rounded(array: &ArrayRef) -> Result<ArrayRef> {
    Ok(match array.data_type() {
        DataType::Float64 => Arc::new(array.as_primitive::<Float64Type>().unary::<_, Float64Type>(f64::round)),
        DataType::Float32 => Arc::new(array.as_primitive::<Float32Type>().unary::<_, Float32Type>(f32::round)),
        DataType::Decimal128(precision, _) => {
            cast(&cast(array, &DataType::Decimal128(*precision, 0))?, array.data_type())?
        }
        DataType::List(_) => {
            let (element, offsets, values, nulls) = array.as_list::<i32>().clone().into_parts();
            Arc::new(ListArray::try_new(element, offsets, rounded(&values)?, nulls)?)
        }
        _ => Arc::clone(array),
    })
}

#[cfg(test)]
mod tests {
    use arrow::array::{Float32Array, Float64Array};

    use super::*;

    #[test]
    fn numbers_must_be_formatted_as_in_java() {
        let doubles: ArrayRef =
            Arc::new(Float64Array::from(vec![0.0, -0.0, 1.0, 1.5, 123.456, 1e-5, f64::INFINITY, f64::NAN, 1e21]));
        let texts = varchar(&doubles).expect("texts");
        let texts: Vec<&str> = texts.iter().flatten().collect();
        assert_eq!(texts, ["0.0E0", "-0.0E0", "1.0E0", "1.5E0", "1.23456E2", "1.0E-5", "Infinity", "NaN", "1.0E21"]);
        let reals: ArrayRef = Arc::new(Float32Array::from(vec![0.1, 1.0 / 3.0]));
        let texts = varchar(&reals).expect("texts");
        assert_eq!(texts.iter().flatten().collect::<Vec<_>>(), ["1.0E-1", "3.333333E-1"]);
    }
}
