//! Converts between complete Arrow IPC streams, which queries take and return, and Flight's messages.
//!
//! Both consist of the same IPC messages, so no rows are decoded. In a stream each message has a marker and the length
//! of its header in front. A Flight stream has the schema only once.

use std::collections::BTreeMap;

use arrow::datatypes::Schema;
use arrow::ipc::convert::try_schema_from_ipc_buffer;
use arrow::ipc::writer::IpcWriteOptions;
use arrow::ipc::{MessageHeader, root_as_message};
use arrow_flight::{FlightData, IpcMessage, SchemaAsIpc};
use bytes::{Buf, Bytes};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::v1::ArrowBatch;
use tonic::Status;

/// The beginning of each message in a stream.
const MARKER: [u8; 4] = [0xff; 4];
/// The body of a message begins at a multiple of this.
const ALIGNMENT: usize = 8;

/// What the schema of a response says about nulls.
#[derive(Debug, Clone, Copy)]
pub(super) enum Columns {
    /// As it is, because Flight SQL prescribes it.
    Unchanged,
    /// Every column may be null. What a plan says depends on the table's statistics, which change between two calls.
    Nullable,
}

/// Converts the response of a query. Dropping the result cancels the query.
pub(super) fn flight_data(
    response: impl futures::Stream<Item = Result<ArrowBatch, Status>> + Send + 'static,
    columns: Columns,
) -> BoxStream<'static, Result<FlightData, Status>> {
    let mut sent: Option<Schema> = None;
    let convert = move |batch: Result<ArrowBatch, Status>| {
        let (ipc, mut messages) = (batch?.ipc, Vec::new());
        let schema = schema(&ipc, columns)?;
        match &sent {
            Some(sent) if have_same_types(sent, &schema) => {}
            // The client would read the bytes as those of the first types.
            Some(_) => return Err(Status::internal("the batches of a response have different types")),
            None => messages.push(SchemaAsIpc::new(sent.insert(schema), &IpcWriteOptions::default()).into()),
        }
        let all = split(ipc).ok_or_else(|| Status::internal("a response is no Arrow stream"))?;
        messages.extend(all.into_iter().skip(1));
        Ok(stream::iter(messages).map(Ok))
    };
    response.map(convert).try_flatten().boxed()
}

fn have_same_types(left: &Schema, right: &Schema) -> bool {
    let mut pairs = left.fields().iter().zip(right.fields());
    left.fields().len() == right.fields().len()
        && pairs.all(|(left, right)| left.data_type().equals_datatype(right.data_type()))
}

/// The schema of a stream that a query has returned.
pub(super) fn schema(stream: &[u8], columns: Columns) -> Result<Schema, Status> {
    let schema = try_schema_from_ipc_buffer(stream).map_err(|error| Status::internal(error.to_string()))?;
    if matches!(columns, Columns::Unchanged) {
        return Ok(schema);
    }
    let fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
    Ok(Schema::new(fields.collect::<Vec<_>>()))
}

/// A schema as Flight's responses contain it.
pub(super) fn encode_schema(schema: &Schema) -> Result<Bytes, Status> {
    let encoded = IpcMessage::try_from(SchemaAsIpc::new(schema, &IpcWriteOptions::default()));
    encoded.map(|message| message.0).map_err(|error| Status::internal(error.to_string()))
}

/// The messages of a stream; `None` if it is not complete.
fn split(mut stream: Bytes) -> Option<Vec<FlightData>> {
    let take = |stream: &mut Bytes, len: usize| (len <= stream.len()).then(|| stream.split_to(len));
    let mut messages = Vec::new();
    loop {
        take(&mut stream, MARKER.len())?;
        let header_len = usize::try_from(stream.try_get_u32_le().ok()?).ok()?;
        if header_len == 0 {
            return Some(messages);
        }
        let header = take(&mut stream, header_len)?;
        let body = take(&mut stream, usize::try_from(root_as_message(&header).ok()?.bodyLength()).ok()?)?;
        messages.push(FlightData::new().with_data_header(header).with_data_body(body));
    }
}

/// Makes a complete stream of each batch that a client sends, with the schema and the dictionaries that came before.
#[derive(Debug, Default)]
pub(super) struct StreamAssembler {
    schema: Vec<u8>,
    /// The messages of each dictionary since it was last replaced.
    dictionaries: BTreeMap<i64, Vec<u8>>,
    /// The size of all these messages.
    dictionary_bytes: usize,
}

