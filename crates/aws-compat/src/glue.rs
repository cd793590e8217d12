//! AWS Glue's data catalog: databases and tables.
//!
//! A feature group with an offline store is a table, under the names in its data catalog settings, unless the table was
//! disabled when the group was created. These tables come from the cluster's catalog and cannot be changed here, except
//! for Iceberg's properties. Databases and tables that users create are documents, `glue/databases/<name>` and
//! `glue/tables/<database>/<name>`.
//!
//! No table has partitions: a feature group's history is read as a whole.

mod access;
mod feature_groups;
mod iceberg;
mod operations;
mod storage;
mod table_description;

pub(crate) use feature_groups::find as group_of_table;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use granary_api::aws::Call;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::offline::check_table_name;
use granary_query::trino::{UserTable, UserTables};
use granary_query::{GuardedQueryService, ListedTable, type_name};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupStatus};
use http::Response;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Settings;
use crate::documents::Documents;
use crate::hive::parse_hive_type;
use crate::json::{AwsError, to_response};
use crate::object_paths::{ObjectPaths, PathError, S3Uri};
use crate::registered_locations::Locations;
use crate::table_permissions::{Permission, Permissions, TableId};
use storage::StorageDescriptor;

/// The default database of feature groups. SDKs expect it to exist before any group does.
const FEATURE_STORE: &str = "sagemaker_featurestore";
/// The default database of SQL statements.
pub(crate) const DEFAULT: &str = "default";

/// A table: the definition by its user, and its times and version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Table {
    /// `TableInput`, with the name in lower case.
    pub(crate) input: Map<String, Value>,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
    pub(crate) version: u64,
}

/// A database that a user created.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Database {
    /// `DatabaseInput`, with the name in lower case.
    pub(crate) input: Map<String, Value>,
    pub(crate) created_ms: u64,
}

/// The data catalog as one caller sees it. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Glue {
    caller: Caller,
    /// `arn:aws:glue:<region>:<account>:`.
    arn_prefix: String,
    runtime: Runtime,
    documents: Documents,
    query: GuardedQueryService,
    paths: Arc<ObjectPaths>,
    permissions: Permissions,
    locations: Locations,
}

fn store_failed(error: &object_store::Error) -> AwsError {
    AwsError::internal("InternalServiceException", error)
}

fn not_found(what: &str, name: &str) -> AwsError {
    AwsError::new("EntityNotFoundException", format!("{what} {name} not found."))
}

fn lacks_permission(permission: Permission, table: &str) -> AwsError {
    let message = format!("Insufficient Lake Formation permission(s): Required {permission:?} on {table}");
    AwsError::new("AccessDeniedException", message)
}

fn ambiguous(database: &str, name: &str) -> String {
    format!(
        "AMBIGUOUS_NAME: {database}.{name} is both a table that a user created and the table of a feature group: \
         DROP TABLE removes the former"
    )
}

/// Refuses a table with two columns of one name. Glue and SQL ignore case.
fn check_columns(input: &Map<String, Value>) -> Result<(), AwsError> {
    let lists = [input.get("StorageDescriptor").and_then(|storage| storage.get("Columns")), input.get("PartitionKeys")];
    let columns = lists.into_iter().flatten().filter_map(Value::as_array).flatten();
    let mut seen = BTreeSet::new();
    match columns.filter_map(|column| column.get("Name")?.as_str()).find(|name| !seen.insert(name.to_lowercase())) {
        Some(name) => {
            let message = format!("DUPLICATE_COLUMN_NAME: Column name '{name}' specified more than once");
            Err(AwsError::new("InvalidInputException", message))
        }
        None => Ok(()),
    }
}

/// The spelling of a name under which it is stored, and which policies see.
fn folded_name(name: &str) -> String {
    name.trim_matches('`').to_lowercase()
}

