//! Keeps a filter above an aggregate that has a total, which is a row that exists even without input.
//!
//! DataFusion 55 moves a condition without a column, such as a subquery, below every aggregate. If the condition is false, the
//! total of no rows is returned instead of no row.

use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Whether the rule that moves filters down must skip this plan.
pub(crate) fn filters_total_without_column(mut plan: &LogicalPlan) -> bool {
    let mut conditions = Vec::new();
    while let LogicalPlan::Filter(filter) = plan {
        conditions.push(&filter.predicate);
        plan = &filter.input;
    }
    matches!(plan, LogicalPlan::Aggregate(it) if matches!(it.group_expr.first(), None | Some(Expr::GroupingSet(_))))
        && !conditions.into_iter().flat_map(split_conjunction).all(Expr::any_column_refs)
}
