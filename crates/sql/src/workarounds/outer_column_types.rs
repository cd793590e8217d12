//! Gives the columns of a `UNION` their final types where a correlated subquery uses them.
//!
//! DataFusion 55 plans a union with the types of its first side, and widens them later. References from a subquery keep the
//! narrow type, so the values that they are compared with are converted to the wrong type.

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;

/// The analyzer rule. It must run just before the coercion of types.
#[derive(Debug)]
pub(crate) struct WidenOuterColumns;

impl AnalyzerRule for WidenOuterColumns {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let (mut has_union, mut is_correlated) = (false, false);
        plan.apply_with_subqueries(|node| {
            has_union |= matches!(node, LogicalPlan::Union(_));
            is_correlated |= matches!(node, LogicalPlan::Subquery(subquery) if !subquery.outer_ref_columns.is_empty());
            Ok(TreeNodeRecursion::Continue)
        })?;
        if has_union && is_correlated { Ok(plan.transform_up_with_subqueries(widen)?.data) } else { Ok(plan) }
    }

    fn name(&self) -> &'static str {
        "widen_outer_columns"
    }
}

fn widen(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let outer = merge_schema(&node.inputs());
    let node = match node {
        LogicalPlan::Union(union) => return TypeCoercionRewriter::coerce_union(union).map(Transformed::yes),
        LogicalPlan::Join(mut join) => {
            join.right = retype(LogicalPlan::clone(&join.right), join.left.schema())?.data.into();
            LogicalPlan::Join(join)
        }
        other => other,
    };
    node.map_subqueries(|subquery| retype(subquery, &outer))?.data.recompute_schema().map(Transformed::yes)
}

/// Gives the references to the columns of `outer` the types that these columns have now.
fn retype(plan: LogicalPlan, outer: &DFSchema) -> Result<Transformed<LogicalPlan>> {
    let retype_part = |part: Expr| match &part {
        Expr::OuterReferenceColumn(field, column)
            if let Ok((_, now)) = outer.qualified_field_from_column(column)
                && now.data_type() != field.data_type() =>
        {
            Ok(Transformed::yes(Expr::OuterReferenceColumn(now.clone(), column.clone())))
        }
        _ => Ok(Transformed::no(part)),
    };
    plan.transform_up(|node| node.map_expressions(|expr| expr.transform_up(retype_part)))
}
