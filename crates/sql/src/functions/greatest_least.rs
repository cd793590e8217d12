//! `greatest` and `least` with Trino's rules for null and NaN.
//!
//! In Trino the result is null if an argument is null, while DataFusion ignores nulls. NaN is ignored, as in `max` and
//! `min`.

use std::sync::Arc;

use arrow::array::{Array, BooleanArray, Float64Array, Scalar};
use arrow::buffer::NullBuffer;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, is_not_null, nullif};
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};

use super::numbers::without_nan;

/// DataFusion's functions that are wrapped in [`NullIfAnyNull`].
pub(crate) const FUNCTIONS: [&str; 2] = ["greatest", "least"];

/// Calls another function, but returns null if an argument is null.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct NullIfAnyNull(pub(crate) Arc<ScalarUDF>);

impl ScalarUDFImpl for NullIfAnyNull {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(arguments)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let nulls =
            arrays.iter().fold(None, |nulls, array| NullBuffer::union(nulls.as_ref(), array.logical_nulls().as_ref()));
        let value =
            if args.return_type().is_floating() { self.ignoring_nan(args)? } else { self.0.invoke_with_args(args)? };
        let Some(nulls) = nulls else { return Ok(value) };
        let is_scalar = matches!(value, ColumnarValue::Scalar(_));
        let values = value.into_array(nulls.len())?;
        let values = nullif(&values, &BooleanArray::new(!nulls.inner(), None))?;
        if is_scalar {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?));
        }
        Ok(ColumnarValue::Array(values))
    }
}

impl NullIfAnyNull {
    /// Replaces NaN by null, because DataFusion's function ignores nulls. If all arguments are NaN, so is the result.
    fn ignoring_nan(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        for value in &mut args.args {
            *value = match value {
                ColumnarValue::Array(values) => ColumnarValue::Array(without_nan(values)?),
                ColumnarValue::Scalar(value) => {
                    let value = ScalarValue::try_from_array(&without_nan(&value.to_array()?)?, 0)?;
                    ColumnarValue::Scalar(value)
                }
            };
        }
        let (rows, kind) = (args.number_rows, args.return_type().clone());
        let value = self.0.invoke_with_args(args)?;
        let is_scalar = matches!(value, ColumnarValue::Scalar(_));
        let values = value.into_array(if is_scalar { 1 } else { rows })?;
        let nan = Scalar::new(cast(&Float64Array::from(vec![f64::NAN]), &kind)?);
        let values = zip(&is_not_null(&values)?, &values, &nan)?;
        if is_scalar {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?));
        }
        Ok(ColumnarValue::Array(values))
    }
}
