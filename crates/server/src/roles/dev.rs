//! `granary dev`: a cluster in one process, with several nodes, a router, a compactor and a query service.
//!
//! Each node has its own directory and port, and all services communicate by gRPC over loopback, as separate processes
//! do. Data survives Ctrl-C and kill -9.

#[cfg(feature = "offline")]
mod offline;

use std::collections::HashMap;
use std::fs;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use granary_api::{CONSOLE_PATH, Readiness};
use granary_auth::{AccessKey, CLUSTER};
use granary_node::Node;
use granary_runtime::{MemoryUse, Runtime};
use granary_types::ShardId;
use prometheus::Registry;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use super::ports::{serve, wait_for_stop};
use super::process::follow_catalog;
use super::security::{Port, Security};
use super::service_settings::ServiceSettings;
use super::shutdown::StopSignals;
use crate::config::Config;
use crate::telemetry;

/// How long a cluster may take until every shard has a leader. An election takes seconds, the replay after a crash
/// longer.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const READY_POLL: Duration = Duration::from_millis(10);
/// Has the [`Layout`], in the data directory.
const LAYOUT_FILE: &str = "dev.json";
/// This cluster never grows, so it needs no more.
const DEFAULT_SHARDS: u32 = 3;

/// The part of the memory of the process that the nodes have, in percent. The router takes little.
const NODES_MEMORY_PERCENT: u64 = 60;

/// The addresses of the nodes, stored in the data directory, so that the nodes have the same ports after a restart.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Layout {
    nodes: Vec<SocketAddr>,
}

impl Layout {
    /// The ports after the port of the API.
    fn after(api: SocketAddr, nodes: u16) -> Self {
        // The nodes advertise these addresses, and nobody can connect to "all interfaces".
        let ip = match api.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        Self { nodes: (1..=nodes).map(|number| SocketAddr::new(ip, api.port().wrapping_add(number))).collect() }
    }
}

