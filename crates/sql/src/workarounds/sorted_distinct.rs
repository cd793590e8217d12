//! Keeps the order of `array_agg(DISTINCT x ORDER BY x)` and of `string_agg` in that form.
//!
//! DataFusion 55 reverses an aggregate if its input is sorted the other way, for example for a second aggregate. With `DISTINCT`, it
//! does not reverse the result again. These aggregates sort their values themselves, so they need no sorted input at all.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Expr, LogicalPlan, Signature};
use datafusion::optimizer::AnalyzerRule;

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct KeepDistinctOrder;

impl AnalyzerRule for KeepDistinctOrder {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let wrap = |mut expr: Expr| {
            if let Expr::AggregateFunction(call) = &mut expr
                && call.params.distinct
                && !call.params.order_by.is_empty()
                && matches!(call.func.name(), "array_agg" | "string_agg")
            {
                call.func = Arc::new(AggregateUDF::from(SelfSorting(Arc::clone(&call.func))));
                return Ok(Transformed::yes(expr));
            }
            Ok(Transformed::no(expr))
        };
        let rewrite = |plan: LogicalPlan| match plan {
            LogicalPlan::Aggregate(_) => plan.map_expressions(|expr| expr.transform_up(wrap)),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "keep_distinct_order"
    }
}

/// An aggregate that takes its input in any order, and cannot be reversed.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SelfSorting(Arc<AggregateUDF>);

impl AggregateUDFImpl for SelfSorting {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args)
    }
}
