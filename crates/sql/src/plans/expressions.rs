//! Changes single expressions of a plan, for analyzer rules.

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Applies `rewrite` from the outside in to each expression that `is_wanted` selects, with the columns that
/// the expression can use. `rewrite` must keep the type. The names of columns stay.
///
/// # Errors
/// Those of `rewrite`.
pub(crate) fn rewrite_expressions(
    plan: LogicalPlan,
    is_wanted: &dyn Fn(&Expr) -> bool,
    rewrite: &dyn Fn(Expr, &DFSchema) -> Result<Transformed<Expr>>,
) -> Result<LogicalPlan> {
    let rewrite_node = |node: LogicalPlan| {
        let search = node.apply_expressions(|expr| {
            Ok(if expr.exists(|part| Ok(is_wanted(part)))? {
                TreeNodeRecursion::Stop
            } else {
                TreeNodeRecursion::Continue
            })
        });
        if search? != TreeNodeRecursion::Stop {
            return Ok(Transformed::no(node));
        }
        let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
        let rewrite_part = |part| if is_wanted(&part) { rewrite(part, &schema) } else { Ok(Transformed::no(part)) };
        node.map_expressions(|expr| with_same_name(expr, &names, &|expr| expr.transform_down(rewrite_part)))
    };
    Ok(plan.transform_up_with_subqueries(rewrite_node)?.data)
}

/// Rewrites an expression of a plan, and gives it its former name. In grouping sets, each key keeps its name.
///
/// # Errors
/// Those of `rewrite`.
pub(crate) fn with_same_name(
    expr: Expr,
    names: &NamePreserver,
    rewrite: &dyn Fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<Expr>> {
    if matches!(expr, Expr::GroupingSet(_)) {
        return expr.map_children(|key| with_same_name(key, names, rewrite));
    }
    let name = names.save(&expr);
    let rewritten = rewrite(expr)?;
    Ok(if rewritten.transformed { rewritten.update_data(|expr| name.restore(expr)) } else { rewritten })
}
