//! What the process of every role begins with: signals, metrics, security and the catalog.

use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_runtime::Runtime;
use prometheus::Registry;
use tokio::sync::watch;

use super::key_uses;
use super::security::Security;
use super::shutdown::StopSignals;
use crate::config::Config;
use crate::metrics::register_cluster_mismatch;
use crate::telemetry;

/// What every role begins with.
pub(super) struct Process {
    /// Its connections present the credentials of the process.
    pub(super) runtime: Runtime,
    pub(super) signals: StopSignals,
    pub(super) registry: Registry,
    pub(super) security: Security,
}

impl Process {
    pub(super) async fn start(config: &Config, runtime: Runtime) -> anyhow::Result<Self> {
        let (signals, registry) = (StopSignals::listen(&runtime)?, telemetry::registry(&runtime)?);
        let runtime = telemetry::traces::attach(config, runtime, &registry)?;
        let security = Security::start(config, &runtime, &registry, None).await?;
        Ok(Self { runtime: security.credentials.attach_to(runtime), signals, registry, security })
    }
}

/// Watches the catalog, from which the process takes its cluster and its policies, and reports to its nodes.
pub(super) fn follow_catalog(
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
