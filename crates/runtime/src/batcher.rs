//! Batches requests: while a few requests are in flight, new items are queued, and the next request takes them
//! together.
//!
//! There is no linger time. An item that arrives alone is sent as soon as the thread has nothing else to do. While
//! requests are in flight, another one is sent only with at least as many items as those have together. Otherwise each
//! response would be followed by a request with a single item, and a request costs as much as many items. The queue is
//! bounded, and items that do not fit are refused before anything has happened.
//!
//! The router batches reads and writes of a shard with it, and a replica batches writes into Raft entries (group
//! commit).

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::yield_now;

use crate::rounds::RoundPermit;
use crate::{Rounds, Runtime, TaskKind};

/// The bounds of a batcher.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// The count of all items in the queue.
    pub max_queued: usize,
    /// Requests in flight.
    pub max_in_flight: usize,
    /// The count of the items in one request. A single item that counts more is sent alone.
    pub max_items: usize,
    /// The total weight of the items in one request. A single heavier item is sent alone.
    pub max_weight: usize,
    /// How many times a task yields before it sends a request, so that items that are ready on the same thread join the
    /// batch. On an idle thread this takes microseconds.
    pub yields_before_send: u32,
}

/// What a batcher sends.
pub trait BatchItem: Send + 'static {
    /// Whether its caller has stopped waiting. Such an item is dropped, and takes no room in a batch. Otherwise an overloaded
    /// batcher would send nearly empty batches, while its queue fills with the items of callers that have left.
    fn is_abandoned(&self) -> bool;
}

/// The queue is full. Nothing has happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueFull;

/// Sends a batch, and gives each item its response. The batch is empty if all queued items were abandoned.
type SendBatch<T> = Box<dyn Fn(Vec<T>) -> BoxFuture<'static, ()> + Send + Sync>;

/// Returns the rounds that the next request takes part in, if any.
type FindRounds = Box<dyn Fn() -> Option<Arc<Rounds>> + Send + Sync>;

/// Sends items in batches. Cheap to clone.
pub struct Batcher<T>(Arc<Shared<T>>);

struct Shared<T> {
    /// Spawns the tasks that send batches.
    runtime: Runtime,
    /// The name of these tasks.
    task: &'static str,
    limits: BatchLimits,
    rounds: FindRounds,
    send: SendBatch<T>,
    queue: Mutex<Queue<T>>,
}

struct Queue<T> {
    items: VecDeque<Queued<T>>,
    /// The sum of their counts.
    count: usize,
    requests_in_flight: usize,
    /// The sum of the counts of the items in those requests.
    count_in_flight: usize,
    /// How long the newest completed request of a round took.
    request_time: Duration,
}

struct Queued<T> {
    item: T,
    count: usize,
    weight: usize,
}

impl<T> Queue<T> {
    /// Whether another request may be sent now: with as many items as are in flight.
    fn may_send(&self) -> bool {
        !self.items.is_empty() && self.count >= self.count_in_flight
    }
}

impl<T> Clone for Batcher<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Batcher<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").field("task", &self.0.task).finish_non_exhaustive()
    }
}

