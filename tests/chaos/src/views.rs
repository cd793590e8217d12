//! Judges two feature views.
//!
//! - `totals` has a source without corrections, which no repair has a reason to touch. Its clients know the exact
//!   values after each of their puts, also during faults, so a forwarded event that is lost or counted twice shows
//!   (VW-1).
//! - `writers` aggregates the group of the workload, whose writes often replace an event and move it to another entity.
//!   At the end, it is compared with the recorded history (VW-2).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use granary_history::model::{Call, Change, Event, EventKind, Key, TableRow, WriteCall};
use granary_history::{History, Recorder};
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::jobs_client::JobsClient;
use granary_proto::v1::{self, feature_column::Values};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::workload::{CALL_TIMEOUT, EVENT_TIME_BASE, FEATURES, GROUP, KEYS, Target, create_group, write};
use crate::{Cluster, TIMEOUT, eventually};

/// The source of the view `totals`.
pub(crate) const COUNTED_GROUP: &str = "counted_events";
/// In both sources, a value is the number of its writer, a hyphen, and another number.
const SELECT: &str = "SELECT split_part(value, '-', 1) AS writer, count(*) OVER last ('90d') AS n,
    sum(CAST(split_part(value, '-', 2) AS BIGINT)) OVER last ('90d') AS total";
const DAY_SECONDS: i64 = 86_400;
const CLIENTS: i64 = 2;
const PACE: Duration = Duration::from_millis(40);
/// A client checks its entity after this many puts.
const PUTS_PER_CHECK: usize = 8;

/// The count and the sum of an entity.
type Totals = (i64, i64);

/// The running clients of the view `totals`.
#[derive(Debug)]
pub(crate) struct Counters {
    stop: watch::Sender<bool>,
    clients: JoinSet<anyhow::Result<()>>,
}

impl Counters {
    /// Defines both views, and starts the clients.
    pub(crate) async fn start(cluster: &Cluster, target: &Target, recorder: &Recorder) -> anyhow::Result<Self> {
        let router = connect(cluster.router())?;
        create_group(router.clone(), COUNTED_GROUP, FEATURES).await?;
        let views = [("totals", COUNTED_GROUP), ("writers", GROUP)];
        let sql =
            views.map(|(view, source)| format!("CREATE FEATURE VIEW {view} AS {SELECT} FROM {source} GROUP BY 1;"));
        FeatureStoreClient::new(router.clone()).define(v1::DefineRequest { sql: sql.concat() }).await?;
        repair(cluster, "totals").await?;
        let (stop, stopped) = watch::channel(false);
        let start = |entity| count(router.clone(), target.clone(), recorder.client(None), entity, stopped.clone());
        Ok(Self { stop, clients: (0..CLIENTS).map(start).collect() })
    }

    /// Stops the clients after one more check, and returns the first wrong value as an error.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let stopped = tokio::time::timeout(TIMEOUT, self.clients.join_all()).await;
        stopped.context("the view totals has not recovered")?.into_iter().collect()
    }
}

/// Puts the numbers from 1 on. Each event is older than all before it, so that it goes straight into a tile, where a
/// duplicate would not be recognised.
async fn count(
    router: Channel,
    target: Target,
    mut history: granary_history::Client,
    entity: i64,
    stopped: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let (mut number, mut sessions) = (0, Vec::new());
    loop {
        tokio::time::sleep(PACE).await;
        if sessions.len() < PUTS_PER_CHECK {
            if let Ok(response) = write(&target, &mut history, &numbered_put(entity, number + 1), CALL_TIMEOUT).await {
                sessions.push(response.session.to_vec());
                number += 1;
            }
        } else if let Ok(served) = read_own_writes(&router, entity, &sessions).await {
            let expected = (number, number * (number + 1) / 2);
            ensure!(served == expected, "VW-1: entity {entity} has the count and sum {served:?}, and not {expected:?}");
            if *stopped.borrow() {
                return Ok(());
            }
            sessions.clear();
        }
    }
}

fn numbered_put(entity: i64, number: i64) -> WriteCall {
    let id = number * CLIENTS + entity;
    WriteCall {
        key: Key::new(COUNTED_GROUP, format!("key-{}", id.cast_unsigned() % KEYS)),
        change: Change::Put { value: format!("{entity}-{number}") },
        event_time: EVENT_TIME_BASE - id,
        write_id: format!("{id:032x}"),
    }
}