impl StreamAssembler {
    /// Returns a stream for a batch, and one without rows for the schema.
    ///
    /// # Errors
    /// `InvalidArgument` for messages that cannot be read, are out of order, or are too large.
    pub(super) fn push(&mut self, message: &FlightData) -> Result<Option<Bytes>, Status> {
        if message.data_header.is_empty() {
            return Ok(None);
        }
        let invalid = |reason: &str| Status::invalid_argument(format!("an Arrow message cannot be read: {reason}"));
        let header = root_as_message(&message.data_header).map_err(|_| invalid("its header is damaged"))?;
        let body = usize::try_from(header.bodyLength()).ok().and_then(|len| message.data_body.get(..len));
        let body = body.ok_or_else(|| invalid("its body is too short"))?;
        if self.schema.is_empty() != (header.header_type() == MessageHeader::Schema) {
            return Err(invalid("the first message, and no other, must be the schema"));
        }
        if let Some(dictionary) = header.header_as_dictionary_batch() {
            let messages = self.dictionaries.entry(dictionary.id()).or_default();
            self.dictionary_bytes -= messages.len();
            if !dictionary.isDelta() {
                messages.clear();
            }
            append(messages, &message.data_header, body);
            self.dictionary_bytes += messages.len();
            let fits = self.dictionary_bytes <= MESSAGE_LEN_MAX;
            return if fits { Ok(None) } else { Err(invalid("the dictionaries are too large")) };
        }
        let mut stream = self.schema.clone();
        self.dictionaries.values().for_each(|messages| stream.extend_from_slice(messages));
        append(&mut stream, &message.data_header, body);
        if self.schema.is_empty() {
            self.schema.clone_from(&stream);
        }
        // An empty header ends the stream.
        append(&mut stream, &[], &[]);
        Ok(Some(stream.into()))
    }
}

fn append(stream: &mut Vec<u8>, header: &[u8], body: &[u8]) {
    let padded_len = header.len().next_multiple_of(ALIGNMENT);
    stream.extend_from_slice(&MARKER);
    stream.extend_from_slice(&u32::try_from(padded_len).expect("a message is smaller than 4 GiB").to_le_bytes());
    stream.extend_from_slice(header);
    stream.resize(stream.len() + padded_len - header.len(), 0);
    stream.extend_from_slice(body);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, DictionaryArray, RecordBatch};
    use arrow::datatypes::Int32Type;
    use arrow::ipc::reader::StreamReader;
    use arrow::ipc::writer::StreamWriter;

    use super::*;

    fn batch(names: &[&str]) -> RecordBatch {
        let column: ArrayRef = Arc::new(names.iter().copied().collect::<DictionaryArray<Int32Type>>());
        RecordBatch::try_from_iter([("name", column)]).expect("a batch")
    }

    fn messages(batches: &[RecordBatch]) -> Vec<FlightData> {
        let mut writer = StreamWriter::try_new(Vec::new(), batches[0].schema_ref()).expect("a schema");
        batches.iter().for_each(|batch| writer.write(batch).expect("rows"));
        split(writer.into_inner().expect("a stream").into()).expect("complete")
    }

    #[test]
    fn each_batch_must_become_a_stream_with_its_dictionary() {
        let batches = [batch(&["a", "b"]), batch(&["a", "b"]), batch(&["c"])];
        let (mut assembler, mut read) = (StreamAssembler::default(), Vec::new());
        for message in messages(&batches) {
            if let Some(stream) = assembler.push(&message).expect("in order") {
                read.extend(
                    StreamReader::try_new(stream.as_ref(), None).expect("a stream").map(|it| it.expect("rows")),
                );
            }
        }
        assert_eq!(read, batches);
    }

    #[test]
    fn messages_that_are_damaged_or_out_of_order_must_be_refused() {
        let [schema, _, rows] = messages(&[batch(&["a"])]).try_into().expect("three messages");
        let mut assembler = StreamAssembler::default();
        assert!(assembler.push(&rows).is_err() && assembler.push(&schema).is_ok());
        for wrong in [schema, rows.clone().with_data_body(Bytes::new()), rows.with_data_header("damaged")] {
            assert!(assembler.push(&wrong).is_err());
        }
    }
}
