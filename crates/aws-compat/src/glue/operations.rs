//! Glue's operations on databases, tables and partitions.

use granary_api::aws::Call;
use granary_auth::{Action, AuditEntry, Resource};
use granary_types::Error;
use regex::{Regex, RegexBuilder};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Database, Glue, Table, normalized_name, not_found, store_failed};
use crate::access::{self, audited};
use crate::json::{AwsError, JsonResult, epoch_seconds, operation_name, paginate, parse_body};
use crate::registered_locations::LocationSet;
use crate::table_permissions::Permission;
use crate::table_permissions::open_to_everybody;

/// The most items of a page, as on AWS.
const PAGE_MAX: usize = 100;
/// The most tables that one call deletes, as on AWS.
const DELETED_MAX: usize = 100;
/// The memory limit of a compiled expression, in bytes.
const EXPRESSION_BYTES_MAX: usize = 1 << 20;

/// The members of all operations. Each operation checks those that it needs.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct GlueRequest {
    name: Option<String>,
    database_name: Option<String>,
    table_name: Option<String>,
    database_input: Option<Map<String, Value>>,
    table_input: Option<Map<String, Value>>,
    tables_to_delete: Vec<String>,
    expression: Option<String>,
    search_text: Option<String>,
    next_token: Option<String>,
    max_results: Option<usize>,
    version_id: Option<String>,
}

impl GlueRequest {
    fn name(&self) -> Result<String, AwsError> {
        normalized_name(self.name.as_deref().ok_or_else(|| missing("Name"))?)
    }

    fn database(&self) -> Result<String, AwsError> {
        normalized_name(self.database_name.as_deref().ok_or_else(|| missing("DatabaseName"))?)
    }

    fn page_size(&self) -> usize {
        self.max_results.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX)
    }
}

fn missing(member: &str) -> AwsError {
    AwsError::new("InvalidInputException", format!("{member} is missing"))
}

impl Glue {
    pub(super) async fn run(&self, call: &Call) -> JsonResult {
        let unknown = || AwsError::unknown_operation(call.target().unwrap_or_default());
        let action = access::action("glue", operation_name(call)).ok_or_else(unknown)?;
        let request: Result<GlueRequest, _> = parse_body(call);
        let entry = self.authorize_request(action, request.as_ref().unwrap_or(&GlueRequest::default()))?;
        let reply = async { self.dispatch(action, request?).await }.await;
        match entry {
            Some(entry) => audited(entry, reply),
            None => reply,
        }
    }

    /// Checks the action on what a request names. Returns the entry for the audit log if it is a change.
    fn authorize_request(&self, action: Action, request: &GlueRequest) -> Result<Option<AuditEntry>, Error> {
        let [database, name, table] = [&request.database_name, &request.name, &request.table_name]
            .map(|name| name.as_deref().unwrap_or_default());
        let [new_database, new_table] = [&request.database_input, &request.table_input]
            .map(|input| input.as_ref().and_then(|input| input.get("Name")?.as_str()).unwrap_or_default());
        let check = |names: &[&str]| self.authorize(action, names).map(|()| None);
        let change = |names: &[&str]| self.authorize_change(action, names, request.table_input.as_ref()).map(Some);
        match action {
            Action::GlueGetDatabases | Action::GlueSearchTables => check(&[]),
            Action::GlueGetDatabase => check(&[name]),
            Action::GlueGetTables => check(&[database]),
            Action::GlueGetTable => check(&[database, name]),
            Action::GlueGetPartitions => check(&[database, table]),
            Action::GlueCreateDatabase => change(&[new_database]),
            Action::GlueDeleteDatabase => change(&[name]),
            Action::GlueCreateTable | Action::GlueUpdateTable => change(&[database, new_table]),
            Action::GlueDeleteTable => change(&[database, name]),
            // Each table gets an entry of its own when it is deleted.
            Action::GlueBatchDeleteTable if (1..=DELETED_MAX).contains(&request.tables_to_delete.len()) => {
                request.tables_to_delete.iter().try_fold(None, |_, table| check(&[database, table]))
            }
            _ => change(&[database]),
        }
    }

    async fn dispatch(&self, action: Action, request: GlueRequest) -> JsonResult {
        match action {
            Action::GlueGetDatabase => self.get_database(&request).await,
            Action::GlueGetDatabases => self.get_databases(&request).await,
            Action::GlueCreateDatabase => self.handle_create_database(request).await,
            Action::GlueDeleteDatabase => self.handle_delete_database(&request).await,
            Action::GlueGetTable => self.get_table(&request).await,
            Action::GlueGetTables => self.get_tables(&request).await,
            Action::GlueSearchTables => self.search_tables(&request).await,
            Action::GlueCreateTable => self.handle_create_table(request).await,
            Action::GlueUpdateTable => self.update_table(request).await,
            Action::GlueDeleteTable => self.handle_delete_table(&request).await,
            Action::GlueBatchDeleteTable => self.batch_delete_table(&request).await,
            Action::GlueGetPartitions => self.get_partitions(&request).await,
            _ => Err(AwsError::unknown_operation(action.name())),
        }
    }