/// A cluster in this process.
pub struct Cluster {
    endpoint: String,
    is_open: bool,
    nodes: Vec<Arc<Node>>,
    runtime: Runtime,
    tasks: Vec<JoinHandle<()>>,
    ready: Readiness,
    /// The threads of the query service, which end when this is dropped.
    #[cfg(feature = "offline")]
    _queries: offline::QueryThreads,
    addresses: Vec<String>,
    data_dir: PathBuf,
    /// The directory of a demo, which is removed when this is dropped.
    _temporary: Option<tempfile::TempDir>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

/// Runs a cluster until the process is asked to stop.
pub(crate) async fn serve_until_stopped(config: Config, nodes: u32, runtime: Runtime) -> anyhow::Result<()> {
    StopSignals::listen(&runtime)?;
    let cluster = tokio::select! {
        cluster = Cluster::start(&config, nodes, None, runtime.clone()) => cluster?,
        stopped = wait_for_stop(&runtime) => return stopped,
    };
    let stopped = tokio::select! {
        ready = cluster.wait_until_ready() => match ready.and_then(|()| cluster.print_greeting()) {
            Ok(()) => wait_for_stop(&runtime).await,
            Err(error) => Err(error),
        },
        stopped = wait_for_stop(&runtime) => stopped,
    };
    cluster.stop().await;
    stopped
}

/// Starts a new cluster for the demo on free ports, by default in a temporary directory.
#[cfg(feature = "offline")]
pub async fn start_for_demo(
    mut config: Config,
    nodes: u32,
    data_dir: Option<PathBuf>,
    runtime: Runtime,
) -> anyhow::Result<Cluster> {
    config.router.listen = "127.0.0.1:0".to_owned();
    (config.auth, config.tls) = (Config::default().auth, Config::default().tls);
    // The demo waits for the offline store. A longer interval, as in production, would only make fewer files.
    config.compactor.flush_interval = config.compactor.flush_interval.min(Duration::from_secs(2));
    let temporary = match data_dir {
        Some(dir) => {
            config.node.data_dir = dir;
            None
        }
        None => {
            let temporary = tempfile::Builder::new().prefix("granary-demo-").tempdir()?;
            config.node.data_dir = temporary.path().to_owned();
            Some(temporary)
        }
    };
    let cluster = Cluster::start(&config, nodes, temporary, runtime).await?;
    cluster.wait_until_ready().await?;
    Ok(cluster)
}

impl Cluster {
    async fn start(
        config: &Config,
        nodes: u32,
        temporary: Option<tempfile::TempDir>,
        runtime: Runtime,
    ) -> anyhow::Result<Self> {
        let data_dir = config.node.data_dir.clone();
        fs::create_dir_all(&data_dir).with_context(|| format!("create data directory {}", data_dir.display()))?;
        for path in [&data_dir.join(LAYOUT_FILE), &data_dir] {
            crate::private_files::protect(path).context("make the data directory private")?;
        }
        let registry = telemetry::registry(&runtime)?;
        let runtime = telemetry::traces::attach(config, runtime, &registry)?;
        let security = Security::start(config, &runtime, &registry, Some(AccessKey::generate(CLUSTER, &[])?)).await?;
        let runtime = security.credentials.attach_to(runtime);
        let api = security.bind(&config.router.listen).await?;
        let (listeners, addresses) = bind_node_ports(&security, &data_dir, api.address, nodes).await?;
        telemetry::register_disk_space(&registry, data_dir.clone())?;
        telemetry::register_machine(&registry, config.node.machine.as_deref().unwrap_or_default())?;
        let parts = ServiceSettings::new(config, &runtime);
        parts.measure_memory(&registry)?;
        let node_parts = parts.with_part_of_memory(NODES_MEMORY_PERCENT / u64::from(nodes.max(1)));

        let starts = addresses.iter().zip(listeners).enumerate().map(|(index, (address, listener))| {
            let number = index + 1;
            let directory = data_dir.join(format!("node-{number}"));
            let mut settings = node_parts.node(directory.clone(), address.clone(), addresses.clone());
            settings.shards = config.cluster.shards.unwrap_or(DEFAULT_SHARDS);
            settings.replicas = settings.replicas.min(nodes);
            // The process would never become ready. A clone can fill its empty cluster anyway.
            settings.awaits_restore = false;
            // The nodes stop after the other services, which need them to complete their requests.
            let (runtime, registry) = (runtime.with_separate_shutdown(), registry.clone());
            async move {
                crate::private_files::protect_all(&directory).context("make the data directory private")?;
                let node_registry = node_registry(&registry, number)?;
                anyhow::Ok(Arc::new(Node::start(settings, &runtime, listener, &node_registry).await?))
            }
        });
        let nodes = futures::future::try_join_all(starts).await?;
        nodes.iter().for_each(|node| security.reporter.add_views(node));

        let with_meta = nodes.iter().find(|node| node.has_meta()).or_else(|| nodes.first()).context("--nodes")?;
        let with_meta = Arc::clone(with_meta);

        #[cfg(feature = "offline")]
        let warehouse = offline::open_warehouse(&parts, &data_dir, &with_meta, &nodes).await?;
        let catalog = follow_catalog("dev", &runtime, &addresses, &security, &registry)?;
        super::inherited_policies::start(&runtime, &security.access, catalog.clone());

        // The nodes in this process refuse writes when it runs short of memory, but it should still answer reads.
        let settings = granary_router::Settings { memory: MemoryUse::default(), ..parts.router() };
        let router = granary_router::Router::new(runtime.clone(), catalog.clone(), settings, &registry);
        security.reporter.add_router(&router);
        router.start_deciding_horizons();
        let mut tasks = Vec::new();
        #[cfg(feature = "offline")]
        let services = {
            let process = offline::Process { config, parts: &parts, security: &security, registry: &registry };
            offline::Services::start(process, &router, catalog.clone(), warehouse, &mut tasks).await?
        };
        #[cfg(feature = "kafka")]
        if let Some(file) = &config.kafka.connections {
            let own_port = api.address.to_string();
            tasks.push(super::kafka::start_consumer((file, &own_port), router.clone(), catalog, &security, &registry)?);
        }
        let ready: Readiness = {
            let (router, nodes, access) = (router.clone(), nodes.clone(), security.access.clone());
            #[cfg(feature = "offline")]
            let query = Arc::clone(&services.query);
            Arc::new(move || {
                readiness(&router, &nodes)?;
                #[cfg(feature = "offline")]
                query.check_cluster().map_err(|error| error.to_string())?;
                access.ready().map_err(|error| error.to_string())
            })
        };
        let endpoint =
            format!("{}://{}", if security.credentials.tls.is_some() { "https" } else { "http" }, api.address);
        let service = granary_api::Api::new(router, parts.api(), registry, Arc::clone(&ready))
            .with_policies(security.access.clone())
            // For `granary status` against this port.
            .with_grpc(with_meta.meta_service(security.access.clone()));
        #[cfg(feature = "offline")]
        let service = services.add_to(service, &security, addresses.clone());
        tasks.push(serve(&runtime, api, service.into_service().await?));
        Ok(Self {
            endpoint,
            is_open: security.access.allows_anonymous(),
            nodes,
            runtime,
            tasks,
            ready,
            #[cfg(feature = "offline")]
            _queries: services.threads,
            addresses,
            data_dir,
            _temporary: temporary,
        })
    }

    /// The URL of the public API.
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Waits until every shard has a leader.
    async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let deadline = self.runtime.instant() + READY_TIMEOUT;
        while let Err(why) = (self.ready)() {
            anyhow::ensure!(
                self.runtime.instant() < deadline,
                "the cluster is not ready after {READY_TIMEOUT:?}: {why}; see the log above and `granary status`"
            );
            self.runtime.sleep(READY_POLL).await;
        }
        Ok(())
    }

