//! The arguments of `granary ingest`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::commands::files::ReadArgs;

#[derive(Debug, Args)]
#[command(after_help = "\
Reads Parquet, Arrow, CSV and JSON lines, also compressed with gzip, zstd or bzip2. Column names are names of features, and
so are those in directories such as country=DE/. A missing column, a null, NaN and an empty CSV field mean that the feature
has no value. Timestamps are converted to the event time format of the group.

Each JSON line is one object. With --group it is a record: features and their values. Without --group it names its
group, and can also be a delete:
  {\"feature_group\": \"users\", \"record\": {\"user_id\": \"42\", \"trips\": 7, \"event_time\": \"2026-01-01T00:00:00Z\"}}
  {\"feature_group\": \"users\", \"delete\": \"42\", \"event_time\": \"2026-01-02T00:00:00Z\", \"hard\": false}

Rows of one record are applied in order. Refused rows are reported, and the others are still written; the first refusal
determines the exit code. The command stops at a row that cannot be parsed. After a lost connection, rows are sent again
and applied once. --timeout limits the time without any response.

Examples:
  granary ingest users.parquet --group users
  granary ingest users.csv.gz --group users --time-zone Europe/Berlin
  zcat history.jsonl.gz | granary ingest -")]
pub(crate) struct IngestArgs {
    /// A file or a directory, local or an s3:// URL; - for standard input
    pub(super) file: PathBuf,
    /// Feature group of all rows
    #[arg(long, value_name = "GROUP")]
    pub(super) group: Option<String>,
    /// Format of the file [default: detected from its first bytes and its name]
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub(super) format: Option<FormatArg>,
    #[command(flatten)]
    pub(super) read: ReadArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum FormatArg {
    /// One JSON object per line
    #[value(name = "jsonl", alias = "ndjson", alias = "json")]
    JsonLines,
    /// Fields separated by commas, tabs or semicolons, with a header that names the features
    #[value(alias = "tsv")]
    Csv,
    /// Apache Parquet
    Parquet,
}
