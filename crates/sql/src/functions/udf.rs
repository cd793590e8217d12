//! A helper to define scalar functions for DataFusion, and conversions of their arguments.
//!
//! DataFusion's `ScalarUDFImpl` needs many lines for each function. Here a function is a name, the numbers of arguments
//! that it takes, and two plain functions.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, Int64Array, StringArray};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::ScalarValue;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};

/// Returns the type of the result for the types of the arguments, or an error. The first argument is the function's
/// name, for the error message.
type ReturnType = fn(&str, &[DataType]) -> Result<DataType>;
/// Computes the result for arguments that have the same number of rows.
type Run = fn(&[ArrayRef]) -> Result<ArrayRef>;

/// A function that computes each row independently.
struct RowFunction {
    name: &'static str,
    signature: Signature,
    return_type: ReturnType,
    run: Run,
}

/// Defines a function with one of these numbers of arguments.
pub(crate) fn function(
    name: &'static str,
    argument_counts: &[usize],
    return_type: ReturnType,
    run: Run,
) -> Arc<ScalarUDF> {
    let counts = argument_counts.iter().map(|count| match count {
        0 => TypeSignature::Nullary,
        count => TypeSignature::Any(*count),
    });
    let signature = Signature::one_of(counts.collect(), Volatility::Immutable);
    Arc::new(ScalarUDF::from(RowFunction { name, signature, return_type, run }))
}

impl fmt::Debug for RowFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for RowFunction {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for RowFunction {}

impl Hash for RowFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for RowFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        (self.return_type)(self.name, arguments)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_scalar = args.args.iter().all(|argument| matches!(argument, ColumnarValue::Scalar(_)));
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let array = (self.run)(&arrays)?;
        if is_scalar {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?))
        } else {
            Ok(ColumnarValue::Array(array))
        }
    }
}

/// An error about the value of an argument, in Trino's format.
pub(super) fn invalid_argument(message: impl fmt::Display) -> DataFusionError {
    DataFusionError::Execution(format!("INVALID_FUNCTION_ARGUMENT: {message}"))
}

/// An error about the types of the arguments.
pub(super) fn unsupported_types(function: &str, types: &[DataType]) -> DataFusionError {
    let types: Vec<String> = types.iter().map(crate::type_names::type_name).collect();
    let message = format!("function {function} does not take ({})", types.join(", "));
    DataFusionError::External(Box::new(granary_types::Error::invalid(message)))
}

pub(super) fn is_text(kind: &DataType) -> bool {
    matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Returns `result` if the first argument is a text.
pub(super) fn for_text(function: &str, types: &[DataType], result: DataType) -> Result<DataType> {
    match types.first() {
        Some(first) if !is_text(first) && !first.is_null() => Err(unsupported_types(function, types)),
        _ => Ok(result),
    }
}

/// Casts an array. A value that cannot be converted is an error, not null.
pub(super) fn strict_cast(array: &ArrayRef, kind: &DataType) -> Result<ArrayRef> {
    Ok(cast_with_options(array, kind, &CastOptions { safe: false, ..CastOptions::default() })?)
}

pub(super) fn texts(array: &ArrayRef) -> Result<StringArray> {
    Ok(cast(array, &DataType::Utf8)?.as_string::<i32>().clone())
}

/// Converts an array to integers. A value that cannot be converted is an error.
pub(super) fn integers(array: &ArrayRef) -> Result<Int64Array> {
    Ok(strict_cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

/// Converts an array to integers. A value that cannot be converted becomes null.
pub(super) fn integers_or_null(array: &ArrayRef) -> Result<Int64Array> {
    Ok(cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

/// Converts an array to doubles. A value that cannot be converted is an error.
pub(super) fn doubles(array: &ArrayRef) -> Result<Float64Array> {
    Ok(strict_cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().clone())
}
