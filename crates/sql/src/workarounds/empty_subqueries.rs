//! Lets a scalar subquery without a row be null.
//!
//! DataFusion 55 takes such a subquery for never null if its column is never null, such as a constant or a count. `IS NULL` is then
//! false, `coalesce` is left out, and a plain selection fails.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/24513>.

use arrow::compute::cast;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::conversion::prepare;
use crate::plans::expressions::rewrite_expressions;

const NULLABLE: &str = "granary_nullable";

/// The analyzer rule. It must run before the coercion of types, which derives again which columns can be null.
#[derive(Debug)]
pub(crate) struct NullableSubqueries;

impl AnalyzerRule for NullableSubqueries {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &is_taken_for_never_null, &wrap)
    }

    fn name(&self) -> &'static str {
        "nullable_subqueries"
    }
}

fn is_taken_for_never_null(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarSubquery(it) if it.subquery.schema().fields().first().is_some_and(|field| !field.is_nullable()))
}

fn wrap(subquery: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let kind = subquery.get_type(schema)?;
    let wrapped = prepare(NULLABLE, subquery, kind, |values, kind| Ok(cast(values, kind)?));
    Ok(Transformed::new(wrapped, true, TreeNodeRecursion::Jump))
}
