//! The table of configuration keys: for each its help, how it is set and how it is printed.

use toml::Value;

use super::Config;
use super::setting::Setting;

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

/// The name of a field's type, taken from an accessor of the field.
const fn kind_of<T: Setting>(_: fn(&Config) -> &T) -> &'static str {
    T::KIND
}

macro_rules! keys {
    ($($section:ident . $name:ident: $help:literal,)*) => {
        /// All keys, by section, in the order of the reference.
        pub(super) const KEYS: &[Key] = &[$(Key {
            section: stringify!($section),
            name: stringify!($name),
            kind: kind_of(|config| &config.$section.$name),
            help: $help,
            set_toml: |config, value| {
                config.$section.$name = Setting::from_toml(value)?;
                Ok(())
            },
            set_text: |config, text| {
                config.$section.$name = Setting::from_text(text)?;
                Ok(())
            },
            show: |config| config.$section.$name.show(),
        },)*];
    };
}

keys! {
    cluster.seeds:
        "Addresses (host:port) of the nodes that form a new cluster. All processes need the same list in the same \
         order, and use it to find the cluster.",
    cluster.shards:
        "Number of shards of a new cluster, 1 to 1024. It cannot be changed later. Defaults to 64, which suits 3 to \
         about 20 nodes, and to 3 under `granary dev`.",
    cluster.replicas:
        "Replicas of each shard: 1, 3, 5 or 7. If there are fewer seeds, each shard has one replica for each seed.",
    cluster.node_lost_after:
        "How long a node may be down before its replicas are replaced on other nodes. Give all nodes the same value.",
    cluster.max_moves:
        "How many replicas are moved at a time in the whole cluster. Repairs do not wait for other moves. Give all \
         nodes the same value.",
    node.data_dir:
        "Directory for everything this node stores: identity, Raft logs, snapshots and the storage engine. Under \
         `granary dev` it has a directory for each node and one for the offline store.",
    node.listen: "Address (host:port) of the node's internal services.",
    node.advertise:
        "Address (host:port) at which the other processes reach this node. Defaults to `node.listen`. If that means \
         all interfaces, such as 0.0.0.0:7461, it defaults to the seed that is this machine, or else to the IP address \
         from which this machine reaches the seeds.",
    node.zone:
        "Failure domain of this node, such as its availability zone or rack. The replicas of a shard are spread over \
         as many zones as possible.",
    node.snapshot_bytes_per_second: "Highest rate at which a snapshot is sent to one new or lagging replica.",
    node.storage_engine:
        "Storage engine of the online store. docs/engines.md compares them. If it changes, the node removes the old \
         engine's directory at its next start and rebuilds the rows.",
    node.memtable_bytes:
        "Limit of the memtables of all replicas together, which hold writes until they are flushed to the storage \
         engine. Defaults to 10 % of the memory budget.",
    node.sled_cache_bytes: "Size of sled's page cache. Defaults to 10 % of the memory budget.",
    node.fjall_cache_bytes: "Size of fjall's block cache and memtables. Defaults to 10 % of the memory budget.",
    node.row_cache_bytes:
        "Limit of the row caches of all replicas together. Defaults to 10 % of the memory budget. They shrink while the \
         process uses more than 80 % of its memory.",
    node.change_log_budget_bytes:
        "Limit of the change logs of all replicas together, which grow while the compactor or the object store is away. \
         Defaults to 30 % of the memory budget. Each shard may use its part of the smallest budget among the nodes with \
         its replicas: they report an alert at 50 %, delay writes at 75 %, and refuse writes to the offline store at \
         95 %.",
    node.change_log_seal_interval:
        "Longest time until an event's segment of the change log is sealed, after which the compactor can read it. \
         With 32 or more replicas on a node, it is multiplied by a sixteenth of their number, at most by 16.",
    node.change_log_seal_bytes: "Size at which a segment of the change log is sealed at once.",
    node.expiry_interval:
        "How often the leader of a shard scans its rows to remove expired records from the online store and mark them \
         as deleted in the offline store. Reads check the expiry themselves, to the second.",
    node.expiry_grace:
        "Time between a record's expiry and its removal. Must be longer than the largest difference between the \
         clocks of nodes and routers.",
    node.served_sample_percent:
        "Percentage of read records, 0 to 100, that the node keeps in memory as a sample, by which served values are \
         compared with training sets.",
    node.snapshot_after_entries:
        "Number of Raft entries after which a replica takes a snapshot. The Raft log is then purged up to it. With \
         more than four replicas on a node, it is divided by a quarter of their number, down to 200.",
    node.raft_heartbeat_interval: "How often a leader sends heartbeats.",
    node.raft_election_timeout_min:
        "A follower that receives no heartbeat, and cannot find out why, starts an election after \
         `raft_election_timeout_max` plus a random time between this and that.",
    node.raft_election_timeout_max: "See `raft_election_timeout_min`.",
    router.listen: "Address (host:port) of the public API: gRPC, SageMaker wire protocol, health, reflection, metrics.",
    router.request_timeout:
        "Timeout of requests whose caller sets none. After a timeout the outcome of a write is unknown.",
    router.max_in_flight:
        "Limit of concurrent requests. Each entry of a batch of writes counts as one, and so do each hundred records \
         of a read. Further requests are refused as overloaded. Slow reads may use half of the limit.",
    router.retry_budget_percent:
        "Retries that are allowed, in percent of the requests that nodes answer. Further retries wait, so that an \
         outage does not multiply the load. 100 retries a second are always allowed.",
    router.hedge_reads:
        "Whether a read that any replica may answer is sent to a second one if the first takes longer than 95 % of \
         reads do. This shortens the tail latency at the levels session, bounded staleness and eventual, and costs up \
         to 5 % more reads.",
    router.event_time_ahead_max:
        "How far ahead of the router's clock an event time may be. Writes beyond it are refused, because their event \
         time is usually in a wrong unit, and no later write could replace the record's latest value. A hard delete \
         may have any event time.",
    router.feature_groups_max:
        "Number of feature groups from which on the router refuses to create another; 0 sets no limit except the \
         catalog's size of 32 MiB. Each router applies its own setting.",
    compactor.flush_interval: "Longest time between the sealing of an event and its commit to the offline store.",
    compactor.flush_bytes:
        "Size of the collected events at which they are committed at once. Defaults to 10 % of the memory budget, at \
         most 64MiB.",
    compactor.poll_interval:
        "How often the compactor asks the change logs for new segments. While little is written, it asks four shards \
         at a time, and each at least every sixteenth time.",
    compactor.external_files_scan_interval:
        "How often each feature group's directory is scanned for Parquet files that other programs wrote there, to \
         import them into its table; 0s disables it.",
    compactor.maintenance_interval:
        "How often the compactor combines small files and applies retention; it vacuums every 36th time. Tables with a \
         directory per hour, as SageMaker's API creates them, are not combined. 0s disables all of it.",
    compactor.statistics_interval:
        "Shortest time between two updates of the statistics, drift and expectations of all groups. With 0s they are \
         only updated on request.",
    compactor.iceberg_interval: "Shortest time between two Iceberg metadata files of one table.",
    compactor.iceberg_snapshots_max:
        "Number of snapshots of an Iceberg table that can be read. Each adds about 500 bytes to every metadata file.",
    query.listen: "Address (host:port) of a query service that runs as its own process.",
    query.memory_limit:
        "Memory that all queries share. When it is used up, they spill to disk or fail. Defaults to half of the memory \
         budget.",
    query.spill_limit: "Size of the temporary files of all queries together.",
    query.max_in_flight: "Limit of concurrent queries. Further queries are refused as overloaded.",
    query.workers:
        "Addresses (host:port) of the query services that share large point-in-time joins, including this one. A name \
         stands for all its IP addresses. Without any, each service joins alone.",
    object_store.url:
        "URL of the offline store: file:///absolute/path or s3://bucket/prefix. Defaults to a directory in \
         `node.data_dir`.",
    object_store.s3_endpoint: "URL of an S3 service other than Amazon's, such as http://127.0.0.1:9000.",
    object_store.s3_region: "Region of the bucket. Defaults to AWS_REGION.",
    object_store.s3_access_key_id:
        "Reference to the access key, env:NAME or file:/path. Defaults to the usual AWS variables.",
    object_store.s3_secret_access_key: "Reference to the secret key.",
    object_store.s3_allow_http: "Whether the endpoint may use plain HTTP.",
    object_store.s3_virtual_hosted: "Whether the bucket is part of the host name.",
    object_store.kms_exempt_groups: "Feature groups whose KmsKeyId is not used, for example because S3 refuses it.",
    athena.output_location:
        "Where the results of queries are stored that name no location, such as s3://results/athena/. If it is not \
         set, each query must name one, as on AWS.",
    athena.max_queued: "Limit of queued queries. Further queries are refused as too many.",
    s3.enabled:
        "Whether this process answers S3 calls from the object store. Defaults to true if the object store is a \
         directory, and to false otherwise.",
    sagemaker.account_id: "Account in ARNs and offline paths, 12 digits.",
    sagemaker.region: "Region in ARNs and offline paths.",
    sagemaker.default_s3_uri:
        "Where the history of a feature group is stored if the request that creates it names no location. If the \
         object store is a directory, bucket and prefix are directories in it.",
    auth.access_keys:
        "Reference to the access keys, env:NAME or file:/path, with `ID SECRET [PRINCIPAL [ROLE,…]]` on each line. A \
         file that does not exist is created, with a key for the administrator. See docs/operations/security.md.",
    auth.issuers: "TOML file with the issuers whose tokens (OIDC, Kubernetes) are accepted.",
    auth.client_certificates: "Whether a client certificate under `tls.ca` with a SPIFFE name identifies a caller.",
    auth.administrators:
        "Principals that may do everything, whatever the policies say: their names, or `role:` and the name of a role.",
    auth.allow_anonymous:
        "Whether callers without credentials may do everything although authentication is configured, while clients \
         are moved to it.",
    auth.insecure: "Whether a process that admits everybody may listen on other addresses than loopback (`--insecure`).",
    auth.allowed_hosts:
        "Further host names under which a process that admits everybody answers, such as that of a proxy: \
         `features.example.com`, `*.example.com` or `*`. See docs/operations/security.md.",
    auth.audit_log: "File to which changes of the control plane are appended, as JSON lines. Defaults to the log.",
    auth.reload_interval: "How often the file of access keys is read.",
    tls.certificate: "PEM file with the certificate chain of this process. It turns TLS on for all its ports.",
    tls.key: "PEM file with the private key of the certificate.",
    tls.ca: "PEM file with the roots that the certificates of other processes and of clients must lead to.",
    tls.peer_name: "DNS name that the certificates of Granary's processes have, and no others.",
    tls.mode:
        "With `permissive`, ports also accept plain text, and processes without TLS are called without it. This moves \
         a running cluster to TLS.",
    tls.reload_interval: "How often the three files are read.",
    shutdown.initial_wait:
        "How long a router or query service still serves after SIGTERM, at most 10m. `/readyz` fails meanwhile, so \
         that load balancers send new requests elsewhere. Ctrl-C or a second signal ends the wait.",
    memory.limit:
        "Memory that this process may use. From 80 % of it on, nodes slow writes down; from 90 % on, processes refuse \
         new writes and queries. Defaults to the limit of the container (cgroup), and without one to the memory of the \
         machine. The memory budget, of which other settings are parts, is this limit, or a quarter of a machine's \
         memory. `granary dev` divides it among its services.",
    log.filter: "What is logged to standard error: a level, or directives such as info,granary_node=debug.",
    log.format: "Format of log lines.",
    metrics.listen:
        "Address (host:port) of /metrics, /livez and /readyz of node, compactor and query service. The router serves \
         them on its own port.",
}

/// The environment variable that sets the key at `path`.
pub(super) fn variable(path: &str) -> String {
    format!("GRANARY__{}", path.replace('.', "__").to_ascii_uppercase())
}
