//! A client that multiplexes small calls over one stream, because HTTP/2 needs several times longer for a small call of
//! its own than for a message.
//!
//! The first call opens the stream, and after it broke the next call opens a new one. All calls that have no reply when
//! the stream breaks fail, like those of a broken connection.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::never_connected;
use granary_proto::internal::transport_client::TransportClient;
use granary_proto::internal::{Call, CallBatch, Reply, ReplyBatch, Trailer};
use granary_runtime::wake_deferred;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, ConnectError, Status};
use tower::ServiceExt;

use crate::cluster_check::CLUSTER_HEADER;
use crate::coalesce::coalesce;
use crate::credentials::GrpcChannel;
use crate::{CallError, CallResult, LONG_BYTES, PREFIX_BYTES};

/// Larger requests are sent separately, because they would delay the small ones behind them.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;
/// While this many calls wait for replies, further calls are sent separately.
const PENDING_CALLS_MAX: usize = 1_024;
/// The size of a reply without its message, which has at most [`MESSAGE_LEN_MAX`].
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// The client for one address.
#[derive(Debug)]
pub(crate) struct MultiplexedClient {
    /// Used only for the stream, so that no large message delays the small ones.
    channel: GrpcChannel,
    /// Used for calls that are sent separately.
    single: GrpcChannel,
    /// The runtime that owns the stream, whichever caller opens it.
    runtime: Handle,
    /// The stream that was opened last.
    stream: Mutex<Option<Arc<Stream>>>,
}

/// A stream that is open or being opened.
#[derive(Debug)]
struct Stream {
    pending: Arc<Mutex<PendingCalls>>,
    /// The cluster id that the stream was opened with. It applies to all its calls.
    cluster: Option<HeaderValue>,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last_id: u64,
    calls: HashMap<u64, PendingCall>,
    /// What to send next. The messages are in `calls`, so that a call which is cancelled before it is sent frees its message at
    /// once.
    commands: VecDeque<Command>,
    /// The task that sends the commands. It stays here until that task runs, because a wake-up may be deferred, and the next
    /// call may be more urgent.
    sender: Option<Waker>,
    /// Set when no more calls can come.
    is_closed: bool,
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
pub(crate) enum StreamEnd {
    /// The stream was never opened, so no call was sent.
    NotConnected(String),
    /// The calls that were sent may have been executed.
    Lost(String),
}

impl From<StreamEnd> for CallError {
    fn from(end: StreamEnd) -> Self {
        match end {
            StreamEnd::NotConnected(reason) => Box::new(ConnectError(reason.into())),
            StreamEnd::Lost(reason) => Box::new(io::Error::new(io::ErrorKind::ConnectionReset, reason)),
        }
    }
}

impl MultiplexedClient {
    /// A client with a connection for the stream and another one, `single`, for calls that are sent separately. Must be
    /// called on a runtime.
    pub(crate) fn new(channel: GrpcChannel, single: GrpcChannel) -> Self {
        Self { channel, single, runtime: Handle::current(), stream: Mutex::default() }
    }

    /// Makes a unary call.
    pub(crate) fn call(self: Arc<Self>, request: http::Request<Body>) -> BoxFuture<'static, CallResult> {
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let message = body.collect().await?.to_bytes();
            if message.len() <= REQUEST_BYTES_MAX
                && let path = Bytes::copy_from_slice(parts.uri.path().as_bytes())
                && let Some(reply) = self.send(parts.headers.get(CLUSTER_HEADER), path, message.clone())
            {
                return response(reply.await?);
            }
            let request = http::Request::from_parts(parts, Body::new(Full::new(message)));
            Ok(self.single.clone().oneshot(request).await?)
        })
    }

    /// Sends a call over the stream. `None` if the call must be sent separately.
    pub(crate) fn send(&self, cluster: Option<&HeaderValue>, path: Bytes, message: Bytes) -> Option<PendingReply> {
        self.stream(cluster).send(path, message)
    }

    /// The stream for calls of `cluster`, which is opened if necessary.
    fn stream(&self, cluster: Option<&HeaderValue>) -> Arc<Stream> {
        let mut last = self.stream.lock();
        if let Some(stream) = &*last
            && stream.cluster.as_ref() == cluster
            && stream.pending.lock().ended.is_none()
        {
            return Arc::clone(stream);
        }
        let stream = Arc::new(Stream::open(self.channel.clone(), cluster.cloned(), &self.runtime));
        *last = Some(Arc::clone(&stream));
        stream
    }
}

impl Stream {
    fn open(channel: GrpcChannel, cluster: Option<HeaderValue>, runtime: &Handle) -> Self {
        let pending = Arc::<Mutex<PendingCalls>>::default();
        let reason = StreamEnd::Lost("the runtime of the connection has ended".to_owned());
        let on_end = FailPendingCalls { reason, pending: Arc::clone(&pending) };
        let headers: HeaderMap = cluster.iter().map(|cluster| (CLUSTER_HEADER, cluster.clone())).collect();
        runtime.spawn(async move {
            let reason = run(channel, headers, &on_end.pending).await;
            on_end.fail_with(reason);
        });
        Self { pending, cluster }
    }