    async fn get_database(&self, request: &GlueRequest) -> JsonResult {
        let name = request.name()?;
        self.check_database(&name).await?;
        Ok(json!({ "Database": self.described_database(&name).await? }))
    }

    async fn get_databases(&self, request: &GlueRequest) -> JsonResult {
        let names = self.databases().await?;
        let (names, next) = paginate(&names, String::as_str, request.next_token.as_deref(), request.page_size());
        let mut databases = Vec::with_capacity(names.len());
        for name in names {
            databases.push(self.described_database(name).await?);
        }
        Ok(json!({ "DatabaseList": databases, "NextToken": next }))
    }

    async fn described_database(&self, name: &str) -> Result<Value, AwsError> {
        let stored = self.user_database(name).await?;
        let Database { mut input, created_ms } = stored.unwrap_or(Database { input: Map::new(), created_ms: 0 });
        input.insert("Name".to_owned(), name.into());
        input.insert("CreateTime".to_owned(), epoch_seconds(created_ms).into());
        Ok(Value::Object(input))
    }

    async fn handle_create_database(&self, request: GlueRequest) -> JsonResult {
        let input = request.database_input.ok_or_else(|| missing("DatabaseInput"))?;
        if input.get("CreateTableDefaultPermissions").is_some_and(|it| *it != open_to_everybody()) {
            let message = "every table begins with ALL for IAM_ALLOWED_PRINCIPALS: revoke it from single tables";
            return Err(AwsError::new("InvalidInputException", message));
        }
        if self.create_database(input).await? {
            return Ok(json!({}));
        }
        Err(AwsError::new("AlreadyExistsException", "Database already exists."))
    }

    async fn handle_delete_database(&self, request: &GlueRequest) -> JsonResult {
        let name = request.name()?;
        self.check_database(&name).await?;
        if self.delete_database(&name).await? {
            return Ok(json!({}));
        }
        Err(AwsError::new("InvalidInputException", format!("Database {name} belongs to feature groups, and stays")))
    }

    async fn get_table(&self, request: &GlueRequest) -> JsonResult {
        let (database, name) = (request.database()?, request.name()?);
        self.check_database(&database).await?;
        let table = self.visible_table(&database, &name).await?.ok_or_else(|| not_found("Table", &name))?;
        Ok(json!({ "Table": describe_table(&database, table, &self.registered().await?) }))
    }

    async fn get_tables(&self, request: &GlueRequest) -> JsonResult {
        let database = request.database()?;
        self.check_database(&database).await?;
        let mut names = self.visible_names(&database).await?;
        if let Some(expression) = request.expression.as_deref().filter(|expression| !expression.is_empty()) {
            let expression = compile_expression(expression)?;
            names.retain(|name| expression.is_match(name));
        }
        let (names, next) = paginate(&names, String::as_str, request.next_token.as_deref(), request.page_size());
        let registered = self.registered().await?;
        let mut tables = Vec::with_capacity(names.len());
        for name in names {
            // A table may have been deleted since the names were listed.
            if let Some(table) = self.table(&database, name).await? {
                tables.push(describe_table(&database, table, &registered));
            }
        }
        Ok(json!({ "TableList": tables, "NextToken": next }))
    }

    /// Searches the names of tables for a text. Clients without their own search use only this filter.
    async fn search_tables(&self, request: &GlueRequest) -> JsonResult {
        let text = request.search_text.as_deref().unwrap_or_default().trim_matches('"').to_lowercase();
        let mut full_names = Vec::new();
        for database in self.databases().await? {
            let names = self.visible_names(&database).await?;
            full_names.extend(names.into_iter().map(|name| format!("{database}/{name}")));
        }
        full_names.retain(|full_name| full_name.contains(&text));
        let (full_names, next) =
            paginate(&full_names, String::as_str, request.next_token.as_deref(), request.page_size());
        let registered = self.registered().await?;
        let mut tables = Vec::with_capacity(full_names.len());
        for full_name in full_names {
            let Some((database, name)) = full_name.split_once('/') else { continue };
            if let Some(table) = self.table(database, name).await? {
                tables.push(describe_table(database, table, &registered));
            }
        }
        Ok(json!({ "TableList": tables, "NextToken": next }))
    }

    async fn handle_create_table(&self, request: GlueRequest) -> JsonResult {
        let database = request.database()?;
        let input = request.table_input.ok_or_else(|| missing("TableInput"))?;
        if self.create_table(&database, input).await? {
            return Ok(json!({}));
        }
        Err(AwsError::new("AlreadyExistsException", "Table already exists."))
    }

