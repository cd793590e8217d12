//! Files with rows, on the local disk or in a bucket, and the messages in which their rows are sent.

mod bucket;
mod format;

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchReader};
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::ipc::reader::FileReader;
use arrow::ipc::writer::StreamWriter;
use granary_types::{Error, with_causes};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

pub(super) use self::bucket::BucketPath;
pub(super) use self::format::Format;

/// The number of rows that are read at a time, where the file does not decide it.
const BATCH_ROWS: usize = 8_192;
/// The approximate size of a message. The server takes eight times as much, for rows of different sizes.
const MESSAGE_BYTES: usize = 8 << 20;

/// Opens a file. `csv_schema` finds the columns of a CSV file.
pub(super) fn read(
    path: &Path,
    format: Format,
    csv_schema: impl FnOnce(File) -> Result<Schema, csv::Error>,
) -> anyhow::Result<Box<dyn RecordBatchReader + Send>> {
    let file = File::open(path)?;
    Ok(match format {
        Format::Parquet => {
            Box::new(ParquetRecordBatchReaderBuilder::try_new(file)?.with_batch_size(BATCH_ROWS).build()?)
        }
        Format::Arrow => Box::new(FileReader::try_new_buffered(file, None)?),
        Format::Csv => {
            let schema = Arc::new(csv_schema(File::open(path)?)?);
            Box::new(arrow::csv::ReaderBuilder::new(schema).with_header(true).with_batch_size(BATCH_ROWS).build(file)?)
        }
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

pub(super) fn encode(rows: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), rows.schema_ref())?;
    writer.write(rows)?;
    writer.into_inner()
}

pub(super) fn unreadable(path: &Path, error: &(dyn std::error::Error + 'static)) -> Error {
    Error::invalid(format!("read {}: {}", path.display(), with_causes(error)))
}
