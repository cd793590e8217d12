//! Athena's operations on query executions, work groups and the data catalog.

use std::collections::BTreeMap;

use granary_api::aws::Call;
use granary_auth::{Action, Caller, Resource};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::executions::{Execution, ExecutionEnd, FinalState, Submission, TokenClaim};
use super::statement::{Kind, Statement};
use super::{Athena, results, routes, store_failed};
use crate::access::{self, NO_RESOURCE, may_use, owner_name};
use crate::documents::digest;
use crate::execution_id::is_id;
use crate::glue::{DEFAULT, Glue};
use crate::json::{AwsError, JsonResult, epoch_seconds, paginate, parse_members};
use crate::object_paths::S3Uri;

/// The longest statement, in characters.
const QUERY_CHARS_MAX: usize = 262_144;
/// The valid lengths of a request token, in characters.
const TOKEN_CHARS: std::ops::RangeInclusive<usize> = 32..=128;
/// The most parameters of a query, as on AWS.
const PARAMETERS_MAX: usize = 1_000;
/// The most executions that one call requests or lists, as on AWS.
const EXECUTIONS_MAX: usize = 50;
/// The most executions that one call reads to find those of a work group.
const READ_MAX: usize = 1_000;
/// The default work group.
const PRIMARY: &str = "primary";
/// The only data catalog.
const CATALOG: &str = "AwsDataCatalog";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Context {
    database: Option<String>,
    catalog: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ResultConfiguration {
    output_location: Option<String>,
    encryption_configuration: Option<IgnoredAny>,
    expected_bucket_owner: Option<String>,
}

/// The members of all operations. Each operation checks those that it needs.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct AthenaRequest {
    query_string: Option<String>,
    client_request_token: Option<String>,
    query_execution_context: Context,
    result_configuration: ResultConfiguration,
    execution_parameters: Vec<String>,
    work_group: Option<String>,
    query_execution_id: Option<String>,
    query_execution_ids: Vec<String>,
    catalog_name: Option<String>,
    database_name: Option<String>,
    table_name: Option<String>,
    name: Option<String>,
    next_token: Option<String>,
    max_results: Option<usize>,
    query_result_type: Option<String>,
}

fn invalid(message: impl Into<String>) -> AwsError {
    AwsError::new("InvalidRequestException", message).with("AthenaErrorCode", "INVALID_INPUT")
}

impl AthenaRequest {
    fn id(&self) -> Result<&str, AwsError> {
        let id = self.query_execution_id.as_deref().ok_or_else(|| invalid("QueryExecutionId is missing"))?;
        if is_id(id) { Ok(id) } else { Err(not_found(id)) }
    }

    fn work_group(&self) -> Result<String, AwsError> {
        let name = self.work_group.as_deref().unwrap_or(PRIMARY);
        let fits = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if fits && (1..=128).contains(&name.len()) {
            return Ok(name.to_owned());
        }
        Err(invalid(format!("WorkGroup {name:?} must be 1 to 128 letters, digits, dots, hyphens and underscores")))
    }

    /// The number of items on a page.
    fn page_size(&self) -> usize {
        self.max_results.unwrap_or(EXECUTIONS_MAX).clamp(1, EXECUTIONS_MAX)
    }

    /// Refuses every data catalog except [`CATALOG`].
    fn check_catalog(&self) -> Result<(), AwsError> {
        match self.catalog_name.as_deref().or(self.query_execution_context.catalog.as_deref()) {
            Some(name) if !name.eq_ignore_ascii_case(CATALOG) => {
                Err(invalid(format!("Data catalog {name} is not found; there is {CATALOG}")))
            }
            _ => Ok(()),
        }
    }
}

fn too_many_queries(error: granary_types::Error) -> AwsError {
    AwsError { retry_after_ms: error.retry_after_ms, ..AwsError::new("TooManyRequestsException", error.message) }
        .with("Reason", "CONCURRENT_QUERY_LIMIT_EXCEEDED")
}

fn not_found(id: &str) -> AwsError {
    invalid(format!("QueryExecution {id} was not found"))
}

impl Athena {
    pub(super) async fn run(&self, glue: &Glue, call: &Call) -> JsonResult {
        let (name, members) = routes::read(call)?;
        let unknown = || AwsError::unknown_operation(call.target().unwrap_or_default());
        let action = access::action("athena", &name).ok_or_else(unknown)?;
        let request: Result<AthenaRequest, _> = parse_members(members);
        self.authorize(glue.caller(), action, request.as_ref().unwrap_or(&AthenaRequest::default())).await?;
        self.dispatch(glue, action, request?).await
    }

