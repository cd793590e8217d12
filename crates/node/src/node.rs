//! Starts and stops a node, and connects its parts: identity, engine, peer port, meta group and supervisor.

mod readiness;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::AccessControl;
use granary_catalog::CatalogView;
use granary_consensus::{ConsensusService, Group, PeerPool, Role, SharedLog};
use granary_online_store::{CheckpointerThread, RowCache};
use granary_proto::internal::ProcessProblem;
use granary_proto::internal::usage_ledger_server::UsageLedgerServer;
use granary_proto::internal::{
    admin_server::AdminServer, backup_server::BackupServer, change_log_server::ChangeLogServer,
    meta_server::MetaServer, node_health_server::NodeHealthServer, replica_server::ReplicaServer,
    shard_server::ShardServer,
};
use granary_proto::{DESCRIPTORS, MESSAGE_LEN_MAX};
use granary_quotas::Ledger;
use granary_runtime::{FINISH_TIMEOUT, Rounds, Runtime, TaskKind};
use granary_tls::Listener;
use granary_transport::{ClusterCheck, OwnCluster, SameCluster, Services};
use granary_types::{ClusterId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tonic::service::Routes;

use crate::engine::NodeEngine;
use crate::leader_tasks::forwarder::lag::{self, ComputeTimes};
use crate::leader_tasks::segment_sealer::CONCURRENT_SEALS;
use crate::leader_tasks::{deleted_groups, forwarder};
use crate::local_catalog::LocalCatalog;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::identity::Identity;
use crate::membership::registration::Registration;
use crate::node::readiness::CatchUpCheck;
use crate::orchestrator::Orchestrator;
use crate::reclaim::Reclaimer;
use crate::replica::registry::Replicas;
use crate::served_sample::ServedRecords;
use crate::services::authorization::Authorized;
use crate::services::backup::BackupService;
use crate::services::change_log::ChangeLogService;
use crate::services::erasure::ErasureService;
use crate::services::meta::{ClusterContext, MetaService, MinimumVersion};
use crate::services::replica::ReplicaService;
use crate::services::shard::ShardService;
use crate::services::views::ViewService;
use crate::supervisor::Supervisor;
use crate::{Metrics, Settings, raft_log, scrubber};
use granary_proto::internal::erasure_server::ErasureServer;
use granary_proto::internal::served_sample_server::ServedSampleServer;

/// How long after its start a node that cannot reach a majority of the meta group withholds its catalog. After that it
/// serves the catalog that it has, which is at most slightly out of date.
const CATALOG_WAIT_MAX: Duration = Duration::from_secs(30);

/// The time between two leadership transfers of a node that stops. If all began at once, each group would be without a
/// leader for as long as all elections take together.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(40);
/// The last transfer begins after this time at the latest.
const TRANSFER_SPREAD_MAX: Duration = Duration::from_secs(2);

const PROCESSORS_PER_CHECKPOINTER: usize = 4;

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory cannot be used.
    #[error("open data directory {path}")]
    Identity {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: crate::membership::identity::Error,
    },
    /// The Raft log cannot be opened.
    #[error("open raft log")]
    RaftLog(#[from] raft_log::Error),
    /// A thread cannot be started, or has panicked.
    #[error("run a thread")]
    Thread(#[source] std::io::Error),
    /// The metrics cannot be registered.
    #[error("register metrics")]
    Metrics(#[from] prometheus::Error),
    /// The process was stopped before the node belonged to a cluster.
    #[error("stopped before the node belonged to a cluster")]
    Stopped,
}

/// How a node serves its peers.
pub enum Port {
    /// On a listener, to the callers that access control admits.
    Tcp(Listener, AccessControl),
    /// Passes the services to this function, for a simulated network.
    Custom(Box<dyn FnOnce(Routes) + Send>),
}

impl From<TcpListener> for Port {
    /// A port without TLS that is open to everybody, for tests.
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(Listener::new(listener, None), AccessControl::open(&Runtime::system()))
    }
}

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(listener, _) => f.debug_tuple("Tcp").field(listener).finish(),
            Self::Custom(_) => f.write_str("Custom"),
        }
    }
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) replicas: Arc<Replicas>,
    meta_service: MetaService,
    cluster: ClusterId,
    pub(crate) node: NodeId,
    view_times: Arc<Mutex<ComputeTimes>>,
    /// The tasks of the supervisor and the peer port, until [`Self::stop`] waits for them.
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// What the node opens before it contacts other nodes.
struct Opened {
    identity: Arc<Mutex<Identity>>,
    logs: SharedLog,
    checkpointers: Vec<CheckpointerThread>,
}

