//! What a router does about slow nodes and outages without making them worse: hedged reads and the retry budget.

use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, stream};
use granary_router::{
    BatchGetCommand, BatchKeys, Consistency, GetCommand, Hedging, IngestItem, IngestWrite, PutCommand, ReplicaSettings,
    Router, Settings,
};
use granary_types::ErrorKind;
use prometheus::Registry;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, unconstrained};
use tokio::time::timeout;

use crate::cluster::{Cluster, ReadFault, WriteFault, orders};
use crate::routing::{SHORT, get, put, with_orders};

/// A timeout for requests that must not wait for a hanging node.
const TIMEOUT: Duration = Duration::from_secs(60);

fn eventual(id: &str) -> GetCommand {
    GetCommand { consistency: Consistency::Eventual, ..get(id) }
}

/// Reads do not share requests, so that requests can be counted.
fn without_shared_reads() -> Settings {
    Settings { shared_read_keys_max: 0, ..Settings::default() }
}

/// A retry budget of this size, to which so many retries are added each second.
fn retry_budget(retry_budget_max: u32, retry_budget_per_second: u32) -> ReplicaSettings {
    ReplicaSettings { retry_budget_max, retry_budget_per_second, ..ReplicaSettings::default() }
}

/// Attempts at a hanging node last longer than any test.
fn hedging() -> Settings {
    let hedging = Hedging { after_min: Duration::from_millis(1), after_max: Duration::from_millis(50) };
    let hour = Duration::from_secs(3_600);
    let replicas = ReplicaSettings { hedging: Some(hedging), attempt_timeout: hour, ..ReplicaSettings::default() };
    Settings { replicas, request_timeout: hour, ..Settings::default() }
}

#[tokio::test]
async fn a_hanging_replica_does_not_slow_reads_down() {
    let (cluster, router) = with_orders(hedging()).await;
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    cluster.fault_reads(Some(ReadFault::Hang(2)));
    for _ in 0..30 {
        let read = timeout(TIMEOUT, router.get(eventual("1"))).await.expect("another replica answers");
        assert!(read.expect("read").is_some());
    }
    assert!(cluster.reads() <= 35, "other replicas are called first after that, got {} requests", cluster.reads());
}

#[tokio::test]
async fn a_hanging_node_gets_no_reads_until_it_answers_a_probe() {
    let replicas = ReplicaSettings {
        attempt_timeout: Duration::from_secs(1),
        probe_interval: Duration::ZERO,
        ..Default::default()
    };
    let (cluster, router) = with_orders(Settings { replicas, ..without_shared_reads() }).await;
    let read_until = async |is_done: &dyn Fn() -> bool| {
        let reads = async {
            while !is_done() {
                router.get(eventual("1")).await.expect("another replica answers");
            }
        };
        timeout(TIMEOUT, reads).await.expect("the condition holds in time");
    };
    cluster.fault_reads(Some(ReadFault::Hang(2)));
    read_until(&|| cluster.probes() >= 3).await;
    assert_eq!(cluster.hung_reads(), 1, "only the read that found the node hanging has waited");

    // The node answers probes again, and so gets reads, which the next hang shows.
    cluster.fault_reads(None);
    let (probes, began) = (cluster.probes(), cluster.reads());
    read_until(&|| cluster.probes() > probes && cluster.reads() > began + 100).await;
    cluster.fault_reads(Some(ReadFault::Hang(2)));
    read_until(&|| cluster.hung_reads() > 1).await;
}

#[tokio::test]
async fn a_hanging_replica_delays_only_its_own_requests() {
    let (cluster, router) = with_orders(Settings { replicas: ReplicaSettings::default(), ..hedging() }).await;
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    cluster.fault_reads(Some(ReadFault::Hang(2)));
    // About two thirds of them go to other replicas. If they had to wait for this one, at most two requests would be
    // sent.
    let reads: FuturesUnordered<_> = (0..3_000).map(|_| router.get(eventual("1"))).collect();
    let answered = timeout(TIMEOUT, reads.take(1_500).try_collect::<Vec<_>>()).await;
    assert!(answered.expect("the others answer").expect("read").iter().all(Option::is_some));
}

