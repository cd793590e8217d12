//! The queue of messages between a query and its client, which ends the query if the client stops reading.
//!
//! A query keeps its permit until its queue is empty. If the query ends earlier, the unread messages are discarded, so a
//! client cannot keep their memory. A response that has lost messages always ends with an error.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use granary_proto::v1::ArrowBatch;
use granary_runtime::Runtime;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

use crate::{Error, Permit};

/// How often the client's progress is checked within the stall timeout.
const CHECKS_PER_TIMEOUT: u32 = 8;

/// The messages of a query's response. Dropping the stream cancels the query.
#[derive(Debug)]
pub struct ResponseStream<M = ArrowBatch> {
    queue: Arc<Mutex<Queue<M>>>,
    /// The connection keeps the message that it is sending, even after the query has ended. So open streams are limited.
    _permit: Permit,
}

#[derive(Debug)]
struct Queue<M> {
    messages: mpsc::Receiver<Result<M, Status>>,
    /// How many checks have found unread messages since the client took a message.
    idle_checks: u32,
    /// The last item, if messages were discarded.
    failure: Option<Status>,
}

/// Watches the client of a response. Dropping the detector discards the unread messages.
#[derive(Debug)]
pub(crate) struct StallDetector<M> {
    queue: Weak<Mutex<Queue<M>>>,
    sender: mpsc::Sender<Result<M, Status>>,
}

/// Creates a queue for `capacity` messages.
pub(crate) fn open<M>(
    capacity: usize,
    permit: Permit,
) -> (mpsc::Sender<Result<M, Status>>, StallDetector<M>, ResponseStream<M>) {
    let (sender, messages) = mpsc::channel(capacity);
    let queue = Arc::new(Mutex::new(Queue { messages, idle_checks: 0, failure: None }));
    let detector = StallDetector { queue: Arc::downgrade(&queue), sender: sender.clone() };
    (sender, detector, ResponseStream { queue, _permit: permit })
}

impl<M> Stream for ResponseStream<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<M, Status>>> {
        let mut queue = self.queue.lock();
        queue.idle_checks = 0;
        let item = ready!(queue.messages.poll_recv(context));
        Poll::Ready(item.or_else(|| queue.failure.take().map(Err)))
    }
}

impl<M> StallDetector<M> {
    /// Runs a query, and waits until the client has taken all messages.
    ///
    /// # Errors
    /// Those of the query, or [`Error::ReaderStalled`] if a message has waited for `timeout`.
    pub(crate) async fn watch<T>(
        self,
        runtime: Runtime,
        timeout: Duration,
        query: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let delivered = async {
            let result = query.await;
            // Fails if the client has disconnected.
            drop(self.sender.reserve_many(self.sender.max_capacity()).await);
            result
        };
        let stalled = async {
            while self.check() <= CHECKS_PER_TIMEOUT {
                runtime.sleep(timeout / CHECKS_PER_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            result = delivered => result,
            () = stalled => Err(Error::ReaderStalled { timeout }),
        }
    }

    /// Returns how many checks in a row have found the client idle.
    fn check(&self) -> u32 {
        let Some(queue) = self.queue.upgrade() else { return 0 };
        let mut queue = queue.lock();
        if !queue.messages.is_empty() {
            queue.idle_checks += 1;
        }
        queue.idle_checks
    }
}

impl<M> Drop for StallDetector<M> {
    fn drop(&mut self) {
        let Some(queue) = self.queue.upgrade() else { return };
        let mut queue = queue.lock();
        while let Ok(item) = queue.messages.try_recv() {
            let known = item.err().or(queue.failure.take());
            queue.failure =
                Some(known.unwrap_or_else(|| Status::unavailable("the query ended before its result was read")));
        }
    }
}
