//! The calls that wait for their replies, and which of them the present stream has taken.

use std::collections::BTreeMap;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::task::AtomicWaker;
use granary_proto::v1;
use granary_proto::v1::call::Method;
use granary_types::{Error, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct PendingCalls {
    state: Mutex<State>,
    /// The task that sends calls or, without a stream, the one that opens the next.
    sender: AtomicWaker,
}

#[derive(Debug, Default)]
struct State {
    calls: BTreeMap<u64, PendingCall>,
    next_id: u64,
    /// The present stream has taken the calls before this id.
    first_unsent: u64,
    /// The number of the present stream. Earlier ones take no more calls.
    stream: u64,
}

#[derive(Debug)]
struct PendingCall {
    method: Method,
    request: Bytes,
    deadline: Instant,
    reply: oneshot::Sender<Result<Bytes, Error>>,
}

/// Forgets a call whose caller stops waiting.
struct Waiting<'a>(&'a PendingCalls, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state.lock().calls.remove(&self.1);
    }
}

impl PendingCalls {
    /// Queues a call, and waits for its response.
    pub(crate) async fn call(&self, method: Method, request: Bytes, deadline: Instant) -> Result<Bytes, Error> {
        let (reply, response) = oneshot::channel();
        let waiting = Waiting(self, self.add(PendingCall { method, request, deadline, reply }));
        self.sender.wake();
        if let Ok(Ok(result)) = tokio::time::timeout_at(deadline, response).await {
            std::mem::forget(waiting);
            return result;
        }
        let mut state = self.state.lock();
        // In one step, so that no stream takes the call in between.
        let is_unsent = state.calls.remove(&waiting.1).is_some() && waiting.1 >= state.first_unsent;
        Err(match is_unsent {
            true => Error::new(ErrorKind::Unavailable, "no router has taken the call in time"),
            false => Error::new(ErrorKind::Unknown, "the call has timed out"),
        })
    }

    fn add(&self, call: PendingCall) -> u64 {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.calls.insert(id, call);
        state.next_id += 1;
        id
    }

    /// Waits for a call, between two streams. Returns the number of the next stream.
    pub(crate) fn poll_needs_stream(&self, context: &Context<'_>) -> Poll<u64> {
        let state = self.state.lock();
        self.sender.register(context.waker());
        if state.calls.is_empty() { Poll::Pending } else { Poll::Ready(state.stream) }
    }

    /// The next call for a stream to send.
    pub(crate) fn poll_unsent(&self, stream: u64, now: Instant, context: &Context<'_>) -> Poll<Option<v1::Call>> {
        let state = &mut *self.state.lock();
        if state.stream != stream {
            return Poll::Ready(None);
        }
        let Some((&id, call)) = state.calls.range(state.first_unsent..).next() else {
            self.sender.register(context.waker());
            return Poll::Pending;
        };
        state.first_unsent = id + 1;
        let timeout_ms = u32::try_from((call.deadline - now).as_millis()).unwrap_or(u32::MAX).max(1);
        Poll::Ready(Some(v1::Call { id, method: call.method.into(), request: call.request.clone(), timeout_ms }))
    }

    /// Gives replies to their callers, if these still wait.
    pub(crate) fn deliver(&self, replies: Vec<v1::Reply>) {
        for reply in replies {
            let call = self.state.lock().calls.remove(&reply.id);
            drop(call.map(|call| call.reply.send(reply.into_result())));
        }
    }

    /// Ends the present stream. The calls that it has taken fail with `sent`, and the others with `unsent`. Calls without
    /// an error wait for the next stream.
    pub(crate) fn end_stream(&self, sent: Option<&Error>, unsent: Option<&Error>) {
        let mut state = self.state.lock();
        let first_unsent = std::mem::take(&mut state.first_unsent);
        state.stream += 1;
        let error_of = |id: u64| if id < first_unsent { sent } else { unsent };
        for (id, call) in state.calls.extract_if(.., |id, _| error_of(*id).is_some()) {
            drop(error_of(id).map(|error| call.reply.send(Err(error.clone()))));
        }
        drop(state);
        self.sender.wake();
    }
}
