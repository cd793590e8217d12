//! Rewrites of statements and plans, for valid queries that DataFusion refuses, plans slowly or understands
//! differently.
//!
//! * [`time_travel`] supports `FOR VERSION AS OF` and `FOR TIMESTAMP AS OF`.
//! * [`constants`] computes expressions before their statement is planned.
//! * `duplicate_columns` allows several columns with the same name.
//! * `wide_selects` avoids slow planning of SELECTs with hundreds of columns.
//! * `long_chains` does so for hundreds of conditions or concatenations.
//! * `interval_literals` gives intervals one of SQL's two types.
//! * [`nan_texts`] casts the text `NaN` to null, in a load.
//!
//! Rewrites that only one dialect needs are in [`crate::native`] and [`crate::trino`], and those that repair wrong
//! answers in [`crate::workarounds`].

pub mod constants;
pub(crate) mod duplicate_columns;
mod interval_literals;
pub(crate) mod long_chains;
pub mod nan_texts;
pub mod time_travel;
mod wide_selects;

use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;

use crate::limits::{expanded_size, schema_limits};
use crate::refusals::comparison_check;
use crate::syntax::visitor::rewrite_statement;
use crate::workarounds::array_literals::ArrayLiterals;
use crate::workarounds::unsigned_results::SignedResults;
use interval_literals::IntervalRewriter;
use wide_selects::remove_pipe_traces;

/// Plans a statement whose columns have unique names.
///
/// # Errors
/// When the planner refuses the statement, or when a limit or [`comparison_check`] does.
pub async fn plan(state: &SessionState, mut statement: Statement) -> Result<LogicalPlan> {
    let _ = rewrite_statement(&mut statement, &mut IntervalRewriter);
    let _ = rewrite_statement(&mut statement, &mut SignedResults);
    let _ = rewrite_statement(&mut statement, &mut ArrayLiterals);
    expanded_size::check_statement(&mut statement)?;
    let plan = remove_pipe_traces(schema_limits::counting_columns(state.statement_to_plan(statement)).await?)?;
    schema_limits::check_types(plan.schema())?;
    comparison_check::check(&plan)?;
    Ok(plan)
}
