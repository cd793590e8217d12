//! Runs the `sqllogictest` files in `tests/sql` and in `crates/sql/src/workarounds`.
//!
//! Each query runs in both dialects, unless it has `onlyif native` or `onlyif trino`. A query with `onlyif bare` runs on
//! DataFusion and delta-rs without Granary's workarounds. The tables are:
//!
//! * `sagemaker_featurestore.customers_1700000000`: a feature group with the rows (a, 20), (b, 41) and (c, null) of `id`, `age`.
//! * `sagemaker_featurestore.external`: a Parquet file of a user, which the native dialect does not have. `x` is 1.0, 1.0, NaN,
//!   and `word` is "a", 5,000 letters, "a". The statistics know neither the NaN nor the long text.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, RecordBatch, StringArray};
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::prelude::{ParquetReadOptions, SessionConfig, SessionContext};
use granary_auth::Caller;
use granary_proto::v1::SqlRequest;
use granary_query::ListedTable;
use granary_query::trino::{TrinoQuery, UserFormat, UserTable, UserTables};
use granary_types::Error;
use parquet::arrow::ArrowWriter;
use parquet::file::metadata::{ParquetMetaDataWriter, RowGroupMetaData};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::statistics::Statistics;
use sqllogictest::{AsyncDB, Condition, DBOutput, DefaultColumnType, Record, Runner};

use crate::fixture::{Fixture, batches, put};

const DATABASE: &str = "sagemaker_featurestore";
const WORKAROUNDS: &str = "../sql/src/workarounds";
/// Granary switches this on.
const PUSHDOWN: &str = "datafusion.execution.parquet.pushdown_filters";
const EXTERNAL: &str = "external";

#[tokio::test]
async fn native_dialect_must_give_the_answers_of_the_files() {
    run_files(Engine::Native(tables().await)).await;
}

#[tokio::test]
async fn trinos_dialect_must_give_the_answers_of_the_files() {
    run_files(Engine::Trino(tables().await)).await;
}

/// If this fails after an upgrade, check whether the workaround of the file is still needed.
#[tokio::test]
async fn bare_engine_must_still_give_the_wrong_answers() {
    let fixture = tables().await;
    let context =
        SessionContext::new_with_config(SessionConfig::new().set_bool(PUSHDOWN, true).with_target_partitions(2));
    context.sql(&format!("CREATE SCHEMA {DATABASE}")).await.expect("a schema");
    let delta = fixture.table("customers").await.delta().clone();
    delta.update_datafusion_session(&context.state()).expect("an object store");
    let customers = delta.table_provider().await.expect("a provider");
    context.register_table(format!("{DATABASE}.customers_1700000000"), customers).expect("a table");
    let files = format!("{}/", fixture.directory().join(EXTERNAL).display());
    context
        .register_parquet(format!("{DATABASE}.{EXTERNAL}"), files, ParquetReadOptions::new())
        .await
        .expect("a table");
    run_files(Engine::Bare(context)).await;
}

#[test]
fn each_workaround_must_be_tested_on_the_bare_engine() {
    for module in files(WORKAROUNDS, "rs") {
        let cases = std::fs::read_to_string(module.with_extension("slt")).unwrap_or_default();
        let source = std::fs::read_to_string(&module).expect("a module");
        let is_tested = cases.contains("onlyif bare") || source.contains("remove this workaround");
        assert!(is_tested, "nothing tells when {} is needless", module.display());
    }
}

async fn run_files(engine: Engine) {
    let mut runner = Runner::new(|| async { Ok::<_, Failure>(engine.clone()) });
    let only_bare = Condition::OnlyIf { label: "bare".to_owned() };
    let (mut failures, mut queries) = (Vec::new(), 0);
    for file in [files("tests/sql", "slt"), files(WORKAROUNDS, "slt")].concat() {
        for record in sqllogictest::parse_file(&file).expect("a valid file") {
            let Record::Query { conditions, .. } = &record else { continue };
            if conditions.contains(&only_bare) == matches!(engine, Engine::Bare(_)) {
                queries += 1;
                failures.extend(runner.run_async(record).await.err().map(|error| error.display(false).to_string()));
            }
        }
    }
    assert!(queries > 0, "no file was found");
    assert!(failures.is_empty(), "{} of {queries} queries failed:\n\n{}", failures.len(), failures.join("\n"));
}

fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let mut files: Vec<PathBuf> = entries.filter(|file| file.extension().is_some_and(|it| it == extension)).collect();
    files.sort();
    files
}

async fn tables() -> Arc<Fixture> {
    let mut fixture = Fixture::new().await;
    let time = ("event_time", "2026-01-03T00:00:00Z");
    let (a, b) = (put(&[("id", "a"), ("age", "20"), time]), put(&[("id", "b"), ("age", "41"), time]));
    fixture.append("customers", vec![a, b, put(&[("id", "c"), time])]).await;
    write_external_file(&fixture.directory().join(EXTERNAL));
    Arc::new(fixture)
}

