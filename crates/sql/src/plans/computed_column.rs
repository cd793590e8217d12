//! Columns that are computed from another column of the same table.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarUDF, Volatility, create_udf};

/// An expression that computes the column `name`, of type `to`, by applying `run` to `column`, of type `from`.
pub fn derive(
    name: &str,
    column: Expr,
    from: DataType,
    to: DataType,
    run: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> Expr {
    function(name, (from, to), Volatility::Immutable, run).call(vec![column])
}

/// The function of [`derive()`]. Its calls are equal only if they use the same instance.
pub fn function(
    name: &str,
    (from, to): (DataType, DataType),
    volatility: Volatility,
    run: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> ScalarUDF {
    let run = move |arguments: &[ColumnarValue]| match &arguments[0] {
        ColumnarValue::Array(column) => run(column).map(ColumnarValue::Array),
        ColumnarValue::Scalar(value) => {
            ScalarValue::try_from_array(&run(&value.to_array()?)?, 0).map(ColumnarValue::Scalar)
        }
    };
    create_udf(&format!("{name}_of"), vec![from], to, volatility, Arc::new(run))
}
