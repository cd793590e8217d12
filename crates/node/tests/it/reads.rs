//! The guarantees of each consistency level, with leaders that are paused and deposed under load.
//!
//! The value of a record is its event time, which only increases: a max register. A read must return at least the value
//! that its level guaranteed when the read began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::shard_read_response::Result as PartResult;
use granary_proto::internal::{ReadLevel, ReadShardsRequest, RowStatus, ShardReadRequest};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Code;

use crate::cluster::{Client, Clients, Cluster, eventually, put, read};

const STALENESS: Duration = Duration::from_millis(300);

/// The values that were acknowledged, and when.
#[derive(Default)]
struct Register {
    issued: AtomicI64,
    /// In order of time, with the highest value acknowledged or read linearizably by then.
    known: Mutex<Vec<(Instant, i64)>>,
    /// The newest acknowledged write, and the index of its entry.
    session: Mutex<(i64, u64)>,
    done: AtomicBool,
    reads: [AtomicU64; 4],
}

impl Register {
    fn record(&self, value: i64) {
        let mut known = self.known.lock();
        let highest = known.last().map_or(0, |(_, highest)| *highest);
        known.push((Instant::now(), highest.max(value)));
    }

    /// The highest value that was known at an instant.
    fn known_at(&self, at: Instant) -> i64 {
        let known = self.known.lock();
        let count = known.partition_point(|(when, _)| *when <= at);
        known[..count].last().map_or(0, |(_, value)| *value)
    }

