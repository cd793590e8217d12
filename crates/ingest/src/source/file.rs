//! Opens a file, decompresses it, and reads its rows in any format.

use std::fmt;
use std::fs::{self, File, Metadata};
use std::io::{self, Cursor, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use arrow::array::{RecordBatch, RecordBatchOptions, RecordBatchReader};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema};
use arrow::ipc::reader::{FileReader, StreamReader};
use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use granary_types::Error;
use object_store::ObjectMeta;
use ring::digest::{Context, SHA256};
use tempfile::{NamedTempFile, TempPath};

use super::bucket::BucketPath;
use crate::format::csv::CsvOptions;
use crate::format::parquet::{self, damaged};
use crate::format::text::TextDecoder;
use crate::format::{ARROW_FILE, BATCH_ROWS, Format, HEAD_BYTES, Rows};

/// The most bytes that are read at a time.
const READ_BYTES: usize = 1 << 20;

type Input = Box<dyn Read + Send>;

/// The rows of a file, up to its end or the first error. For all formats but JSON lines, the first batch has the columns
/// and no rows. Errors do not name the file.
pub type RowReader = Box<dyn Iterator<Item = Result<Rows, Error>> + Send>;

/// A file that [`crate::find_files`] has found.
#[derive(Debug)]
pub struct InputFile {
    /// The path or URL as the user would write it.
    pub name: PathBuf,
    /// The absolute path or the URL, whose directories may have partition values. Empty for standard input.
    pub path: String,
    /// The beginning of `path` that the user has named; empty if the user has named the file itself.
    pub directory: String,
    /// The size in bytes; `None` for a pipe.
    pub length: Option<u64>,
    modified: Option<SystemTime>,
    /// The content of an object or a pipe.
    copy: Option<TempPath>,
}

/// A file whose format is known.
pub struct OpenFile {
    /// The format of the decompressed content.
    pub format: Format,
    /// The decompressed content, from its beginning.
    pub content: Box<dyn Read + Send>,
    head: Vec<u8>,
    /// The file itself and its length, if it is neither compressed nor a pipe.
    seekable: Option<(File, u64)>,
    bytes_read: BytesRead,
}

/// Counts the bytes that were read from files, for progress bars.
#[derive(Debug, Clone, Default)]
pub struct BytesRead(Arc<AtomicU64>);

impl BytesRead {
    /// The bytes so far, before decompression.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl InputFile {
    pub(super) fn standard_input() -> Self {
        let (path, directory) = (String::new(), String::new());
        Self { name: "-".into(), path, directory, length: None, modified: None, copy: None }
    }

    pub(super) fn local(name: &Path, path: &str, directory: &str, metadata: &Metadata) -> Self {
        let length = metadata.is_file().then_some(metadata.len());
        let modified = length.and(metadata.modified().ok());
        Self {
            name: name.to_owned(),
            path: path.to_owned(),
            directory: directory.to_owned(),
            length,
            modified,
            copy: None,
        }
    }

    pub(super) fn downloaded(object: &BucketPath, directory: &str, meta: &ObjectMeta, copy: TempPath) -> Self {
        let (name, path, directory) = (object.name.clone(), object.url(), directory.to_owned());
        Self {
            name,
            path,
            directory,
            length: Some(meta.size),
            modified: Some(meta.last_modified.into()),
            copy: Some(copy),
        }
    }