/// Normalizes the name of a database or table as Glue does, and checks that it is valid as a segment of a path.
fn normalized_name(name: &str) -> Result<String, AwsError> {
    let name = folded_name(name);
    let fits = (1..=200).contains(&name.len()) && !matches!(name.as_str(), "." | "..");
    if fits && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.$".contains(&byte)) {
        return Ok(name);
    }
    Err(AwsError::new("InvalidInputException", format!("{name:?} must be 1 to 200 letters, digits and _ - . $")))
}

impl Glue {
    pub(crate) fn new(
        caller: Caller,
        runtime: Runtime,
        documents: Documents,
        query: GuardedQueryService,
        paths: Arc<ObjectPaths>,
        settings: &Settings,
    ) -> Self {
        let permissions = Permissions::new(documents.clone(), &caller, &settings.account_id);
        let locations = Locations::new(documents.clone());
        let arn_prefix = format!("arn:aws:glue:{}:{}:", settings.region, settings.account_id);
        Self { caller, arn_prefix, runtime, documents, query, paths, permissions, locations }
    }

    /// Refuses a URI that cannot contain objects.
    pub(crate) fn check_location(&self, uri: &str) -> Result<(), PathError> {
        let uri = S3Uri::parse(uri)?;
        self.paths.directory(&uri.bucket, &uri.key).map(drop)
    }

    pub(crate) async fn handle(&self, call: &Call) -> Response<Body> {
        let reply = self.run(call).await;
        if let Err(error) = &reply {
            tracing::debug!(code = error.code, message = error.message, "glue request refused");
        }
        to_response(reply)
    }

    fn database_path(&self, name: &str) -> Path {
        self.documents.path(&["glue", "databases", name])
    }

    fn table_path(&self, database: &str, name: &str) -> Path {
        self.documents.path(&["glue", "tables", database, name])
    }

