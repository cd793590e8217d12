//! Temporary files of a join: Arrow batches that are read again in their order, or in any order.
//!
//! A file that cannot be written gives an `Overloaded` error, after which the join goes on without it.

use std::fmt::Display;
use std::io::BufWriter;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::ipc::reader::{FileReader, StreamReader};
use arrow::ipc::writer::{FileWriter, StreamWriter};
use datafusion::execution::{SpillFile, SpillWriter};
use futures::{StreamExt, stream};
use granary_types::{ApiError, ErrorKind, with_causes};

use super::spine_reader::Batches;
use crate::Error;
use crate::sql::Session;
use crate::temp_files::{TempFile, TempFileReader};

type Output = BufWriter<Box<dyn SpillWriter>>;

/// Writes a file whose batches are read in order. If a write fails, the batches before it can be read.
pub(super) struct SequentialWriter {
    writer: StreamWriter<Output>,
    pub(super) written: SequentialFile,
}

impl SequentialWriter {
    pub(super) fn create(session: &Session, schema: &Schema) -> Result<Self, ApiError> {
        let (file, output) = create(session)?;
        let mut writer = StreamWriter::try_new(output, schema).map_err(cannot_write)?;
        writer.flush().map_err(cannot_write)?;
        Ok(Self { writer, written: SequentialFile { file, batches: 0, rows: 0 } })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<(), ApiError> {
        self.writer.write(batch).and_then(|()| self.writer.flush()).map_err(cannot_write)?;
        self.written.batches += 1;
        self.written.rows += batch.num_rows();
        Ok(())
    }
}

/// The batches that a [`SequentialWriter`] has written. They can be read any number of times.
pub(super) struct SequentialFile {
    file: TempFile,
    batches: usize,
    pub(super) rows: usize,
}

impl SequentialFile {
    pub(super) fn bytes(&self) -> usize {
        size(&self.file)
    }

    /// The file exists as long as they are read.
    pub(super) fn read(&self) -> Result<Batches, Error> {
        let reader = StreamReader::try_new_buffered(self.file.open()?, None)?;
        Ok(read_each(reader, 0..self.batches, |reader, _| Ok(reader.next().ok_or_else(ends_early)??)))
    }
}

/// Writes a file whose batches are read by their indexes. Its columns must be no dictionaries.
pub(super) struct IndexedWriter {
    file: TempFile,
    writer: FileWriter<Output>,
    batches: usize,
    bytes_max: usize,
}

impl IndexedWriter {
    /// The file is given up when it has more than `bytes_max`.
    pub(super) fn create(session: &Session, schema: &Schema, bytes_max: usize) -> Result<Self, ApiError> {
        let (file, output) = create(session)?;
        Ok(Self { file, writer: FileWriter::try_new(output, schema).map_err(cannot_write)?, batches: 0, bytes_max })
    }

    /// Returns the index of the batch.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<usize, ApiError> {
        self.writer.write(batch).map_err(cannot_write)?;
        if size(&self.file) > self.bytes_max {
            return Err(cannot_write(format!("it is too large: bytes_max={}", self.bytes_max)));
        }
        self.batches += 1;
        Ok(self.batches - 1)
    }

    pub(super) fn finish(mut self) -> Result<IndexedFile, Error> {
        self.writer.finish().map_err(cannot_write)?;
        Ok(IndexedFile { reader: FileReader::try_new(self.file.open()?, None)?, file: self.file })
    }
}

/// The complete file of an [`IndexedWriter`].
pub(super) struct IndexedFile {
    file: TempFile,
    reader: FileReader<TempFileReader>,
}

impl IndexedFile {
    pub(super) fn read(&mut self, index: usize) -> Result<RecordBatch, Error> {
        self.reader.set_index(index)?;
        Ok(self.reader.next().ok_or_else(ends_early)??)
    }

    /// The batches with these indexes.
    pub(super) fn into_batches(self, indexes: Vec<usize>) -> Batches {
        read_each(self, indexes.into_iter(), Self::read)
    }

    pub(super) fn bytes(&self) -> usize {
        size(&self.file)
    }
}

pub(super) fn ends_early() -> ArrowError {
    ArrowError::IpcError("a temporary file of the join ends early".to_owned())
}

/// Reads a batch for each index. It yields before each, so that the query can be cancelled and others can run.
fn read_each<Reader: Send + 'static>(
    mut reader: Reader,
    indexes: impl Iterator<Item = usize> + Send + 'static,
    read: fn(&mut Reader, usize) -> Result<RecordBatch, Error>,
) -> Batches {
    let after_yield = async |index| {
        tokio::task::yield_now().await;
        index
    };
    stream::iter(indexes).then(after_yield).map(move |index| read(&mut reader, index)).boxed()
}

fn create(session: &Session) -> Result<(TempFile, Output), ApiError> {
    let file = session.temporary_file().map_err(|error| cannot_write(with_causes(&error)))?;
    let output = BufWriter::new(file.open_writer().map_err(cannot_write)?);
    Ok((file, output))
}

fn size(file: &dyn SpillFile) -> usize {
    usize::try_from(file.size().unwrap_or(0)).unwrap_or(usize::MAX)
}

fn cannot_write(reason: impl Display) -> ApiError {
    ApiError::new(ErrorKind::Overloaded, format!("cannot write a temporary file: {reason}"))
}
