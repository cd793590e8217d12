//! The commands that start roles, and the flags that set configuration keys.

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub use crate::config::SettingArgs;
use crate::config::Sources;

/// The commands that run until they are asked to stop.
#[derive(Debug, Subcommand)]
pub enum Role {
    /// Run a cluster in one process until Ctrl-C; the data is kept
    Dev(DevArgs),
    /// Run a node, which hosts replicas of shards and of the meta group
    Node(NodeArgs),
    /// Run a router, which serves the public API and has no state
    Router(RouterArgs),
    /// Run a compactor, which writes the change logs to the offline store
    Compactor(CompactorArgs),
    /// Run a query service, which answers SQL and point-in-time joins over the offline store
    Query(QueryArgs),
    /// Run a consumer, which writes the messages of Kafka's topics to feature groups
    Consumer(ConsumerArgs),
    /// Run the Kubernetes controller of the Helm chart, which adds, drains and restarts nodes
    Controller {
        /// Name of the nodes' StatefulSet and of its disruption budget, in the namespace of this pod
        #[arg(long, value_name = "NAME")]
        stateful_set: String,
    },
}

impl Role {
    /// Adds the flags that set configuration keys.
    pub fn add_flags(&self, sources: &mut Sources) {
        match self {
            Self::Dev(args) => {
                args.size.add_flags(sources);
                sources.flag("--data-dir", "node.data_dir", args.data_dir.as_ref().map(|dir| dir.display()));
                sources.flag("--listen", "router.listen", args.listen.as_ref());
            }
            Self::Node(args) => {
                sources.flag("--data-dir", "node.data_dir", args.data_dir.as_ref().map(|dir| dir.display()));
                sources.flag("--listen", "node.listen", args.listen.as_ref());
                sources.flag("--zone", "node.zone", args.zone.as_ref());
                sources.flag("--advertise", "node.advertise", args.advertise.as_ref());
                sources.flag("--shards", "cluster.shards", args.shards);
                sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
                sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
            }
            Self::Router(args) => {
                sources.flag("--listen", "router.listen", args.listen.as_ref());
                sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
            }
            Self::Query(args) => {
                sources.flag("--listen", "query.listen", args.listen.as_ref());
                sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
                sources.flag("--object-store", "object_store.url", args.objects.object_store.as_ref());
                sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
            }
            Self::Consumer(args) => {
                sources.flag("--connections", "kafka.connections", args.connections.as_ref());
                sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
                sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
            }
            Self::Compactor(args) => {
                sources.flag("--seeds", "cluster.seeds", args.seeds.seeds.as_ref());
                sources.flag("--object-store", "object_store.url", args.objects.object_store.as_ref());
                sources.flag("--metrics", "metrics.listen", args.metrics.metrics.as_ref());
            }
            Self::Controller { .. } => {}
        }
    }
}

/// The flags of `granary dev`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  granary dev --nodes 5 --shards 8 --data-dir /var/tmp/granary\n  \
    granary dev --listen 0.0.0.0:7460 --set auth.access_keys=file:keys")]
pub struct DevArgs {
    #[command(flatten)]
    pub(crate) size: SizeArgs,
    /// Data directory of the cluster [default: ./granary-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address of the public API [default: 127.0.0.1:7460]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
}

/// The size of a cluster in one process.
#[derive(Debug, Args)]
pub struct SizeArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub nodes: u32,
    /// Number of shards of a new cluster [default: 3]
    #[arg(long)]
    pub(crate) shards: Option<u32>,
}

impl SizeArgs {
    /// Adds the flags that set configuration keys.
    pub fn add_flags(&self, sources: &mut Sources) {
        sources.flag("--shards", "cluster.shards", self.shards);
    }
}

/// The flags of `granary node`.
#[derive(Debug, Args)]
#[command(after_help = "Example, the first of three nodes:\n  \
    granary node --data-dir /data/0 --listen 127.0.0.1:7461 --seeds 127.0.0.1:7461,127.0.0.1:7471,127.0.0.1:7481")]
pub struct NodeArgs {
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

/// The flags of `granary router`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  granary router --listen 0.0.0.0:7460 --seeds 127.0.0.1:7461 --set auth.access_keys=file:keys"
)]
pub struct RouterArgs {
    /// Address of the public API
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
}

/// The flags of `granary compactor`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary compactor --seeds 127.0.0.1:7461 --object-store s3://lake/granary")]
pub struct CompactorArgs {
    #[command(flatten)]
    pub(crate) seeds: SeedArgs,
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    #[command(flatten)]
    pub(crate) metrics: MetricsArgs,
}

/// The flags of `granary query`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    granary query --listen 127.0.0.1:7462 --seeds 127.0.0.1:7461 --object-store s3://lake/granary")]
pub struct QueryArgs {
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

/// The flags of `granary consumer`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary consumer --seeds 127.0.0.1:7461 --connections kafka.toml")]
pub struct ConsumerArgs {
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
pub struct ObjectArgs {
    /// URL of the offline store: file:///path or s3://bucket/prefix
    #[arg(long, value_name = "URL")]
    pub object_store: Option<String>,
}

/// The port for metrics of roles that have no public API.
#[derive(Debug, Args)]
pub(crate) struct MetricsArgs {
    /// Address of /metrics, /livez and /readyz
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) metrics: Option<String>,
}
