//! The configuration of all roles, from one TOML file, the environment and flags.
//!
//! Later layers override earlier ones: defaults, file (`--config`), environment (`GRANARY__SECTION__KEY`), flags.
//! Unknown keys are refused. All mistakes are reported at once, each with its source. Loading, printing and the
//! reference in `docs/operations/config.md` use one table of keys ([`keys`]), so they always agree. The crates of the
//! roles have their own settings, which `roles::service_settings` makes from a [`Config`].

mod keys;
mod layers;
mod reference;
mod rules;
mod setting;
pub(crate) mod units;

use std::path::PathBuf;
use std::time::Duration;

pub(crate) use layers::{Mistakes, Sources, load};
pub(crate) use reference::{print, reference};
pub(crate) use setting::{Engine, LogFormat, SecretRef};
pub(crate) use units::ByteCount;

/// All settings. The names of the fields are the keys, which [`keys`] describes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Config {
    pub(crate) cluster: Cluster,
    pub(crate) node: Node,
    pub(crate) router: Router,
    pub(crate) compactor: Compactor,
    pub(crate) query: Query,
    pub(crate) object_store: ObjectStore,
    pub(crate) athena: Athena,
    pub(crate) s3: S3,
    pub(crate) sagemaker: Sagemaker,
    pub(crate) auth: Auth,
    pub(crate) tls: Tls,
    pub(crate) shutdown: Shutdown,
    pub(crate) memory: Memory,
    pub(crate) log: Log,
    pub(crate) metrics: Metrics,
}

/// Settings that must be the same for all processes of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(crate) seeds: Vec<String>,
    pub(crate) shards: Option<u32>,
    pub(crate) replicas: u32,
    pub(crate) node_lost_after: Duration,
    pub(crate) max_moves: u32,
}

/// The node, which hosts replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) data_dir: PathBuf,
    pub(crate) listen: String,
    pub(crate) advertise: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) snapshot_bytes_per_second: ByteCount,
    pub(crate) storage_engine: Engine,
    pub(crate) memtable_bytes: Option<ByteCount>,
    pub(crate) sled_cache_bytes: Option<ByteCount>,
    pub(crate) fjall_cache_bytes: Option<ByteCount>,
    pub(crate) row_cache_bytes: Option<ByteCount>,
    pub(crate) change_log_budget_bytes: Option<ByteCount>,
    pub(crate) change_log_seal_interval: Duration,
    pub(crate) change_log_seal_bytes: ByteCount,
    pub(crate) expiry_interval: Duration,
    pub(crate) expiry_grace: Duration,
    pub(crate) served_sample_percent: u32,
    pub(crate) snapshot_after_entries: u64,
    pub(crate) raft_heartbeat_interval: Duration,
    pub(crate) raft_election_timeout_min: Duration,
    pub(crate) raft_election_timeout_max: Duration,
}

/// The router, which serves the public API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Router {
    pub(crate) listen: String,
    pub(crate) request_timeout: Duration,
    pub(crate) max_in_flight: u32,
    pub(crate) retry_budget_percent: u32,
    pub(crate) hedge_reads: bool,
    pub(crate) event_time_ahead_max: Duration,
    pub(crate) feature_groups_max: u32,
}

/// The compactor, which writes the change logs to the offline store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Compactor {
    pub(crate) flush_interval: Duration,
    pub(crate) flush_bytes: Option<ByteCount>,
    pub(crate) poll_interval: Duration,
    pub(crate) external_files_scan_interval: Duration,
    pub(crate) maintenance_interval: Duration,
    pub(crate) statistics_interval: Duration,
    pub(crate) iceberg_interval: Duration,
    pub(crate) iceberg_snapshots_max: u32,
}

/// The query service: SQL and point-in-time joins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) listen: String,
    pub(crate) memory_limit: Option<ByteCount>,
    pub(crate) spill_limit: ByteCount,
    pub(crate) workers: Vec<String>,
    pub(crate) max_in_flight: u32,
}

