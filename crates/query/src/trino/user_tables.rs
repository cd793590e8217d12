//! Tables that users have created with `CREATE EXTERNAL TABLE` or in Glue: files in the warehouse's object store.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::{DataFusionError, Result};
use datafusion::functions::string::expr_fn::btrim;
use datafusion::functions_nested::expr_fn::{array_element, string_to_array};
use datafusion::logical_expr::{Expr, cast, ident, lit, when};
use datafusion::object_store::ObjectMeta;
use datafusion::prelude::SessionContext;
use granary_sql::functions::csv_fields::CSV_FIELD;
use granary_sql::functions::dates::TIMESTAMP_LITERAL;
use granary_sql::plans::computed_column::derive;
use granary_sql::workarounds::file_statistics::parquet_format;
use url::Url;

use super::file_list::FileList;
use super::json_lines;
use crate::ListedTable;
use crate::tables::WAREHOUSE_URL;

/// The only column of a file whose lines Granary splits itself, and the list of a line's fields.
const LINE: &str = "granary_line";
const FIELDS: &str = "granary_fields";
/// No UTF-8 text contains these bytes.
const NO_SEPARATOR: u8 = 0xFE;
const NO_QUOTE: u8 = 0xFF;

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
    let (text, columns) = (|name: &str| Field::new(name, DataType::Utf8, true), table.columns.iter());
    let schema = Arc::new(Schema::new(match table.format {
        UserFormat::Parquet => columns.map(|(name, kind)| Field::new(name, kind.clone(), true)).collect(),
        UserFormat::Csv { quote: Some(_), .. } => columns.map(|(name, _)| text(name)).collect(),
        UserFormat::Csv { quote: None, .. } | UserFormat::Json => vec![text(LINE)],
    }));
    let (directory, format) = (location(&table.directory)?, format(&table.format, &schema));
    let files = context.read_table(Arc::new(FileList { directory, files: table.files.clone(), format, schema }))?;
    let rows = match table.format {
        UserFormat::Parquet => return Ok(files.into_view()),
        UserFormat::Csv { quote: Some(_), .. } => files,
        UserFormat::Csv { separator, .. } => {
            let no_null = lit(ScalarValue::Utf8(None));
            files
                .select([string_to_array(ident(LINE), lit(char::from(separator).to_string()), no_null).alias(FIELDS)])?
        }
        UserFormat::Json => {
            let names: Vec<String> = table.columns.iter().map(|(name, _)| name.to_lowercase()).collect();
            let list = DataType::new_list(DataType::Utf8, true);
            let fields =
                derive("fields", ident(LINE), DataType::Utf8, list, move |lines| json_lines::split(lines, &names));
            files.filter(btrim(vec![ident(LINE), lit(" \t")]).not_eq(lit("")))?.select([fields.alias(FIELDS)])?
        }
    };
    let columns = (1_i64..).zip(&table.columns).map(|(position, (name, kind))| {
        let text = match table.format {
            // The reader returns null for an empty text.
            UserFormat::Csv { quote: Some(_), .. } => when(ident(name).is_null(), lit("")).otherwise(ident(name))?,
            _ => array_element(ident(FIELDS), lit(position)),
        };
        Ok(convert_field(context, text, kind, &table.format)?.alias(name))
    });
    Ok(rows.select(columns.collect::<Result<Vec<_>>>()?)?.into_view())
}

/// An expression that converts a field of a text file to the type of its column.
fn convert_field(context: &SessionContext, text: Expr, kind: &DataType, format: &UserFormat) -> Result<Expr> {
    let text = match format {
        UserFormat::Csv { null: Some(null), quote, escape, .. } => {
            let escape = escape.filter(|_| quote.is_none()).map_or_else(String::new, |c| char::from(c).to_string());
            call(context, CSV_FIELD, vec![text, lit(null.as_str()), lit(escape)])?
        }
        _ => text,
    };
    if *kind == DataType::Utf8 {
        return Ok(text);
    }
    let parsed = match kind {
        DataType::Timestamp(..) => call(context, TIMESTAMP_LITERAL, vec![text.clone()])?,
        kind => cast(text.clone(), kind.clone()),
    };
    when(text.not_eq(lit("")), parsed).end()
}

/// Calls one of the functions in [`granary_sql::functions`].
fn call(context: &SessionContext, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
    match context.state().scalar_functions().get(name) {
        Some(function) => Ok(function.call(arguments)),
        None => Err(DataFusionError::Internal(format!("unknown function: name={name}"))),
    }
}

fn format(format: &UserFormat, schema: &Schema) -> Arc<dyn FileFormat> {
    let lines = CsvFormat::default().with_delimiter(NO_SEPARATOR).with_quote(NO_QUOTE);
    match format {
        UserFormat::Parquet => Arc::new(parquet_format(schema)),
        UserFormat::Json => Arc::new(lines.with_has_header(false)),
        UserFormat::Csv { quote: None, header, .. } => Arc::new(lines.with_has_header(*header)),
        // The reader cannot tell a missing field from an empty field, so it refuses short lines.
        UserFormat::Csv { separator, quote: Some(quote), escape, header, null: _ } => Arc::new(
            CsvFormat::default()
                .with_has_header(*header)
                .with_delimiter(*separator)
                .with_quote(*quote)
                .with_escape(*escape)
                .with_newlines_in_values(true),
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
