//! Concurrent updates of one record: each is applied once, to the result of the previous one, whichever replica leads.

use std::collections::{BTreeMap, BTreeSet};

use granary_online_store::decode_segment;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::write::{Kind, Update};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{NamedFeatures, ShardWriteRequest, Write, shard_write_response};
use granary_proto::v12;
use granary_row::RowView;
use granary_types::{EventTime, FeatureOrdinal, FeatureValue, Record, RecordIdentifier, SchemaVersion, Value, WriteId};
use tokio::task::JoinSet;

use crate::cluster::{Clients, Cluster, SHARD, eventually, put, steady};

fn value(ordinal: u16, text: &str) -> (FeatureOrdinal, FeatureValue) {
    (FeatureOrdinal(ordinal), FeatureValue { value: Value::String(text.to_owned()), original: None })
}

fn put_row(id: u128, record: &str) -> Write {
    let identifier = RecordIdentifier::new(record.to_owned()).expect("short");
    let values = vec![value(0, record)];
    let row = Record { identifier, event_time: EventTime::MIN, values, ttl: None };
    Write { row: granary_row::encode(&row, SchemaVersion(1)), ..put(id, record, 5) }
}

/// An update that sets the feature with this ordinal.
fn update(id: u128, record: &str, ordinal: u16) -> Write {
    let named = Some(NamedFeatures { ordinals: vec![ordinal.into()], time_type: Some(0), protected: Vec::new() });
    let row = granary_row::encode_values(SchemaVersion(1), None, &[value(ordinal, "there")]);
    Write { kind: Some(Kind::Update(Update { named })), row, ..put(id, record, 0) }
}

fn ordinals(row: &[u8]) -> BTreeSet<u16> {
    RowView::open(row).expect("a row").present().map(|ordinal| ordinal.0).collect()
}

/// Whether an update was applied, by this attempt or by an earlier one whose response was lost.
fn is_applied(status: Status) -> bool {
    matches!(status, Status::Applied | Status::Duplicate)
}

async fn settle(clients: Clients, write: Write) -> Status {
    clients.write(&[write]).await[0].0
}

/// Checks that each event of the record has exactly one more feature than the previous event.
async fn check_events(cluster: &Cluster, record: &str, count: u16) {
    let segments = cluster.sealed_segments().await;
    let events = segments.iter().flat_map(|segment| decode_segment(segment).expect("an intact segment"));
    let writes = events.map(|event| event.write.expect("a write")).filter(|write| write.record == record.as_bytes());
    let mut ids = BTreeMap::new();
    let mut before: Option<BTreeSet<u16>> = None;
    for write in writes {
        let now = ordinals(&write.row);
        if let Some(before) = &before {
            assert!(before.is_subset(&now) && now.len() == before.len() + 1, "{before:?} then {now:?}");
        }
        before = Some(now);
        *ids.entry(write.id).or_insert(0) += 1;
    }
    assert!(ids.values().all(|count| *count == 1), "each once");
    assert_eq!(before, Some((0..=count).collect()));
}

