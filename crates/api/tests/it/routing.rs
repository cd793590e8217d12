//! What a router does when nodes redirect, refuse, lose a response or do not respond.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{TryStreamExt, stream};
use granary_catalog::{CLUSTER_VERSION, CatalogView};
use granary_router::{
    BatchGetCommand, BatchKeys, Consistency, GetCommand, IngestItem, IngestWrite, PutCommand, ReplicaSettings, Router,
    Session, Settings,
};
use granary_runtime::Runtime;
use granary_types::record::RawValue;
use granary_types::{ErrorKind, Ttl, TtlUnit};
use prometheus::Registry;
use tokio::sync::watch;

use crate::cluster::{Cluster, HUGE, WriteFault, any_event_time, orders};

/// A deadline that a test can wait for, but long enough for a slow machine to finish everything else.
pub(crate) const SHORT: Duration = Duration::from_secs(2);

pub(crate) fn put(id: &str, at: &str) -> PutCommand {
    let values = [("id", id), ("at", at), ("total", "15.20")];
    PutCommand {
        group: "orders".into(),
        values: values.map(|(name, text)| (name.to_owned(), RawValue::Text(text.to_owned()))).to_vec(),
        targets: None,
        ttl: None,
        write_id: None,
        timeout: None,
    }
}

pub(crate) fn get(id: &str) -> GetCommand {
    GetCommand { group: "orders".into(), identifier: id.into(), ..GetCommand::default() }
}

/// A cluster with a feature group, created by a router with the default deadline, and a router with these settings.
pub(crate) async fn with_orders(settings: Settings) -> (Cluster, Router) {
    let cluster = Cluster::start().await;
    let maker = cluster.router(Settings::default(), &Registry::new());
    maker.create_feature_group(orders()).await.expect("created");
    let router = cluster.router(settings, &Registry::new());
    (cluster, router)
}

#[tokio::test]
async fn a_redirect_is_followed_and_remembered() {
    let (cluster, router) = with_orders(Settings::default()).await;
    cluster.lead(3);
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    let redirected = cluster.writes().len();
    assert!(redirected <= 2, "a redirect names the leader, so one suffices, got {redirected} requests");
    router.put(put("2", "2024-01-01T00:00:00Z")).await.expect("written");
    assert_eq!(cluster.writes().len(), redirected + 1);
    // The leader changes, so the router's cached leader is wrong once.
    cluster.lead(2);
    router.put(put("3", "2024-01-01T00:00:00Z")).await.expect("written");
    assert_eq!(cluster.writes().len(), redirected + 3);
}

#[tokio::test]
async fn requests_are_retried_while_no_replica_leads() {
    let (cluster, router) = with_orders(Settings::default()).await;
    cluster.script([WriteFault::NotLeader(0); 7]);
    let written = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written after an election");
    assert!(written.became_online);
    assert!(cluster.writes().len() >= 8);
}