    /// Checks the action on the work group or the data catalog that a request is about.
    async fn authorize(&self, caller: &Caller, action: Action, request: &AthenaRequest) -> Result<(), AwsError> {
        let check = |kind: &str, name: &str| {
            let arn = format!("arn:aws:athena:{}:{}:{kind}/{name}", self.settings.region, self.settings.account_id);
            caller.authorize(action, Resource::Aws(&arn)).map_err(AwsError::from)
        };
        let ids = match action {
            Action::AthenaListWorkGroups | Action::AthenaListDataCatalogs => {
                return Ok(caller.authorize(action, Resource::Aws(NO_RESOURCE))?);
            }
            Action::AthenaStartQueryExecution | Action::AthenaListQueryExecutions | Action::AthenaGetWorkGroup => {
                return check("workgroup", request.work_group.as_deref().unwrap_or(PRIMARY));
            }
            Action::AthenaGetQueryExecution | Action::AthenaGetQueryResults | Action::AthenaStopQueryExecution => {
                request.query_execution_id.as_slice()
            }
            Action::AthenaBatchGetQueryExecution => request.query_execution_ids.as_slice(),
            _ => return check("datacatalog", CATALOG),
        };
        let mut work_groups = Vec::new();
        for id in ids.iter().take(EXECUTIONS_MAX) {
            if is_id(id) && !caller.is_unrestricted() {
                work_groups.extend(self.executions.work_group(caller, id).await.map_err(|e| store_failed(&e))?);
            }
        }
        if work_groups.is_empty() {
            return check("workgroup", PRIMARY);
        }
        work_groups.iter().try_for_each(|name| check("workgroup", name))
    }

    async fn dispatch(&self, glue: &Glue, action: Action, request: AthenaRequest) -> JsonResult {
        let caller = glue.caller();
        match action {
            Action::AthenaStartQueryExecution => self.start_query_execution(glue, request).await,
            Action::AthenaGetQueryExecution => {
                let execution = self.execution(caller, request.id()?).await?;
                Ok(json!({ "QueryExecution": describe_execution(&execution) }))
            }
            Action::AthenaBatchGetQueryExecution => self.batch_get_query_execution(caller, &request).await,
            Action::AthenaListQueryExecutions => self.list_query_executions(caller, &request).await,
            Action::AthenaStopQueryExecution => self.stop_query_execution(caller, &request).await,
            Action::AthenaGetQueryResults => {
                let execution = self.execution(caller, request.id()?).await?;
                authorize_output(glue, Action::S3GetObject, &execution.submission)?;
                let (kind, token) = (request.query_result_type.as_deref(), request.next_token.as_deref());
                results::read_page(self, &execution, kind, token, request.max_results).await
            }
            Action::AthenaGetWorkGroup => self.get_work_group(&request),
            Action::AthenaListWorkGroups => {
                Ok(json!({ "WorkGroups": [{ "Name": PRIMARY, "State": "ENABLED", "EngineVersion": engine() }] }))
            }
            Action::AthenaGetDataCatalog => {
                let name = request.name.as_deref().unwrap_or(CATALOG);
                if !name.eq_ignore_ascii_case(CATALOG) {
                    return Err(invalid(format!("Data catalog {name} is not found; there is {CATALOG}")));
                }
                Ok(json!({ "DataCatalog": { "Name": CATALOG, "Type": "GLUE", "Parameters": {} } }))
            }
            Action::AthenaListDataCatalogs => {
                Ok(json!({ "DataCatalogsSummary": [{ "CatalogName": CATALOG, "Type": "GLUE" }] }))
            }
            Action::AthenaGetDatabase => Self::get_database(glue, &request).await,
            Action::AthenaListDatabases => Self::list_databases(glue, &request).await,
            Action::AthenaGetTableMetadata => Self::get_table_metadata(glue, &request).await,
            Action::AthenaListTableMetadata => Self::list_table_metadata(glue, &request).await,
            _ => Err(AwsError::unknown_operation(action.name())),
        }
    }

    async fn execution(&self, caller: &Caller, id: &str) -> Result<Execution, AwsError> {
        self.find_execution(caller, id).await?.ok_or_else(|| not_found(id))
    }

    /// The executions of others are not found.
    async fn find_execution(&self, caller: &Caller, id: &str) -> Result<Option<Execution>, AwsError> {
        let found = self.executions.get(id).await.map_err(|error| store_failed(&error))?;
        Ok(found.filter(|execution| may_use(caller, execution.submission.principal.as_deref())))
    }