async fn settle_all(clients: &Clients, updates: Vec<Write>) {
    let outcomes = clients.write(&updates).await;
    assert!(outcomes.iter().all(|(status, _)| is_applied(*status)), "{outcomes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_updates_of_one_record_are_all_applied() {
    const CALL: u16 = 40;
    let cluster = Cluster::start(steady).await;
    let clients = cluster.clients();
    clients.write(&[put_row(1, "r")]).await;
    let update_of = |ordinal: u16| update(u128::from(100 + ordinal), "r", ordinal);
    settle_all(&clients, (1..=CALL).map(update_of).collect()).await;
    // As many updates in separate calls, and at the same time as many in one call.
    let mut in_flight = JoinSet::new();
    for ordinal in CALL + 1..=2 * CALL {
        in_flight.spawn(settle(clients.clone(), update_of(ordinal)));
    }
    settle_all(&clients, (2 * CALL + 1..=3 * CALL).map(update_of).collect()).await;
    while let Some(status) = in_flight.join_next().await {
        assert!(is_applied(status.expect("no panic")));
    }
    check_events(&cluster, "r", 3 * CALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_of_one_record_are_proposed_once() {
    const COUNT: u16 = 12;
    let cluster = Cluster::start(steady).await;
    let clients = cluster.clients();
    clients.write(&[put_row(1, "r")]).await;
    let leader = cluster.leader().await;
    let proposed = || cluster.metric(leader, "granary_node_writes_per_entry").expect("is registered");
    let before = proposed();
    let updates: Vec<_> = (1..=COUNT).map(|ordinal| update(u128::from(100 + ordinal), "r", ordinal)).collect();
    let outcomes = clients.write(&updates).await;
    assert!(outcomes.iter().all(|(status, _)| *status == Status::Applied), "{outcomes:?}");
    assert_eq!(proposed() - before, f64::from(COUNT), "each once");
    check_events(&cluster, "r", COUNT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_succeed_during_puts_to_the_same_record() {
    let cluster = Cluster::start(steady).await;
    let clients = cluster.clients();
    clients.write(&[put_row(1, "r")]).await;
    let puts = clients.clone();
    // Eight puts at a time, without a pause.
    let mut busy = JoinSet::new();
    for worker in 0..8_u128 {
        let puts = puts.clone();
        busy.spawn(async move {
            for number in 0..u128::MAX {
                puts.write(&[put_row(WriteId((worker + 1) << 64 | number).0, "r")]).await;
            }
        });
    }
    for ordinal in 1..=10_u16 {
        let outcomes = clients.write(&[update(u128::from(100 + ordinal), "r", ordinal)]).await;
        assert!(is_applied(outcomes[0].0), "{outcomes:?}");
    }
    busy.abort_all();
    cluster.linearizable("r").await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_retried_after_its_leader_died_is_applied_once() {
    const ROUNDS: u16 = 3;
    const EACH: u16 = 12;
    let mut cluster = Cluster::start(|_| {}).await;
    cluster.clients().write(&[put_row(1, "r")]).await;
    for round in 0..ROUNDS {
        // The leader has applied all earlier writes; the witness may still be catching up.
        cluster.linearizable("r").await;
        let (leader, clients) = (cluster.leader().await, cluster.clients());
        let witness = (leader + 1) % 3;
        let before = cluster.replica(leader).store().change_log().last_sequence;
        let updates: Vec<_> = (1 + round * EACH..=(round + 1) * EACH)
            .map(|ordinal| update(u128::from(100 + ordinal), "r", ordinal))
            .collect();
        let mut in_flight = JoinSet::new();
        for write in updates.clone() {
            let client = cluster.client(leader);
            in_flight.spawn(async move { client.write(vec![write]).await.map(drop) });
        }
        eventually("another replica has applied some of them", async || {
            cluster.replica(witness).store().change_log().last_sequence > before
        })
        .await;
        cluster.kill(leader).await;
        in_flight.abort_all();
        for write in updates {
            let status = settle(clients.clone(), write).await;
            assert!(is_applied(status), "{status:?}");
        }
        if round == 1 {
            // All nodes restart from snapshot and Raft log.
            for n in (0..3).filter(|n| *n != leader) {
                cluster.kill(n).await;
            }
        }
        cluster.restart().await;
    }
    check_events(&cluster, "r", ROUNDS * EACH).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_updates_return_their_status_also_in_the_form_of_version_12() {
    let cluster = Cluster::start(steady).await;
    let clients = cluster.clients();
    assert_eq!(clients.write(&[update(1, "nobody", 1)]).await[0].0, Status::NoRecord);
    clients.write(&[put_row(2, "r")]).await;
    let with_time = Some(Kind::Update(Update { named: Some(NamedFeatures::default()) }));
    let older = Write { kind: with_time, event_seconds: 4, ..update(3, "r", 1) };
    let mixed = clients.write(&[older, put(4, "other", 1), update(5, "r", 2), update(6, "nobody", 1)]).await;
    let statuses: Vec<_> = mixed.into_iter().map(|(status, _)| status).collect();
    assert_eq!(statuses, [Status::OlderEventTime, Status::Applied, Status::Applied, Status::NoRecord]);
    let old = [update(7, "r", 3), update(8, "nobody", 1), update(9, "r", 4)];
    let writes = old.map(|write| v12::downgrade(write, || vec![1, 3, 4], 0)).into();
    let mut request = ShardWriteRequest { shard: SHARD.0, writes, ..Default::default() };
    v12::unwrap_request(&mut request);
    let response = ShardClient::new(cluster.client(cluster.leader().await).channel.clone())
        .write(request)
        .await
        .expect("a response");
    let Some(shard_write_response::Result::Written(written)) = response.into_inner().result else {
        panic!("no leader")
    };
    let statuses: Vec<_> = written.outcomes.iter().map(|outcome| outcome.status()).collect();
    assert_eq!(statuses, [Status::Applied, Status::NoRecord, Status::Raced]);
    assert_eq!(ordinals(&cluster.linearizable("r").await.row), BTreeSet::from([0, 2, 3]));
}
