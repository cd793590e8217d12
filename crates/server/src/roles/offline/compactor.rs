//! The role `compactor`, which writes the change logs to the offline store.

use std::sync::Arc;

use anyhow::Context;
use granary_compactor::Compactor;
use granary_runtime::Runtime;

use super::store::{OfflineStore, offline_readiness};
use super::store_health::StoreHealth;
use crate::config::Config;
use crate::roles::ports::{Probes, serve, wait_for_stop};
use crate::roles::process::{Process, follow_catalog};
use crate::roles::reporter::Reporter;
use crate::roles::service_settings::ServiceSettings;

/// Runs a compactor until the process is asked to stop.
pub(crate) async fn run(config: Config, runtime: Runtime) -> anyhow::Result<()> {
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
    report_flush_interval(&security.reporter, &config);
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

/// Tells `granary status` which lag of the history is normal.
pub(crate) fn report_flush_interval(reporter: &Reporter, config: &Config) {
    let millis = config.compactor.flush_interval.as_millis().try_into().ok();
    reporter.add(move |report| report.flush_interval_ms = millis);
}
