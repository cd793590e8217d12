//! Limits the memory of requests, before they are decoded.
//!
//! A request takes memory before any permission is checked, and a short request with millions of empty elements takes far more than its
//! length. So the body of each request is read through an estimate of its decoded size.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};
use granary_proto::convert::status_of;
use granary_quotas::{MemoryReservation, Meter};
use granary_types::{Error, MESSAGE_LEN_MAX};
use http::request::Parts;
use parking_lot::Mutex;

use crate::routes::is_grpc;

/// Requests with a smaller estimate are not counted.
const COUNTED_BYTES_MIN: usize = 64 << 10;
/// Shorter bodies and messages are not looked at.
const SCANNED_LEN_MIN: usize = 4 << 10;
/// A request is in memory as it was sent, and decoded. The messages of a stream count once, because their handlers have own limits.
const COPIES: usize = 2;
/// What a text, a list or a nested message of protobuf takes besides its content, and what a value of JSON takes, in bytes.
const FIELD_BYTES: usize = 64;
const JSON_VALUE_BYTES: usize = 32;
/// No request has lists of messages that are nested deeper.
const NESTING_MAX: usize = 8;
/// A gRPC message follows one byte of flags and four bytes with its length.
const PREFIX_LEN: usize = 5;
/// The gRPC methods whose requests are streams.
const STREAMING_METHODS: [&str; 5] = ["/Calls", "/Ingest", "/Load", "/TrainingSet", "/DoPut"];
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// What a body contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc {
        is_stream: bool,
    },
    /// JSON, or bytes that are not decoded, such as an object of S3.
    Http,
}

impl Format {
    pub(crate) fn of(request: &Parts) -> Self {
        if is_grpc(&request.headers) { Self::of_grpc(request.uri.path()) } else { Self::Http }
    }

    fn of_grpc(path: &str) -> Self {
        Self::Grpc { is_stream: STREAMING_METHODS.iter().any(|method| path.ends_with(method)) }
    }
}

/// The memory of one request, or of the present message of a stream.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    budget_bytes: usize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    owner: Owner,
    refusal: Option<Error>,
}

/// Whom a request counts for.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) reservation: MemoryReservation,
    /// Counts the request if the request is throttled.
    pub(crate) meter: Arc<Meter>,
}

impl RequestMemory {
    /// Makes `body` count for its owner while it is read, and until the result is dropped. The body fails if there is no memory for
    /// it. `None` for a body that is known to be short.
    pub(crate) fn limit(
        body: &mut Body,
        format: Format,
        budget_bytes: usize,
        owner: impl FnOnce() -> Owner,
    ) -> Option<Arc<Self>> {
        if body.size_hint().upper().is_some_and(|len| len < SCANNED_LEN_MIN as u64) {
            return None;
        }
        let memory = Arc::new(Self { budget_bytes, state: Mutex::new(State { owner: owner(), refusal: None }) });
        let (declared_len, chunks) = (body.size_hint().lower() as usize, std::mem::take(body).into_data_stream());
        let reader = Reader {
            chunks,
            format,
            declared_len,
            memory: Arc::clone(&memory),
            buffer: BytesMut::new(),
            json: JsonSize::default(),
        };
        *body = Body::from_stream(stream::try_unfold(reader, Reader::next).fuse());
        Some(memory)
    }

    /// Why the body has failed, if there was no memory for it.
    pub(crate) fn take_refusal(&self) -> Option<Error> {
        self.state.lock().refusal.take()
    }

    fn bytes(&self) -> usize {
        self.state.lock().owner.reservation.bytes()
    }

    fn grow_to(&self, bytes: usize) -> Result<(), axum::Error> {
        self.resize(bytes.max(self.bytes()))
    }

    /// A refusal releases what was reserved.
    fn resize(&self, bytes: usize) -> Result<(), axum::Error> {
        let (mut state, bytes) = (self.state.lock(), if bytes < COUNTED_BYTES_MIN { 0 } else { bytes });
        if state.owner.reservation.resize(bytes, self.budget_bytes) {
            return Ok(());
        }
        let error = refusal(&state.owner.meter, bytes, self.budget_bytes / 2);
        Err(axum::Error::new(status_of(state.refusal.insert(error))))
    }
}

