//! Hides from DataFusion which columns are unique.
//!
//! DataFusion 55 notes that the keys of `GROUP BY` are unique, and still believes so after a join, `UNNEST` or `ROLLUP` has repeated
//! them. It then leaves out a `DISTINCT`, adds keys to a later `GROUP BY`, and gives a window a frame without the ties of a row.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/23626>.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, FunctionalDependencies, Result};
use datafusion::logical_expr::{Aggregate, Distinct, Expr, LogicalPlan};
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

/// The optimizer rules that rely on unique columns.
const RULES: [&str; 4] =
    ["replace_distinct_aggregate", "eliminate_join", "eliminate_duplicated_expr", "optimize_projections"];

/// The optimizer rule.
#[derive(Debug)]
struct ForgetUniqueKeys;

/// Puts the rule before each rule that it protects, because the other rules derive the unique columns again.
pub(crate) fn insert_rules(rules: &mut Vec<Arc<dyn OptimizerRule + Send + Sync>>) {
    for name in RULES {
        let at = rules.iter().position(|rule| rule.name() == name);
        rules.insert(at.expect("DataFusion has this rule"), Arc::new(ForgetUniqueKeys));
    }
}

/// Hides the unique columns of a table or subquery after `FROM`.
pub(crate) fn forget_in(plan: LogicalPlan) -> Result<LogicalPlan> {
    if plan.schema().functional_dependencies().is_empty() { Ok(plan) } else { Ok(plan.transform_up(forget)?.data) }
}

impl OptimizerRule for ForgetUniqueKeys {
    fn name(&self) -> &'static str {
        "forget_unique_keys"
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        plan.transform_up_with_subqueries(|node| forget(to_aggregate(node)?))
    }
}

/// DataFusion's own rule for `DISTINCT` would rely on the keys of each `DISTINCT` below, which it has just derived.
fn to_aggregate(node: LogicalPlan) -> Result<LogicalPlan> {
    match node {
        LogicalPlan::Distinct(Distinct::All(input)) if !input.schema().fields().is_empty() => {
            let keys = input.schema().columns().into_iter().map(Expr::Column).collect();
            Aggregate::try_new(input, keys, Vec::new()).map(LogicalPlan::Aggregate)
        }
        other => Ok(other),
    }
}

fn forget(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let schema = match &mut node {
        LogicalPlan::Aggregate(node) => &mut node.schema,
        LogicalPlan::Distinct(Distinct::On(node)) => &mut node.schema,
        LogicalPlan::Join(node) => &mut node.schema,
        LogicalPlan::Projection(node) => &mut node.schema,
        LogicalPlan::SubqueryAlias(node) => &mut node.schema,
        LogicalPlan::Union(node) => &mut node.schema,
        LogicalPlan::Unnest(node) => &mut node.schema,
        LogicalPlan::Window(node) => &mut node.schema,
        _ => return Ok(Transformed::no(node)),
    };
    if schema.functional_dependencies().is_empty() {
        return Ok(Transformed::no(node));
    }
    *schema = Arc::new(DFSchema::clone(schema).with_functional_dependencies(FunctionalDependencies::empty())?);
    Ok(Transformed::yes(node))
}
