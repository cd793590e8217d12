//! A spool: rows that a client sends, such as the spine of a join, in a temporary file.
//!
//! The file is complete before it is read, so a client can send all rows before it reads the response. It is removed
//! when the [`Spool`] is dropped, and counts as a temporary file of queries, whose total size is limited.

use std::fmt;
use std::io::{BufReader, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, RecordBatch};
use arrow::buffer::Buffer;
use arrow::compute::kernels::length::length;
use arrow::compute::{cast, sum};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::reader::{StreamDecoder, StreamReader};
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use datafusion::execution::{SpillFile, SpillWriter, TaskContext, async_try_stream};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::TryStreamExt;
use granary_ingest::columns::count_rows;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::error_of_status;
use granary_types::{ApiError, ErrorKind};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::Streaming;

use crate::Error;
use crate::joins::{JOINED_BATCH_ROWS, batch_bytes, plain_type};
use crate::temp_files::{TempFile, TempFileReader};

/// The approximate size limit of a batch. A join holds whole batches, also those of which it takes only some rows.
const BATCH_BYTES: usize = 1 << 20;

/// The longest pause between two messages of a client. Meanwhile its call counts as a running query.
const ROWS_TIMEOUT: Duration = Duration::from_secs(30);

/// Rows that are being received. All batches have at most `JOINED_BATCH_ROWS` rows.
pub struct Spool {
    file: TempFile,
    writer: StreamWriter<BufWriter<Box<dyn SpillWriter>>>,
    /// The schema that the client sends.
    sent: SchemaRef,
    /// The same columns with the types of [`plain_type`].
    schema: SchemaRef,
}

impl Spool {
    /// Creates a spool without rows.
    ///
    /// # Errors
    /// `Invalid` for a column whose type is not supported.
    pub(crate) fn create(file: TempFile, sent: SchemaRef) -> Result<Self, Error> {
        let fields = sent.fields().iter().map(|field| plain_field(field)).collect::<Result<Vec<_>, _>>()?;
        let schema = Arc::new(Schema::new(fields));
        let writer = StreamWriter::try_new_buffered(file.open_writer()?, &schema).map_err(|error| no_space(&error))?;
        Ok(Self { file, writer, sent, schema })
    }

    /// Refuses rows whose columns have other names or types than those of the first rows.
    pub(crate) fn check_schema(&self, schema: &Schema) -> Result<(), ApiError> {
        let describe = |field: &Arc<Field>| format!("column {:?} of type {}", field.name(), field.data_type());
        let [first, next] =
            [&*self.sent, schema].map(|schema| schema.fields().iter().map(describe).collect::<Vec<_>>());
        if first == next {
            return Ok(());
        }
        let same = first.iter().zip(&next).take_while(|(first, next)| first == next).count();
        let [first, next] = [first, next].map(|columns| columns.get(same).cloned().unwrap_or("no column".to_owned()));
        Err(ApiError::invalid(format!("all rows of a spine must have the same columns: {next} follows {first}")))
    }

    /// Adds rows.
    ///
    /// # Errors
    /// `Invalid` for texts that are too long; `Overloaded` if the space for temporary files is used up.
    pub fn write(&mut self, rows: &RecordBatch) -> Result<(), Error> {
        let step = rows.num_rows().div_ceil(batch_bytes(rows) / BATCH_BYTES + 1).clamp(1, JOINED_BATCH_ROWS);
        for offset in (0..rows.num_rows()).step_by(step) {
            let rows = rows.slice(offset, step.min(rows.num_rows() - offset));
            let columns = rows.columns().iter().zip(self.schema.fields()).map(|(column, field)| plain(column, field));
            let rows = RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Result<_, _>>()?)?;
            self.writer.write(&rows).map_err(|error| no_space(&error))?;
        }
        Ok(())
    }

    /// Ends the file.
    ///
    /// # Errors
    /// `Overloaded` if the space for temporary files is used up.
    pub fn finish(mut self) -> Result<SpooledRows, Error> {
        self.writer.finish().map_err(|error| no_space(&error))?;
        Ok(SpooledRows(self.file))
    }
}

