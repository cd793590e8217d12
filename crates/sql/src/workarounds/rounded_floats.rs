//! Keeps `round(x, n)` of a finite float finite.
//!
//! DataFusion 55 multiplies by 10 to the `n`, rounds, and divides again. If that product is beyond the type, the result is
//! infinite or NaN, although `x` has no digits to round. For a `real`, `round(1e30, 10)` is enough.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Float64Type};
use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::functions::math::round;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

pub(super) fn register(state: &mut SessionState) -> Result<()> {
    state.register_udf(Arc::new(ScalarUDF::from(FiniteRound(round())))).map(drop)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct FiniteRound(Arc<ScalarUDF>);

impl ScalarUDFImpl for FiniteRound {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.0.return_field_from_args(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (arguments, rows) = (args.args.clone(), args.number_rows);
        let rounded = self.0.inner().invoke_with_args(args)?;
        let (kind, [value, places]) = (rounded.data_type(), arguments.as_slice()) else { return Ok(rounded) };
        if !kind.is_floating() {
            return Ok(rounded);
        }
        let doubles =
            |column: &ColumnarValue| -> Result<ArrayRef> { Ok(cast(&column.to_array(rows)?, &DataType::Float64)?) };
        let results = doubles(&rounded)?;
        let results = results.as_primitive::<Float64Type>();
        if results.values().iter().all(|result| result.is_finite()) {
            return Ok(rounded);
        }
        let (values, places) = (doubles(value)?, doubles(places)?);
        let inputs = values.as_primitive::<Float64Type>().iter().zip(places.as_primitive::<Float64Type>());
        let repaired: Float64Array = results
            .iter()
            .zip(inputs)
            .map(|(result, (value, places))| Some(repair(result?, value?, places?)))
            .collect();
        Ok(ColumnarValue::Array(cast(&repaired, &kind)?))
    }
}

fn repair(result: f64, value: f64, places: f64) -> f64 {
    match result {
        _ if result.is_finite() => result,
        _ if places > 0.0 || !value.is_finite() => value,
        // The power of ten was too small for the type, and became zero.
        _ if result.is_nan() => 0.0,
        _ => result,
    }
}
