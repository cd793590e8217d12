//! Keeps filters from being pushed through an operator that has two columns of the same name.
//!
//! In a physical plan, DataFusion 55 finds the columns of a pushed filter by their names, which have no table there. Above a
//! join, `a.x <> b.x` can become `x <> x` in the scan of one table, and no row is left. A filter on the key of a semi join, such as
//! `INTERSECT`, also goes to the other side, where the column of that name need not be the key.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/25244>,
//! <https://github.com/apache/datafusion/issues/25296>.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::JoinType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::sorts::sort::SortExec;

/// Replaces DataFusion's two rules that push filters down.
pub(crate) fn replace_rules(rules: &mut [Arc<dyn PhysicalOptimizerRule + Send + Sync>]) {
    let of_conditions = CheckedPushdown { rule: FilterPushdown::new(), has_filter: |node| node.is::<FilterExec>() };
    let dynamic = CheckedPushdown {
        rule: FilterPushdown::new_post_optimization(),
        has_filter: |node| node.is::<HashJoinExec>() || (node.is::<SortExec>() && node.fetch().is_some()),
    };
    for checked in [of_conditions, dynamic] {
        let rule = rules.iter_mut().find(|rule| rule.name() == checked.name());
        *rule.expect("DataFusion has this rule") = Arc::new(checked);
    }
}

#[derive(Debug)]
struct CheckedPushdown {
    rule: FilterPushdown,
    /// Whether an operator has a filter that the rule pushes down.
    has_filter: fn(&dyn ExecutionPlan) -> bool,
}

impl PhysicalOptimizerRule for CheckedPushdown {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let is_ambiguous = plan.exists(|node| Ok((self.has_filter)(node.as_ref()) && has_equal_names_below(node)))?;
        if is_ambiguous { Ok(plan) } else { self.rule.optimize(plan, config) }
    }

    fn name(&self) -> &str {
        self.rule.name()
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn has_equal_names_below(node: &Arc<dyn ExecutionPlan>) -> bool {
    node.children().into_iter().any(|child| {
        let (schema, mut names) = (child.schema(), HashSet::new());
        !schema.fields().iter().all(|field| names.insert(field.name()))
            || child.downcast_ref().is_some_and(has_namesake_of_key)
            || has_equal_names_below(child)
    })
}

/// Whether the side that a semi join only probes has a column with the name of a key of the other side, and that column is not the
/// matching key.
fn has_namesake_of_key(join: &HashJoinExec) -> bool {
    join.on().iter().any(|(left, right)| {
        let (key, other_key, other_side) = match join.join_type() {
            JoinType::LeftSemi => (left, right, join.right()),
            JoinType::RightSemi => (right, left, join.left()),
            _ => return false,
        };
        let namesake = key.downcast_ref::<Column>().and_then(|key| other_side.schema().index_of(key.name()).ok());
        namesake.is_some() && namesake != other_key.downcast_ref::<Column>().map(Column::index)
    })
}
