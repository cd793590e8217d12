//! A table with only the columns that a caller may read.
//!
//! It is not a view, because the planner inlines views. This way the other columns are in no logical plan, so no rule
//! for resolving names can find them.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use granary_auth::HiddenFeatures;
use granary_offline_store::arrow_schema;
use granary_sql::hidden_columns;
use granary_types::FeatureGroup;

use crate::type_erased::scan_by_plan_scan;

/// Some columns of a table.
#[derive(Debug)]
pub(super) struct PermittedColumns {
    table: Arc<dyn TableProvider>,
    /// The index in `table` of each column.
    columns: Vec<usize>,
    schema: SchemaRef,
}

impl PermittedColumns {
    /// Removes hidden features, and columns that are newer than `group`, about which nothing was decided. `None` if
    /// there is nothing to remove.
    pub(super) fn of(
        table: &Arc<dyn TableProvider>,
        group: &FeatureGroup,
        hidden: &HiddenFeatures,
    ) -> Result<Option<Self>> {
        let known = arrow_schema(group);
        let mut permitted: HashSet<&str> = known.fields().iter().map(|field| field.name().as_str()).collect();
        permitted.retain(|name| group.schema.by_name(name).is_none_or(|feature| !hidden.contains(feature.ordinal)));
        Self::only(table, |name| permitted.contains(name) || hidden_columns::is_hidden(name))
    }

    /// Keeps some columns; `None` if these are all.
    pub(super) fn only(table: &Arc<dyn TableProvider>, is_permitted: impl Fn(&str) -> bool) -> Result<Option<Self>> {
        let all = table.schema();
        let columns: Vec<usize> = (0..all.fields().len()).filter(|at| is_permitted(all.field(*at).name())).collect();
        if columns.len() == all.fields().len() {
            return Ok(None);
        }
        Ok(Some(Self { table: Arc::clone(table), schema: Arc::new(all.project(&columns)?), columns }))
    }

    fn plan_scan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let columns = match projection {
                Some(projection) => projection.iter().map(|at| self.columns[*at]).collect(),
                None => self.columns.clone(),
            };
            self.table.scan(state, Some(&columns), filters, limit).await
        })
    }
}

impl TableProvider for PermittedColumns {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        self.table.supports_filters_pushdown(filters)
    }

    scan_by_plan_scan!();
}

#[cfg(test)]
mod tests {
    use datafusion::datasource::empty::EmptyTable;
    use granary_proto::convert::feature_group_from_wire;
    use granary_proto::v1;

    use super::*;

    fn group(features: &[&str]) -> FeatureGroup {
        let r#type = v1::FeatureType::String.into();
        let feature = |name: &&str| v1::Feature { name: (*name).to_owned(), r#type, ..Default::default() };
        let group = v1::FeatureGroup {
            id: 1,
            name: "people".to_owned(),
            features: features.iter().map(feature).collect(),
            record_identifier_feature: "id".to_owned(),
            event_time_feature: "time".to_owned(),
            online: Some(v1::OnlineConfig::default()),
            schema_version: 1,
            status: v1::FeatureGroupStatus::Created.into(),
            ..Default::default()
        };
        feature_group_from_wire(&group).expect("a group")
    }

    #[test]
    fn a_column_that_is_newer_than_the_catalog_is_removed() {
        let (old, new) = (group(&["id", "time"]), group(&["id", "time", "salary"]));
        let table: Arc<dyn TableProvider> = Arc::new(EmptyTable::new(arrow_schema(&new)));
        let permitted = |group| PermittedColumns::of(&table, group, &HiddenFeatures::default()).expect("columns");
        assert!(permitted(&new).is_none());
        let schema = permitted(&old).expect("fewer columns").schema;
        assert!(schema.index_of("id").is_ok() && schema.index_of("salary").is_err());
    }
}