    /// Stops the services that accept requests, and then the nodes.
    pub async fn stop(self) {
        self.runtime.begin_shutdown();
        for task in self.tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a service failed to stop");
            }
        }
        futures::future::join_all(self.nodes.iter().map(|node| node.stop())).await;
    }

    /// Prints the addresses, the data directory and example commands.
    fn print_greeting(&self) -> anyhow::Result<()> {
        let (endpoint, nodes) = (&self.endpoint, self.addresses.join(", "));
        let flag = if endpoint.ends_with(":7460") && endpoint.starts_with("http:") {
            String::new()
        } else {
            format!(" --endpoint {endpoint}")
        };
        let access =
            if self.is_open { "open: whoever reaches the ports may do everything" } else { "needs credentials" };
        let (console, history) = match cfg!(feature = "offline") {
            true => (format!("{endpoint}{CONSOLE_PATH}"), ""),
            false => (crate::features::lacks("offline"), " --no-offline"),
        };
        let text = format!(
            "Granary is running.\n\
             \x20 API (SageMaker, gRPC, /metrics, /readyz)  {endpoint}\n\
             \x20 console                                   {console}\n\
             \x20 nodes                                     {nodes}\n\
             \x20 data                                      {data}\n\
             \x20 access                                    {access}\n\
             \n\
             Try in another terminal:\n\
             \x20 granary{flag} feature-group create users --record-identifier user_id --event-time event_time \\\n\
             \x20     --feature user_id:String --feature trips:Integral --feature event_time:String{history}\n\
             \x20 granary{flag} put users user_id=42 trips=7 event_time=2026-01-01T00:00:00Z\n\
             \x20 granary{flag} get users 42\n\
             \n\
             Press Ctrl-C to stop. The data is kept.\n",
            data = self.data_dir.display(),
        );
        std::io::stdout().write_all(text.as_bytes())?;
        Ok(())
    }
}

/// Checks that every shard has a leader on one of the nodes. Other replicas may be damaged or unavailable.
fn readiness(router: &granary_router::Router, nodes: &[Arc<Node>]) -> Result<(), String> {
    router.ready().map_err(|error| error.to_string())?;
    let has_leader = |shard: ShardId| nodes.iter().any(|node| node.serves(shard));
    match router.catalog().shards().iter().find(|shard| !has_leader(shard.id)) {
        Some(shard) => Err(format!("shard {} has no leader yet", shard.id)),
        None => Ok(()),
    }
}

/// Binds the ports of the nodes: the stored ports if the directory has any, otherwise those after the port of the API. A
/// node whose port is taken gets a free port.
async fn bind_node_ports(
    security: &Security,
    data_dir: &Path,
    api: SocketAddr,
    nodes: u32,
) -> anyhow::Result<(Vec<Port>, Vec<String>)> {
    let file = data_dir.join(LAYOUT_FILE);
    let layout = if file.exists() {
        serde_json::from_slice(&fs::read(&file)?)
            .with_context(|| format!("read {}, remove the file if it is damaged", file.display()))?
    } else {
        Layout::after(api, u16::try_from(nodes).context("--nodes")?)
    };
    let (dir, count) = (data_dir.display(), layout.nodes.len());
    anyhow::ensure!(count == nodes as usize, "{dir} was created with {count} nodes: start it with --nodes {count}");
    let mut listeners = Vec::new();
    for preferred in layout.nodes {
        listeners.push(match security.bind(&preferred.to_string()).await {
            Ok(listener) => listener,
            Err(_) => security.bind(&SocketAddr::new(preferred.ip(), 0).to_string()).await?,
        });
    }
    let bound = Layout { nodes: listeners.iter().map(|port| port.address).collect() };
    if !file.exists() {
        let mut out = fs::File::create(&file)?;
        out.write_all(&serde_json::to_vec_pretty(&bound)?)?;
        out.sync_all()?;
    }
    Ok((listeners, bound.nodes.iter().map(ToString::to_string).collect()))
}

/// Creates a registry for one node. Its metrics are part of the process's registry, with the node's number as a label.
fn node_registry(process: &Registry, number: usize) -> anyhow::Result<Registry> {
    let labels = HashMap::from([("node".to_owned(), number.to_string())]);
    let own = Registry::new_custom(None, Some(labels))?;
    let name = format!("granary_dev_node_{number}");
    let marker = Desc::new(name, "the metrics of one node of this process".to_owned(), vec![], HashMap::new())?;
    process.register(Box::new(NodeMetrics { own: own.clone(), marker }))?;
    Ok(own)
}

struct NodeMetrics {
    own: Registry,
    marker: Desc,
}

impl Collector for NodeMetrics {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.marker]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.own.gather()
    }
}
