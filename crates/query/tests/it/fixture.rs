//! The fixture of a test: a catalog, a warehouse and a query service.

use std::net::SocketAddr;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use arrow::ipc::reader::StreamReader;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use deltalake_core::DeltaTable;
use deltalake_core::kernel::transaction::{CommitBuilder, TableReference};
use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::protocol::DeltaOperation;
use granary_auth::Caller;
use granary_catalog::CatalogView;
use granary_offline_store::{
    CommitOutcome, OfflineRow, OfflineTable, OffsetMove, Operation, Options, RejectedFiles, Warehouse,
};
use granary_proto::convert::u128_to_wire;
use granary_proto::internal;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::{
    ArrowBatch, DataCatalog, Feature, FeatureGroup, FeatureGroupStatus, FeatureType, JoinedFeatureGroup, OfflineConfig,
    OnlineConfig, PointInTimeJoinRequest, SqlRequest,
};
use granary_query::{GuardedQueryService, Settings};
use granary_runtime::Runtime;
use granary_types::record::RawValue;
use granary_types::{ClusterId, EventTime, Record, SchemaVersion, ShardId, StreamId, Ttl, WriteId, WriteStamp};
use parquet::arrow::ArrowWriter;
use tokio::runtime::Runtime as TokioRuntime;
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Server};
use tonic::{Status, Streaming};

/// The cluster id in all tests.
pub(crate) const CLUSTER: u128 = 7;

pub(crate) struct Fixture {
    pub(crate) client: QueryClient<Channel>,
    pub(crate) service: GuardedQueryService,
    catalog: Arc<CatalogView>,
    warehouse: Arc<Warehouse>,
    metrics: prometheus::Registry,
    sequence: u64,
    /// The runtime for queries, which is separate from that of the server, as in production.
    queries: Option<TokioRuntime>,
    directory: tempfile::TempDir,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if let Some(queries) = self.queries.take() {
            queries.shutdown_background();
        }
    }
}

/// An event of a feature group's history.
pub(crate) struct Event {
    pub(crate) operation: Operation,
    pub(crate) stamp: u64,
    pub(crate) ttl: Option<Ttl>,
    pub(crate) values: Vec<(&'static str, String)>,
}

/// An imported row of `customers`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Imported {
    pub(crate) id: &'static str,
    pub(crate) age: i64,
    pub(crate) time: &'static str,
    /// The `write_time`, if the file has one.
    pub(crate) written: Option<&'static str>,
    pub(crate) deleted: Option<bool>,
}

fn imported_batch(rows: &[Imported]) -> RecordBatch {
    let micros = |text: &str| EventTime::parse_iso(text).expect("an instant").micros();
    let written: TimestampMicrosecondArray = rows.iter().map(|row| row.written.map(micros)).collect();
    let columns: [(&str, ArrayRef); 5] = [
        ("id", Arc::new(rows.iter().map(|row| Some(row.id)).collect::<StringArray>())),
        ("age", Arc::new(rows.iter().map(|row| Some(row.age)).collect::<Int64Array>())),
        ("event_time", Arc::new(rows.iter().map(|row| Some(row.time)).collect::<StringArray>())),
        ("write_time", Arc::new(written.with_timezone("UTC"))),
        ("is_deleted", Arc::new(rows.iter().map(|row| row.deleted).collect::<BooleanArray>())),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, column)| (name, column, true))).expect("a batch")
}

