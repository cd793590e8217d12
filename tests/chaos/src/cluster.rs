//! A cluster of real processes that a test can start, kill, pause and restart.

mod admin;
pub mod directories;
pub mod disks;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::{ReplicaStatus, StatusRequest};
use granary_test_disk::Disk;
use tonic::transport::Endpoint;

use crate::network::{Host, Kind, Network, Port, free_ports};
use crate::{TIMEOUT, eventually};

/// The role of a replica that is stopped and will not be started again.
const STOPPED: &str = "stopped";
/// The timeout of a status request: a paused node never answers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of nodes that create the cluster, and of replicas of each group. Further nodes join.
const SEEDS: usize = 3;

/// Settings of a test cluster.
#[derive(Debug, Clone)]
pub struct ClusterSettings {
    /// The `granary` binary.
    pub binary: PathBuf,
    /// The number of nodes.
    pub nodes: usize,
    /// The kind of network between the nodes.
    pub network: Kind,
    /// Further settings of each node, as for `--set`.
    pub set: Vec<String>,
    /// Whether disk faults can be injected. This makes the disks slower and needs a C compiler.
    pub faulty_disks: bool,
}

impl ClusterSettings {
    /// Three nodes on loopback.
    pub fn loopback(binary: impl Into<PathBuf>) -> Self {
        Self::on(binary, Kind::Loopback)
    }

    /// Three nodes with injectable disk faults. Limits are low, so that a few records reach them: a snapshot is taken
    /// every few seconds, and the memtable is soon full when the engine does not accept writes.
    pub fn on_faulty_disks(binary: impl Into<PathBuf>, network: Kind) -> Self {
        let set = ["node.snapshot_after_entries=200", "node.memtable_bytes=4096"].map(str::to_owned).to_vec();
        Self { set, faulty_disks: true, ..Self::on(binary, network) }
    }

    /// Five nodes in three zones with six shards, which replace a node soon and send snapshots to new replicas.
    pub fn changing(binary: impl Into<PathBuf>, network: Kind) -> Self {
        let set = ["cluster.shards=6", "cluster.node_lost_after=8s", "node.snapshot_after_entries=200"];
        Self { nodes: 5, set: set.map(str::to_owned).to_vec(), ..Self::on(binary, network) }
    }

    /// Three nodes on the given network.
    pub fn on(binary: impl Into<PathBuf>, network: Kind) -> Self {
        Self { binary: binary.into(), nodes: 3, network, set: Vec::new(), faulty_disks: false }
    }
}

/// A process of the cluster that is not a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// Forwards clients' calls to the nodes.
    Router,
    /// Copies the change log to the offline store.
    Compactor,
    /// Answers SQL.
    Query,
}

impl Service {
    /// The subcommand of the binary that starts it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Router => "router",
            Self::Compactor => "compactor",
            Self::Query => "query",
        }
    }
}

/// The status that a node reports.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The node's id, by which replicas refer to their leader.
    pub id: u64,
    /// The node's replicas; shard 0 is the meta group.
    pub replicas: Vec<ReplicaStatus>,
}

impl NodeStatus {
    fn shards_led(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.shard != 0 && replica.role == "leader").count()
    }
}

/// A cluster of separate processes: nodes, a router, a compactor and a query service. They are killed when it is
/// dropped.
#[derive(Debug)]
pub struct Cluster {
    settings: ClusterSettings,
    dir: tempfile::TempDir,
    network: Network,
    nodes: Vec<Option<Child>>,
    /// The nodes' disks, if faults can be injected into them.
    disks: Vec<Disk>,
    services: BTreeMap<Service, Child>,
    router_port: Port,
    query_port: Port,
    compactor_metrics_port: Port,
    query_metrics_port: Port,
}

