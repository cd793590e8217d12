//! Rewrites of statements and plans, for valid queries that DataFusion refuses, plans slowly or understands
//! differently.
//!
//! On the parsed statement, with a [`visitor`]:
//! * [`describe`] supports `DESCRIBE` and `SHOW CREATE TABLE` with SQL names of types.
//! * [`time_travel`] supports `FOR VERSION AS OF` and `FOR TIMESTAMP AS OF`.
//! * [`event_functions`] supports `events(group)` and `latest(group)`.
//! * [`views`] reads a feature view as a table of its present values.
//! * [`with_names`] refuses a table name that differs only in case from a name in `WITH`.
//! * [`column_case`] finds columns without regard to case.
//! * [`duplicate_columns`] allows several columns with the same name.
//! * [`wide_selects`] avoids slow planning of SELECTs with hundreds of columns.
//! * [`interval_literals`] gives intervals one of SQL's two types.
//! * [`expanded_size`] refuses a statement whose plan would be far larger than its text.
//!
//! On the logical plan:
//! * [`comparison_check`] refuses comparisons of texts with numbers or dates, and of structs.
//! * [`constant_rows`] replaces large `VALUES` lists by tables in memory.
//! * [`event_time_order`] sorts the texts of event times as instants.
//! * [`inlined_size`] bounds the copies that the optimizer makes of conditions.
//! * [`nan_texts`] casts the text `NaN` to null, in a load.
//!
//! Rewrites that only Trino's dialect needs are in [`crate::trino`], and those that repair wrong answers in
//! [`workarounds`](crate::sql::workarounds).

use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;

pub(crate) mod ast;
pub(crate) mod column_case;
pub(crate) mod comparison_check;
pub(crate) mod constant_rows;
pub(crate) mod constants;
pub(crate) mod conversion;
pub(crate) mod describe;
pub(crate) mod duplicate_columns;
pub(crate) mod event_functions;
pub(crate) mod event_time_order;
pub(crate) mod expanded_size;
pub(crate) mod expressions;
pub(crate) mod inlined_size;
mod interval_literals;
pub(crate) mod nan_texts;
pub(crate) mod relation;
pub(crate) mod time_travel;
pub(crate) mod views;
pub(crate) mod visitor;
mod wide_selects;
pub(crate) mod with_names;

use super::schema_limits;
use super::workarounds::array_literals::ArrayLiterals;
use super::workarounds::unsigned_results::SignedResults;
use interval_literals::IntervalRewriter;
use visitor::rewrite_statement;
use wide_selects::remove_pipe_traces;

/// Plans a statement whose columns have unique names ([`duplicate_columns::make_unique`]).
///
/// # Errors
/// When the planner refuses the statement, or when [`expanded_size`], [`schema_limits`] or [`comparison_check`] does.
pub(crate) async fn plan(state: &SessionState, mut statement: Statement) -> Result<LogicalPlan> {
    let _ = rewrite_statement(&mut statement, &mut IntervalRewriter);
    let _ = rewrite_statement(&mut statement, &mut SignedResults);
    let _ = rewrite_statement(&mut statement, &mut ArrayLiterals);
    expanded_size::check_statement(&mut statement)?;
    let plan = remove_pipe_traces(schema_limits::counting_columns(state.statement_to_plan(statement)).await?)?;
    schema_limits::check_types(plan.schema())?;
    comparison_check::check(&plan)?;
    Ok(plan)
}