    async fn write_on(&self, client: Client, writer: u128) {
        let mut number = 0;
        while !self.done.load(Ordering::Relaxed) {
            let value = self.issued.fetch_add(1, Ordering::SeqCst) + 1;
            number += 1;
            let write = put((writer << 64) + number, "register", value);
            if let Some(written) = client.write(vec![write]).await {
                self.record(value);
                let mut session = self.session.lock();
                *session = (*session).max((value, written.raft_index));
            } else {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }

    /// One read; `None` when this node cannot answer.
    async fn check(&self, client: &Client, level: ReadLevel) -> Option<()> {
        let begun = Instant::now();
        let (own, index) = *self.session.lock();
        let floor = match level {
            ReadLevel::Linearizable => self.known_at(begun),
            ReadLevel::Session => own,
            ReadLevel::BoundedStaleness => self.known_at(begun.checked_sub(STALENESS)?),
            ReadLevel::Eventual => 0,
        };
        let request = ShardReadRequest {
            min_applied_index: index,
            max_staleness_ms: u32::try_from(STALENESS.as_millis()).expect("small"),
            ..read("register", level)
        };
        let row = client.read(request).await.ok()??.rows.pop()?;
        assert!(matches!(row.status(), RowStatus::Found | RowStatus::NotFound), "{row:?}");
        assert!(row.event_seconds >= floor, "{level:?} read returned {} after {floor}", row.event_seconds);
        assert!(row.event_seconds <= self.issued.load(Ordering::SeqCst));
        if level == ReadLevel::Linearizable {
            // Later reads must not return less.
            self.record(row.event_seconds);
        }
        self.reads[level as usize].fetch_add(1, Ordering::Relaxed);
        Some(())
    }

    async fn read_on(&self, clients: Clients, mut turn: usize) {
        const LEVELS: [ReadLevel; 4] =
            [ReadLevel::Linearizable, ReadLevel::Session, ReadLevel::BoundedStaleness, ReadLevel::Eventual];
        while !self.done.load(Ordering::Relaxed) {
            turn += 1;
            // A node that cannot answer refuses at once, and the next read goes to another one.
            let _ = self.check(&clients.0[turn % 3], LEVELS[turn / 3 % 4]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_level_keeps_its_guarantee_while_leaders_are_paused_and_killed() {
    let mut cluster = Cluster::start(|_| {}).await;
    let (clients, register) = (cluster.clients(), Arc::new(Register::default()));
    let mut tasks = tokio::task::JoinSet::new();
    for (writer, client) in (1..).zip(clients.0.clone()) {
        let register = Arc::clone(&register);
        tasks.spawn(async move { register.write_on(client, writer).await });
    }
    for reader in 0..4 {
        let (register, clients) = (Arc::clone(&register), clients.clone());
        tasks.spawn(async move { register.read_on(clients, reader * 5).await });
    }
    let mut acknowledged = 0;
    for round in 0..4 {
        eventually("writes are acknowledged", async || register.session.lock().0 > acknowledged + 20).await;
        acknowledged = register.session.lock().0;
        let leader = cluster.leader().await;
        if round % 2 == 0 {
            let paused = cluster.pause(leader);
            cluster.leader_except(Some(leader)).await;
            eventually("the next leader takes writes", async || register.session.lock().0 > acknowledged + 5).await;
            drop(paused);
        } else {
            cluster.kill(leader).await;
            cluster.leader().await;
            cluster.restart().await;
        }
    }
    eventually("each level was read", async || {
        register.reads.iter().all(|reads| reads.load(Ordering::Relaxed) > 50) || !tasks.is_empty() && ended(&mut tasks)
    })
    .await;
    register.done.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.expect("every read kept its guarantee");
    }
    cluster.agree().await;
}

/// Whether a task has ended early. Panics if the reason is a violated guarantee.
fn ended(tasks: &mut tokio::task::JoinSet<()>) -> bool {
    match tasks.try_join_next() {
        Some(ended) => {
            ended.expect("every read kept its guarantee");
            true
        }
        None => false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_leader_that_does_not_know_it_returns_no_stale_rows() {
    let cluster = Cluster::start(|_| {}).await;
    let clients = cluster.clients();
    clients.write(&[put(1, "register", 1)]).await;
    let old = cluster.leader().await;
    let client = cluster.client(old);
    // By itself this confirmed index would be fresh enough for an hour, and would not be requested again after the
    // pause.
    let fresh = |ms| ShardReadRequest { max_staleness_ms: ms, ..read("register", ReadLevel::BoundedStaleness) };
    eventually("the row is read", async || client.read(fresh(3_600_000)).await.is_ok_and(|rows| rows.is_some())).await;

    let paused = cluster.pause(old);
    let new = cluster.leader_except(Some(old)).await;
    eventually("the new leader takes the write", async || {
        cluster.client(new).write(vec![put(2, "register", 2)]).await.is_some()
    })
    .await;
    // Wait until the write is older than the staleness that the reads below tolerate.
    let acknowledged = Instant::now();
    while acknowledged.elapsed() < Duration::from_millis(60) {
        cluster.client(new).row("register", ReadLevel::Linearizable).await;
    }
    // These reads reach the old leader's socket while it is paused, and are the first that it handles afterwards.
    let unread = cluster.unread(old);
    let send = |request: ShardReadRequest| {
        let client = client.clone();
        tokio::spawn(async move { client.read(request).await })
    };
    let linearizable: Vec<_> = (0..20).map(|_| send(read("register", ReadLevel::Linearizable))).collect();
    let bounded: Vec<_> = (0..20).map(|_| send(fresh(50))).collect();
    let eventual = send(read("register", ReadLevel::Eventual));
    // More bytes than other nodes send meanwhile. Reads that arrive later must be answered correctly too, but test
    // less.
    eventually("the reads have reached the old leader", async || cluster.unread(old) > unread + 41 * 50).await;
    drop(paused);

    for answer in linearizable.into_iter().chain(bounded) {
        // The old leader may refuse, but must not return the value from before the acknowledged write.
        if let Ok(Some(rows)) = answer.await.expect("no panic") {
            assert_eq!(rows.rows[0].event_seconds, 2);
        }
    }
    let eventual =
        eventual.await.expect("no panic").expect("eventual reads are always answered").expect("by any replica");
    assert!((1..=2).contains(&eventual.rows[0].event_seconds));
    eventually("the old leader follows and reads fresh rows again", async || {
        let rows = client.read(fresh(50)).await;
        rows.is_ok_and(|rows| rows.is_some_and(|rows| rows.rows[0].event_seconds == 2))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_with_an_index_from_the_future_is_refused_in_bounded_time() {
    let cluster = Cluster::start(|_| {}).await;
    let clients = cluster.clients();
    clients.write(&[put(1, "register", 1)]).await;
    for client in &clients.0 {
        let begun = Instant::now();
        let future = ShardReadRequest { min_applied_index: u64::MAX, ..read("register", ReadLevel::Session) };
        let refused = client.read(future).await.expect_err("no replica will ever reach that index");
        assert_eq!(refused.code(), Code::Unavailable);
        assert!(begun.elapsed() < Duration::from_secs(4), "within read_wait, on a busy machine");
    }
    // Other reads still work.
    assert_eq!(cluster.linearizable("register").await.event_seconds, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_of_a_read_that_fail_or_wait_do_not_hold_up_the_other_parts() {
    let cluster = Cluster::start(|settings| settings.read_wait = Duration::from_hours(1)).await;
    let written = cluster.clients().write(&[put(1, "register", 1)]).await;
    let (follower, index) = ((cluster.leader().await + 1) % 3, cluster.agree().await);
    let session = |min_applied_index| ShardReadRequest { min_applied_index, ..read("register", ReadLevel::Session) };
    let (not_hosted, linearizable) =
        (ShardReadRequest { shard: 99, ..session(0) }, read("register", ReadLevel::Linearizable));
    let parts = vec![session(u64::MAX), not_hosted, session(index), linearizable];
    let request = ReadShardsRequest { leader_check_shards: vec![99, parts[0].shard], parts };
    let mut client = ShardClient::new(cluster.client(follower).channel);
    let response = tokio::time::timeout(Duration::from_secs(60), client.read_shards(request)).await;
    let response = response.expect("no wait for the first part").expect("a response").into_inner();
    let results: Vec<_> = response.parts.into_iter().map(|part| part.result).collect();
    // On a busy machine the last part may be too late as well.
    let [None, None, Some(PartResult::Rows(rows)), None | Some(PartResult::NotLeader(_))] = &results[..] else {
        panic!("{results:?}")
    };
    assert_eq!((rows.rows[0].stamp, response.votes.len()), (written[0].1, 1));
}