/// A complete temporary file with an Arrow stream. It is removed when this is dropped.
#[derive(Clone)]
pub struct SpooledRows(TempFile);

impl SpooledRows {
    /// Copies an object with an Arrow stream into an empty temporary file, and verifies its checksum.
    pub(crate) async fn download(
        file: TempFile,
        store: &dyn ObjectStore,
        path: &Path,
        crc32: Option<u32>,
    ) -> Result<Self, Error> {
        let mut checksum = crc32fast::Hasher::new();
        let (mut writer, mut parts) = (file.open_writer()?, store.get(path).await?.into_stream());
        while let Some(part) = parts.try_next().await? {
            checksum.update(&part);
            writer.write_all(&part).map_err(ArrowError::from)?;
        }
        if crc32.is_some_and(|crc32| crc32 != checksum.finalize()) {
            let message = format!("the stored labels are damaged: restore them, or save the set again path={path}");
            return Err(ApiError::new(ErrorKind::Corrupt, message).into());
        }
        writer.flush().map_err(ArrowError::from)?;
        Ok(Self(file))
    }

    /// Reads the batches in their order.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(&self) -> Result<StreamReader<BufReader<TempFileReader>>, Error> {
        Ok(StreamReader::try_new_buffered(self.0.open()?, None)?)
    }

    /// A plan that returns the rows in order.
    pub(crate) fn scan(&self) -> Result<Arc<dyn ExecutionPlan>, Error> {
        let schema = self.read()?.schema();
        let partition = Arc::new(ReceivedPartition { rows: self.clone(), schema: Arc::clone(&schema) });
        Ok(Arc::new(StreamingTableExec::try_new(schema, vec![partition], None, [], false, None)?))
    }
}

/// A temporary file of any format, within the same limit as spools. It is removed when this is dropped.
pub struct TemporaryFile {
    /// The lock only makes the file `Sync`.
    writer: Mutex<Box<dyn SpillWriter>>,
    reader: TempFileReader,
}

impl TemporaryFile {
    pub(crate) fn create(file: TempFile) -> Result<Self, Error> {
        Ok(Self { writer: Mutex::new(file.open_writer()?), reader: file.open()? })
    }

    /// Adds bytes at the end.
    ///
    /// # Errors
    /// `Overloaded` if the space for temporary files is used up.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), ApiError> {
        let writer = self.writer.get_mut();
        writer.write_all(bytes).and_then(|()| writer.flush()).map_err(|error| no_space(&error.into()))
    }

    /// Fills `bytes` from a position.
    ///
    /// # Errors
    /// If the file cannot be read, or ends early.
    pub fn read_at(&self, bytes: &mut [u8], position: u64) -> std::io::Result<()> {
        self.reader.read_exact_at(bytes, position)
    }
}

impl fmt::Debug for TemporaryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TemporaryFile").finish_non_exhaustive()
    }
}

impl fmt::Debug for Spool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spool").finish_non_exhaustive()
    }
}

impl fmt::Debug for SpooledRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpooledRows").finish_non_exhaustive()
    }
}

/// Received rows as the only partition of a table.
#[derive(Debug)]
struct ReceivedPartition {
    rows: SpooledRows,
    schema: SchemaRef,
}

