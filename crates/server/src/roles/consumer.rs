//! The role `consumer`, which writes the messages of Kafka's topics to feature groups.

use anyhow::Context;
use granary_runtime::Runtime;

use super::kafka;
use super::ports::{Probes, serve, wait_for_stop};
use super::process::{Process, follow_catalog};
use super::service_settings::ServiceSettings;
use crate::config::Config;

/// Runs a consumer until the process is asked to stop.
pub(super) async fn run(config: Config, runtime: Runtime) -> anyhow::Result<()> {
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