impl Node {
    /// Opens the data directory, serves the peer services on `port`, and joins or initializes the cluster. Returns once
    /// the node belongs to a cluster; the replicas that the catalog assigns to it start in the background.
    ///
    /// # Errors
    /// See [`Error`]; the port is closed again.
    pub fn start<'a>(
        settings: Settings,
        runtime: &'a Runtime,
        port: impl Into<Port>,
        registry: &'a prometheus::Registry,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Self::start_boxed(settings, runtime, port.into(), registry)
    }

    /// Boxed and without type parameters, so that the node is compiled in this crate and not in each crate that starts
    /// one.
    fn start_boxed<'a>(
        mut settings: Settings,
        runtime: &'a Runtime,
        port: Port,
        registry: &'a prometheus::Registry,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let runtime = runtime.child();
            let metrics = Arc::new(Metrics::register(registry)?);
            let opened = open(&mut settings, &runtime).await?;
            let identity = Arc::clone(&opened.identity);
            let own_cluster = OwnCluster::new(move || identity.lock().membership().map(|(cluster, _)| cluster));
            let peers = Arc::new(PeerPool::new(&runtime, own_cluster.clone()));
            let replicas = Arc::new(Replicas::default());
            let consensus = ConsensusService::new();
            let catalog = Arc::new(LocalCatalog::new(&runtime, &peers, settings.seeds.clone()));
            let shards = ShardService {
                runtime: runtime.clone(),
                replicas: Arc::clone(&replicas),
                peers: Arc::clone(&peers),
                catalog: catalog.watch(),
                metrics: Arc::clone(&metrics),
                served: Arc::new(ServedRecords::new(settings.served_sample_percent)),
            };
            let meta = MetaService {
                identity: Arc::clone(&opened.identity),
                settings: Arc::new(settings.clone()),
                runtime: runtime.clone(),
                catalog,
                context: Arc::default(),
                cluster_check: ClusterCheck::new(&runtime, own_cluster),
                warehouses: Arc::default(),
                processes: Arc::default(),
                replicas,
                peers: Arc::clone(&peers),
            };
            let reclaimer = Arc::new(reclaimer(&meta, &shards, opened.logs.clone()));
            let erasure = ErasureService::new(&meta, Arc::clone(&reclaimer));
            let backup = BackupService { meta: meta.clone(), logs: opened.logs.clone() };
            let routes = routes(meta.clone(), shards.clone(), consensus.clone(), erasure, backup).await;
            let server = serve(&runtime, port, routes);

            let bootstrap =
                Bootstrap { settings, runtime: runtime.clone(), identity: Arc::clone(&opened.identity), peers };
            let (cluster, node) = bootstrap.run().await.ok_or(Error::Stopped)?;
            meta.catalog.set_own_node(node);
            let start = Start { cluster, node, meta, metrics };
            start.assign_identities(bootstrap);
            let supervisor = start.supervisor(opened, consensus, Arc::clone(&reclaimer));
            let meta_replica = Box::pin(supervisor.start_recorded_meta()).await;
            start.join(&supervisor);
            runtime.spawn(TaskKind::Request, "catch-up-check", CatchUpCheck { runtime: runtime.clone(), shards }.run());
            let supervisor = runtime.spawn(TaskKind::Service, "supervisor", supervisor.run(meta_replica));
            let (catalog, replicas) = (start.meta.catalog.watch(), Arc::clone(&start.meta.replicas));
            scrubber::start(&runtime, Arc::clone(&replicas), start.meta.settings.scrub_interval);
            let background = runtime.background();
            deleted_groups::start(&background, Arc::clone(&replicas), catalog.clone());
            let view_times = forwarder::start(
                &runtime,
                Arc::clone(&replicas),
                catalog.clone(),
                &start.meta.settings,
                &start.metrics,
            );
            background.spawn_until_shutdown("reclaimer", reclaimer.run(catalog.clone(), Arc::clone(&start.metrics)));
            let tasks = Mutex::new(vec![supervisor, server]);
            Ok(Self { runtime, catalog, replicas, meta_service: start.meta, cluster, node, view_times, tasks })
        })
    }

    /// The node's id in its cluster.
    pub fn id(&self) -> NodeId {
        self.node
    }

    /// The node's cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The other cluster that most seeds belong to, while this node's meta group has no leader. The node is not ready
    /// then.
    pub fn replaced_by(&self) -> Option<ClusterId> {
        self.meta_service.catalog.replaced_by()
    }

    /// The newest catalog that this node knows.
    pub fn catalog(&self) -> watch::Receiver<Arc<CatalogView>> {
        self.catalog.clone()
    }

    /// Names the views that lag on this node, and the cause in the time since the last call.
    pub fn diagnose_views(&self) -> Option<ProcessProblem> {
        let slowest = self.view_times.lock().take_slowest(self.runtime.instant());
        let catalog = Arc::clone(&self.catalog.borrow());
        lag::diagnose(&catalog, &self.replicas, slowest)
    }

    /// The replicas on this node.
    pub fn replicas(&self) -> &Arc<Replicas> {
        &self.replicas
    }

    /// The service of the meta group, for a process that also serves it on its public port.
    pub fn meta_service(&self, access: AccessControl) -> Authorized<SameCluster<MetaServer<MetaService>>> {
        Authorized {
            access,
            service: self.meta_service.cluster_check.guard(MetaServer::new(self.meta_service.clone())),
        }
    }

    /// Whether this node has a replica of the meta group.
    pub fn has_meta(&self) -> bool {
        self.replicas.meta().is_some()
    }

    /// Whether this node leads the shard and has opened its slots, so that it can serve requests.
    pub fn serves(&self, shard: ShardId) -> bool {
        self.replicas.get(shard).is_some_and(|replica| replica.leads() && replica.store().has_slots())
    }

    /// Transfers leadership of its groups to other nodes, as far as that succeeds within an election timeout. Called
    /// before [`Self::stop`], it shortens the pause for writers. It has no effect when the whole cluster stops.
    pub async fn transfer_leadership(&self) {
        let (replicas, meta) = (self.replicas.all(), self.replicas.meta());
        let groups = replicas.iter().map(|replica| replica.group()).chain(&meta);
        let led: Vec<&Group> = groups.filter(|group| group.status().role == Role::Leader).collect();
        let interval = TRANSFER_INTERVAL.min(TRANSFER_SPREAD_MAX / led.len().max(1) as u32);
        let mut transfers = Vec::new();
        for (group, turn) in led.into_iter().zip(0..) {
            transfers.push(async move {
                self.runtime.sleep(interval * turn).await;
                group.transfer_leadership().await
            });
        }
        futures::future::join_all(transfers).await;
    }

    /// Stops the replicas, then the engine, then the port.
    pub async fn stop(&self) {
        self.runtime.begin_shutdown();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a task panicked while the node stopped");
            }
        }
    }
}