#[tokio::test]
async fn writes_and_reads_from_the_leader_are_never_hedged() {
    let (cluster, router) = with_orders(Settings { request_timeout: SHORT, ..hedging() }).await;
    cluster.script([WriteFault::Hang]);
    let error = router.put(put("1", "2024-01-01T00:00:00Z")).await.expect_err("nobody answers");
    assert_eq!((error.kind, cluster.writes().len()), (ErrorKind::Unknown, 1));
    cluster.fault_reads(Some(ReadFault::Hang(1)));
    router.get(get("1")).await.expect_err("nobody answers");
    assert!(cluster.reads() <= 2, "one at the leader and one to find it, got {}", cluster.reads());
}

#[tokio::test]
async fn the_retry_budget_bounds_attempts_during_an_outage() {
    let settings = Settings { replicas: retry_budget(50, 10), request_timeout: SHORT, ..without_shared_reads() };
    let (cluster, router) = with_orders(settings).await;
    cluster.fault_reads(Some(ReadFault::Refuse));
    let (began, requests) = (tokio::time::Instant::now(), 300);
    for read in join_all((0..requests).map(|_| router.get(eventual("1")))).await {
        assert_eq!(read.expect_err("refused").kind, ErrorKind::Unavailable);
    }
    let allowed = requests + 50 + 10 * (began.elapsed().as_secs() + 1);
    assert!(cluster.reads() <= allowed, "{} attempts, {allowed} allowed", cluster.reads());
    assert!(cluster.reads() > requests, "the budget is spent");
}

#[tokio::test]
async fn requests_continue_when_a_leader_is_found() {
    // Retries alone would take minutes.
    let settings = Settings { replicas: retry_budget(1, 1), request_timeout: TIMEOUT, ..without_shared_reads() };
    let (cluster, router) = with_orders(settings).await;
    cluster.lead(99);
    let reads = join_all((0..300).map(|_| router.get(get("1"))));
    let election = async {
        cluster.wait_until_reads(300).await;
        cluster.lead(3);
    };
    let (reads, ()) = tokio::join!(reads, election);
    assert!(reads.iter().all(Result::is_ok), "{:?}", reads.iter().find(|read| read.is_err()));
}

#[tokio::test]
async fn a_read_of_many_records_takes_as_many_permits() {
    let (cluster, router) = with_orders(Settings { requests_in_flight_max: 8, ..hedging() }).await;
    cluster.fault_reads(Some(ReadFault::Hang(1)));
    let identifiers = (0..701).map(|id| id.to_string()).collect();
    let keys = BatchKeys { group: "orders".into(), identifiers, features: vec![] };
    let mut many = Box::pin(router.batch_get(BatchGetCommand { keys: vec![keys], ..BatchGetCommand::default() }));
    assert!(futures::poll!(&mut many).is_pending());
    assert_eq!(router.get(eventual("1")).await.expect_err("there is no place").kind, ErrorKind::Overloaded);
    drop(many);
    cluster.fault_reads(None);
    assert_eq!(router.get(eventual("1")).await, Ok(None));
}

/// Starts more reads than may wait, with eight permits in all, and checks that four are refused.
async fn half_are_refused(router: &Router, reads: impl Iterator<Item = GetCommand>) -> JoinSet<()> {
    let (refused, mut refusals) = mpsc::unbounded_channel();
    let mut waiting = JoinSet::new();
    for read in reads {
        let (router, refused) = (router.clone(), refused.clone());
        waiting.spawn(async move { drop(refused.send(router.get(read).await.map(drop))) });
    }
    for _ in 0..4 {
        let refusal = timeout(TIMEOUT, refusals.recv()).await.expect("it does not wait").expect("a sender is left");
        assert_eq!(refusal.expect_err("there is no answer").kind, ErrorKind::Overloaded);
    }
    waiting
}

#[tokio::test]
async fn a_shard_without_a_leader_uses_at_most_half_of_the_permits() {
    let (cluster, router) =
        with_orders(Settings { requests_in_flight_max: 8, request_timeout: TIMEOUT * 2, ..without_shared_reads() })
            .await;
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    cluster.lead(99);
    let _waiting = half_are_refused(&router, (0..8).map(|_| get("1"))).await;
    assert!(some_reads_find_a_place(&router).await);
}

