//! Reads a spine from a file, as messages of `TrainingSet`.

use std::path::Path;

use arrow::array::{RecordBatch, RecordBatchReader};
use granary_proto::v1::TrainingSetRequest;
use granary_proto::v1::training_set_request::Part;
use granary_types::Error;
use tokio::sync::mpsc;

use super::csv_schema;
use crate::cli::files::{self, Format, encode, split, unreadable};

/// An open file with the rows of a spine.
pub(super) struct SpineFile<'a> {
    path: &'a Path,
    batches: Box<dyn RecordBatchReader>,
}

impl<'a> SpineFile<'a> {
    /// # Errors
    /// `Invalid` if the file does not exist, or does not have the format that its name says.
    pub(super) fn open(path: &'a Path, cut_off_column: &str) -> Result<Self, Error> {
        let batches = files::read(path, Format::of(path)?, |file| csv_schema::infer(file, cut_off_column));
        let batches = batches.map_err(|error| unreadable(path, &*error))?;
        Ok(Self { path, batches })
    }

    /// Sends all rows, or fewer if the call has failed, and returns their number.
    ///
    /// # Errors
    /// `Invalid` if the file is damaged. The call then fails too, so that the server saves no set with some of the rows.
    pub(super) async fn send(self, messages: mpsc::Sender<TrainingSetRequest>) -> Result<usize, Error> {
        let sent = self.send_rows(&messages).await;
        if sent.is_err() {
            let _ = messages.send(TrainingSetRequest { part: None }).await;
        }
        sent
    }

    async fn send_rows(self, messages: &mpsc::Sender<TrainingSetRequest>) -> Result<usize, Error> {
        // The first batch tells the server the columns, even if there are no rows.
        let empty = RecordBatch::new_empty(self.batches.schema());
        let mut sent = 0;
        for batch in std::iter::once(Ok(empty)).chain(self.batches) {
            let batch = batch.map_err(|error| unreadable(self.path, &error))?;
            for rows in split(&batch) {
                let ipc = encode(&rows).map_err(|error| unreadable(self.path, &error))?;
                if messages.send(TrainingSetRequest { part: Some(Part::Ipc(ipc.into())) }).await.is_err() {
                    return Ok(sent);
                }
                sent += rows.num_rows();
            }
        }
        Ok(sent)
    }
}
