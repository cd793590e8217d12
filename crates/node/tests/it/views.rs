//! Feature views on real nodes, with a fake SQL engine and a fake table.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use granary_expressions::{Engine, Evaluated, NoEngine, Plan, Program, Scope, Store};
use granary_proto::convert::view_from_wire;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::view_command::Change;
use granary_proto::internal::view_request::Call;
use granary_proto::internal::{
    CreateGroup, Define, ListCells, MetaCommand, ProposeRequest, ReadLevel, RowResult, RowStatus, ViewCommand, Write,
};
use granary_proto::v1;
use granary_row::columns::{Column, Validity, Values};
use granary_runtime::{Clock, Rng, Runtime};
use granary_shard_client::ReplicaClient;
use granary_types::computed::{Expression, WindowView};
use granary_types::{
    Error, EventTime, FeatureGroupId, FeatureOrdinal, Record, RecordIdentifier, Scalar, SchemaVersion,
};
use granary_views::{Offsets, Repair, RepairOutcome, Source, SourceTable, TableEvent, TableState, ViewClient, Visitor};
use granary_windows::{Cell, DAY, Event, EventOrder, Layout, MINUTE, SECOND};

use crate::cluster::{Cluster, SHARD, TIMEOUT, eventually, put, read, steady};

/// The ids of [`Views::define`], after that of the source. The forwarder comes to the broken view first.
const BROKEN_VIEW: FeatureGroupId = FeatureGroupId(2);
const VIEW: FeatureGroupId = FeatureGroupId(3);

const KNOWN_SQL: &str = "1";
const UNKNOWN_SQL: &str = "function_of_another_build()";

