//! Converts the configuration to the settings of each service.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use granary_encryption::WrappingKeys;
use granary_offline_store::{Options, Warehouse};
use granary_runtime::{MemoryUse, Runtime, background_runtime};
use prometheus::Registry;
use tokio::runtime::{Builder, Handle, Runtime as TokioRuntime};

use super::kms::Kms;
use crate::config::{ByteCount, Config};
use crate::memory::{self, MemoryBudget};

/// Creates the settings of the services of one process.
#[derive(Clone)]
pub(crate) struct ServiceSettings<'a> {
    config: &'a Config,
    runtime: &'a Runtime,
    memory: MemoryBudget,
    memory_use: MemoryUse,
}

impl<'a> ServiceSettings<'a> {
    pub(crate) fn new(config: &'a Config, runtime: &'a Runtime) -> Self {
        let (memory, memory_use) = MemoryBudget::of_process(config);
        Self { config, runtime, memory, memory_use }
    }

    /// For a service that has this part of the process's memory, in percent.
    pub(crate) fn with_part_of_memory(&self, percent: u64) -> Self {
        Self { memory: self.memory.part(percent), ..self.clone() }
    }

    /// Starts to measure the memory of the process, by which its services accept less work when it runs short of it.
    ///
    /// # Errors
    /// When the registry has such metrics already.
    pub(crate) fn measure_memory(&self, registry: &Registry) -> anyhow::Result<()> {
        memory::start_measuring(self.memory, &self.memory_use, self.runtime, registry)
    }

    /// The settings of a node with this data directory and this address for other processes.
    pub(crate) fn node(&self, data_dir: PathBuf, advertise: String, seeds: Vec<String>) -> granary_node::Settings {
        let (cluster, node) = (&self.config.cluster, &self.config.node);
        let mut settings = granary_node::Settings::new(data_dir, advertise, seeds);
        settings.expressions = Arc::new(granary_query::SqlEngine::default());
        settings.wrapping_keys = self.wrapping_keys();
        settings.allows_unencrypted = self.config.encryption.allow_unencrypted;
        settings.shards = cluster.shards.unwrap_or(DEFAULT_SHARDS);
        settings.replicas = cluster.replicas.min(u32::try_from(settings.seeds.len()).unwrap_or(u32::MAX));
        settings.awaits_restore = cluster.restore;
        settings.zone = node.zone.clone().unwrap_or_default();
        settings.node_lost_after = cluster.node_lost_after;
        settings.moves_max = cluster.max_moves as usize;
        settings.consensus.snapshot_bytes_per_second = node.snapshot_bytes_per_second.0;
        settings.seal_interval = node.change_log_seal_interval;
        settings.seal_bytes = node.change_log_seal_bytes.0;
        settings.expiry_interval = node.expiry_interval;
        settings.sweep.expiry_grace = node.expiry_grace;
        settings.sweep.retention = node.deleted_key_retention;
        settings.served_sample_percent = node.served_sample_percent;
        self.set_node_memory(&mut settings);
        settings.consensus.snapshot_after_entries = node.snapshot_after_entries;
        // The log can reach back to the previous snapshot, so that a replica can use it if the newest one is damaged.
        settings.consensus.log_entries_kept = node.snapshot_after_entries / 4 * 5;
        settings.consensus.heartbeat_ms = millis(node.raft_heartbeat_interval);
        settings.consensus.election_min_ms = millis(node.raft_election_timeout_min);
        settings.consensus.election_max_ms = millis(node.raft_election_timeout_max);
        settings
    }

    pub(crate) fn wrapping_keys(&self) -> WrappingKeys {
        let encryption = self.config.encryption.clone();
        let kms =
            Kms { runtime: self.runtime.clone(), region: encryption.kms_region, endpoint: encryption.kms_endpoint };
        WrappingKeys { key_file: encryption.key_file, service_key: encryption.kms_key_id, service: Some(Arc::new(kms)) }
    }