/// The object store that holds the offline store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ObjectStore {
    pub(crate) url: Option<String>,
    pub(crate) s3_endpoint: Option<String>,
    pub(crate) s3_region: Option<String>,
    pub(crate) s3_access_key_id: Option<SecretRef>,
    pub(crate) s3_secret_access_key: Option<SecretRef>,
    pub(crate) s3_allow_http: bool,
    pub(crate) s3_virtual_hosted: bool,
    pub(crate) kms_exempt_groups: Vec<String>,
}

/// The Athena API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Athena {
    pub(crate) output_location: Option<String>,
    pub(crate) max_queued: u32,
}

/// The S3 API.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct S3 {
    pub(crate) enabled: Option<bool>,
}

/// The SageMaker API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sagemaker {
    pub(crate) account_id: String,
    pub(crate) region: String,
    pub(crate) default_s3_uri: String,
}

/// Authentication and authorization.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Auth {
    pub(crate) access_keys: Option<SecretRef>,
    pub(crate) issuers: Option<PathBuf>,
    pub(crate) client_certificates: bool,
    pub(crate) administrators: Vec<String>,
    pub(crate) allow_anonymous: bool,
    pub(crate) insecure: bool,
    pub(crate) allowed_hosts: Vec<String>,
    pub(crate) audit_log: Option<PathBuf>,
    pub(crate) reload_interval: Duration,
}

/// TLS on all ports of the process, and to the other processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tls {
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) peer_name: String,
    pub(crate) mode: granary_tls::Mode,
    pub(crate) reload_interval: Duration,
}

/// How routers and query services stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shutdown {
    pub(crate) initial_wait: Duration,
}

/// The memory of the process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Memory {
    pub(crate) limit: Option<ByteCount>,
}

/// Logs, which go to standard error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) filter: String,
    pub(crate) format: LogFormat,
}

/// Metrics and probes of the roles that have no public API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Metrics {
    pub(crate) listen: String,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            seeds: vec!["127.0.0.1:7461".to_owned()],
            shards: None,
            replicas: 3,
            node_lost_after: Duration::from_secs(300),
            max_moves: 4,
        }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("granary-data"),
            listen: "127.0.0.1:7461".to_owned(),
            advertise: None,
            zone: None,
            snapshot_bytes_per_second: ByteCount::mib(64),
            storage_engine: Engine::Sled,
            memtable_bytes: None,
            sled_cache_bytes: None,
            fjall_cache_bytes: None,
            row_cache_bytes: None,
            change_log_budget_bytes: None,
            change_log_seal_interval: Duration::from_millis(500),
            change_log_seal_bytes: ByteCount::mib(1),
            expiry_interval: Duration::from_secs(60),
            expiry_grace: Duration::from_secs(60),
            served_sample_percent: 1,
            snapshot_after_entries: 20_000,
            // At least five heartbeats, so that no election starts if two busy cores schedule a leader only after a
            // second.
            raft_heartbeat_interval: Duration::from_millis(300),
            raft_election_timeout_min: Duration::from_millis(1_500),
            raft_election_timeout_max: Duration::from_millis(3_000),
        }
    }
}

impl Default for Router {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7460".to_owned(),
            request_timeout: Duration::from_secs(10),
            max_in_flight: 16_384,
            retry_budget_percent: 20,
            hedge_reads: false,
            event_time_ahead_max: granary_router::Settings::default().event_time_ahead_max,
            feature_groups_max: 1_000,
        }
    }
}

impl Default for Compactor {
    fn default() -> Self {
        Self {
            flush_interval: Duration::from_secs(5),
            flush_bytes: None,
            poll_interval: Duration::from_millis(200),
            external_files_scan_interval: Duration::from_secs(30),
            maintenance_interval: Duration::from_mins(10),
            statistics_interval: Duration::from_secs(30),
            iceberg_interval: Duration::from_secs(5),
            iceberg_snapshots_max: 100,
        }
    }
}

