//! Keeps a filter above an aggregate that has a total, which is a row that exists even without input.
//!
//! DataFusion 55 moves a condition without a column, such as a subquery, below every aggregate. If the condition is false, the
//! total of no rows is returned instead of no row.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// Replaces DataFusion's rule that moves filters down.
pub(super) fn replace_rule(rules: &mut [Arc<dyn OptimizerRule + Send + Sync>]) {
    let checked = Arc::new(CheckedPushDownFilter(PushDownFilter::new()));
    rules.iter_mut().filter(|rule| rule.name() == checked.name()).for_each(|rule| *rule = Arc::clone(&checked) as _);
}

#[derive(Debug)]
struct CheckedPushDownFilter(PushDownFilter);

impl OptimizerRule for CheckedPushDownFilter {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if filters_total_without_column(&plan) { Ok(Transformed::no(plan)) } else { self.0.rewrite(plan, config) }
    }
}

fn filters_total_without_column(mut plan: &LogicalPlan) -> bool {
    let mut conditions = Vec::new();
    while let LogicalPlan::Filter(filter) = plan {
        conditions.push(&filter.predicate);
        plan = &filter.input;
    }
    matches!(plan, LogicalPlan::Aggregate(it) if matches!(it.group_expr.first(), None | Some(Expr::GroupingSet(_))))
        && !conditions.into_iter().flat_map(split_conjunction).all(Expr::any_column_refs)
}