/// The start of a day in 2024.
const MIDNIGHT: i64 = 20_000 * DAY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_that_a_node_cannot_plan_refuses_reads_while_puts_and_other_views_go_on() {
    let views = Views::start().await;
    views.define().await;
    for (id, sql) in [(BROKEN_VIEW, UNKNOWN_SQL), (VIEW, KNOWN_SQL)] {
        views.repair(id, sql, &Table::default(), MIDNIGHT).await;
        assert_eq!(views.read(id).await.status(), RowStatus::NotFound, "the view is ready and empty");
    }
    let layout = Layout::of(&count_by(KNOWN_SQL));
    for seconds in [1, 2] {
        views.put(seconds).await;
        views.client().wait_for_delivery(vec![SHARD]).await.expect("the broken view holds nothing back");
        assert_eq!(views.read(BROKEN_VIEW).await.status(), RowStatus::ViewNotReady);
        let cell = views.read(VIEW).await.row;
        assert_eq!(Cell::decode(&layout, &cell).expect("a cell").newest(), Some(i64::from(seconds) * SECOND));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cells_of_idle_entities_are_removed_once_a_day() {
    let (views, noon) = (Views::start().await, MIDNIGHT + DAY / 2);
    // A sweep keeps the events of its own day and of the day before.
    let table = Table {
        events: vec![("idle", noon - DAY), ("recent", noon), ("new", noon + DAY - 2 * MINUTE)],
        ..Table::default()
    };
    assert_eq!(views.repair(VIEW, KNOWN_SQL, &table, noon).await, RepairOutcome::Rebuilt);

    assert_eq!(views.repair(VIEW, KNOWN_SQL, &table, noon + DAY - MINUTE).await, RepairOutcome::Clean);
    assert_eq!(views.entities().await, ["idle", "new", "recent"], "no sweep is due yet");

    assert_eq!(views.repair(VIEW, KNOWN_SQL, &table, noon + DAY).await, RepairOutcome::Clean);
    assert_eq!(views.entities().await, ["new", "recent"]);
    assert_eq!(views.read(VIEW).await.complete_from, MIDNIGHT, "readers learn that earlier events may be missing");
}

/// The catalog has no view, so the forwarder sleeps. The test takes its place, and always stays one put behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_delivery_ends_although_later_puts_are_never_all_delivered() {
    let views = Views::start().await;
    views.propose(Change::Open(definition(KNOWN_SQL))).await;
    views.put(1).await;
    let stay_behind = async {
        for sequence in 1..u32::MAX {
            views.put(sequence + 1).await;
            views.propose(Change::TrimOutbox(sequence.into())).await;
        }
    };
    let client = views.client();
    let reached = tokio::select! {
        reached = client.wait_for_delivery(vec![SHARD]) => reached.expect("later puts do not move the goal"),
        () = Box::pin(stay_behind) => unreachable!("the wait has a time limit"),
    };
    let outbox = views.cluster.replica(views.cluster.leader().await).store().outbox();
    assert!((1..=outbox.delivered).contains(&reached[&SHARD.0]), "{reached:?} {outbox:?}");
    assert!(outbox.delivered < outbox.end, "{outbox:?}");
}

/// A cluster, and a client for its views.
struct Views {
    cluster: Cluster,
    runtime: Runtime,
    replicas: ReplicaClient,
}

impl Views {
    async fn start() -> Self {
        let cluster = Cluster::start(|settings| {
            steady(settings);
            settings.expressions = Arc::new(OnlyOnes);
        })
        .await;
        cluster.leader().await;
        let runtime = Runtime::system();
        let replicas = ReplicaClient::new(&runtime, cluster.catalog(0), Default::default(), Default::default());
        eventually("the catalog has the shard", async || !cluster.catalog(0).borrow().shards().is_empty()).await;
        Self { cluster, runtime, replicas }
    }

    fn client(&self) -> ViewClient<'_> {
        let catalog = Arc::clone(&self.cluster.catalog(0).borrow());
        ViewClient { runtime: &self.runtime, replicas: &self.replicas, catalog, timeout: TIMEOUT }
    }

    /// Adds the source and both views to the catalog, which wakes the forwarder.
    async fn define(&self) {
        let feature = |name: &str| v1::Feature {
            name: name.into(),
            r#type: v1::FeatureType::String.into(),
            ..Default::default()
        };
        let source = v1::CreateFeatureGroupRequest {
            name: "source".into(),
            features: vec![feature("id"), feature("at")],
            record_identifier_feature: "id".into(),
            event_time_feature: "at".into(),
            online: Some(v1::OnlineConfig::default()),
            ..Default::default()
        };
        let view = |name: &str, sql: &str| v1::FeatureGroup {
            name: name.into(),
            features: vec![feature("id"), feature("n"), feature("at")],
            record_identifier_feature: "id".into(),
            event_time_feature: "at".into(),
            online: Some(v1::OnlineConfig::default()),
            view: Some(definition(sql)),
            ..Default::default()
        };
        let views = vec![view("broken", UNKNOWN_SQL), view("working", KNOWN_SQL)];
        for command in [
            Command::CreateFeatureGroup(CreateGroup { request: Some(source), ..Default::default() }),
            Command::Define(Define { views, ..Default::default() }),
        ] {
            let request = ProposeRequest { command: Some(MetaCommand { command: Some(command) }) };
            let is_applied = async || self.cluster.meta(0).propose(request.clone()).await.is_ok();
            eventually("the command is applied", is_applied).await;
        }
        eventually("the catalog has both views", async || self.client().catalog.views().count() == 2).await;
    }

    /// Puts an event of the source. Its time is also its write id.
    async fn put(&self, seconds: u32) {
        let identifier = RecordIdentifier::new("r").expect("short");
        let record = Record { identifier, event_time: EventTime::MIN, values: Vec::new(), ttl: None };
        let row = granary_row::encode(&record, SchemaVersion(1));
        self.cluster.clients().write(&[Write { row, ..put(seconds.into(), "r", seconds.into()) }]).await;
    }

    async fn propose(&self, change: Change) {
        let command = ViewCommand { view: VIEW.0, change: Some(change), ..Default::default() };
        self.client().call(SHARD, VIEW, Call::Propose(command)).await.expect("is applied");
    }

    /// Runs one round of a repair whose clock shows `now`.
    async fn repair(&self, id: FeatureGroupId, sql: &str, table: &Table, now: i64) -> RepairOutcome {
        let (runtime, view) = (Runtime::new(Arc::new(StoppedClock(now)), Arc::new(StoppedClock(now))), count_by(sql));
        let repair = Repair::new(ViewClient { runtime: &runtime, ..self.client() }, id, &view, table, 1 << 20);
        Box::pin(repair.round(false)).await.expect("the round ends")
    }

    /// Reads the cell of the entity `1`, as a router does.
    async fn read(&self, view: FeatureGroupId) -> RowResult {
        let (mut request, mut row) = (read("1", ReadLevel::Linearizable), None);
        let (key, (slot, _)) = (&mut request.keys[0], self.client().locate(b"1").expect("a shard"));
        (key.is_view, key.feature_group, key.slot) = (true, view.0, slot);
        eventually("the cell is read", async || {
            let response = self.cluster.client(self.cluster.leader().await).read(request.clone()).await;
            row = response.ok().flatten().and_then(|mut found| found.rows.pop());
            row.is_some()
        })
        .await;
        row.expect("read above")
    }

    /// The entities that have a cell, sorted.
    async fn entities(&self) -> Vec<Bytes> {
        let page = self.client().call(SHARD, VIEW, Call::List(ListCells::default())).await.expect("is listed");
        let mut entities: Vec<_> = page.cells.into_iter().map(|cell| cell.entity).collect();
        entities.sort();
        entities
    }
}

