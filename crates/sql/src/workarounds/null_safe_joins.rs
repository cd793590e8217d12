//! Keeps the keys of `IS NOT DISTINCT FROM` apart from the keys of `=`.
//!
//! In DataFusion 55 a join has one rule for the nulls of all its keys. The optimizer adds keys of `=` to a join whose nulls
//! match, and gives all joins of a tree of inner joins the rule of the topmost join. Both steps are skipped for such joins.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{JoinType, NullEquality};
use datafusion::logical_expr::LogicalPlan;

pub(crate) fn is_null_safe_join(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull)
}

/// Also looks into subqueries, because the rule that orders joins goes through the whole plan by itself.
pub(crate) fn has_null_safe_inner_join(plan: &LogicalPlan) -> bool {
    let visit = |node: &LogicalPlan| match node {
        LogicalPlan::Join(join) if join.join_type == JoinType::Inner && is_null_safe_join(node) => {
            Ok(TreeNodeRecursion::Stop)
        }
        _ => Ok(TreeNodeRecursion::Continue),
    };
    !matches!(plan.apply_with_subqueries(visit), Ok(TreeNodeRecursion::Continue))
}
