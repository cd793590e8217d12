//! Makes `IN`, `ANY`, `ALL`, `CASE x WHEN`, `nullif` and the searches in arrays compare NaN as `=` and `<` do in Trino.
//!
//! DataFusion, like DuckDB, takes NaN for equal to itself and greater than all numbers there. All NaNs are the highest value after
//! [`float_keys`](crate::workarounds::float_keys). So the NaNs of one side become the lowest value: on the side that
//! should be the greater.

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{InList, InSubquery, SetComparison};
use datafusion::logical_expr::{Case, Expr, ExprSchemable, LogicalPlan, Operator};
use datafusion::optimizer::AnalyzerRule;

use crate::functions::floats::{Nan, has_floats, normalizing_function};
use crate::plans::expressions::rewrite_expressions;
use crate::workarounds::float_keys::apply_to_floats_of;

/// The functions that look for their second argument.
const SEARCHES: [&str; 5] = ["granary_arrays_equal", "nullif", "contains", "array_position", "array_remove_all"];

/// The analyzer rule. It must run after the workarounds.
#[derive(Debug)]
pub(crate) struct NanMatchesNothing;

impl AnalyzerRule for NanMatchesNothing {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let compares = |expr: &Expr| match expr {
            Expr::ScalarFunction(call) => SEARCHES.contains(&call.name()),
            Expr::Case(case) => case.expr.is_some(),
            other => matches!(other, Expr::InList(_) | Expr::InSubquery(_) | Expr::SetComparison(_)),
        };
        rewrite_expressions(plan, &compares, &lower_one_side)
    }

    fn name(&self) -> &'static str {
        "nan_matches_nothing"
    }
}

fn lower_one_side(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let lowest = normalizing_function(Nan::Lowest);
    let side = match &mut expr {
        Expr::SetComparison(SetComparison { op: Operator::Lt | Operator::LtEq, subquery, .. }) => {
            apply_to_floats_of(subquery, &lowest)?;
            return Ok(Transformed::yes(expr));
        }
        Expr::SetComparison(SetComparison { expr: value, .. })
        | Expr::InSubquery(InSubquery { expr: value, .. })
        | Expr::InList(InList { expr: value, .. })
        | Expr::Case(Case { expr: Some(value), .. }) => Some(&mut **value),
        Expr::ScalarFunction(call) => call.args.get_mut(1),
        _ => None,
    };
    let Some(side) = side.filter(|side| side.get_type(schema).is_ok_and(|kind| has_floats(&kind))) else {
        return Ok(Transformed::no(expr));
    };
    *side = lowest.call(vec![std::mem::take(side)]);
    Ok(Transformed::yes(expr))
}
