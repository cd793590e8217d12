//! Tests of streams of writes, to the nodes and through a router.

use futures::{StreamExt, TryStreamExt, stream};
use granary_client::{Client, Consistency, Ingest, Put, Session, v1};

use crate::cluster::{Cluster, TIMEOUT, users};

const WRITES: i64 = 5_000;
const USERS: i64 = 50;

/// All puts have the same event time, so that the last put of each user remains only if they are applied in order.
fn trips() -> impl Iterator<Item = Put> {
    (0..WRITES).map(|n| {
        Put::new("users").value("id", (n % USERS).to_string()).value("at", "2026-01-01T00:00:00Z").value("trips", n)
    })
}

async fn all_are_written_in_order(client: &Client, ingest: Ingest) {
    let (mut session, mut written) = (Session::default(), 0);
    let mut outcomes = ingest.run(stream::iter(trips()));
    while let Some(some) = outcomes.try_next().await.expect("written") {
        assert_eq!(some.refused, []);
        written += some.written_count();
        session.merge(&some.session);
    }
    assert_eq!(written, WRITES.unsigned_abs());
    let session_client = client.with_consistency(Consistency::Session(session));
    for (user, last) in (0..USERS).zip(WRITES - USERS..) {
        let found = session_client.get("users", user.to_string(), &["trips"]).await.expect("read").expect("it was put");
        assert_eq!(found.get("trips").map(|value| value.text()), Some(last.to_string()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_a_record_are_applied_in_order_by_nodes_and_routers() {
    let (cluster, client) = Cluster::start().await;
    all_are_written_in_order(&client, client.ingest()).await;
    let router = Cluster::serve(&client).await;
    all_are_written_in_order(&client, Ingest::through(&router).expect("an address")).await;

    let nothing = stream::empty::<Put>();
    assert_eq!(client.ingest().run(nothing).count().await, 0);
    cluster.stop().await;
}

/// No compactor runs, and the stream has more than the change logs can take.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_waits_for_the_change_logs_and_leaves_room_for_puts() {
    const RECORDS: u64 = 3_000;
    let (cluster, client) = Cluster::start().await;
    let mut notes =
        v1::CreateFeatureGroupRequest { name: "notes".into(), offline: Some(v1::OfflineConfig::default()), ..users() };
    notes.features.push(v1::Feature { name: "text".into(), ..notes.features[0].clone() });
    client.create_feature_group(notes).await.expect("created");
    let note = |id: u64| {
        Put::new("notes")
            .value("id", id.to_string())
            .value("at", "2026-01-01T00:00:00Z")
            .value("text", "x".repeat(1_000))
    };
    let replicas = || cluster.nodes.iter().flat_map(|node| node.replicas().all());

    // A hundred records are written in turn, so that each request is small.
    let ingest = Ingest::through(&Cluster::serve(&client).await).expect("an address");
    let mut outcomes = ingest.run(stream::iter((0..RECORDS).map(|n| note(n % 100))));
    let mut puts = 0;
    let run = async {
        while let Some(some) = outcomes.try_next().await.expect("the stream waits") {
            assert_eq!(some.refused, []);
            if some.is_empty() {
                for id in 100..120 {
                    client.put(note(id)).await.expect("there is room");
                    puts += 1;
                }
                for replica in replicas().filter(|replica| replica.leads()) {
                    drop(replica.trim(replica.store().change_log().sealed_sequence, Vec::new()).await);
                }
            }
        }
    };
    tokio::time::timeout(TIMEOUT, run).await.expect("the stream continues after a trim");
    assert!(puts > 0, "the stream was never held back");
    let events =
        |shard| replicas().filter(|it| it.shard().0 == shard).map(|it| it.store().change_log().last_sequence).max();
    assert_eq!((1..=3).filter_map(events).sum::<u64>(), RECORDS + puts);
    cluster.stop().await;
}