impl Cluster {
    /// Starts all processes and waits until the cluster is ready.
    ///
    /// # Errors
    /// When a process does not start in time.
    pub async fn start(settings: ClusterSettings) -> anyhow::Result<Self> {
        let mut ports = free_ports(4)?.into_iter();
        let mut port = || ports.next().context("a free port");
        let mut cluster = Self {
            dir: tempfile::Builder::new().prefix("granary-cluster-").tempdir()?,
            network: Network::start(settings.network, settings.nodes).await?,
            nodes: (0..settings.nodes).map(|_| None).collect(),
            disks: Vec::new(),
            services: BTreeMap::new(),
            router_port: port()?,
            query_port: port()?,
            compactor_metrics_port: port()?,
            query_metrics_port: port()?,
            settings,
        };
        if cluster.settings.faulty_disks {
            cluster.make_disks()?;
        }
        for node in 0..cluster.settings.nodes {
            cluster.nodes[node] = Some(cluster.spawn_node(node)?);
        }
        for service in [Service::Router, Service::Compactor, Service::Query] {
            cluster.restart_service(service)?;
        }
        if let Err(error) = cluster.ready().await {
            let kept = cluster.keep();
            return Err(error.context(format!("start a cluster; processes' data and logs: {}", kept.display())));
        }
        Ok(cluster)
    }

    /// The router's URL.
    pub fn router(&self) -> String {
        format!("http://127.0.0.1:{}", self.router_port.number)
    }

    /// The query service's URL.
    pub fn query(&self) -> String {
        format!("http://127.0.0.1:{}", self.query_port.number)
    }

    /// The number of nodes, whether they run or not.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The network between the nodes.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// The directory with the processes' data and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The directory of the object store.
    pub fn offline_dir(&self) -> PathBuf {
        self.dir.path().join("offline")
    }

