//! A DataFusion catalog with the databases and tables of the AWS data catalog.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::catalog::{CatalogProvider, SchemaProvider, TableProvider};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, cast, ident};
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;
use granary_auth::Action;
use granary_catalog::CatalogView;
use granary_offline_store::arrow_schema;
use granary_sql::functions::dates::timestamp;
use granary_sql::hidden_columns::is_hidden;
use granary_sql::type_names::type_name;
use granary_types::feature_group::RESERVED_FEATURE_PREFIX;
use granary_types::{ErrorKind, FeatureGroup};
use tokio::sync::Mutex as AsyncMutex;

use super::{CATALOG, UserTables, user_tables};
use crate::ListedTable;
use crate::tables::information_schema::{INFORMATION_SCHEMA, InformationSchema, ListTables};
use crate::tables::open_tables::QueryTables;
use crate::tables::table_name::TableName;
use crate::type_erased::TypeErased;

/// The catalog of one query.
#[derive(Debug)]
pub(crate) struct TrinoCatalog {
    catalog: Arc<CatalogView>,
    tables: Arc<QueryTables>,
    users: Arc<dyn UserTables>,
    forbidden: Arc<BTreeSet<(String, String)>>,
    /// Creates views. Has no tables.
    context: TypeErased<SessionContext>,
    cache: Arc<TableCache>,
}

/// The tables that the query has used, by database and name in lower case. DataFusion looks up each table several
/// times.
type TableCache = AsyncMutex<HashMap<(String, String), Arc<dyn TableProvider>>>;

impl TrinoCatalog {
    pub(crate) fn new(
        catalog: Arc<CatalogView>,
        tables: Arc<QueryTables>,
        users: Arc<dyn UserTables>,
        forbidden: BTreeSet<(String, String)>,
        context: SessionContext,
    ) -> Self {
        let (forbidden, cache) = (Arc::new(forbidden), Arc::default());
        Self { catalog, tables, users, forbidden, context: TypeErased::new(context), cache }
    }
}

/// Lists tables for `information_schema`: feature groups and users' tables.
#[derive(Debug)]
struct Listing {
    catalog: Arc<CatalogView>,
    users: Arc<dyn UserTables>,
    forbidden: Arc<BTreeSet<(String, String)>>,
}

#[tonic::async_trait]
impl ListTables for Listing {
    async fn schemas(&self) -> Result<Vec<String>> {
        let of_groups =
            self.catalog.groups_with_versions().filter_map(|group| Some(catalog_name(group)?.0.to_lowercase()));
        let listed = self.users.listed().await.map_err(|error| DataFusionError::External(Box::new(error)))?;
        let names = of_groups.chain(listed.into_iter().map(|table| table.schema)).chain(["default".to_owned()]);
        Ok(names.collect::<BTreeSet<_>>().into_iter().collect())
    }

    async fn tables(&self) -> Result<Vec<ListedTable>> {
        let mut tables = self.users.listed().await.map_err(|error| DataFusionError::External(Box::new(error)))?;
        tables.extend(self.catalog.groups_with_versions().filter_map(|group| {
            let (schema, name) = catalog_name(group)?;
            let schema_of = arrow_schema(group);
            let columns = schema_of.fields().iter().filter(|field| !field.name().starts_with(RESERVED_FEATURE_PREFIX));
            let columns = columns.map(|field| (field.name().to_lowercase(), type_name(&trino_type(field.data_type()))));
            Some(ListedTable { schema: schema.to_lowercase(), name: name.to_lowercase(), columns: columns.collect() })
        }));
        tables.retain(|table| !self.forbidden.contains(&(table.schema.clone(), table.name.clone())));
        tables.sort_by(|left, right| (&left.schema, &left.name).cmp(&(&right.schema, &right.name)));
        Ok(tables)
    }
}

/// The type of a feature group's column in Trino's SQL. Times have the type `timestamp`, which has no time zone.
fn trino_type(kind: &DataType) -> DataType {
    match kind {
        DataType::Timestamp(_, Some(_)) => timestamp(),
        kind => kind.clone(),
    }
}

impl CatalogProvider for TrinoCatalog {
    fn schema_names(&self) -> Vec<String> {
        let groups =
            self.catalog.groups_with_versions().filter_map(|group| Some(catalog_name(group)?.0.to_lowercase()));
        let names: BTreeSet<String> = groups.chain(["default".to_owned()]).collect();
        names.into_iter().collect()
    }

    /// Returns a schema for any name. Whether a user's database exists is only known when a table is looked up.
    fn schema(&self, name: &str) -> Option<Arc<dyn SchemaProvider>> {
        if name.eq_ignore_ascii_case(INFORMATION_SCHEMA) {
            let listing = Listing {
                catalog: Arc::clone(&self.catalog),
                users: Arc::clone(&self.users),
                forbidden: Arc::clone(&self.forbidden),
            };
            return Some(Arc::new(InformationSchema::new(CATALOG, Arc::new(listing))));
        }
        Some(Arc::new(Database {
            cache: Arc::clone(&self.cache),
            name: name.to_owned(),
            catalog: Arc::clone(&self.catalog),
            tables: Arc::clone(&self.tables),
            users: Arc::clone(&self.users),
            forbidden: Arc::clone(&self.forbidden),
            context: self.context.clone(),
        }))
    }
}

