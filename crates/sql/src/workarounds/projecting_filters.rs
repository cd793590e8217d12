//! Keeps a projection from being moved below a filter that has a projection of its own.
//!
//! DataFusion 55 moves it if the columns of the condition seem to be among its results, and then takes the positions in the filter's
//! output for positions in its input. After `LEFT JOIN … WHERE a.id IS NULL`, `SELECT b.id` can so read `a.id`.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::projection_pushdown::ProjectionPushdown;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;

/// Replaces DataFusion's rules that push projections down.
pub(crate) fn replace_rules(rules: &mut [Arc<dyn PhysicalOptimizerRule + Send + Sync>]) {
    let checked = Arc::new(CheckedPushdown(ProjectionPushdown::new()));
    rules.iter_mut().filter(|rule| rule.name() == checked.name()).for_each(|rule| *rule = Arc::clone(&checked) as _);
}

#[derive(Debug)]
struct CheckedPushdown(ProjectionPushdown);

impl PhysicalOptimizerRule for CheckedPushdown {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        self.0.optimize(plan.transform_up(split_projection)?.data, config)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Makes the projection of a filter an operator of its own, if the filter's output seems to have the columns of the condition.
fn split_projection(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
    let output = node.schema();
    let seems_kept = |column: &Column| output.fields().get(column.index()).is_some_and(|it| it.name() == column.name());
    let positions = filter.projection().as_ref().filter(|_| collect_columns(filter.predicate()).iter().all(seems_kept));
    let Some(positions) = positions else { return Ok(Transformed::no(node)) };
    let columns = positions.iter().zip(output.fields()).map(|(position, field)| {
        (Arc::new(Column::new(field.name(), *position)) as Arc<dyn PhysicalExpr>, field.name().clone())
    });
    let plain = FilterExecBuilder::from(filter).apply_projection(None)?.build()?;
    Ok(Transformed::yes(Arc::new(ProjectionExec::try_new(columns, Arc::new(plain))?)))
}
