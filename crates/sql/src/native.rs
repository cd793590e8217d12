//! The native dialect: that of `granary sql`, gRPC, Flight SQL and scheduled views.
//!
//! These are the first and the last steps of planning a statement. Between them, the caller resolves its own tables and
//! applies the [workarounds](crate::workarounds::repair_statement). Only this dialect has these rewrites:
//!
//! * `describe` supports `DESCRIBE` and `SHOW CREATE TABLE` with SQL names of types.
//! * `event_functions` supports `events(group)` and `latest(group)`.
//! * `column_case` finds columns without regard to case.
//! * `constant_rows` replaces large `VALUES` lists by tables in memory.

mod column_case;
mod constant_rows;
mod describe;
mod event_functions;

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SQLOptions;
use datafusion::sql::parser::{DFParserBuilder, Statement};
use futures::future::BoxFuture;

use crate::Dialect;
use crate::parser::limits::checked_tokens;
use crate::parser::parse_bounded;
use crate::rewrite::{self, duplicate_columns, time_travel};

/// Parses a text with exactly one statement.
pub fn parse(sql: &str) -> Result<Statement> {
    let mut statements = parse_bounded(checked_tokens(sql)?, |tokens, dialect| {
        DFParserBuilder::new(time_travel::to_arguments(tokens, dialect)?)
            .with_dialect(dialect)
            .build()?
            .parse_statements()
    })?;
    match (statements.pop_front(), statements.is_empty()) {
        (Some(mut statement), true) => event_functions::resolve(&mut statement).map(|()| statement),
        (Some(_), false) => Err(DataFusionError::Plan("a query is a single SQL statement".to_owned())),
        (None, _) => Err(DataFusionError::Plan("the statement is empty".to_owned())),
    }
}

/// Plans a statement that only reads. `added_columns` are the names of columns that none of its tables has.
pub fn plan<'a>(
    state: &'a SessionState,
    mut statement: Statement,
    added_columns: &'a [String],
) -> BoxFuture<'a, Result<LogicalPlan>> {
    Box::pin(async move {
        let create_table = describe::to_describe(&mut statement);
        let tables = duplicate_columns::columns_of_tables(state, &statement).await?;
        let mut columns = column_case::Columns::of(&tables);
        added_columns.iter().for_each(|name| columns.add(name));
        column_case::restore(&mut statement, &columns);
        let names = duplicate_columns::make_unique(&mut statement, &tables, Dialect::Native)?;
        let plan = rewrite::plan(state, statement).await?;
        let only_queries = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
        only_queries.verify_plan(&plan)?;
        let plan = describe::with_type_names(plan, create_table.as_ref())?;
        constant_rows::to_tables(duplicate_columns::restore_names(plan, names.as_ref())?)
    })
}
