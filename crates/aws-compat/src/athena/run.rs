//! Runs a query execution.
//!
//! A result becomes visible only when it is complete: it is written under a temporary name or in parts, and then named.
//! The execution's end is stored after that. If another process has ended the execution in the meantime, the result is
//! deleted.

mod catalog_statements;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use futures::StreamExt;
use granary_auth::Action;
use granary_query::trino::TrinoQuery;
use granary_query::{Permit, is_interval, trino::TrinoRows, type_name};
use granary_types::ErrorKind;
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use parquet::arrow::AsyncArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;

use self::catalog_statements::NewTable;
use super::executions::{Column, ExecutionEnd, ExecutionStart, FinalState, Submission};
use super::statement::{Kind, Statement};
use super::{Athena, parameters, values};
use crate::glue::Glue;
use crate::json::AwsError;
use crate::object_paths::S3Uri;

/// How many bytes of a result are buffered before they are sent to the object store.
const WRITE_BYTES: usize = 1 << 20;

/// Why an execution failed.
#[derive(Debug)]
struct ExecutionError {
    reason: String,
    users_fault: bool,
    /// Set if the query was throttled. The execution is then queued again.
    retry_after: Option<Duration>,
}

impl ExecutionError {
    fn user(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), users_fault: true, retry_after: None }
    }

    fn system(what: &str, error: &dyn std::error::Error) -> Self {
        tracing::warn!(%error, what, "query execution failed");
        Self {
            reason: format!("GENERIC_INTERNAL_ERROR: {what}: {}", granary_types::with_causes(error)),
            users_fault: false,
            retry_after: None,
        }
    }
}

impl From<AwsError> for ExecutionError {
    fn from(error: AwsError) -> Self {
        let users_fault = error.status.is_client_error();
        let prefix = match error.code {
            "EntityNotFoundException" if error.message.starts_with("Database") => "SCHEMA_NOT_FOUND: ",
            "EntityNotFoundException" => "TABLE_NOT_FOUND: ",
            "AccessDeniedException" => "PERMISSION_DENIED: ",
            _ => "",
        };
        Self { reason: format!("{prefix}{}", error.message), users_fault, retry_after: None }
    }
}

impl From<granary_types::Error> for ExecutionError {
    fn from(error: granary_types::Error) -> Self {
        AwsError::from(error).into()
    }
}

/// Prefixes of DataFusion's messages, which mean nothing to the author of a query.
const MESSAGE_PREFIXES: [&str; 7] = [
    "Error during planning: ",
    "Execution error: ",
    "SQL error: ",
    "Schema error: ",
    "Arrow error: ",
    "This feature is not implemented: ",
    "Optimizer rule 'simplify_expressions' failed\ncaused by\n",
];

/// Converts the error of a query to Trino's codes where they are known, because people and programs search for them.
fn query_error(error: granary_query::Error) -> ExecutionError {
    let error = granary_types::Error::from(error);
    let mut message = error.message.as_str();
    while let Some(rest) = MESSAGE_PREFIXES.iter().find_map(|stage| message.strip_prefix(stage)) {
        message = rest;
    }
    let is_code = |text: &str| text.len() > 3 && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    if message.split_once(':').is_some_and(|(code, _)| is_code(code)) {
        return ExecutionError::user(message);
    }
    // The error of a function inside a scan is wrapped in other text.
    if let Some(at) = ["INVALID_FUNCTION_ARGUMENT", "INVALID_CAST_ARGUMENT"].iter().find_map(|code| message.find(code))
    {
        return ExecutionError::user(message[at..].trim_end_matches("\")"));
    }
    let folded = message.to_lowercase();
    let code = match error.kind {
        ErrorKind::Invalid if folded.contains("table '") && folded.contains("not found") => "TABLE_NOT_FOUND",
        ErrorKind::Invalid if folded.contains("no field named") => "COLUMN_NOT_FOUND",
        ErrorKind::Invalid if folded.contains("invalid function") => "FUNCTION_NOT_FOUND",
        ErrorKind::Invalid | ErrorKind::Corrupt if folded.contains("divide by zero") => "DIVISION_BY_ZERO",
        ErrorKind::Invalid if folded.contains("overflow") => "NUMERIC_VALUE_OUT_OF_RANGE",
        ErrorKind::Invalid if folded.contains("cannot be applied to") => "TYPE_MISMATCH",
        ErrorKind::Invalid if folded.contains("is ambiguous") => "AMBIGUOUS_NAME",
        ErrorKind::Invalid if folded.contains("cannot cast") || folded.contains("cast error") => {
            "INVALID_CAST_ARGUMENT"
        }
        ErrorKind::Invalid if folded.contains("too large for query.memory_limit") => "EXCEEDED_MEMORY_LIMIT",
        ErrorKind::Invalid => "SYNTAX_ERROR",
        ErrorKind::NotFound if folded.contains("version") => "INVALID_ARGUMENTS",
        ErrorKind::Forbidden => "PERMISSION_DENIED",
        ErrorKind::Overloaded => "EXCEEDED_MEMORY_LIMIT",
        ErrorKind::Unknown => "EXCEEDED_TIME_LIMIT",
        _ => "GENERIC_INTERNAL_ERROR",
    };
    let users_fault = matches!(error.kind, ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Forbidden)
        || code == "DIVISION_BY_ZERO";
    ExecutionError { reason: format!("{code}: {message}"), users_fault, retry_after: error.retry_after() }
}

