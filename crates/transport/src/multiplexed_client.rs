//! A client that multiplexes small calls over one stream, because HTTP/2 needs several times longer for a small call of
//! its own than for a message.
//!
//! The first call opens the stream, and after it broke the next call opens a new one. All calls that have no reply when
//! the stream breaks fail, like those of a broken connection. If a node does not support such streams, each call is
//! sent separately.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, ready};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::never_connected;
use granary_proto::internal::transport_client::TransportClient;
use granary_proto::internal::{Call, CallBatch, Reply, ReplyBatch, Trailer};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, ConnectError, Status};
use tower::ServiceExt;

use crate::cluster_check::CLUSTER_HEADER;
use crate::coalesce::coalesce;
use crate::credentials::GrpcChannel;
use crate::{CallError, CallResult, LONG_BYTES, PREFIX_BYTES};

/// Larger requests are sent separately, because they would delay the small ones behind them.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// While this many calls wait for replies, further calls are sent separately.
const PENDING_CALLS_MAX: usize = 1_024;
/// The size of a reply without its message, which has at most [`MESSAGE_LEN_MAX`].
const ENVELOPE_BYTES_MAX: usize = 64 << 10;
/// After this time a stream is tried again to a server that did not support it, because another may have its address now.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(60);

/// The client for one address.
#[derive(Debug)]
pub(crate) struct MultiplexedClient {
    /// Used only for the stream, so that no large message delays the small ones.
    channel: GrpcChannel,
    /// Used for calls that are sent separately.
    single: GrpcChannel,
    /// The runtime that owns the stream, whichever caller opens it.
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    Closed,
    Open(Stream),
    /// At that time the node did not support such streams.
    Unsupported(Instant),
}

/// A stream that is open or being opened.
#[derive(Debug, Clone)]
struct Stream {
    /// The ids of the calls to send. Their messages are in `pending`, so that a call which is cancelled before it is
    /// sent frees its message at once.
    commands: mpsc::UnboundedSender<Command>,
    pending: Arc<Mutex<PendingCalls>>,
    /// The cluster id that the stream was opened with. It applies to all its calls.
    cluster: Option<HeaderValue>,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last_id: u64,
    calls: HashMap<u64, PendingCall>,
    /// Set when the stream has ended.
    ended: Option<StreamEnd>,
}

/// The next message to send, by the id of its call.
#[derive(Debug, Clone, Copy)]
enum Command {
    Call(u64),
    /// The call was sent, and its caller has stopped waiting.
    Cancelled(u64),
}

#[derive(Debug)]
struct PendingCall {
    /// Taken when the call is sent.
    call: Option<Call>,
    reply: oneshot::Sender<Result<Reply, StreamEnd>>,
}

/// Why a stream has ended.
#[derive(Debug, Clone)]
enum StreamEnd {
    /// The stream was never opened, so no call was sent.
    NotConnected(String),
    /// The calls that were sent may have been executed.
    Lost(String),
    /// The node does not support such streams, so it executed no call.
    Unsupported,
}

impl From<StreamEnd> for CallError {
    fn from(end: StreamEnd) -> Self {
        match end {
            StreamEnd::NotConnected(reason) => Box::new(ConnectError(reason.into())),
            StreamEnd::Lost(reason) => Box::new(io::Error::new(io::ErrorKind::ConnectionReset, reason)),
            StreamEnd::Unsupported => Box::new(Status::unimplemented("the node does not support multiplexed calls")),
        }
    }
}

impl MultiplexedClient {
    /// A client with a connection for the stream and another one, `single`, for calls that are sent separately. Must be
    /// called on a runtime.
    pub(crate) fn new(channel: GrpcChannel, single: GrpcChannel) -> Self {
        Self { channel, single, runtime: Handle::current(), state: Mutex::new(State::Closed) }
    }

    /// Makes a unary call.
    pub(crate) fn call(self: Arc<Self>, request: http::Request<Body>) -> BoxFuture<'static, CallResult> {
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let message = body.collect().await?.to_bytes();
            if message.len() <= REQUEST_BYTES_MAX
                && let Some(stream) = self.stream(parts.headers.get(CLUSTER_HEADER))
                && let Some(reply) = stream.send(parts.uri.path(), &message)
            {
                match reply.await {
                    Err(StreamEnd::Unsupported) => {}
                    reply => return response(reply?),
                }
            }
            let request = http::Request::from_parts(parts, Body::new(Full::new(message)));
            Ok(self.single.clone().oneshot(request).await?)
        })
    }

    /// The stream for calls of `cluster`, which is opened if necessary. `None` while the node is known not to support
    /// it.
    #[expect(clippy::disallowed_methods, reason = "the simulation has a transport of its own")]
    fn stream(&self, cluster: Option<&HeaderValue>) -> Option<Stream> {
        let mut state = self.state.lock();
        let is_unsupported = match &*state {
            State::Open(stream) => match &stream.pending.lock().ended {
                None if stream.cluster.as_ref() == cluster => return Some(stream.clone()),
                None => false,
                Some(end) => matches!(end, StreamEnd::Unsupported),
            },
            State::Unsupported(since) if since.elapsed() < UNSUPPORTED_FOR => return None,
            State::Unsupported(_) | State::Closed => false,
        };
        if is_unsupported {
            *state = State::Unsupported(Instant::now());
            return None;
        }
        let stream = Stream::open(self.channel.clone(), cluster.cloned(), &self.runtime);
        *state = State::Open(stream.clone());
        Some(stream)
    }
}

