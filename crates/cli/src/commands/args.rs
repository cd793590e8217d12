//! The list of commands. Each command has its flags and its help in its own file.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use granary_server::args::Role;

use super::access::args::AccessCommand;
use super::backup::BackupArgs;
use super::batch_get::BatchGetArgs;
use super::bench::args::BenchArgs;
use super::cluster::args::{ClusterArgs, ClusterCommand};
use super::definitions::{ApplyArgs, DirectoryArgs, PlanArgs};
use super::delete::DeleteArgs;
use super::demo::DemoArgs;
use super::feature_group::FeatureGroupCommand;
use super::feature_service::FeatureServiceCommand;
use super::feature_view::runs::BackfillArgs;
use super::feature_view::{DefineArgs, FeatureViewCommand};
use super::get::GetArgs;
use super::get_features::GetFeaturesArgs;
use super::global::Global;
use super::import::ImportCommand;
use super::ingest::args::IngestArgs;
use super::job::JobCommand;
use super::lineage::LineageArgs;
use super::load::LoadArgs;
use super::offline::OfflineCommand;
use super::purge::PurgeArgs;
use super::put::{PutArgs, UpdateRecordArgs};
use super::quota::QuotaCommand;
use super::restore::RestoreArgs;
use super::scan::{ListRecordsArgs, ScanArgs};
use super::search::SearchArgs;
use super::show_config::ConfigArgs;
use super::source::SourceCommand;
use super::sql::SqlArgs;
use super::status::StatusArgs;
use super::tail::TailArgs;
use super::training_set::args::{SavedCommand, TrainingSetArgs};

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
  8  the stored version is newer than the request, or the plan of `apply` is out of date
  9  `feature-group check`: an expectation has failed, or a feature has drifted
 10  `plan`: the store differs from the files
 11  `status`: the cluster has problems

Credentials:
  GRANARY_ACCESS_KEY_ID and GRANARY_SECRET_ACCESS_KEY, or GRANARY_TOKEN, or GRANARY_TOKEN_FILE
  GRANARY_CA_FILE, GRANARY_CERT_FILE and GRANARY_KEY_FILE for TLS";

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

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Put, read and join real flight and weather data in a new cluster, and check the results
    Demo(DemoArgs),
    #[command(flatten)]
    Role(Role),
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
    /// Write a small project of SQL files into a directory that has none
    Init(DirectoryArgs),
    /// Show what must change to make the store as the SQL files of a directory describe it
    #[command(after_help = "\