/// What an execution has done so far.
#[derive(Debug, Default)]
struct Progress {
    started_ms: Option<u64>,
    planned_ms: Option<u64>,
    columns: Vec<Column>,
    rows: u64,
    manifest: Option<String>,
    /// The objects that were written. They are deleted if the execution does not succeed.
    written: Vec<Path>,
    /// The database and name of the table that was created, which is deleted with them.
    created_table: Option<(String, String)>,
}

/// Removes an execution from those of this process when its task ends for any reason. If the execution has no end then,
/// the next request for it ends it as failed.
struct ExecutionGuard<'a> {
    athena: &'a Athena,
    id: &'a str,
}

impl Drop for ExecutionGuard<'_> {
    fn drop(&mut self) {
        self.athena.executions.release(self.id);
    }
}

/// A running execution.
struct QueryRun<'a> {
    /// Has the caller.
    glue: Glue,
    athena: &'a Athena,
    id: &'a str,
    submission: &'a Submission,
    progress: Progress,
}

impl Statement {
    /// Athena's type of this statement.
    pub(super) fn kind(&self, sql: &str) -> Kind {
        match self {
            Self::Query => Kind::of(sql),
            Self::Unload { .. } => Kind::Dml,
            Self::ShowDatabases { .. }
            | Self::ShowTables { .. }
            | Self::ShowColumns { .. }
            | Self::ShowPartitions { .. }
            | Self::ShowCreateTable { .. }
            | Self::ShowProperties { .. }
            | Self::Describe { .. } => Kind::Utility,
            _ => Kind::Ddl,
        }
    }
}

impl Athena {
    /// Runs an execution of this process on the query threads.
    pub(super) fn spawn(
        &self,
        glue: Glue,
        id: String,
        submission: Submission,
        stop: CancellationToken,
        unfinished: Permit,
    ) {
        let athena = self.clone();
        self.query.spawn("athena query", async move {
            let _unfinished = unfinished;
            let _guard = ExecutionGuard { athena: &athena, id: &id };
            let mut run =
                QueryRun { glue, athena: &athena, id: &id, submission: &submission, progress: Progress::default() };
            let outcome = tokio::select! {
                () = stop.cancelled() => None,
                done = run.execute() => Some(done),
            };
            // Not cancellable, so that it is always known whether the table exists.
            let outcome = match outcome {
                Some(Ok(Some(table))) => Some(run.create_new_table(table).await),
                Some(Ok(None)) => Some(Ok(())),
                Some(Err(error)) => Some(Err(error)),
                None => None,
            };
            if let Err(error) = run.finish(outcome).await {
                // The next request for the execution finds that this process no longer runs it, and ends it.
                tracing::warn!(%error, id, "cannot store the end of a query execution");
            }
        });
    }
}

