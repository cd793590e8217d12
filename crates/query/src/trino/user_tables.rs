//! Tables that users have created with `CREATE EXTERNAL TABLE` or in Glue: files in the warehouse's object store.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields, Schema};
use datafusion::catalog::TableProvider;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::{DataFusionError, Result};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions::string::expr_fn::btrim;
use datafusion::logical_expr::{Expr, cast, ident, lit, when};
use datafusion::object_store::ObjectMeta;
use datafusion::prelude::SessionContext;
use url::Url;

use super::file_list::FileList;
use super::functions::csv_fields::CSV_FIELD;
use super::functions::dates::TIMESTAMP_LITERAL;
use super::json_lines;
use crate::ListedTable;
use crate::sql::WAREHOUSE_URL;
use crate::sql::tables::computed_column::derive;
use crate::sql::workarounds::file_statistics::parquet_format;

/// The only column of a JSON file, before and after its lines are parsed.
const LINE: &str = "granary_line";
const ROW: &str = "granary_row";

/// The format of the files of a user's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserFormat {
    /// Text files with separated fields.
    Csv {
        /// The byte between fields.
        separator: u8,
        /// The byte around fields that contain separators.
        quote: Option<u8>,
        /// The escape character. With `quote`, only used in quotes.
        escape: Option<u8>,
        /// The text for null. Without it, columns of texts have no nulls.
        null: Option<String>,
        /// Whether the first line of each file is a header.
        header: bool,
    },
    /// Parquet. Columns are matched by name, in any case.
    Parquet,
    /// JSON, with one object in each line.
    Json,
}

/// A table that a user created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserTable {
    /// The names and types of the columns, in order.
    pub columns: Vec<(String, DataType)>,
    /// The directory in the warehouse's object store, without a slash at either end. All files below it belong to the
    /// table.
    pub directory: String,
    /// The files below the directory when the permissions were checked; `None` for a caller who may read everything.
    pub files: Option<Vec<ObjectMeta>>,
    /// The format of the files.
    pub format: UserFormat,
}

/// Finds the tables that users have created, and checks permissions.
#[tonic::async_trait]
pub trait UserTables: Send + Sync + fmt::Debug {
    /// Finds a table by its name in lower case.
    ///
    /// # Errors
    /// When the look-up fails, the caller may not read the files, or the format of the table is not supported.
    async fn table(&self, database: &str, name: &str) -> Result<Option<UserTable>, granary_types::Error>;

    /// Refuses the name of a feature group's table if a user's table has it too. The meta group does not know the
    /// tables of users, so it accepts such a group.
    ///
    /// # Errors
    /// `Invalid` then; others when the look-up fails.
    async fn check_unambiguous(&self, database: &str, name: &str) -> Result<(), granary_types::Error>;

    /// Lists the tables that the caller may see.
    ///
    /// # Errors
    /// When the look-up fails.
    async fn listed(&self) -> Result<Vec<ListedTable>, granary_types::Error>;

    /// Lists database and name, in lower case, of all tables that the caller may not read, including those of feature
    /// groups.
    ///
    /// # Errors
    /// When the look-up fails.
    async fn forbidden(&self) -> Result<BTreeSet<(String, String)>, granary_types::Error>;
}

/// A provider for the files of a user's table.
///
/// All fields of text files are read as texts and then converted, so that an empty field becomes null if it is no value
/// of the column's type.
pub(super) fn provider(context: &SessionContext, table: &UserTable) -> Result<Arc<dyn TableProvider>> {
    let columns: Fields = table.columns.iter().map(|(name, kind)| Field::new(name, kind.clone(), true)).collect();
    let text = |name: &str| Field::new(name, DataType::Utf8, true);
    let schema = Arc::new(Schema::new(match table.format {
        UserFormat::Parquet => columns.clone(),
        UserFormat::Csv { .. } => columns.iter().map(|column| text(column.name())).collect(),
        UserFormat::Json => vec![text(LINE)].into(),
    }));
    let (directory, format) = (location(&table.directory)?, format(&table.format, &schema));
    let files = context.read_table(Arc::new(FileList { directory, files: table.files.clone(), format, schema }))?;
    let rows = match table.format {
        UserFormat::Parquet => files,
        UserFormat::Csv { .. } => {
            let columns = table.columns.iter().map(|(name, kind)| convert_field(context, name, kind, &table.format));
            files.select(columns.collect::<Result<Vec<_>>>()?)?
        }
        UserFormat::Json => {
            let row = DataType::Struct(columns.clone());
            let row = derive("row", ident(LINE), DataType::Utf8, row, move |lines| json_lines::parse(lines, &columns));
            let lines = files.filter(btrim(vec![ident(LINE), lit(" \t")]).not_eq(lit("")))?;
            let columns = table.columns.iter().map(|(name, _)| get_field(ident(ROW), name.as_str()).alias(name));
            lines.select([row.alias(ROW)])?.select(columns.collect::<Vec<_>>())?
        }
    };
    Ok(rows.into_view())
}

/// An expression that converts a field of a text file to the type of its column.
fn convert_field(context: &SessionContext, name: &str, kind: &DataType, format: &UserFormat) -> Result<Expr> {
    // The reader returns null for an empty text.
    let text = when(ident(name).is_null(), lit("")).otherwise(ident(name))?;
    let text = match format {
        UserFormat::Csv { null: Some(null), quote, escape, .. } => {
            let escape = escape.filter(|_| quote.is_none()).map_or_else(String::new, |c| char::from(c).to_string());
            call(context, CSV_FIELD, vec![text, lit(null.as_str()), lit(escape)])?
        }
        _ => text,
    };
    if *kind == DataType::Utf8 {
        return Ok(text.alias(name));
    }
    let parsed = match kind {
        DataType::Timestamp(..) => call(context, TIMESTAMP_LITERAL, vec![text.clone()])?,
        kind => cast(text.clone(), kind.clone()),
    };
    Ok(when(text.not_eq(lit("")), parsed).end()?.alias(name))
}

/// Calls one of the functions in [`super::functions`].
fn call(context: &SessionContext, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
    match context.state().scalar_functions().get(name) {
        Some(function) => Ok(function.call(arguments)),
        None => Err(DataFusionError::Internal(format!("unknown function: name={name}"))),
    }
}

fn format(format: &UserFormat, schema: &Schema) -> Arc<dyn FileFormat> {
    match format {
        UserFormat::Parquet => Arc::new(parquet_format(schema)),
        // JSON has neither of these bytes, so each line is one field.
        UserFormat::Json => Arc::new(CsvFormat::default().with_has_header(false).with_delimiter(1).with_quote(0xFF)),
        UserFormat::Csv { separator, quote, escape, header, null: _ } => Arc::new(
            CsvFormat::default()
                .with_has_header(*header)
                .with_delimiter(*separator)
                // No UTF-8 text contains this byte, so there are no quotes.
                .with_quote(quote.unwrap_or(0xFF))
                .with_escape(*escape)
                .with_newlines_in_values(quote.is_some())
                .with_truncated_rows(true),
        ),
    }
}

fn location(directory: &str) -> Result<ListingTableUrl> {
    let mut url = Url::parse(WAREHOUSE_URL).map_err(|error| DataFusionError::External(Box::new(error)))?;
    url.path_segments_mut()
        .map_err(|()| DataFusionError::Internal("the warehouse's URL has no path".to_owned()))?
        .pop_if_empty()
        .extend(directory.split('/'))
        .push("");
    ListingTableUrl::try_new(url, None)
}