impl<T: BatchItem> Batcher<T> {
    /// Creates an empty queue, whose batches `send` sends in tasks called `task`.
    pub fn new(
        runtime: Runtime,
        task: &'static str,
        limits: BatchLimits,
        send: impl Fn(Vec<T>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self::in_rounds(runtime, task, limits, || None, send)
    }

    /// Like [`Self::new`], for batchers that send together: each request takes part in the [`Rounds`] that `rounds`
    /// returns. Items that arrive while the request waits for its round join its batch.
    pub fn in_rounds(
        runtime: Runtime,
        task: &'static str,
        limits: BatchLimits,
        rounds: impl Fn() -> Option<Arc<Rounds>> + Send + Sync + 'static,
        send: impl Fn(Vec<T>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        let queue = Mutex::new(Queue {
            items: VecDeque::new(),
            count: 0,
            requests_in_flight: 0,
            count_in_flight: 0,
            request_time: Duration::ZERO,
        });
        Self(Arc::new(Shared { runtime, task, limits, rounds: Box::new(rounds), send: Box::new(send), queue }))
    }

    /// Queues an item for the next request, which is sent at once unless enough requests are in flight.
    ///
    /// # Errors
    /// If the queue is full.
    pub fn submit(&self, item: T, count: usize, weight: usize) -> Result<(), QueueFull> {
        {
            let mut queue = self.0.queue.lock();
            if queue.count + count > self.0.limits.max_queued {
                return Err(QueueFull);
            }
            queue.count += count;
            queue.items.push_back(Queued { item, count, weight });
        }
        self.try_dispatch();
        Ok(())
    }

    /// Starts a task that sends the queued items, if another request may be in flight.
    fn try_dispatch(&self) {
        {
            let mut queue = self.0.queue.lock();
            if queue.requests_in_flight >= self.0.limits.max_in_flight || !queue.may_send() {
                return;
            }
            queue.requests_in_flight += 1;
        }
        let mut slot = InFlightSlot { batcher: self.clone(), count: 0, permit: None };
        self.0.runtime.spawn(TaskKind::Request, self.0.task, async move {
            let shared = Arc::clone(&slot.batcher.0);
            while let Some(batch) = slot.next_batch().await {
                (shared.send)(batch).await;
            }
            slot.release();
        });
    }
}

/// One of the requests that a batcher may have in flight.
struct InFlightSlot<T: BatchItem> {
    batcher: Batcher<T>,
    /// The sum of the counts of the items in the current request.
    count: usize,
    permit: Option<RoundPermit>,
}

impl<T: BatchItem> InFlightSlot<T> {
    /// Waits until the next request may be sent, and returns its batch. The previous request has its responses.
    async fn next_batch(&mut self) -> Option<Vec<T>> {
        let shared = &self.batcher.0;
        if let Some(permit) = self.permit.take() {
            shared.queue.lock().request_time = permit.elapsed();
        }
        if let Some(rounds) = (shared.rounds)() {
            let previous = Some(shared.queue.lock()).filter(|queue| !queue.items.is_empty())?.request_time;
            self.permit = Some(rounds.join(previous).await);
        }
        for _ in 0..shared.limits.yields_before_send {
            yield_now().await;
        }
        let batch = self.take_batch()?;
        if let Some(permit) = &mut self.permit {
            permit.record_writes(self.count);
        }
        Some(batch)
    }

    fn take_batch(&mut self) -> Option<Vec<T>> {
        let limits = &self.batcher.0.limits;
        let mut queue = self.batcher.0.queue.lock();
        queue.count_in_flight -= std::mem::take(&mut self.count);
        if !queue.may_send() {
            return None;
        }
        let (mut count, mut weight, mut batch) = (0, 0, Vec::new());
        while let Some(next) = queue.items.pop_front() {
            let is_wanted = !next.item.is_abandoned();
            let fits = count + next.count <= limits.max_items && weight + next.weight <= limits.max_weight;
            if is_wanted && !fits && !batch.is_empty() {
                queue.items.push_front(next);
                break;
            }
            queue.count -= next.count;
            if is_wanted {
                (count, weight) = (count + next.count, weight + next.weight);
                batch.push(next.item);
            }
        }
        self.count = count;
        queue.count_in_flight += count;
        Some(batch)
    }

    /// Frees the slot, and uses it for the items that were queued in the meantime.
    fn release(self) {
        let batcher = self.batcher.clone();
        drop(self);
        batcher.try_dispatch();
    }
}

impl<T: BatchItem> Drop for InFlightSlot<T> {
    fn drop(&mut self) {
        {
            let mut queue = self.batcher.0.queue.lock();
            queue.requests_in_flight -= 1;
            queue.count_in_flight -= self.count;
        }
        // A runtime that stops drops its tasks too, and then no task could send the rest.
        if std::thread::panicking() {
            self.batcher.try_dispatch();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{Semaphore, mpsc};

    use super::*;

    const LIMITS: BatchLimits =
        BatchLimits { max_queued: 100, max_in_flight: 2, max_items: 10, max_weight: 1_000, yields_before_send: 1 };

    const ABANDONED: u32 = u32::MAX;

    impl BatchItem for u32 {
        fn is_abandoned(&self) -> bool {
            *self == ABANDONED
        }
    }

    /// A batcher that reports each batch and ends it when it gets a permit.
    fn batcher(limits: BatchLimits) -> (Batcher<u32>, mpsc::UnboundedReceiver<Vec<u32>>, Arc<Semaphore>) {
        let (sender, batches) = mpsc::unbounded_channel();
        let responses = Arc::new(Semaphore::new(0));
        let permits = Arc::clone(&responses);
        let batcher = Batcher::new(Runtime::system(), "test-batcher", limits, move |batch| {
            sender.send(batch).expect("the test is running");
            let permits = Arc::clone(&permits);
            Box::pin(async move { permits.acquire().await.expect("open").forget() })
        });
        (batcher, batches, responses)
    }

    fn submit(batcher: &Batcher<u32>, items: impl IntoIterator<Item = u32>) {
        items.into_iter().for_each(|item| batcher.submit(item, 1, 1).expect("there is room"));
    }

    #[tokio::test]
    async fn items_are_batched_while_requests_are_in_flight() {
        let (batcher, mut batches, responses) = batcher(LIMITS);
        submit(&batcher, [1]);
        assert_eq!(batches.recv().await, Some(vec![1]), "a lone item is sent at once");
        submit(&batcher, [2]);
        assert_eq!(batches.recv().await, Some(vec![2]), "as many as are in flight");
        submit(&batcher, 3..20);
        responses.add_permits(1);
        assert_eq!(batches.recv().await, Some((3..13).collect()), "no more than a request may have");
        responses.add_permits(2);
        assert_eq!(batches.recv().await, Some((13..20).collect()));
    }

    #[tokio::test]
    async fn a_batch_grows_while_another_batcher_has_the_shared_permit() {
        let (sender, mut batches) = mpsc::unbounded_channel();
        let (limit, responses) = (Arc::new(Rounds::new(1)), Arc::new(Semaphore::new(0)));
        let [first, second] = [(); 2].map(|()| {
            let (sender, limit, responses) = (sender.clone(), Arc::clone(&limit), Arc::clone(&responses));
            let limit = move || Some(Arc::clone(&limit));
            Batcher::in_rounds(Runtime::system(), "test-batcher", LIMITS, limit, move |batch| {
                sender.send(batch).expect("the test is running");
                let responses = Arc::clone(&responses);
                Box::pin(async move { responses.acquire().await.expect("open").forget() })
            })
        });
        submit(&first, [0]);
        assert_eq!(batches.recv().await, Some(vec![0]));
        for item in 1..10 {
            submit(&second, [item]);
            yield_now().await;
        }
        responses.add_permits(1);
        assert_eq!(batches.recv().await, Some((1..10).collect()));
    }

    #[tokio::test]
    async fn abandoned_items_take_no_room_in_a_batch_and_leave_the_queue() {
        let (batcher, mut batches, _responses) = batcher(LIMITS);
        submit(&batcher, (0..100).map(|item| if item % 10 == 5 { item } else { ABANDONED }));
        assert_eq!(batches.recv().await, Some((5..100).step_by(10).collect()));
        assert_eq!(batcher.submit(0, 100, 1), Ok(()), "the queue is empty");
    }

    #[tokio::test]
    async fn the_queue_is_bounded() {
        let (batcher, mut batches, _responses) = batcher(LIMITS);
        submit(&batcher, [1]);
        batches.recv().await.expect("sent");
        assert_eq!(batcher.submit(2, 101, 1), Err(QueueFull));
        assert_eq!(batcher.submit(2, 100, 1), Ok(()));
    }
}
