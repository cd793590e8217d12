//! Receives the rows of a load, file by file, and checks them.

use std::collections::HashSet;

use arrow::array::{Int64Array, RecordBatch};
use bytes::Bytes;
use granary_ingest::columns::missing_features;
use granary_ingest::{CsvEscape, CsvOptions, TextDecoder};
use granary_offline_store::{Load, LoadRows, LoadedFile};
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{self, InvalidRow, LoadRequest, LoadResponse};
use granary_query::QueryHandle;
use granary_types::{ApiError, ErrorKind};
use ring::digest::{Context, SHA256};
use tonic::Streaming;

use super::Call;
use super::check::{InvalidRows, RowChecker};
use super::merge::PartialRows;
use super::new_rows::NewRows;
use super::online::OnlineRows;
use super::plan::{ListedFile, Plan, content_of, in_file, recipe_of};
use super::transform::{Transform, Transformed};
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
pub(super) enum Destination<'a, 'b> {
    Files(&'a mut Load),
    BothStores {
        load: &'a mut Load,
        rows: &'a mut OnlineRows,
    },
    /// The rows were committed before.
    Online {
        rows: &'a mut OnlineRows,
        stamp: i64,
    },
    /// The rows of a merge are not complete yet.
    Partial(&'a mut PartialRows<'b>),
    /// The rows are only compared with those of an earlier call.
    Nowhere,
}

impl Destination<'_, '_> {
    pub(super) async fn add(&mut self, rows: LoadRows) -> Result<(), Error> {
        match self {
            Self::Files(load) => Ok(load.write(&rows).await.map(drop)?),
            Self::BothStores { load, rows: online } => online.add(&rows, &load.write(&rows).await?).await,
            Self::Online { rows: online, stamp } => {
                online.add(&rows, &Int64Array::from_value(*stamp, rows.event_times.len())).await
            }
            Self::Partial(partial) => partial.add(rows),
            Self::Nowhere => Ok(()),
        }
    }
}

/// What a call has sent.
pub(super) struct Received {
    /// With the numbers of the rows.
    pub(super) response: LoadResponse,
    /// The files whose rows were taken. The rows of a call without files count as one file.
    pub(super) files: Vec<LoadedFile>,
}

/// The state of a call between two messages.
pub(super) struct Receiver<'a, 'b> {
    job: &'a RunningJob,
    checker: &'a RowChecker,
    transform: Transform<'a>,
    csv: CsvOptions,
    listed: &'a [ListedFile],
    plan: &'a Plan,
    new_rows: NewRows<'a>,
    destination: Destination<'a, 'b>,
    /// The index of the file whose rows arrive, its rows so far, and the features for which its rows had columns.
    file: Option<usize>,
    file_rows: u64,
    file_features: HashSet<String>,
    /// The decoder of a file that arrives as text, and the bytes that the decoder has not got yet.
    text: Option<(TextDecoder, Vec<u8>)>,
    /// Of all messages of a call without files.
    hash: Context,
    received: Received,
}

impl<'a, 'b> Receiver<'a, 'b> {
    pub(super) fn new(
        job: &'a RunningJob,
        query: &'a QueryHandle,
        Call { options, files, plan, checker, .. }: &'a Call,
        new_rows: NewRows<'a>,
        destination: Destination<'a, 'b>,
    ) -> Self {
        let escape = match options.csv_escape() {
            v1::CsvEscape::Unspecified => None,
            v1::CsvEscape::Quote => Some(CsvEscape::Quote),
            v1::CsvEscape::Backslash => Some(CsvEscape::Backslash),
        };
        let mut hash = Context::new(&SHA256);
        hash.update(recipe_of(options, &checker.group).as_bytes());
        Self {
            job,
            checker,
            transform: Transform::new(query, &job.caller, &checker.group, options),
            csv: CsvOptions { escape, null: options.csv_null.clone() },
            listed: files,
            plan,
            new_rows,
            destination,
            file: None,
            file_rows: 0,
            file_features: HashSet::new(),
            text: None,
            hash,
            received: Received { response: LoadResponse::default(), files: Vec::new() },
        }
    }

    /// Checks all rows up to the message `commit`. Passes them on until one is invalid.
    pub(super) async fn run(mut self, messages: &mut Streaming<LoadRequest>) -> Result<Received, Error> {
        let read = self.read(messages).await;
        self.new_rows.finish(read.is_ok() && self.received.response.invalid_rows == 0).await?;
        read?;
        let response = &mut self.received.response;
        if response.invalid_rows == 0 {
            response.rows -= response.unchanged_rows + response.purged_rows;
        }
        Ok(self.received)
    }

