//! The settings of the services that work on the offline store.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use granary_offline_store::{Options, Warehouse};
use granary_runtime::background_runtime;
use tokio::runtime::{Builder, Handle, Runtime as TokioRuntime};
use url::Url;

use super::{ServiceSettings, size};
use crate::private_files;

/// More would only make the files of an optimization larger than they should be.
const OPTIMIZE_BYTES_MAX: usize = 1 << 30;
/// Larger files do not make queries faster.
const FLUSH_BYTES_MAX: u64 = 64 << 20;

impl ServiceSettings<'_> {
    pub(crate) fn compactor(&self) -> granary_compactor::Settings {
        let flush_bytes = self.memory.cache(10).min(FLUSH_BYTES_MAX);
        granary_compactor::Settings {
            flush_interval: self.config.compactor.flush_interval,
            flush_bytes: size(self.config.compactor.flush_bytes.map_or(flush_bytes, |bytes| bytes.0)),
            poll_interval: self.config.compactor.poll_interval,
            external_files_scan_interval: self.config.compactor.external_files_scan_interval,
            maintenance_interval: self.config.compactor.maintenance_interval,
            scrub_interval: self.config.compactor.scrub_interval,
            statistics_interval: self.config.compactor.statistics_interval,
            iceberg_interval: self.config.compactor.iceberg_interval,
            backup: Some(self.backup()),
            ..granary_compactor::Settings::default()
        }
    }

    /// The settings of the backup.
    pub fn backup(&self) -> granary_backup::Settings {
        let backup = self.config.backup.clone();
        granary_backup::Settings {
            is_enabled: backup.enabled,
            url: backup.url.unwrap_or_default(),
            kms_key_id: backup.kms_key_id.unwrap_or_default(),
            wrapping_keys: self.wrapping_keys(),
            retention: backup.retention,
            base_interval: backup.base_interval,
            verify_interval: backup.verify_interval,
            temp_dir: backup.temp_dir.unwrap_or_else(std::env::temp_dir),
        }
    }

    /// Queries run on `tokio_runtime`, separate from the threads that serve requests.
    pub(crate) fn query(&self, tokio_runtime: Option<Handle>) -> granary_query::Settings {
        granary_query::Settings {
            tokio_runtime,
            memory_bytes_max: size(self.config.query.memory_limit.map_or(self.memory.data(50), |limit| limit.0)),
            memory: self.memory_use.clone(),
            encrypts_spills: self.wrapping_keys().is_configured(),
            spill_bytes_max: self.config.query.spill_limit.0,
            queries_max: self.config.query.max_in_flight as usize,
            subscriptions_max: self.config.query.max_subscriptions as usize,
            stall_timeout: self.config.query.stall_timeout,
            workers: self.config.query.workers.clone(),
            ..granary_query::Settings::default()
        }
    }

    pub(crate) fn jobs(&self) -> granary_jobs::Settings {
        granary_jobs::Settings { jobs_max: self.config.query.max_jobs as usize }
    }

    /// AWS's services over `warehouse`. `single_process` means that no other process runs queries over it.
    pub(crate) fn aws_compat(&self, warehouse: &Warehouse, single_process: bool) -> granary_aws_compat::Settings {
        granary_aws_compat::Settings {
            account_id: self.config.sagemaker.account_id.clone(),
            region: self.config.sagemaker.region.clone(),
            s3_enabled: self.config.s3.enabled.unwrap_or(!warehouse.has_kms()),
            output_location: self.config.athena.output_location.clone(),
            queries_waiting_max: self.config.athena.max_queued as usize,
            single_process,
            ..granary_aws_compat::Settings::default()
        }
    }

    /// Opens the offline store at the configured location, by default in `data_dir`.
    ///
    /// # Errors
    /// When the object store does not respond, or does not support the conditional puts that commits need.
    pub async fn warehouse(&self, data_dir: &Path) -> anyhow::Result<Arc<Warehouse>> {
        let url = self.warehouse_url(data_dir)?;
        for url in [&url].into_iter().chain(&self.config.backup.url) {
            if let Some(directory) =
                Url::parse(url).ok().and_then(|url| url.to_file_path().ok().filter(|_| url.scheme() == "file"))
            {
                private_files::create_privately();
                private_files::protect_all(&directory).with_context(|| format!("make {url} private"))?;
            }
        }
        let opened = Warehouse::open(&url, self.warehouse_options()?).await;
        Ok(Arc::new(opened.with_context(|| format!("open object store {url}"))?))
    }

    /// Opens the offline store at `url` for reading.
    ///
    /// # Errors
    /// When the object store does not respond.
    pub async fn read_only_warehouse(&self, url: &str) -> anyhow::Result<Warehouse> {
        Warehouse::open_read_only(url, self.warehouse_options()?).await.context("open object store")
    }

    /// The configured location of the offline store, by default in `data_dir`.
    ///
    /// # Errors
    /// When the working directory is not known.
    pub fn warehouse_url(&self, data_dir: &Path) -> std::io::Result<String> {
        let in_data_dir = || Ok(format!("file://{}", std::path::absolute(data_dir.join("offline"))?.display()));
        self.config.object_store.url.clone().map_or_else(in_data_dir, Ok)
    }

    fn warehouse_options(&self) -> anyhow::Result<Options> {
        let store = self.config.object_store.options().map_err(anyhow::Error::msg)?;
        let settings = granary_offline_store::Settings {
            iceberg_snapshots_max: self.config.compactor.iceberg_snapshots_max as usize,
            event_time_ahead_max: self.config.router.event_time_ahead_max,
            // An optimization needs about two and a half times as much.
            optimize_memory_bytes: size(self.memory.data(15)).min(OPTIMIZE_BYTES_MAX),
            import_memory_bytes: size(self.memory.data(50)),
            kms_exempt_groups: self.config.object_store.kms_exempt_groups.clone(),
            ..granary_offline_store::Settings::default()
        };
        Ok(Options { runtime: self.runtime.clone(), store: store.into_iter().collect(), settings })
    }
}

/// Creates a runtime with threads for queries only, so that a large join does not delay a get.
///
/// # Errors
/// When the threads cannot be started.
pub(crate) fn query_runtime() -> anyhow::Result<TokioRuntime> {
    // Planning recurses to the depth of the statement's expressions, which `granary_query` limits to fit this stack.
    // Only the used part of a stack needs memory.
    let mut builder = Builder::new_multi_thread();
    Ok(background_runtime(builder.thread_name("query").thread_stack_size(granary_query::STACK_BYTES))?)
}