async fn read_own_writes(router: &Channel, entity: i64, sessions: &[Vec<u8>]) -> anyhow::Result<Totals> {
    let wait =
        v1::WaitForViewsRequest { sessions: sessions.iter().cloned().map(Into::into).collect(), timeout_ms: 5_000 };
    let waited = FeatureStoreClient::new(router.clone()).wait_for_views(wait).await?;
    ensure!(!waited.get_ref().views_pending, "the views are behind");
    read(router.clone(), "totals", &entity.to_string(), EVENT_TIME_BASE).await
}

/// The value of each event of a window, by its time and record. An update corrects the preceding put.
fn corrected_events(history: &History) -> BTreeMap<(i64, &Key), &Option<String>> {
    let (mut rows, mut changes) = (Vec::new(), BTreeMap::new());
    for event in &history.events {
        match &event.kind {
            EventKind::TableRow(row) if row.key.group == GROUP => rows.push(row),
            EventKind::Invoke { call: Call::Write(write), .. } => _ = changes.insert(&write.write_id, &write.change),
            _ => {}
        }
    }
    rows.sort_by_key(|row| (&row.key, row.event_time, row.sequence));
    let is_update = |row: &TableRow| matches!(changes.get(&row.write_id), Some(Change::Patch { .. }));
    let mut events = BTreeMap::new();
    for record in rows.chunk_by(|one, next| one.key == next.key) {
        let mut before: Vec<&TableRow> = Vec::new();
        for row in record {
            before.push(row);
            let put = before.iter().rposition(|it| !is_update(it));
            let first = put.map_or(0, |put| put + usize::from(before[put].value.is_none()));
            events.insert((before.get(first).unwrap_or(row).event_time, &row.key), &row.value);
            if matches!(changes.get(&row.write_id), Some(Change::HardDelete)) {
                before.retain(|it| it.sequence > row.sequence);
            }
        }
    }
    events
}

/// Compares the view `writers` with the table's rows in the history, which the checkers compare with the writes.
pub(crate) async fn check_writers(cluster: &Cluster, history: &History) -> anyhow::Result<()> {
    let events = corrected_events(history);
    let time_of = |event: &Event| if let EventKind::TableRow(row) = &event.kind { Some(row.event_time) } else { None };
    let cut_off = history.events.iter().filter_map(time_of).max().context("the table is empty")? + 1;
    let tail = (cut_off / DAY_SECONDS - 90) * DAY_SECONDS;
    let mut expected = BTreeMap::<&str, Totals>::new();
    for value in events.iter().filter(|((time, _), _)| *time >= tail).filter_map(|(_, value)| value.as_ref()) {
        let (writer, tick) = value.split_once('-').context("a value has a writer and a tick")?;
        let totals = expected.entry(writer).or_default();
        *totals = (totals.0 + 1, totals.1 + tick.parse::<i64>()?);
    }
    repair(cluster, "writers").await?;
    for (writer, expected) in expected {
        let served = read(connect(cluster.router())?, "writers", writer, cut_off).await?;
        ensure!(served == expected, "VW-2: writer {writer} has the count and sum {served:?}, and not {expected:?}");
    }
    Ok(())
}

fn connect(url: String) -> anyhow::Result<Channel> {
    Ok(Channel::from_shared(url)?.timeout(CALL_TIMEOUT).connect_lazy())
}

async fn repair(cluster: &Cluster, view: &str) -> anyhow::Result<()> {
    let (mut jobs, mut error) = (JobsClient::new(connect(cluster.query())?), None);
    let repaired = eventually(TIMEOUT, "a repair ends", async || {
        error = jobs
            .repair_feature_view(v1::RepairFeatureViewRequest { name: view.to_owned(), rebuild: false })
            .await
            .err();
        error.is_none()
    });
    repaired.await.with_context(|| format!("repair the view {view}: {error:?}"))
}

async fn read(router: Channel, view: &str, entity: &str, cut_off_seconds: i64) -> anyhow::Result<Totals> {
    let feature_names = vec!["n_90d".to_owned(), "total_90d".to_owned()];
    let request = v1::GetFeaturesRequest {
        keys: vec![v1::EntityKeys { name: String::new(), record_identifiers: vec![entity.to_owned()] }],
        selections: vec![v1::FeatureSelection { feature_group: view.to_owned(), feature_names, ..Default::default() }],
        at_us: Some(cut_off_seconds * 1_000_000),
        ..Default::default()
    };
    let read = FeatureStoreClient::new(router).get_features(request).await?.into_inner().selections.remove(0);
    ensure!(read.statuses().eq([v1::EntityStatus::Found]), "{view} was not read: {read:?}");
    let number = |column: usize| match &read.columns[column].values {
        Some(Values::Integers(integers)) => Ok(integers.values[0]),
        other => Err(anyhow::anyhow!("{view} has no integers: {other:?}")),
    };
    Ok((number(0)?, number(1)?))
}
