//! Keeps the type of a sum of decimals that stands beside a `DISTINCT` aggregate.
//!
//! DataFusion 55 computes such aggregates in two steps. The sum of the partial sums has ten more digits than the plan above
//! expects, and a comparison of it fails.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/17699>.

use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

/// Whether the plan is an aggregate with a sum of decimals that is not `DISTINCT`.
pub(crate) fn sums_decimals(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(aggregate) = plan else { return false };
    aggregate.aggr_expr.iter().any(|expr| {
        matches!(expr, Expr::AggregateFunction(call) if call.func.name() == "sum" && !call.params.distinct)
            && expr.get_type(aggregate.input.schema()).is_ok_and(|kind| kind.is_decimal())
    })
}