impl QueryRun<'_> {
    /// Runs the statement. For `CREATE TABLE AS` it writes the files and returns the table, which is still to be
    /// created. A throttled query has completed no object, and is queued again.
    async fn execute(&mut self) -> Result<Option<NewTable>, ExecutionError> {
        loop {
            let wait = match self.attempt().await {
                Err(ExecutionError { retry_after: Some(wait), .. }) => wait,
                result => return result,
            };
            self.glue.caller().release_groups_of_query();
            if std::mem::take(&mut self.progress).planned_ms.is_some() {
                let queued = self.athena.executions.requeue(self.id).await;
                queued.map_err(|error| ExecutionError::system("queue the query again", &error))?;
            }
            self.athena.runtime.sleep(wait).await;
        }
    }

    async fn attempt(&mut self) -> Result<Option<NewTable>, ExecutionError> {
        let permit = self
            .athena
            .query
            .for_caller(self.glue.caller().clone())
            .acquire_permit()
            .await
            .map_err(|error| ExecutionError::system("wait for its turn", &error))?;
        self.progress.started_ms = Some(self.athena.runtime.now_millis());
        let sql =
            parameters::bind(&self.submission.query, &self.submission.parameters).map_err(ExecutionError::user)?;
        match Statement::parse(&sql).map_err(ExecutionError::user)? {
            Statement::CreateTableAs(table) => return self.create_table_as(permit, *table).await,
            Statement::Query => {
                let rows = self.query(permit, sql).await?;
                self.write_csv(rows).await
            }
            Statement::Unload { query, location, properties } => {
                self.unload(permit, query, &location, &properties).await
            }
            Statement::CreateTable(table) => self.create_table(*table).await,
            statement => self.catalog_statement(statement).await,
        }?;
        Ok(None)
    }

    /// Stores how the execution ended; `None` means cancelled.
    async fn finish(&mut self, outcome: Option<Result<(), ExecutionError>>) -> object_store::Result<()> {
        let now = self.athena.runtime.now_millis();
        let mut ended = match outcome {
            Some(Ok(())) => ExecutionEnd::new(FinalState::Succeeded, None, now),
            Some(Err(error)) => {
                let users_fault = error.users_fault;
                ExecutionEnd { users_fault, ..ExecutionEnd::new(FinalState::Failed, error.reason, now) }
            }
            None => ExecutionEnd::new(FinalState::Cancelled, "Query cancelled by user".to_owned(), now),
        };
        let succeeded = ended.state == FinalState::Succeeded;
        let progress = std::mem::take(&mut self.progress);
        (ended.started_ms, ended.planned_ms) = (progress.started_ms, progress.planned_ms);
        (ended.columns, ended.rows, ended.manifest) = (progress.columns, progress.rows, progress.manifest);
        let ours = self.athena.executions.finish(self.id, &ended).await?;
        if !(ours && succeeded) {
            self.delete_output(progress.created_table, progress.written).await;
        }
        Ok(())
    }

    /// Deletes the output of an execution that did not succeed: the table first, then its files.
    async fn delete_output(&self, created_table: Option<(String, String)>, written: Vec<Path>) {
        if let Some((database, name)) = created_table
            && let Err(error) = self.glue.delete_table(&database, &name).await
        {
            tracing::warn!(
                error = error.message,
                database,
                name,
                "cannot delete the table of a query that did not succeed"
            );
        }
        for path in written {
            match self.athena.documents.store().delete(&path).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => tracing::warn!(%error, %path, "cannot delete the result of a query that did not succeed"),
            }
        }
    }

    async fn query(&mut self, permit: Permit, sql: String) -> Result<TrinoRows, ExecutionError> {
        let (database, tables) = (self.submission.database.clone(), Arc::new(self.glue.clone()));
        let service = self.athena.query.for_caller(self.glue.caller().clone());
        let query = TrinoQuery { sql, database, tables };
        let rows = service.trino(permit, query).await.map_err(query_error)?;
        let now_ms = self.athena.runtime.now_millis();
        self.progress.planned_ms = Some(now_ms);
        // Only now have the quotas of its groups admitted the query.
        let start = ExecutionStart { started_ms: self.progress.started_ms.unwrap_or(now_ms) };
        let started = self.athena.executions.start(self.id, &start).await;
        started.map_err(|error| ExecutionError::system("keep the start", &error))?;
        Ok(rows)
    }

    /// The path of an object that the caller may write. Its name must begin with the id, see [`super::execution_id`].
    fn writable_path(&self, location: &str) -> Result<Path, ExecutionError> {
        let uri = S3Uri::parse(location).map_err(|error| ExecutionError::user(error.to_string()))?;
        self.glue.objects().authorize(Action::S3PutObject, &uri.bucket, &uri.key)?;
        self.athena.paths.object(&uri.bucket, &uri.key).map_err(|error| ExecutionError::user(error.to_string()))
    }

    async fn write_csv(&mut self, mut rows: TrinoRows) -> Result<(), ExecutionError> {
        let failed = |error: &dyn std::error::Error| ExecutionError::system("write the result", error);
        let path = self.writable_path(&self.submission.output)?;
        let schema = Arc::clone(rows.schema());
        self.progress.columns =
            schema.fields().iter().map(|field| values::column(field.name(), field.data_type())).collect();
        let mut writer = BufWriter::new(self.athena.documents.store().clone(), path.clone());
        let mut text = String::new();
        values::csv_header(schema.fields().iter().map(|field| field.name().as_str()), &mut text);
        while let Some(batch) = rows.next().await.map_err(query_error)? {
            values::csv(&batch, &mut text)
                .map_err(|error| ExecutionError::user(format!("GENERIC_USER_ERROR: {error}")))?;
            self.progress.rows += batch.num_rows() as u64;
            if text.len() >= WRITE_BYTES {
                writer.write_all(text.as_bytes()).await.map_err(|error| failed(&error))?;
                text.clear();
            }
        }
        writer.write_all(text.as_bytes()).await.map_err(|error| failed(&error))?;
        // From here on the object may exist.
        self.progress.written.push(path);
        writer.shutdown().await.map_err(|error| failed(&error))
    }

    /// Writes the rows of a query as one Parquet file into a directory; no file if there are no rows.
    async fn write_parquet(&mut self, mut rows: TrinoRows, location: &str) -> Result<Option<String>, ExecutionError> {
        let failed = |error: &dyn std::error::Error| ExecutionError::system("write Parquet", error);
        let schema = Arc::clone(rows.schema());
        check_names(&schema)?;
        check_types(&schema, is_interval)?;
        let file = self.parquet_file(location);
        let path = self.writable_path(&file)?;
        let mut writer = None;
        while let Some(batch) = rows.next().await.map_err(query_error)? {
            if batch.num_rows() == 0 {
                continue;
            }
            let batch = RecordBatch::try_new(Arc::clone(&schema), batch.columns().to_vec());
            let batch = batch.map_err(|error| failed(&error))?;
            if writer.is_none() {
                let object = BufWriter::new(self.athena.documents.store().clone(), path.clone());
                let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
                let opened = AsyncArrowWriter::try_new(object, Arc::clone(&schema), Some(properties));
                writer = Some(opened.map_err(|error| ExecutionError::user(format!("NOT_SUPPORTED: {error}")))?);
            }
            if let Some(writer) = &mut writer {
                writer.write(&batch).await.map_err(|error| failed(&error))?;
            }
            self.progress.rows += batch.num_rows() as u64;
        }
        let Some(writer) = writer else { return Ok(None) };
        self.progress.written.push(path);
        writer.close().await.map_err(|error| failed(&error))?;
        Ok(Some(file))
    }

    fn parquet_file(&self, location: &str) -> String {
        format!("{location}{}_00000", self.id)
    }

    /// Writes the list of the files that a statement wrote, next to where its result would be.
    async fn write_manifest(&mut self, output_directory: &str, file: Option<String>) -> Result<(), ExecutionError> {
        let manifest = format!("{output_directory}{}-manifest.csv", self.id);
        let lines = file.map_or_else(String::new, |file| format!("{file}\n"));
        self.write_object(&manifest, lines).await?;
        self.progress.manifest = Some(manifest);
        Ok(())
    }

    async fn write_object(&mut self, location: &str, text: String) -> Result<(), ExecutionError> {
        let path = self.writable_path(location)?;
        self.progress.written.push(path.clone());
        let put = self.athena.documents.store().put(&path, PutPayload::from(text)).await;
        put.map(drop).map_err(|error| ExecutionError::system("write the result", &error))
    }

    /// The location of results, without the file name.
    fn output_directory(&self) -> String {
        self.submission.output.rsplit_once('/').map_or_else(String::new, |(directory, _)| format!("{directory}/"))
    }

    /// Refuses a location that is not for users' files, or that callers cannot read through S3.
    fn check_location(&self, location: &str) -> Result<(), ExecutionError> {
        let paths = &self.athena.paths;
        let checked = S3Uri::parse(location).and_then(|uri| {
            paths.check_reachable(&uri.bucket, self.athena.settings.s3_enabled)?;
            paths.table_directory(location)
        });
        checked.map(drop).map_err(|error| ExecutionError::user(format!("INVALID_TABLE_PROPERTY: {error}")))
    }

    async fn check_empty(&self, location: &str) -> Result<(), ExecutionError> {
        self.check_location(location)?;
        self.writable_path(&self.parquet_file(location))?;
        let uri = S3Uri::parse(location).map_err(|error| ExecutionError::user(error.to_string()))?;
        let directory = self
            .athena
            .paths
            .directory(&uri.bucket, &uri.key)
            .map_err(|error| ExecutionError::user(error.to_string()))?;
        match self.athena.documents.store().list(Some(&directory)).next().await {
            None => Ok(()),
            Some(Ok(_)) => Err(ExecutionError::user(format!(
                "HIVE_PATH_ALREADY_EXISTS: Target directory for table already exists: {location}"
            ))),
            Some(Err(error)) => Err(ExecutionError::system("look at the target directory", &error)),
        }
    }

    async fn unload(
        &mut self,
        permit: Permit,
        query: String,
        location: &str,
        properties: &BTreeMap<String, String>,
    ) -> Result<(), ExecutionError> {
        check_parquet(properties)?;
        let location = directory(location);
        self.check_empty(&location).await?;
        let rows = self.query(permit, query).await?;
        let file = self.write_parquet(rows, &location).await?;
        self.write_manifest(&self.output_directory(), file).await?;
        self.progress.columns = vec![count_column()];
        Ok(())
    }
}