/// Opens the data directory, and puts its cipher into the settings.
///
/// A thread that starts here gets the priority of the one that starts it: those of the Raft
/// log keep the normal one, because they compute little and every write waits for them.
async fn open(settings: &mut Settings, runtime: &Runtime) -> Result<Opened, Error> {
    let unusable = |source| Error::Identity { path: settings.data_dir.clone(), source };
    let mut identity = Identity::open(&settings.data_dir, runtime.random_id()).map_err(unusable)?;
    settings.consensus.cipher =
        identity.unlock(&settings.wrapping_keys, settings.allows_unencrypted).await.map_err(unusable)?;
    let own = settings.clone();
    let logs = runtime.blocking(move || raft_log::open(&own)).await.map_err(Error::Thread)??;
    let processors =
        if runtime.is_simulated() { 0 } else { std::thread::available_parallelism().map_or(1, usize::from) };
    let background = runtime.background();
    let opened = background.blocking(move || {
        let checkpointers = (0..processors.div_ceil(PROCESSORS_PER_CHECKPOINTER)).map(|_| CheckpointerThread::start());
        let checkpointers = checkpointers.collect::<Result<_, _>>().map_err(Error::Thread)?;
        Ok(Opened { identity: Arc::new(Mutex::new(identity)), logs, checkpointers })
    });
    opened.await.map_err(Error::Thread)?
}

