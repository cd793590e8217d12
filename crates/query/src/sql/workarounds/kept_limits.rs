//! Keeps the `LIMIT` of a query that reads no column of a table.
//!
//! delta-rs 1.1 answers such a scan from the log. Its operator says that it passes a limit on to its input, but has none.
//! DataFusion 55 then removes the limit, and `SELECT 1 FROM t LIMIT 1` returns all rows
//! (<https://github.com/delta-io/delta-rs/pull/4744>). So limits are not pushed down in a plan with such an operator.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::limit_pushdown::LimitPushdown;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::ExecutionPlan;

/// DataFusion's rules for physical plans, with the check before its pushdown of limits.
pub(crate) fn physical_optimizer_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let checked = Arc::new(CheckedLimitPushdown(LimitPushdown::new()));
    let mut rules = PhysicalOptimizer::new().rules;
    rules.iter_mut().filter(|rule| rule.name() == checked.name()).for_each(|rule| *rule = Arc::clone(&checked) as _);
    rules
}

#[derive(Debug)]
struct CheckedLimitPushdown(LimitPushdown);

impl PhysicalOptimizerRule for CheckedLimitPushdown {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let loses_limits = plan.exists(|node| Ok(node.supports_limit_pushdown() && node.children().is_empty()))?;
        if loses_limits { Ok(plan) } else { self.0.optimize(plan, config) }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        true
    }
}
