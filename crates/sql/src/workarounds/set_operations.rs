//! Makes `EXCEPT ALL` and `INTERSECT ALL` count how often a row occurs.
//!
//! DataFusion 55 plans them as an anti join and a semi join, which keep all copies of a row or none. This analyzer rule
//! numbers the copies on both sides, and joins on that number too.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/12955>,
//! <https://github.com/apache/datafusion/issues/12956>.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{Expr, ExprFunctionExt, Join, LogicalPlan, LogicalPlanBuilder, ident};
use datafusion::optimizer::AnalyzerRule;

const LEFT_COPY: &str = "granary_left_copy";
const RIGHT_COPY: &str = "granary_right_copy";

/// The analyzer rule. It must run after the coercion of types, so that copies are equal in the types that are compared.
#[derive(Debug)]
pub(crate) struct CountCopies;

impl AnalyzerRule for CountCopies {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan| match plan {
            LogicalPlan::Join(join) if is_set_operation_with_all(&join) => join_copies(join).map(Transformed::yes),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "count_copies"
    }
}

/// No other join takes nulls for equal before the optimizer has run. Without `ALL`, the left side is distinct.
fn is_set_operation_with_all(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftAnti | JoinType::LeftSemi)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(*join.left, LogicalPlan::Distinct(_))
}

fn join_copies(join: Join) -> Result<LogicalPlan> {
    let Join { left, right, mut on, filter, join_type, join_constraint, null_equality, null_aware, schema } = join;
    let (left_keys, right_keys) = on.iter().cloned().unzip();
    let (left, right) = (numbered(left, left_keys, LEFT_COPY)?, numbered(right, right_keys, RIGHT_COPY)?);
    on.push((ident(LEFT_COPY), ident(RIGHT_COPY)));
    let join = Join::try_new(left, right, on, filter, join_type, join_constraint, null_equality, null_aware)?;
    LogicalPlanBuilder::from(LogicalPlan::Join(join)).project(schema.columns().into_iter().map(Expr::Column))?.build()
}

/// Adds a column that numbers the rows with equal keys.
fn numbered(side: Arc<LogicalPlan>, keys: Vec<Expr>, column: &str) -> Result<Arc<LogicalPlan>> {
    let number = row_number().partition_by(keys).build()?.alias(column);
    Ok(Arc::new(LogicalPlanBuilder::from(side).window([number])?.build()?))
}
