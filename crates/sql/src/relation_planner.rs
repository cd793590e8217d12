//! The planner that sees the plan of each table and subquery after `FROM`, while a statement is turned into a plan.

use std::cell::Cell;

use datafusion::error::Result;
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::sql::sqlparser::ast::TableFactor;

use crate::cancellation::check_cancelled;
use crate::limits::schema_limits;
use crate::workarounds::unique_keys;

thread_local! {
    /// Whether a relation is being passed on to DataFusion, which offers it to all planners again.
    static IS_PASSING_ON: Cell<bool> = const { Cell::new(false) };
}

/// Lets DataFusion plan a relation. Then it stops a cancelled query, checks the [`schema_limits`], and hides [`unique_keys`].
#[derive(Debug)]
pub(crate) struct CheckedRelations;

impl RelationPlanner for CheckedRelations {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        if IS_PASSING_ON.replace(false) {
            return Ok(RelationPlanning::Original(Box::new(table)));
        }
        IS_PASSING_ON.set(true);
        let plan = context.plan(table);
        IS_PASSING_ON.set(false);
        let plan = plan?;
        check_cancelled()?;
        schema_limits::check_relation(plan.schema())?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(unique_keys::forget_in(plan)?, None))))
    }
}
