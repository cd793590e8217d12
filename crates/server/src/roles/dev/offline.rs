//! The compactor and the query service of `granary dev`.

use std::path::Path;
use std::sync::Arc;

use granary_api::Api;
use granary_api::aws::AwsHandler;
use granary_aws_compat::AwsServices;
use granary_catalog::CatalogView;
use granary_compactor::Compactor;
use granary_jobs::JobService;
use granary_node::Node;
use granary_offline_store::{Claim, Warehouse};
use granary_query::GuardedQueryService;
use granary_router::{GuardedRouter, Router};
use granary_runtime::TaskKind;
use prometheus::Registry;
use tokio::runtime::{Handle, Runtime as TokioRuntime};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::config::Config;
use crate::roles::offline::owner_monitor::OwnerMonitor;
use crate::roles::offline::store_health::StoreHealth;
use crate::roles::offline::{console, http};
use crate::roles::security::Security;
use crate::roles::service_settings::{ServiceSettings, query_runtime};

/// Their parts of the memory of the process, in percent.
const COMPACTOR_MEMORY_PERCENT: u64 = 10;
const QUERY_MEMORY_PERCENT: u64 = 25;

/// Opens the offline store for the cluster of the nodes. Stops them if it belongs to another cluster.
pub(super) async fn open_warehouse(
    parts: &ServiceSettings<'_>,
    data_dir: &Path,
    with_meta: &Node,
    nodes: &[Arc<Node>],
) -> anyhow::Result<Arc<Warehouse>> {
    let warehouse = parts.warehouse(data_dir).await?.for_cluster(with_meta.cluster(), Claim::IfUnused).await?;
    let warehouse = Arc::new(warehouse);
    if warehouse.is_local() && parts.wrapping_keys().is_configured() {
        tracing::warn!(location = warehouse.location(), "the offline tables in this directory are not encrypted");
    }
    if let Err(error) = warehouse.owner() {
        // Nobody could use the cluster, whose processes cannot be given another warehouse one by one.
        futures::future::join_all(nodes.iter().map(|node| node.stop())).await;
        return Err(error.into());
    }
    Ok(warehouse)
}

/// What the services share with the nodes and the router.
pub(super) struct Process<'a> {
    pub(super) config: &'a Config,
    pub(super) parts: &'a ServiceSettings<'a>,
    pub(super) security: &'a Security,
    pub(super) registry: &'a Registry,
}

/// The services that share the port of the router.
pub(super) struct Services {
    pub(super) query: Arc<GuardedQueryService>,
    pub(super) threads: QueryThreads,
    router: GuardedRouter,
    jobs: JobService,
    aws_compat: Arc<dyn AwsHandler>,
}

impl Services {
    /// Starts them and the compactor, whose task is added to `tasks`.
    pub(super) async fn start(
        Process { config, parts, security, registry }: Process<'_>,
        router: &Router,
        catalog: watch::Receiver<Arc<CatalogView>>,
        warehouse: Arc<Warehouse>,
        tasks: &mut Vec<JoinHandle<()>>,
    ) -> anyhow::Result<Self> {
        let runtime = router.runtime().clone();
        let health = StoreHealth::register(&security.reporter, registry)?;
        let monitor = OwnerMonitor::new(&runtime, &catalog, &warehouse, health.clone(), registry)?;
        monitor.in_data_directory(config.object_store.url.is_none()).start().await;
        let background = runtime.background();
        let settings = parts.with_part_of_memory(COMPACTOR_MEMORY_PERCENT).compactor();
        crate::roles::offline::compactor::report_flush_interval(&security.reporter, config);
        let compactor =
            Compactor::new(background.clone(), catalog.clone(), Arc::clone(&warehouse), settings, registry)?;
        health.watch_writes(&background, &compactor, Arc::clone(&warehouse));
        tasks.push(background.spawn(TaskKind::Service, "compactor", compactor.run()));
        let queries = QueryThreads(Some(query_runtime()?));
        queries.handle().into_iter().for_each(|it| security.reporter.add_query_threads(runtime.on_runtime(it)));
        let settings = parts.with_part_of_memory(QUERY_MEMORY_PERCENT).query(queries.handle());
        let (query, handle) =
            GuardedQueryService::new(runtime.clone(), catalog.clone(), Arc::clone(&warehouse), settings, registry)?;
        let aws_compat = parts.aws_compat(&warehouse, true);
        let aws_compat = AwsServices::new(runtime.clone(), query.clone(), Arc::clone(&warehouse), aws_compat)?;
        let (documents, aws_compat): (_, Arc<dyn AwsHandler>) = (aws_compat.document_eraser(), aws_compat);
        let query = Arc::new(query);
        let guarded = GuardedRouter::new(router.clone());
        let jobs = granary_jobs::Context {
            wrapping_keys: parts.wrapping_keys(),
            access: security.access.clone(),
            runtime: runtime.clone(),
            catalog,
            warehouse,
            router: guarded.clone(),
            query: handle,
            documents,
        };
        let jobs = JobService::start(jobs, parts.jobs(), registry)?;
        security.reporter.add_scheduled_views(jobs.clone());
        Ok(Self { query, threads: queries, router: guarded, jobs, aws_compat })
    }

    /// Adds their routes to the public API. `seeds` are the addresses of the nodes.
    pub(super) fn add_to(&self, api: Api, security: &Security, seeds: Vec<String>) -> Api {
        let Self { query, router, jobs, aws_compat, .. } = self;
        api.with_routes(http::routes(query))
            .with_routes(console::routes(query, router.clone(), jobs.clone(), security, seeds))
            .with_grpc(GuardedQueryService::flight_server(Arc::clone(query)))
            .with_grpc(GuardedQueryService::server(Arc::clone(query)))
            .with_grpc(jobs.clone().server())
            .with_aws(&granary_aws_compat::SERVICES, aws_compat)
    }
}

/// The threads of the query service. Dropping a Tokio runtime inside another one would panic, so it is shut down in the
/// background.
pub(super) struct QueryThreads(Option<TokioRuntime>);

impl QueryThreads {
    fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|tokio_runtime| tokio_runtime.handle().clone())
    }
}

impl Drop for QueryThreads {
    fn drop(&mut self) {
        if let Some(tokio_runtime) = self.0.take() {
            tokio_runtime.shutdown_background();
        }
    }
}