fn reclaimer(meta: &MetaService, shards: &ShardService, logs: SharedLog) -> Reclaimer {
    let MetaService { identity, settings, runtime, replicas, .. } = meta.clone();
    let (data_dir, served) = (settings.data_dir.clone(), Arc::clone(&shards.served));
    let engine = Arc::new(NodeEngine {
        settings,
        runtime: runtime.background(),
        identity,
        replicas: Arc::clone(&replicas),
        metrics: Arc::clone(&shards.metrics),
        open: Arc::default(),
    });
    Reclaimer { runtime, replicas, engine, logs, data_dir, served, rewriting: Arc::default() }
}

async fn routes(
    meta: MetaService,
    shard: ShardService,
    consensus: ConsensusService,
    erasure: ErasureService,
    backup: BackupService,
) -> Routes {
    let shutdown = meta.runtime.shutdown_token();
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<MetaServer<MetaService>>().await;
    health.set_serving::<ShardServer<ShardService>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .build_v1()
        .expect("the descriptors were compiled with this crate");
    let change_log = ChangeLogService::new(shard.runtime.clone(), Arc::clone(&shard.replicas));
    let replica = ReplicaService { replicas: Arc::clone(&shard.replicas) };
    let served = ServedSampleServer::from_arc(Arc::clone(&shard.served)).max_encoding_message_size(MESSAGE_LEN_MAX);
    let ledger = UsageLedgerServer::new(Ledger::new(meta.runtime.clone())).max_decoding_message_size(MESSAGE_LEN_MAX);
    let (check, peers) = (meta.cluster_check.clone(), Arc::clone(&meta.peers));
    let relay = granary_transport::Relay::new(move |node| peers.channel(&peers.address_of(NodeId(node))?).ok());
    let services = ViewService::new(Arc::clone(&shard.replicas)).add_to(Services::default(), &check);
    shard
        .add_to(consensus.add_to(services), &check)
        .with(check.guard(AdminServer::new(meta.clone())))
        .with(check.guard(relay))
        .with(check.guard(served))
        .with(check.guard(ledger))
        .with(check.guard(NodeHealthServer::new(meta.clone()).max_decoding_message_size(MESSAGE_LEN_MAX)))
        .with(check.guard(MetaServer::new(meta).max_decoding_message_size(MESSAGE_LEN_MAX)))
        .with(check.guard(ChangeLogServer::new(change_log).max_encoding_message_size(MESSAGE_LEN_MAX)))
        .with(check.guard(ReplicaServer::new(replica)))
        .with(check.guard(ErasureServer::new(erasure)))
        .with(check.guard(BackupServer::new(backup).max_decoding_message_size(MESSAGE_LEN_MAX)))
        .with(health_service)
        .with(reflection)
        .into_routes(shutdown)
}

