//! Settings of the query service.

use std::path::PathBuf;
use std::time::Duration;

use granary_runtime::MemoryUse;
use tokio::runtime::Handle;

/// The stack size of a query thread. In a debug build, the deepest statement that is accepted needs about 15 KiB for
/// each of its operators.
pub const STACK_BYTES: usize = 256 << 20;

/// Settings of a query service.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The runtime on which queries run, with other threads than those that serve requests. `None` uses the caller's
    /// runtime, for tests and for processes that do nothing else.
    pub tokio_runtime: Option<Handle>,
    /// The memory of all queries together, in bytes: that of DataFusion's operators, which spill to disk or fail when
    /// it is used up, and that of point-in-time joins.
    pub memory_bytes_max: usize,
    /// The memory that the process uses. When it runs short of it, queries spill instead of growing, and new ones are
    /// refused.
    pub memory: MemoryUse,
    /// The size of all queries' temporary files together, in bytes.
    pub spill_bytes_max: u64,
    /// The directory for temporary files; `None` is that of the system.
    pub spill_dir: Option<PathBuf>,
    /// Whether temporary files are encrypted even if the cluster has no wrapping key.
    pub encrypts_spills: bool,
    /// The most concurrent queries. As many other calls, such as `WaitForOffline`, may run. Further calls are refused
    /// as overloaded.
    pub queries_max: usize,
    /// The most concurrent subscriptions. While a subscription reads the history, it also counts as a query.
    pub subscriptions_max: usize,
    /// The parallelism of one query: DataFusion's target partitions.
    pub partitions: usize,
    /// The longest time that a query may take, even if the caller's deadline is later.
    pub query_time_max: Duration,
    /// A query is ended if its client takes no message of the response for this long.
    pub stall_timeout: Duration,
    /// The approximate size limit of a response message, in bytes. The default is half of the 4 MiB that gRPC clients
    /// accept by default.
    pub message_bytes_max: usize,
    /// How many messages of one response are buffered for a slow client.
    pub messages_waiting_max: usize,
    /// The number of offline tables that are kept open between queries.
    pub tables_open_max: usize,
    /// The most feature groups in one join.
    pub joins_max: usize,
    /// The addresses (`host:port`) of the query services that share large joins. A name stands for all its IP addresses.
    pub workers: Vec<String>,
    /// How long `WaitForOffline` waits by default.
    pub wait_default: Duration,
    /// The longest pause between two polls of the nodes by a reader that waits.
    pub wait_poll_interval: Duration,
    /// The timeout of each of its calls to a node.
    pub node_call_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tokio_runtime: None,
            memory_bytes_max: 2 << 30,
            memory: MemoryUse::default(),
            spill_bytes_max: 16 << 30,
            spill_dir: None,
            encrypts_spills: false,
            queries_max: 16,
            subscriptions_max: 64,
            partitions: std::thread::available_parallelism().map_or(2, usize::from),
            query_time_max: Duration::from_secs(30 * 60),
            stall_timeout: Duration::from_secs(60),
            message_bytes_max: 2 << 20,
            messages_waiting_max: 2,
            tables_open_max: 256,
            joins_max: granary_catalog::SERVICE_SELECTION_COUNT_MAX,
            workers: Vec::new(),
            wait_default: Duration::from_secs(60),
            wait_poll_interval: Duration::from_millis(100),
            node_call_timeout: Duration::from_secs(2),
        }
    }
}