    /// `None` if the stream has ended or too many calls are pending.
    fn send(self: Arc<Self>, path: Bytes, message: Bytes) -> Option<PendingReply> {
        let (sender, reply) = oneshot::channel();
        let mut pending = self.pending.lock();
        if pending.ended.is_some() || pending.calls.len() >= PENDING_CALLS_MAX {
            return None;
        }
        pending.last_id += 1;
        let id = pending.last_id;
        pending
            .calls
            .insert(id, PendingCall { call: Some(Call { id, path, message, cancelled: false }), reply: sender });
        queue(pending, Command::Call(id));
        Some(PendingReply { id, reply, stream: Some(self) })
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut pending = self.pending.lock();
        pending.is_closed = true;
        let sender = pending.sender.take();
        drop(pending);
        sender.into_iter().for_each(Waker::wake);
    }
}

/// Queues a command. The calls of a background thread's ready tasks, such as those of many Raft groups, share a message.
fn queue(mut pending: MutexGuard<'_, PendingCalls>, command: Command) {
    pending.commands.push_back(command);
    let sender = pending.sender.clone();
    drop(pending);
    sender.iter().for_each(wake_deferred);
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
async fn run(channel: GrpcChannel, headers: HeaderMap, pending: &Arc<Mutex<PendingCalls>>) -> StreamEnd {
    let mut client = TransportClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX + ENVELOPE_BYTES_MAX);
    let end_of = |status: &Status| match status.code() {
        Code::Unimplemented => StreamEnd::NotConnected("the server at this address is not a node".to_owned()),
        // The node has refused the stream before it read a call.
        Code::Unauthenticated | Code::PermissionDenied => StreamEnd::NotConnected(status.message().to_owned()),
        _ if never_connected(status) => StreamEnd::NotConnected(status.message().to_owned()),
        _ => StreamEnd::Lost(format!("the connection broke: {}", status.message())),
    };
    let calls = Arc::clone(pending);
    let calls = futures::stream::poll_fn(move |context| calls.lock().poll_message(context));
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
    /// The next message to send. Calls that were cancelled before they were sent have none.
    fn poll_message(&mut self, context: &Context<'_>) -> Poll<Option<Call>> {
        self.sender = None;
        while let Some(command) = self.commands.pop_front() {
            let message = match command {
                Command::Call(id) => self.calls.get_mut(&id).and_then(|call| call.call.take()),
                Command::Cancelled(id) => Some(Call { id, cancelled: true, ..Call::default() }),
            };
            if message.is_some() {
                return Poll::Ready(message);
            }
        }
        if self.is_closed {
            return Poll::Ready(None);
        }
        self.sender = Some(context.waker().clone());
        Poll::Pending
    }
}

/// The reply to a call. If it is dropped before the reply arrives, the call is cancelled at the node.
pub(crate) struct PendingReply {
    id: u64,
    reply: oneshot::Receiver<Result<Reply, StreamEnd>>,
    /// `None` once the reply has arrived.
    stream: Option<Arc<Stream>>,
}

impl Future for PendingReply {
    type Output = Result<Reply, StreamEnd>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = || Err(StreamEnd::Lost("the runtime is ending".to_owned()));
        let reply = ready!(Pin::new(&mut self.reply).poll(context));
        self.stream = None;
        Poll::Ready(reply.unwrap_or_else(|_| ended()))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        let Some(stream) = &self.stream else { return };
        let mut pending = stream.pending.lock();
        if pending.calls.remove(&self.id).is_some_and(|call| call.call.is_none()) {
            queue(pending, Command::Cancelled(self.id));
        }
    }
}

fn trailers_of(reply: &Reply) -> Result<HeaderMap, CallError> {
    let mut trailers = HeaderMap::with_capacity(reply.trailers.len() + 1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    for Trailer { name, value } in &reply.trailers {
        trailers.insert(HeaderName::try_from(name)?, HeaderValue::from_maybe_shared(value.clone())?);
    }
    Ok(trailers)
}

/// The status of a call that has failed.
pub(crate) fn status_of_reply(reply: &Reply) -> Option<Status> {
    if reply.trailers.is_empty() {
        return None;
    }
    match trailers_of(reply) {
        Ok(trailers) => Status::from_header_map(&trailers).filter(|status| status.code() != Code::Ok),
        Err(error) => Some(Status::from_error(error)),
    }
}

/// Converts a reply to the response that the client of a unary call expects.
fn response(reply: Reply) -> CallResult {
    let (trailers, mut message) = (trailers_of(&reply)?, reply.message);
    // The prefix of a long message gets a frame of its own. The client then allocates a buffer for the whole message
    // before it copies it, and does not have to copy it again.
    let prefix = if message.len() > LONG_BYTES { message.split_to(PREFIX_BYTES) } else { Bytes::new() };
    let message = [prefix, message].into_iter().filter(|part| !part.is_empty()).map(Frame::data);
    let frames = message.chain([Frame::trailers(trailers)]).map(Ok::<_, Status>);
    Ok(http::Response::new(Body::new(StreamBody::new(futures::stream::iter(frames)))))
}
