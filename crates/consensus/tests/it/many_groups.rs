//! Many groups on three nodes share connections and one Raft log, and do not keep each other from making progress.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all, poll_fn};
use granary_consensus::{Group, GroupSpec, PeerPool, Settings, SharedLog};
use granary_runtime::Runtime;
use granary_transport::{CallResult, Channel, Connector, InvalidAddress, TcpConnector, Transport};
use granary_types::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use crate::cluster::{CLUSTER, Cluster, TIMEOUT, listen};
use crate::list_machine::ListMachine;
use crate::quiescence::wait_for_rest;

const SMALL: Bytes = Bytes::from_static(b"small");

/// Makes the appends of all groups wait in one queue, as busy processors do. An append takes its time even if its
/// caller has given up.
#[derive(Debug, Clone)]
struct Bottleneck {
    time_per_append: Arc<Mutex<Duration>>,
    busy_until: Arc<Mutex<Instant>>,
}

impl Connector for Bottleneck {
    fn connect(&self, address: &str, settings: &granary_transport::Settings) -> Result<Channel, InvalidAddress> {
        let channel = TcpConnector.connect(address, settings)?;
        Ok(Channel::over(Arc::new(QueuedChannel { channel, bottleneck: self.clone() })))
    }
}

#[derive(Debug)]
struct QueuedChannel {
    channel: Channel,
    bottleneck: Bottleneck,
}

impl Transport for QueuedChannel {
    fn call(&self, request: http::Request<Body>) -> BoxFuture<'static, CallResult> {
        let (mut channel, mut sent_at) = (self.channel.clone(), Instant::now());
        if request.uri().path().ends_with("/AppendEntries") {
            let mut busy_until = self.bottleneck.busy_until.lock();
            sent_at = sent_at.max(*busy_until) + *self.bottleneck.time_per_append.lock();
            *busy_until = sent_at;
        }
        Box::pin(async move {
            tokio::time::sleep_until(sent_at).await;
            poll_fn(|context| channel.poll_ready(context)).await?;
            channel.call(request).await
        })
    }
}

/// Starts `groups` groups, and returns their leaders, which are all on the first node.
async fn start(groups: u32, connector: Arc<dyn Connector>) -> (Cluster, Vec<Group>) {
    let settings = Settings { read_round_timeout_ms: 20_000, propose_timeout_ms: 60_000, ..Settings::default() };
    let (mut cluster, mut logs) =
        (Cluster { nodes: Vec::new(), settings: settings.clone(), file_bytes: None }, Vec::new());
    for _ in 0..3 {
        let mut node = listen().await;
        node.peers = Arc::new(PeerPool::with_connector(Arc::clone(&connector)));
        node.service.start_heartbeats(CLUSTER, Arc::clone(&node.peers), &settings, &Runtime::system());
        logs.push(SharedLog::open(&node.dir.path().join("raft"), &settings).unwrap());
        cluster.nodes.push(node);
    }
    let mut leaders = Vec::new();
    for group in (1..=groups).map(ShardId) {
        let replicas = logs.iter().enumerate().map(|(n, log)| start_replica(&cluster, n, group, log.clone()));
        let first = join_all(replicas).await.remove(0);
        first.initialize(cluster.members()).await.unwrap();
        leaders.push(first);
    }
    for leader in &leaders {
        tokio::time::timeout(TIMEOUT, leader.leadership().wait_for(|now| now.leads)).await.expect("it leads").unwrap();
    }
    (cluster, leaders)
}

async fn start_replica(cluster: &Cluster, n: usize, group: ShardId, log: SharedLog) -> Group {
    let node = &cluster.nodes[n];
    let spec = GroupSpec { group, dir: node.dir.path().join(group.to_string()), ..cluster.spec(n) };
    let (machine, peers) = (Arc::<ListMachine>::default(), Arc::clone(&node.peers));
    let started = Group::start_with_log(Some(log), spec, cluster.settings.clone(), machine, peers, Runtime::system());
    let replica = started.await.unwrap();
    node.service.register(replica.clone());
    replica
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_that_wake_together_on_busy_nodes_all_take_their_write() {
    let bottleneck = Bottleneck { time_per_append: Arc::default(), busy_until: Arc::new(Mutex::new(Instant::now())) };
    let (cluster, leaders) = start(128, Arc::new(bottleneck.clone())).await;
    wait_for_rest(&leaders, Duration::from_millis(cluster.settings.election_max_ms)).await;
    // One heartbeat of each group to each follower takes 2 s in all, which is much longer than their timeout.
    *bottleneck.time_per_append.lock() = Duration::from_millis(8);
    let began = Instant::now();
    let write = async |leader: &Group| {
        let before = leader.status();
        let error = leader.propose(SMALL).await.err()?;
        Some(format!("{error:?} after {:?}: before={before:?} after={:?}", began.elapsed(), leader.status()))
    };
    let errors: Vec<_> = join_all(leaders.iter().map(write)).await.into_iter().flatten().collect();
    assert!(errors.is_empty(), "{} writes failed; the first: {}", errors.len(), errors[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_of_one_group_do_not_starve_the_others() {
    const LARGE_IN_FLIGHT: usize = 4;
    const LARGE_PER_WRITER_MAX: usize = 100;
    const SMALL_PER_GROUP: usize = 10;

    let (_cluster, leaders) = start(8, Arc::new(TcpConnector)).await;
    let (busy, others) = leaders.split_first().unwrap();
    let (large, first_index) = (Bytes::from(vec![7; 1 << 20]), busy.applied_index());
    let large_writes = (0..LARGE_IN_FLIGHT).map(async |_| {
        for _ in 0..LARGE_PER_WRITER_MAX {
            busy.propose(large.clone()).await.unwrap();
        }
    });
    let small_writes = others.iter().map(async |group| {
        // Each write waits for further large entries, so that the log starts new files meanwhile.
        for index in (first_index..).step_by(LARGE_IN_FLIGHT).skip(1).take(SMALL_PER_GROUP) {
            busy.wait_applied(index, TIMEOUT).await.unwrap();
            let written = group.propose(SMALL).await.unwrap();
            assert!(group.read_index().await.unwrap() >= written.index);
        }
    });
    // Progress is compared in entries, so that the speed of the machine does not matter.
    tokio::select! {
        _ = join_all(large_writes) => panic!("a small write takes ten times as long as a large one"),
        _ = join_all(small_writes) => {}
    }
}
