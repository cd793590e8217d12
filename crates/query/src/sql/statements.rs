//! The first and the last steps of planning a statement in the native dialect, which sessions and scheduled views share.

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SQLOptions;
use datafusion::sql::parser::{DFParserBuilder, Statement};
use futures::future::BoxFuture;

use super::Dialect;
use super::bounded_parsing::parse_bounded;
use super::limits::checked_tokens;
use super::rewrite::{self, column_case, constant_rows, describe, duplicate_columns, event_functions, time_travel};

pub(super) fn parse(sql: &str) -> Result<Statement> {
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
pub(super) fn plan<'a>(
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
