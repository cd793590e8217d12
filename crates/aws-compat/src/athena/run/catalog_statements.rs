//! Runs the statements that define or describe the tables and databases of the data catalog.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use granary_auth::{Action, AuditEntry};
use granary_query::Permit;
use serde_json::{Map, Value, json};

use super::{ExecutionError, QueryRun, check_names, check_parquet, check_types, count_column, directory};
use crate::access::audited;
use crate::athena::executions::Column;
use crate::athena::statement::{CreateTable, CreateTableAs, Statement, TableName};
use crate::glue::Table;
use crate::hive::{PARQUET_INPUT, PARQUET_OUTPUT, PARQUET_SERDE, has_hive_type, hive_type_name};
use crate::json::AwsError;

/// A table to create after its files are written.
#[derive(Debug)]
pub(super) struct NewTable {
    database: String,
    name: String,
    input: Map<String, Value>,
}

impl QueryRun<'_> {
    /// Creates a table whose files are written.
    pub(super) async fn create_new_table(&mut self, table: NewTable) -> Result<(), ExecutionError> {
        let NewTable { database, name, input } = table;
        if !self.store_table(&database, &name, input).await? {
            return Err(already_exists(&database, &name));
        }
        self.progress.created_table = Some((database, name));
        self.progress.columns = vec![count_column()];
        Ok(())
    }

    /// Adds a table to the data catalog; returns `false` if the name is taken.
    async fn store_table(&self, database: &str, name: &str, input: Map<String, Value>) -> Result<bool, AwsError> {
        let entry = self.glue.authorize_change(Action::GlueCreateTable, &[database, name], Some(&input))?;
        audit(entry, self.glue.create_table(database, input).await)
    }

    pub(super) async fn create_table_as(
        &mut self,
        permit: Permit,
        table: CreateTableAs,
    ) -> Result<Option<NewTable>, ExecutionError> {
        check_parquet(&table.properties)?;
        let (database, name) = self.resolved(&table.name);
        self.glue.authorize(Action::GlueCreateTable, &[&database, &name])?;
        self.glue.check_database(&database).await?;
        if self.glue.table(&database, &name).await?.is_some() {
            return if table.if_not_exists { Ok(None) } else { Err(already_exists(&database, &name)) };
        }
        let output = self.output_directory();
        let location = table
            .properties
            .get("external_location")
            .map_or_else(|| format!("{output}tables/{}/", self.id), |at| directory(at));
        self.check_empty(&location).await?;
        let rows = self.query(permit, table.query).await?;
        let schema = Arc::clone(rows.schema());
        check_names(&schema)?;
        check_types(&schema, |kind| !has_hive_type(kind))?;
        let file = if table.with_data { self.write_parquet(rows, &location).await? } else { None };
        self.write_manifest(&output, file).await?;
        let columns =
            schema.fields().iter().map(|field| (field.name().to_lowercase(), hive_type_name(field.data_type())));
        let input = table_input(&TableDefinition {
            name: name.clone(),
            columns: columns.collect(),
            location,
            formats: [PARQUET_INPUT.to_owned(), PARQUET_OUTPUT.to_owned()],
            serde: PARQUET_SERDE.to_owned(),
            serde_properties: BTreeMap::from([("serialization.format".to_owned(), "1".to_owned())]),
            properties: BTreeMap::from([("classification".to_owned(), "parquet".to_owned())]),
        });
        Ok(Some(NewTable { database, name, input }))
    }

    pub(super) async fn create_table(&mut self, table: CreateTable) -> Result<(), ExecutionError> {
        let (database, name) = self.resolved(&table.name);
        self.check_location(&table.location)?;
        let input = table_input(&TableDefinition {
            name: name.clone(),
            columns: table.columns,
            location: table.location,
            formats: [table.input_format, table.output_format],
            serde: table.serde,
            serde_properties: table.serde_properties,
            properties: table.properties,
        });
        let created = self.store_table(&database, &name, input).await?;
        if !created && !table.if_not_exists {
            return Err(already_exists(&database, &name));
        }
        self.write_lines(&[]).await
    }

    pub(super) async fn catalog_statement(&mut self, statement: Statement) -> Result<(), ExecutionError> {
        let glue = &self.glue;
        match statement {
            Statement::DropTable { name, if_exists } => {
                let (database, name) = self.resolved(&name);
                let entry = glue.authorize_change(Action::GlueDeleteTable, &[&database, &name], None)?;
                if !audit(entry, glue.drop_table(&database, &name).await)? && !if_exists {
                    return Err(ExecutionError::user(format!("TABLE_NOT_FOUND: Table not found {name}")));
                }
                self.write_lines(&[]).await
            }
            Statement::CreateDatabase { name, if_not_exists } => {
                let input = Map::from_iter([("Name".to_owned(), Value::from(name.clone()))]);
                let entry = glue.authorize_change(Action::GlueCreateDatabase, &[&name], None)?;
                if !audit(entry, glue.create_database(input).await)? && !if_not_exists {
                    return Err(ExecutionError::user(format!("SCHEMA_ALREADY_EXISTS: Database {name} already exists")));
                }
                self.write_lines(&[]).await
            }
            Statement::DropDatabase { name, if_exists, cascade } => {
                glue.authorize(Action::GlueDeleteDatabase, &[&name])?;
                if !cascade && !glue.table_names(&name).await?.is_empty() {
                    return Err(ExecutionError::user(format!(
                        "SCHEMA_NOT_EMPTY: Database {name} is not empty. One or more tables exist."
                    )));
                }
                let entry = glue.authorize_change(Action::GlueDeleteDatabase, &[&name], None)?;
                if !audit(entry, glue.delete_database(&name).await)? && !if_exists {
                    return Err(ExecutionError::user(format!("SCHEMA_NOT_FOUND: Database {name} cannot be dropped")));
                }
                self.write_lines(&[]).await
            }
            statement => self.show(statement).await,
        }
    }

    /// Runs a statement that describes the data catalog.
    async fn show(&mut self, statement: Statement) -> Result<(), ExecutionError> {
        let glue = &self.glue;
        match statement {
            Statement::ShowDatabases { like } => {
                glue.authorize(Action::GlueGetDatabases, &[])?;
                let names = matching(glue.databases().await?, like.as_deref());
                self.progress.columns = vec![text_column("database_name")];
                self.write_lines(&names).await
            }
            Statement::ShowTables { database, like } => {
                let database = database.unwrap_or_else(|| self.submission.database.clone());
                glue.authorize(Action::GlueGetTables, &[&database])?;
                glue.check_database(&database).await?;
                let names = matching(glue.visible_names(&database).await?, like.as_deref());
                self.progress.columns = vec![text_column("tab_name")];
                self.write_lines(&names).await
            }
            Statement::ShowColumns { name } => {
                let names: Vec<String> = self.columns_of(&name).await?.into_iter().map(|(name, _)| name).collect();
                self.progress.columns = vec![text_column("field")];
                self.write_lines(&names).await
            }
            Statement::Describe { name } => {
                let columns = self.columns_of(&name).await?;
                let lines: Vec<String> = columns.into_iter().map(|(name, kind)| format!("{name}\t{kind}\t")).collect();
                self.progress.columns = ["col_name", "data_type", "comment"].map(text_column).into();
                self.write_lines(&lines).await
            }
            Statement::ShowCreateTable { name } => {
                let (database, table) = self.table_of(&name).await?;
                self.progress.columns = vec![text_column("createtab_stmt")];
                self.write_lines(&table.create_statement(&database)).await
            }
            Statement::ShowProperties { name } => {
                let (_, table) = self.table_of(&name).await?;
                let lines: Vec<String> =
                    table.texts("Parameters").into_iter().map(|(name, value)| format!("{name}\t{value}")).collect();
                self.progress.columns = ["prpt_name", "prpt_value"].map(text_column).into();
                self.write_lines(&lines).await
            }
            // Tables have no partitions.
            Statement::ShowPartitions { name } | Statement::Repair { name } => {
                self.columns_of(&name).await?;
                self.write_lines(&[]).await
            }
            other => Err(ExecutionError {
                retry_after: None,
                reason: format!("GENERIC_INTERNAL_ERROR: no way to run {other:?}"),
                users_fault: false,
            }),
        }
    }

    async fn write_lines(&mut self, lines: &[String]) -> Result<(), ExecutionError> {
        let text = lines.iter().fold(String::new(), |mut text, line| {
            text.push_str(line);
            text.push('\n');
            text
        });
        let output = self.submission.output.clone();
        self.write_object(&output, text).await
    }

    fn resolved(&self, name: &TableName) -> (String, String) {
        (name.database.clone().unwrap_or_else(|| self.submission.database.clone()), name.table.clone())
    }

    /// A table that the caller may describe, and its database.
    async fn table_of(&self, name: &TableName) -> Result<(String, Table), ExecutionError> {
        let (database, name) = self.resolved(name);
        self.glue.authorize(Action::GlueGetTable, &[&database, &name])?;
        let table = self.glue.visible_table(&database, &name).await?;
        let missing = || ExecutionError::user(format!("TABLE_NOT_FOUND: Table {database}.{name} does not exist"));
        let table = table.ok_or_else(missing)?;
        Ok((database, table))
    }

    /// The names and Hive types of a table's columns.
    async fn columns_of(&self, name: &TableName) -> Result<Vec<(String, String)>, ExecutionError> {
        Ok(self.table_of(name).await?.1.columns())
    }
}

