//! The definition of the command line: commands, flags and help texts. Each command is implemented in its own file.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use super::access::args::AccessCommand;
use super::assignment::{Assignment, KeysArg};
use super::bench::args::BenchArgs;
use super::cluster::args::ClusterArgs;
use super::consistency::ConsistencyArg;
use super::feature::FeatureArg;
use super::ingest::args::IngestArgs;
use super::job::JobCommand;
use super::job_wait::DetachArgs;
use super::load::LoadArgs;
use super::offline::maintenance::{OptimizeArgs, VacuumArgs};
use super::purge::PurgeArgs;
use super::quality::{CheckArgs, ExpectArgs};
use super::revert::RevertArgs;
use super::selection::{LookBackArgs, SelectionArg, ServiceArg};
use super::sql::SqlArgs;
use super::training_set::args::TrainingSetArgs;
use crate::client::Options;
use crate::config::units::parse_duration;
use crate::output::OutputFormat;

pub(super) const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7460";

const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  an unexpected error, a failed check of the demo, or a benchmark without a result
  2  invalid usage, configuration or request: fix it
  3  the record, feature group or node does not exist
  4  unavailable or overloaded, or the outcome is unknown: retry
  5  the name is already used, or the object is in use
  6  not authenticated, or not permitted
  7  a limit is reached
  8  the stored version is newer than the request
  9  `feature-group check`: an expectation has failed, or a feature has drifted

Credentials:
  GRANARY_ACCESS_KEY_ID and GRANARY_SECRET_ACCESS_KEY, or GRANARY_TOKEN, or GRANARY_TOKEN_FILE
  GRANARY_CA_FILE, GRANARY_CERT_FILE and GRANARY_KEY_FILE for TLS

Getting started:
  granary demo      put, read and join real data in a temporary cluster, and check the results
  granary dev       run a cluster in one process, with its data in ./granary-data";

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "granary",
    version,
    about = "A distributed feature store: the latest values for inference, the full history for training",
    after_help = EXIT_CODES,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Flags of all commands.