Reads all .sql files below the directory, and skips files and directories whose names begin with a dot. Changes nothing.
The exit code is 10 if the store differs from the files.")]
    Plan(PlanArgs),
    /// Make the store as the SQL files of a directory describe it: all changes or none
    Apply(ApplyArgs),
    /// Write the groups, views, services and sources of the store as SQL files, into a directory that has none
    Export(DirectoryArgs),
    /// Translate the definitions of another feature store to SQL files
    #[command(subcommand)]
    Import(ImportCommand),
    /// Make the runs of a scheduled view for a past period; short for `feature-view backfill`
    Backfill(BackfillArgs),
    /// Create, describe, list, change and delete feature groups
    #[command(subcommand)]
    FeatureGroup(FeatureGroupCommand),
    /// Create feature groups, views, services and sources from single SQL statements
    Define(DefineArgs),
    /// Manage feature views: aggregates over recent events, and queries that run on a schedule
    #[command(subcommand)]
    FeatureView(FeatureViewCommand),
    /// Manage feature services: versioned lists of features for models
    #[command(subcommand)]
    FeatureService(FeatureServiceCommand),
    /// Find features or feature groups by name, description, parameters or tags
    Search(SearchArgs),
    /// Show which groups, views, services and training sets depend on which
    Lineage(LineageArgs),
    /// Put a record, which replaces all values of the previous one
    Put(PutArgs),
    /// Change some values of a record, and keep the other values
    Update(UpdateRecordArgs),
    /// Write the records of a file or of standard input as fast as the cluster accepts them
    Ingest(IngestArgs),
    /// Write the rows of files directly into the offline store, all or none
    Load(LoadArgs),
    /// List, pause, resume, reset and delete the sources that read from Kafka, and replay their rejected messages
    #[command(subcommand)]
    Source(SourceCommand),
    /// Get the latest values of a record
    Get(GetArgs),
    /// Get many records, of one or several feature groups
    BatchGet(BatchGetArgs),
    /// Get features of many entities as columns: those of a feature service, or named ones
    GetFeatures(GetFeaturesArgs),
    /// List the record identifiers of a feature group in the online store
    ListRecords(ListRecordsArgs),
    /// Print the records of a feature group in the online store
    Scan(ScanArgs),
    /// Delete a record
    Delete(DeleteArgs),
    /// Erase records with their whole history from every file, and print a receipt
    Purge(PurgeArgs),
    /// Run a SELECT over the offline store, or open a SQL shell
    Sql(SqlArgs),
    /// Print the changes of a feature group as they happen
    Tail(TailArgs),
    /// Build a training set: join features to the rows of a query or a file, as they were at each row's cut-off
    TrainingSet(Box<TrainingSetArgs>),
    /// Inspect, maintain and repair the tables of the offline store
    #[command(subcommand)]
    Offline(OfflineCommand),
    /// List, follow and cancel loads, purges, reverts, runs, backfills and the maintenance of tables
    #[command(subcommand)]
    Job(JobCommand),
    /// Measure the latency and throughput of a cluster under realistic workloads
    Bench(Box<BenchArgs>),
    /// Show what is wrong with a cluster and what to do, and its nodes, shards and replicas
    Status(StatusArgs),
    /// List nodes, shards and moves of replicas; drain a node; pause automatic moves
    Cluster(ClusterArgs),
    /// Show to which moments the store can be restored, verify the backup, and salvage surviving nodes
    Backup(BackupArgs),
    /// Restore a lost cluster or its lost shards from the backup, or make a clone
    Restore(RestoreArgs),
    /// Manage access keys and policies, and explain who may do what
    #[command(subcommand)]
    Access(AccessCommand),
    /// Limit what principals and feature groups use, and show who uses how much
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Show the configuration in effect
    Config(ConfigArgs),
    /// Print a script with which a shell completes commands and flags
    #[command(after_help = "\
Examples:
  source <(granary completions bash)       # in ~/.bashrc
  source <(granary completions zsh)        # in ~/.zshrc, after compinit
  granary completions fish >~/.config/fish/completions/granary.fish")]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

impl Command {
    /// Whether the command prints nothing but rows, so that the output can be CSV.
    pub(super) fn prints_rows(&self) -> bool {
        match self {
            Self::Sql(args) => args.result.to.is_none(),
            Self::TrainingSet(args) => match &args.saved {
                None => args.result.to.is_none(),
                Some(SavedCommand::Rebuild { result, .. }) => result.to.is_none(),
                Some(other) => matches!(other, SavedCommand::List),
            },
            Self::Cluster(args) => {
                matches!(args.command, ClusterCommand::Nodes | ClusterCommand::Shards | ClusterCommand::Moves)
            }
            Self::Search(_)
            | Self::Get(_)
            | Self::BatchGet(_)
            | Self::Scan(_)
            | Self::Tail(_)
            | Self::ListRecords(_)
            | Self::FeatureGroup(FeatureGroupCommand::List { .. })
            | Self::FeatureService(FeatureServiceCommand::List { .. })
            | Self::FeatureView(FeatureViewCommand::List | FeatureViewCommand::Runs(_))
            | Self::Quota(QuotaCommand::List | QuotaCommand::Usage)
            | Self::Source(SourceCommand::List)
            | Self::Job(JobCommand::List { .. })
            | Self::Access(AccessCommand::List) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// clap gives the value of such an argument to the global flag too, and panics if their types differ.
    #[test]
    fn no_command_has_an_argument_with_the_name_of_a_global_flag() {
        let root = Cli::command();
        let globals: Vec<_> = root.get_arguments().filter(|it| it.is_global_set()).map(clap::Arg::get_id).collect();
        let mut commands: Vec<_> = root.get_subcommands().collect();
        while let Some(command) = commands.pop() {
            let clash = command.get_arguments().find(|it| globals.contains(&it.get_id()));
            assert!(clash.is_none(), "{}: {:?}", command.get_name(), clash.map(clap::Arg::get_id));
            commands.extend(command.get_subcommands());
        }
    }
}
