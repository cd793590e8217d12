//! `Calls`: a stream that carries many reads and writes (`docs/internals/adr/0064-public-stream.md`).
//!
//! One task runs all calls of a stream, also while its client reads no replies, so that they give back what they hold in the
//! router. A call takes room in its stream until its reply is sent, and room that all streams share while it runs. Without
//! room, a stream is not read.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt, stream};
use granary_auth::Caller;
use granary_proto::v1::call::Method;
use granary_proto::{CALL_LEN_MAX, EncodedMessage, RawMessage, v1};
use granary_quotas::MemoryReservation;
use granary_router::{GuardedRouter, Router};
use granary_runtime::TaskKind;
use granary_runtime::trace::{self, Origin};
use granary_types::{Error, ErrorKind};
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use super::{FeatureStoreService, records};
use crate::throttling;

/// A stream has room for this many calls, and a call counts once more for each [`CALL_BYTES`] of its request.
const CALLS_MAX: u32 = 1_024;
const CALL_BYTES: usize = 16 << 10;
/// The router counts the records of a batch, and would refuse a stream full of large batches. So a batch counts at least once
/// for each so many bytes, up to so many times.
const WRITE_BATCH: (usize, usize) = (64, 128);
const READ_BATCH: (usize, usize) = (256, 32);
/// Replies that are ready together share a message of at most this size. A longer reply is sent alone.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// After it has begun so many calls at once, a stream lets the other tasks of its thread run.
const CALLS_PER_TURN: usize = 128;

/// Streams wait before the router would refuse their calls. They get more than half of its capacity, because one stuck shard
/// may take that half.
pub(super) fn shared_room(router: &GuardedRouter) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((router.capacity() / 8 * 5).max(1)))
}

/// In the extensions of a request: says when its connection is about to close. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Closing(watch::Sender<bool>);

impl Closing {
    /// Whether requests for this path need it, because they would otherwise never end.
    pub fn is_needed_by(path: &str) -> bool {
        path == "/granary.v1.FeatureStore/Calls"
    }

    /// Makes the streams of the connection end, once their running calls have.
    pub fn begin(&self) {
        self.0.send_replace(true);
    }
}

/// The room of a call in its stream, and among all streams.
type Room = (OwnedSemaphorePermit, OwnedSemaphorePermit);
/// What a call holds until its reply is sent.
type Held = (OwnedSemaphorePermit, Option<MemoryReservation>);
/// A message of the stream or its final error, with what its calls hold.
type Outgoing = (Result<v1::CallsResponse, Status>, Vec<Held>);

/// Serves a stream, and returns its responses. Dropping them cancels the calls.
pub(super) fn serve(
    service: FeatureStoreService,
    caller: Caller,
    closing: Closing,
    requests: Streaming<v1::CallsRequest>,
) -> impl Stream<Item = Result<v1::CallsResponse, Status>> + Send + use<> {
    // The room of the stream bounds it.
    let (sender, outgoing) = mpsc::unbounded_channel();
    let (runtime, dispatcher) =
        (service.router.runtime().clone(), Dispatcher { service, caller, origin: Origin::current() });
    runtime.spawn(TaskKind::Request, "calls", async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            () = dispatcher.run(requests, &closing, &sender) => {}
        }
    });
    stream::unfold((outgoing, Vec::new()), async |(mut outgoing, sent)| {
        drop(sent);
        let (message, held) = outgoing.recv().await?;
        Some((message, (outgoing, held)))
    })
}

struct Dispatcher {
    service: FeatureStoreService,
    caller: Caller,
    /// Each call has a trace of its own.
    origin: Origin,
}