    async fn start_query_execution(&self, glue: &Glue, request: AthenaRequest) -> JsonResult {
        let ResultConfiguration { encryption_configuration, expected_bucket_owner, .. } = &request.result_configuration;
        if encryption_configuration.is_some() {
            return Err(invalid("results have the bucket's default encryption: leave out EncryptionConfiguration"));
        }
        if expected_bucket_owner.as_ref().is_some_and(|owner| *owner != self.settings.account_id) {
            return Err(invalid(format!("ExpectedBucketOwner must be this account, {}", self.settings.account_id)));
        }
        let submission = self.submission(glue.caller(), &request)?;
        let mut id = self.executions.new_id(submission.principal.as_deref());
        if let Some(token) = &request.client_request_token {
            if !TOKEN_CHARS.contains(&token.chars().count()) {
                return Err(invalid("ClientRequestToken must have 32 to 128 characters"));
            }
            let own = TokenClaim { id: id.clone(), request: request_hash(&submission) };
            // Each principal has its own tokens.
            let key: Vec<&str> = [token.as_str()].into_iter().chain(submission.principal.as_deref()).collect();
            let claimed =
                self.executions.claim_token(&digest(&key), &own).await.map_err(|error| store_failed(&error))?;
            if claimed.request != own.request {
                return Err(invalid("Idempotent parameters do not match"));
            }
            id = claimed.id;
        }
        let mut unfinished = self.unfinished.try_acquire(glue.caller()).map_err(too_many_queries)?;
        unfinished.attach(glue.caller().start_query().map_err(too_many_queries)?);
        let output = format!("{}{id}{}", submission.output, extension(&submission.query));
        let submission = Submission { output, ..submission };
        authorize_output(glue, Action::S3PutObject, &submission)?;
        // A repeated request finds the existing execution. If a process died between claiming the token and storing the
        // execution, it is stored now.
        if let Some(stop) = self.executions.submit(&id, &submission).await.map_err(|error| store_failed(&error))? {
            self.spawn(glue.clone(), id.clone(), submission, stop, unfinished);
        }
        Ok(json!({ "QueryExecutionId": id }))
    }

    /// Checks the request and returns the execution to store. Its output has no file name yet.
    fn submission(&self, caller: &Caller, request: &AthenaRequest) -> Result<Submission, AwsError> {
        let query = request.query_string.clone().ok_or_else(|| invalid("QueryString is missing"))?;
        if query.is_empty() || query.chars().count() > QUERY_CHARS_MAX {
            return Err(invalid(format!("QueryString must have 1 to {QUERY_CHARS_MAX} characters")));
        }
        if request.execution_parameters.len() > PARAMETERS_MAX {
            return Err(invalid(format!("ExecutionParameters has at most {PARAMETERS_MAX} values")));
        }
        request.check_catalog()?;
        let location = request.result_configuration.output_location.as_ref().or(self.settings.output_location.as_ref());
        let location = location.ok_or_else(|| {
            invalid("No output location provided. An output location is required either through the Workgroup result configuration setting or as an API input.")
        })?;
        let database = request.query_execution_context.database.as_deref();
        Ok(Submission {
            kind: Statement::parse(&query)
                .map_or_else(|_| Kind::of(&query), |statement| statement.kind(&query))
                .name()
                .to_owned(),
            output: self.checked_output(location)?,
            database: database.map_or_else(|| DEFAULT.to_owned(), |name| name.trim_matches('`').to_lowercase()),
            database_given: database.is_some(),
            catalog: request.query_execution_context.catalog.clone(),
            work_group: request.work_group()?,
            parameters: request.execution_parameters.clone(),
            submitted_ms: self.runtime.now_millis(),
            process: self.executions.process().to_owned(),
            principal: owner_name(caller),
            query,
        })
    }

    /// Checks that results can be written to a location, and that callers can read them through S3.
    fn checked_output(&self, location: &str) -> Result<String, AwsError> {
        let wrong = |why: &str| invalid(format!("outputLocation {location:?} is not a valid S3 path: {why}"));
        let uri = S3Uri::parse(location).map_err(|error| wrong(&error.to_string()))?;
        let directory = if uri.key.is_empty() || uri.key.ends_with('/') { uri.key } else { format!("{}/", uri.key) };
        let probe = self.paths.object(&uri.bucket, &format!("{directory}{}.csv", "0".repeat(36)));
        probe.map_err(|error| wrong(&error.to_string()))?;
        let reachable = self.paths.check_reachable(&uri.bucket, self.settings.s3_enabled);
        reachable.map_err(|error| wrong(&error.to_string()))?;
        Ok(format!("s3://{}/{directory}", uri.bucket))
    }