impl PartitionStream for ReceivedPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = self.rows.clone();
        let batches = async_try_stream(|mut output| async move {
            for batch in rows.read()? {
                output.emit(batch.map_err(Error::from)?).await;
            }
            Ok(())
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}

/// The next message of a client that sends the rows of `what`; `None` at the end of the stream.
///
/// # Errors
/// If the client has failed, or sends nothing for 30 s.
pub async fn next_message<T>(messages: &mut Streaming<T>, what: &str) -> Result<Option<T>, ApiError> {
    let message = timeout(ROWS_TIMEOUT, messages.message()).await.unwrap_or_else(|_| {
        let message = format!("no rows of {what} arrived for {} s", ROWS_TIMEOUT.as_secs());
        Err(tonic::Status::deadline_exceeded(message))
    });
    message.map_err(|status| error_of_status(&status))
}

/// Decodes an Arrow stream from a client.
///
/// # Errors
/// `Invalid` for bytes that are no complete stream.
pub fn decode(stream: Bytes, of: &str) -> Result<(SchemaRef, Vec<RecordBatch>), ApiError> {
    let len = stream.len();
    let rows = count_rows(&stream)
        .map_err(|error| ApiError::invalid(error.message.replacen("stream", &format!("stream of {of}"), 1)))?;
    // Columns of nulls take no bytes, so a stream could state any number of rows.
    if rows > 8 * len {
        return Err(ApiError::invalid(format!("the Arrow stream of {of} has more rows than bits: rows={rows}")));
    }
    // Up to version 59, Arrow panics for some invalid streams (apache/arrow-rs#10647).
    let decoded = catch_unwind(AssertUnwindSafe(|| decode_batches(stream)))
        .unwrap_or_else(|_| Err(ArrowError::IpcError("it is damaged".to_owned())));
    let (schema, batches) =
        decoded.map_err(|error| ApiError::invalid(format!("the Arrow stream of {of} cannot be read: {error}")))?;
    // If columns had bytes in common, a small stream could need any amount of memory later. Up to twice the length is
    // allowed, because the decoder adds some bytes to empty columns.
    let bytes_of = |batch: &RecordBatch| batch.columns().iter().map(|column| buffer_bytes(&column.to_data())).sum();
    if batches.iter().map(bytes_of).any(|bytes: usize| bytes > 2 * len) {
        return Err(ApiError::invalid(format!(
            "the Arrow stream of {of} cannot be read: its columns have bytes in common"
        )));
    }
    Ok((schema, batches))
}

fn decode_batches(stream: Bytes) -> Result<(SchemaRef, Vec<RecordBatch>), ArrowError> {
    let (mut rest, mut decoder, mut batches) = (Buffer::from(stream), StreamDecoder::new(), Vec::new());
    while !rest.is_empty() {
        batches.extend(decoder.decode(&mut rest)?);
    }
    decoder.finish()?;
    let schema = decoder.schema().ok_or_else(|| ArrowError::IpcError("it has no schema".to_owned()))?;
    Ok((schema, batches))
}

fn buffer_bytes(data: &ArrayData) -> usize {
    let children: usize = data.child_data().iter().map(buffer_bytes).sum();
    children + data.buffers().iter().map(Buffer::len).sum::<usize>()
}

fn plain_field(field: &Field) -> Result<Field, ApiError> {
    let kind = plain_type(field.data_type()).ok_or_else(|| {
        let (name, kind) = (field.name(), field.data_type());
        ApiError::invalid(format!(
            "column {name:?} of the spine has type {kind}, which is not supported: leave it out or convert it"
        ))
    })?;
    // Metadata could say that the column is a dictionary.
    let field = if kind == *field.data_type() { field.clone() } else { Field::new(field.name(), kind, true) };
    // Later rows may have the first null.
    Ok(field.with_nullable(true))
}

/// Converts a column to the type of `field`.
fn plain(column: &ArrayRef, field: &Field) -> Result<ArrayRef, Error> {
    if column.data_type() == field.data_type() {
        return Ok(ArrayRef::clone(column));
    }
    // The rows of a dictionary or a view can share one long text. Numbers have no length.
    if let Ok(lengths) = length(column) {
        let bytes = sum(cast(&lengths, &DataType::Int64)?.as_primitive::<Int64Type>()).unwrap_or(0);
        if usize::try_from(bytes).is_ok_and(|bytes| bytes > MESSAGE_LEN_MAX) {
            let message = format!("the texts of column {:?} of the spine are too long", field.name());
            return Err(ApiError::invalid(format!("{message}: bytes={bytes} rows={}", column.len())).into());
        }
    }
    Ok(cast(column, field.data_type())?)
}

fn no_space(error: &ArrowError) -> ApiError {
    tracing::warn!(%error, "cannot write rows to their temporary file");
    let message = "the rows do not fit in the space for temporary files of all queries (query.spill_limit)";
    ApiError::new(ErrorKind::Overloaded, message)
}