impl Dispatcher {
    /// Begins calls until the client has sent all, its credentials end, or the connection closes. Then completes those that run.
    async fn run(
        &self,
        mut requests: Streaming<v1::CallsRequest>,
        closing: &Closing,
        sender: &mpsc::UnboundedSender<Outgoing>,
    ) {
        let (runtime, mut closing) = (self.service.router.runtime(), closing.0.subscribe());
        let (mut closing, mut revoked) = (pin!(closing.wait_for(|it| *it).map(drop)), pin!(self.caller.revoked()));
        let (room, mut running) = (Arc::new(Semaphore::new(CALLS_MAX as usize)), FuturesUnordered::new());
        let (mut waiting, mut arrived) = (Vec::<v1::Call>::new().into_iter(), runtime.instant());
        let shared = &self.service.shared_room;
        let wait_for_room = async |needed| {
            let own = Arc::clone(&room).acquire_many_owned(needed).await.ok()?;
            Some((own, Arc::clone(shared).acquire_owned().await.ok()?))
        };
        let free_room = |call: &v1::Call| {
            let own = Arc::clone(&room).try_acquire_many_owned(room_for(call)).ok()?;
            Some((own, Arc::clone(shared).try_acquire_owned().ok()?))
        };
        let failure = loop {
            let needed = waiting.as_slice().first().map(room_for);
            tokio::select! {
                biased;
                () = &mut closing => break None,
                _ = &mut revoked => break None,
                Some(first) = running.next() => send_ready(first, &mut running, sender),
                Some(first) = wait_for_room(needed.unwrap_or(0)), if needed.is_some() => {
                    if !self.caller.is_valid() {
                        break None;
                    }
                    let (mut next, mut begun) = (Some(first), 0);
                    while let Some(room) = next {
                        // Once the task has used up its budget, every call that is ready would be polled in vain.
                        running.extend(waiting.next().map(|call| unconstrained(self.reply(call, arrived, room))));
                        begun += 1;
                        next = waiting.as_slice().first().filter(|_| begun < CALLS_PER_TURN).and_then(free_room);
                    }
                    if begun == CALLS_PER_TURN {
                        tokio::task::yield_now().await;
                    }
                }
                request = requests.message(), if needed.is_none() => match request {
                    Ok(Some(request)) => (waiting, arrived) = (request.calls.into_iter(), runtime.instant()),
                    ended => break ended.err(),
                },
            }
        };
        while let Some(first) = running.next().await {
            send_ready(first, &mut running, sender);
        }
        let last = [Ok(v1::CallsResponse { replies: Vec::new(), is_last: true })].into_iter().chain(failure.map(Err));
        last.for_each(|message| drop(sender.send((message, Vec::new()))));
    }

    /// Runs a call, as the port runs a request.
    async fn reply(&self, call: v1::Call, arrived: Instant, (own, shared): Room) -> (v1::Reply, Held) {
        let (runtime, caller, id) = (self.service.router.runtime(), self.caller.for_call(), call.id);
        let timeout = (call.timeout_ms > 0).then(|| Duration::from_millis(call.timeout_ms.into()));
        let timeout = timeout.map(|timeout| timeout.saturating_sub(runtime.instant() - arrived));
        let trace = runtime.trace(self.origin.clone());
        let response = trace.context().scope(async {
            caller.principal().inspect(|principal| trace::set_principal(principal.name()));
            let (operation, work) = begin(self.service.router.for_caller(caller.clone()), call, timeout)?;
            // The panic hook reports a panic, which fails only this call.
            let work = AssertUnwindSafe(work).catch_unwind().map(|result| match result {
                Ok(Ok(response)) if response.len() > CALL_LEN_MAX => Err(Error::invalid(format!(
                    "the response is too large: read less at once, bytes_max={CALL_LEN_MAX}"
                ))),
                Ok(result) => result,
                Err(_) => Err(Error::new(ErrorKind::Internal, "the call panicked")),
            });
            self.service.count(operation, work).await
        });
        let reply = v1::Reply::new(id, response.await);
        drop((trace, shared));
        let memory = caller.take_response_memory().filter(|_| reply.error_code.is_empty());
        if let Some(meter) = caller.meter().filter(|_| reply.retry_after_ms > 0) {
            let delay = meter.refusal_delay(runtime, throttling::delay_max(true, timeout), runtime.instant());
            runtime.sleep_or_shutdown(delay).await;
        }
        (reply, (own, memory))
    }
}

