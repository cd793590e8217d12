//! Router settings: timeouts, retries, and the bounds of queues and batches.

use std::sync::Arc;
use std::time::Duration;

use granary_runtime::MemoryUse;
use granary_shard_client::Settings as ReplicaSettings;
use granary_types::EventTime;

/// The settings of a router. The defaults suit a laptop and a small cluster.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The request timeout (`router.request_timeout`), if the caller sets no shorter one.
    pub request_timeout: Duration,
    /// How replicas are called: timeouts, the retry budget and hedging. The timeout of one call is longer than it takes
    /// to replace a leader that hangs (about 2 s), because until then the other replicas redirect to that leader, and a
    /// call to it would time out again.
    pub replicas: ReplicaSettings,
    /// The most attempts of a request, each of which calls the replicas of its shard. With the longest pause of 0.5 s,
    /// 3/4 of it on average, 64 attempts last longer than the deadline. The bound is for a shard that refuses each
    /// attempt at once.
    pub attempts_max: u32,
    /// The pause after the first attempt. It doubles with each attempt, but stays at 0.1 s for about a second.
    pub backoff_min: Duration,
    /// The longest pause between two attempts.
    pub backoff_max: Duration,
    /// The most requests in flight in the whole router. Each entry of a batch of writes counts as one.
    pub requests_in_flight_max: usize,
    /// The router sheds load while nearly all small reads take longer than this.
    pub overload_latency: Duration,
    /// The memory that the process uses. When it runs short of it, new requests are refused.
    pub memory: MemoryUse,
    /// The most writes that are queued for one shard.
    pub queued_writes_max: usize,
    /// The most bytes of writes that are queued for one shard or in flight to it.
    pub queued_bytes_max: usize,
    /// The most writes in one request to a shard.
    pub batch_writes_max: usize,
    /// The most bytes of writes in one request to a shard. A single larger write is sent alone.
    pub batch_bytes_max: usize,
    /// The most write requests in flight to one shard. Meanwhile, further writes are queued for the next one.
    pub batches_in_flight_max: usize,
    /// The most entries in one batch of writes.
    pub batch_entries_max: usize,
    /// The most writes of one stream without an outcome. Further writes are not read from the stream until some have
    /// theirs. A cluster with few shards gets fewer.
    pub ingest_writes_max: usize,
    /// The most bytes of their rows. A single larger write is sent alone.
    pub ingest_bytes_max: usize,
    /// The most keys in one batch of reads.
    pub read_keys_max: usize,
    /// The most keys in one request to a node.
    pub read_request_keys_max: usize,
    /// The most keys in one request that several reads share. A node reads rows in memory without a pause, which takes
    /// about 0.2 ms for this many keys.
    pub shared_read_keys_max: usize,
    /// The most such requests in flight to one node. Meanwhile, further reads are queued for the next one.
    pub shared_reads_in_flight_max: usize,
    /// The most requests that one batch of reads has in flight.
    pub read_fan_out_max: usize,
    /// How far ahead of the router's clock an event time may be. A later one is a mistake, such as a wrong unit, and
    /// would prevent every later write from becoming the record's latest value.
    pub event_time_ahead_max: Duration,
    /// The most feature groups. If there are as many, creating another one is refused; 0 for the limit of the catalog.
    pub feature_groups_max: u32,
    /// Parses definitions, and evaluates the expressions of feature services. By default both are refused.
    pub expressions: Arc<dyn granary_expressions::Engine>,
    /// Without it, groups with a history are refused: no compactor would empty their change logs.
    pub has_offline_store: bool,
    /// Validates policies. By default they are refused.
    pub policy_engine: Arc<dyn granary_auth::PolicyEngine>,
    /// How long a change of the catalog waits until the router's own catalog shows it.
    pub catalog_wait: Duration,
    /// The AWS account in the locations and ARNs of feature groups.
    pub account_id: String,
    /// The AWS region in the locations and ARNs of feature groups.
    pub region: String,
    /// Where the offline data of a group is stored if its creation names no location: `s3://bucket/prefix`.
    pub default_s3_uri: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(10),
            replicas: ReplicaSettings::default(),
            attempts_max: 64,
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(500),
            requests_in_flight_max: 16_384,
            overload_latency: Duration::from_millis(25),
            memory: MemoryUse::default(),
            queued_writes_max: 8_192,
            queued_bytes_max: 64 << 20,
            batch_writes_max: 1_024,
            batch_bytes_max: 1 << 20,
            batches_in_flight_max: 2,
            batch_entries_max: 1_000,
            ingest_writes_max: 8_192,
            ingest_bytes_max: 16 << 20,
            read_keys_max: 10_000,
            read_request_keys_max: 1_000,
            shared_read_keys_max: 256,
            shared_reads_in_flight_max: 2,
            read_fan_out_max: 16,
            event_time_ahead_max: EventTime::DEFAULT_AHEAD_MAX,
            feature_groups_max: 1_000,
            expressions: Arc::new(granary_expressions::NoEngine),
            has_offline_store: true,
            policy_engine: Arc::new(granary_auth::NoPolicyEngine::default()),
            catalog_wait: Duration::from_secs(5),
            account_id: "000000000000".into(),
            region: "us-east-1".into(),
            default_s3_uri: "s3://granary".into(),
        }
    }
}