/// The database and the table name of a group, if it is in the data catalog.
fn catalog_name(group: &FeatureGroup) -> Option<(&str, &str)> {
    let entry = group.offline.as_ref().filter(|offline| !offline.disable_glue_table_creation)?.data_catalog.as_ref()?;
    Some((&entry.database, &entry.table))
}

#[derive(Debug)]
struct Database {
    cache: Arc<TableCache>,
    name: String,
    catalog: Arc<CatalogView>,
    tables: Arc<QueryTables>,
    users: Arc<dyn UserTables>,
    forbidden: Arc<BTreeSet<(String, String)>>,
    context: TypeErased<SessionContext>,
}

impl Database {
    fn is_forbidden(&self, name: &str) -> bool {
        self.forbidden.contains(&(self.name.to_lowercase(), name.to_lowercase()))
    }

    fn group(&self, name: &str) -> Option<&Arc<FeatureGroup>> {
        self.catalog.groups_with_versions().find(|group| self.is_table_of(name, group))
    }

    fn is_table_of(&self, name: &str, group: &FeatureGroup) -> bool {
        catalog_name(group).is_some_and(|(database, table)| {
            database.eq_ignore_ascii_case(&self.name) && table.eq_ignore_ascii_case(name)
        })
    }

    /// A view of a group's table with the columns that SageMaker has.
    fn group_table<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        name: TableName<'a>,
    ) -> BoxFuture<'a, Result<Arc<dyn TableProvider>>> {
        Box::pin(async move {
            let opened = self.tables.open_named(group, name).await;
            let table =
                opened.map_err(|error| DataFusionError::External(Box::new(granary_types::Error::from(error))))?;
            let schema = table.schema();
            let columns = schema.fields().iter().filter(|field| !field.name().starts_with(RESERVED_FEATURE_PREFIX));
            let columns = columns.map(|field| renamed_column(field));
            Ok(self.context.read_table(Arc::clone(&table))?.select(columns.collect::<Vec<_>>())?.into_view())
        })
    }

    async fn user_table(&self, name: TableName<'_>) -> Result<Option<Arc<dyn TableProvider>>> {
        let found = self.users.table(&self.name, name.base).await;
        match found.map_err(|error| DataFusionError::External(Box::new(error)))? {
            None => Ok(None),
            Some(_) if name.has_suffix() => Err(DataFusionError::Plan(format!(
                "NOT_SUPPORTED: only the tables of feature groups have versions: table={}",
                name.base
            ))),
            Some(table) => user_tables::provider(&self.context, &table).map(Some),
        }
    }
}

/// Selects a column under its name in the data catalog.
fn renamed_column(field: &Field) -> Expr {
    let column = ident(field.name());
    if is_hidden(field.name()) {
        return column;
    }
    let kind = trino_type(field.data_type());
    let column = if kind == *field.data_type() { column } else { cast(column, kind) };
    column.alias(field.name().to_lowercase())
}

#[tonic::async_trait]
impl SchemaProvider for Database {
    /// Only has the feature groups. `SHOW TABLES` and Glue list users' tables.
    fn table_names(&self) -> Vec<String> {
        let names = self.catalog.groups_with_versions().filter_map(|group| catalog_name(group));
        names
            .filter(|(database, _)| database.eq_ignore_ascii_case(&self.name))
            .map(|(_, table)| table.to_lowercase())
            .filter(|table| !self.is_forbidden(table))
            .collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let (key, parts) = ((self.name.to_lowercase(), name.to_lowercase()), TableName::parse(name));
        let name = parts.base;
        let checked = self.tables.access().check_concealed(Action::ReadHistory, |group| self.is_table_of(name, group));
        checked.map_err(|error| DataFusionError::External(Box::new(error)))?;
        if self.is_forbidden(name) {
            let message =
                format!("PERMISSION_DENIED: Insufficient Lake Formation permission(s): Required Select on {name}");
            let refused = granary_types::Error::new(ErrorKind::Forbidden, message);
            return Err(DataFusionError::External(Box::new(refused)));
        }
        let mut cache = self.cache.lock().await;
        if let Some(table) = cache.get(&key) {
            return Ok(Some(Arc::clone(table)));
        }
        let table = match self.group(name) {
            Some(group) => {
                let checked = self.users.check_unambiguous(&self.name, name).await;
                checked.map_err(|error| DataFusionError::External(Box::new(error)))?;
                Some(self.group_table(group, parts).await?)
            }
            None => self.user_table(parts).await?,
        };
        cache.extend(table.clone().map(|table| (key, table)));
        Ok(table)
    }

    fn table_exist(&self, name: &str) -> bool {
        self.group(name).is_some()
    }
}