    async fn update_table(&self, request: GlueRequest) -> JsonResult {
        let database = request.database()?;
        self.check_database(&database).await?;
        let mut input = request.table_input.ok_or_else(|| missing("TableInput"))?;
        let name = normalized_name(input.get("Name").and_then(Value::as_str).unwrap_or_default())?;
        self.check_permission(&database, &name, Permission::Alter).await?;
        if let Some(group) = self.group(&database, &name) {
            self.caller.authorize(Action::WriteHistory, Resource::Group(&group))?;
            return self.update_group(&group, request.version_id.as_deref(), &input).await;
        }
        let stored = self.user_table(&database, &name).await?.ok_or_else(|| not_found("Table", &name))?;
        check_version(request.version_id.as_deref(), stored.version)?;
        super::check_columns(&input)?;
        input.insert("Name".to_owned(), name.clone().into());
        let updated_ms = self.runtime.now_millis();
        let table = Table { input, created_ms: stored.created_ms, updated_ms, version: stored.version + 1 };
        self.documents.put(&self.table_path(&database, &name), &table).await.map_err(|e| store_failed(&e))?;
        Ok(json!({}))
    }

    async fn handle_delete_table(&self, request: &GlueRequest) -> JsonResult {
        let (database, name) = (request.database()?, request.name()?);
        self.check_database(&database).await?;
        if self.drop_table(&database, &name).await? { Ok(json!({})) } else { Err(not_found("Table", &name)) }
    }

    async fn batch_delete_table(&self, request: &GlueRequest) -> JsonResult {
        let database = request.database()?;
        self.check_database(&database).await?;
        if request.tables_to_delete.len() > DELETED_MAX {
            let message = format!("TablesToDelete has at most {DELETED_MAX} names");
            return Err(AwsError::new("InvalidInputException", message));
        }
        let mut errors = Vec::new();
        for sent in &request.tables_to_delete {
            let entry = self.authorize_change(Action::GlueBatchDeleteTable, &[&database, sent], None)?;
            let deleted = match normalized_name(sent) {
                Ok(name) => self.drop_table(&database, &name).await,
                Err(error) => Err(error),
            };
            let deleted = deleted.and_then(|existed| existed.then_some(()).ok_or_else(|| not_found("Table", sent)));
            let Err(error) = audited(entry, deleted) else { continue };
            let detail = json!({ "ErrorCode": error.code, "ErrorMessage": error.message });
            errors.push(json!({ "TableName": sent, "ErrorDetail": detail }));
        }
        Ok(json!({ "Errors": errors }))
    }

    async fn get_partitions(&self, request: &GlueRequest) -> JsonResult {
        let database = request.database()?;
        self.check_database(&database).await?;
        let name = normalized_name(request.table_name.as_deref().ok_or_else(|| missing("TableName"))?)?;
        self.visible_table(&database, &name).await?.ok_or_else(|| not_found("Table", &name))?;
        Ok(json!({ "Partitions": [] }))
    }

    async fn registered(&self) -> Result<LocationSet, AwsError> {
        self.locations.registered().await.map_err(|e| store_failed(&e))
    }
}

/// Refuses an update that is based on another version of the table.
pub(super) fn check_version(expected: Option<&str>, version: u64) -> Result<(), AwsError> {
    if expected.is_some_and(|expected| expected != version.to_string()) {
        return Err(AwsError::new("ConcurrentModificationException", "the table has another version"));
    }
    Ok(())
}

/// Compiles the expression of `GetTables`, which must match the whole name. As on Glue, a single `*` matches any text.
fn compile_expression(expression: &str) -> Result<Regex, AwsError> {
    let text = if expression.contains(".*") { expression.to_owned() } else { expression.replace('*', ".*") };
    let text = format!("^(?:{text})$");
    let built = RegexBuilder::new(&text).case_insensitive(true).size_limit(EXPRESSION_BYTES_MAX).build();
    built.map_err(|error| AwsError::new("InvalidInputException", format!("Expression is not understood: {error}")))
}

/// A table as `GetTable` returns it.
fn describe_table(database: &str, table: Table, registered: &LocationSet) -> Value {
    let Table { mut input, created_ms, updated_ms, version } = table;
    let location = input.get("StorageDescriptor").and_then(|storage| storage.get("Location")).and_then(Value::as_str);
    let is_registered = location.is_some_and(|location| registered.contains(location));
    input.insert("DatabaseName".to_owned(), database.into());
    input.insert("CreateTime".to_owned(), epoch_seconds(created_ms).into());
    input.insert("UpdateTime".to_owned(), epoch_seconds(updated_ms).into());
    input.insert("VersionId".to_owned(), version.to_string().into());
    input.insert("IsRegisteredWithLakeFormation".to_owned(), is_registered.into());
    Value::Object(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_match_whole_names() {
        let matches =
            |expression: &str, name: &str| compile_expression(expression).expect("an expression").is_match(name);
        assert!(matches("users.*", "users_1") && matches("*user*", "my_users") && matches("a|b", "b"));
        assert!(!matches("user", "users") && !matches("users.*", "my_users"));
        assert!(compile_expression("(").is_err());
        assert!(compile_expression("(a{1000}){1000}").is_err());
    }
}