impl Stream {
    fn open(channel: GrpcChannel, cluster: Option<HeaderValue>, runtime: &Handle) -> Self {
        let (commands, sent) = mpsc::unbounded_channel();
        let pending = Arc::<Mutex<PendingCalls>>::default();
        let reason = StreamEnd::Lost("the runtime of the connection has ended".to_owned());
        let on_end = FailPendingCalls { reason, pending: Arc::clone(&pending) };
        let headers: HeaderMap = cluster.iter().map(|cluster| (CLUSTER_HEADER, cluster.clone())).collect();
        runtime.spawn(async move {
            let reason = run(channel, headers, sent, &on_end.pending).await;
            on_end.fail_with(reason);
        });
        Self { commands, pending, cluster }
    }

    /// `None` if the stream has ended or too many calls are pending.
    fn send(self, path: &str, message: &Bytes) -> Option<PendingReply> {
        let (sender, reply) = oneshot::channel();
        let id = {
            let mut pending = self.pending.lock();
            if pending.ended.is_some() || pending.calls.len() >= PENDING_CALLS_MAX {
                return None;
            }
            pending.last_id += 1;
            let id = pending.last_id;
            let call = Call { id, path: path.to_owned(), message: message.clone(), cancelled: false };
            pending.calls.insert(id, PendingCall { call: Some(call), reply: sender });
            id
        };
        // If the stream ends at this moment, the call fails with the other pending ones.
        let _ = self.commands.send(Command::Call(id));
        Some(PendingReply { id, reply, stream: self })
    }
}

/// Fails all pending calls when it is dropped, which happens when the stream ends for any reason.
struct FailPendingCalls {
    reason: StreamEnd,
    pending: Arc<Mutex<PendingCalls>>,
}

impl FailPendingCalls {
    fn fail_with(mut self, reason: StreamEnd) {
        self.reason = reason;
    }
}

impl Drop for FailPendingCalls {
    fn drop(&mut self) {
        let mut pending = self.pending.lock();
        for (_, call) in pending.calls.drain() {
            drop(call.reply.send(Err(self.reason.clone())));
        }
        pending.ended = Some(self.reason.clone());
    }
}

/// Sends the commands and distributes the replies until the stream ends. Returns why it ended.
async fn run(
    channel: GrpcChannel,
    headers: HeaderMap,
    commands: mpsc::UnboundedReceiver<Command>,
    pending: &Arc<Mutex<PendingCalls>>,
) -> StreamEnd {
    let mut client = TransportClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX + ENVELOPE_BYTES_MAX);
    let end_of = |status: &Status| match status.code() {
        Code::Unimplemented => StreamEnd::Unsupported,
        // The node has refused the stream before it read a call.
        Code::Unauthenticated | Code::PermissionDenied => StreamEnd::NotConnected(status.message().to_owned()),
        _ if never_connected(status) => StreamEnd::NotConnected(status.message().to_owned()),
        _ => StreamEnd::Lost(format!("the connection broke: {}", status.message())),
    };
    let calls = Arc::clone(pending);
    let calls = UnboundedReceiverStream::new(commands).filter_map(move |command| ready(calls.lock().message(command)));
    let batches = coalesce(calls).map(|calls| CallBatch { calls });
    let request = tonic::Request::from_parts(MetadataMap::from_headers(headers), http::Extensions::new(), batches);
    let mut batches = match client.batch_commands(request).await {
        Ok(response) => response.into_inner(),
        Err(status) => return end_of(&status),
    };
    loop {
        match batches.message().await {
            Ok(Some(ReplyBatch { replies })) => {
                for reply in replies {
                    let call = pending.lock().calls.remove(&reply.id);
                    // The caller may have stopped waiting.
                    drop(call.map(|call| call.reply.send(Ok(reply))));
                }
            }
            Ok(None) => return StreamEnd::Lost("the node closed the connection".to_owned()),
            Err(status) => return end_of(&status),
        }
    }
}

impl PendingCalls {
    /// The message for a command. `None` for a call that was cancelled before it was sent.
    fn message(&mut self, command: Command) -> Option<Call> {
        match command {
            Command::Call(id) => self.calls.get_mut(&id)?.call.take(),
            Command::Cancelled(id) => Some(Call { id, cancelled: true, ..Call::default() }),
        }
    }
}

/// The reply to a call. If it is dropped before the reply arrives, the call is cancelled at the node.
struct PendingReply {
    id: u64,
    reply: oneshot::Receiver<Result<Reply, StreamEnd>>,
    stream: Stream,
}

impl Future for PendingReply {
    type Output = Result<Reply, StreamEnd>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = || Err(StreamEnd::Lost("the runtime is ending".to_owned()));
        Pin::new(&mut self.reply).poll(context).map(|reply| reply.unwrap_or_else(|_| ended()))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        let call = self.stream.pending.lock().calls.remove(&self.id);
        if call.is_some_and(|call| call.call.is_none()) {
            let _ = self.stream.commands.send(Command::Cancelled(self.id));
        }
    }
}

/// Converts a reply to the response that the client of a unary call expects.
fn response(reply: Reply) -> CallResult {
    let mut trailers = HeaderMap::with_capacity(reply.trailers.len() + 1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    for Trailer { name, value } in reply.trailers {
        trailers.insert(HeaderName::try_from(name)?, HeaderValue::from_maybe_shared(value)?);
    }
    let mut message = reply.message;
    // The prefix of a long message gets a frame of its own. The client then allocates a buffer for the whole message
    // before it copies it, and does not have to copy it again.
    let prefix = if message.len() > LONG_BYTES { message.split_to(PREFIX_BYTES) } else { Bytes::new() };
    let message = [prefix, message].into_iter().filter(|part| !part.is_empty()).map(Frame::data);
    let frames = message.chain([Frame::trailers(trailers)]).map(Ok::<_, Status>);
    Ok(http::Response::new(Body::new(StreamBody::new(futures::stream::iter(frames)))))
}