fn directory(location: &str) -> String {
    if location.ends_with('/') { location.to_owned() } else { format!("{location}/") }
}

/// Refuses columns whose names differ only in case.
fn check_names(schema: &Schema) -> Result<(), ExecutionError> {
    let mut names: Vec<String> = schema.fields().iter().map(|field| field.name().to_lowercase()).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(ExecutionError::user(format!(
            "DUPLICATE_COLUMN_NAME: Column name '{}' specified more than once",
            pair[0]
        ))),
        None => Ok(()),
    }
}

/// Refuses the columns that a file or a table cannot store.
fn check_types(schema: &Schema, is_refused: fn(&DataType) -> bool) -> Result<(), ExecutionError> {
    match schema.fields().iter().find(|field| is_refused(field.data_type())) {
        Some(field) => Err(ExecutionError::user(format!(
            "NOT_SUPPORTED: Unsupported Hive type: {} of column '{}'",
            type_name(field.data_type()),
            field.name()
        ))),
        None => Ok(()),
    }
}

fn check_parquet(properties: &BTreeMap<String, String>) -> Result<(), ExecutionError> {
    let format = properties.get("format").map_or("PARQUET", String::as_str);
    if !format.eq_ignore_ascii_case("parquet") {
        return Err(ExecutionError::user(format!("NOT_SUPPORTED: format {format} is not written; PARQUET is")));
    }
    match ["partitioned_by", "bucketed_by"].iter().find(|name| properties.contains_key(**name)) {
        Some(name) => Err(ExecutionError::user(format!("NOT_SUPPORTED: {name} is not served"))),
        None => Ok(()),
    }
}

