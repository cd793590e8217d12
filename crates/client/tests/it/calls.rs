//! Tests of every operation of the client, on one cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use granary_client::{
    BatchKeys, Client, Consistency, Delete, EntityStatus, ErrorKind, OnlineRecord, Put, PutColumn, Selection, Session,
    Settings, Texts, Update, Values, v1,
};

use crate::cluster::Cluster;

fn user(id: impl Into<String>, trips: i64) -> Put {
    Put::new("users").value("id", id.into()).value("at", "2026-01-01T00:00:00Z").value("trips", trips)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_works_without_a_separate_router() {
    let (cluster, client) = Cluster::start().await;
    writes_and_reads_single_records(&client).await;
    reads_and_lists_many_records(&client).await;
    puts_records_as_columns(&client).await;
    errors_have_the_right_kind(&client).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_must_not_write_into_a_new_cluster_at_the_same_addresses() {
    let (cluster, old) = Cluster::start().await;
    let session = old.put(user("ada", 7)).await.expect("written").session();
    let (cluster, new) = cluster.replace().await;

    // The first errors may be those of connections to the nodes that have stopped.
    let names_the_cause =
        async { while !old.put(user("bob", 1)).await.expect_err("refused").to_string().contains("another cluster") {} };
    tokio::time::timeout(Duration::from_secs(60), names_the_cause).await.expect("the client has noticed");
    assert_eq!(old.get("users", "ada", &[]).await.expect_err("refused").kind, ErrorKind::Unavailable);
    assert_eq!(new.get("users", "bob", &[]).await, Ok(None));
    let read = new.with_consistency(Consistency::Session(session)).get("users", "ada", &[]).await;
    assert_eq!(read.expect_err("the session is of the old cluster").kind, ErrorKind::Invalid);
    cluster.stop().await;
}

fn text(record: &OnlineRecord, feature: &str) -> Option<String> {
    record.get(feature).map(|value| value.text())
}

async fn writes_and_reads_single_records(client: &Client) {
    let mut session = client.put(user("ada", 7).value("rating", 4.5)).await.expect("written").session();
    let ada = client.get("users", "ada", &[]).await.expect("read").expect("it was put");
    assert_eq!((text(&ada, "trips"), text(&ada, "rating")), (Some("7".into()), Some("4.5".into())));

    let update = Update::new("users", "ada").value("trips", 8).value("at", "2026-01-01T12:00:00Z");
    session.merge(&client.update(update).await.expect("updated").session());
    let levels = [
        Consistency::Linearizable,
        Consistency::Session(session.clone()),
        // The write was acknowledged longer ago than this bound.
        Consistency::BoundedStaleness(1),
    ];
    let acknowledged = Instant::now();
    while acknowledged.elapsed() < Duration::from_millis(2) {
        client.get("users", "ada", &[]).await.expect("read");
    }
    for level in levels {
        let ada = client.with_consistency(level.clone()).get("users", "ada", &["trips"]).await.expect("read");
        let ada = ada.unwrap_or_else(|| panic!("no record at {level:?}"));
        assert_eq!((text(&ada, "trips"), text(&ada, "rating")), (Some("8".into()), None), "{level:?}");
    }

    let hidden = client.delete(Delete::new("users", "ada", "2026-01-02T00:00:00Z")).await.expect("deleted");
    let session_client = client.with_consistency(Consistency::Session(hidden.session()));
    assert_eq!(session_client.get("users", "ada", &[]).await, Ok(None));
    let late = client.put(user("ada", 9)).await.expect("written");
    let newer = late.newer_event_time.map(|time| time.to_string());
    assert_eq!(
        (late.became_online, newer.as_deref()),
        (false, Some("2026-01-02T00:00:00Z")),
        "the delete has a newer event time"
    );
    client.delete(Delete::new("users", "ada", "2026-01-02T00:00:00Z").hard()).await.expect("forgotten");
    assert!(client.put(user("ada", 9)).await.expect("written").became_online);
}

async fn reads_and_lists_many_records(client: &Client) {
    let mut session = Session::default();
    for written in client.batch_put((0..2_500).map(|id| user(id.to_string(), id))).await {
        session.merge(&written.expect("written").session());
    }
    let session_client = client.with_consistency(Consistency::Session(session));

    let identifiers: Vec<String> = (2_499..12_501).map(|id| id.to_string()).collect();
    let keys = BatchKeys { group: "users".into(), identifiers: identifiers.clone(), features: vec![] };
    let found = session_client.batch_get(vec![keys]).await.expect("the client accepts more keys than a router");
    assert_eq!((found.records.len(), found.failures.len()), (1, 0));

    let trips = Selection { group: "users".into(), features: vec!["trips".into()], ..Selection::default() };
    let read = session_client.get_features(vec![identifiers[..2].to_vec()], vec![trips]).await.expect("read");
    assert_ne!(read.session, Session::default());
    assert_eq!(read.selections[0].statuses, [EntityStatus::Found, EntityStatus::NotFound]);
    assert_eq!(read.selections[0].columns[0].values, Values::Integers(vec![2_499, 0]));

    let feature_names = vec!["trips".to_owned()];
    let selection = v1::FeatureSelection { feature_group: "users".into(), feature_names, ..Default::default() };
    let service = v1::CreateFeatureServiceRequest {
        name: "ranking".into(),
        selections: vec![selection],
        ..v1::CreateFeatureServiceRequest::default()
    };
    client.engine().create_feature_service(service).await.expect("created");
    let entities = v1::EntityKeys { name: String::new(), record_identifiers: identifiers[..2].to_vec() };
    let served = session_client.get_feature_service("ranking", 0, vec![entities]).await.expect("read");
    assert_eq!(served.selections, read.selections);

    let listed: Vec<String> = client.list("users").try_collect().await.expect("listed");
    let distinct: BTreeSet<&String> = listed.iter().collect();
    assert_eq!((listed.len(), distinct.len()), (2_501, 2_501), "each record once, including ada");
    let scanned: Vec<_> = client.scan("users", &["trips"]).try_collect().await.expect("scanned");
    assert!(scanned.len() == 2_501 && scanned.iter().all(|record| record.get("trips").is_some()));
}

async fn puts_records_as_columns(client: &Client) {
    let columns = vec![
        PutColumn::new("id", Texts::from(vec!["eve", "fay"])),
        PutColumn::new("at", Texts::from(vec!["2026-01-01T00:00:00Z"; 2])),
        PutColumn::new("trips", vec![5, 0]).present([true, false]),
    ];
    for written in client.put_records("users", columns).await.expect("valid columns") {
        assert!(written.expect("written").became_online);
    }
    let fay = client.get("users", "fay", &[]).await.expect("read").expect("it was put");
    assert_eq!((text(&fay, "id"), text(&fay, "trips")), (Some("fay".into()), None));
}

async fn errors_have_the_right_kind(client: &Client) {
    let kind = |result: Result<_, granary_client::Error>| result.map(|_| ()).map_err(|error| error.kind);
    assert_eq!(kind(client.get("nobodys", "1", &[]).await), Err(ErrorKind::NotFound));
    assert_eq!(kind(client.get("users", "1", &["height"]).await), Err(ErrorKind::Invalid));
    let late = client.with_timeout(Duration::ZERO).get("users", "1", &[]).await;
    assert_eq!(kind(late), Err(ErrorKind::Unavailable), "the timeout is zero");
    let nothing = client.put(Put::new("users")).await.map_err(|error| error.kind);
    assert_eq!(nothing, Err(ErrorKind::Invalid));
    let missing = client.update(Update::new("users", "nobody").value("trips", 1)).await.map_err(|error| error.kind);
    assert_eq!(missing, Err(ErrorKind::NotFound));
}

#[tokio::test]
async fn connecting_without_a_reachable_node_is_unavailable() {
    let settings = Settings { connect_timeout: Duration::from_millis(300), ..Settings::default() };
    let refused = Client::connect_with(["127.0.0.1:1"], settings.clone()).await.expect_err("nobody listens");
    assert_eq!(refused.kind, ErrorKind::Unavailable);
    let refused = Client::connect_with(Vec::<String>::new(), settings).await.expect_err("no node is named");
    assert_eq!(refused.kind, ErrorKind::Invalid);
}
