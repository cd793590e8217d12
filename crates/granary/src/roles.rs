//! Starts the roles: creates the services of each one from the configuration, and serves them until the process stops.
//!
//! | role | serves | needs |
//! |---|---|---|
//! | `node` | the internal port: Raft, shards, change log, meta group | a disk, the seeds |
//! | `router` | the public API on one port | the seeds |
//! | `compactor` | metrics | the seeds, the object store |
//! | `query` | SQL, joins, Athena, Glue, S3 and the console on one port | the seeds, the object store |
//! | `consumer` | metrics | the seeds, Kafka |
//! | `dev` | all of these in one process | a disk |
//! | `controller` | metrics | the seeds, Kubernetes |

mod advertise;
mod console;
mod controller;
mod corked;
pub(crate) mod dev;
mod flood_threads;
mod http;
mod kafka;
mod key_uses;
mod kms;
mod offline;
pub(crate) mod owner_monitor;
mod ports;
mod reporter;
mod security;
pub(crate) mod service_settings;
pub(crate) mod shutdown;
mod store_health;

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use granary_auth::AccessControl;
use granary_aws_compat::AwsServices;
use granary_catalog::CatalogView;
use granary_compactor::Compactor;
use granary_controller::Controller;
use granary_jobs::JobService;
use granary_node::Node;
use granary_offline_store::Warehouse;
use granary_proto::v1::{feature_store_server, query_server};
use granary_query::GuardedQueryService;
use granary_router::GuardedRouter;
use granary_runtime::Runtime;
use prometheus::Registry;
use tokio::sync::watch;
use tonic::service::Routes;

use crate::config::Config;
use crate::metrics::register_cluster_mismatch;
use crate::telemetry;
use offline::OfflineStore;
use ports::{Probes, serve, wait_for_stop};
use security::Security;
use service_settings::ServiceSettings;
use shutdown::{ClosesConnections, StopSignals};
use store_health::StoreHealth;

/// The role in the reports about sources, which a consumer sends beside the reports of its process, and more often.
pub(crate) const SOURCE_REPORTS: &str = "sources";

/// What every role begins with.
struct Process {
    /// Its connections present the credentials of the process.
    runtime: Runtime,
    signals: StopSignals,
    registry: Registry,
    security: Security,
}

impl Process {
    async fn start(config: &Config, runtime: Runtime) -> anyhow::Result<Self> {
        let (signals, registry) = (StopSignals::listen(&runtime)?, telemetry::registry(&runtime)?);
        let runtime = telemetry::traces::attach(config, runtime, &registry)?;
        let security = Security::start(config, &runtime, &registry, None).await?;
        Ok(Self { runtime: security.credentials.attach_to(runtime), signals, registry, security })
    }
}

/// Watches the catalog, from which the process takes its cluster and its policies, and reports to its nodes.
fn follow_catalog(
    role: &str,
    runtime: &Runtime,
    seeds: &[String],
    security: &Security,
    registry: &Registry,
) -> anyhow::Result<watch::Receiver<Arc<CatalogView>>> {
    let catalog = granary_catalog::watch::follow(runtime, seeds.to_vec());
    security.access.follow(catalog.clone());
    key_uses::start(runtime, &security.access, &security.reporter, catalog.clone());
    security.access.meters().start(runtime, catalog.clone(), registry)?;
    security.reporter.start(role, runtime, catalog.clone());
    let watched = catalog.clone();
    register_cluster_mismatch(registry, move || watched.borrow().replaced_by.is_some())?;
    Ok(catalog)
}

