//! Node settings.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use granary_consensus::MemoryDisk;
use granary_encryption::WrappingKeys;
use granary_runtime::MemoryUse;
use granary_store::Engine;

/// The storage of a simulated node, instead of files. It outlives the node and loses in a crash what was not synced.
#[derive(Debug, Clone)]
pub struct Simulated {
    /// The storage engine, instead of sled.
    pub engine: Arc<dyn Engine>,
    /// The disk of the Raft log.
    pub logs: MemoryDisk,
}

/// A node's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The directory of all the node's files.
    pub data_dir: PathBuf,
    /// The keys that wrap the data key of the directory. With a key, a new directory is encrypted.
    pub wrapping_keys: WrappingKeys,
    /// Whether the node starts in spite of a key if its directory is not encrypted.
    pub allows_unencrypted: bool,
    /// host:port under which the other nodes reach this one.
    pub advertise: String,
    /// host:port of the nodes that initialize the cluster: the same list in the same order on each of them.
    pub seeds: Vec<String>,
    /// How many shards a new cluster gets.
    pub shards: u32,
    /// How many replicas each shard should have. It begins with at most one on each seed.
    pub replicas: u32,
    /// Whether a new cluster serves nothing until a restore has filled it.
    pub awaits_restore: bool,
    /// The failure domain of this node, or empty. The replicas of a group are spread over as many as possible.
    pub zone: String,
    /// The machine that this node runs on, or empty. Nodes that share a machine are reported.
    pub machine: String,
    /// How long a node may be down before its replicas are replaced.
    pub node_lost_after: Duration,
    /// The most moves of replicas in progress in the whole cluster. Repairs do not wait for other moves.
    pub moves_max: usize,
    /// Only for tests: keeps the rows in memory instead of in sled, and fills them from the SSTables at every start.
    pub is_engine_in_memory: bool,
    /// Only set for a node in a simulation.
    pub simulated: Option<Simulated>,
    /// The size of sled's page cache, for the whole node.
    pub sled_cache_bytes: u64,
    /// Settings of the replicas' stores, which share the memory that they name.
    pub shard: granary_online_store::Settings,
    /// The memory of the Raft log, in bytes.
    pub raft_log_memory_bytes: usize,
    /// The memory for the ids of recent writes of all replicas, in bytes.
    pub write_ids_bytes: usize,
    /// How long the id of a write is kept even if that memory is used up, because the write may still be retried.
    pub write_ids_kept: Duration,
    /// The memory that the process uses. When it runs short of it, the node slows writes down, and then refuses them.
    pub memory: MemoryUse,
    /// Settings of each replica's Raft group.
    pub consensus: granary_consensus::Settings,
    /// How long an event may stay in the open segment before the segment is sealed and the compactor can read it.
    pub seal_interval: Duration,
    /// A segment that reaches this many bytes is sealed at once.
    pub seal_bytes: u64,
    /// The most bytes of writes in one Raft entry.
    pub entry_bytes_max: usize,
    /// The most Raft entries of one shard in flight.
    pub entries_in_flight_max: usize,
    /// The most writes queued at the leader of one shard. More are refused as overloaded.
    pub queued_writes_max: usize,
    /// The most bytes of writes queued at the leaders of all shards on this node.
    pub queued_bytes_max: usize,
    /// How often a leader scans its rows for expired records.
    pub expiry_interval: Duration,
    /// When expired records and dead cells are removed.
    pub sweep: granary_online_store::SweepSettings,
    /// The percentage of read keys whose records are kept as a sample of what was served.
    pub served_sample_percent: u32,
    /// Evaluates the keys and the arguments of views.
    pub expressions: Arc<dyn granary_expressions::Engine>,
    /// How often a leader checks that the other replicas have the same state (RG-2).
    pub compare_interval: Duration,
    /// How often each replica reads all its SSTables, to find damage.
    pub scrub_interval: Duration,
    /// A leader transfers leadership when its disk has synced nothing, or it has applied nothing, for this time.
    pub stall_timeout: Duration,
    /// How long the preferred leader of a shard must have kept up before leadership is transferred back to it.
    pub preferred_leader_wait: Duration,
    /// How long a read waits for its replica to catch up. After that the router tries another replica.
    pub read_wait: Duration,
}

impl Settings {
    /// Defaults that suit a laptop, for a node in `data_dir` that other nodes reach at `advertise`.
    pub fn new(data_dir: PathBuf, advertise: String, seeds: Vec<String>) -> Self {
        let replicas = u32::try_from(seeds.len().clamp(1, 3)).expect("1 to 3");
        Self {
            data_dir,
            wrapping_keys: WrappingKeys::default(),
            allows_unencrypted: false,
            advertise,
            seeds,
            shards: 3,
            replicas,
            awaits_restore: false,
            zone: String::new(),
            machine: String::new(),
            node_lost_after: Duration::from_secs(300),
            moves_max: 4,
            is_engine_in_memory: false,
            simulated: None,
            sled_cache_bytes: 256 << 20,
            shard: granary_online_store::Settings::default(),
            raft_log_memory_bytes: 32 << 20,
            write_ids_bytes: 128 << 20,
            write_ids_kept: Duration::from_secs(60),
            memory: MemoryUse::default(),
            consensus: granary_consensus::Settings::default(),
            seal_interval: Duration::from_millis(500),
            seal_bytes: 1 << 20,
            entry_bytes_max: 1 << 20,
            entries_in_flight_max: 4,
            queued_writes_max: 65_536,
            queued_bytes_max: 64 << 20,
            expiry_interval: Duration::from_secs(60),
            sweep: granary_online_store::SweepSettings::default(),
            served_sample_percent: 1,
            expressions: Arc::new(granary_expressions::NoEngine),
            compare_interval: Duration::from_secs(10),
            scrub_interval: Duration::from_hours(24),
            // Longer than a sync takes on a busy disk, and as long as followers wait for a dead leader.
            stall_timeout: Duration::from_secs(3),
            // Longer than a restarted node takes to warm its caches.
            preferred_leader_wait: Duration::from_secs(20),
            // Shorter than the router's timeout for one replica, so that it learns of the lag and asks another.
            read_wait: Duration::from_secs(2),
        }
    }
}