/// Writes the entry of a change to the audit log. `false` is the result if there was nothing to create or delete.
fn audit(entry: AuditEntry, changed: Result<bool, AwsError>) -> Result<bool, AwsError> {
    if changed == Ok(false) {
        entry.failed("nothing was changed");
        return changed;
    }
    audited(entry, changed)
}

fn already_exists(database: &str, name: &str) -> ExecutionError {
    ExecutionError::user(format!("TABLE_ALREADY_EXISTS: Table '{database}.{name}' already exists"))
}

fn text_column(name: &str) -> Column {
    Column { name: name.to_owned(), kind: "string".to_owned(), precision: 0, scale: 0 }
}

/// The names that match a pattern of `SHOW`: `*` matches any text, and `|` separates alternatives.
fn matching(names: Vec<String>, pattern: Option<&str>) -> Vec<String> {
    let Some(pattern) = pattern else { return names };
    let mut expression = String::from("^(?:");
    for c in pattern.to_lowercase().chars() {
        match c {
            '*' | '%' => expression.push_str(".*"),
            '|' => expression.push('|'),
            c => expression.push_str(&regex::escape(&c.to_string())),
        }
    }
    let _ = write!(expression, ")$");
    match regex::Regex::new(&expression) {
        Ok(expression) => names.into_iter().filter(|name| expression.is_match(name)).collect(),
        Err(_) => Vec::new(),
    }
}

