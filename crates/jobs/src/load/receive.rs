//! Receives the rows of a load, file by file, and checks them.

use arrow::array::RecordBatch;
use bytes::Bytes;
use granary_ingest::{CsvEscape, CsvOptions, TextDecoder};
use granary_offline_store::{Load, LoadedFile};
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{self, InvalidRow, LoadOptions, LoadRequest, LoadResponse};
use granary_types::{ApiError, ErrorKind};
use ring::digest::{Context, SHA256};
use tonic::Streaming;

use super::check::{CheckedRows, InvalidRows, RowChecker};
use super::online::NewestRows;
use super::plan::{ListedFile, content_of, in_file};
use crate::Error;
use crate::job::RunningJob;
use granary_query::spool::decode;
use granary_query::spool::next_message;

/// The most invalid rows that a response lists.
const INVALID_ROWS_LISTED: usize = 20;
/// The most values, and the most rows, that are checked at a time.
const SLICE_VALUES: usize = 1 << 20;
const SLICE_ROWS_MAX: usize = 16_384;
/// Text is parsed in parts of about this size, however large the messages are.
const TEXT_BYTES: usize = 1 << 20;

/// Where valid rows go while they arrive.
pub(super) enum Destination<'a> {
    Files(&'a mut Load),
    /// Which row of a record is the newest is only known at the end.
    TemporaryFile(&'a mut NewestRows),
    /// The rows are only compared with those of an earlier call.
    Nowhere,
}

/// What a call has sent.
pub(super) struct Received {
    /// With the numbers of all rows and of the invalid rows.
    pub(super) response: LoadResponse,
    /// The files whose rows were taken. The rows of a call without files count as one file.
    pub(super) files: Vec<LoadedFile>,
}

/// The state of a call between two messages.
pub(super) struct Receiver<'a> {
    job: &'a RunningJob,
    checker: &'a RowChecker,
    csv: CsvOptions,
    listed: &'a [ListedFile],
    /// For each listed file, whether its rows are taken.
    is_loaded: &'a [bool],
    destination: Destination<'a>,
    /// The index of the file whose rows arrive, and its rows so far.
    file: Option<usize>,
    file_rows: u64,
    /// The decoder of a file that arrives as text, and the bytes that the decoder has not got yet.
    text: Option<(TextDecoder, Vec<u8>)>,
    /// Of all messages of a call without files.
    hash: Context,
    received: Received,
}

impl<'a> Receiver<'a> {
    pub(super) fn new(
        job: &'a RunningJob,
        checker: &'a RowChecker,
        options: &LoadOptions,
        (listed, is_loaded): (&'a [ListedFile], &'a [bool]),
        destination: Destination<'a>,
    ) -> Self {
        let escape = match options.csv_escape() {
            v1::CsvEscape::Unspecified => None,
            v1::CsvEscape::Quote => Some(CsvEscape::Quote),
            v1::CsvEscape::Backslash => Some(CsvEscape::Backslash),
        };
        let (csv, hash) = (CsvOptions { escape, null: options.csv_null.clone() }, Context::new(&SHA256));
        let received = Received { response: LoadResponse::default(), files: Vec::new() };
        Self { job, checker, csv, listed, is_loaded, destination, file: None, file_rows: 0, text: None, hash, received }
    }

    /// Checks all rows up to the message `commit`. Passes them on until one is invalid.
    pub(super) async fn run(mut self, messages: &mut Streaming<LoadRequest>) -> Result<Received, Error> {
        loop {
            let taken = match self.job.unless_stopped(async { Ok(next_part(messages).await?) }).await? {
                Part::Commit(true) => break,
                Part::File(index) if (index as usize) < self.listed.len() => {
                    self.go_to_file(index as usize).await?;
                    continue;
                }
                Part::Ipc(_) | Part::Text(_) if self.file.is_none() && !self.listed.is_empty() => {
                    return Err(out_of_order());
                }
                Part::Ipc(_) | Part::Text(_) if self.file.is_some_and(|index| !self.is_loaded[index]) => continue,
                Part::Ipc(stream) if self.text.is_none() => self.add_stream(stream).await,
                Part::Text(bytes) => self.add_text(&bytes).await,
                _ => return Err(out_of_order()),
            };
            taken.map_err(|error| self.in_file(error))?;
        }
        self.go_to_file(self.listed.len()).await?;
        if self.listed.is_empty() {
            let (content, rows) = (content_of(self.hash.finish().as_ref()), self.received.response.rows);
            self.received.files.push(LoadedFile { content, rows, ..LoadedFile::default() });
        }
        Ok(self.received)
    }

    /// Ends the present file, and begins the file with this index.
    async fn go_to_file(&mut self, next: usize) -> Result<(), Error> {
        self.decode_text(true).await.map_err(|error| self.in_file(error))?;
        if let Some(index) = self.file.filter(|index| self.is_loaded[*index]) {
            self.received.files.push(LoadedFile { rows: self.file_rows, ..self.listed[index].entry });
        }
        let first = self.file.map_or(0, |index| index + 1);
        let left_out = self.is_loaded.get(first..next).ok_or_else(out_of_order)?;
        if let Some(missing) = left_out.iter().position(|is_loaded| *is_loaded) {
            let refusal = ApiError::invalid("the file is listed, but was not sent, so nothing was loaded");
            return Err(in_file(&self.listed[first + missing].path, refusal).into());
        }
        (self.file, self.file_rows) = (Some(next), 0);
        Ok(())
    }