fn serve(runtime: &Runtime, port: Port, routes: Routes) -> JoinHandle<()> {
    let shutdown = runtime.clone();
    let (listener, access) = match port {
        Port::Tcp(listener, access) => (listener, access),
        Port::Custom(serve) => {
            serve(routes);
            return runtime.spawn(TaskKind::Request, "peer-port", async move { shutdown.shutdown_begun().await });
        }
    };
    let address: Option<SocketAddr> = listener.local_addr().ok();
    runtime.spawn(TaskKind::Service, "peer-port", async move {
        let accept =
            |mut listener: Listener| async move { Some((Ok::<_, Infallible>(listener.accept().await), listener)) };
        let incoming = futures::stream::unfold(listener, accept);
        let served = tonic::transport::Server::builder()
            .max_frame_size(granary_transport::FRAME_BYTES_MAX)
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .serve_with_incoming_shutdown(Authorized { access, service: routes.prepare() }, incoming, async {
                shutdown.shutdown_begun().await;
            });
        let overdue = async {
            shutdown.shutdown_begun().await;
            shutdown.sleep(FINISH_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            served = served => if let Err(error) = served {
                tracing::error!(?address, %error, "the server of the peer port failed");
            },
            () = overdue => tracing::warn!(?address, "closing connections that peers still keep open"),
        }
    })
}

/// Starts the node's parts once it belongs to a cluster.
struct Start {
    cluster: ClusterId,
    node: NodeId,
    meta: MetaService,
    metrics: Arc<Metrics>,
}

impl Start {
    /// Assigns the other seeds their identities, until the catalog shows that the cluster was created.
    fn assign_identities(&self, bootstrap: Bootstrap) {
        let mut catalog = self.meta.catalog.watch();
        self.meta.runtime.spawn_until_shutdown("assign-identities", async move {
            tokio::select! {
                () = bootstrap.assign_others() => {}
                _ = catalog.wait_for(|view| view.membership().cluster_version > 0) => {}
            }
        });
    }

    fn supervisor(&self, opened: Opened, consensus: ConsensusService, reclaimer: Arc<Reclaimer>) -> Supervisor {
        let Opened { logs, checkpointers, .. } = opened;
        let MetaService { identity, settings, runtime, catalog, replicas, peers, .. } = self.meta.clone();
        Supervisor {
            orchestrator: Arc::new(Orchestrator::new(self.node, &settings, &runtime, &catalog, &peers, &self.metrics)),
            seal_permits: Arc::new(Semaphore::new(CONCURRENT_SEALS)),
            sweep_turn: Arc::new(Semaphore::new(1)),
            queued_bytes: Arc::new(Semaphore::new(settings.queued_bytes_max)),
            rounds: Arc::new(Rounds::new(Semaphore::MAX_PERMITS)),
            row_cache: RowCache::new(settings.shard.row_cache_bytes, runtime.random_id() as u64),
            settings: Settings::clone(&settings),
            cluster: self.cluster,
            node: self.node,
            engine: Arc::clone(&reclaimer.engine),
            reclaimer,
            metrics: Arc::clone(&self.metrics),
            runtime,
            identity,
            peers,
            logs,
            checkpointers,
            consensus,
            replicas,
            catalog,
        }
    }

    /// Begins to answer as a node of the cluster, registers, and follows the catalog.
    fn join(&self, supervisor: &Supervisor) {
        let MetaService { identity, settings, runtime, catalog, context, peers, .. } = self.meta.clone();
        let (cluster, node, registered_at) = (self.cluster, self.node, watch::Sender::new(0));
        let wait_until = runtime.instant() + CATALOG_WAIT_MAX;
        let minimum_version = MinimumVersion { registered_at: registered_at.subscribe(), wait_until };
        let (orchestrator, metrics) = (Arc::clone(&supervisor.orchestrator), Arc::clone(&self.metrics));
        context.set(ClusterContext { node, cluster, orchestrator, metrics, minimum_version }).expect("set once, here");
        supervisor.consensus.start_heartbeats(cluster, Arc::clone(&peers), &settings.consensus, &runtime);
        let wrapping_key = identity.lock().wrapping_key();
        let registration = Registration {
            wrapping_key,
            settings: Settings::clone(&settings),
            runtime: runtime.clone(),
            catalog: Arc::clone(&catalog),
            uuid: identity.lock().uuid(),
            peers,
            node,
            registered_at,
        };
        runtime.spawn_until_shutdown("registration", registration.run());
        runtime.spawn_until_shutdown("fetch-catalog", async move { catalog.fetch_without_heartbeats(cluster).await });
    }
}