/// Writes two row groups. As PyArrow does for a long text, the second has no bounds of `word`.
fn write_external_file(directory: &Path) {
    let long = "z".repeat(5_000);
    let columns: [(&str, ArrayRef); 2] = [
        ("x", Arc::new(Float64Array::from(vec![1.0, 1.0, f64::NAN]))),
        ("word", Arc::new(StringArray::from(vec!["a", &long, "a"]))),
    ];
    let batch = RecordBatch::try_from_iter_with_nullable(columns.map(|(name, values)| (name, values, true)));
    let batch = batch.expect("a batch");
    let properties = WriterProperties::builder().set_offset_index_disabled(true);
    let properties = properties.set_statistics_enabled(EnabledStatistics::Chunk).build();
    let mut bytes = Vec::new();
    let mut writer = ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties)).expect("a writer");
    for rows in [batch.slice(0, 1), batch.slice(1, 2)] {
        writer.write(&rows).and_then(|()| writer.flush()).expect("a row group");
    }
    let metadata = writer.close().expect("a file");
    let groups = vec![metadata.row_group(0).clone(), without_bounds(metadata.row_group(1), 1)];
    // Readers use the last footer.
    let metadata = metadata.into_builder().set_row_groups(groups).build();
    ParquetMetaDataWriter::new(&mut bytes, &metadata).finish().expect("a footer");
    std::fs::create_dir(directory).and_then(|()| std::fs::write(directory.join("a.parquet"), bytes)).expect("a file");
}

fn without_bounds(group: &RowGroupMetaData, column: usize) -> RowGroupMetaData {
    let mut columns = group.columns().to_vec();
    let no_nulls = Statistics::byte_array(None, None, None, Some(0), false);
    columns[column] = columns[column].clone().into_builder().set_statistics(no_nulls).build().expect("a column");
    group.clone().into_builder().set_column_metadata(columns).build().expect("a row group")
}

#[derive(Clone)]
enum Engine {
    Native(Arc<Fixture>),
    Trino(Arc<Fixture>),
    Bare(SessionContext),
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Failure(String);

impl Engine {
    async fn batches(&self, sql: String) -> Result<Vec<RecordBatch>, Box<dyn std::error::Error + Send + Sync>> {
        match self {
            Self::Native(fixture) => {
                Ok(batches(fixture.client.clone().sql(SqlRequest { sql, no_wait: true }).await?.into_inner()).await?)
            }
            Self::Trino(fixture) => {
                let (service, database) = (fixture.service.for_caller(Caller::trusted()), DATABASE.to_owned());
                let files = ExternalTable(fixture.directory().join(EXTERNAL));
                let query = TrinoQuery { sql, database, tables: Arc::new(files) };
                let mut rows = service.trino(service.acquire_permit().await?, query).await?;
                let mut batches = Vec::new();
                while let Some(batch) = rows.next().await.map_err(Error::from)? {
                    batches.push(batch);
                }
                Ok(batches)
            }
            Self::Bare(context) => Ok(with_dialect_for(context, &sql).sql(&sql).await?.collect().await?),
        }
    }
}

#[tonic::async_trait]
impl AsyncDB for Engine {
    type Error = Failure;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<DefaultColumnType>, Failure> {
        let batches = self.batches(sql.to_owned()).await.map_err(|error| Failure(error.to_string()))?;
        let options = FormatOptions::default().with_null("NULL");
        let mut rows = Vec::new();
        for batch in batches {
            let format = |column: &ArrayRef, row| {
                ArrayFormatter::try_new(column, &options).expect("a printable column").value(row).to_string()
            };
            rows.extend((0..batch.num_rows()).map(|row| batch.columns().iter().map(|it| format(it, row)).collect()));
        }
        Ok(DBOutput::Rows { types: Vec::new(), rows })
    }

    async fn shutdown(&mut self) {}

    fn engine_name(&self) -> &str {
        match self {
            Self::Native(_) => "native",
            Self::Trino(_) => "trino",
            Self::Bare(_) => "bare",
        }
    }
}

#[derive(Debug)]
struct ExternalTable(PathBuf);

#[tonic::async_trait]
impl UserTables for ExternalTable {
    async fn table(&self, _: &str, name: &str) -> Result<Option<UserTable>, Error> {
        let columns = vec![("x".to_owned(), DataType::Float64), ("word".to_owned(), DataType::Utf8)];
        let directory = self.0.display().to_string().trim_start_matches('/').to_owned();
        let table = UserTable { columns, directory, files: None, format: UserFormat::Parquet };
        Ok((name == EXTERNAL).then_some(table))
    }

    async fn check_unambiguous(&self, _: &str, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn listed(&self) -> Result<Vec<ListedTable>, Error> {
        Ok(Vec::new())
    }

    async fn forbidden(&self) -> Result<BTreeSet<(String, String)>, Error> {
        Ok(BTreeSet::new())
    }
}

/// DataFusion's default dialect has no lambdas.
fn with_dialect_for(context: &SessionContext, sql: &str) -> SessionContext {
    let mut state = context.state();
    if sql.contains("->") {
        state.config_mut().options_mut().set("datafusion.sql_parser.dialect", "databricks").expect("a dialect");
    }
    SessionContext::new_with_state(state)
}
