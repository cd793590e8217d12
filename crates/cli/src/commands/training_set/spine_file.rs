//! Sends the rows of label files as messages of `TrainingSet`.

use granary_ingest::LabelFiles;
use granary_proto::v1::TrainingSetRequest;
use granary_proto::v1::training_set_request::Part;
use granary_types::Error;
use tokio::sync::mpsc;

use crate::commands::files::{encode, split};

/// Sends all rows, or fewer if the call has failed, and returns their number. Blocks.
///
/// # Errors
/// `Invalid` if a file is damaged. The call then fails too, so that the server saves no set with some of the rows.
pub(super) fn send(labels: &LabelFiles, messages: &mpsc::Sender<TrainingSetRequest>) -> Result<usize, Error> {
    let (mut sent, mut encoded) = (0, Ok(()));
    let read = labels.read(|batch| {
        sent += batch.num_rows();
        split(&batch).all(|rows| match encode(&rows) {
            Ok(ipc) => messages.blocking_send(TrainingSetRequest { part: Some(Part::Ipc(ipc.into())) }).is_ok(),
            Err(error) => {
                encoded = Err(error);
                false
            }
        })
    });
    let result = read.and(encoded).map(|()| sent);
    if result.is_err() {
        let _ = messages.blocking_send(TrainingSetRequest { part: None });
    }
    result
}
