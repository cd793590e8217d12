//! Keeps a computed item of an `IN` list from being taken for a constant.
//!
//! DataFusion 55 evaluates a list for no rows, and takes it for constant if each item then gives a single value. `CASE`, and with it
//! `coalesce`, can do so although it uses columns, and the optimizer can put such an expression in the place of a column. This analyzer
//! rule makes each item with a column give a value for each row.

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::expressions::rewrite_expressions;

/// The analyzer rule. It must run after the coercion of types.
#[derive(Debug)]
pub(crate) struct VaryListItems;

impl AnalyzerRule for VaryListItems {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &|expr| matches!(expr, Expr::InList(it) if it.list.iter().any(is_computed)), &vary)
    }

    fn name(&self) -> &'static str {
        "vary_list_items"
    }
}

fn is_computed(item: &Expr) -> bool {
    item.any_column_refs() || item.contains_outer()
}

fn vary(mut expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InList(list) = &mut expr else { return Ok(Transformed::no(expr)) };
    let for_each_row = ScalarUDF::from(ForEachRow(Signature::any(1, Volatility::Immutable)));
    for item in list.list.iter_mut().filter(|item| is_computed(item)) {
        *item = for_each_row.call(vec![std::mem::take(item)]);
    }
    Ok(Transformed::yes(expr))
}

/// Returns its argument, but never as a single value.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ForEachRow(Signature);

impl ScalarUDFImpl for ForEachRow {
    fn name(&self) -> &'static str {
        "granary_for_each_row"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        args.args[0].to_array(args.number_rows).map(ColumnarValue::Array)
    }
}
