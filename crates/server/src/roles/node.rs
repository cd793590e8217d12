//! The role `node`, which hosts replicas.

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use granary_node::Node;
use granary_runtime::Runtime;

use super::ports::{self, Probes, serve, wait_for_stop};
use super::process::Process;
use super::service_settings::ServiceSettings;
use super::{advertise, key_uses};
use crate::config::Config;
use crate::metrics::register_cluster_mismatch;
use crate::{private_files, telemetry};

/// Runs a node until the process is asked to stop.
pub(super) async fn run(config: Config, runtime: Runtime) -> anyhow::Result<()> {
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
    // Only now is it certain that the directory is a node's.
    private_files::protect_all(&config.node.data_dir).context("make the data directory private")?;
    security.access.follow(node.catalog());
    key_uses::start(&runtime, &security.access, &security.reporter, node.catalog());
    security.reporter.add_views(&node);
    let id = node.id();
    security.reporter.add(move |report| report.name = format!("{id} on {}", report.name));
    security.reporter.start("node", &runtime, node.catalog());
    let node = started.get_or_init(|| node);
    let stopped = wait_for_stop(&runtime).await;
    node.transfer_leadership().await;
    node.stop().await;
    runtime.begin_shutdown();
    server.await.context("serve probes")?;
    stopped
}
