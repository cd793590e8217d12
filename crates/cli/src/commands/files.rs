//! The options of the commands that read files, and the messages in which rows are sent.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::ipc::writer::StreamWriter;
use clap::{Args, ValueEnum};
use granary_ingest::columns::listed;
use granary_ingest::{CsvEscape, CsvOptions, LocalZone};
use granary_server::config::Config;
use granary_types::Error;
use object_store::ObjectStore;
use url::Url;

/// The approximate size of a message. The server takes eight times as much, for rows of different sizes.
const MESSAGE_BYTES: usize = 8 << 20;

/// What files do not say about themselves.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    /// Zone of the times in files that have none, such as UTC or Europe/Berlin [default: such times are refused]
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    pub(super) time_zone: Option<String>,
    /// How a quoted field of CSV contains a quote [default: the only way in which the file can be read]
    #[arg(long, value_enum, value_name = "HOW")]
    csv_escape: Option<CsvEscapeArg>,
    /// An unquoted field of CSV with this text is null, as an empty field is
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    csv_null: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CsvEscapeArg {
    /// As two quotes, as pandas, Polars and DuckDB write it
    Quote,
    /// After a backslash, as Spark writes it
    Backslash,
}

impl ReadArgs {
    pub(super) fn zone(&self) -> Result<LocalZone, Error> {
        LocalZone::parse(self.time_zone.as_deref().unwrap_or_default())
    }

    pub(super) fn csv(&self) -> CsvOptions {
        let escape = self.csv_escape.map(|escape| match escape {
            CsvEscapeArg::Quote => CsvEscape::Quote,
            CsvEscapeArg::Backslash => CsvEscape::Backslash,
        });
        CsvOptions { escape, null: self.csv_null.clone().unwrap_or_default() }
    }
}

/// Opens buckets with the credentials of the environment and of `[object_store]`.
pub(super) fn bucket_opener(config: &Config) -> impl Fn(&Url) -> Result<Arc<dyn ObjectStore>, Error> + Sync {
    |url| {
        let options = config.object_store.options().map_err(Error::invalid)?.into_iter().collect();
        granary_offline_store::open_bucket(url, options).map_err(|error| Error::invalid(error.to_string()))
    }
}

/// The warning about features for which a file has no columns; `None` if there are none.
pub(super) fn missing_features_warning(names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| {
        format!(
            "warning: there are no columns for {}, so these features are null in the new rows; `granary load --merge` \
             keeps the values of the other features",
            listed(names)
        )
    })
}

/// Splits a batch into at least one slice, each of about [`MESSAGE_BYTES`] or less.
pub(super) fn split(batch: &RecordBatch) -> impl Iterator<Item = RecordBatch> {
    // The columns of a batch in an Arrow file share one buffer, so only the part that each uses counts.
    let bytes: usize = batch.columns().iter().map(|column| column.to_data().get_slice_memory_size().unwrap_or(0)).sum();
    let rows = batch.num_rows();
    let step = rows.div_ceil(bytes / MESSAGE_BYTES + 1).max(1);
    (0..rows.max(1)).step_by(step).map(move |offset| batch.slice(offset, step.min(rows - offset)))
}

/// Encodes rows as an Arrow IPC stream.
pub(super) fn encode(rows: &RecordBatch) -> Result<Vec<u8>, Error> {
    let stream = StreamWriter::try_new(Vec::new(), rows.schema_ref()).and_then(|mut writer| {
        writer.write(rows)?;
        writer.into_inner()
    });
    stream.map_err(|error| Error::invalid(format!("the rows cannot be sent: {error}")))
}