    async fn add_stream(&mut self, stream: Bytes) -> Result<(), Error> {
        if self.listed.is_empty() {
            self.hash.update(&stream);
        }
        let (schema, batches) = decode(stream, "the rows")?;
        self.add_batches(&RecordBatch::new_empty(schema), &batches).await
    }

    async fn add_text(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.listed.is_empty() {
            self.hash.update(bytes);
        }
        for part in bytes.chunks(TEXT_BYTES) {
            let name = self.file.map_or("", |index| &self.listed[index].path);
            let (_, waiting) =
                self.text.get_or_insert_with(|| (TextDecoder::new(name, None, self.csv.clone()), Vec::new()));
            waiting.extend_from_slice(part);
            if waiting.len() >= TEXT_BYTES {
                self.decode_text(false).await?;
            }
        }
        Ok(())
    }

    async fn decode_text(&mut self, is_end: bool) -> Result<(), Error> {
        let Some((mut decoder, waiting)) = self.text.take() else { return Ok(()) };
        decoder.push(&waiting);
        if is_end {
            decoder.finish();
        }
        while let Some(rows) = decoder.next_rows()? {
            self.add_batches(&rows.batch.slice(0, 0), &[rows.batch]).await?;
            tokio::task::yield_now().await;
        }
        self.text = (!is_end).then(|| (decoder, Vec::new()));
        Ok(())
    }

    /// Adds batches that have the same columns as the empty batch `columns`.
    async fn add_batches(&mut self, columns: &RecordBatch, batches: &[RecordBatch]) -> Result<(), Error> {
        let partition = self.file.map(|index| self.listed[index].partition.clone()).unwrap_or_default();
        self.checker.check_columns(partition.add_to(columns).schema_ref())?;
        // A slice with a column for each feature of the group has a bounded size.
        let step = (SLICE_VALUES / self.checker.group.schema.features().len()).clamp(1, SLICE_ROWS_MAX);
        for batch in batches {
            for first in (0..batch.num_rows()).step_by(step) {
                self.add_rows(&partition.add_to(&batch.slice(first, step.min(batch.num_rows() - first)))).await?;
            }
        }
        Ok(())
    }

    async fn add_rows(&mut self, rows: &RecordBatch) -> Result<(), Error> {
        match (self.checker.check(rows)?, &mut self.destination) {
            (Err(invalid), _) => self.add_invalid(invalid),
            (Ok(_), Destination::Nowhere) => {}
            (Ok(_), _) if self.received.response.invalid_rows > 0 => {}
            (Ok(CheckedRows { features, event_times }), Destination::Files(load)) => {
                load.write(&features, &event_times).await?
            }
            (Ok(rows), Destination::TemporaryFile(newest)) => newest.add(rows)?,
        }
        self.received.response.rows += rows.num_rows() as u64;
        self.job.advance(rows.num_rows());
        self.file_rows += rows.num_rows() as u64;
        Ok(())
    }

    /// Counts the invalid rows of the batch that comes after `file_rows`.
    fn add_invalid(&mut self, invalid: InvalidRows) {
        let (response, file, before) = (&mut self.received.response, self.file.unwrap_or(0) as u32, self.file_rows);
        response.invalid_rows += invalid.len() as u64;
        let room = INVALID_ROWS_LISTED - response.first_invalid_rows.len();
        let path = self.file.map_or("", |index| &self.listed[index].path);
        let rows = invalid.into_iter().map(|(row, reason)| InvalidRow {
            file,
            path: path.to_owned(),
            row: before + row as u64 + 1,
            reason,
        });
        response.first_invalid_rows.extend(rows.take(room));
    }

    /// Names the present file in an error about its content.
    fn in_file(&self, error: Error) -> Error {
        match (error, self.file.and_then(|index| self.listed.get(index))) {
            (Error::Refused(refusal), Some(file)) => in_file(&file.path, refusal).into(),
            (error, _) => error,
        }
    }
}

fn out_of_order() -> Error {
    let message = "the messages of a load are options, the index and the rows of each listed file in turn, and commit";
    ApiError::invalid(message).into()
}

pub(super) async fn next_part(messages: &mut Streaming<LoadRequest>) -> Result<Part, ApiError> {
    let broken = |error: ApiError| match error.kind {
        ErrorKind::Unknown => ApiError::new(ErrorKind::Unavailable, format!("nothing was loaded: {}", error.message)),
        _ => error,
    };
    let part = next_message(messages, "the load").await.map_err(broken)?.and_then(|message| message.part);
    part.ok_or_else(|| ApiError::invalid("the load ended without the message `commit`, so nothing was loaded"))
}
