//! Reads footers and columns of Parquet files that other programs may change or delete at any time.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use deltalake_core::logstore::ObjectStoreRef;
use futures::future::{BoxFuture, FutureExt, ready};
use futures::{TryFutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStoreExt};
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::arrow::async_reader::{AsyncFileReader, ParquetRecordBatchStream};
use parquet::arrow::{ParquetRecordBatchStreamBuilder, ProjectionMask};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};

use crate::Error;

/// The size of the smallest Parquet file: the magic number at both ends, and the length of the footer between them.
const FILE_SIZE_MIN: u64 = 12;
/// The bytes that are read from the end of a file first. The footer of a file with some hundred columns fits.
const FOOTER_GUESS: u64 = 64 << 10;
/// The largest footer that is read.
const FOOTER_MAX: u64 = 64 << 20;
/// The number of rows in a batch.
pub(crate) const BATCH_ROWS: usize = 8_192;

/// Why a file cannot be read.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// It is no valid Parquet file, for this reason.
    Invalid(String),
    /// It has changed since it was listed.
    Changed,
    /// The object store returned an error.
    Store(Error),
}

impl From<object_store::Error> for ReadError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { .. } => Self::Changed,
            error => Self::Store(error.into()),
        }
    }
}

impl From<ParquetError> for ReadError {
    fn from(error: ParquetError) -> Self {
        match error {
            ParquetError::External(source) => match source.downcast::<object_store::Error>() {
                Ok(failed) => (*failed).into(),
                Err(other) => Self::Invalid(other.to_string()),
            },
            error => Self::Invalid(error.to_string()),
        }
    }
}

/// Reads the footer of a file that the log names. `None` if the file does not exist or cannot be read.
///
/// # Errors
/// [`Error::ObjectStore`].
pub(crate) async fn open_committed(
    store: &ObjectStoreRef,
    path: &Path,
) -> Result<Option<(ObjectMeta, ArrowReaderMetadata)>, Error> {
    let found = match store.head(path).await {
        Err(object_store::Error::NotFound { .. }) => return Ok(None),
        found => found?,
    };
    // A store with a prefix returns the whole path, but expects the path below the prefix.
    let meta = ObjectMeta { location: path.clone(), ..found };
    match read_footer(store, &meta).await {
        Ok(footer) => Ok(granary_ingest::with_arrow_schema(Arc::new(footer)).ok().map(|footer| (meta, footer))),
        Err(ReadError::Store(error)) => Err(error),
        Err(ReadError::Invalid(_) | ReadError::Changed) => Ok(None),
    }
}

/// Reads the footer of a file that was listed.
///
/// # Errors
/// See [`ReadError`].
pub(crate) async fn read_footer(store: &ObjectStoreRef, meta: &ObjectMeta) -> Result<ParquetMetaData, ReadError> {
    if meta.size < FILE_SIZE_MIN {
        return Err(ReadError::Invalid(format!("a file of {} bytes is no Parquet file", meta.size)));
    }
    let mut reader = ParquetMetaDataReader::new();
    let mut wanted = FOOTER_GUESS.min(meta.size);
    // The second time, all of the footer is read.
    for _ in 0..2 {
        let tail = read(store, meta, meta.size - wanted..meta.size).await?;
        match reader.try_parse_sized(&tail, meta.size) {
            Ok(()) => return Ok(reader.finish()?),
            Err(ParquetError::NeedMoreData(more)) => {
                wanted = u64::try_from(more).unwrap_or(u64::MAX);
                if wanted > meta.size.min(FOOTER_MAX) {
                    return Err(ReadError::Invalid(format!("the footer has {wanted} bytes")));
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(ReadError::Invalid("the footer does not end".to_owned()))
}

/// Reads bytes of a file, if it has not changed since it was listed.
pub(crate) async fn read(store: &ObjectStoreRef, meta: &ObjectMeta, range: Range<u64>) -> Result<Bytes, ReadError> {
    let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
    let found = store.get_opts(&meta.location, options).await?;
    // Some stores list times in milliseconds, and return them in seconds.
    let same_time = found.meta.last_modified.timestamp() == meta.last_modified.timestamp();
    if found.meta.size != meta.size || !same_time {
        return Err(ReadError::Changed);
    }
    Ok(found.bytes().await?)
}

/// Streams some columns of a file in batches of rows.
///
/// # Errors
/// If the footer is inconsistent.
pub(crate) fn read_columns(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    metadata: ArrowReaderMetadata,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<ParquetRecordBatchStream<FileReader>, ParquetError> {
    reader_of(store, meta, metadata, is_wanted).build()
}

/// The reader of [`read_columns`], which can still be given other options.
pub(crate) fn reader_of(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    metadata: ArrowReaderMetadata,
    is_wanted: impl Fn(&str) -> bool,
) -> ParquetRecordBatchStreamBuilder<FileReader> {
    let fields = metadata.schema().fields().iter().enumerate();
    let indexes: Vec<usize> = fields.filter(|(_, field)| is_wanted(field.name())).map(|(index, _)| index).collect();
    let columns = ProjectionMask::roots(metadata.metadata().file_metadata().schema_descr(), indexes);
    let file = FileReader { store: store.clone(), meta: meta.clone(), footer: metadata.metadata().clone() };
    let builder = ParquetRecordBatchStreamBuilder::new_with_metadata(file, metadata);
    builder.with_projection(columns).with_batch_size(BATCH_ROWS)
}

/// A reader for a file whose footer has been read.
pub(crate) struct FileReader {
    store: ObjectStoreRef,
    meta: ObjectMeta,
    footer: Arc<ParquetMetaData>,
}

fn failed(error: object_store::Error) -> ParquetError {
    ParquetError::External(Box::new(error))
}

impl AsyncFileReader for FileReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, parquet::errors::Result<Bytes>> {
        self.store.get_range(&self.meta.location, range).map_err(failed).boxed()
    }

    fn get_byte_ranges(&mut self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, parquet::errors::Result<Vec<Bytes>>> {
        async move { self.store.get_ranges(&self.meta.location, &ranges).await.map_err(failed) }.boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, parquet::errors::Result<Arc<ParquetMetaData>>> {
        ready(Ok(self.footer.clone())).boxed()
    }
}

/// Reads a whole file.
pub(crate) async fn content_crc32(store: &ObjectStoreRef, meta: &ObjectMeta) -> Result<u32, ReadError> {
    let (mut parts, mut checksum) = (store.get(&meta.location).await?.into_stream(), crc32fast::Hasher::new());
    while let Some(part) = parts.try_next().await? {
        checksum.update(&part);
    }
    Ok(checksum.finalize())
}