    /// Divides the memory of a node. The table is in [`crate::memory`].
    fn set_node_memory(&self, settings: &mut granary_node::Settings) {
        let (node, memory) = (&self.config.node, self.memory);
        let or = |set: Option<ByteCount>, default: u64| set.map_or(default, |bytes| bytes.0);
        settings.memory = self.memory_use.clone();
        settings.shard.change_log_budget_bytes = or(node.change_log_budget_bytes, memory.data(30));
        settings.sled_cache_bytes = or(node.sled_cache_bytes, memory.cache(10));
        settings.shard.memtable_bytes = size(or(node.memtable_bytes, memory.cache(10)));
        settings.shard.checkpoint_bytes = settings.shard.memtable_bytes / 4;
        settings.shard.row_cache_bytes = size(or(node.row_cache_bytes, memory.cache(10)));
        settings.queued_bytes_max = size(memory.cache(8));
        settings.shard.index_cache_bytes = size(memory.cache(5));
        settings.write_ids_bytes = size(memory.data(10).min(memory.cache(10).max(WRITE_IDS_WITHOUT_LIMIT)));
        settings.raft_log_memory_bytes = size(memory.cache(5));
    }

    pub(crate) fn router(&self) -> granary_router::Settings {
        granary_router::Settings {
            request_timeout: self.config.router.request_timeout,
            overload_latency: self.config.router.overload_latency,
            requests_in_flight_max: self.config.router.max_in_flight as usize,
            memory: self.memory_use.clone(),
            replicas: granary_router::ReplicaSettings {
                retry_budget_percent: self.config.router.retry_budget_percent,
                hedging: self.config.router.hedge_reads.then(granary_router::Hedging::default),
                ..granary_router::ReplicaSettings::default()
            },
            event_time_ahead_max: self.config.router.event_time_ahead_max,
            feature_groups_max: self.config.router.feature_groups_max,
            account_id: self.config.sagemaker.account_id.clone(),
            region: self.config.sagemaker.region.clone(),
            default_s3_uri: self.config.sagemaker.default_s3_uri.clone(),
            expressions: Arc::new(granary_query::SqlEngine::default()),
            ..granary_router::Settings::default()
        }
    }

    pub(crate) fn api(&self) -> granary_api::Settings {
        granary_api::Settings {
            account_id: self.config.sagemaker.account_id.clone(),
            region: self.config.sagemaker.region.clone(),
            ..granary_api::Settings::default()
        }
    }

    pub(crate) fn compactor(&self) -> granary_compactor::Settings {
        let flush_bytes = self.memory.cache(10).min(FLUSH_BYTES_MAX);
        granary_compactor::Settings {
            flush_interval: self.config.compactor.flush_interval,
            flush_bytes: size(self.config.compactor.flush_bytes.map_or(flush_bytes, |bytes| bytes.0)),
            poll_interval: self.config.compactor.poll_interval,
            external_files_scan_interval: self.config.compactor.external_files_scan_interval,
            maintenance_interval: self.config.compactor.maintenance_interval,
            statistics_interval: self.config.compactor.statistics_interval,
            iceberg_interval: self.config.compactor.iceberg_interval,
            backup: Some(self.backup()),
            ..granary_compactor::Settings::default()
        }
    }

    pub(crate) fn backup(&self) -> granary_backup::Settings {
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
            s3_enabled: self.config.s3.enabled.unwrap_or(warehouse.is_local()),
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
    pub(crate) async fn warehouse(&self, data_dir: &Path) -> anyhow::Result<Arc<Warehouse>> {
        let url = self.warehouse_url(data_dir)?;
        let opened = Warehouse::open(&url, self.warehouse_options()?).await;
        Ok(Arc::new(opened.with_context(|| format!("open object store {url}"))?))
    }

    pub(crate) async fn read_only_warehouse(&self, url: &str) -> anyhow::Result<Warehouse> {
        Warehouse::open_read_only(url, self.warehouse_options()?).await.context("open object store")
    }

    pub(crate) fn warehouse_url(&self, data_dir: &Path) -> std::io::Result<String> {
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

/// More would only make the files of an optimization larger than they should be.
const OPTIMIZE_BYTES_MAX: usize = 1 << 30;
/// Leaders are spread evenly over 3, 4, 6 or 12 nodes. More shards make a small cluster write more slowly (ADR 39).
const DEFAULT_SHARDS: u32 = 12;

/// On a machine without a memory limit, a node keeps about 2.5 million ids of recent writes, also under `granary dev`.
const WRITE_IDS_WITHOUT_LIMIT: u64 = 96 << 20;

/// Larger files do not make queries faster.
const FLUSH_BYTES_MAX: u64 = 64 << 20;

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

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