#[tokio::test]
async fn a_lost_response_is_retried_with_the_same_write_id() {
    let (cluster, router) = with_orders(Settings::default()).await;
    cluster.script([WriteFault::LoseResponse]);
    let written = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("the retry finds it applied");
    assert!(written.raft_index > 0);
    let ids: Vec<_> = cluster.writes().iter().map(|request| request.writes[0].id.clone()).collect();
    assert!(ids.len() >= 2 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    assert_eq!(cluster.accepted(), 1);
}

#[tokio::test]
async fn a_wrong_shard_error_refreshes_the_route() {
    let (cluster, router) = with_orders(Settings::default()).await;
    cluster.script([WriteFault::WrongShard]);
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written at the later epoch");
    let epochs: Vec<_> = cluster.writes().iter().map(|request| request.writes[0].epoch).collect();
    assert_eq!(epochs.last(), Some(&(epochs[0] + 1)));
}

#[tokio::test]
async fn the_outcome_is_unknown_without_a_response_by_the_deadline() {
    let (cluster, router) = with_orders(Settings { request_timeout: SHORT, ..Settings::default() }).await;
    cluster.script([WriteFault::Hang; 32]);
    let error = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect_err("nobody answers");
    assert_eq!(error.kind, ErrorKind::Unknown, "{error}");
}

#[tokio::test]
async fn the_outcome_is_unknown_when_a_refusal_follows_a_lost_response() {
    let (cluster, router) = with_orders(Settings {
        replicas: ReplicaSettings { attempt_timeout: SHORT, ..ReplicaSettings::default() },
        ..Settings::default()
    })
    .await;
    cluster.script([WriteFault::Hang, WriteFault::ChangeLogFull]);
    let error = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect_err("refused");
    // The node that did not respond may still apply the write.
    assert_eq!(error.kind, ErrorKind::Unknown, "{error}");
    assert_eq!(cluster.writes().len(), 2);
}

#[tokio::test]
async fn a_full_change_log_is_not_retried() {
    let (cluster, router) = with_orders(Settings::default()).await;
    cluster.script([WriteFault::ChangeLogFull]);
    let error = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect_err("refused");
    assert_eq!(error.kind, ErrorKind::Overloaded);
    assert_eq!(cluster.writes().len(), 1);
}

#[tokio::test]
async fn a_write_that_was_never_sent_is_unavailable_and_not_unknown() {
    let (_cluster, router) = with_orders(Settings::default()).await;
    // The same catalog, with addresses where no node listens.
    let dead = router.catalog();
    let mut wire = granary_proto::internal::Catalog {
        version: dead.version,
        cluster: granary_proto::convert::cluster_to_wire(dead.cluster),
        next_node: 10,
        next_replica: 10,
        next_feature_group: 10,
        slot_shards: vec![1; 4_096],
        slot_epochs: vec![1; 4_096],
        feature_groups: dead.groups().map(|group| granary_proto::convert::feature_group_to_wire(group)).collect(),
        ..Default::default()
    };
    for shard in dead.shards() {
        wire.shards.push(granary_proto::internal::ShardInfo {
            id: shard.id.0,
            replicas: vec![granary_proto::internal::ReplicaInfo { replica: 1, node: 1 }],
            stream: Some(granary_proto::convert::stream_to_wire(shard.stream)),
        });
    }
    let uuid = granary_proto::convert::u128_to_wire(1);
    wire.nodes.push(granary_proto::internal::Node {
        id: 1,
        uuid,
        address: "127.0.0.1:1".into(),
        wrapping_key: String::new(),
    });
    let (_sender, catalog) = watch::channel(Arc::new(CatalogView::from_wire(&wire).expect("a whole catalog")));
    let router = Router::new(
        Runtime::system(),
        catalog,
        Settings { request_timeout: SHORT, ..Settings::default() },
        &Registry::new(),
    );
    let error = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect_err("nobody is there");
    assert_eq!(error.kind, ErrorKind::Unavailable, "{error}");
    let error = router.get(get("1")).await.expect_err("nobody is there");
    assert_eq!(error.kind, ErrorKind::Unavailable, "{error}");
}

#[tokio::test]
async fn concurrent_puts_are_sent_in_one_request() {
    let (cluster, router) = with_orders(Settings::default()).await;
    let puts = (0..300).map(|id| router.put(put(&id.to_string(), "2024-01-01T00:00:00Z")));
    for written in join_all(puts).await {
        assert!(written.expect("written").became_online);
    }
    assert_eq!(cluster.accepted(), 300);
    assert!(cluster.writes().len() < 30, "{} requests for 300 puts", cluster.writes().len());
}

#[tokio::test]
async fn puts_of_a_batch_share_requests_and_have_separate_outcomes() {
    let (cluster, router) = with_orders(Settings::default()).await;
    // The first response is lost, and the second says that the shard does not own the slots.
    cluster.script([WriteFault::LoseResponse, WriteFault::WrongShard]);
    let at = |id| if id == 7 { "never" } else { "2024-01-01T00:00:00Z" };
    let puts = (0..20).map(|id| put(&id.to_string(), at(id))).collect();
    let results = router.batch_write(puts).await.expect("a batch");
    let refused: Vec<_> = (0..).zip(&results).filter(|(_, result)| result.is_err()).collect();
    assert!(matches!(refused[..], [(7, Err(error))] if error.kind == ErrorKind::Invalid), "{refused:?}");
    assert_eq!(cluster.writes()[0].writes.len(), 19);
    assert_eq!(cluster.accepted(), 19, "each once");
}

#[tokio::test]
async fn a_full_queue_refuses_writes_before_they_are_sent() {
    let settings =
        Settings { queued_writes_max: 4, batches_in_flight_max: 1, request_timeout: SHORT, ..Settings::default() };
    let (cluster, router) = with_orders(settings).await;
    cluster.script([WriteFault::Hang; 64]);
    let results = join_all((0..64).map(|id| router.put(put(&id.to_string(), "2024-01-01T00:00:00Z")))).await;
    let refused = |result: &&Result<_, granary_types::Error>| {
        result.as_ref().err().is_some_and(|error| error.kind == ErrorKind::Overloaded)
    };
    assert!(results.iter().filter(refused).count() >= 32);
}

#[tokio::test]
async fn reads_find_written_records_at_every_consistency_level() {
    let (cluster, router) = with_orders(Settings::default()).await;
    cluster.lead(2);
    let written = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    let tokens = [written.session().to_token()];
    let session = Session::from_tokens(&tokens).expect("a token");
    for consistency in [
        Consistency::Linearizable,
        Consistency::Session(session),
        Consistency::BoundedStaleness(100),
        Consistency::Eventual,
    ] {
        let found = router.get(GetCommand { consistency, ..get("1") }).await.expect("read").expect("it was put");
        let named: Vec<_> = found.named().map(|(name, value)| (name, RawValue::from(value))).collect();
        assert_eq!(named[2], ("total", RawValue::Text("15.20".into())));
    }
    let projected = GetCommand { features: vec!["total".into()], ..get("1") };
    assert_eq!(router.get(projected).await.expect("read").expect("it was put").values().count(), 1);
    let unknown = GetCommand { features: vec!["price".into()], ..get("1") };
    assert_eq!(router.get(unknown).await.expect_err("no such feature").kind, ErrorKind::Invalid);
}

#[tokio::test]
async fn concurrent_gets_share_a_request_and_get_their_own_records() {
    let (cluster, router) = with_orders(Settings::default()).await;
    let puts = (0..200).map(|id| router.put(put(&id.to_string(), "2024-01-01T00:00:00Z")));
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    let before = cluster.reads();
    let gets = (0..400_usize).map(|id| {
        // Every other record exists, and the reads select different features.
        let features = [vec![], vec!["id".to_owned()], vec!["total".to_owned(), "id".to_owned()]][id % 3].clone();
        router.get(GetCommand { features, ..get(&id.to_string()) })
    });
    for (id, found) in join_all(gets).await.into_iter().enumerate() {
        let found = found.expect("read");
        assert_eq!(found.is_some(), id < 200, "record {id}");
        let Some(record) = found else { continue };
        let values: Vec<_> = record.named().map(|(name, value)| (name, RawValue::from(value))).collect();
        assert_eq!(values.len(), [3, 1, 2][id % 3], "record {id}");
        assert_eq!(values[0], ("id", RawValue::Text(id.to_string())));
    }
    let requests = cluster.reads() - before;
    assert!(requests < 100, "{requests} requests for 400 gets");
}

#[tokio::test]
async fn a_hot_record_is_read_once_for_many_gets() {
    let (cluster, router) = with_orders(Settings::default()).await;
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    let features = |get: usize| if get.is_multiple_of(2) { vec![] } else { vec!["total".to_owned()] };
    let gets = (0..400).map(|number| router.get(GetCommand { features: features(number), ..get("1") }));
    for (number, found) in join_all(gets).await.into_iter().enumerate() {
        let found = found.expect("read").expect("it was put");
        assert_eq!(found.values().count(), [3, 1][number % 2], "get {number}");
    }
    let (keys, requests) = (cluster.keys_read(), cluster.reads());
    assert!(keys <= requests * 2, "{keys} keys in {requests} requests");
}

#[tokio::test]
async fn a_record_too_large_for_a_message_fails_only_its_own_reader() {
    let (_cluster, router) = with_orders(Settings::default()).await;
    let puts = (0..50).map(|id| router.put(put(&id.to_string(), "2024-01-01T00:00:00Z")));
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    let gets = (0..50).map(|id| router.get(if id == 25 { get(HUGE) } else { get(&id.to_string()) }));
    for (id, found) in join_all(gets).await.into_iter().enumerate() {
        match found {
            Ok(found) => assert!(found.is_some() && id != 25, "record {id}"),
            Err(error) => assert!(id == 25 && error.kind == ErrorKind::Invalid, "record {id}: {error}"),
        }
    }
}

#[tokio::test]
async fn each_key_of_a_batch_has_its_own_result() {
    let settings = Settings { read_request_keys_max: 7, ..Settings::default() };
    let (_cluster, router) = with_orders(settings).await;
    let puts = (0..50).map(|id| router.put(put(&id.to_string(), "2024-01-01T00:00:00Z")));
    for written in join_all(puts).await {
        assert!(written.expect("written").became_online);
    }
    let keys = |group: &str, count: u32| BatchKeys {
        group: group.into(),
        identifiers: (0..count).map(|id| (id * 2).to_string()).collect(),
        features: Vec::new(),
    };
    let command = BatchGetCommand { keys: vec![keys("orders", 50), keys("nowhere", 2)], ..Default::default() };
    let answer = router.batch_get(command).await.expect("answered");
    let found: Vec<_> = answer.records.iter().map(|record| record.identifier).collect();
    assert_eq!(found, (0..25).collect::<Vec<_>>());
    assert_eq!(answer.failures.len(), 2);
    assert!(answer.failures.iter().all(|failure| failure.entry == 1 && failure.error.kind == ErrorKind::NotFound));
}

#[tokio::test]
async fn an_expired_record_is_not_found() {
    let (_cluster, router) = with_orders(any_event_time()).await;
    let ttl = Ttl::new(TtlUnit::Days, 1).ok();
    router.put(PutCommand { ttl, ..put("old", "2020-01-01T00:00:00Z") }).await.expect("written");
    assert_eq!(router.get(get("old")).await.expect("read"), None);
    router.put(PutCommand { ttl, ..put("new", "9990-01-01T00:00:00Z") }).await.expect("written");
    let found = router.get(get("new")).await.expect("read").expect("not expired");
    assert_eq!(found.expires_at.map(|time| time.to_string()).as_deref(), Some("9990-01-02T00:00:00Z"));
}

/// Runs a request at a router that does not know `orders` yet, and then sends it the catalog that has the group.
async fn with_delayed_catalog<T>(request: impl AsyncFnOnce(Router) -> T) -> T {
    let cluster = Cluster::start().await;
    let (catalog, router) = cluster.delayed_router();
    cluster.router(Settings::default(), &Registry::new()).create_feature_group(orders()).await.expect("created");
    // The request is polled first: it would already have failed if it did not wait for the catalog.
    let (result, ()) = tokio::join!(request(router), async { drop(catalog.send_replace(cluster.view())) });
    result
}

#[tokio::test]
async fn a_group_created_through_another_router_is_found_by_every_request() {
    let written = with_delayed_catalog(async |router| router.put(put("1", "2024-01-01T00:00:00Z")).await).await;
    assert!(written.expect("written").became_online);
    let batch = vec![put("1", "2024-01-01T00:00:00Z"), put("2", "2024-01-01T00:00:00Z")];
    let written = with_delayed_catalog(async |router| router.put_each(batch).await).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    assert_eq!(with_delayed_catalog(async |router| router.get(get("1")).await).await, Ok(None));
    let described = with_delayed_catalog(async |router| router.describe_feature_group("orders").await).await;
    assert_eq!(described.expect("found").name, "orders");
    let item = IngestItem { number: 0, write: Ok(IngestWrite::Put(put("1", "2024-01-01T00:00:00Z"))) };
    let outcomes = with_delayed_catalog(async |router| {
        let outcomes: Vec<_> = router.ingest(stream::iter([Ok(item)])).try_collect().await.expect("a whole stream");
        outcomes.concat()
    });
    assert!(outcomes.await[0].result.is_ok());
}

#[tokio::test]
async fn a_router_that_cannot_update_its_catalog_does_not_say_that_a_name_is_unknown() {
    let cluster = Cluster::start().await;
    let router = cluster.lagging_router();
    let unknown = router.get(get("1")).await.expect_err("there is no group");
    assert_eq!(unknown.kind, ErrorKind::NotFound, "the catalog is the newest");
    cluster.router(Settings::default(), &Registry::new()).create_feature_group(orders()).await.expect("created");
    let results = [
        router.get(get("1")).await.map(drop),
        router.put(put("1", "2024-01-01T00:00:00Z")).await.map(drop),
        router.describe_feature_group("orders").await.map(drop),
    ];
    for result in results {
        assert_eq!(result.expect_err("the router does not get the new catalog").kind, ErrorKind::Unavailable);
    }
}

/// Returns the indexes of the keys that a read of 100 records has found, and the number of its requests to nodes.
async fn read_hundred(cluster: &Cluster, router: &Router, consistency: Consistency) -> (Vec<usize>, u64) {
    let identifiers = (0..100).map(|id| id.to_string()).collect();
    let keys = vec![BatchKeys { group: "orders".into(), identifiers, features: Vec::new() }];
    let before = cluster.reads();
    let response = router.batch_get(BatchGetCommand { keys, consistency, timeout: None }).await.expect("read");
    assert_eq!(response.failures, []);
    (response.records.iter().map(|found| found.identifier).collect(), cluster.reads() - before)
}

#[tokio::test]
async fn a_read_of_many_shards_is_one_request_to_their_node_and_follows_their_leaders() {
    let cluster = Cluster::with_shards(64).await;
    let router = cluster.router(Settings::default(), &Registry::new());
    router.create_feature_group(orders()).await.expect("created");
    let even: Vec<usize> = (0..100).step_by(2).collect();
    for id in &even {
        router.put(put(&id.to_string(), "2024-01-01T00:00:00Z")).await.expect("written");
    }
    for leader in [1, 3] {
        cluster.lead(leader);
        assert_eq!(read_hundred(&cluster, &router, Consistency::Linearizable).await.0, even, "finds the leaders");
        let session = Consistency::Session(Session::default());
        for consistency in [Consistency::Linearizable, session, Consistency::BoundedStaleness(5), Consistency::Eventual]
        {
            assert_eq!(read_hundred(&cluster, &router, consistency).await, (even.clone(), 1));
        }
    }
}

/// This router has no SQL engine, so a definition that passes the check of the version is refused for that reason.
#[tokio::test]
async fn definitions_are_refused_until_the_cluster_is_formed() {
    let (cluster, router) = with_orders(Settings::default()).await;
    let sql = "CREATE FEATURE VIEW counts AS SELECT id, count(*) OVER last ('1h') AS n FROM orders GROUP BY id";
    for (version, kind, reason) in
        [(0, ErrorKind::Unavailable, "still being created"), (CLUSTER_VERSION, ErrorKind::Invalid, "evaluates no SQL")]
    {
        cluster.raise_cluster_version(version);
        let refused = router.define(sql.to_owned()).await.expect_err("is refused");
        assert!(refused.kind == kind && refused.message.contains(reason), "version {version}: {refused:?}");
    }
}
