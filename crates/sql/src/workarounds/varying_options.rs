//! Lets the options of a function differ from row to row, as in `array_sort(list, direction)`.
//!
//! DataFusion 55 sorts all lists of a batch in the direction of the batch's first row. The other functions here are
//! planned, and then fail for every row, which would make the expression of a feature service null. So such a call is
//! evaluated row by row.

use std::sync::Arc;

use arrow::array::new_empty_array;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::expressions::rewrite_expressions;

#[derive(Debug)]
pub(crate) struct CallByRow;

impl AnalyzerRule for CallByRow {
    fn name(&self) -> &'static str {
        "call_by_row"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &has_varying_option, &|expr, _| {
            let Expr::ScalarFunction(ScalarFunction { func, args }) = expr else { return Ok(Transformed::no(expr)) };
            let (name, signature) =
                (format!("{}_by_row", func.name()), Signature::variadic_any(func.signature().volatility));
            Ok(Transformed::yes(ScalarUDF::from(ByRow { name, signature, function: func }).call(args)))
        })
    }
}

fn has_varying_option(expr: &Expr) -> bool {
    let Expr::ScalarFunction(call) = expr else { return false };
    let parses_time = |name: &str| name.starts_with("to_timestamp") || matches!(name, "to_date" | "to_unixtime");
    let value = match call.name() {
        "array_sort" | "digest" | "encode" | "decode" | "get_field" | "to_time" => 0,
        "date_trunc" | "date_bin" => 1,
        // With a column of texts, these functions take columns of formats.
        name if parses_time(name) && !name.ends_with("_by_row") && !call.args.first().is_some_and(varies) => 0,
        _ => return false,
    };
    call.args.iter().enumerate().any(|(index, argument)| index != value && varies(argument))
}

fn varies(expr: &Expr) -> bool {
    let is_variable =
        |part: &Expr| matches!(part, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::LambdaVariable(_));
    expr.is_volatile() || expr.exists(|part| Ok(is_variable(part))).unwrap_or(true)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ByRow {
    name: String,
    signature: Signature,
    function: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for ByRow {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.function.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.function.return_field_from_args(args)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result_of = |row| {
            let scalar = |argument: &ColumnarValue| match argument {
                ColumnarValue::Array(values) => ScalarValue::try_from_array(values, row).map(ColumnarValue::Scalar),
                ColumnarValue::Scalar(_) => Ok(argument.clone()),
            };
            let args = call.args.iter().map(scalar).collect::<Result<_>>()?;
            let result = self.function.invoke_with_args(ScalarFunctionArgs { args, number_rows: 1, ..call.clone() })?;
            ScalarValue::try_from_array(&result.into_array(1)?, 0)
        };
        let results = (0..call.number_rows).map(result_of).collect::<Result<Vec<_>>>()?;
        Ok(if results.is_empty() { new_empty_array(call.return_type()) } else { ScalarValue::iter_to_array(results)? }
            .into())
    }
}