/// Runs a node until the process is asked to stop.
pub(crate) async fn node(config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    security.check_peer_identity()?;
    telemetry::register_disk_space(&registry, config.node.data_dir.clone())?;
    security.reporter.add_disk(config.node.data_dir.clone());
    let (listener, probes) = (security.bind(&config.node.listen).await?, security.bind(&config.metrics.listen).await?);
    // A node that waits for its cluster is alive, so the probes are served before it has started.
    let started: Arc<OnceLock<Arc<Node>>> = Arc::default();
    let (ready_node, measured_node) = (Arc::clone(&started), Arc::clone(&started));
    register_cluster_mismatch(&registry, move || measured_node.get().is_some_and(|node| node.replaced_by().is_some()))?;
    let readiness = signals.readiness(move || match ready_node.get() {
        None => Err("the node is starting, or waits for its cluster".to_owned()),
        Some(node) => node.readiness(),
    });
    let can_stop = ports::can_stop(Arc::clone(&started), config.cluster.seeds.clone(), security.credentials.clone());
    let service = Probes::new(registry.clone(), readiness).into_service().merge(can_stop);
    let server = serve(&runtime, probes, service);
    let advertise = match &config.node.advertise {
        Some(advertise) => advertise.clone(),
        None => tokio::select! {
            // Names that do not resolve take seconds.
            found = advertise::find_address(listener.address, &config.cluster.seeds) => found?,
            stopped = wait_for_stop(&runtime) => return stopped,
        },
    };
    let parts = ServiceSettings::new(&config, &runtime);
    parts.measure_memory(&registry)?;
    let mut settings = parts.node(config.node.data_dir.clone(), advertise.clone(), config.cluster.seeds.clone());
    settings.machine = config.node.machine.clone().unwrap_or_default();
    telemetry::register_machine(&registry, &settings.machine)?;
    tracing::info!(advertise, data_dir = %config.node.data_dir.display(), "starting the node");
    // The start waits until enough seeds respond, but a request to stop must end it at once.
    let node = tokio::select! {
        node = Node::start(settings, &runtime, listener, &registry) => Arc::new(node?),
        stopped = wait_for_stop(&runtime) => return stopped,
    };
    security.access.follow(node.catalog());
    key_uses::start(&runtime, &security.access, &security.reporter, node.catalog());
    security.reporter.add_views(&node);
    security.reporter.start("node", &runtime, node.catalog());
    let node = started.get_or_init(|| node);
    let stopped = wait_for_stop(&runtime).await;
    node.transfer_leadership().await;
    node.stop().await;
    runtime.begin_shutdown();
    server.await.context("serve probes")?;
    stopped
}

/// Runs a router until the process is asked to stop.
pub(crate) async fn router(config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    let mut listener = security.bind(&config.router.listen).await?;
    listener.reporter = security.reporter.clone();
    let machine = config.node.machine.clone().unwrap_or_default();
    security.reporter.add(move |report| report.machine.clone_from(&machine));
    let parts = ServiceSettings::new(&config, &runtime);
    parts.measure_memory(&registry)?;
    let catalog = follow_catalog("router", &runtime, &config.cluster.seeds, &security, &registry)?;
    let settings = parts.router();
    security.reporter.add_memory(settings.memory.clone());
    let router = granary_router::Router::new(runtime.clone(), catalog, settings, &registry);
    security.reporter.add_router(&router);
    let (ready, access, reporter) = (router.clone(), security.access.clone(), security.reporter.clone());
    let readiness = signals.readiness(move || {
        ready.ready().and(access.ready()).map_err(|error| error.to_string())?;
        if reporter.is_cut_off() { Err("the router reaches no node".to_owned()) } else { Ok(()) }
    });
    let api = granary_api::Api::new(router, parts.api(), registry, readiness).with_policies(security.access);
    let health = api.health();
    let service = ClosesConnections::new(api.into_service().await?, &signals);
    tracing::info!(listen = %listener.address, "the router is serving");
    let server = serve(&runtime, listener, service);
    let stopped = wait_for_stop(&runtime).await;
    if stopped.is_ok() {
        let drained =
            signals.drain(&runtime, &health, feature_store_server::SERVICE_NAME, config.shutdown.initial_wait);
        tokio::join!(drained, security.reporter.announce_stop());
    }
    runtime.begin_shutdown();
    server.await.context("serve the public API")?;
    stopped
}