    /// The names of all databases, sorted, without those that only have groups which the caller does not see.
    pub(crate) async fn databases(&self) -> Result<Vec<String>, AwsError> {
        let stored =
            self.documents.list(&self.documents.path(&["glue", "databases"])).await.map_err(|e| store_failed(&e))?;
        let catalog = Arc::clone(self.groups()?.visible());
        let mut names: Vec<String> =
            stored.iter().filter_map(|meta| meta.location.filename().map(str::to_owned)).collect();
        names.extend(catalog.groups_with_versions().filter_map(|group| Some(feature_groups::name(group)?.0)));
        names.extend([DEFAULT.to_owned(), FEATURE_STORE.to_owned()]);
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    pub(crate) async fn has_database(&self, name: &str) -> Result<bool, AwsError> {
        if [DEFAULT, FEATURE_STORE].contains(&name) {
            return Ok(true);
        }
        let catalog = self.query.catalog();
        if catalog
            .groups_with_versions()
            .any(|group| feature_groups::name(group).is_some_and(|(database, _)| database == name))
        {
            return Ok(true);
        }
        Ok(self.user_database(name).await?.is_some())
    }

    async fn user_database(&self, name: &str) -> Result<Option<Database>, AwsError> {
        self.documents.get(&self.database_path(name)).await.map_err(|e| store_failed(&e))
    }

    pub(crate) async fn check_database(&self, name: &str) -> Result<(), AwsError> {
        if self.has_database(name).await? { Ok(()) } else { Err(not_found("Database", name)) }
    }

    /// The names of all tables in a database, sorted, without those of groups that the caller does not see.
    pub(crate) async fn table_names(&self, database: &str) -> Result<Vec<String>, AwsError> {
        let directory = self.documents.path(&["glue", "tables", database]);
        let stored = self.documents.list(&directory).await.map_err(|e| store_failed(&e))?;
        let mut names: Vec<String> =
            stored.iter().filter_map(|meta| meta.location.filename().map(str::to_owned)).collect();
        // A user's table with the name of a group's is listed once, and cannot be read.
        names.retain(|name| self.group(database, name).is_none());
        let catalog = Arc::clone(self.groups()?.visible());
        let groups = catalog.groups_with_versions().filter_map(|group| feature_groups::name(group));
        names.extend(groups.filter(|(of, _)| of == database).map(|(_, table)| table));
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// The table that currently has this name.
    pub(crate) async fn table_id(&self, database: &str, name: &str) -> Result<Option<TableId>, AwsError> {
        let (database, name) = (normalized_name(database)?, normalized_name(name)?);
        let created_ms = match self.group(&database, &name) {
            Some(group) => Some(group.created_at_ms),
            None => self.user_table(&database, &name).await?.map(|table| table.created_ms),
        };
        Ok(created_ms.map(|created_ms| TableId { database, name, created_ms }))
    }

    /// All tables.
    pub(crate) async fn table_ids(&self) -> Result<Vec<TableId>, AwsError> {
        let mut tables = Vec::new();
        for database in self.databases().await? {
            for name in self.table_names(&database).await? {
                tables.extend(self.table_id(&database, &name).await?);
            }
        }
        Ok(tables)
    }

    /// The tables on which the caller lacks a permission: in all databases, in one, or a single table.
    async fn denied_tables(
        &self,
        under: &[&str],
        permission: Permission,
    ) -> Result<BTreeSet<(String, String)>, AwsError> {
        let mut closed = BTreeSet::new();
        for table in self.permissions.denied_tables(under, permission).await.map_err(|e| store_failed(&e))? {
            // Permissions may be stored for a table that no longer exists.
            if self.table_id(&table.database, &table.name).await?.as_ref() == Some(&table) {
                closed.insert((table.database, table.name));
            } else if self.is_of_deleted_group(&table) {
                self.permissions.forget(&table).await.map_err(|e| store_failed(&e))?;
            }
        }
        Ok(closed)
    }

    /// A group that the catalog does not have at all may be newer than the catalog.
    fn is_of_deleted_group(&self, table: &TableId) -> bool {
        let name = Some((table.database.clone(), table.name.clone()));
        self.query.catalog().groups_with_deleted().any(|group| {
            group.status == FeatureGroupStatus::Deleted
                && group.created_at_ms == table.created_ms
                && feature_groups::name(group) == name
        })
    }

    /// Refuses callers that lack a permission on a table. Every permission is granted on a table that does not exist.
    pub(crate) async fn check_permission(&self, database: &str, name: &str, of: Permission) -> Result<(), AwsError> {
        self.check_concealed(database, name)?;
        if self.denied_tables(&[database, name], of).await?.is_empty() {
            return Ok(());
        }
        Err(lacks_permission(of, name))
    }

    /// The table, if the caller may describe it.
    pub(crate) async fn visible_table(&self, database: &str, name: &str) -> Result<Option<Table>, AwsError> {
        self.check_permission(database, name, Permission::Describe).await?;
        if self.group(database, name).is_some() && self.user_table(database, name).await?.is_some() {
            return Err(AwsError::new("InvalidInputException", ambiguous(database, name)));
        }
        self.table(database, name).await
    }

    /// The names of the tables in a database that the caller may describe, sorted.
    pub(crate) async fn visible_names(&self, database: &str) -> Result<Vec<String>, AwsError> {
        let mut names = self.table_names(database).await?;
        let hidden = self.denied_tables(&[database], Permission::Describe).await?;
        names.retain(|name| !hidden.iter().any(|(_, hidden)| hidden == name));
        Ok(names)
    }

    /// The feature group whose history is this table, if any.
    fn group(&self, database: &str, name: &str) -> Option<Arc<FeatureGroup>> {
        feature_groups::find(&self.query.catalog(), database, name)
    }

    /// The table of a feature group or of a user.
    pub(crate) async fn table(&self, database: &str, name: &str) -> Result<Option<Table>, AwsError> {
        if let Some(group) = self.group(database, name) {
            return Ok(Some(self.table_of_feature_group(&group).await?));
        }
        self.user_table(database, name).await
    }

    /// The table of a feature group. For an Iceberg table it includes the location of the newest metadata, from which
    /// Iceberg's clients find everything else.
    async fn table_of_feature_group(&self, group: &FeatureGroup) -> Result<Table, AwsError> {
        let warehouse = self.paths.warehouse();
        let location = warehouse.iceberg_metadata_location(group).await;
        let location = location.map_err(|error| AwsError::internal("InternalServiceException", &error))?;
        Ok(feature_groups::table(group, location))
    }

    pub(crate) async fn user_table(&self, database: &str, name: &str) -> Result<Option<Table>, AwsError> {
        self.documents.get(&self.table_path(database, name)).await.map_err(|e| store_failed(&e))
    }

    /// Creates a table; returns `false` if the name is taken.
    pub(crate) async fn create_table(&self, database: &str, input: Map<String, Value>) -> Result<bool, AwsError> {
        self.check_database(database).await?;
        let name = normalized_name(input.get("Name").and_then(Value::as_str).unwrap_or_default())?;
        check_table_name(&name).map_err(|error| AwsError::new("InvalidInputException", error.message))?;
        check_columns(&input)?;
        if self.group(database, &name).is_some() {
            return Ok(false);
        }
        let now = self.runtime.now_millis();
        let mut table = Table { input, created_ms: now, updated_ms: now, version: 0 };
        table.input.insert("Name".to_owned(), name.clone().into());
        self.documents.create(&self.table_path(database, &name), &table).await.map_err(|e| store_failed(&e))
    }

    /// Deletes a user's table with its permissions; returns `false` if it does not exist.
    pub(crate) async fn delete_table(&self, database: &str, name: &str) -> Result<bool, AwsError> {
        let Some(table) = self.user_table_id(database, name).await? else {
            let Some(group) = self.group(database, name) else { return Ok(false) };
            let message = format!("the table is the history of feature group {:?}; delete that", group.name);
            return Err(AwsError::new("InvalidInputException", message));
        };
        let existed = self.documents.delete(&self.table_path(database, name)).await.map_err(|e| store_failed(&e))?;
        self.permissions.forget(&table).await.map_err(|e| store_failed(&e))?;
        Ok(existed)
    }

    async fn user_table_id(&self, database: &str, name: &str) -> Result<Option<TableId>, AwsError> {
        let id = |table: Table| TableId { database: database.into(), name: name.into(), created_ms: table.created_ms };
        Ok(self.user_table(database, name).await?.map(id))
    }

    /// Deletes a table for a caller, after checking the permission.
    pub(crate) async fn drop_table(&self, database: &str, name: &str) -> Result<bool, AwsError> {
        self.check_permission(database, name, Permission::Drop).await?;
        if self.group(database, name).is_some()
            && let Some(table) = self.user_table_id(database, name).await?
        {
            // That check was for the group's table of this name.
            let denied = self.permissions.denied_tables(&[database, name], Permission::Drop).await;
            if denied.map_err(|e| store_failed(&e))?.contains(&table) {
                return Err(lacks_permission(Permission::Drop, name));
            }
        }
        self.delete_table(database, name).await
    }

    /// Creates a database; returns `false` if the name is taken.
    pub(crate) async fn create_database(&self, mut input: Map<String, Value>) -> Result<bool, AwsError> {
        let name = normalized_name(input.get("Name").and_then(Value::as_str).unwrap_or_default())?;
        if self.has_database(&name).await? {
            return Ok(false);
        }
        input.insert("Name".to_owned(), name.clone().into());
        let database = Database { input, created_ms: self.runtime.now_millis() };
        self.documents.create(&self.database_path(&name), &database).await.map_err(|e| store_failed(&e))
    }

    /// Deletes a user's database with its tables; returns `false` if it does not exist.
    pub(crate) async fn delete_database(&self, name: &str) -> Result<bool, AwsError> {
        if self.user_database(name).await?.is_none() {
            return Ok(false);
        }
        if !self.caller.is_unrestricted() {
            for table in self.table_names(name).await? {
                self.authorize(Action::GlueDeleteTable, &[name, &table])?;
                self.check_permission(name, &table, Permission::Drop).await?;
            }
        }
        let tables = self.documents.list(&self.documents.path(&["glue", "tables", name])).await;
        for table in tables.map_err(|e| store_failed(&e))? {
            self.delete_table(name, table.location.filename().unwrap_or_default()).await?;
        }
        self.documents.delete(&self.database_path(name)).await.map_err(|e| store_failed(&e))
    }

    /// Converts a user's table for the query service, without its files yet. Also returns its location.
    fn to_user_table(&self, table: &Table) -> Result<(UserTable, String), String> {
        let storage = StorageDescriptor::of(&table.input)?;
        if storage.partitioned {
            return Err("tables with partitions are not read".to_owned());
        }
        let mut columns = Vec::with_capacity(storage.columns.len());
        for (name, kind) in &storage.columns {
            let of =
                parse_hive_type(kind).ok_or_else(|| format!("column {name:?} has type {kind:?}, which is not read"))?;
            columns.push((name.to_lowercase(), of));
        }
        let directory = self.paths.table_directory(&storage.location).map_err(|error| error.to_string())?;
        Ok((UserTable { columns, directory, files: Some(Vec::new()), format: storage.format()? }, storage.location))
    }
}

#[tonic::async_trait]
impl UserTables for Glue {
    async fn table(&self, database: &str, name: &str) -> Result<Option<UserTable>, Error> {
        let (Ok(database), Ok(name)) = (normalized_name(database), normalized_name(name)) else { return Ok(None) };
        let stored = self.user_table(&database, &name).await;
        let Some(table) = stored.map_err(|error| Error::new(ErrorKind::Unavailable, error.message))? else {
            return Ok(None);
        };
        self.authorize(Action::GlueGetTable, &[&database, &name])?;
        let unreadable = |why| Error::invalid(format!("table {database}.{name} cannot be read: {why}"));
        let (table, location) = self.to_user_table(&table).map_err(unreadable)?;
        let objects = self.objects();
        let files = objects.table_files(&location).await?;
        objects.count_read(&table.directory);
        Ok(Some(UserTable { files, ..table }))
    }

    async fn check_unambiguous(&self, database: &str, name: &str) -> Result<(), Error> {
        let (Ok(database), Ok(name)) = (normalized_name(database), normalized_name(name)) else { return Ok(()) };
        match self.user_table(&database, &name).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(Error::invalid(ambiguous(&database, &name))),
            Err(error) => Err(Error::new(ErrorKind::Unavailable, error.message)),
        }
    }

    async fn listed(&self) -> Result<Vec<ListedTable>, Error> {
        let failed = |error: AwsError| Error::new(ErrorKind::Unavailable, error.message);
        let hidden = self.denied_tables(&[], Permission::Describe).await.map_err(failed)?;
        let mut listed = Vec::new();
        for schema in self.databases().await.map_err(failed)? {
            if !self.caller.may(Action::GlueGetTables, Resource::Aws(&self.arn(&[&schema])))? {
                continue;
            }
            for name in self.table_names(&schema).await.map_err(failed)? {
                if self.group(&schema, &name).is_some() || hidden.contains(&(schema.clone(), name.clone())) {
                    continue;
                }
                let Some(table) = self.user_table(&schema, &name).await.map_err(failed)? else { continue };
                let kind = |hive: String| parse_hive_type(&hive).map_or(hive, |kind| type_name(&kind));
                let columns = table.columns().into_iter().map(|(name, hive)| (name.to_lowercase(), kind(hive)));
                listed.push(ListedTable { schema: schema.clone(), name, columns: columns.collect() });
            }
        }
        Ok(listed)
    }

    async fn forbidden(&self) -> Result<BTreeSet<(String, String)>, Error> {
        let closed = self.denied_tables(&[], Permission::Select).await;
        closed.map_err(|error| Error::new(ErrorKind::Unavailable, error.message))
    }
}
