//! A cluster of three nodes in one process, with real gRPC over loopback. When a replica stops, its node keeps
//! listening.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use granary_consensus::{
    ConsensusService, Error, Group, GroupSpec, Leadership, Member, PeerPool, Settings, StateMachine,
};
use granary_runtime::Runtime;
use granary_transport::Services;
use granary_types::{ClusterId, NodeId, ReplicaId, ShardId};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use crate::file_machine::FileMachine;
use crate::list_machine::ListMachine;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);
pub(crate) const GROUP: ShardId = ShardId(1);
/// Generous, because the machine may be busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) group: Option<Group>,
    pub(crate) machine: Arc<ListMachine>,
    pub(crate) service: ConsensusService,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) dir: TempDir,
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) settings: Settings,
    /// With this, the replicas have a [`FileMachine`] that claims this size.
    pub(crate) file_bytes: Option<u64>,
}

/// Short times, but long enough that a leader stays leader if the machine pauses for seconds: no follower starts an
/// election within three seconds, and a read waits that long for its round.
pub(crate) fn settings() -> Settings {
    Settings {
        heartbeat_ms: 100,
        election_min_ms: 1_000,
        election_max_ms: 2_000,
        read_round_timeout_ms: 20_000,
        ..Settings::default()
    }
}

/// Takes snapshots until the newest one contains everything that was applied, so that no later one is being written.
pub(crate) async fn snapshot_everything(group: &Group) {
    let everything = async {
        while group.status().snapshot < group.applied_index() {
            let before = group.status().snapshot;
            group.trigger_snapshot().await.unwrap();
            group.wait_for_status(|status| status.snapshot > before).await;
        }
    };
    tokio::time::timeout(TIMEOUT, everything).await.expect("a snapshot of everything");
}

impl Cluster {
    /// Starts three nodes with one replica each, and initialises the group.
    pub(crate) async fn start(settings: Settings) -> Self {
        Self::start_with_files(settings, None).await
    }

    pub(crate) async fn start_with_files(settings: Settings, file_bytes: Option<u64>) -> Self {
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let node = listen().await;
            node.service.start_heartbeats(CLUSTER, Arc::clone(&node.peers), &settings, &Runtime::system());
            nodes.push(node);
        }
        let mut cluster = Self { nodes, settings, file_bytes };
        for n in 0..3 {
            cluster.start_replica(n).await;
        }
        let members = cluster.members();
        for node in &cluster.nodes {
            node.group().initialize(members.clone()).await.unwrap();
        }
        cluster
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        let members = self.nodes.iter().zip(1..);
        members
            .map(|(node, n)| Member { replica: ReplicaId(n + 10), node: NodeId(n), address: node.address.clone() })
            .collect()
    }

    /// The spec of the replica on node `n`.
    pub(crate) fn spec(&self, n: usize) -> GroupSpec {
        let dir = self.nodes[n].dir.path().to_owned();
        GroupSpec { cluster: CLUSTER, group: GROUP, replica: ReplicaId(n as u64 + 11), dir }
    }

    /// Starts the replica on node `n`, with the files on its disk and an empty state machine.
    pub(crate) async fn start_replica(&mut self, n: usize) {
        self.try_start_replica(n).await.unwrap();
    }

    pub(crate) async fn try_start_replica(&mut self, n: usize) -> Result<(), Error> {
        let spec = self.spec(n);
        let node = &mut self.nodes[n];
        node.machine = Arc::default();
        let peers = Arc::clone(&node.peers);
        let machine: Arc<dyn StateMachine> = match self.file_bytes {
            Some(bytes) => Arc::new(FileMachine::new(node.machine.clone(), spec.dir.join("files"), bytes)),
            None => node.machine.clone(),
        };
        let group = Group::start(spec, self.settings.clone(), machine, peers, Runtime::system()).await?;
        node.service.register(group.clone());
        node.group = Some(group);
        Ok(())
    }

    pub(crate) async fn stop_replica(&mut self, n: usize) {
        self.nodes[n].service.unregister(GROUP);
        self.nodes[n].group.take().unwrap().shutdown().await;
    }

    /// Blocks all requests to the replica on node `n`. Its own requests still reach the others.
    pub(crate) fn block_requests_to(&self, n: usize) {
        self.nodes[n].service.unregister(GROUP);
    }

    /// Replaces the directory of a stopped replica with a copy, and returns the original.
    pub(crate) fn replace_dir(&mut self, n: usize, copy: TempDir) -> TempDir {
        assert!(self.nodes[n].group.is_none(), "the replica is still running");
        std::mem::replace(&mut self.nodes[n].dir, copy)
    }

    /// Waits until one of the running replicas leads, and returns the number of its node.
    pub(crate) async fn leader(&self) -> usize {
        let waits = self.nodes.iter().enumerate().filter_map(|(n, node)| {
            let mut leadership: watch::Receiver<Leadership> = node.group.as_ref()?.leadership();
            Some(Box::pin(async move {
                leadership.wait_for(|now| now.leads).await.unwrap();
                n
            }))
        });
        let (leader, ..) = tokio::time::timeout(TIMEOUT, futures::future::select_all(waits)).await.expect("no leader");
        leader
    }
}

impl Node {
    pub(crate) fn group(&self) -> &Group {
        self.group.as_ref().expect("the replica is stopped")
    }
}

/// Starts a node without replicas.
pub(crate) async fn listen() -> Node {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let service = ConsensusService::new();
    let routes = service.clone().add_to(Services::default()).into_routes(Default::default());
    let server = Server::builder().add_routes(routes);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    Node {
        address,
        group: None,
        machine: Arc::default(),
        service,
        peers: Arc::new(PeerPool::default()),
        dir: TempDir::new().unwrap(),
    }
}

/// Copies a directory as `cp -r` does, possibly while it is written to. Copies the recovery point before the Raft log:
/// if the recovery point were newer than the log, the copy would look like a log that lost data.
pub(crate) fn copy_dir(from: &Path) -> TempDir {
    let to = TempDir::new().unwrap();
    copy_into(from, to.path());
    to
}

fn copy_into(from: &Path, to: &Path) {
    let entries = std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap().path());
    let (dirs, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let copied = |path: &Path| to.join(path.file_name().unwrap());
    for file in files {
        std::fs::copy(&file, copied(&file)).unwrap();
    }
    for dir in dirs {
        std::fs::create_dir(copied(&dir)).unwrap();
        copy_into(&dir, &copied(&dir));
    }
}