/// A put whose stamp is one second after its event time.
pub(crate) fn put(values: &[(&'static str, &str)]) -> Event {
    let values: Vec<_> = values.iter().map(|(name, text)| (*name, (*text).to_owned())).collect();
    let time = values.iter().find(|(name, _)| *name == "event_time").expect("every event has one");
    let time = EventTime::parse_iso(&time.1).expect("an instant");
    let stamp = u64::try_from(time.nanos()).expect("after 1970") + 1_000_000_000;
    Event { operation: Operation::Put, stamp, ttl: None, values }
}

impl Fixture {
    /// Creates the feature groups `customers`, `Orders` (in mixed case), `live` (without an offline store) and
    /// `readings` (with event times as numbers).
    pub(crate) async fn new() -> Self {
        Self::with(Settings::default(), internal::Catalog::default()).await
    }

    pub(crate) async fn with(settings: Settings, nodes: internal::Catalog) -> Self {
        let groups = vec![
            group(1, "customers", &[("id", FeatureType::String), ("age", FeatureType::Integral)], true),
            group(
                2,
                "Orders",
                &[
                    ("OrderId", FeatureType::Integral),
                    ("Amount", FeatureType::Fractional),
                    ("age", FeatureType::String),
                ],
                true,
            ),
            group(3, "live", &[("id", FeatureType::String)], false),
            with_times_as_numbers(group(
                4,
                "readings",
                &[("id", FeatureType::String), ("value", FeatureType::Fractional)],
                true,
            )),
        ];
        let wire = internal::Catalog {
            version: 1,
            cluster: u128_to_wire(CLUSTER),
            feature_groups: groups,
            next_node: nodes.nodes.len() as u64 + 1,
            next_replica: 100,
            next_feature_group: 5,
            ..nodes
        };
        let catalog = Arc::new(CatalogView::from_wire(&wire).expect("a catalog"));
        let directory = tempfile::tempdir().expect("a directory");
        let url = format!("file://{}", directory.path().display());
        let warehouse = Arc::new(Warehouse::open(&url, Options::default()).await.expect("a warehouse"));
        let (_, receiver) = watch::channel(Arc::clone(&catalog));
        let mut queries = tokio::runtime::Builder::new_multi_thread();
        let queries = queries.worker_threads(2).thread_stack_size(granary_query::STACK_BYTES).enable_all().build();
        let queries = queries.expect("a tokio runtime");
        let settings = Settings { tokio_runtime: Some(queries.handle().clone()), partitions: 2, ..settings };
        let metrics = prometheus::Registry::new();
        let service = GuardedQueryService::new(Runtime::system(), receiver, Arc::clone(&warehouse), settings, &metrics);
        let (service, _) = service.expect("a service");
        let server = GuardedQueryService::server(Arc::new(service.clone()));
        let server = InterceptedService::new(server, |mut request: tonic::Request<()>| {
            request.extensions_mut().insert(Caller::trusted());
            Ok(request)
        });
        let address = serve(Server::builder().add_service(server)).await;
        let client = QueryClient::connect(format!("http://{address}")).await.expect("a connection");
        Self { client, service, catalog, warehouse, metrics, sequence: 0, queries: Some(queries), directory }
    }

    /// Commits events to the offline table of a group.
    pub(crate) async fn append(&mut self, group: &str, events: Vec<Event>) {
        let group = Arc::clone(self.catalog.group(group).expect("a group of the fixture"));
        let stream = StreamId { cluster: ClusterId(CLUSTER), shard: ShardId(1), incarnation: 1 };
        let mut table = self.warehouse.table(&group).await.expect("a table");
        let expected = table.offsets(&[stream]).await.expect("offsets")[&stream];
        let rows = events.into_iter().map(|event| {
            self.sequence += 1;
            let values = event.values.into_iter().map(|(name, text)| (name.to_owned(), RawValue::Text(text)));
            let record = Record::parse(&group, values, event.ttl).expect("a record");
            OfflineRow {
                stream,
                sequence: self.sequence,
                stamp: WriteStamp(event.stamp),
                invoked_at_us: i64::try_from(event.stamp / 1_000).expect("in range"),
                event_time: record.event_time,
                operation: event.operation,
                merged_stamp: None,
                named: None,
                is_online: true,
                effective_stamp: None,
                write_id: WriteId(u128::from(self.sequence)),
                principal: None,
                row: granary_row::encode(&record, SchemaVersion(1)),
            }
        });
        let files = table.write_files(rows.collect()).await.expect("files");
        let moves = [OffsetMove { stream, expected, new: self.sequence }];
        let outcome = table.append(&files, &moves).await.expect("a commit");
        assert!(matches!(outcome, CommitOutcome::Committed(_)), "{outcome:?}");
    }

    /// Writes a file into the table of `customers`, as another program would, and imports it.
    pub(crate) async fn import(&mut self, group: &str, file: &str, rows: &[Imported]) {
        self.import_batch(group, file, &imported_batch(rows)).await;
    }

    /// Does the same for `readings`.
    pub(crate) async fn import_reading(&mut self, file: &str, id: &str, time: f64, value: f64) {
        let columns: [(&str, ArrayRef); 3] = [
            ("id", Arc::new(StringArray::from(vec![id]))),
            ("value", Arc::new(Float64Array::from(vec![value]))),
            ("event_time", Arc::new(Float64Array::from(vec![time]))),
        ];
        self.import_batch("readings", file, &RecordBatch::try_from_iter(columns).expect("a batch")).await;
    }

    async fn import_batch(&mut self, group: &str, file: &str, batch: &RecordBatch) {
        let mut table = self.table(group).await;
        write_file(&table, file, batch);
        let taken = table.import_external_files(&mut RejectedFiles::default()).await.expect("a look");
        assert_eq!(taken.files, [file], "{taken:?}");
    }

    /// Writes an imported file of `customers` again, without a scan.
    pub(crate) async fn overwrite(&self, file: &str, rows: &[Imported]) {
        write_file(&self.table("customers").await, file, &imported_batch(rows));
    }

    /// Runs `UPDATE customers SET column = value` as another Delta writer, and records that as version 0.1.0 did, with these
    /// of its times.
    pub(crate) async fn update_under_first_release(&mut self, column: &str, value: &str, times: &[&str]) {
        let update = self.table("customers").await.delta().clone().update().with_update(column, value);
        let (delta, _) = update.await.expect("a commit");
        let now_ms = Runtime::system().now_micros() / 1_000;
        record_as_first_release(
            &delta,
            times.iter().map(|name| Transaction::new(format!("granary.log.{name}"), now_ms)).collect(),
        )
        .await;
    }

    /// Rewrites all files into one as another Delta writer, and records that as version 0.1.0 did.
    pub(crate) async fn compact_under_first_release(&mut self, group: &str) {
        let (delta, metrics) = self.table(group).await.delta().clone().optimize().await.expect("a commit");
        assert!(metrics.num_files_added <= 1, "{metrics:?}");
        record_as_first_release(&delta, Vec::new()).await;
    }

    pub(crate) async fn accept_loss(&mut self) {
        self.warehouse.accept_lost_changes(self.catalog.group("customers").expect("a group")).await.expect("a commit");
    }

    pub(crate) async fn table(&self, group: &str) -> OfflineTable {
        let group = self.catalog.group(group).expect("a group of the fixture");
        self.warehouse.table(group).await.expect("a table")
    }

    /// The directory of the warehouse.
    pub(crate) fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// The number of active calls, from the metrics.
    pub(crate) fn running(&self) -> f64 {
        self.metric("granary_query_running_requests")
    }

    /// The sum of a gauge or a counter over all labels.
    pub(crate) fn metric(&self, name: &str) -> f64 {
        let families = self.metrics.gather();
        let metrics = families.iter().find(|family| family.name() == name).expect("such a metric").get_metric();
        metrics.iter().map(|metric| metric.get_gauge().get_value() + metric.get_counter().get_value()).sum()
    }

    /// Runs a query and returns its rows as texts.
    pub(crate) async fn sql(&mut self, sql: &str) -> Result<Vec<Vec<String>>, Status> {
        let answer = self.client.sql(SqlRequest { sql: sql.to_owned(), no_wait: true }).await?;
        Ok(texts(&batches(answer.into_inner()).await?))
    }

    pub(crate) async fn join(&mut self, request: PointInTimeJoinRequest) -> Result<Vec<RecordBatch>, Status> {
        batches(self.client.point_in_time_join(request).await?.into_inner()).await
    }
}

/// A join with one group, without further options.
pub(crate) fn joined(group: &str, key: &str) -> JoinedFeatureGroup {
    JoinedFeatureGroup { feature_group: group.to_owned(), spine_key_column: key.to_owned(), ..Default::default() }
}

/// Starts a server on a free port. It runs until the end of the test.
pub(crate) async fn serve(router: tonic::transport::server::Router) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

fn group(id: u32, name: &str, features: &[(&str, FeatureType)], offline: bool) -> FeatureGroup {
    let features = features.iter().chain(&[("event_time", FeatureType::String)]);
    let features: Vec<Feature> = features
        .map(|(name, kind)| Feature { name: (*name).to_owned(), r#type: (*kind).into(), ..Default::default() })
        .collect();
    let table = format!("{}_1700000000", name.to_lowercase());
    let offline = offline.then(|| OfflineConfig {
        s3_uri: "s3://bucket/prefix".to_owned(),
        resolved_uri: format!("s3://bucket/prefix/{name}/data"),
        data_catalog: Some(DataCatalog {
            catalog: "AwsDataCatalog".to_owned(),
            database: "sagemaker_featurestore".to_owned(),
            table,
        }),
        ..Default::default()
    });
    FeatureGroup {
        id,
        name: name.to_owned(),
        record_identifier_feature: features[0].name.clone(),
        features,
        event_time_feature: "event_time".to_owned(),
        online: Some(OnlineConfig::default()),
        offline,
        schema_version: 1,
        status: FeatureGroupStatus::Created.into(),
        ..Default::default()
    }
}

fn with_times_as_numbers(mut group: FeatureGroup) -> FeatureGroup {
    if let Some(time) = group.features.last_mut() {
        time.r#type = FeatureType::Fractional.into();
    }
    group
}

pub(crate) async fn batches(mut answer: Streaming<ArrowBatch>) -> Result<Vec<RecordBatch>, Status> {
    let mut batches = Vec::new();
    while let Some(message) = answer.next().await {
        let ipc = message?.ipc;
        for batch in StreamReader::try_new(ipc.as_ref(), None).expect("an Arrow stream") {
            batches.push(batch.expect("a batch"));
        }
    }
    Ok(batches)
}

/// The rows as texts. Null is `-`.
pub(crate) fn texts(batches: &[RecordBatch]) -> Vec<Vec<String>> {
    let options = FormatOptions::default().with_null("-");
    let mut rows = Vec::new();
    for batch in batches {
        let columns: Vec<_> = batch
            .columns()
            .iter()
            .map(|column| ArrayFormatter::try_new(column.as_ref(), &options).expect("a printable column"))
            .collect();
        for row in 0..batch.num_rows() {
            rows.push(columns.iter().map(|column| column.value(row).to_string()).collect());
        }
    }
    rows
}

fn write_file(table: &OfflineTable, file: &str, batch: &RecordBatch) {
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).expect("a writer");
    writer.write(batch).expect("written");
    let (directory, bytes) = (table.url().to_file_path().expect("a local table"), writer.into_inner().expect("a file"));
    std::fs::write(directory.join("_new"), bytes).expect("a file");
    std::fs::rename(directory.join("_new"), directory.join(file)).expect("renamed");
}

async fn record_as_first_release(delta: &DeltaTable, mut transactions: Vec<Transaction>) {
    let version = delta.version().expect("loaded").cast_signed() + 1;
    transactions.push(Transaction::new("granary.log.ancestor.31", version << 31));
    let commit = CommitBuilder::default().with_actions(transactions.into_iter().map(Action::Txn).collect());
    let on = Some(delta.snapshot().expect("loaded") as &dyn TableReference);
    commit.build(on, delta.log_store(), DeltaOperation::Update { predicate: None }).await.expect("a commit");
}
