//! The arguments of `granary training-set`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::commands::assignment::Assignment;
use crate::commands::files::ReadArgs;
use crate::commands::rows::ResultArgs;
use crate::commands::selection::{SELECTION, SelectionArg, SelectionOptions, ServiceArg};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
Examples:
  granary training-set --spine \"SELECT flight_id, origin, time_hour FROM flights WHERE carrier = 'UA'\" \\
    --cut-off time_hour --with weather:temp,visib --key weather=origin --look-back 6h
  granary training-set --spine-file labels.csv --cut-off decided_at --service fraud@3 --to train.parquet --name fraud-q1
  granary training-set rebuild fraud-q1 --to s3://lake/train.parquet --rows-per-file 1000000"
)]
pub(crate) struct TrainingSetArgs {
    #[command(subcommand)]
    pub(crate) saved: Option<SavedCommand>,
    /// A SELECT for the rows to join features to, or @FILE to read it from a file, @- from standard input
    #[arg(long, required_unless_present = "spine_file", conflicts_with = "time_zone", value_name = "SQL")]
    pub(super) spine: Option<String>,
    /// A file or a directory with the rows to join features to: Parquet, Arrow, CSV or JSON lines; local, or an s3:// URL
    #[arg(long, conflicts_with = "spine", value_name = "FILE")]
    pub(super) spine_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) read: ReadArgs,
    /// Column of the spine that holds the cut-off
    #[arg(long, required = true, value_name = "COLUMN")]
    pub(super) cut_off: Option<String>,
    /// A feature group to join, and the features to take from it (default: all but the identifier). KEYS is the
    /// column of the spine with its record identifiers; can be repeated
    #[arg(long = "with", required_unless_present = "service", value_name = SELECTION)]
    pub(super) with: Vec<SelectionArg>,
    /// Join the features of this feature service, whose keys are columns of the spine [default: its current version]
    #[arg(long, conflicts_with_all = ["with", "keys", "look_back", "default", "ignore_ttl", "as_of"], value_name = "NAME[@VERSION]")]
    pub(super) service: Option<ServiceArg>,
    /// Column of the spine that holds a group's record identifiers [default: the one with that feature's name]
    #[arg(long = "key", value_name = "GROUP=COLUMN")]
    pub(super) keys: Vec<Assignment>,
    /// Read a group's table at this version, or as it was at a time such as 2026-01-31T08:30:00Z; can be repeated
    #[arg(long, value_name = "GROUP=VERSION|TIME")]
    pub(super) as_of: Vec<Assignment>,
    #[command(flatten)]
    pub(super) options: SelectionOptions,
    /// Also join records whose time to live had passed at the cut-off, which a model is not served
    #[arg(long)]
    pub(super) ignore_ttl: bool,
    /// Also ignore records that were written after the cut-off
    #[arg(long)]
    pub(super) known_then: bool,
    /// Save the rows under this name, so that the set is listed and can be rebuilt
    #[arg(long)]
    pub(super) name: Option<String>,
    /// Has no effect: a saved set is kept until it is deleted
    #[arg(long, requires = "name")]
    pub(super) pin: bool,
    #[command(flatten)]
    pub(crate) result: ResultArgs,
    /// Join what the offline store has now, which may lack the latest writes
    #[arg(long)]
    pub(super) no_wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SavedCommand {
    /// List the saved training sets
    List,
    /// Get a saved training set again: the same rows in the same order
    Rebuild {
        /// Name of the training set
        name: String,
        #[command(flatten)]
        result: ResultArgs,
    },
    /// Check that a saved training set has its rows. It keeps them until it is deleted
    #[command(alias = "unpin")]
    Pin {
        /// Name of the training set
        name: String,
    },
    /// Delete a saved training set with its rows
    Delete {
        /// Name of the training set
        name: String,
    },
}
