//! The schema `information_schema`, which lists tables and columns.
//!
//! DataFusion's own implementation has Arrow's names of types, and opens every table. This one has Trino's names, and
//! only reads the catalog.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::catalog::information_schema::InformationSchemaProvider;
use datafusion::catalog::{MemTable, MemoryCatalogProviderList, SchemaProvider, TableProvider};
use datafusion::error::Result;

/// The name of the schema.
pub(crate) const INFORMATION_SCHEMA: &str = "information_schema";
/// The tables of this implementation.
const TABLES: [&str; 4] = ["columns", "schemata", "tables", "views"];
/// The tables of DataFusion's implementation that are used, for example by `SHOW FUNCTIONS`.
const DATAFUSION_TABLES: [&str; 3] = ["df_settings", "parameters", "routines"];

/// A table in `information_schema`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTable {
    /// The name of the schema or database.
    pub schema: String,
    /// The name of the table.
    pub name: String,
    /// The names and SQL types of the columns, in order.
    pub columns: Vec<(String, String)>,
}

/// Lists the schemas and tables of a catalog.
#[tonic::async_trait]
pub(crate) trait ListTables: fmt::Debug + Send + Sync {
    async fn schemas(&self) -> Result<Vec<String>>;
    async fn tables(&self) -> Result<Vec<ListedTable>>;
}

/// The schema `information_schema` of one catalog.
#[derive(Debug)]
pub(crate) struct InformationSchema {
    catalog: String,
    tables: Arc<dyn ListTables>,
}

impl InformationSchema {
    pub(crate) fn new(catalog: &str, tables: Arc<dyn ListTables>) -> Self {
        Self { catalog: catalog.to_owned(), tables }
    }

    async fn columns(&self) -> Result<RecordBatch> {
        let tables = self.tables.tables().await?;
        let rows =
            || tables.iter().flat_map(|table| table.columns.iter().enumerate().map(move |column| (table, column)));
        let count = rows().count();
        let position = |at: usize| i64::try_from(at + 1).unwrap_or(i64::MAX);
        batch([
            ("table_catalog", repeated(&self.catalog, count)),
            ("table_schema", texts(rows().map(|(table, _)| Some(table.schema.as_str())))),
            ("table_name", texts(rows().map(|(table, _)| Some(table.name.as_str())))),
            ("column_name", texts(rows().map(|(_, (_, (name, _)))| Some(name.as_str())))),
            ("ordinal_position", Arc::new(Int64Array::from_iter_values(rows().map(|(_, (at, _))| position(at))))),
            ("column_default", texts(rows().map(|_| None))),
            ("is_nullable", repeated("YES", count)),
            ("data_type", texts(rows().map(|(_, (_, (_, kind)))| Some(kind.as_str())))),
        ])
    }

    async fn tables(&self) -> Result<RecordBatch> {
        let tables = self.tables.tables().await?;
        batch([
            ("table_catalog", repeated(&self.catalog, tables.len())),
            ("table_schema", texts(tables.iter().map(|table| Some(table.schema.as_str())))),
            ("table_name", texts(tables.iter().map(|table| Some(table.name.as_str())))),
            ("table_type", repeated("BASE TABLE", tables.len())),
        ])
    }

    async fn schemata(&self) -> Result<RecordBatch> {
        let mut schemas = self.tables.schemas().await?;
        schemas.push(INFORMATION_SCHEMA.to_owned());
        batch([
            ("catalog_name", repeated(&self.catalog, schemas.len())),
            ("schema_name", texts(schemas.iter().map(|schema| Some(schema.as_str())))),
        ])
    }

    /// Always empty.
    fn views() -> Result<RecordBatch> {
        let names = ["table_catalog", "table_schema", "table_name", "view_definition"];
        batch(names.map(|name| (name, repeated("", 0))))
    }
}

fn texts<'a>(values: impl Iterator<Item = Option<&'a str>>) -> ArrayRef {
    Arc::new(values.collect::<StringArray>())
}

fn repeated(value: &str, count: usize) -> ArrayRef {
    Arc::new(StringArray::from_iter_values(std::iter::repeat_n(value, count)))
}

fn batch<const N: usize>(columns: [(&str, ArrayRef); N]) -> Result<RecordBatch> {
    let field = |(name, column): &(&str, ArrayRef)| Field::new(*name, DataType::clone(column.data_type()), true);
    let schema = Schema::new(columns.iter().map(field).collect::<Vec<_>>());
    Ok(RecordBatch::try_new(Arc::new(schema), columns.into_iter().map(|(_, column)| column).collect())?)
}

#[tonic::async_trait]
impl SchemaProvider for InformationSchema {
    fn table_names(&self) -> Vec<String> {
        TABLES.iter().chain(&DATAFUSION_TABLES).map(|name| (*name).to_owned()).collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let name = name.to_lowercase();
        let rows = match name.as_str() {
            "columns" => self.columns().await?,
            "schemata" => self.schemata().await?,
            "tables" => self.tables().await?,
            "views" => Self::views()?,
            name if DATAFUSION_TABLES.contains(&name) => {
                let provider = InformationSchemaProvider::new(Arc::new(MemoryCatalogProviderList::new()));
                return provider.table(name).await;
            }
            _ => return Ok(None),
        };
        Ok(Some(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?)))
    }

    fn table_exist(&self, name: &str) -> bool {
        TABLES.iter().chain(&DATAFUSION_TABLES).any(|table| table.eq_ignore_ascii_case(name))
    }
}
