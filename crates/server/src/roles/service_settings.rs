//! Converts the configuration to the settings of each service.

#[cfg(feature = "offline")]
mod offline;

use std::path::PathBuf;
use std::sync::Arc;

use granary_encryption::WrappingKeys;
use granary_runtime::{MemoryUse, Runtime};
#[cfg(feature = "offline")]
pub(crate) use offline::query_runtime;
use prometheus::Registry;

use crate::config::{ByteCount, Config};
use crate::memory::{self, MemoryBudget};

/// Creates the settings of the services of one process.
#[derive(Debug, Clone)]
pub struct ServiceSettings<'a> {
    config: &'a Config,
    runtime: &'a Runtime,
    memory: MemoryBudget,
    memory_use: MemoryUse,
}

impl<'a> ServiceSettings<'a> {
    /// For the whole memory of the process.
    pub fn new(config: &'a Config, runtime: &'a Runtime) -> Self {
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
        settings.expressions = expression_engine();
        settings.wrapping_keys = self.wrapping_keys();
        settings.allows_unencrypted = self.config.encryption.allow_unencrypted;
        settings.shards = cluster.shards.unwrap_or(DEFAULT_SHARDS);
        settings.replicas = cluster.replicas;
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

    /// The keys that wrap data keys.
    pub fn wrapping_keys(&self) -> WrappingKeys {
        let encryption = self.config.encryption.clone();
        WrappingKeys {
            key_file: encryption.key_file,
            service_key: encryption.kms_key_id,
            service: cfg_select! {
                feature = "offline" => Some(Arc::new(super::kms::Kms {
                    runtime: self.runtime.clone(),
                    region: encryption.kms_region,
                    endpoint: encryption.kms_endpoint,
                })),
                _ => None,
            },
        }
    }

    /// Divides the memory of a node. The table is in [`crate::memory`].
    fn set_node_memory(&self, settings: &mut granary_node::Settings) {
        let (node, memory) = (&self.config.node, self.memory);
        let or = |set: Option<ByteCount>, default: u64| set.map_or(default, |bytes| bytes.0);
        settings.memory = self.memory_use.clone();
        settings.shard.change_log_budget_bytes = or(node.change_log_budget_bytes, memory.data(30));
        settings.sled_cache_bytes = or(node.sled_cache_bytes, memory.cache(5));
        settings.shard.memtable_bytes = size(or(node.memtable_bytes, memory.cache(10)));
        settings.shard.checkpoint_bytes = settings.shard.memtable_bytes / 4;
        settings.shard.row_cache_bytes = size(or(node.row_cache_bytes, memory.cache(15)));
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
            expressions: expression_engine(),
            has_offline_store: cfg!(feature = "offline"),
            policy_engine: policy_engine(),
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
}

/// Leaders are spread evenly over 3, 4, 6 or 12 nodes. More shards make a small cluster write more slowly (ADR 39).
const DEFAULT_SHARDS: u32 = 12;

/// On a machine without a memory limit, a node keeps about 2.5 million ids of recent writes, also under `granary dev`.
const WRITE_IDS_WITHOUT_LIMIT: u64 = 96 << 20;

fn expression_engine() -> Arc<dyn granary_expressions::Engine> {
    cfg_select! {
        feature = "offline" => Arc::new(granary_query::SqlEngine::default()),
        _ => Arc::new(granary_expressions::NoEngine),
    }
}

pub(super) fn policy_engine() -> Arc<dyn granary_auth::PolicyEngine> {
    cfg_select! {
        feature = "policies" => Arc::new(granary_policies::CedarEngine::default()),
        _ => Arc::new(granary_auth::NoPolicyEngine::default()),
    }
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
