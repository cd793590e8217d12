//! Limits the nesting of the type that `arrow_cast` and `arrow_try_cast` take as a text, because Arrow parses that text by recursion.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::functions::core::{arrow_cast, arrow_try_cast};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

/// Parentheses are counted, and not levels, so that those in quoted names cannot hide a level.
const PARENTHESES_MAX: usize = 100;

/// The functions that replace DataFusion's.
pub(crate) fn functions() -> [Arc<ScalarUDF>; 2] {
    [arrow_cast(), arrow_try_cast()].map(|function| Arc::new(ScalarUDF::from(ToShallowType(function))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ToShallowType(Arc<ScalarUDF>);

impl ScalarUDFImpl for ToShallowType {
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
        let text = args.scalar_arguments.get(1).and_then(|argument| (*argument)?.try_as_str()?);
        if text.is_some_and(|text| text.matches('(').count() > PARENTHESES_MAX) {
            return plan_err!("the type of {} has at most {PARENTHESES_MAX} pairs of parentheses", self.name());
        }
        self.0.return_field_from_args(args)
    }

    fn simplify(&self, arguments: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        self.0.inner().simplify(arguments, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.inner().invoke_with_args(call)
    }
}