    /// When the file was written, in milliseconds since the Unix epoch; 0 for a pipe.
    pub fn modified_at_ms(&self) -> u64 {
        let since_epoch = self.modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        since_epoch.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    /// Puts the file's name before an error's message.
    pub fn named(&self, error: Error) -> Error {
        Error { message: format!("{}: {}", self.name.display(), error.message), ..error }
    }

    /// Copies a pipe to a temporary file, so that the content can be read more than once.
    ///
    /// # Errors
    /// `Invalid` if the pipe cannot be read, or the copy cannot be written.
    pub fn keep_content(&mut self) -> Result<(), Error> {
        if self.length.is_none() {
            let mut copy = NamedTempFile::new().map_err(unreadable)?;
            self.length = Some(io::copy(&mut self.bytes()?, &mut copy).map_err(unreadable)?);
            self.copy = Some(copy.into_temp_path());
        }
        Ok(())
    }

    /// The SHA-256 of the file's bytes.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be read.
    pub fn sha256(&self) -> Result<Vec<u8>, Error> {
        let (mut input, mut hash, mut buffer) = (self.bytes()?, Context::new(&SHA256), vec![0; READ_BYTES]);
        while let length @ 1.. = input.read(&mut buffer).map_err(unreadable)? {
            hash.update(&buffer[..length]);
        }
        Ok(hash.finish().as_ref().to_vec())
    }

    /// Checks that a local file has not been written to since it was found.
    ///
    /// # Errors
    /// `Invalid` if it has.
    pub fn check_unchanged(&self) -> Result<(), Error> {
        if self.copy.is_some() || self.length.is_none() {
            return Ok(());
        }
        let now = fs::metadata(&self.name).map_err(unreadable)?;
        match (Some(now.len()), now.modified().ok()) == (self.length, self.modified) {
            true => Ok(()),
            false => Err(Error::invalid("the file has changed while it was read")),
        }
    }

    /// Opens the file, and detects its compression. Without a `format`, the first bytes and the name decide.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be read, or its format is not supported.
    pub fn open(&self, format: Option<Format>, bytes_read: &BytesRead) -> Result<OpenFile, Error> {
        let (head, input) = with_head(Box::new(CountedInput { input: self.bytes()?, bytes: bytes_read.clone() }))?;
        let (is_plain, decompressed): (bool, Input) = match head[..] {
            [0x1f, 0x8b, ..] => (false, Box::new(MultiGzDecoder::new(input))),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => (false, Box::new(zstd::Decoder::new(input).map_err(unreadable)?)),
            [b'B', b'Z', b'h', _, b'1' | 0x17, ..] => (false, Box::new(MultiBzDecoder::new(input))),
            _ => (true, input),
        };
        let (head, content) = with_head(decompressed)?;
        let format = Format::detect(&head, &self.name.to_string_lossy(), format)?;
        let seekable = self.length.filter(|_| is_plain).map(|length| self.file().map(|file| (file, length)));
        Ok(OpenFile { format, content, head, seekable: seekable.transpose()?, bytes_read: bytes_read.clone() })
    }

    fn bytes(&self) -> Result<Input, Error> {
        Ok(if self.path.is_empty() && self.copy.is_none() { Box::new(io::stdin()) } else { Box::new(self.file()?) })
    }

    fn file(&self) -> Result<File, Error> {
        File::open(self.copy.as_deref().unwrap_or(&self.name)).map_err(unreadable)
    }
}

impl OpenFile {
    /// Begins to read the rows.
    ///
    /// # Errors
    /// `Invalid` if the metadata of Parquet or Arrow cannot be read.
    pub fn rows(mut self, options: &CsvOptions) -> Result<RowReader, Error> {
        if self.format.is_text() {
            let decoder = TextDecoder::new("", Some(self.format), options.clone());
            return Ok(Box::new(TextReader { input: Some(self.content), decoder, buffer: vec![0; READ_BYTES] }));
        }
        // The metadata is at the end.
        let (file, length) = match self.seekable {
            Some(seekable) => seekable,
            None => (copy_to_file(&mut self.content).map_err(unreadable)?, 0),
        };
        if self.format == Format::Parquet {
            let (rows, bytes_read) = (parquet::count_rows(&file).unwrap_or(0).max(1), self.bytes_read);
            let count =
                move |batch: &RecordBatch| bytes_read.add(length.saturating_mul(batch.num_rows() as u64) / rows);
            return Ok(Box::new(parquet::read(file)?.map(move |batch| plain_rows(&batch.inspect(&count)?))));
        }
        self.bytes_read.add(length);
        match self.head.starts_with(ARROW_FILE) {
            true => Ok(arrow_rows(FileReader::try_new_buffered(file, None).map_err(damaged)?)),
            false => arrow_stream_rows(file),
        }
    }
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenFile").field("format", &self.format).finish_non_exhaustive()
    }
}

