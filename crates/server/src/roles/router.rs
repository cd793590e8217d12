//! The role `router`, which serves the public API.

use anyhow::Context;
use granary_proto::v1::feature_store_server;
use granary_runtime::Runtime;

use super::ports::{serve, wait_for_stop};
use super::process::{Process, follow_catalog};
use super::service_settings::ServiceSettings;
use super::shutdown::ClosesConnections;
use crate::config::Config;

/// Runs a router until the process is asked to stop.
pub(super) async fn run(config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    let mut listener = security.bind(&config.router.listen).await?;
    listener.reporter = security.reporter.clone();
    let machine = config.node.machine.clone().unwrap_or_default();
    security.reporter.add(move |report| report.machine.clone_from(&machine));
    let parts = ServiceSettings::new(&config, &runtime);
    parts.measure_memory(&registry)?;
    let catalog = follow_catalog("router", &runtime, &config.cluster.seeds, &security, &registry)?;
    super::inherited_policies::start(&runtime, &security.access, catalog.clone());
    let settings = parts.router();
    security.reporter.add_memory(settings.memory.clone());
    let router = granary_router::Router::new(runtime.clone(), catalog, settings, &registry);
    security.reporter.add_router(&router);
    router.start_deciding_horizons();
    let (ready, access, reporter) = (router.clone(), security.access.clone(), security.reporter.clone());
    let is_cut_off = router.watch_reach();
    listener.reporter.send_clients_away_while(is_cut_off.clone());
    let readiness = signals.readiness(move || {
        ready.ready().and(access.ready()).map_err(|error| error.to_string())?;
        match (reporter.is_cut_off(), *is_cut_off.borrow()) {
            (true, _) => Err("the router reaches no node".to_owned()),
            (_, true) => Err("the router reaches no majority of the nodes".to_owned()),
            _ => Ok(()),
        }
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