/// Opens the offline store without a check of its owner.
pub(crate) async fn warehouse(config: &Config, runtime: &Runtime) -> anyhow::Result<Arc<Warehouse>> {
    ServiceSettings::new(config, runtime).warehouse(&config.node.data_dir).await
}

/// Runs a compactor until the process is asked to stop.
pub(crate) async fn compactor(config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    let probes = security.bind(&config.metrics.listen).await?;
    let parts = ServiceSettings::new(&config, &runtime);
    parts.measure_memory(&registry)?;
    let catalog = follow_catalog("compactor", &runtime, &config.cluster.seeds, &security, &registry)?;
    let health = StoreHealth::register(&security.reporter, &registry)?;
    let store = OfflineStore::new(health.clone());
    let readiness = signals.readiness(offline_readiness(&store, &catalog, &security.access));
    let server = serve(&runtime, probes, Probes::new(registry.clone(), readiness).into_service());
    let warehouse = tokio::select! {
        warehouse = store.open(&parts, &config.node.data_dir, &runtime, &catalog, &registry) => warehouse?,
        stopped = wait_for_stop(&runtime) => return stopped,
    };
    let compactor = Compactor::new(runtime.clone(), catalog, Arc::clone(&warehouse), parts.compactor(), &registry)?;
    health.watch_writes(&runtime, &compactor, warehouse);
    tracing::info!("the compactor is running");
    let stop = runtime.clone();
    let (stopped, ()) = tokio::join!(
        async move {
            let stopped = wait_for_stop(&stop).await;
            stop.begin_shutdown();
            stopped
        },
        compactor.run(),
    );
    server.await.context("serve probes")?;
    stopped
}

/// Runs a query service until the process is asked to stop.
pub(crate) async fn query(config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    security.resolve(&config.query.listen).await?;
    let probes = security.bind(&config.metrics.listen).await?;
    let parts = ServiceSettings::new(&config, &runtime);
    parts.measure_memory(&registry)?;
    let catalog = follow_catalog("query", &runtime, &config.cluster.seeds, &security, &registry)?;
    let running_tasks = Arc::clone(security.access.meters()).follow_running_tasks();
    runtime.background().spawn_until_shutdown("running-tasks", running_tasks);
    let store = OfflineStore::new(StoreHealth::register(&security.reporter, &registry)?);
    let readiness = signals.readiness(offline_readiness(&store, &catalog, &security.access));
    let probes = serve(&runtime, probes, Probes::new(registry.clone(), readiness).into_service());
    let warehouse = tokio::select! {
        warehouse = store.open(&parts, &config.node.data_dir, &runtime, &catalog, &registry) => warehouse?,
        stopped = wait_for_stop(&runtime) => return stopped,
    };
    // Bound only now: until then clients are refused, and do not wait for a response.
    let listener = security.bind(&config.query.listen).await?;
    let tokio_runtime = service_settings::query_runtime()?;
    let settings = parts.query(Some(tokio_runtime.handle().clone()));
    security.reporter.add_memory(settings.memory.clone());
    security.reporter.add_query_threads(runtime.on_runtime(tokio_runtime.handle().clone()));
    security.reporter.add_missing_key(parts.wrapping_keys(), catalog.clone());
    let (service, handle) =
        GuardedQueryService::new(runtime.clone(), catalog.clone(), Arc::clone(&warehouse), settings, &registry)?;
    let aws_compat = parts.aws_compat(&warehouse, false);
    let aws_compat = AwsServices::new(runtime.clone(), service.clone(), Arc::clone(&warehouse), aws_compat)?;
    let router = granary_router::Router::new(runtime.clone(), catalog.clone(), parts.router(), &registry);
    security.reporter.add_router(&router);
    let router = GuardedRouter::new(router);
    let (query, documents) = (handle.clone(), aws_compat.document_eraser());
    let jobs = granary_jobs::Context {
        wrapping_keys: parts.wrapping_keys(),
        access: security.access.clone(),
        runtime: runtime.clone(),
        catalog,
        warehouse,
        router: router.clone(),
        query,
        documents,
    };
    let jobs = JobService::start(jobs, parts.jobs(), &registry)?;
    security.reporter.add_scheduled_views(jobs.clone());
    let service = Arc::new(service);
    let routes = http::routes(&service).merge(console::routes(
        &service,
        router,
        jobs.clone(),
        &security,
        config.cluster.seeds.clone(),
    ));
    let flight = Routes::new(GuardedQueryService::flight_server(Arc::clone(&service))).add_service(jobs.server());
    let others = handle.add_worker(flight, security.access.clone())?;
    let (health, grpc) = ports::grpc_service(GuardedQueryService::server(service), others).await?;
    let port = ports::with_aws(grpc.merge(routes), aws_compat, runtime.clone());
    tracing::info!(listen = %listener.address, "the query service is serving");
    let server = serve(&runtime, listener, ClosesConnections::new(port, &signals));
    let stopped = wait_for_stop(&runtime).await;
    if stopped.is_ok() {
        signals.drain(&runtime, &health, query_server::SERVICE_NAME, config.shutdown.initial_wait).await;
    }
    runtime.begin_shutdown();
    server.await.context("serve queries")?;
    probes.await.context("serve probes")?;
    tokio_runtime.shutdown_background();
    stopped
}