    /// Waits until the router and every running node are ready.
    ///
    /// # Errors
    /// When one is not ready in time.
    pub async fn ready(&self) -> anyhow::Result<()> {
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some()) {
            let probe = self.network.metrics(node);
            eventually(TIMEOUT, &format!("node {node} is ready"), async || http_ok(&probe, "/readyz").await).await?;
        }
        let router = format!("127.0.0.1:{}", self.router_port.number);
        eventually(TIMEOUT, "the router is ready", async || http_ok(&router, "/readyz").await).await
    }

    /// Kills a node with SIGKILL and describes how it ended.
    ///
    /// # Errors
    /// When the node is not running.
    pub fn kill(&mut self, node: usize) -> anyhow::Result<String> {
        let child = self.nodes[node].take().context("the node runs")?;
        self.network.set_node_process(node, None);
        kill_process(child)
    }

    /// Starts a killed node with its existing data directory.
    ///
    /// # Errors
    /// When it is running or cannot be started.
    pub fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        ensure!(self.nodes[node].is_none(), "node {node} is already running");
        self.nodes[node] = Some(self.spawn_node(node)?);
        Ok(())
    }

    /// Kills a service with SIGKILL and describes how it ended.
    ///
    /// # Errors
    /// When it is not running.
    pub fn kill_service(&mut self, service: Service) -> anyhow::Result<String> {
        let child = self.services.remove(&service).with_context(|| format!("the {} runs", service.name()))?;
        kill_process(child)
    }

    /// Starts a killed service.
    ///
    /// # Errors
    /// When it is running or cannot be started.
    pub fn restart_service(&mut self, service: Service) -> anyhow::Result<()> {
        ensure!(!self.services.contains_key(&service), "the {} is already running", service.name());
        let listen = |port: u16| format!("127.0.0.1:{port}");
        let seeds = self.seeds();
        let mut arguments = vec![service.name().to_owned(), "--seeds".to_owned(), seeds];
        let mut add = |flag: &str, value: String| arguments.extend([flag.to_owned(), value]);
        let store = format!("file://{}", self.offline_dir().display());
        match service {
            Service::Router => add("--listen", listen(self.router_port.number)),
            Service::Compactor => {
                add("--object-store", store);
                add("--metrics", listen(self.compactor_metrics_port.number));
            }
            Service::Query => {
                add("--listen", listen(self.query_port.number));
                add("--object-store", store);
                add("--metrics", listen(self.query_metrics_port.number));
            }
        }
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let child = self.spawn(service.name(), &arguments, None)?;
        self.services.insert(service, child);
        Ok(())
    }

    /// Pauses a node with SIGSTOP and returns the process state that the kernel reports.
    ///
    /// # Errors
    /// When the node is not running or does not stop.
    pub async fn pause(&self, node: usize) -> anyhow::Result<String> {
        self.signal(node, "STOP")?;
        let state = async || matches!(self.process_state(node), Some('T'));
        eventually(Duration::from_secs(5), "the process is paused", state).await?;
        Ok(format!("process {} is in state T", self.pid(node)?))
    }

    /// Resumes a node with SIGCONT and returns the process state that the kernel reports.
    ///
    /// # Errors
    /// When the node is not running or does not continue.
    pub async fn resume(&self, node: usize) -> anyhow::Result<String> {
        self.signal(node, "CONT")?;
        let state = async || !matches!(self.process_state(node), Some('T'));
        eventually(Duration::from_secs(5), "the process continues", state).await?;
        Ok(format!("process {} left state T", self.pid(node)?))
    }

    fn pid(&self, node: usize) -> anyhow::Result<u32> {
        Ok(self.nodes[node].as_ref().context("the node runs")?.id())
    }

    fn signal(&self, node: usize, signal: &str) -> anyhow::Result<()> {
        let status = Command::new("kill").args([&format!("-{signal}"), &self.pid(node)?.to_string()]).status()?;
        ensure!(status.success(), "node {node} ended before SIG{signal} was sent");
        Ok(())
    }

    /// The process state in `/proc/PID/stat`, a letter after the process name.
    fn process_state(&self, node: usize) -> Option<char> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid(node).ok()?)).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    }

    /// Returns the node that leads the most shards, waiting until a shard has a leader.
    ///
    /// # Errors
    /// When none has one in time.
    pub async fn leader_of_most_shards(&self) -> anyhow::Result<usize> {
        let mut leader = None;
        eventually(TIMEOUT, "a shard has a leader", async || {
            let mut led = BTreeMap::new();
            for node in 0..self.nodes.len() {
                if let Some(status) = self.status(node).await {
                    led.insert(node, status.shards_led());
                }
            }
            let most = led.into_iter().filter(|(_, count)| *count > 0).max_by_key(|(_, count)| *count);
            leader = most.map(|(node, _)| node);
            leader.is_some()
        })
        .await?;
        leader.context("a shard has a leader")
    }

    /// Waits until all replicas of each shard have the same applied index and state hash (RG-2). Returns the status of
    /// each node at that moment.
    ///
    /// # Errors
    /// When they do not agree in time.
    pub async fn wait_until_replicas_agree(&self) -> anyhow::Result<Vec<NodeStatus>> {
        let mut agreed = Vec::new();
        eventually(TIMEOUT, "replicas agree on applied index and state hash", async || {
            agreed.clear();
            for node in 0..self.nodes.len() {
                agreed.extend(self.status(node).await);
            }
            agreed.len() == self.nodes.len() && self.agree(&agreed)
        })
        .await?;
        Ok(agreed)
    }

    fn agree(&self, nodes: &[NodeStatus]) -> bool {
        let mut by_shard: BTreeMap<u32, Vec<(u64, &str)>> = BTreeMap::new();
        for replica in nodes.iter().flat_map(|node| &node.replicas) {
            if replica.shard != 0 && replica.role != STOPPED {
                by_shard.entry(replica.shard).or_default().push((replica.applied_index, &replica.state_hash));
            }
        }
        by_shard.len() >= 3
            && by_shard.values().all(|replicas| {
                replicas.len() == SEEDS && !replicas[0].1.is_empty() && replicas.iter().all(|r| *r == replicas[0])
            })
    }

    /// Stops all processes with SIGINT. Each must exit with code 0.
    ///
    /// # Errors
    /// When one does not.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let children: Vec<Child> = std::mem::take(&mut self.services)
            .into_values()
            .chain(self.nodes.iter_mut().filter_map(Option::take))
            .collect();
        for child in &children {
            let status = Command::new("kill").args(["-INT", &child.id().to_string()]).status()?;
            ensure!(status.success(), "a process ended before SIGINT was sent, logs in {}", self.keep().display());
        }
        let codes = tokio::task::spawn_blocking(move || {
            children.into_iter().map(|mut child| child.wait().ok()?.code()).collect::<Vec<_>>()
        });
        let codes = tokio::time::timeout(TIMEOUT, codes).await.context("the processes did not stop in time")??;
        if codes.iter().any(|code| *code != Some(0)) {
            bail!("exit codes {codes:?}, logs in {}", self.keep().display());
        }
        Ok(())
    }

    /// Returns the status of a node; `None` if it does not answer.
    pub async fn status(&self, node: usize) -> Option<NodeStatus> {
        self.nodes[node].as_ref()?;
        status_of(&self.network.listen(node)).await
    }

    /// Waits for the status of a node.
    ///
    /// # Errors
    /// When it does not answer in time.
    pub async fn wait_for_status(&self, node: usize) -> anyhow::Result<NodeStatus> {
        let mut status = None;
        eventually(TIMEOUT, &format!("node {node} answers"), async || {
            status = self.status(node).await;
            status.is_some()
        })
        .await?;
        status.context("it answered")
    }

    /// The addresses of all nodes, for a client outside the cluster.
    pub fn node_addresses(&self) -> Vec<String> {
        (0..self.nodes.len()).map(|node| self.network.listen(node)).collect()
    }

    fn seeds(&self) -> String {
        (0..SEEDS).map(|node| self.network.advertise(node)).collect::<Vec<_>>().join(",")
    }

    fn spawn_node(&self, node: usize) -> anyhow::Result<Child> {
        let (name, listen, metrics) = (node_name(node), self.network.listen(node), self.network.metrics(node));
        let child = self.spawn_as(node, &name, &self.data_dir(node), [&listen, &metrics])?;
        self.network.set_node_process(node, Some(child.id()));
        Ok(child)
    }

    /// Starts a process on the node's host that uses the directory `data` and listens for peers and for probes at
    /// `[listen, metrics]`.
    fn spawn_as(&self, node: usize, name: &str, data: &Path, [listen, metrics]: [&str; 2]) -> anyhow::Result<Child> {
        let (advertise, seeds, data) = (self.network.advertise(node), self.seeds(), data.display().to_string());
        let mut arguments = vec!["node", "--data-dir", &data, "--listen", listen, "--seeds", &seeds];
        arguments.extend(["--metrics", metrics, "--advertise", &advertise]);
        arguments.extend(["--set", "cluster.shards=3", "--zone", ["a", "b", "c"][node % SEEDS]]);
        arguments.extend(self.settings.set.iter().flat_map(|key| ["--set", key]));
        self.spawn(name, &arguments, Some(node))
    }

    fn spawn(&self, name: &str, arguments: &[&str], node: Option<usize>) -> anyhow::Result<Child> {
        let log = self.dir.path().join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log).context("open a log file")?;
        let host = node.map_or(Host::Clients, Host::Node);
        let mut command = match node.and_then(|node| self.disks.get(node)) {
            None => self.network.command(host, &self.settings.binary),
            Some(disk) => {
                // Sets the variables for the node only, not for a program that starts it in its namespace; `env` then
                // becomes the node.
                let mut command = self.network.command(host, Path::new("env"));
                for (mut name, value) in disk.envs() {
                    name.push("=");
                    name.push(value);
                    command.arg(name);
                }
                command.arg(&self.settings.binary);
                command
            }
        };
        // The hosts are network namespaces of this test.
        command.args(arguments).arg("--insecure").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("start {}", self.settings.binary.display()))
    }

    /// Keeps the data and logs when the cluster is dropped, and returns their directory.
    pub fn keep(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.dir.path().to_owned()
    }
}

fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// Kills a process with SIGKILL. Fails if it had already ended.
fn kill_process(mut child: Child) -> anyhow::Result<String> {
    child.kill().context("kill a process")?;
    let status = child.wait().context("wait for a killed process")?;
    ensure!(status.signal() == Some(9), "the process ended before it was killed: {status}");
    Ok(format!("process {} ended by signal 9", child.id()))
}

/// Returns the status of the node at `address`; `None` if it does not answer.
pub async fn status_of(address: &str) -> Option<NodeStatus> {
    let ask = async {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let channel = endpoint.connect_timeout(STATUS_TIMEOUT).connect().await.ok()?;
        let response = MetaClient::new(channel).status(StatusRequest {}).await.ok()?.into_inner();
        Some(NodeStatus { id: response.node, replicas: response.replicas })
    };
    tokio::time::timeout(STATUS_TIMEOUT, ask).await.ok()?
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().flatten().chain(self.services.values_mut()) {
            // A process that has already ended cannot be killed.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let kept = self.keep();
            eprintln!("the processes' logs are in {}", kept.display());
        }
    }
}

async fn http_ok(address: &str, path: &str) -> bool {
    let ask = async {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let Ok(mut stream) = tokio::net::TcpStream::connect(address).await else { return false };
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        let mut response = String::new();
        stream.write_all(request.as_bytes()).await.is_ok()
            && stream.read_to_string(&mut response).await.is_ok()
            && response.starts_with("HTTP/1.1 200")
    };
    tokio::time::timeout(STATUS_TIMEOUT, ask).await.unwrap_or(false)
}
