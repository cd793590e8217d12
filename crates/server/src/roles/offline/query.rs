//! The role `query`: SQL, joins, jobs, AWS's services and the console on one port.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::Context;
use axum::extract::Request;
use axum::response::IntoResponse;
use granary_api::aws::{self, AwsHandler};
use granary_api::{is_grpc, with_request_id};
use granary_aws_compat::AwsServices;
use granary_jobs::JobService;
use granary_proto::DESCRIPTORS;
use granary_proto::v1::query_server;
use granary_query::GuardedQueryService;
use granary_router::GuardedRouter;
use granary_runtime::Runtime;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_health::server::HealthReporter;

use super::store::{OfflineStore, offline_readiness};
use super::store_health::StoreHealth;
use super::{console, http};
use crate::config::Config;
use crate::roles::ports::{Probes, serve, wait_for_stop};
use crate::roles::process::{Process, follow_catalog};
use crate::roles::service_settings::{self, ServiceSettings};
use crate::roles::shutdown::ClosesConnections;

/// Runs a query service until the process is asked to stop.
pub(crate) async fn run(config: Config, runtime: Runtime) -> anyhow::Result<()> {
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
    let (health, grpc) = grpc_service(GuardedQueryService::server(service), others).await?;
    let port = with_aws(grpc.merge(routes), aws_compat, runtime.clone());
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

/// A gRPC service together with `others`, health and reflection. The reporter can change its health.
///
/// # Errors
/// When the descriptors for reflection cannot be read.
async fn grpc_service<S>(service: S, others: Routes) -> anyhow::Result<(HealthReporter, axum::Router)>
where
    S: tower::Service<axum::http::Request<tonic::body::Body>, Error = Infallible>
        + NamedService
        + Clone
        + Send
        + Sync
        + 'static,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<S>().await;
    let reflection =
        tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(DESCRIPTORS).build_v1()?;
    let routes = others.add_service(service).add_service(health_service).add_service(reflection);
    Ok((health, routes.prepare().into_axum_router()))
}

/// Adds the AWS services to `routes`, for all requests without a route.
fn with_aws(routes: axum::Router, handler: Arc<dyn AwsHandler>, runtime: Runtime) -> axum::Router {
    routes.fallback(move |request: Request| async move {
        if is_grpc(request.headers()) {
            return tonic::Status::unimplemented("unknown gRPC service").into_http();
        }
        let handle = async |request| match aws::read(request, aws::BODY_BYTES_MAX).await {
            Ok((service, caller, call)) => handler.handle(service, caller, call).await,
            Err(response) => *response,
        };
        with_request_id(&runtime, request, handle).await
    })
}
