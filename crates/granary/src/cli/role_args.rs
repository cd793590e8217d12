//! The flags of the commands that start roles. `settings` turns them into configuration keys.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary demo --nodes 5 --shards 8")]
pub(crate) struct DemoArgs {
    #[command(flatten)]
    pub(crate) size: SizeArgs,
    /// Directory with flights.parquet and weather.parquet [default: tests/data/nycflights of the repository]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Use a running cluster, such as http://127.0.0.1:7460, instead of starting one
    #[arg(long, value_name = "URL", conflicts_with_all = ["nodes", "shards", "data_dir"])]
    pub(crate) against: Option<String>,
    /// Data directory of the cluster [default: a temporary directory, which is removed at the end]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  granary dev --nodes 5 --shards 8 --data-dir /var/tmp/granary\n  \
    granary dev --listen 0.0.0.0:7460 --set auth.access_keys=file:keys")]
pub(crate) struct DevArgs {
    #[command(flatten)]
    pub(crate) size: SizeArgs,
    /// Data directory of the cluster [default: ./granary-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address of the public API [default: 127.0.0.1:7460]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Write to the offline store as soon as a client waits for it, and not only after `compactor.flush_interval`
    #[arg(long)]
    pub(crate) flush_on_wait: bool,
}

/// The size of a cluster in one process.
#[derive(Debug, Args)]
pub(crate) struct SizeArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(crate) nodes: u32,
    /// Number of shards of a new cluster [default: 3]
    #[arg(long)]
    pub(crate) shards: Option<u32>,
}

#[derive(Debug, Args)]
#[command(after_help = "Example, the first of three nodes:\n  \
    granary node --data-dir /data/0 --listen 127.0.0.1:7461 --seeds 127.0.0.1:7461,127.0.0.1:7471,127.0.0.1:7481")]
pub(crate) struct NodeArgs {
    /// Data directory of this node
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address of the node's internal services
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Address at which the other processes reach this node [default: --listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Failure domain of this node, such as its availability zone
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// Number of shards of a new cluster
    #[arg(long)]
    pub(crate) shards: Option<u32>,
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
    #[command(flatten)]
    pub(crate) metrics: MetricsArgs,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  granary router --listen 0.0.0.0:7460 --seeds 127.0.0.1:7461 --set auth.access_keys=file:keys"
)]
pub(crate) struct RouterArgs {
    /// Address of the public API
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary compactor --seeds 127.0.0.1:7461 --object-store s3://lake/granary")]
pub(crate) struct CompactorArgs {
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    #[command(flatten)]
    pub(crate) metrics: MetricsArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    granary query --listen 127.0.0.1:7462 --seeds 127.0.0.1:7461 --object-store s3://lake/granary")]
pub(crate) struct QueryArgs {
    /// Address of the query service
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    #[command(flatten)]
    pub(crate) metrics: MetricsArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary consumer --seeds 127.0.0.1:7461 --connections kafka.toml")]
pub(crate) struct ConsumerArgs {
    /// TOML file with the Kafka clusters that sources can name
    #[arg(long, value_name = "FILE")]
    pub(crate) connections: Option<String>,
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
    #[command(flatten)]
    pub(crate) metrics: MetricsArgs,
}

/// The cluster to join.
#[derive(Debug, Args)]
pub(crate) struct SeedArgs {
    /// Addresses of the nodes that form a new cluster, separated by commas; the same for all processes
    #[arg(long, value_name = "HOST:PORT,…")]
    pub(crate) seeds: Option<String>,
}

/// The location of the offline store.
#[derive(Debug, Args)]
pub(crate) struct ObjectArgs {
    /// URL of the offline store: file:///path or s3://bucket/prefix
    #[arg(long, value_name = "URL")]
    pub(crate) object_store: Option<String>,
}

/// The port for metrics of roles that have no public API.
#[derive(Debug, Args)]
pub(crate) struct MetricsArgs {
    /// Address of /metrics, /livez and /readyz
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) metrics: Option<String>,
}
