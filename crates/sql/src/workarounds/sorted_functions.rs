//! Accepts `ORDER BY abs(a - b)` and `ORDER BY ln(x)`.
//!
//! DataFusion 55 asks these functions whether they keep the order of their argument. They return an error if the range of
//! the argument is not known. The sort then counts as unsorted, and the check of the plan fails. So they are replaced by
//! functions that promise no order.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

const FUNCTIONS: [&str; 9] = ["abs", "acos", "acosh", "asin", "atanh", "cosh", "ln", "log10", "log2"];

pub(super) fn register(state: &mut SessionState) -> Result<()> {
    for name in FUNCTIONS {
        state.register_udf(Arc::new(ScalarUDF::from(Unordered(state.udf(name)?))))?;
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Unordered(Arc<ScalarUDF>);

impl ScalarUDFImpl for Unordered {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.0.return_field_from_args(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.invoke_with_args(args)
    }
}
