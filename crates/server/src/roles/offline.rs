//! The roles that work on the offline store, and what they share.

pub(super) mod compactor;
pub(super) mod console;
pub(super) mod http;
pub mod owner_monitor;
mod problems;
pub(super) mod query;
mod store;
pub(super) mod store_health;

use std::sync::Arc;

use granary_offline_store::Warehouse;
use granary_runtime::Runtime;

use super::service_settings::ServiceSettings;
use crate::config::Config;

/// Opens the offline store without a check of its owner.
///
/// # Errors
/// As [`ServiceSettings::warehouse`].
pub async fn warehouse(config: &Config, runtime: &Runtime) -> anyhow::Result<Arc<Warehouse>> {
    ServiceSettings::new(config, runtime).warehouse(&config.node.data_dir).await
}
