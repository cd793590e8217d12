//! Sends the record batches of a response as Arrow IPC messages of limited size.

use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::v1::ArrowBatch;
use granary_runtime::trace;
use granary_sql::limits::values::sizes::total_bytes;
use tokio::sync::mpsc;
use tonic::Status;

use crate::Error;

/// An item of the response stream.
type ResponseItem = Result<ArrowBatch, Status>;

/// The sending side of a response. Each message is a complete Arrow IPC stream.
#[derive(Debug)]
pub(crate) struct ResponseSender {
    messages: mpsc::Sender<ResponseItem>,
    bytes_max: usize,
    /// How long the whole response may take.
    pub(crate) timeout: Duration,
    /// The number of rows sent so far.
    pub(crate) rows: u64,
    /// The number of Arrow IPC bytes sent so far.
    pub(crate) bytes: u64,
}

/// The client has disconnected.
#[derive(Debug)]
pub(crate) struct Disconnected;

impl ResponseSender {
    pub(crate) fn new(messages: mpsc::Sender<ResponseItem>, bytes_max: usize, timeout: Duration) -> Self {
        Self { messages, bytes_max, timeout, rows: 0, bytes: 0 }
    }

    /// Sends a batch in one or more messages. Waits if the client reads slowly.
    pub(crate) async fn send(&mut self, batch: &RecordBatch) -> Result<Result<(), Disconnected>, Error> {
        let mut pieces = Pieces::of(batch, self.bytes_max);
        while let Some((piece, ipc)) = pieces.encode_next()? {
            self.rows += piece.num_rows() as u64;
            self.bytes += ipc.len() as u64;
            trace::count("rows", piece.num_rows() as u64);
            if trace::count_micros("reader_wait_us", self.messages.send(Ok(ArrowBatch { ipc }))).await.is_err() {
                return Ok(Err(Disconnected));
            }
        }
        Ok(Ok(()))
    }

    /// Ends the response. If there were no rows, sends an empty batch, so that the client gets the schema.
    pub(crate) async fn finish(&mut self, schema: SchemaRef) -> Result<Result<(), Disconnected>, Error> {
        if self.bytes > 0 { Ok(Ok(())) } else { self.send(&RecordBatch::new_empty(schema)).await }
    }
}

/// Divides a batch into pieces that fit into a message.
#[derive(Debug)]
pub(crate) struct Pieces {
    /// The pieces that are still to be encoded, the next piece last.
    stack: Vec<RecordBatch>,
    bytes_max: usize,
}

impl Pieces {
    pub(crate) fn of(batch: &RecordBatch, bytes_max: usize) -> Self {
        Self { stack: vec![batch.clone()], bytes_max }
    }

    /// The next rows, and their Arrow IPC stream. Only a single row can have more than `bytes_max`.
    pub(crate) fn encode_next(&mut self) -> Result<Option<(RecordBatch, Bytes)>, Error> {
        while let Some(piece) = self.stack.pop() {
            // Encoding copies the values, so a large piece is divided or refused before that.
            let bytes: usize = piece.columns().iter().map(|column| total_bytes(column.as_ref())).sum();
            if bytes > 2 * self.bytes_max && piece.num_rows() > 1 {
                self.stack.extend(halves(&piece));
                continue;
            }
            check_row_bytes(bytes)?;
            let ipc = encode(&piece)?;
            if ipc.len() > self.bytes_max && piece.num_rows() > 1 {
                self.stack.extend(halves(&piece));
                continue;
            }
            check_row_bytes(ipc.len())?;
            return Ok(Some((piece, ipc)));
        }
        Ok(None)
    }
}

fn check_row_bytes(bytes: usize) -> Result<(), Error> {
    // The protobuf message also has a tag and a length.
    if bytes > MESSAGE_LEN_MAX - 16 {
        let message = format!("a row of the result is too large for a message: bytes={bytes}");
        return Err(granary_types::Error::invalid(message).into());
    }
    Ok(())
}

fn halves(batch: &RecordBatch) -> [RecordBatch; 2] {
    let middle = batch.num_rows() / 2;
    [batch.slice(middle, batch.num_rows() - middle), batch.slice(0, middle)]
}

fn encode(batch: &RecordBatch) -> Result<Bytes, Error> {
    let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref())?;
    writer.write(batch)?;
    Ok(writer.into_inner()?.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, AsArray, Int64Array, StringArray};
    use arrow::datatypes::Int64Type;
    use arrow::ipc::reader::StreamReader;

    use super::*;

    #[tokio::test]
    async fn large_batch_must_be_split_into_bounded_messages_in_order() {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..5_000));
        let texts: ArrayRef = Arc::new(StringArray::from_iter_values((0..5_000).map(|_| "x".repeat(40))));
        let batch = RecordBatch::try_from_iter([("n", numbers), ("t", texts)]).expect("columns of one length");
        let (sender, mut receiver) = mpsc::channel(1_000);
        let mut response = ResponseSender::new(sender, 20_000, Duration::MAX);
        response.send(&batch).await.expect("encodes").expect("is connected");
        response.finish(batch.schema()).await.expect("encodes").expect("is connected");
        drop(response);
        let mut next = 0;
        while let Some(message) = receiver.recv().await {
            let ipc = message.expect("a batch").ipc;
            assert!(ipc.len() <= 20_000);
            for batch in StreamReader::try_new(ipc.as_ref(), None).expect("a stream") {
                for number in batch.expect("a batch").column(0).as_primitive::<Int64Type>().values() {
                    assert_eq!(*number, next);
                    next += 1;
                }
            }
        }
        assert_eq!(next, 5_000);
    }

    #[tokio::test]
    async fn response_without_rows_must_have_a_schema() {
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![1]));
        let schema = RecordBatch::try_from_iter([("n", numbers)]).expect("one column").schema();
        let (sender, mut receiver) = mpsc::channel(1);
        ResponseSender::new(sender, 1_000, Duration::MAX)
            .finish(schema.clone())
            .await
            .expect("encodes")
            .expect("is connected");
        let ipc = receiver.recv().await.expect("a message").expect("a batch").ipc;
        assert_eq!(StreamReader::try_new(ipc.as_ref(), None).expect("a stream").schema(), schema);
    }
}
