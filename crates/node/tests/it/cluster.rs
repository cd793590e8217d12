//! A cluster of three nodes on loopback, with one shard of three replicas.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use granary_catalog::CatalogView;
use granary_consensus::MemoryDisk;
use granary_node::replica::Replica;
use granary_node::{Node, Settings, Simulated};
use granary_proto::internal::admin_client::AdminClient;
use granary_proto::internal::change_cluster_request::Change;
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{
    ChangeClusterRequest, ReadLevel, ReadSegmentsRequest, RecordKey, RowResult, Segment, ShardReadRequest, ShardRows,
    ShardWriteRequest, ShardWritten, Write, shard_read_response, shard_write_response,
};
use granary_runtime::{MemoryUse, Runtime};
use granary_store::memory::MemoryEngine;
use granary_types::ShardId;
use prometheus::Registry;
use prometheus::proto::Metric;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime as TokioRuntime;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

pub(crate) const SHARD: ShardId = ShardId(1);
/// Generous, because the machine may be busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const SLOT: u32 = 7;
const EPOCH: u64 = 1;

struct Running {
    tokio_runtime: TokioRuntime,
    node: Arc<Node>,
    registry: Registry,
}

struct Host {
    dir: TempDir,
    address: String,
    /// Bound to the address but never listening, so that no other process gets the port while the node does not run.
    _port: TcpSocket,
    /// The disk of its Raft logs, if they are not in the directory.
    logs: Option<MemoryDisk>,
    /// What the node takes for the memory of its process, of a limit of 1,000 bytes.
    memory: MemoryUse,
    running: Option<Running>,
}

pub(crate) struct Cluster {
    hosts: Vec<Host>,
    configure: fn(&mut Settings),
}

/// Keeps a node's threads paused, as with SIGSTOP, until it is dropped.
pub(crate) struct Paused {
    _resume: mpsc::Sender<()>,
}

/// Settings with short intervals and few entries between snapshots.
fn settings(host: &Host, seeds: Vec<String>) -> Settings {
    let mut settings = Settings::new(host.dir.path().to_owned(), host.address.clone(), seeds);
    settings.shards = 1;
    settings.is_engine_in_memory = true;
    settings.memory = host.memory.clone();
    settings.simulated = host.logs.clone().map(|logs| Simulated { engine: Arc::new(MemoryEngine::new()), logs });
    settings.seal_interval = Duration::from_millis(50);
    settings.read_wait = Duration::from_millis(500);
    settings.compare_interval = Duration::from_millis(200);
    settings.consensus = granary_consensus::Settings {
        heartbeat_ms: 100,
        election_min_ms: 500,
        election_max_ms: 1_000,
        read_round_timeout_ms: 1_000,
        propose_timeout_ms: 3_000,
        snapshot_after_entries: 40,
        log_entries_kept: 10,
        ..granary_consensus::Settings::default()
    };
    settings
}

/// Election timeouts so long that the first leader stays even if the machine stalls for seconds. For tests in which no
/// leader is killed, or all nodes are killed at once.
pub(crate) fn steady(settings: &mut Settings) {
    (settings.consensus.election_min_ms, settings.consensus.election_max_ms) = (3_000, 6_000);
}

/// A socket on an address that this process may bind more than once.
fn shared_socket(address: &str) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseport(true).expect("is set");
    socket.bind(address.parse().expect("an address")).expect("the port is free");
    socket
}

/// Starts all nodes that do not run. Concurrently, because they need each other to become ready.
async fn start(hosts: &mut [Host], seeds: &[String], configure: fn(&mut Settings)) {
    let mut starting = Vec::new();
    for host in hosts.iter().filter(|host| host.running.is_none()) {
        let mut settings = settings(host, seeds.to_vec());
        configure(&mut settings);
        let tokio_runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a tokio runtime");
        let (registry, address) = (Registry::new(), host.address.clone());
        let node_registry = registry.clone();
        let started = tokio_runtime.spawn(async move {
            let listener = shared_socket(&address).listen(1_024).expect("listens");
            Node::start(settings, &Runtime::system(), listener, &node_registry).await.expect("starts")
        });
        starting.push((tokio_runtime, started, registry));
    }
    for (host, (tokio_runtime, started, registry)) in
        hosts.iter_mut().filter(|host| host.running.is_none()).zip(starting)
    {
        let node = Arc::new(started.await.expect("no panic"));
        host.running = Some(Running { tokio_runtime, node, registry });
    }
}