    async fn batch_get_query_execution(&self, caller: &Caller, request: &AthenaRequest) -> JsonResult {
        let ids = &request.query_execution_ids;
        if ids.is_empty() || ids.len() > EXECUTIONS_MAX {
            return Err(invalid(format!("QueryExecutionIds must have 1 to {EXECUTIONS_MAX} ids")));
        }
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for id in ids {
            let execution = if is_id(id) { self.find_execution(caller, id).await? } else { None };
            match execution {
                Some(execution) => found.push(describe_execution(&execution)),
                None => missing.push(json!({
                    "QueryExecutionId": id,
                    "ErrorCode": "INVALID_QUERY_EXECUTION_ID",
                    "ErrorMessage": format!("QueryExecution {id} was not found"),
                })),
            }
        }
        Ok(json!({ "QueryExecutions": found, "UnprocessedQueryExecutionIds": missing }))
    }

    async fn list_query_executions(&self, caller: &Caller, request: &AthenaRequest) -> JsonResult {
        let work_group = request.work_group()?;
        let ids = self.executions.ids().await.map_err(|error| store_failed(&error))?;
        let after = request.next_token.as_deref();
        let rest: Vec<String> = ids.into_iter().filter(|id| after.is_none_or(|after| id.as_str() < after)).collect();
        let mut listed = Vec::new();
        let mut next = None;
        for (count, id) in rest.iter().enumerate() {
            if listed.len() == request.page_size() || count == READ_MAX {
                // The last id that was read.
                next = rest.get(count.wrapping_sub(1)).cloned();
                break;
            }
            let of = self.executions.work_group(caller, id).await.map_err(|error| store_failed(&error))?;
            if of.is_some_and(|of| of == work_group) {
                listed.push(id.clone());
            }
        }
        Ok(json!({ "QueryExecutionIds": listed, "NextToken": next }))
    }

    async fn stop_query_execution(&self, caller: &Caller, request: &AthenaRequest) -> JsonResult {
        let execution = self.execution(caller, request.id()?).await?;
        if execution.ended.is_none() {
            let reason = "Query cancelled by user".to_owned();
            let mut end = ExecutionEnd::new(FinalState::Cancelled, reason, self.runtime.now_millis());
            end.started_ms = execution.started.as_ref().map(|started| started.started_ms);
            self.executions.finish(&execution.id, &end).await.map_err(|error| store_failed(&error))?;
            self.executions.cancel_local(&execution.id);
        }
        Ok(json!({}))
    }

    /// Any name is a work group, and all have the same configuration.
    fn get_work_group(&self, request: &AthenaRequest) -> JsonResult {
        Ok(json!({ "WorkGroup": {
            "Name": request.work_group()?,
            "State": "ENABLED",
            "CreationTime": 0,
            "Configuration": {
                "ResultConfiguration": { "OutputLocation": self.settings.output_location },
                "EnforceWorkGroupConfiguration": false,
                "PublishCloudWatchMetricsEnabled": false,
                "RequesterPaysEnabled": false,
                "EngineVersion": engine(),
            },
        } }))
    }

    async fn get_database(glue: &Glue, request: &AthenaRequest) -> JsonResult {
        request.check_catalog()?;
        let name = request.database_name.as_deref().unwrap_or_default().to_lowercase();
        if glue.has_database(&name).await? {
            return Ok(json!({ "Database": { "Name": name } }));
        }
        Err(AwsError::new("MetadataException", format!("Database {name} not found")))
    }

    async fn list_databases(glue: &Glue, request: &AthenaRequest) -> JsonResult {
        request.check_catalog()?;
        let names = glue.databases().await?;
        let (names, next) = paginate(&names, String::as_str, request.next_token.as_deref(), request.page_size());
        let list: Vec<Value> = names.iter().map(|name| json!({ "Name": name })).collect();
        Ok(json!({ "DatabaseList": list, "NextToken": next }))
    }

    async fn get_table_metadata(glue: &Glue, request: &AthenaRequest) -> JsonResult {
        request.check_catalog()?;
        let database = request.database_name.as_deref().unwrap_or_default().to_lowercase();
        let name = request.table_name.as_deref().unwrap_or_default().to_lowercase();
        match glue.visible_table(&database, &name).await? {
            Some(table) => Ok(json!({ "TableMetadata": table_metadata(&table) })),
            None => Err(AwsError::new("MetadataException", format!("Table {database}.{name} not found"))),
        }
    }

