//! Trino's dialect, which the clients of Amazon Athena write.
//!
//! * `rewrite` translates the syntax, such as `VALUES 1, 2` or `TRY(x)`, and calls of functions that have other names
//!   or arguments in DataFusion.
//! * `nan_comparisons` makes NaN match nothing in `IN` and its relatives.
//!
//! Names are found without regard to case, and nulls are sorted last. The functions that DataFusion lacks or defines
//! differently are in [`crate::functions`].

pub(crate) mod nan_comparisons;
mod rewrite;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SQLOptions;
use futures::future::BoxFuture;

use crate::rewrite::duplicate_columns::{self, ColumnNames};
use crate::{Dialect, workarounds};
use rewrite::column_labels::ColumnLabels;
pub(crate) use rewrite::rewrite_missing_function;
pub use rewrite::{Translation, rewrite as translate};

/// The name of the only catalog.
pub const CATALOG: &str = "awsdatacatalog";

/// Plans a statement that only reads.
///
/// # Errors
/// When the statement is invalid, or uses tables, columns or functions that do not exist.
pub fn plan(state: &SessionState, translation: Translation) -> BoxFuture<'_, Result<(LogicalPlan, OutputNames)>> {
    Box::pin(async move {
        let Translation { mut statement, labels } = translation;
        workarounds::repair_statement(&mut statement)?;
        let tables = duplicate_columns::columns_of_tables(state, &statement).await?;
        let names = duplicate_columns::make_unique(&mut statement, &tables, Dialect::Trino)?;
        let plan = crate::rewrite::plan(state, statement).await?;
        let only_queries = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
        only_queries.verify_plan(&plan)?;
        Ok((plan, OutputNames { labels, names }))
    })
}

/// The names of a query's columns as the user wrote them. Unlike those of its plan, several can be the same.
#[derive(Debug)]
pub struct OutputNames {
    labels: ColumnLabels,
    names: Option<ColumnNames>,
}

impl OutputNames {
    /// Gives these names to the columns of the query's result.
    pub fn apply(&self, schema: &Schema) -> SchemaRef {
        let columns: Vec<String> = match self.names.as_ref().filter(|names| names.len() == schema.fields().len()) {
            Some(names) => {
                let named = names.iter().enumerate();
                named.map(|(at, name)| name.clone().unwrap_or_else(|| format!("_col{at}"))).collect()
            }
            None => schema.fields().iter().map(|field| field.name().clone()).collect(),
        };
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        let fields = schema.fields().iter().zip(self.labels.apply(&columns));
        Arc::new(Schema::new(fields.map(|(field, name)| field.as_ref().clone().with_name(name)).collect::<Vec<_>>()))
    }
}