impl Cluster {
    pub(crate) async fn start(configure: fn(&mut Settings)) -> Self {
        Self::start_on([None, None, None], configure).await
    }

    /// Like [`Self::start`], with the Raft logs of each node on the given disk.
    pub(crate) async fn start_on(logs: [Option<MemoryDisk>; 3], configure: fn(&mut Settings)) -> Self {
        let host = |logs| {
            let port = shared_socket("127.0.0.1:0");
            let address = port.local_addr().expect("is bound").to_string();
            let (dir, memory) = (TempDir::new().expect("a directory"), MemoryUse::new(1_000));
            Host { dir, address, _port: port, logs, memory, running: None }
        };
        let mut cluster = Self { hosts: logs.into_iter().map(host).collect(), configure };
        cluster.restart().await;
        cluster
    }

    /// Starts every node that does not run, and waits until all are ready.
    pub(crate) async fn restart(&mut self) {
        let seeds: Vec<_> = self.hosts.iter().map(|host| host.address.clone()).collect();
        start(&mut self.hosts, &seeds, self.configure).await;
        eventually("all nodes are ready", async || {
            self.hosts.iter().all(|host| host.running.as_ref().is_some_and(|running| running.node.readiness().is_ok()))
        })
        .await;
    }

    /// Starts a killed node with an empty directory, as after the loss of its disk.
    pub(crate) async fn start_on_empty_disk(&mut self, n: usize) {
        self.hosts[n].dir = TempDir::new().expect("a directory");
        let seeds: Vec<_> = self.hosts.iter().map(|host| host.address.clone()).collect();
        start(&mut self.hosts, &seeds, self.configure).await;
    }

    /// Sets how much memory a node takes its process to use.
    pub(crate) fn memory(&self, n: usize) -> &MemoryUse {
        &self.hosts[n].memory
    }

    pub(crate) fn readiness(&self, n: usize) -> Result<(), String> {
        self.running(n).node.readiness()
    }

    /// Kills a node: it does not transfer leadership, flush or close anything.
    pub(crate) async fn kill(&mut self, n: usize) {
        let Running { tokio_runtime, node, .. } = self.hosts[n].running.take().expect("runs");
        let ended = tokio::task::spawn_blocking(move || {
            drop(node);
            tokio_runtime.shutdown_timeout(TIMEOUT);
        });
        ended.await.expect("no panic");
    }

    pub(crate) fn pause(&self, n: usize) -> Paused {
        let (resume, resumed) = mpsc::channel::<()>();
        let (pause, paused) = mpsc::channel();
        // The node has one thread, which this task blocks.
        self.running(n).tokio_runtime.spawn(async move {
            pause.send(()).ok();
            resumed.recv().ok();
        });
        paused.recv_timeout(TIMEOUT).expect("the thread is blocked");
        Paused { _resume: resume }
    }

    /// Bytes that have arrived at a node's port and were not read yet, according to the kernel.
    pub(crate) fn unread(&self, n: usize) -> u64 {
        let (_, port) = self.hosts[n].address.rsplit_once(':').expect("an address");
        let port = format!(":{:04X}", port.parse::<u16>().expect("a port"));
        let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux has it");
        let unread = |line: &str| {
            let mut columns = line.split_whitespace().skip(1);
            let is_its = columns.next()?.ends_with(&port);
            let (_, unread) = columns.nth(2)?.split_once(':')?;
            u64::from_str_radix(unread, 16).ok().filter(|_| is_its)
        };
        table.lines().skip(1).filter_map(unread).sum()
    }

