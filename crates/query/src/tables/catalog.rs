//! A DataFusion catalog with the feature groups as tables.
//!
//! A feature group has two names: its own in the schema `feature_groups`, and the one in its data catalog, such as
//! `sagemaker_featurestore.<table>`, which the AWS SDKs write. `"cards@2"` finds a version of a view, but is not listed.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::catalog::{CatalogProvider, SchemaProvider, TableProvider};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::TableType;
use granary_auth::Action;
use granary_catalog::CatalogView;
use granary_offline_store::arrow_schema;
use granary_sql::type_names::type_name;
use granary_sql::{CATALOG, SCHEMA};
use granary_types::FeatureGroup;
use granary_types::computed::without_version;

use super::information_schema::{INFORMATION_SCHEMA, InformationSchema, ListTables, ListedTable};
use super::open_tables::QueryTables;
use super::table_name::TableName;

/// The catalog. It has the schema `feature_groups`, and one schema for each database of the groups' data catalogs.
#[derive(Debug)]
pub(crate) struct GroupCatalog {
    catalog: Arc<CatalogView>,
    tables: Arc<QueryTables>,
}

impl GroupCatalog {
    pub(crate) fn new(catalog: Arc<CatalogView>, tables: Arc<QueryTables>) -> Self {
        Self { catalog, tables }
    }

    /// In lower case, as in Glue.
    fn databases(&self) -> BTreeSet<String> {
        let entries =
            self.catalog.groups_with_versions().filter_map(|group| group.offline.as_ref()?.data_catalog.as_ref());
        entries.map(|entry| entry.database.to_lowercase()).collect()
    }
}

impl CatalogProvider for GroupCatalog {
    fn schema_names(&self) -> Vec<String> {
        self.databases().into_iter().chain([SCHEMA.to_owned()]).collect()
    }

    fn schema(&self, name: &str) -> Option<Arc<dyn SchemaProvider>> {
        if name.eq_ignore_ascii_case(INFORMATION_SCHEMA) {
            let listed = Arc::new(Self { catalog: Arc::clone(&self.catalog), tables: Arc::clone(&self.tables) });
            return Some(Arc::new(InformationSchema::new(CATALOG, listed)));
        }
        let database = match name {
            SCHEMA => None,
            name => Some(self.databases().take(&name.to_lowercase())?),
        };
        Some(Arc::new(GroupSchema { catalog: Arc::clone(&self.catalog), tables: Arc::clone(&self.tables), database }))
    }
}

#[tonic::async_trait]
impl ListTables for GroupCatalog {
    async fn schemas(&self) -> Result<Vec<String>> {
        Ok(self.schema_names())
    }

    async fn tables(&self) -> Result<Vec<ListedTable>> {
        let databases = self.databases().into_iter().map(Some);
        let schemas = databases.chain([None]).map(|database| GroupSchema {
            catalog: Arc::clone(&self.catalog),
            tables: Arc::clone(&self.tables),
            database,
        });
        Ok(schemas.flat_map(|schema| schema.listed()).collect())
    }
}

/// The tables of one schema.
#[derive(Debug)]
struct GroupSchema {
    catalog: Arc<CatalogView>,
    tables: Arc<QueryTables>,
    /// Has the groups of this database. `None` has all groups under their own names.
    database: Option<String>,
}

impl GroupSchema {
    /// The names and groups of all tables. Groups without an offline store have no table.
    fn entries(&self) -> impl Iterator<Item = (&str, &Arc<FeatureGroup>)> {
        self.catalog.groups_with_versions().filter_map(move |group| Some((self.table_name(group)?, group)))
    }

    fn table_name<'a>(&self, group: &'a FeatureGroup) -> Option<&'a str> {
        match (&self.database, &group.offline.as_ref()?.data_catalog) {
            (None, _) if group.is_current() => Some(&group.name),
            (Some(database), Some(entry)) if entry.database.to_lowercase() == *database => Some(&entry.table),
            _ => None,
        }
    }

    fn listed(&self) -> Vec<ListedTable> {
        let column = |field: &Arc<Field>| (field.name().clone(), type_name(field.data_type()));
        let table = |(name, group): (&str, &Arc<FeatureGroup>)| ListedTable {
            schema: self.database.clone().unwrap_or_else(|| SCHEMA.to_owned()),
            name: name.to_owned(),
            columns: arrow_schema(group).fields().iter().map(column).collect(),
        };
        self.entries().map(table).collect()
    }

    /// Finds a group without regard to case. The catalog has no two names that differ only in case.
    fn find(&self, name: &str) -> Option<&Arc<FeatureGroup>> {
        if self.database.is_none() {
            return self.catalog.group_in_any_case(name).filter(|group| group.offline.is_some());
        }
        self.entries().find(|(entry, _)| entry.eq_ignore_ascii_case(name)).map(|(_, group)| group)
    }

    /// Returns a specific error for a group that exists but has no offline store. Other unknown names are no error
    /// here, because DataFusion also looks up names of functions and of tables that a statement creates.
    fn check_offline(&self, name: &str) -> Result<()> {
        match self.catalog.group_in_any_case(name) {
            Some(group) if self.database.is_none() && group.view.is_some() => Err(DataFusionError::Plan(format!(
                "feature view {:?} has no stored table: select its present values, or use point_in_time_join for earlier values",
                group.name
            ))),
            Some(group) if self.database.is_none() && group.offline.is_none() => {
                Err(DataFusionError::Plan(format!("feature group {:?} has no offline store to query", group.name)))
            }
            _ => Ok(()),
        }
    }
}

#[tonic::async_trait]
impl SchemaProvider for GroupSchema {
    fn table_names(&self) -> Vec<String> {
        self.entries().map(|(name, _)| name.to_owned()).collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let parts = TableName::parse(name);
        let name = parts.base;
        let Some(group) = self.find(name) else {
            let is_named = |group: &FeatureGroup| {
                self.table_name(group).is_some_and(|it| it.eq_ignore_ascii_case(without_version(name)))
            };
            let checked = self.tables.access().check_concealed(Action::ReadHistory, is_named);
            checked.map_err(|error| DataFusionError::External(Box::new(error)))?;
            self.check_offline(name)?;
            return Ok(None);
        };
        let opened = self.tables.open_named(group, parts).await;
        opened.map(Some).map_err(|error| DataFusionError::External(Box::new(granary_types::Error::from(error))))
    }

    /// Does not open the table, because `SHOW TABLES` calls this for each table.
    async fn table_type(&self, name: &str) -> Result<Option<TableType>> {
        Ok(self.find(name).map(|_| TableType::Base))
    }

    fn table_exist(&self, name: &str) -> bool {
        self.find(name).is_some()
    }
}