fn room_for(call: &v1::Call) -> u32 {
    let (bytes, most) = match call.method() {
        Method::BatchWriteRecord | Method::PutRecords => WRITE_BATCH,
        Method::BatchGetRecord | Method::GetFeatures => READ_BATCH,
        _ => (CALL_BYTES, 1),
    };
    let as_batch = (call.request.len() / bytes).min(most);
    u32::try_from(as_batch.max(1 + call.request.len() / CALL_BYTES)).map_or(CALLS_MAX, |needed| needed.min(CALLS_MAX))
}

/// Sends a reply together with the others that are ready.
fn send_ready(
    first: (v1::Reply, Held),
    running: &mut (impl Stream<Item = (v1::Reply, Held)> + Unpin),
    sender: &mpsc::UnboundedSender<Outgoing>,
) {
    let send = |(replies, held)| drop(sender.send((Ok(v1::CallsResponse { replies, is_last: false }), held)));
    let (mut message, mut bytes) = (<(Vec<_>, Vec<_>)>::default(), 0);
    for (reply, held) in [first].into_iter().chain(std::iter::from_fn(|| running.next().now_or_never()?)) {
        let len = reply.encoded_len();
        if bytes > 0 && bytes + len > MESSAGE_BYTES_MAX {
            send(std::mem::take(&mut message));
            bytes = 0;
        }
        bytes += len;
        message.extend([(reply, held)]);
    }
    send(message);
}

type Work = BoxFuture<'static, Result<Bytes, Error>>;

/// The name of a call's method, and its work.
fn begin(router: Router, call: v1::Call, timeout: Option<Duration>) -> Result<(&'static str, Work), Error> {
    let (method, request) = (call.method(), call.request);
    Ok(match method {
        Method::GetRecord => ("GetRecord", encoded(records::get_record(router, decode(request)?, timeout))),
        Method::BatchGetRecord => {
            ("BatchGetRecord", encoded(records::batch_get_record(router, decode(request)?, timeout)))
        }
        Method::GetFeatures => ("GetFeatures", work(records::get_features(router, decode(request)?, timeout))),
        Method::PutRecord => ("PutRecord", work(records::put_record(router, RawMessage::of(request), timeout))),
        Method::UpdateRecord => ("UpdateRecord", work(records::update_record(router, decode(request)?, timeout))),
        Method::DeleteRecord => ("DeleteRecord", work(records::delete_record(router, decode(request)?, timeout))),
        Method::BatchWriteRecord => {
            ("BatchWriteRecord", work(records::batch_write_record(router, RawMessage::of(request), timeout)))
        }
        Method::PutRecords => ("PutRecords", work(records::put_records(router, decode(request)?, timeout))),
        Method::Unspecified => {
            return Err(Error::invalid(format!("a stream carries no such method: method={}", call.method)));
        }
    })
}

fn decode<M: Message + Default>(request: Bytes) -> Result<M, Error> {
    M::decode(request).map_err(|error| Error::invalid(format!("the request is not that of its method: {error}")))
}

fn work<M: Message>(response: impl Future<Output = Result<M, Error>> + Send + 'static) -> Work {
    Box::pin(response.map(|response| Ok(response?.encode_to_vec().into())))
}

fn encoded<M>(response: impl Future<Output = Result<EncodedMessage<M>, Error>> + Send + 'static) -> Work {
    Box::pin(response.map(|response| Ok(response?.into_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_runs_few_large_batches_but_many_small_ones() {
        let at_once = |method: Method, bytes: usize| {
            CALLS_MAX
                / room_for(&v1::Call { method: method.into(), request: vec![0; bytes].into(), ..Default::default() })
        };
        assert_eq!([100, 10_000, 8 << 20].map(|bytes| at_once(Method::PutRecords, bytes)), [1_024, 8, 1]);
        assert_eq!([Method::GetFeatures, Method::PutRecord].map(|method| at_once(method, 10_000)), [32, 1_024]);
    }
}