    fn running(&self, n: usize) -> &Running {
        self.hosts[n].running.as_ref().expect("runs")
    }

    pub(crate) fn replica(&self, n: usize) -> Arc<Replica> {
        self.running(n).node.replicas().get(SHARD).expect("has a replica")
    }

    pub(crate) fn catalog(&self, n: usize) -> watch::Receiver<Arc<CatalogView>> {
        self.running(n).node.catalog()
    }

    pub(crate) fn runs(&self, n: usize) -> bool {
        self.running(n).node.replicas().get(SHARD).is_some()
    }

    /// The node's reason why a replica does not run.
    pub(crate) fn stopped(&self, n: usize) -> String {
        self.running(n).node.replicas().note(SHARD).unwrap_or_default()
    }

    /// Waits for a leader that can serve requests, other than `not`.
    pub(crate) async fn leader_except(&self, not: Option<usize>) -> usize {
        let mut found = None;
        eventually("there is a leader", async || {
            let serves =
                |n: &usize| Some(*n) != not && self.hosts[*n].running.as_ref().is_some_and(|it| it.node.serves(SHARD));
            found = (0..self.hosts.len()).find(serves);
            found.is_some()
        })
        .await;
        found.expect("found above")
    }

    pub(crate) async fn leader(&self) -> usize {
        self.leader_except(None).await
    }

    /// Reads the row from the current leader.
    pub(crate) async fn linearizable(&self, record: &str) -> RowResult {
        let mut row = None;
        eventually("the row is read", async || {
            row = self.client(self.leader().await).row(record, ReadLevel::Linearizable).await;
            row.is_some()
        })
        .await;
        row.expect("read above")
    }

    pub(crate) fn client(&self, n: usize) -> Client {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.hosts[n].address)).expect("an address");
        Client { channel: endpoint.timeout(Duration::from_secs(4)).connect_lazy() }
    }

    /// A client of the node's meta service.
    pub(crate) fn meta(&self, n: usize) -> MetaClient<Channel> {
        MetaClient::new(self.client(n).channel)
    }

    pub(crate) async fn set_paused(&self, paused: bool) {
        let request = ChangeClusterRequest { dry_run: false, change: Some(Change::SetPaused(paused)) };
        let mut admin = AdminClient::new(self.client(0).channel);
        eventually("the pause is changed", async || admin.change_cluster(request).await.is_ok()).await;
    }

    pub(crate) fn clients(&self) -> Clients {
        Clients((0..self.hosts.len()).map(|n| self.client(n)).collect())
    }

    /// Waits until all three replicas have the same applied index and state, and returns the number of cells.
    pub(crate) async fn agree(&self) -> u64 {
        eventually("the replicas have the same state", async || {
            let digests: Vec<_> = (0..3).filter_map(|n| self.replica(n).store().digests().pop()).collect();
            let written: Vec<_> = (0..3).map(|n| self.replica(n).store().change_log().last_sequence).collect();
            digests.len() == 3
                && written.iter().all(|last| *last == written[0])
                && digests.iter().all(|it| *it == digests[0])
        })
        .await;
        self.replica(0).store().status().cells
    }

    /// The shard's segments once every event is sealed, which are byte-identical on all three replicas.
    pub(crate) async fn sealed_segments(&self) -> Vec<Segment> {
        eventually("every event is sealed", async || {
            let logs: Vec<_> = (0..3).map(|n| self.replica(n).store().change_log()).collect();
            let last = logs[0].last_sequence;
            logs.iter().all(|log| (log.last_sequence, log.sealed_sequence) == (last, last))
        })
        .await;
        self.agree().await;
        let segments = self.client(0).segments(0).await;
        for n in 1..3 {
            assert!(self.client(n).segments(0).await == segments, "segments are byte-identical");
        }
        segments
    }

    /// The value of a node's metric, summed over its labels; for a histogram, the sum of its observations.
    pub(crate) fn metric(&self, n: usize, name: &str) -> Option<f64> {
        let families = self.running(n).registry.gather();
        let family = families.iter().find(|family| family.name() == name)?;
        let value = |it: &Metric| {
            it.get_gauge().get_value() + it.get_counter().get_value() + it.get_histogram().get_sample_sum()
        };
        Some(family.get_metric().iter().map(value).sum())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for host in &mut self.hosts {
            if let Some(Running { tokio_runtime, .. }) = host.running.take() {
                tokio_runtime.shutdown_background();
            }
        }
    }
}