impl Default for Query {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:7462".to_owned(),
            memory_limit: None,
            spill_limit: ByteCount::mib(16_384),
            max_in_flight: 16,
            workers: Vec::new(),
        }
    }
}

impl Default for Athena {
    fn default() -> Self {
        Self { output_location: None, max_queued: 100 }
    }
}

impl Default for Sagemaker {
    fn default() -> Self {
        Self {
            account_id: "000000000000".to_owned(),
            region: "us-east-1".to_owned(),
            default_s3_uri: "s3://granary".to_owned(),
        }
    }
}

impl Default for Auth {
    fn default() -> Self {
        let granary_auth::Settings { administrators, reload_interval, .. } = granary_auth::Settings::default();
        Self {
            access_keys: None,
            issuers: None,
            client_certificates: false,
            administrators,
            allow_anonymous: false,
            insecure: false,
            allowed_hosts: Vec::new(),
            audit_log: None,
            reload_interval,
        }
    }
}

impl Default for Tls {
    fn default() -> Self {
        let granary_tls::Settings { mode, reload_interval, .. } = granary_tls::Settings::default();
        Self {
            certificate: None,
            key: None,
            ca: None,
            peer_name: granary_tls::PEER_NAME.to_owned(),
            mode,
            reload_interval,
        }
    }
}

impl Default for Shutdown {
    fn default() -> Self {
        // Kubernetes needs a second or two until no new connection arrives, and kills a pod 30 s after SIGTERM.
        Self { initial_wait: Duration::from_secs(8) }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self { filter: "info".to_owned(), format: LogFormat::Text }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self { listen: "127.0.0.1:7463".to_owned() }
    }
}

impl Tls {
    /// `None` if the process has no certificate.
    pub(crate) fn settings(&self) -> Option<granary_tls::Settings> {
        let Self { certificate, key, ca, peer_name, mode, reload_interval } = self.clone();
        let (identity, peer_name) = (Some((certificate?, key?)), Some(peer_name));
        Some(granary_tls::Settings { identity, ca, peer_name, mode, reload_interval })
    }

    /// Whether every connection has TLS.
    pub(crate) fn is_required(&self) -> bool {
        self.certificate.is_some() && self.mode == granary_tls::Mode::Required
    }
}

impl ObjectStore {
    /// The options of the `object_store` crate that override the usual `AWS_` variables.
    ///
    /// # Errors
    /// When a secret cannot be read.
    pub(crate) fn options(&self) -> Result<Vec<(String, String)>, String> {
        let mut options = Vec::new();
        let mut push = |key: &str, value: String| options.push((key.to_owned(), value));
        if let Some(endpoint) = &self.s3_endpoint {
            push("aws_endpoint", endpoint.clone());
        }
        if let Some(region) = &self.s3_region {
            push("aws_region", region.clone());
        }
        if let Some(secret) = &self.s3_access_key_id {
            push("aws_access_key_id", secret.resolve()?);
        }
        if let Some(secret) = &self.s3_secret_access_key {
            push("aws_secret_access_key", secret.resolve()?);
        }
        if self.s3_allow_http {
            push("aws_allow_http", "true".to_owned());
        }
        if self.s3_virtual_hosted {
            push("aws_virtual_hosted_style_request", "true".to_owned());
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_store_options_contain_only_what_was_set() {
        assert_eq!(ObjectStore::default().options(), Ok(vec![]));
        let store = ObjectStore {
            s3_endpoint: Some("http://127.0.0.1:9000".to_owned()),
            s3_allow_http: true,
            ..ObjectStore::default()
        };
        let options = store.options().expect("no secrets to read");
        assert_eq!(options.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["aws_endpoint", "aws_allow_http"]);
    }
}