#[tokio::test]
async fn a_shard_with_a_hanging_leader_uses_at_most_half_of_the_permits() {
    let (cluster, router) = with_orders(Settings { requests_in_flight_max: 8, ..hedging() }).await;
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    cluster.fault_reads(Some(ReadFault::Hang(1)));
    let _waiting = half_are_refused(&router, (0..8).map(|_| get("1"))).await;
    assert!(some_reads_find_a_place(&router).await);
}

#[tokio::test]
async fn large_reads_that_hang_leave_room_for_others() {
    let (cluster, router) = with_orders(Settings { requests_in_flight_max: 8, ..hedging() }).await;
    router.put(put("1", "2024-01-01T00:00:00Z")).await.expect("written");
    cluster.fault_reads(Some(ReadFault::Hang(1)));
    let identifiers = (0..400).map(|id| id.to_string()).collect();
    let keys = vec![BatchKeys { group: "orders".into(), identifiers, features: vec![] }];
    let read = |_| router.batch_get(BatchGetCommand { keys: keys.clone(), ..BatchGetCommand::default() });
    let mut reads: FuturesUnordered<_> = (0..2).map(read).collect();
    drop(timeout(TIMEOUT, reads.next()).await.expect("one of the two reads does not wait"));
    assert!(some_reads_find_a_place(&router).await);
}

#[tokio::test]
async fn writes_that_wait_for_one_shard_leave_room_for_other_shards() {
    let cluster = Cluster::with_shards(2).await;
    let router = cluster.router(Settings { requests_in_flight_max: 64, ..hedging() }, &Registry::new());
    router.create_feature_group(orders()).await.expect("created");
    let puts: Vec<_> = (0..32).map(|id| put(&id.to_string(), "2024-01-01T00:00:00Z")).collect();
    let shards: Vec<_> = router.put_each(puts.clone()).await.into_iter().map(|it| it.expect("written").shard).collect();
    let (stuck, healthy) = (&puts[0], &puts[shards.iter().position(|it| *it != shards[0]).expect("another shard")]);
    cluster.hang_writes(shards[0].0);

    // These batches have twice as many records as the router has permits, and each batch waits for one record.
    let mut batches = FuturesUnordered::new();
    for _ in 0..16 {
        batches.push(router.put_each([vec![stuck.clone()], vec![healthy.clone(); 7]].concat()));
        let accepted = cluster.accepted() + 7;
        let written = async {
            while cluster.accepted() < accepted {
                assert!(futures::poll!(batches.next()).is_pending());
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, written).await.expect("the healthy shard gets its records");
    }

    let mut singles: FuturesUnordered<_> = (0..64).map(|_| router.put(stuck.clone())).collect();
    let refused = timeout(TIMEOUT, singles.by_ref().take(48).collect::<Vec<_>>()).await.expect("at most 32 wait");
    assert!(refused.into_iter().all(|it| it.is_err_and(|error| error.kind == ErrorKind::Overloaded)));
    let mixed = timeout(TIMEOUT, router.put_each(vec![stuck.clone(), healthy.clone()])).await.expect("nothing waits");
    let kinds: Vec<_> = mixed.into_iter().map(|it| it.err().map(|error| error.kind)).collect();
    assert_eq!(kinds, [Some(ErrorKind::Overloaded), None]);

    // A stream with more writes than all streams may have in flight.
    let item = |number, put: &PutCommand| Ok(IngestItem { number, write: Ok(IngestWrite::Put(put.clone())) });
    let later = |number| item(number, &put("0", &format!("2024-01-02T00:00:{number:02}Z")));
    let mut stalled = pin!(unconstrained(router.ingest(stream::iter((0..40).map(later))).collect::<Vec<_>>()));
    for _ in 0..40 {
        assert!(futures::poll!(&mut stalled).is_pending());
    }
    let other = router.ingest(stream::iter([item(0, healthy)])).try_concat();
    assert!(timeout(TIMEOUT, other).await.expect("it does not wait").expect("an outcome")[0].result.is_ok());
}

/// A read that takes more than 10 ms is refused like the waiting ones: on a busy machine, or if it begins with a node that
/// hangs. All attempts together end long before the waiting reads do.
async fn some_reads_find_a_place(router: &Router) -> bool {
    for _ in 0..30 {
        if router.get(eventual("1")).await.is_ok_and(|record| record.is_some()) {
            return true;
        }
    }
    false
}
