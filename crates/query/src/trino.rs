//! Queries in Trino's SQL, for clients of Amazon Athena.
//!
//! Athena runs Trino, and its clients write Trino's dialect. So this module runs that dialect on the same DataFusion
//! engine as `granary sql`, with the same memory, threads and limits. These parts differ:
//!
//! * `catalog`: tables are those of the AWS data catalog, `<database>.<table>`. They are the feature groups under the
//!   names in their data catalog, and tables that users have created ([`UserTables`]). Columns have names in lower
//!   case, and a feature group has its features and the three columns that SageMaker adds.
//! * `rewrite` translates the syntax, such as `VALUES 1, 2` or `TRY(x)`, and calls of functions that have other names
//!   or arguments in DataFusion.
//! * `functions` has the functions that DataFusion lacks or defines differently.
//! * `nan_comparisons` makes NaN match nothing in `IN` and its relatives.
//!
//! Names are found without regard to case, and nulls are sorted last.

mod catalog;
mod file_list;
pub(crate) mod functions;
mod json_lines;
mod nan_comparisons;
mod parquet_columns;
mod rewrite;
#[cfg(test)]
mod tests;
mod user_tables;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::planner::ExprPlanner;
use datafusion::logical_expr::{LogicalPlan, ScalarUDF};
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::prelude::{SQLOptions, SessionContext};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::Error;
use crate::sql::functions::arithmetic::ArithmeticPlanner;
use crate::sql::rewrite::duplicate_columns::{self, ColumnNames};
use crate::sql::rewrite::time_travel;
use crate::sql::tables::history_uses::HistoryUses;
use crate::sql::{Dialect, workarounds};
pub(crate) use catalog::TrinoCatalog;
pub(crate) use functions::all as all_functions;
pub(crate) use functions::array_operators::ArrayPlanner;
pub(crate) use functions::arrays::{POSITIONS, SUBSCRIPT};
pub(crate) use functions::casts::{CASTABLE, NAMED_CAST};
use functions::greatest_least::{self, NullIfAnyNull};
pub(crate) use functions::numbers::{COMPARABLE, is_nan};
pub(crate) use functions::try_function::try_function;
use functions::whole_numbers::{self, KeepIntegers};
use rewrite::column_labels::ColumnLabels;
pub(crate) use rewrite::rewrite_missing_function;
pub use user_tables::{UserFormat, UserTable, UserTables};

/// The name of the only catalog.
pub const CATALOG: &str = "awsdatacatalog";

/// A query in Trino's SQL.
#[derive(Debug)]
pub struct TrinoQuery {
    /// The statement.
    pub sql: String,
    /// The default database, for tables without one.
    pub database: String,
    /// Finds tables that are not feature groups.
    pub tables: Arc<dyn UserTables>,
}

/// The rows of a query, as a stream of batches. Dropping it cancels the query.
#[derive(Debug)]
pub struct TrinoRows {
    pub(crate) batches: mpsc::Receiver<Result<RecordBatch, Error>>,
    pub(crate) schema: SchemaRef,
}

impl TrinoRows {
    /// The columns. Several can have the same name.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// The next batch; `None` at the end.
    ///
    /// # Errors
    /// When the query fails or is cancelled.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>, Error> {
        self.batches.recv().await.transpose()
    }
}

/// Changes the session state of `granary sql` to that of Trino's SQL.
pub(crate) fn template(datafusion: &SessionState) -> SessionState {
    let mut config = datafusion.config().clone().with_default_catalog_and_schema(CATALOG, "default");
    let options = config.options_mut();
    // Trino sorts nulls last in both directions.
    options.sql_parser.default_null_ordering = "nulls_last".to_owned();
    options.execution.time_zone = Some("UTC".to_owned());
    let mut planners: Vec<Arc<dyn ExprPlanner>> =
        vec![Arc::new(ArrayPlanner(Dialect::Trino)), Arc::new(ArithmeticPlanner::new(Dialect::Trino))];
    planners.extend(datafusion.expr_planners().iter().cloned());
    let mut rules = datafusion.analyzer().rules.clone();
    rules.push(Arc::new(nan_comparisons::NanMatchesNothing));
    let builder =
        SessionStateBuilder::new_from_existing(datafusion.clone()).with_config(config).with_analyzer_rules(rules);
    let context = SessionContext::new_with_state(builder.with_expr_planners(planners).build());
    for function in all_functions() {
        context.register_udf(function.as_ref().clone());
    }
    for name in greatest_least::FUNCTIONS {
        if let Some(function) = datafusion.scalar_functions().get(name) {
            context.register_udf(ScalarUDF::from(NullIfAnyNull(Arc::clone(function))));
        }
    }
    for function in whole_numbers::FUNCTIONS.iter().filter_map(|name| datafusion.scalar_functions().get(*name)) {
        context.register_udf(ScalarUDF::from(KeepIntegers::new(Arc::clone(function))));
    }
    context.register_udaf(workarounds::aggregates::average_with_same_digits());
    context.state()
}

/// Plans a query and starts it, unless `check` refuses the plan. Returns its rows and their schema.
///
/// # Errors
/// When the statement is invalid, or uses tables, columns or functions that do not exist.
pub(crate) async fn run(
    context: &SessionContext,
    sql: &str,
    uses: &Mutex<HistoryUses>,
    check: &(dyn Fn(&LogicalPlan) -> Result<(), granary_types::Error> + Sync),
) -> Result<(SendableRecordBatchStream, SchemaRef), Error> {
    let mut translated = rewrite::rewrite(sql)?;
    uses.lock().add_statement(&mut translated.statement);
    let state = context.state();
    time_travel::resolve(&state, &mut translated.statement)?;
    workarounds::repair_statement(&mut translated.statement)?;
    let tables = duplicate_columns::columns_of_tables(&state, &translated.statement).await?;
    let names = duplicate_columns::make_unique(&mut translated.statement, &tables, Dialect::Trino)?;
    let plan = crate::sql::rewrite::plan(&state, translated.statement).await?;
    let only_queries = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
    only_queries.verify_plan(&plan)?;
    check(&plan)?;
    let rows = context.execute_logical_plan(plan).await?.execute_stream().await?;
    let schema = with_labels(&rows.schema(), &translated.labels, names.as_ref());
    Ok((rows, schema))
}

/// Gives the columns of a schema the names that the user wrote.
fn with_labels(schema: &Schema, labels: &ColumnLabels, names: Option<&ColumnNames>) -> SchemaRef {
    let columns: Vec<String> = match names.filter(|names| names.len() == schema.fields().len()) {
        Some(names) => {
            let named = names.iter().enumerate();
            named.map(|(at, name)| name.clone().unwrap_or_else(|| format!("_col{at}"))).collect()
        }
        None => schema.fields().iter().map(|field| field.name().clone()).collect(),
    };
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let fields = schema.fields().iter().zip(labels.apply(&columns));
    Arc::new(Schema::new(fields.map(|(field, name)| field.as_ref().clone().with_name(name)).collect::<Vec<_>>()))
}