#[derive(Debug, Args)]
pub(crate) struct Global {
    /// TOML file with the configuration of the roles (see `granary config --reference`)
    #[arg(long, global = true, env = "GRANARY_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Set a configuration key, such as `--set node.storage_engine=memory`; can be repeated
    #[arg(long = "set", global = true, value_name = "SECTION.KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// URL of a router, for the client commands
    #[arg(long, global = true, env = "GRANARY_ENDPOINT", default_value = DEFAULT_ENDPOINT, value_name = "URL")]
    pub(crate) endpoint: String,
    /// Format of results and errors
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    pub(crate) output: OutputFormat,
    /// Timeout of the client commands; `training-set` may take 30 minutes in any case, and jobs have no limit
    #[arg(long, global = true, value_parser = parse_duration, default_value = "30s", value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// Let a server listen on other addresses than loopback without authentication
    #[arg(long, global = true)]
    pub(crate) insecure: bool,
    /// How the endpoint is called.
    #[arg(skip)]
    pub(crate) client: Options,
    /// How nodes are called.
    #[arg(skip)]
    pub(crate) nodes: Options,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Put, read and join real flight and weather data in a new cluster, and check the results
    Demo(DemoArgs),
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
    /// Run the Kubernetes controller of the Helm chart, which adds, drains and restarts nodes
    Controller {
        /// Name of the nodes' StatefulSet and of its disruption budget, in the namespace of this pod
        #[arg(long, value_name = "NAME")]
        stateful_set: String,
    },
    /// Write a configuration file with the zone of a Kubernetes node, for the Helm chart
    #[command(hide = true)]
    KubernetesZone {
        /// Name of the Kubernetes node
        machine: String,
        /// Its label with the zone
        label: String,
        /// The file to write
        file: PathBuf,
    },
    /// Create, describe, list, change and delete feature groups
    #[command(subcommand)]
    FeatureGroup(FeatureGroupCommand),
    /// Manage feature services: versioned lists of features for models
    #[command(subcommand)]
    FeatureService(FeatureServiceCommand),
    /// Put a record, which replaces all values of the previous one
    Put(PutArgs),
    /// Write the records of a file or of standard input as fast as the cluster accepts them
    Ingest(IngestArgs),
    /// Write the rows of files directly into the offline store, all or none
    Load(LoadArgs),
    /// Get the latest values of a record
    Get(GetArgs),
    /// Get many records, of one or several feature groups
    BatchGet(BatchGetArgs),
    /// Get features of many entities as columns: those of a feature service, or named ones
    GetFeatures(GetFeaturesArgs),
    /// Delete a record
    Delete(DeleteArgs),
    /// Erase records with their whole history from every file, and print a receipt
    Purge(PurgeArgs),
    /// Run a SELECT over the offline store
    Sql(SqlArgs),
    /// Build a training set: join features to the rows of a query or a file, as they were at each row's cut-off
    TrainingSet(TrainingSetArgs),
    /// Inspect, maintain and repair the tables of the offline store
    #[command(subcommand)]
    Offline(OfflineCommand),
    /// List, follow and cancel loads, purges, reverts and the maintenance of tables
    #[command(subcommand)]
    Job(JobCommand),
    /// Measure the latency and throughput of a cluster under realistic workloads
    Bench(Box<BenchArgs>),
    /// Show what is wrong with a cluster and what to do, and its nodes, shards and replicas
    Status(StatusArgs),
    /// List nodes, shards and moves of replicas; drain a node; pause automatic moves
    Cluster(ClusterArgs),
    /// Manage access keys and policies, and explain who may do what
    #[command(subcommand)]
    Access(AccessCommand),
    /// Show the configuration in effect
    Config(ConfigArgs),
}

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

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureGroupCommand {
    /// Create a feature group
    Create(CreateArgs),
    /// Describe a feature group
    Describe {
        /// Name of the feature group
        name: String,
    },
    /// List feature groups
    List {
        /// Only names that contain this text
        #[arg(long, value_name = "TEXT")]
        contains: Option<String>,
    },
    /// Add features to a feature group, or change its time to live
    Update(UpdateArgs),
    /// Set and remove tags
    Tag(TagArgs),
    /// Set or list the expectations: rules that the data should satisfy
    Expect(ExpectArgs),
    /// Show the statistics of the features, and fail if one has drifted or an expectation has failed
    Check(CheckArgs),
    /// Take back a bad batch of writes, online and in the history
    Revert(RevertArgs),
    /// Delete a feature group. The nodes free its records; its table is kept until `granary offline drop`
    Delete {
        /// Name of the feature group
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  granary feature-group update users --feature city:String --feature last_score:Fractional"
)]
pub(crate) struct UpdateArgs {
    /// Name of the feature group
    pub(crate) name: String,
    /// A feature to add, with its type; can be repeated
    #[arg(long = "feature", value_name = "NAME:TYPE", required_unless_present_any = ["ttl", "no_ttl"])]
    pub(crate) features: Vec<FeatureArg>,
    /// Time to live after the event time, for records that are put from now on
    #[arg(long, value_name = "TIME", conflicts_with = "features")]
    pub(crate) ttl: Option<super::ttl::TtlArg>,
    /// Let records that are put from now on never expire
    #[arg(long, conflicts_with_all = ["features", "ttl"])]
    pub(crate) no_ttl: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary feature-group tag users --set team=growth --remove owner")]
pub(crate) struct TagArgs {
    /// Name of the feature group
    pub(crate) name: String,
    /// A tag to set; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<Assignment>,
    /// The key of a tag to remove; can be repeated
    #[arg(long, value_name = "KEY", required_unless_present = "set")]
    pub(crate) remove: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureServiceCommand {
    /// Create a feature service
    #[command(
        after_help = "Example:\n  granary feature-service create fraud --with users:trips,country --with merchants"
    )]
    Create {
        /// Name of the feature service
        name: String,
        /// A feature group and the features to read (default: all that it has now but the identifier). KEYS names the list of record
        /// identifiers to read them for (default: the name of the record identifier feature); can be repeated
        #[arg(long, required = true, value_name = "[KEYS=]GROUP[:FEATURE,…]")]
        with: Vec<SelectionArg>,
        #[command(flatten)]
        look_back: LookBackArgs,
        /// Description
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
    },
    /// Create the next version of a feature service; older versions can still be read
    #[command(
        after_help = "Example:\n  granary feature-service update fraud --with users:trips,country,age --with merchants"
    )]
    Update {
        /// Name of the feature service
        name: String,
        /// The full new list of features, as for create
        #[arg(long, required_unless_present = "description", value_name = "[KEYS=]GROUP[:FEATURE,…]")]
        with: Vec<SelectionArg>,
        #[command(flatten)]
        look_back: LookBackArgs,
        /// Description
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Describe a version of a feature service, by default the newest
    Describe {
        /// Name of the feature service
        #[arg(value_name = "NAME[@VERSION]")]
        service: ServiceArg,
    },
    /// List feature services
    List {
        /// Only names that contain this text
        #[arg(long, value_name = "TEXT")]
        contains: Option<String>,
    },
    /// Delete a feature service, or one of its older versions
    Delete {
        /// Name of the feature service
        #[arg(value_name = "NAME[@VERSION]")]
        service: ServiceArg,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Types: String, Integral, Fractional, and the collections List<T>, Set<T>, Vector<N> (N fractionals).
The record identifier and the event time need no --feature if they are Strings.

Example:
  granary feature-group create users --record-identifier user_id --event-time event_time \\
    --feature user_id:String --feature event_time:String --feature avg_trip_duration:Fractional --ttl 7d")]
pub(crate) struct CreateArgs {
    /// Name of the feature group
    pub(crate) name: String,
    /// Feature that identifies a record
    #[arg(long, value_name = "FEATURE")]
    pub(crate) record_identifier: String,
    /// Feature that holds a record's event time
    #[arg(long, value_name = "FEATURE")]
    pub(crate) event_time: String,
    /// A feature with its type; can be repeated, in the order of the columns
    #[arg(long = "feature", value_name = "NAME:TYPE")]
    pub(crate) features: Vec<FeatureArg>,
    /// Store the latest values in the online store (the default)
    #[arg(long, overrides_with = "no_online")]
    pub(crate) online: bool,
    /// Do not use the online store
    #[arg(long, overrides_with = "online")]
    pub(crate) no_online: bool,
    /// Store the history in the offline store (the default)
    #[arg(long, overrides_with = "no_offline")]
    pub(crate) offline: bool,
    /// Do not use the offline store
    #[arg(long, overrides_with = "offline")]
    pub(crate) no_offline: bool,
    /// Range of event time per directory of the history; cannot be changed later
    #[arg(long, value_enum, default_value_t)]
    pub(crate) granularity: GranularityArg,
    /// Location of the history, s3://bucket/prefix [default: sagemaker.default_s3_uri]
    #[arg(long, value_name = "URI")]
    pub(crate) s3_uri: Option<String>,
    /// Time to live of a record after its event time, such as 30s, 12h, 7d, 2w
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<super::ttl::TtlArg>,
    /// Description
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) description: String,
    /// A tag; can be repeated
    #[arg(long = "tag", value_name = "KEY=VALUE")]
    pub(crate) tags: Vec<Assignment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum GranularityArg {
    /// year=/month=/day=/hour=, as SageMaker does: at least one file for each hour that has records
    Hour,
    /// year=/month=/day=
    Day,
    /// year=/month=: the fewest files, and the fastest queries
    #[default]
    Month,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TargetArg {
    /// Only the online store
    Online,
    /// Only the offline store
    Offline,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Values are stored as the given text. Write a collection as JSON after `:=`.

Examples:
  granary put users user_id=42 avg_trip_duration=12.5 event_time=2026-01-01T00:00:00Z
  granary put users user_id=42 event_time=2026-01-01T00:00:00Z 'tags:=[\"a\",\"b\"]'")]
pub(crate) struct PutArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// The record's values; other features will have no value
    #[arg(required = true, value_name = "FEATURE=VALUE")]
    pub(crate) values: Vec<Assignment>,
    /// Time to live of this record after its event time
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<super::ttl::TtlArg>,
    /// Write to this store only [default: all stores of the group]
    #[arg(long, value_enum, value_name = "STORE")]
    pub(crate) target: Option<TargetArg>,
    /// Id of the write, 32 hex digits; retries with the same id are applied once
    #[arg(long, value_name = "HEX", value_parser = super::hex::parse_write_id)]
    pub(crate) write_id: Option<[u8; 16]>,
}

#[derive(Debug, Args)]
#[command(after_help = super::consistency::HELP)]
pub(crate) struct GetArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// Record identifier
    pub(crate) record: String,
    /// Only these features, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "FEATURE,…")]
    pub(crate) features: Vec<String>,
    /// Consistency of the read: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  granary batch-get users 1 2 3 --features avg_trip_duration
  granary batch-get users/1 users/2 drivers/77")]
pub(crate) struct BatchGetArgs {
    /// A feature group and record identifiers, or any number of GROUP/RECORD
    #[arg(required = true, value_name = "GROUP RECORD… | GROUP/RECORD…")]
    pub(crate) keys: Vec<String>,
    /// Only these features, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "FEATURE,…")]
    pub(crate) features: Vec<String>,
    /// Consistency of the read: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Keys with the same name form one list, in their order. Several can be written as JSON after `:=`. A
key that is empty or null has no record.

Examples:
  granary get-features --service fraud user_id=u1 user_id=u2 merchant_id=m7
  granary get-features --service fraud@3 'user_id:=[\"u1\",\"u2\"]' merchant_id=m7
  granary get-features --with buyer=users:trips --with seller=users:country buyer=u1 seller=u2")]
pub(crate) struct GetFeaturesArgs {
    /// Record identifiers, each with the name of its list
    #[arg(required = true, value_name = "KEYS=RECORD")]
    pub(crate) keys: Vec<KeysArg>,
    /// Read the features of this feature service [default: its newest version]
    #[arg(long, conflicts_with = "look_back", value_name = "NAME[@VERSION]")]
    pub(crate) service: Option<ServiceArg>,
    /// Read these features (default: all but the identifier) of a feature group for the list KEYS (default: the name of
    /// the record identifier feature); can be repeated
    #[arg(
        long,
        required_unless_present = "service",
        conflicts_with = "service",
        value_name = "[KEYS=]GROUP[:FEATURE,…]"
    )]
    pub(crate) with: Vec<SelectionArg>,
    #[command(flatten)]
    pub(crate) look_back: LookBackArgs,
    /// Consistency of the read: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Without --hard the event time of the deletion is kept: a put with an older event time does not make the record visible
again.

Example:
  granary delete users 42 --event-time 2026-01-02T00:00:00Z")]
pub(crate) struct DeleteArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// Record identifier
    pub(crate) record: String,
    /// Event time of the deletion
    #[arg(long, value_name = "TIME")]
    pub(crate) event_time: String,
    /// Remove the event time, too, so that a later put may have an older one
    #[arg(long)]
    pub(crate) hard: bool,
    /// Delete from this store only [default: all stores of the group]
    #[arg(long, value_enum, value_name = "STORE")]
    pub(crate) target: Option<TargetArg>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example, before a node is restarted:
  granary status --seeds 127.0.0.1:7461 --can-stop 2")]
pub(crate) struct StatusArgs {
    /// Addresses of nodes, separated by commas [default: cluster.seeds if it is configured, otherwise the endpoint]
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) seeds: Vec<String>,
    /// Only check whether every shard would keep a majority without this node, and exit with 4 if not
    #[arg(long, value_name = "NODE_ID")]
    pub(crate) can_stop: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum OfflineCommand {
    /// Show the files and sizes of the tables, also of deleted groups, and which external files were imported
    /// or refused
    #[command(after_help = "\
Parquet files that other programs write into the directory of a feature group's table are imported into the table. Files
that cannot be imported are listed with the reason.

Example:
  granary offline status flights --output json")]
    Status {
        /// Feature group [default: all]
        group: Option<String>,
        /// Show only the deleted groups, whose tables are kept
        #[arg(long)]
        deleted: bool,
    },
    /// Erase all that is left of deleted feature groups: their tables, and their traces on the nodes
    #[command(after_help = "\
This cannot be undone. It deletes all files in the directories of the groups, also those of other programs, and
every node rewrites its files. A group that has the name now is not touched. All nodes must be up; if the command fails,
repeat it.

Examples:
  granary offline status --deleted
  granary offline drop users")]
    Drop {
        /// The name that the deleted groups had
        group: String,
        /// Drop only the group with this id [default: all deleted groups of the name]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        id: Option<u32>,
        #[command(flatten)]
        job: DetachArgs,
    },
    /// Set for how long after their event time rows stay in a table
    #[command(after_help = "\
The compactor removes a time directory when all of its period is older than that. Online values are not affected, so a
record that has not changed for longer is missing from training sets.

Examples:
  granary offline retention users 400d
  granary offline retention users forever")]
    Retention {
        /// Name of the feature group
        group: String,
        /// A time of at least an hour, or `forever`
        #[arg(value_parser = parse_retention, value_name = "TIME")]
        retention: Duration,
    },
    /// Combine the small files of a table, and those of other programs, into large, sorted ones
    Optimize(OptimizeArgs),
    /// Delete replaced files and orphans
    Vacuum(VacuumArgs),
    /// Show which cluster owns a warehouse, and the feature groups, services and policies that it has stored there
    #[command(after_help = "\
Reads only the object store, so it works after all nodes have lost their disks. With --output json it prints the whole
definitions, and the texts of the policies.

Example:
  granary offline catalog --object-store s3://lake/granary --output json")]
    Catalog {
        /// Version of the catalog [default: the newest that is stored]
        #[arg(long, value_name = "NUMBER")]
        catalog_version: Option<u64>,
        #[command(flatten)]
        objects: ObjectArgs,
        /// Data directory of `granary dev`, if the offline store is in it [default: ./granary-data]
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Continue to write to a table that lost history. The missing history cannot be restored later
    AcceptDataLoss(AcceptDataLossArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
The compactor does not write to a table that was deleted, truncated, or replaced by an older copy; `granary status`
names it. If you can, restore the table instead. Without --yes this command only shows what is missing. Move a damaged
table away first.

Example:
  granary offline accept-data-loss users --object-store s3://lake/granary --yes")]
pub(crate) struct AcceptDataLossArgs {
    #[command(flatten)]
    pub(crate) table: TableArgs,
    /// Accept the loss
    #[arg(long)]
    pub(crate) yes: bool,
}

// How a command finds a table in the object store. A doc comment would replace the command's help.
#[derive(Debug, Args)]
pub(crate) struct TableArgs {
    /// Name of the feature group
    pub(crate) group: String,
    /// Addresses of nodes, separated by commas [default: the endpoint]
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) seeds: Vec<String>,
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    /// Data directory of `granary dev`, if the offline store is in it [default: ./granary-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Print the configuration in effect as TOML (the default)
    #[arg(long, conflicts_with = "reference")]
    pub(crate) print: bool,
    /// Print the reference of all configuration keys as Markdown
    #[arg(long)]
    pub(crate) reference: bool,
}

/// Parses a retention. Zero stands for forever.
fn parse_retention(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(Duration::ZERO);
    }
    Some(parse_duration(text)?)
        .filter(|time| time.as_secs() > 0)
        .ok_or_else(|| "write `forever` to keep all rows".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