    async fn read(&mut self, messages: &mut Streaming<LoadRequest>) -> Result<(), Error> {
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
                Part::Ipc(_) | Part::Text(_) if self.file.is_some_and(|index| !self.plan.is_loaded[index]) => continue,
                Part::Ipc(stream) if self.text.is_none() => self.add_stream(stream).await,
                Part::Text(bytes) => self.add_text(&bytes).await,
                _ => return Err(out_of_order()),
            };
            taken.map_err(|error| self.in_file(error))?;
        }
        self.go_to_file(self.listed.len()).await?;
        if self.listed.is_empty() {
            let (content, rows) = (content_of(self.hash.clone().finish().as_ref()), self.received.response.rows);
            self.received.files.push(LoadedFile { content, rows, ..LoadedFile::default() });
        }
        Ok(())
    }

    /// Ends the present file, and begins the file with this index.
    async fn go_to_file(&mut self, next: usize) -> Result<(), Error> {
        self.decode_text(true).await.map_err(|error| self.in_file(error))?;
        self.note_missing_features().map_err(|error| self.in_file(error.into()))?;
        self.transform.begin_file();
        if let Some(index) = self.file.filter(|index| self.plan.is_loaded[*index]) {
            let row_hashes = self.new_rows.end_file();
            self.received.files.push(LoadedFile { rows: self.file_rows, row_hashes, ..self.listed[index].entry });
        }
        let first = self.file.map_or(0, |index| index + 1);
        let left_out = self.plan.is_loaded.get(first..next).ok_or_else(out_of_order)?;
        if let Some(missing) = left_out.iter().position(|is_loaded| *is_loaded) {
            let refusal = ApiError::invalid("the file is listed, but was not sent, so nothing was loaded");
            return Err(in_file(&self.listed[first + missing].path, refusal).into());
        }
        (self.file, self.file_rows) = (Some(next), 0);
        if let Some(file) = self.listed.get(next).filter(|_| self.plan.is_loaded[next]) {
            let begun =
                self.new_rows.begin_file(&file.path, self.plan.last_versions[next], self.plan.known_since[next]).await;
            begun.map_err(|error| self.in_file(error))?;
        }
        Ok(())
    }

    /// Reports the features that the rows of the present file have lacked.
    ///
    /// # Errors
    /// `Invalid` if one of them is merged, because the merge would only set it to null.
    fn note_missing_features(&mut self) -> Result<(), ApiError> {
        let (present, noted) = (std::mem::take(&mut self.file_features), &mut self.received.response.missing_features);
        if present.is_empty() {
            return Ok(());
        }
        for feature in missing_features(&self.checker.group, |name| present.contains(name)) {
            match &self.checker.merged {
                None if !noted.contains(&feature.name) => noted.push(feature.name.clone()),
                Some(merged) if merged.contains(&feature.ordinal) => {
                    return Err(ApiError::invalid(format!("there is no column {:?} to merge", feature.name)));
                }
                _ => {}
            }
        }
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
        if batches.iter().all(|batch| batch.num_rows() == 0) {
            return self.add_rows(columns).await;
        }
        // A slice with a column for each feature of the group has a bounded size.
        let step = (SLICE_VALUES / self.checker.group.schema.features().len()).clamp(1, SLICE_ROWS_MAX);
        for batch in batches {
            for first in (0..batch.num_rows()).step_by(step) {
                self.add_rows(&batch.slice(first, step.min(batch.num_rows() - first))).await?;
            }
        }
        Ok(())
    }

    async fn add_rows(&mut self, sent: &RecordBatch) -> Result<(), Error> {
        let file = self.file.map(|index| &self.listed[index]);
        let Transformed { rows, origins } = self.transform.apply(sent, file).await?;
        self.checker.check_columns(rows.schema_ref())?;
        if rows.num_rows() > 0 {
            self.file_features.extend(rows.schema_ref().fields().iter().map(|field| field.name().clone()));
            match self.checker.check(&rows)? {
                Err(invalid) => self.add_invalid(invalid, origins.as_deref()),
                Ok(_) if self.received.response.invalid_rows > 0 => {}
                Ok(rows) => {
                    let rows = self.new_rows.filter(rows, &mut self.received.response).await?;
                    if !rows.event_times.is_empty() {
                        self.destination.add(rows).await?;
                    }
                }
            }
        }
        self.received.response.rows += rows.num_rows() as u64;
        self.job.advance(sent.num_rows());
        self.file_rows += sent.num_rows() as u64;
        Ok(())
    }

    /// Counts the invalid rows of the batch that comes after `file_rows`. `origins` are their indexes before the filter.
    fn add_invalid(&mut self, invalid: InvalidRows, origins: Option<&[usize]>) {
        let (response, file, before) = (&mut self.received.response, self.file.unwrap_or(0) as u32, self.file_rows);
        response.invalid_rows += invalid.len() as u64;
        let room = INVALID_ROWS_LISTED - response.first_invalid_rows.len();
        let path = self.file.map_or("", |index| &self.listed[index].path);
        let rows = invalid.into_iter().map(|(row, reason)| InvalidRow {
            file,
            path: path.to_owned(),
            row: before + origins.map_or(row, |origins| origins[row]) as u64 + 1,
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