/// The rows of a file with one Arrow stream. A reader stops at the end of the first stream, and would lose all others.
fn arrow_stream_rows(file: File) -> Result<RowReader, Error> {
    // Both handles have the same position, which a buffer would move too far.
    let mut rest = file.try_clone().map_err(damaged)?;
    let check_end = move || match rest.read(&mut [0]) {
        Ok(0) => None,
        Ok(_) => Some(Err(Error::invalid("the file goes on after its Arrow stream: write one stream into each file"))),
        Err(error) => Some(Err(damaged(error))),
    };
    let rows = arrow_rows(StreamReader::try_new(file, None).map_err(damaged)?);
    Ok(Box::new(rows.chain(std::iter::once_with(check_end).flatten())))
}

/// The rows of Arrow's batches, which may have any size.
fn arrow_rows(reader: impl RecordBatchReader + Send + 'static) -> RowReader {
    let schema = reader.schema();
    let columns = crate::check_pandas_index(&schema).and_then(|()| plain_rows(&RecordBatch::new_empty(schema)));
    let slices = reader.flat_map(|batch| -> RowReader {
        let batch = match batch {
            Ok(batch) => batch,
            Err(error) => return Box::new(std::iter::once(Err(damaged(error)))),
        };
        let rows = batch.num_rows();
        let slice = move |first: usize| plain_rows(&batch.slice(first, BATCH_ROWS.min(rows - first)));
        Box::new((0..rows).step_by(BATCH_ROWS).map(slice))
    });
    Box::new(std::iter::once(columns).chain(slices))
}

/// Converts views of texts, which Polars writes, to plain texts. A slice of views would keep the texts of all rows.
fn plain_rows(batch: &RecordBatch) -> Result<Rows, Error> {
    let (mut fields, mut columns) = (batch.schema_ref().fields().to_vec(), batch.columns().to_vec());
    for (field, column) in fields.iter_mut().zip(&mut columns) {
        if *field.data_type() == DataType::Utf8View {
            *field = Arc::new(Field::clone(field).with_data_type(DataType::Utf8));
            *column = cast(column, &DataType::Utf8).map_err(damaged)?;
        }
    }
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options).map_err(damaged)?;
    Ok(Rows { batch, lines: Vec::new() })
}

/// Returns the rows that have arrived before it waits for more, so that it can follow a pipe.
struct TextReader {
    /// `None` after the end.
    input: Option<Input>,
    decoder: TextDecoder,
    buffer: Vec<u8>,
}

impl Iterator for TextReader {
    type Item = Result<Rows, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(rows) = self.decoder.next_rows().transpose() {
                return Some(rows);
            }
            match self.input.as_mut()?.read(&mut self.buffer) {
                Ok(0) => {
                    self.input = None;
                    self.decoder.finish();
                }
                Ok(length) => self.decoder.push(&self.buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Some(Err(unreadable(error))),
            }
        }
    }
}

/// Returns the first bytes of an input, and the input from its beginning.
fn with_head(mut input: Input) -> Result<(Vec<u8>, Input), Error> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    input.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head).map_err(unreadable)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

fn copy_to_file(input: &mut Input) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    io::copy(input, &mut file)?;
    file.rewind()?;
    Ok(file)
}

fn unreadable(error: io::Error) -> Error {
    Error::invalid(format!("the file cannot be read: {error}"))
}

/// An input that counts the bytes that are read.
struct CountedInput {
    input: Input,
    bytes: BytesRead,
}

impl Read for CountedInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.bytes.add(length as u64);
        Ok(length)
    }
}
