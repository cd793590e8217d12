//! The object with the rows of a saved training set. It is written and read piece by piece, so a set may have any size.
//!
//! A piece is its length in eight bytes and its CRC-32, both in little endian, and then a complete Arrow stream with zstd.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::ipc::CompressionType;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};
use granary_proto::v1::SavedTrainingSet;
use granary_runtime::{Runtime, TaskKind};
use granary_types::{ApiError, ErrorKind};
use object_store::ObjectStoreExt;
use object_store::buffered::{BufReader, BufWriter};
use object_store::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Error;
use crate::service::Inner;

const HEADER_BYTES: u64 = 12;
const READ_BYTES: usize = 8 << 20;

/// Writes a new object for a set. Aborts the upload if it is dropped before its end.
pub(super) struct RowWriter {
    runtime: Runtime,
    /// `None` from [`Self::finish`] on.
    out: Option<BufWriter>,
    object: u64,
    rows: u64,
}

pub(super) struct RowReader {
    input: BufReader,
    path: Path,
    bytes_left: u64,
    rows_left: u64,
}

impl Inner {
    pub(super) fn rows_directory(&self) -> Result<Path, Error> {
        Ok(self.sets_directory()?.join("rows"))
    }

    pub(super) fn rows_path(&self, set: &SavedTrainingSet, object: u64) -> Result<Path, Error> {
        Ok(self.rows_directory()?.join(format!("{}-{object:016x}", set.id)))
    }

    /// Makes no request.
    pub(super) fn write_rows(&self, set: &SavedTrainingSet) -> Result<RowWriter, Error> {
        let object = self.runtime.random_id() as u64 | 1;
        let out = BufWriter::new(Arc::clone(&self.warehouse.object_store()), self.rows_path(set, object)?);
        Ok(RowWriter { runtime: self.runtime.clone(), out: Some(out.with_max_concurrency(2)), object, rows: 0 })
    }

    pub(super) async fn read_rows(&self, set: &SavedTrainingSet) -> Result<RowReader, Error> {
        let (store, path) = (self.warehouse.object_store(), self.rows_path(set, set.rows_object)?);
        let meta = match store.head(&path).await {
            Err(object_store::Error::NotFound { .. }) => return Err(damaged(&path)),
            found => found?,
        };
        let input = BufReader::with_capacity(Arc::clone(&store), &meta, READ_BYTES);
        Ok(RowReader { input, path, bytes_left: meta.size, rows_left: set.rows })
    }
}

impl RowWriter {
    pub(super) async fn write(&mut self, rows: &RecordBatch) -> Result<(), Error> {
        let options = IpcWriteOptions::default().try_with_compression(Some(CompressionType::ZSTD))?;
        let mut stream = StreamWriter::try_new_with_options(Vec::new(), rows.schema_ref(), options)?;
        stream.write(rows)?;
        let stream = stream.into_inner()?;
        let piece =
            [&(stream.len() as u64).to_le_bytes()[..], &crc32fast::hash(&stream).to_le_bytes(), &stream].concat();
        self.rows += rows.num_rows() as u64;
        Ok(self.out.as_mut().expect("the writer is not finished").put(piece.into()).await?)
    }

    /// Completes the object, and returns the set with these rows.
    pub(super) async fn finish(mut self, set: SavedTrainingSet, schema: SchemaRef) -> Result<SavedTrainingSet, Error> {
        if self.rows == 0 {
            self.write(&RecordBatch::new_empty(schema)).await?;
        }
        self.out.take().expect("the writer is not finished").shutdown().await.map_err(unreachable_store)?;
        Ok(SavedTrainingSet { rows: self.rows, rows_object: self.object, ..set })
    }
}

impl Drop for RowWriter {
    fn drop(&mut self) {
        let Some(mut out) = self.out.take() else { return };
        self.runtime.spawn(TaskKind::Request, "abort an upload", async move {
            if let Err(error) = out.abort().await {
                tracing::debug!(%error, "abort the upload of a training set's rows");
            }
        });
    }
}

impl RowReader {
    /// The next piece. There is at least one.
    ///
    /// # Errors
    /// `Corrupt` before any damaged row.
    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>, Error> {
        if (self.bytes_left, self.rows_left) == (0, 0) {
            return Ok(None);
        }
        self.take_bytes(HEADER_BYTES)?;
        let len = self.input.read_u64_le().await.map_err(unreachable_store)?;
        let crc32 = self.input.read_u32_le().await.map_err(unreachable_store)?;
        self.take_bytes(len)?;
        let mut stream = vec![0; len as usize];
        self.input.read_exact(&mut stream).await.map_err(unreachable_store)?;
        if crc32fast::hash(&stream) != crc32 {
            return Err(damaged(&self.path));
        }
        let rows = StreamReader::try_new(&stream[..], None)?.next().ok_or_else(|| damaged(&self.path))??;
        self.rows_left = self.rows_left.checked_sub(rows.num_rows() as u64).ok_or_else(|| damaged(&self.path))?;
        Ok(Some(rows))
    }

    fn take_bytes(&mut self, len: u64) -> Result<(), Error> {
        self.bytes_left = self.bytes_left.checked_sub(len).ok_or_else(|| damaged(&self.path))?;
        Ok(())
    }
}

fn damaged(path: &Path) -> Error {
    let message =
        format!("the rows of a saved training set are damaged or missing: restore them, or delete the set path={path}");
    ApiError::new(ErrorKind::Corrupt, message).into()
}

fn unreachable_store(error: std::io::Error) -> Error {
    ApiError::new(ErrorKind::Unavailable, format!("transfer the rows of a saved training set: {error}")).into()
}