/// The definition of a table that a statement creates.
struct TableDefinition {
    name: String,
    columns: Vec<(String, String)>,
    location: String,
    /// The input and the output format.
    formats: [String; 2],
    serde: String,
    serde_properties: BTreeMap<String, String>,
    properties: BTreeMap<String, String>,
}

/// Converts the definition to Glue's `TableInput`.
fn table_input(definition: &TableDefinition) -> Map<String, Value> {
    let columns: Vec<Value> =
        definition.columns.iter().map(|(name, kind)| json!({ "Name": name, "Type": kind })).collect();
    let mut parameters = definition.properties.clone();
    parameters.insert("EXTERNAL".to_owned(), "TRUE".to_owned());
    let input = json!({
        "Name": definition.name,
        "StorageDescriptor": {
            "Columns": columns,
            "Location": definition.location,
            "InputFormat": definition.formats[0],
            "OutputFormat": definition.formats[1],
            "SerdeInfo": { "SerializationLibrary": definition.serde, "Parameters": definition.serde_properties },
        },
        "PartitionKeys": [],
        "TableType": "EXTERNAL_TABLE",
        "Parameters": parameters,
    });
    match input {
        Value::Object(members) => members,
        _ => Map::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_show_are_not_regular_expressions() {
        let names = ["a_1", "a.1", "b"].map(str::to_owned).to_vec();
        assert_eq!(matching(names.clone(), Some("a*")), ["a_1", "a.1"]);
        assert_eq!(matching(names.clone(), Some("a.1|b")), ["a.1", "b"]);
        assert_eq!(matching(names.clone(), Some("(")), Vec::<String>::new());
        assert_eq!(matching(names, None).len(), 3);
    }
}
