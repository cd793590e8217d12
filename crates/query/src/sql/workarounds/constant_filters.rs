//! Keeps filters without a column, such as `NULL`, away from the scans of Delta tables.
//!
//! delta-rs 1.1 takes such a filter for a filter of partition columns, promises to apply it exactly, and returns all rows for
//! `NULL`. The optimizer makes that filter from `id = NULL`, and from a comparison with a column that a view sets to null.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;

/// A table that leaves filters without a column to DataFusion.
#[derive(Debug)]
pub(crate) struct WithoutConstantFilters(pub(crate) Arc<dyn TableProvider>);

#[tonic::async_trait]
impl TableProvider for WithoutConstantFilters {
    fn schema(&self) -> SchemaRef {
        self.0.schema()
    }

    fn table_type(&self) -> TableType {
        self.0.table_type()
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = filters.iter().zip(self.0.supports_filters_pushdown(filters)?);
        let unless_constant = |(filter, support): (&&Expr, _)| {
            if filter.any_column_refs() { support } else { TableProviderFilterPushDown::Unsupported }
        };
        Ok(support.map(unless_constant).collect())
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.0.scan(state, projection, filters, limit).await
    }
}
