//! Keeps the name of a column that has `ANY (subquery)` or `ALL (subquery)`.
//!
//! DataFusion 55 rewrites these comparisons without restoring the name, and then does not find the column. So the column gets its own
//! name as an alias.

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct NameSetComparisons;

impl AnalyzerRule for NameSetComparisons {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let with_alias = |expr: Expr| {
            let can_have_alias = !matches!(expr, Expr::Alias(_) | Expr::GroupingSet(_));
            if !can_have_alias || !expr.exists(|part| Ok(matches!(part, Expr::SetComparison(_))))? {
                return Ok(Transformed::no(expr));
            }
            let name = expr.schema_name().to_string();
            Ok(Transformed::yes(expr.alias(name)))
        };
        let rewrite = |plan: LogicalPlan| match plan {
            LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => plan.map_expressions(with_alias),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "name_set_comparisons"
    }
}