fn count_column() -> Column {
    Column { name: "rows".to_owned(), kind: "bigint".to_owned(), precision: 19, scale: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The services with a warehouse in the bucket `services`, and a new execution.
    async fn submission(query: &str) -> (Arc<crate::AwsServices>, String, Submission) {
        let services = crate::tests::services("s3://lake").await;
        let (id, submission) = submission_in(&services, query).await;
        (services, id, submission)
    }

    async fn submission_in(services: &crate::AwsServices, query: &str) -> (String, Submission) {
        let executions = &services.athena.executions;
        let id = executions.new_id(None);
        let submission = Submission {
            query: query.to_owned(),
            kind: "DDL".to_owned(),
            database: "default".to_owned(),
            catalog: None,
            database_given: false,
            work_group: "primary".to_owned(),
            parameters: Vec::new(),
            output: format!("s3://results/{id}"),
            submitted_ms: 1,
            process: executions.process().to_owned(),
            principal: None,
        };
        executions.submit(&id, &submission).await.expect("kept").expect("new");
        (id, submission)
    }

    fn new_run<'a>(services: &'a crate::AwsServices, id: &'a str, submission: &'a Submission) -> QueryRun<'a> {
        let glue = services.glue(granary_auth::Caller::trusted());
        QueryRun { glue, athena: &services.athena, id, submission, progress: Progress::default() }
    }

    /// The objects that are not Granary's own.
    async fn objects(services: &crate::AwsServices) -> Vec<String> {
        let all = services.athena.documents.store().list(None).map(|meta| meta.expect("listed").location.to_string());
        all.filter(|path| std::future::ready(!path.starts_with("_granary"))).collect().await
    }

    #[tokio::test]
    async fn a_cancelled_create_table_as_leaves_neither_table_nor_files() {
        for stopped in [false, true] {
            let (services, id, submission) = submission("CREATE TABLE t AS SELECT 1 AS a").await;
            let athena = &services.athena;
            let mut run = new_run(&services, &id, &submission);
            let table = run.execute().await.expect("written").expect("a table");
            if stopped {
                let end = ExecutionEnd::new(FinalState::Cancelled, None, 2);
                assert!(athena.executions.finish(&id, &end).await.expect("kept"));
            }
            let named = run.create_new_table(table).await;
            run.finish(Some(named)).await.expect("kept");
            assert_eq!(run.glue.table("default", "t").await.expect("read").is_some(), !stopped);
            assert_eq!(objects(&services).await.is_empty(), stopped);
        }
    }

    #[tokio::test]
    async fn an_execution_fails_when_its_task_is_aborted() {
        let (services, id, _) = submission("SELECT 1").await;
        let executions = &services.athena.executions;
        assert_eq!(executions.get(&id).await.expect("read").expect("there").state(), "QUEUED");
        drop(ExecutionGuard { athena: &services.athena, id: &id });
        assert_eq!(executions.get(&id).await.expect("read").expect("there").state(), "FAILED");
        assert_eq!(executions.local_count(), 0);
    }

    #[tokio::test]
    async fn no_statement_can_create_a_table_of_private_objects() {
        for (query, refused) in [
            ("CREATE EXTERNAL TABLE t (a INT) LOCATION 's3://lake/_granary/athena/'", true),
            ("CREATE TABLE t WITH (external_location = 's3://lake/_granary/x/') AS SELECT 1 AS a WITH NO DATA", true),
            ("UNLOAD (SELECT 1 AS a) TO 's3://lake/_granary/x/' WITH (format = 'PARQUET')", true),
            ("CREATE EXTERNAL TABLE t (a INT) LOCATION 's3://tables/t/'", false),
        ] {
            let (services, id, submission) = submission(query).await;
            let mut run = new_run(&services, &id, &submission);
            let done = run.execute().await;
            assert_eq!(done.is_err(), refused, "{query}: {done:?}");
            assert!(done.err().is_none_or(|error| error.users_fault), "{query}");
        }
    }

    /// The first file lacks the column, so a greatest value is known before a least one. A filter made of only the
    /// greatest value skips the least value of later files (https://github.com/apache/datafusion/issues/25147).
    #[tokio::test]
    async fn min_is_correct_after_files_without_the_column() {
        let (services, id, submission) =
            submission("CREATE EXTERNAL TABLE t (a INT, x BIGINT) STORED AS PARQUET LOCATION 's3://tables/t/'").await;
        let mut run = new_run(&services, &id, &submission);
        run.execute().await.expect("made");
        let store = services.athena.documents.store();
        for file in 0..12_i32 {
            let a: arrow::array::ArrayRef = Arc::new(arrow::array::Int32Array::from(vec![file]));
            let x: arrow::array::ArrayRef = Arc::new(arrow::array::Int64Array::from(vec![i64::from(100 - file)]));
            let columns = if file == 0 { vec![("a", a)] } else { vec![("a", a), ("x", x)] };
            let batch = RecordBatch::try_from_iter(columns).expect("columns of one length");
            let mut writer = parquet::arrow::ArrowWriter::try_new(Vec::new(), batch.schema(), None).expect("a file");
            writer.write(&batch).expect("written");
            let bytes = writer.into_inner().expect("a file");
            store.put(&Path::from(format!("tables/t/{file:02}")), bytes.into()).await.expect("put");
        }
        let (id, submission) = submission_in(&services, "SELECT min(x), max(x) FROM t").await;
        let mut run = new_run(&services, &id, &submission);
        run.execute().await.expect("read");
        let path = Path::from(format!("results/{id}"));
        let result = store.get(&path).await.expect("there").bytes().await.expect("bytes");
        assert_eq!(result, "\"_col0\",\"_col1\"\n\"89\",\"99\"\n");
    }

    #[tokio::test]
    async fn delimited_text_is_parsed_like_hive_parses_it() {
        let create = r"CREATE EXTERNAL TABLE t (n INT, a STRING) ROW FORMAT DELIMITED FIELDS TERMINATED BY ',' ESCAPED BY '\\'
            LOCATION 's3://tables/t/'";
        let (services, id, submission) = submission(create).await;
        let mut run = new_run(&services, &id, &submission);
        assert!(run.execute().await.expect("made").is_none());
        let store = services.athena.documents.store();
        store.put(&Path::from("tables/t/part"), "1,x\\\\y\n\\N,\\N\n3,\n".into()).await.expect("put");
        let (id, submission) = submission_in(&services, "SELECT n, a FROM t ORDER BY n").await;
        let mut run = new_run(&services, &id, &submission);
        run.execute().await.expect("read");
        let result =
            store.get(&Path::from(format!("results/{id}"))).await.expect("there").bytes().await.expect("bytes");
        assert_eq!(result, "\"n\",\"a\"\n\"1\",\"x\\y\"\n\"3\",\"\"\n,\n");
    }

    #[tokio::test]
    async fn tables_that_would_not_give_their_values_back_are_refused() {
        let create = r"CREATE EXTERNAL TABLE t (a STRING) ROW FORMAT DELIMITED COLLECTION ITEMS TERMINATED BY '|' LOCATION 's3://tables/t/'";
        let (services, id, submission) = submission(create).await;
        new_run(&services, &id, &submission).execute().await.expect("made");
        services.athena.documents.store().put(&Path::from("tables/t/part.gz"), "a".into()).await.expect("put");
        for (sql, reason) in [
            ("SELECT a FROM t", "compressed text files"),
            ("CREATE TABLE m AS SELECT MAP(ARRAY[1], ARRAY[2]) AS a", "Unsupported Hive type"),
            ("CREATE TABLE r AS SELECT ARRAY[ROW(1)] AS a", "Unsupported Hive type"),
        ] {
            let (id, submission) = submission_in(&services, sql).await;
            let Err(error) = new_run(&services, &id, &submission).execute().await else {
                panic!("{sql} has succeeded")
            };
            assert!(error.reason.starts_with("NOT_SUPPORTED") && error.reason.contains(reason), "{sql}: {error:?}");
        }
    }

    #[test]
    fn errors_have_the_codes_of_trino() {
        let of = |message: &str| query_error(granary_types::Error::invalid(message).into()).reason;
        assert_eq!(of("Error during planning: table 'a.b.c' not found"), "TABLE_NOT_FOUND: table 'a.b.c' not found");
        assert_eq!(of("Execution error: INVALID_FUNCTION_ARGUMENT: x"), "INVALID_FUNCTION_ARGUMENT: x");
        assert_eq!(of("anything"), "SYNTAX_ERROR: anything");
        let spent = granary_types::Error::new(ErrorKind::Overloaded, "no memory");
        assert!(!query_error(spent.into()).users_fault);
    }
}