    async fn list_table_metadata(glue: &Glue, request: &AthenaRequest) -> JsonResult {
        request.check_catalog()?;
        let database = request.database_name.as_deref().unwrap_or_default().to_lowercase();
        glue.check_database(&database).await?;
        let names = glue.visible_names(&database).await?;
        let (names, next) = paginate(&names, String::as_str, request.next_token.as_deref(), request.page_size());
        let mut list = Vec::with_capacity(names.len());
        for name in names {
            list.extend(glue.table(&database, name).await?.map(|table| table_metadata(&table)));
        }
        Ok(json!({ "TableMetadataList": list, "NextToken": next }))
    }
}

/// As on AWS, Athena writes and reads a result with the caller's permissions in S3.
fn authorize_output(glue: &Glue, action: Action, submission: &Submission) -> Result<(), AwsError> {
    let uri = S3Uri::parse(&submission.output).map_err(|error| invalid(error.to_string()))?;
    Ok(glue.objects().authorize(action, &uri.bucket, &uri.key)?)
}

fn table_metadata(table: &crate::glue::Table) -> Value {
    json!({
        "Name": table.input.get("Name"),
        "CreateTime": epoch_seconds(table.created_ms),
        "TableType": table.input.get("TableType"),
        "Columns": table.input.get("StorageDescriptor").and_then(|storage| storage.get("Columns")),
        "PartitionKeys": table.input.get("PartitionKeys"),
        "Parameters": table.athena_parameters(),
    })
}

fn engine() -> Value {
    json!({ "SelectedEngineVersion": "AUTO", "EffectiveEngineVersion": "Athena engine version 3" })
}

/// A hash of everything that must be equal in a repeated request.
fn request_hash(submission: &Submission) -> String {
    let mut parts = vec![submission.query.as_str(), &submission.database, &submission.output, &submission.work_group];
    parts.extend(submission.parameters.iter().map(String::as_str));
    digest(&parts)
}

/// The extension of the result's file.
fn extension(query: &str) -> &'static str {
    match Statement::parse(query) {
        Ok(Statement::Query) => ".csv",
        // Their results are separate files.
        Ok(Statement::CreateTableAs(_) | Statement::Unload { .. }) => "",
        Ok(_) => ".txt",
        Err(_) if Kind::of(query) == Kind::Dml => ".csv",
        Err(_) => ".txt",
    }
}

fn describe_execution(execution: &Execution) -> Value {
    let Execution { id, submission, started, ended } = execution;
    let started_ms =
        ended.as_ref().and_then(|ended| ended.started_ms).or(started.as_ref().map(|started| started.started_ms));
    let failed = ended.as_ref().filter(|ended| ended.state == FinalState::Failed);
    let error = failed.map(|ended| {
        json!({
            "ErrorCategory": if ended.users_fault { 2 } else { 1 },
            "Retryable": !ended.users_fault,
            "ErrorMessage": ended.reason,
        })
    });
    let mut context = BTreeMap::new();
    if submission.database_given {
        context.insert("Database", submission.database.clone());
    }
    context.extend(submission.catalog.clone().map(|catalog| ("Catalog", catalog)));
    json!({
        "QueryExecutionId": id,
        "Query": submission.query,
        "StatementType": submission.kind,
        "ResultConfiguration": { "OutputLocation": submission.output },
        "QueryExecutionContext": context,
        "ExecutionParameters": if submission.parameters.is_empty() { Value::Null } else { json!(submission.parameters) },
        "Status": {
            "State": execution.state(),
            "StateChangeReason": ended.as_ref().and_then(|ended| ended.reason.clone()),
            "SubmissionDateTime": epoch_seconds(submission.submitted_ms),
            "CompletionDateTime": ended.as_ref().map(|ended| epoch_seconds(ended.ended_ms)),
            "AthenaError": error,
        },
        "Statistics": statistics(submission, started_ms, ended.as_ref()),
        "WorkGroup": submission.work_group,
        "EngineVersion": engine(),
    })
}

fn statistics(submission: &Submission, started_ms: Option<u64>, ended: Option<&ExecutionEnd>) -> Value {
    let between = |from: Option<u64>, to: Option<u64>| Some(to?.saturating_sub(from?));
    let (submitted, ended_ms) = (Some(submission.submitted_ms), ended.map(|ended| ended.ended_ms));
    json!({
        "EngineExecutionTimeInMillis": between(started_ms, ended_ms),
        "TotalExecutionTimeInMillis": between(submitted, ended_ms),
        "QueryQueueTimeInMillis": between(submitted, started_ms),
        "QueryPlanningTimeInMillis": between(started_ms, ended.and_then(|ended| ended.planned_ms)),
        "DataManifestLocation": ended.and_then(|ended| ended.manifest.clone()),
    })
}