fn refusal(meter: &Meter, bytes: usize, bytes_max: usize) -> Error {
    if bytes <= bytes_max {
        meter.count_throttled();
        return Error::throttled("too many large requests are being received or served", RETRY_AFTER);
    }
    let message = "the request is too large for the server's memory.limit: send fewer records or values at once";
    Error::invalid(format!("{message}, bytes={bytes} bytes_max={bytes_max}"))
}

/// Reads a body, and returns its chunks after their memory is reserved.
struct Reader {
    chunks: BodyDataStream,
    format: Format,
    /// The length in the header, or 0.
    declared_len: usize,
    memory: Arc<RequestMemory>,
    /// The gRPC messages that were not returned yet.
    buffer: BytesMut,
    json: JsonSize,
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, axum::Error> {
        let chunk = match self.format {
            Format::Grpc { is_stream } => self.next_message(is_stream).await?,
            Format::Http => self.next_chunk().await?,
        };
        Ok(chunk.map(|chunk| (chunk, self)))
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, axum::Error> {
        let Some(chunk) = self.chunks.next().await.transpose()? else { return Ok(None) };
        self.json.add(&chunk);
        // The handler refuses a longer body with its own limit.
        let len = self.json.len.max(self.declared_len.min(crate::aws::BODY_BYTES_MAX));
        if let Err(refusal) = self.memory.grow_to(COPIES * len + JSON_VALUE_BYTES * self.json.values) {
            // A client of HTTP/1 reads no response before it has sent the whole body.
            while self.json.len < MESSAGE_LEN_MAX
                && let Some(Ok(chunk)) = self.chunks.next().await
            {
                self.json.len += chunk.len();
            }
            return Err(refusal);
        }
        Ok(Some(chunk))
    }

    /// Returns one whole message. An incomplete or overlong message is left to the handler, which refuses it.
    async fn next_message(&mut self, is_stream: bool) -> Result<Option<Bytes>, axum::Error> {
        let copies = if is_stream { 1 } else { COPIES };
        if is_stream {
            self.memory.resize(0)?;
        }
        loop {
            match framed_len(&self.buffer) {
                Some(len) if len > PREFIX_LEN + MESSAGE_LEN_MAX => return Ok(Some(self.buffer.split().freeze())),
                Some(len) if len <= self.buffer.len() => {
                    let message = self.buffer.split_to(len).freeze();
                    // The rest would keep the memory of this message.
                    if len >= COUNTED_BYTES_MIN {
                        self.buffer = BytesMut::from(&self.buffer[..]);
                    }
                    let fields = if len < SCANNED_LEN_MIN { 0 } else { count_fields(&message[PREFIX_LEN..], 0) };
                    self.memory.grow_to(copies * len + FIELD_BYTES * fields)?;
                    return Ok(Some(message));
                }
                Some(len) => {
                    self.memory.grow_to(copies * len)?;
                    self.buffer.reserve(len - self.buffer.len());
                }
                None => {}
            }
            let Some(chunk) = self.chunks.next().await.transpose()? else {
                return Ok(Some(self.buffer.split().freeze()).filter(|rest| !rest.is_empty()));
            };
            if self.buffer.is_empty() && chunk.len() < SCANNED_LEN_MIN && framed_len(&chunk) == Some(chunk.len()) {
                return Ok(Some(chunk));
            }
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

/// The length of the first gRPC message, with its prefix.
fn framed_len(bytes: &[u8]) -> Option<usize> {
    bytes.get(1..PREFIX_LEN).map(|mut len| PREFIX_LEN + len.get_u32() as usize)
}

/// The number of length-delimited fields in a protobuf message, with those of nested messages. Without the schema, a text counts as a
/// message as far as it can be read as a message.
fn count_fields(mut message: &[u8], depth: usize) -> usize {
    let mut fields = 0;
    while let Some(tag) = varint(&mut message).filter(|tag| tag >> 3 > 0) {
        let len = match tag & 7 {
            0 => varint(&mut message).map(|_| 0),
            1 => Some(8),
            2 => varint(&mut message),
            // A decoder skips a group, and goes on after it.
            3 | 4 => Some(0),
            5 => Some(4),
            _ => None,
        };
        let Some((value, rest)) = len.and_then(|len| message.split_at_checked(usize::try_from(len).ok()?)) else {
            break;
        };
        if tag & 7 == 2 {
            fields += 1 + if depth < NESTING_MAX { count_fields(value, depth + 1) } else { 0 };
        }
        message = rest;
    }
    fields
}

/// Not by prost, which allocates an error at the end of each text.
#[inline]
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    if let [byte @ 0..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some((*byte).into());
    }
    let last = bytes.iter().take(10).position(|byte| *byte < 0x80)?;
    Some(bytes.split_off(..=last)?.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// The length of a body, and an upper bound of the number of its values if it begins like a JSON object or array.
#[derive(Default)]
struct JsonSize {
    len: usize,
    values: usize,
    first_byte: Option<u8>,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonSize {
    fn add(&mut self, chunk: &[u8]) {
        self.len += chunk.len();
        self.first_byte = self.first_byte.or(chunk.trim_ascii_start().first().copied());
        if !matches!(self.first_byte, Some(b'{' | b'[')) {
            return;
        }
        for byte in chunk {
            match byte {
                _ if std::mem::take(&mut self.is_escaped) => {}
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                b',' | b'[' | b'{' if !self.is_in_string => self.values += 1,
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::v1::BatchGetRecordRequest;
    use granary_quotas::{MemoryKind, Meters};
    use granary_runtime::Runtime;
    use granary_types::ErrorKind;
    use prost::Message;

    use super::*;

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).expect("short").to_be_bytes(), message].concat()
    }

    /// Reads a body that arrives in chunks of 1,000 bytes.
    async fn read(meters: &Meters, bytes: &[u8], format: Format) -> Result<Arc<RequestMemory>, ErrorKind> {
        let chunks: Vec<_> = bytes.chunks(1_000).map(|it| Ok::<_, axum::Error>(it.to_vec())).collect();
        let mut body = Body::from_stream(stream::iter(chunks));
        let owner = || Owner {
            reservation: meters.reservation(MemoryKind::Requests, "a".into()),
            meter: meters.of_principal("a"),
        };
        let memory = RequestMemory::limit(&mut body, format, 1_000_000, owner).expect("the length is not known");
        match axum::body::to_bytes(body, usize::MAX).await {
            Ok(read) => assert!(read == bytes),
            Err(_) => return Err(memory.take_refusal().expect("a reason").kind),
        }
        Ok(memory)
    }

    #[tokio::test]
    async fn only_a_request_that_could_fit_later_is_throttled() {
        let meters = Meters::new(&Runtime::system());
        let read = async |len| read(&meters, &vec![0; len], Format::Http).await;
        assert_eq!(read(250_001).await.err(), Some(ErrorKind::Invalid));
        let held = read(250_000).await.expect("half of the budget");
        assert_eq!(read(40_000).await.err(), Some(ErrorKind::Overloaded));
        assert!(read(30_000).await.is_ok(), "small requests are not counted");
        drop(held);
        assert!(read(250_000).await.is_ok());
    }

    #[tokio::test]
    async fn empty_elements_count_and_the_signs_in_a_text_do_not() {
        let (meters, unary) = (Meters::new(&Runtime::system()), Format::of_grpc("/Service/Get"));
        let fits = async |bytes: &[u8], format| read(&meters, bytes, format).await.is_ok();
        let keys = |count| BatchGetRecordRequest { keys: vec![Default::default(); count], ..Default::default() };
        assert!(fits(&framed(&keys(7_000).encode_to_vec()), unary).await);
        assert!(!fits(&framed(&keys(8_000).encode_to_vec()), unary).await);
        let list = "0,".repeat(15_000);
        assert!(fits(format!(r#"["\"{list}"]"#).as_bytes(), Format::Http).await);
        assert!(!fits(format!(r#"["\\",{list}0]"#).as_bytes(), Format::Http).await);
    }

    #[tokio::test]
    async fn a_stream_holds_one_message_at_a_time() {
        let meters = Meters::new(&Runtime::system());
        let messages = [400_000, 3, 0, 400_000, 995].map(|len| framed(&vec![0; len])).concat();
        let ended = read(&meters, &messages, Format::of_grpc("/Service/Load")).await.expect("each message fits");
        assert_eq!(ended.bytes(), 0);
        let unary = read(&meters, &[framed(&[0; 50_000]), framed(&[])].concat(), Format::of_grpc("/Service/Get")).await;
        assert_eq!(unary.expect("it fits").bytes(), 100_010, "a further message releases nothing");
        assert!(read(&meters, &messages[..9], Format::of_grpc("/Service/Load")).await.is_ok());
    }
}