/// Counts the events of the last minute by a key.
fn definition(key_sql: &str) -> v1::WindowView {
    let integral = |sql: &str| v1::Expression { sql: sql.into(), variables: Vec::new(), type_name: "Integral".into() };
    v1::WindowView {
        source: "source".into(),
        source_id: 1,
        keys: vec![integral(key_sql)],
        arguments: vec![integral(KNOWN_SQL)],
        aggregates: vec![v1::WindowAggregate { function: "count".into(), window_seconds: 60, ..Default::default() }],
        ..Default::default()
    }
}

fn count_by(key_sql: &str) -> WindowView {
    view_from_wire(&definition(key_sql)).expect("a view")
}

/// An engine that plans only [`KNOWN_SQL`], and its program for one key and one argument.
#[derive(Debug)]
struct OnlyOnes;

impl Engine for OnlyOnes {
    fn plan(&self, store: &Store<'_>, files: &[v1::DefinitionFile], scope: Scope) -> Result<Plan, Error> {
        NoEngine.plan(store, files, scope)
    }

    fn export(&self, store: &Store<'_>) -> Result<v1::ExportDefinitionsResponse, Error> {
        NoEngine.export(store)
    }

    fn compile(&self, expressions: &[Expression]) -> Result<Box<dyn Program>, Error> {
        if expressions.iter().any(|expression| expression.sql != KNOWN_SQL) {
            return Err(Error::invalid("unknown function"));
        }
        Ok(Box::new(Self))
    }
}

impl Program for OnlyOnes {
    fn evaluate(&self, _: Vec<Column>, rows: usize) -> Result<Evaluated, Error> {
        let ones = |index| Column {
            feature: FeatureOrdinal(index),
            present: Validity::all(rows),
            values: Values::Integers(vec![1; rows]),
        };
        Ok(Evaluated { columns: vec![ones(0), ones(1)], errors: 0 })
    }
}

/// A table of loaded events that never changes.
#[derive(Clone, Default)]
struct Table {
    /// The entity and the time of each event, the oldest first.
    events: Vec<(&'static str, i64)>,
    state: TableState,
}

#[tonic::async_trait]
impl Source for Table {
    async fn wait_until_flushed(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn open(&self) -> Result<Box<dyn SourceTable>, Error> {
        Ok(Box::new(self.clone()))
    }
}

impl SourceTable for Table {
    fn state(&self) -> &TableState {
        &self.state
    }

    fn time_range(&self) -> BoxFuture<'_, Result<Option<(i64, i64)>, Error>> {
        Box::pin(
            async move { Ok(self.events.first().zip(self.events.last()).map(|(oldest, newest)| (oldest.1, newest.1))) },
        )
    }

    fn events<'a>(&'a self, from: i64, visit: Visitor<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut values = Vec::new();
            Layout::of(&count_by(KNOWN_SQL)).encode_values(|_| Some(Scalar::Integral(1)), &mut values);
            for &(entity, time) in self.events.iter().filter(|(_, time)| *time >= from) {
                let event = Event { order: EventOrder { time, stamp: 1, record: 1 }, values: &values };
                visit(TableEvent { entity, event, position: None })?;
            }
            Ok(())
        })
    }

    fn loaded_events<'a>(&'a self, _: i64, _: u64, _: Visitor<'a>) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

    fn rewritten_events<'a>(&'a self, _: i64, _: &'a Offsets, _: Visitor<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { Ok(()) })
    }
}

#[derive(Debug)]
struct StoppedClock(i64);

impl Clock for StoppedClock {
    fn now_nanos(&self) -> u64 {
        self.0.cast_unsigned()
    }
}

/// A round uses chance only for the pauses between its retries.
impl Rng for StoppedClock {
    fn next_u128(&self) -> u128 {
        0
    }
}
