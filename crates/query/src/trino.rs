//! Queries in Trino's SQL, for clients of Amazon Athena.
//!
//! Athena runs Trino, and its clients write [Trino's dialect](granary_sql::trino). So this module runs that dialect on
//! the same DataFusion engine as `granary sql`, with the same memory, threads and limits.
//!
//! The tables are those of the AWS data catalog, `<database>.<table>`. They are the feature groups under the names in
//! their data catalog, and tables that users have created ([`UserTables`]). Columns have names in lower case, and a
//! feature group has its features and the three columns that SageMaker adds.

mod catalog;
mod file_list;
mod json_lines;
mod parquet_columns;
mod user_tables;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::prelude::SessionContext;
pub use granary_sql::trino::CATALOG;
use granary_sql::trino::{plan, translate};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::Error;
use crate::tables::history_uses::HistoryUses;
use crate::tables::time_travel;
pub(crate) use catalog::TrinoCatalog;
pub use user_tables::{UserFormat, UserTable, UserTables};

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
    let mut translation = translate(sql)?;
    uses.lock().add_statement(&mut translation.statement);
    let state = context.state();
    time_travel::resolve(&state, &mut translation.statement)?;
    let (plan, names) = plan(&state, translation).await?;
    check(&plan)?;
    let rows = context.execute_logical_plan(plan).await?.execute_stream().await?;
    let schema = names.apply(&rows.schema());
    Ok((rows, schema))
}
