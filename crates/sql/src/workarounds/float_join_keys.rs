//! Keeps the keys of a join on floats from being pushed into a scan.
//!
//! The joins of DataFusion 55 take -0.0 for 0.0, but the filter that they push into the scan of their larger side compares bits. So
//! `ON round(x) = bucket` loses the rows that are rounded up to zero.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::HashJoinExec;

/// Wraps the rule that pushes the filters of joins down.
pub(crate) fn replace_rule(rules: &mut [Arc<dyn PhysicalOptimizerRule + Send + Sync>]) {
    let dynamic = FilterPushdown::new_post_optimization();
    let rule = rules.iter_mut().find(|rule| rule.name() == dynamic.name()).expect("DataFusion has this rule");
    *rule = Arc::new(UnlessFloatKeys(Arc::clone(rule)));
}

#[derive(Debug)]
struct UnlessFloatKeys(Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for UnlessFloatKeys {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let has_float_key = plan.exists(|node| Ok(node.downcast_ref().is_some_and(has_float_key)))?;
        if has_float_key { Ok(plan) } else { self.0.optimize(plan, config) }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn has_float_key(join: &HashJoinExec) -> bool {
    join.on().iter().any(|(key, _)| key.data_type(&join.left().schema()).is_ok_and(|kind| kind.is_floating()))
}