/// A client of one node's peer port.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) channel: Channel,
}

impl Client {
    /// `None` when the outcome is unknown or another replica leads.
    pub(crate) async fn write(&self, writes: Vec<Write>) -> Option<ShardWritten> {
        let request = ShardWriteRequest { shard: SHARD.0, writes, ..Default::default() };
        match ShardClient::new(self.channel.clone()).write(request).await.ok()?.into_inner().result? {
            shard_write_response::Result::Written(written) => Some(written),
            shard_write_response::Result::NotLeader(_) => None,
        }
    }

    pub(crate) async fn read(&self, read: ShardReadRequest) -> Result<Option<ShardRows>, tonic::Status> {
        let answer = ShardClient::new(self.channel.clone()).read(read).await?;
        Ok(match answer.into_inner().result {
            Some(shard_read_response::Result::Rows(rows)) => Some(rows),
            _ => None,
        })
    }

    /// Reads the row at a consistency level; `None` when this node cannot answer.
    pub(crate) async fn row(&self, record: &str, level: ReadLevel) -> Option<RowResult> {
        self.read(read(record, level)).await.ok()??.rows.pop()
    }

    /// All segments sealed after `sequence`.
    pub(crate) async fn segments(&self, mut sequence: u64) -> Vec<Segment> {
        let mut all = Vec::new();
        loop {
            let request = ReadSegmentsRequest {
                shard: SHARD.0,
                after_sequence: sequence,
                max_bytes: 1 << 20,
                ..Default::default()
            };
            let answer = ChangeLogClient::new(self.channel.clone()).read_segments(request).await.expect("is read");
            let segments = answer.into_inner().segments;
            let Some(last) = segments.last() else { return all };
            sequence = last.last_sequence;
            all.extend(segments);
        }
    }
}

/// Clients of all nodes' peer ports.
#[derive(Clone)]
pub(crate) struct Clients(pub(crate) Vec<Client>);

impl Clients {
    /// Sends the writes, with the same ids, until a response confirms them, and returns each write's status and stamp.
    pub(crate) async fn write(&self, writes: &[Write]) -> Vec<(Status, u64)> {
        let begun = Instant::now();
        for client in self.0.iter().cycle() {
            if let Some(written) = client.write(writes.to_vec()).await {
                return written.outcomes.iter().map(|it| (it.status(), it.stamp)).collect();
            }
            assert!(begun.elapsed() < TIMEOUT, "no node accepts the write");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        unreachable!("the iterator is endless")
    }
}

pub(crate) fn read(record: &str, level: ReadLevel) -> ShardReadRequest {
    let record = Bytes::copy_from_slice(record.as_bytes());
    let key = RecordKey { slot: SLOT, epoch: EPOCH, feature_group: 1, record, ..RecordKey::default() };
    ShardReadRequest { shard: SHARD.0, keys: vec![key], level: level.into(), ..Default::default() }
}

/// A put to both stores; the event time is the value.
pub(crate) fn put(id: u128, record: &str, value: i64) -> Write {
    Write {
        id: Bytes::copy_from_slice(&id.to_be_bytes()),
        slot: SLOT,
        epoch: EPOCH,
        feature_group: 1,
        record: Bytes::copy_from_slice(record.as_bytes()),
        event_seconds: value,
        online: true,
        offline: true,
        row: Bytes::from(format!("row of write {id}")),
        kind: Some(granary_proto::internal::write::Kind::Put(Default::default())),
        ..Write::default()
    }
}

/// Waits until a condition holds that no node announces, by checking it regularly.
pub(crate) async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !condition().await {
        assert!(begun.elapsed() < TIMEOUT, "did not happen: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