/// Runs a consumer until the process is asked to stop.
pub(crate) async fn consumer(config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let missing = || granary_types::Error::invalid("a consumer needs --connections, or the setting kafka.connections");
    let connections = config.kafka.connections.clone().ok_or_else(missing)?;
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    let probes = security.bind(&config.metrics.listen).await?;
    let parts = ServiceSettings::new(&config, &runtime);
    parts.measure_memory(&registry)?;
    let catalog = follow_catalog("consumer", &runtime, &config.cluster.seeds, &security, &registry)?;
    let router = granary_router::Router::new(runtime.clone(), catalog.clone(), parts.router(), &registry);
    let consumer = kafka::start_consumer(
        (&connections, &config.kafka.query_service),
        router.clone(),
        catalog,
        &security,
        &registry,
    )?;
    let readiness = signals.readiness(move || router.ready().map_err(|error| error.to_string()));
    let server = serve(&runtime, probes, Probes::new(registry, readiness).into_service());
    tracing::info!("the consumer is running");
    let stopped = wait_for_stop(&runtime).await;
    runtime.begin_shutdown();
    consumer.await.context("stop the consumer")?;
    server.await.context("serve probes")?;
    stopped
}

/// Runs the Kubernetes controller until the process is asked to stop.
pub(crate) async fn controller(config: Config, stateful_set: String, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    let seeds = config.cluster.seeds.clone();
    let nodes = Box::new(controller::NodeClient::new(seeds.clone(), security.credentials.clone()));
    let controller = Arc::new(Controller::new(runtime.clone(), stateful_set, nodes, &registry)?);
    let (probes, ready) = (security.bind(&config.metrics.listen).await?, Arc::clone(&controller));
    let catalog = follow_catalog("controller", &runtime, &seeds, &security, &registry)?;
    let readiness = signals
        .readiness(move || catalog.borrow().check_cluster().map_err(|error| error.message).and(ready.readiness()));
    let server = serve(&runtime, probes, Probes::new(registry, readiness).into_service());
    tracing::info!("the controller is running");
    let stopped = tokio::select! {
        () = controller.run() => Ok(()),
        stopped = wait_for_stop(&runtime) => stopped,
    };
    runtime.begin_shutdown();
    server.await.context("serve probes")?;
    stopped
}

/// Whether a process that works on the offline store has opened it, and belongs to the cluster that owns it.
fn offline_readiness(
    store: &OfflineStore,
    catalog: &watch::Receiver<Arc<CatalogView>>,
    access: &AccessControl,
) -> impl Fn() -> Result<(), String> + Send + Sync + 'static {
    let (store, catalog, access) = (store.clone(), catalog.clone(), access.clone());
    move || {
        catalog.borrow().check_cluster().map_err(|error| error.message)?;
        store.ready()?;
        access.ready().map_err(|error| error.to_string())
    }
}
