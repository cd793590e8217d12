//! The normal form of floats, which has a single zero and a single NaN.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, make_array};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// Where all NaNs are in Arrow's order of floats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Nan {
    /// Above all numbers, which is the normal form.
    Highest,
    /// Below all numbers. Such a NaN is not equal to a NaN in the normal form.
    Lowest,
}

/// The function that normalizes floats.
pub(crate) fn normalizing_function(nan: Nan) -> ScalarUDF {
    ScalarUDF::from(NormalizeFloat(Signature::any(1, Volatility::Immutable), nan))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct NormalizeFloat(Signature, Nan);

impl ScalarUDFImpl for NormalizeFloat {
    fn name(&self) -> &str {
        match self.1 {
            Nan::Highest => "granary_normalize_float",
            Nan::Lowest => "granary_lowest_nan",
        }
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match &args.args[0] {
            ColumnarValue::Array(values) => Ok(ColumnarValue::Array(normalize_floats(values, self.1)?)),
            ColumnarValue::Scalar(value) => {
                ScalarValue::try_from_array(&normalize_floats(&value.to_array()?, self.1)?, 0)
                    .map(ColumnarValue::Scalar)
            }
        }
    }
}

/// Replaces -0.0 by 0.0, and each NaN by the same one. The sum of -0.0 and 0.0 is 0.0.
///
/// # Errors
/// None for valid arrays.
pub(crate) fn normalize_floats(values: &ArrayRef, nan: Nan) -> Result<ArrayRef> {
    let sign = if nan == Nan::Highest { 1.0_f32 } else { -1.0 };
    Ok(match values.data_type() {
        DataType::Float64 => {
            let one = |value: f64| if value.is_nan() { f64::NAN.copysign(sign.into()) } else { value + 0.0 };
            Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(one))
        }
        DataType::Float32 => {
            let one = |value: f32| if value.is_nan() { f32::NAN.copysign(sign) } else { value + 0.0 };
            Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(one))
        }
        kind if has_floats(kind) => {
            let data = values.to_data();
            let children =
                data.child_data().iter().map(|child| Ok(normalize_floats(&make_array(child.clone()), nan)?.to_data()));
            let children = children.collect::<Result<_>>()?;
            make_array(data.into_builder().child_data(children).build()?)
        }
        _ => Arc::clone(values),
    })
}

/// Whether a type is that of floats, or has floats inside.
pub(crate) fn has_floats(kind: &DataType) -> bool {
    match kind {
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => has_floats(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_floats(field.data_type())),
        other => matches!(other, DataType::Float32 | DataType::Float64),
    }
}
