//! Makes `md5` return a plain text.
//!
//! In DataFusion 55 it returns string views, unlike all other functions of plain texts. A batch of views that a sort has
//! merged keeps the buffers of all its sources, so the merge needs several times the memory, and fails at the limit.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::functions::crypto::md5;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};

pub(super) fn register(state: &mut SessionState) -> Result<()> {
    state.register_udf(Arc::new(ScalarUDF::from(PlainText(md5()))))?;
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct PlainText(Arc<ScalarUDF>);

impl ScalarUDFImpl for PlainText {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.inner().invoke_with_args(args)?.cast_to(&DataType::Utf8, None)
    }
}
