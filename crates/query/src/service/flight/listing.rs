//! Flight SQL's lists of catalogs, schemas, tables and properties of the server.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow_flight::error::FlightError;
use arrow_flight::sql::metadata::SqlInfoDataBuilder;
use arrow_flight::sql::{
    CommandGetCatalogs, CommandGetDbSchemas, CommandGetSqlInfo, CommandGetTableTypes, CommandGetTables, SqlInfo,
    SqlSupportedTransaction,
};
use granary_auth::{Action, Caller};
use granary_catalog::CatalogView;
use granary_offline_store::arrow_schema;
use granary_sql::{CATALOG, SCHEMA};
use granary_types::ApiError;

use crate::{Error, GroupAccess};

const TABLE_TYPE: &str = "TABLE";
/// The most table types or properties that a command may ask for. Each is a pass over the list.
const FILTERS_MAX: usize = 1_000;

/// A list, with its filter.
#[derive(Debug)]
pub(super) enum Listing {
    Catalogs,
    Schemas(CommandGetDbSchemas),
    Tables(CommandGetTables),
    TableTypes,
    SqlInfo(CommandGetSqlInfo),
}

/// A table under one of its names.
struct Table {
    schema: String,
    name: String,
    columns: Schema,
}

impl Listing {
    /// The list, with the groups that the caller sees.
    pub(super) fn rows(self, caller: &Caller, catalog: Arc<CatalogView>) -> Result<RecordBatch, Error> {
        let (filters, tables) = match &self {
            Self::Schemas(_) => (0, tables(caller, catalog)?),
            Self::Tables(filter) => (filter.table_types.len(), tables(caller, catalog)?),
            Self::SqlInfo(filter) => (filter.info.len(), Vec::new()),
            Self::Catalogs | Self::TableTypes => (0, Vec::new()),
        };
        if filters > FILTERS_MAX {
            return Err(
                ApiError::invalid(format!("a list has at most {FILTERS_MAX} filters: filters={filters}")).into()
            );
        }
        Ok(self.build(&tables).map_err(|error| ArrowError::ExternalError(Box::new(error)))?)
    }

    fn build(self, tables: &[Table]) -> Result<RecordBatch, FlightError> {
        match self {
            Self::Catalogs => {
                let mut rows = CommandGetCatalogs {}.into_builder();
                rows.append(CATALOG);
                rows.build()
            }
            Self::Schemas(filter) => {
                let mut rows = filter.into_builder();
                let names: BTreeSet<&str> = tables.iter().map(|table| table.schema.as_str()).chain([SCHEMA]).collect();
                names.into_iter().for_each(|name| rows.append(CATALOG, name));
                rows.build()
            }
            Self::Tables(filter) => {
                let mut rows = filter.into_builder();
                for table in tables {
                    rows.append(CATALOG, &table.schema, &table.name, TABLE_TYPE, &table.columns)?;
                }
                rows.build()
            }
            Self::TableTypes => {
                let mut rows = CommandGetTableTypes {}.into_builder();
                rows.append(TABLE_TYPE);
                rows.build()
            }
            Self::SqlInfo(filter) => filter.into_builder(&sql_info().build()?).build(),
        }
    }
}

/// The tables of the groups that a caller sees, with the columns that `SELECT *` returns to it.
fn tables(caller: &Caller, catalog: Arc<CatalogView>) -> Result<Vec<Table>, ApiError> {
    let (access, mut tables) = (GroupAccess::new(caller, catalog)?, Vec::new());
    for group in access.visible().groups() {
        let Some(offline) = &group.offline else { continue };
        let hidden = caller.may_read(Action::ReadHistory, group)?.unwrap_or_default();
        let is_hidden = |name: &str| group.schema.by_name(name).is_some_and(|feature| hidden.contains(feature.ordinal));
        let mut fields = arrow_schema(group).fields().to_vec();
        fields.retain(|field| !is_hidden(field.name()));
        let columns = Schema::new(fields);
        if let Some(entry) = &offline.data_catalog {
            tables.push(Table { schema: entry.database.clone(), name: entry.table.clone(), columns: columns.clone() });
        }
        tables.push(Table { schema: SCHEMA.to_owned(), name: group.name.clone(), columns });
    }
    Ok(tables)
}

fn sql_info() -> SqlInfoDataBuilder {
    let mut info = SqlInfoDataBuilder::new();
    for (name, text) in [
        (SqlInfo::FlightSqlServerName, "Granary"),
        (SqlInfo::FlightSqlServerVersion, env!("CARGO_PKG_VERSION")),
        (SqlInfo::FlightSqlServerArrowVersion, arrow::ARROW_VERSION),
        (SqlInfo::SqlIdentifierQuoteChar, "\""),
        (SqlInfo::SqlSearchStringEscape, "\\"),
        (SqlInfo::SqlExtraNameCharacters, ""),
        (SqlInfo::SqlCatalogTerm, "catalog"),
        (SqlInfo::SqlSchemaTerm, "schema"),
        (SqlInfo::SqlProcedureTerm, "procedure"),
    ] {
        info.append(name, text);
    }
    for name in [
        SqlInfo::FlightSqlServerReadOnly,
        SqlInfo::FlightSqlServerSql,
        SqlInfo::SqlCatalogAtStart,
        SqlInfo::SqlSupportsColumnAliasing,
    ] {
        info.append(name, true);
    }
    for name in [
        SqlInfo::FlightSqlServerSubstrait,
        SqlInfo::FlightSqlServerCancel,
        SqlInfo::FlightSqlServerBulkIngestion,
        SqlInfo::SqlDdlCatalog,
        SqlInfo::SqlDdlSchema,
        SqlInfo::SqlDdlTable,
        SqlInfo::SqlTransactionsSupported,
        SqlInfo::SqlBatchUpdatesSupported,
        SqlInfo::SqlSavepointsSupported,
        SqlInfo::SqlStoredProceduresSupported,
        SqlInfo::SqlNamedParametersSupported,
    ] {
        info.append(name, false);
    }
    info.append(SqlInfo::FlightSqlServerTransaction, SqlSupportedTransaction::None as i32);
    info
}
