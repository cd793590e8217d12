//! The configuration keys. Each is one entry with its type, its default and its help. The structs of the configuration, the
//! parsing, the reference and the schema of the Helm chart follow from these entries.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use toml::Value;

use super::setting::{LogFormat, SecretRef, Setting};
use super::units::ByteCount;

/// A configuration key.
pub(super) struct Key {
    /// The TOML section.
    pub(super) section: &'static str,
    /// The key in the section.
    pub(super) name: &'static str,
    /// The type of its value, for people.
    pub(super) kind: &'static str,
    /// The description in the reference.
    pub(super) help: &'static str,
    /// Sets it from a value in the file.
    pub(super) set_toml: fn(&mut Config, &Value) -> Result<(), String>,
    /// Sets it from the text of an environment variable or a flag.
    pub(super) set_text: fn(&mut Config, &str) -> Result<(), String>,
    /// Its current value, `None` if it is not set.
    pub(super) show: fn(&Config) -> Option<Value>,
}

impl Key {
    /// `section.key`, as in `--set` and in messages.
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }
}

macro_rules! keys {
    ($($(#[$about:meta])* $section:ident: $Section:ident $(if $feature:literal)? { $($name:ident: $Type:ty = $default:expr => $help:literal,)* })*) => {
        /// All settings. The names of the fields are the keys.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Config {
            $($(#[cfg(feature = $feature)])? $(#[$about])* pub $section: $Section,)*
        }

        $(
            $(#[cfg(feature = $feature)])?
            $(#[$about])*
            #[derive(Debug, Clone, PartialEq, Eq)]
            pub struct $Section {
                $(#[doc = concat!("The key `", stringify!($section), ".", stringify!($name), "`.")] pub $name: $Type,)*
            }
        )*

        impl Default for Config {
            fn default() -> Self {
                Self { $($(#[cfg(feature = $feature)])? $section: $Section { $($name: $default,)* },)* }
            }
        }

        /// All keys, by section, in the order of the reference.
        pub(super) static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
            let sections = [$($(#[cfg(feature = $feature)])? Vec::from([$(Key {
                section: stringify!($section),
                name: stringify!($name),
                kind: <$Type as Setting>::KIND,
                help: $help,
                set_toml: |config, value| Setting::from_toml(value).map(|value| config.$section.$name = value),
                set_text: |config, text| Setting::from_text(text).map(|value| config.$section.$name = value),
                show: |config| config.$section.$name.show(),
            },)*]),)*];
            sections.into_iter().flatten().collect()
        });

        /// The Cargo feature that a section needs, if this build lacks it.
        pub(super) fn missing_feature(section: &str) -> Option<&'static str> {
            let needs = [$($((stringify!($section), $feature, cfg!(feature = $feature)),)?)*];
            needs.into_iter().find(|(name, _, is_built)| *name == section && !is_built).map(|(_, feature, _)| feature)
        }
    };
}

keys! {
    /// Settings that must be the same for all processes of a cluster.
    cluster: Cluster {
        seeds: Vec<String> = vec!["127.0.0.1:7461".to_owned()] =>
            "Addresses (host:port) of the nodes that form a new cluster. All processes need the same list in the \
             same order, and use it to find the cluster.",
        shards: Option<u32> = None =>
            "Number of shards of a new cluster, 1 to 1024. Only a restore changes it. Defaults to 12, which suits 3 \
             to 12 nodes, and to 3 under `granary dev`.",
        replicas: u32 = 3 =>
            "Replicas of each shard: 1, 3, 5 or 7. With fewer nodes, shards gain replicas as nodes join. They \
             never lose any for a lower value. Give all nodes the same value.",
        restore: bool = false =>
            "Whether a new cluster serves nothing until `granary restore` has filled it. Give all seeds the same value. \
             It has no effect on a cluster that exists.",
        node_lost_after: Duration = node().node_lost_after =>
            "How long a node may be down before its replicas are replaced on other nodes. Give all nodes the same \
             value.",
        max_moves: u32 = node().moves_max as u32 =>
            "How many replicas are moved at a time in the whole cluster. Repairs do not wait for other moves. Give \
             all nodes the same value.",
    }

    /// The node, which hosts replicas.
    node: Node {
        data_dir: PathBuf = PathBuf::from("granary-data") =>
            "Directory for everything this node stores: identity, Raft logs, snapshots and the storage engine. Under \
             `granary dev` it has a directory for each node and one for the offline store.",
        listen: String = "127.0.0.1:7461".to_owned() => "Address (host:port) of the node's internal services.",
        advertise: Option<String> = None =>
            "Address (host:port) at which the other processes reach this node. Defaults to `node.listen`. If that \
             means all interfaces, such as 0.0.0.0:7461, it defaults to the seed that is this machine, or else to the \
             IP address from which this machine reaches the seeds.",
        zone: Option<String> = None =>
            "Failure domain of this node, such as its availability zone or rack. The replicas of a shard are spread \
             over as many zones as possible.",
        machine: Option<String> = None =>
            "Name of the machine of this node or router. `granary status` and an alert report nodes with the same \
             name. The Helm chart sets it, and `granary dev` ignores it.",
        snapshot_bytes_per_second: ByteCount = ByteCount(node().consensus.snapshot_bytes_per_second) =>
            "Highest rate at which a snapshot is sent to one new or lagging replica.",
        memtable_bytes: Option<ByteCount> = None =>
            "Limit of the memtables of all replicas together, which hold writes until they are flushed to the \
             storage engine. Defaults to 10 % of the memory budget.",
        sled_cache_bytes: Option<ByteCount> = None =>
            "Size of sled's page cache. Defaults to 5 % of the memory budget.",
        row_cache_bytes: Option<ByteCount> = None =>
            "Size of the row cache, which all replicas share. Defaults to 15 % of the memory budget. It shrinks \
             while the process uses more than 80 % of its memory.",
        change_log_budget_bytes: Option<ByteCount> = None =>
            "Limit of the change logs of all replicas together, which grow while the compactor or the object store \
             is away. Defaults to 30 % of the memory budget. Each shard may use its part of the smallest budget among \
             the nodes with its replicas: they report an alert at 50 %, delay writes at 75 %, and refuse writes to \
             the offline store at 95 %.",
        change_log_seal_interval: Duration = node().seal_interval =>
            "Longest time until an event's segment of the change log is sealed, after which the compactor can read \
             it. With 32 or more replicas on a node, it is multiplied by a sixteenth of their number, at most by 16.",
        change_log_seal_bytes: ByteCount = ByteCount(node().seal_bytes) =>
            "Size at which a segment of the change log is sealed at once.",
        expiry_interval: Duration = node().expiry_interval =>
            "How often the leader of a shard scans its rows to remove expired records from the online store and mark \
             them as deleted in the offline store. Reads check the expiry themselves, to the second.",
        expiry_grace: Duration = node().sweep.expiry_grace =>
            "Time between a record's expiry and its removal. Must be longer than the largest difference between the \
             clocks of nodes and routers.",
        deleted_key_retention: Duration = node().sweep.retention =>
            "How long the online store remembers a deleted or expired record at least. Only a feature group with more \
             such records than live ones forgets them, and then refuses a put that a forgotten record may outrank.",
        served_sample_percent: u32 = node().served_sample_percent =>
            "Percentage of read records, 0 to 100, that the node keeps in memory as a sample, by which served values \
             are compared with training sets.",
        snapshot_after_entries: u64 = node().consensus.snapshot_after_entries =>
            "Number of Raft entries after which a replica takes a snapshot, and purges the entries that all members \
             have. Long entries cause a snapshot sooner: after 48 MiB, divided by the number of replicas on the node. \
             With more than four replicas, this setting is divided by a quarter of their number, down to 200.",
        raft_heartbeat_interval: Duration = Duration::from_millis(node().consensus.heartbeat_ms) =>
            "How often a leader sends heartbeats.",
        // At least five heartbeats, so that no election starts if two busy cores schedule a leader only after a second.
        raft_election_timeout_min: Duration = Duration::from_millis(node().consensus.election_min_ms) =>
            "A follower that receives no heartbeat, and cannot find out why, starts an election after \
             `raft_election_timeout_max` plus a random time between this and that.",
        raft_election_timeout_max: Duration = Duration::from_millis(node().consensus.election_max_ms) =>
            "See `raft_election_timeout_min`.",
    }

    /// The router, which serves the public API.
    router: Router {
        listen: String = "127.0.0.1:7460".to_owned() =>
            "Address (host:port) of the public API: gRPC, SageMaker wire protocol, health, reflection, metrics.",
        request_timeout: Duration = router().request_timeout =>
            "Timeout of requests whose caller sets none. After a timeout the outcome of a write is unknown.",
        max_in_flight: u32 = router().requests_in_flight_max as u32 =>
            "Limit of concurrent requests. Each entry of a batch of writes counts as one, and so do each hundred \
             records of a read. Further requests are refused as overloaded. Slow reads may use half of the limit, and so \
             may the writes to one shard.",
        overload_latency: Duration = router().overload_latency =>
            "The router is overloaded while nine of ten small reads take longer than this. It then refuses bulk work, \
             and next its heaviest callers. Raise the value if the network to the nodes is slow.",
        retry_budget_percent: u32 = router().replicas.retry_budget_percent =>
            "Retries that are allowed, in percent of the requests that nodes answer. Further retries wait, so that \
             an outage does not multiply the load. 100 retries a second are always allowed.",
        hedge_reads: bool = false =>
            "Whether a read that any replica may answer is sent to a second one if the first takes longer than 95 % \
             of reads do. This shortens the tail latency at the levels session, bounded staleness and eventual, and \
             costs up to 5 % more reads.",
        event_time_ahead_max: Duration = router().event_time_ahead_max =>
            "How far ahead of the router's clock an event time may be, unless the group's tag `granary_horizon` allows \
             more. Writes beyond it are refused, because until their time no other write could replace the record's \
             values.",
        feature_groups_max: u32 = router().feature_groups_max =>
            "Number of feature groups from which on the router refuses to create another; 0 sets no limit except the \
             catalog's size of 32 MiB. Each router applies its own setting.",
    }

    /// The compactor, which writes the change logs to the offline store.
    compactor: Compactor if "offline" {
        flush_interval: Duration = compactor().flush_interval =>
            "Longest time between the sealing of an event and its commit to the offline store.",
        flush_bytes: Option<ByteCount> = None =>
            "Size of the collected events at which they are committed at once. Defaults to 10 % of the memory \
             budget, at most 64MiB.",
        poll_interval: Duration = compactor().poll_interval =>
            "How often the compactor asks the change logs for new segments. While little is written, it asks four \
             shards at a time, and each at least every sixteenth time.",
        external_files_scan_interval: Duration = compactor().external_files_scan_interval =>
            "How often each feature group's directory is scanned for Parquet files that other programs wrote there, \
             to import them into its table. In a bucket, an idle group is scanned every twentieth time. 0s disables it.",
        maintenance_interval: Duration = compactor().maintenance_interval =>
            "How often the compactor combines small files and applies retention; it vacuums every 36th time. Tables \
             with a directory per hour, as SageMaker's API creates them, are not combined. 0s disables all of it.",
        scrub_interval: Duration = compactor().scrub_interval =>
            "How often the compactor reads each table, at 8 MiB/s, to find damaged files; 0s disables it.",
        statistics_interval: Duration = compactor().statistics_interval =>
            "Shortest time between two updates of the statistics, drift and expectations of all groups. With 0s they \
             are only updated on request.",
        iceberg_interval: Duration = compactor().iceberg_interval =>
            "Shortest time between two Iceberg metadata files of one table.",
        iceberg_snapshots_max: u32 = granary_offline_store::Settings::default().iceberg_snapshots_max as u32 =>
            "Number of snapshots of an Iceberg table that can be read. Each adds about 500 bytes to every metadata \
             file.",
    }

    /// The query service: SQL and point-in-time joins.
    query: Query if "offline" {
        listen: String = "127.0.0.1:7462".to_owned() =>
            "Address (host:port) of a query service that runs as its own process.",
        memory_limit: Option<ByteCount> = None =>
            "Memory that all queries share. When it is used up, they spill to disk or fail. Defaults to half of the \
             memory budget.",
        spill_limit: ByteCount = ByteCount(granary_query::Settings::default().spill_bytes_max) =>
            "Size of the temporary files of all queries together.",
        max_in_flight: u32 = granary_query::Settings::default().queries_max as u32 =>
            "Limit of concurrent queries. Further queries are refused as overloaded. An eighth is reserved for \
             administrators, and any other principal gets at most half of the rest.",
        max_subscriptions: u32 = granary_query::Settings::default().subscriptions_max as u32 =>
            "Limit of concurrent subscriptions to the changes of feature groups. They are shared as queries are.",
        stall_timeout: Duration = granary_query::Settings::default().stall_timeout =>
            "A query is ended if its client reads no message of the result for this long.",
        max_jobs: u32 = granary_jobs::Settings::default().jobs_max as u32 =>
            "Limit of the jobs, such as loads and purges, that run at a time. Fair sharing can at most double it.",
        workers: Vec<String> = Vec::new() =>
            "Addresses (host:port) of the query services that share large point-in-time joins, including this one. A \
             name stands for all its IP addresses. Without any, each service joins alone.",
    }

    /// The object store that holds the offline store.
    object_store: ObjectStore if "offline" {
        url: Option<String> = None =>
            "URL of the offline store: file:///absolute/path, or s3://, gs:// or az:// with a bucket and a prefix. \
             Defaults to a directory in `node.data_dir`.",
        s3_endpoint: Option<String> = None =>
            "URL of an S3 service other than Amazon's, such as http://127.0.0.1:9000.",
        s3_region: Option<String> = None => "Region of the bucket. Defaults to AWS_REGION.",
        s3_access_key_id: Option<SecretRef> = None =>
            "Reference to the access key, env:NAME or file:/path. Defaults to AWS's chain of credentials.",
        s3_secret_access_key: Option<SecretRef> = None => "Reference to the secret key.",
        s3_allow_http: bool = false => "Whether the endpoint may use plain HTTP.",
        s3_virtual_hosted: bool = false => "Whether the bucket is part of the host name.",
        kms_exempt_groups: Vec<String> = Vec::new() =>
            "Feature groups whose KmsKeyId is not used, for example because S3 refuses it.",
    }

    /// The continuous backup, which the compactor writes.
    backup: Backup if "offline" {
        enabled: bool = true =>
            "Whether the online store is backed up. The bucket then also has the values that go only to the online \
             store.",
        url: Option<String> = None =>
            "URL below which the backup is stored, in `_granary/backup/`. It uses the endpoint and the credentials of \
             `object_store`. Defaults to `object_store.url`.",
        retention: Duration = granary_backup::Settings::default().retention =>
            "How far back every moment can be restored.",
        base_interval: Duration = granary_backup::Settings::default().base_interval =>
            "Longest time between two full copies of a shard. About one copy for each interval is kept.",
        verify_interval: Duration = granary_backup::Settings::default().verify_interval =>
            "How often the compactor verifies the backup. 0s means never.",
        kms_key_id: Option<String> = None =>
            "KMS key with which S3 encrypts the backup. Feature groups with a KmsKeyId need it.",
        temp_dir: Option<PathBuf> = None =>
            "Directory in which verifications and restores replay shards. Defaults to that of the system.",
    }

    /// Encryption of data directories, the backup and temporary files. Routers need no key.
    encryption: Encryption {
        key_file: Option<PathBuf> = None =>
            "File with a wrapping key on each line, as `openssl rand -base64 32` prints it. The first key wraps the \
             data keys. The other keys only unwrap, during a rotation.",
        kms_key_id: Option<String> = None =>
            "Id, alias or ARN of the key in AWS KMS that wraps the data keys. A key file then only unwraps.",
        kms_region: Option<String> = None =>
            "Region of a KMS key that is not given by its ARN. Defaults to AWS_REGION.",
        kms_endpoint: Option<String> = None =>
            "URL of AWS KMS. Defaults to that of the key's region.",
        allow_unencrypted: bool = false =>
            "Whether a node with a key starts on a data directory that is not encrypted, and leaves it so.",
    }

    /// The consumer, which reads the topics of sources.
    kafka: Kafka if "kafka" {
        connections: Option<PathBuf> = None =>
            "TOML file with the Kafka clusters that sources can name, as in docs/guides/kafka.md. It is read again every ten \
             seconds. `granary consumer` needs it, and with it `granary dev` runs a consumer too.",
        query_service: String = "127.0.0.1:7462".to_owned() =>
            "Address (host:port) of a query service, which a consumer asks for purged records, and in a replay for later writes. \
             `granary dev` asks itself.",
    }

    /// The Athena API.
    athena: Athena if "offline" {
        output_location: Option<String> = None =>
            "Where the results of queries are stored that name no location, such as s3://results/athena/. If it is \
             not set, each query must name one, as on AWS.",
        max_queued: u32 = granary_aws_compat::Settings::default().queries_waiting_max as u32 =>
            "Limit of queued queries. Further queries are refused as too many.",
    }

    /// The S3 API.
    s3: S3 if "offline" {
        enabled: Option<bool> = None =>
            "Whether this process answers S3 calls from the object store. Defaults to true if the object store is a \
             directory, and to false otherwise.",
    }

    /// The SageMaker API.
    sagemaker: Sagemaker {
        account_id: String = router().account_id => "Account in ARNs and offline paths, 12 digits.",
        region: String = router().region => "Region in ARNs and offline paths.",
        default_s3_uri: String = router().default_s3_uri =>
            "Where the history of a feature group is stored if the request that creates it names no location. If the \
             object store is a directory, bucket and prefix are directories in it.",
    }

    /// Authentication and authorization.
    auth: Auth {
        access_keys: Option<SecretRef> = None =>
            "Reference to the access keys, env:NAME or file:/path, with `ID SECRET [PRINCIPAL [ROLE,…]] [expires=TIME]` on each \
             line. A file that does not exist is created, with a key for the administrator. See \
             docs/operations/security.md.",
        issuers: Option<PathBuf> = None => "TOML file with the issuers whose tokens (OIDC, Kubernetes) are accepted.",
        client_certificates: bool = false =>
            "Whether a client certificate under `tls.ca` with a SPIFFE name identifies a caller.",
        administrators: Vec<String> = granary_auth::Settings::default().administrators =>
            "Principals that may do everything, whatever the policies say: their names, or `role:` and the name of a \
             role.",
        allow_anonymous: bool = false =>
            "Whether callers without credentials may do everything although authentication is configured, while \
             clients are moved to it.",
        insecure: bool = false =>
            "Whether a process that admits everybody may listen on other addresses than loopback (`--insecure`).",
        allowed_hosts: Vec<String> = Vec::new() =>
            "Further host names under which a process that admits everybody answers, such as that of a proxy: \
             `features.example.com`, `*.example.com` or `*`. See docs/operations/security.md.",
        audit_log: Option<PathBuf> = None =>
            "File to which changes of the control plane are appended, as JSON lines. Defaults to the log.",
        reload_interval: Duration = granary_auth::Settings::default().reload_interval =>
            "How often the file of access keys is read.",
    }

    /// TLS on all ports of the process, and to the other processes.
    tls: Tls {
        certificate: Option<PathBuf> = None =>
            "PEM file with the certificate chain of this process. It turns TLS on for all its ports.",
        key: Option<PathBuf> = None => "PEM file with the private key of the certificate.",
        ca: Option<PathBuf> = None =>
            "PEM file with the roots that the certificates of other processes and of clients must lead to.",
        peer_name: String = granary_tls::PEER_NAME.to_owned() =>
            "DNS name that the certificates of Granary's processes have, and no others.",
        mode: granary_tls::Mode = granary_tls::Settings::default().mode =>
            "With `permissive`, ports also accept plain text, and processes without TLS are called without it. This \
             moves a running cluster to TLS.",
        reload_interval: Duration = granary_tls::Settings::default().reload_interval =>
            "How often the three files are read.",
    }

    /// How routers and query services stop.
    shutdown: Shutdown {
        // Kubernetes needs a second or two until no new connection arrives, and kills a pod 30 s after SIGTERM.
        initial_wait: Duration = Duration::from_secs(8) =>
            "How long a router or query service still serves after SIGTERM, at most 10m. `/readyz` fails meanwhile, \
             so that load balancers send new requests elsewhere. Ctrl-C or a second signal ends the wait.",
    }

    /// The memory of the process.
    memory: Memory {
        limit: Option<ByteCount> = None =>
            "Memory that this process may use. From 80 % of it on, nodes slow writes down; from 90 % on, processes \
             refuse new writes and queries. Defaults to the limit of the container (cgroup), and without one to the \
             memory of the machine. The memory budget, of which other settings are parts, is this limit, or a quarter \
             of a machine's memory. `granary dev` divides it among its services.",
    }

    /// Logs, which go to standard error.
    log: Log {
        filter: String = "info".to_owned() =>
            "What is logged to standard error: a level, or directives such as info,granary_node=debug.",
        format: LogFormat = LogFormat::Text => "Format of log lines.",
        slow_request: Duration = Duration::from_millis(500) =>
            "A request to a router that takes this long is logged, with where its time went. 0s logs no request.",
        slow_query: Duration = Duration::from_secs(30) =>
            "A query or a job that takes this long is logged, with where its time went. 0s logs no query and no job.",
    }

    /// OpenTelemetry traces, which routers and query services export.
    traces: Traces {
        endpoint: Option<String> = None =>
            "URL of a collector that takes OTLP over gRPC, such as `http://collector:4317`. Without it, no trace is \
             exported.",
        ca: Option<PathBuf> = None =>
            "PEM file with the roots that a collector with https is verified by. Defaults to the roots of the system.",
        sample_one_in: u32 = 100 =>
            "One in this many requests, queries and jobs without a `traceparent` is exported. 0 samples none.",
        max_requested_per_second: u32 = 100 =>
            "How many traces a process exports per second for one principal whose `traceparent` is sampled. All \
             principals together get ten times as many.",
    }

    /// Metrics and probes of the roles that have no public API.
    metrics: Metrics {
        listen: String = "127.0.0.1:7463".to_owned() =>
            "Address (host:port) of /metrics, /livez and /readyz of node, compactor, consumer and query service. The router \
             serves them on its own port.",
    }
}

// The defaults of the roles.

fn node() -> granary_node::Settings {
    granary_node::Settings::new(PathBuf::new(), String::new(), Vec::new())
}

fn router() -> granary_router::Settings {
    granary_router::Settings::default()
}

#[cfg(feature = "offline")]
fn compactor() -> granary_compactor::Settings {
    granary_compactor::Settings::default()
}

/// The environment variable that sets the key at `path`.
pub(super) fn variable(path: &str) -> String {
    format!("GRANARY__{}", path.replace('.', "__").to_ascii_uppercase())
}
