//! Streams of writes: many are in flight at a time, each gets one outcome, and those of one record are applied in the
//! order in which they were sent ([`key_order`](crate::write::key_order)).
//!
//! An outcome is final: the write was applied, or it is invalid. Temporary errors are not outcomes. A write that finds
//! no room or no quota waits for as long as that takes, and empty lists of outcomes tell the client so. A write that finds
//! no leader is retried until its deadline. Then the stream ends, without outcomes for the writes that
//! are still open. The client opens another stream, to any router, and sends those writes again with the same write
//! ids. Writes that were applied are recognised, and the order holds, because no write is sent before the one that it
//! waits for has its outcome.
//!
//! A stream may last for hours and have millions of writes, so a sample of its requests have a trace each.

use std::time::Duration;

use futures::future::{BoxFuture, join_all, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt, stream};
use granary_proto::convert::{outcome_code, write_to_wire};
use granary_proto::internal;
use granary_quotas::Rate;
use granary_runtime::trace::{self, Origin, Trace};
use granary_types::{Error, ErrorKind, ShardId, Write};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use crate::load_shedding::RECORDS_MIN;
use crate::write::by_shard::ByShard;
use crate::write::key_order::{KeyOrder, SequencedWrite};
use crate::write::stream_items::{IngestItem, Validated};
use crate::write::{BULK_RETRY_PAUSE, event_time_text};
use crate::{Router, WriteAck, WriteClass};

/// The outcome of an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngestOutcome {
    /// The number of the item.
    pub number: u64,
    /// The acknowledgement, or why the write was refused.
    pub result: Result<WriteAck, Error>,
    /// [`WriteAck::newer_event_time`] as text of the group's event time feature, unless it belongs to a later item of
    /// the stream.
    pub newer_event_time: Option<String>,
}

impl Router {
    /// Executes the writes in `items` and returns their outcomes, as many at a time as there are. It reads no further
    /// items while the settings allow no more open writes. Nothing happens unless the stream is polled.
    /// While the cluster holds all writes back, an empty list is returned every few seconds.
    ///
    /// # Errors
    /// The stream ends with an error, after which the items without an outcome may be sent again, in another stream and
    /// with the same write ids: `Unavailable`, `Overloaded` or `Unknown` if a write was not acknowledged in time or
    /// this process stops; `Invalid` if a number does not rise; or the error that `items` ended with.
    pub fn ingest<S>(&self, items: S) -> impl Stream<Item = Result<Vec<IngestOutcome>, Error>> + Send + use<S>
    where
        S: Stream<Item = Result<IngestItem, Error>> + Send + Unpin,
    {
        let ingest = IngestStream {
            router: self.clone(),
            items: Some(items),
            last: None,
            validated: Vec::new().into_iter(),
            order: KeyOrder::default(),
            unsent: Vec::new(),
            in_flight: FuturesUnordered::new(),
            open_writes: 0,
            open_bytes: 0,
            end: None,
            throttled: None,
            origin: Origin::current(),
            next_trace_at: self.context.runtime.instant(),
            responded_at: self.context.runtime.instant(),
        };
        stream::unfold(ingest, async |mut ingest| Some((ingest.next().await?, ingest)))
    }
}

/// The state of a stream of writes.
struct IngestStream<S> {
    router: Router,
    /// `None` if no more items are read.
    items: Option<S>,
    /// The number of the last item.
    last: Option<u64>,
    /// The writes of that item which wait for room in the stream.
    validated: std::vec::IntoIter<Validated>,
    order: KeyOrder,
    /// The writes that may be sent. They wait while more are ready, so that those of one shard are sent together.
    unsent: Vec<SequencedWrite>,
    in_flight: FuturesUnordered<BoxFuture<'static, Completed>>,
    /// Writes without an outcome: in flight, or waiting for others of their record.
    open_writes: usize,
    open_bytes: usize,
    /// The error with which the stream ends before its items do.
    end: Option<Error>,
    responded_at: Instant,
    /// The write that waits for a quota, and when it asks again. No items are read meanwhile.
    throttled: Option<(SequencedWrite, Instant)>,
    origin: Origin,
    next_trace_at: Instant,
}

/// More open writes than this would not make the Raft entries cheaper, and only take memory.
const OPEN_WRITES_PER_SHARD: usize = 256;
const SHARDS_MIN: usize = 16;
/// How often a stream whose writes are held back shows that it is alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The shortest time between two traced writes of a stream.
const TRACE_INTERVAL: Duration = Duration::from_secs(1);

/// An item whose write has ended, or that was invalid.
struct CompletedItem {
    number: u64,
    write: Option<Write>,
    result: Result<WriteAck, Error>,
}

/// Items that have ended together.
#[derive(Default)]
struct Completed {
    shard: Option<ShardId>,
    items: Vec<CompletedItem>,
    trace: Trace,
}

impl<S: Stream<Item = Result<IngestItem, Error>> + Send + Unpin> IngestStream<S> {
    /// The next outcomes; `None` at the end.
    async fn next(&mut self) -> Option<Result<Vec<IngestOutcome>, Error>> {
        let runtime = self.router.context.runtime.clone();
        loop {
            while self.end.is_none()
                && self.has_capacity()
                && let Some(next) = self.validated.next()
            {
                self.begin(next);
            }
            if let Some(end) = self.end.take() {
                self.in_flight.clear();
                (self.validated, self.unsent) = Default::default();
                self.items = None;
                return Some(Err(end));
            }
            let has_capacity = self.validated.len() == 0 && self.has_capacity();
            let items = &mut self.items;
            if items.is_none() && self.in_flight.is_empty() && self.unsent.is_empty() {
                return None;
            }
            let has_items = items.is_some();
            let resume_at = self.throttled.as_ref().map_or(self.responded_at, |(_, at)| *at);
            tokio::select! {
                biased;
                Some(completed) = self.in_flight.next() => {
                    let outcomes = self.complete(completed);
                    let is_silent = self.end.is_none() && self.responded_at.elapsed() >= KEEP_ALIVE_INTERVAL;
                    if !outcomes.is_empty() || is_silent {
                        self.responded_at = runtime.instant();
                        return Some(Ok(outcomes));
                    }
                }
                () = runtime.shutdown_begun(), if has_items => {
                    self.end = Some(Error::new(ErrorKind::Unavailable, "the router is shutting down"));
                }
                () = async { tokio::time::sleep_until(resume_at).await }, if self.throttled.is_some() => {
                    if let Some((write, _)) = self.throttled.take() {
                        self.open(write);
                    }
                    if self.responded_at.elapsed() >= KEEP_ALIVE_INTERVAL {
                        self.responded_at = runtime.instant();
                        return Some(Ok(Vec::new()));
                    }
                }
                item = next_of(items), if has_items && has_capacity => match item {
                    Some(Ok(item)) => self.accept(item).await,
                    Some(Err(error)) => self.end = Some(error),
                    None => self.items = None,
                },
                () = ready(()), if !self.unsent.is_empty() => self.send(),
            }
        }
    }

    fn has_capacity(&self) -> bool {
        let (context, settings) = (&self.router.context, &self.router.context.settings);
        let is_shed = || context.shedder.sheds_bulk(context.free_permits(), context.runtime.instant());
        if self.throttled.is_some() || self.open_writes >= RECORDS_MIN && is_shed() {
            return false;
        }
        let shards = self.router.context.catalog.borrow().shards().len().max(SHARDS_MIN);
        self.open_writes < settings.ingest_writes_max.min(shards * OPEN_WRITES_PER_SHARD).max(1)
            && self.open_bytes < settings.ingest_bytes_max.max(1)
    }

    async fn accept(&mut self, item: IngestItem) {
        let number = item.number;
        let last = match self.last.filter(|last| number <= *last) {
            Some(last) => Err(Error::invalid(format!(
                "the numbers of items and their records must rise, got {number} after {last}"
            ))),
            None => item.last_number(&self.router),
        };
        match last {
            Ok(last) => (self.last, self.validated) = (Some(last), item.validate(&self.router).await.into_iter()),
            Err(error) => self.end = Some(error),
        }
    }

    fn begin(&mut self, validated: Validated) {
        match validated {
            // The write may be valid: the stream ends, and the client sends it again.
            Err((_, error)) if error.kind.is_temporary() => self.end = Some(error),
            // The client may have newer credentials, with which it opens the next stream.
            Err(_) if !self.router.caller.is_valid() => {
                let message = "the credentials of this stream have expired or were revoked: open a new one";
                self.end = Some(Error::new(ErrorKind::Unavailable, message));
            }
            Ok(write) => self.open(write),
            Err((number, error)) => {
                let items = vec![CompletedItem { number, write: None, result: Err(error) }];
                self.in_flight.push(ready(Completed { items, ..Completed::default() }).boxed());
            }
        }
    }

    /// Begins a valid write, or keeps the write while a quota is used up.
    fn open(&mut self, next: SequencedWrite) {
        if let Some(principal) = self.router.caller.meter() {
            let now = self.router.context.runtime.instant();
            let admitted =
                principal.admit(Rate::Writes, 1, now).and_then(|()| self.router.meter_write(&next.write, now));
            if let Err(error) = admitted {
                self.throttled = Some((next, now + error.retry_after().unwrap_or_default().min(KEEP_ALIVE_INTERVAL)));
                return;
            }
        }
        self.open_writes += 1;
        self.open_bytes += next.write.row.len();
        self.unsent.extend(self.order.add(next));
    }

    fn send(&mut self) {
        let (context, view) = (&self.router.context, self.router.context.view());
        let mut by_shard = ByShard::new(&context.settings, context.stream_writes_per_shard());
        for SequencedWrite { number, write, .. } in self.unsent.drain(..) {
            by_shard.add(view.shard_of(write.slot).map(|(shard, _)| shard), write.row.len(), (number, write));
        }
        let now = context.runtime.instant();
        for batch in by_shard.into_batches() {
            let mut trace = Trace::default();
            if now >= self.next_trace_at {
                self.next_trace_at = now + TRACE_INTERVAL;
                trace = context.runtime.trace(self.origin.clone()).named("ingest", "write");
            }
            self.in_flight.push(self.attempt(batch.shard, batch.writes, trace));
        }
    }

    fn attempt(
        &self,
        shard: Option<ShardId>,
        writes: Vec<(u64, Write)>,
        trace: Trace,
    ) -> BoxFuture<'static, Completed> {
        // Once the task has used up its budget, every attempt that is ready would be polled in vain.
        unconstrained(trace.context().scope(self.router.clone().write_from_stream(shard, writes, trace))).boxed()
    }

    /// The event time that prevented a write from becoming the online value, unless it belongs to a later write of the
    /// stream: writes of one record may overtake each other.
    fn newer_event_time(&self, write: &Write, written: &WriteAck) -> Option<String> {
        let newer = written.newer_event_time.filter(|newer| self.order.newest(write) < Some(*newer))?;
        Some(event_time_text(self.router.catalog().group_by_id(write.group), newer))
    }

    /// Returns the outcomes of `first` with all others that are available now.
    fn complete(&mut self, first: Completed) -> Vec<IngestOutcome> {
        let (mut outcomes, mut attempts) = (Vec::new(), Vec::new());
        let mut first = Some(first);
        while let Some(completed) = first.take().or_else(|| self.in_flight.next().now_or_never().flatten()) {
            let (Completed { shard, items, trace }, mut held_back, mut code) = (completed, Vec::new(), "ok");
            let may_wait = !self.router.context.runtime.is_shutting_down();
            for CompletedItem { number, write, result } in items {
                code = result.as_ref().map_or_else(outcome_code, |_| code);
                match (write, result) {
                    (Some(write), result) if may_wait && is_overloaded(&result) => held_back.push((number, write)),
                    // The writes that wait for this one must not be sent before it.
                    (_, Err(error)) if error.kind.is_temporary() => self.end = Some(error),
                    (write, result) => outcomes.push(self.close(number, write, result)),
                }
            }
            if held_back.is_empty() {
                trace.end(code);
            } else {
                attempts.push(self.attempt(shard, held_back, trace));
            }
        }
        self.in_flight.extend(attempts);
        outcomes
    }

    fn close(&mut self, number: u64, write: Option<Write>, result: Result<WriteAck, Error>) -> IngestOutcome {
        let newer_event_time = write.as_ref().and_then(|write| self.newer_event_time(write, result.as_ref().ok()?));
        if let Some(write) = write {
            self.open_writes -= 1;
            self.open_bytes -= write.row.len();
            self.unsent.extend(self.order.done(write.group, write.record));
        }
        IngestOutcome { number, result, newer_event_time }
    }
}

async fn next_of<S: Stream + Unpin>(items: &mut Option<S>) -> Option<S::Item> {
    items.as_mut()?.next().await
}

/// Whether a write found no room. It had no effect then.
fn is_overloaded(result: &Result<WriteAck, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.kind == ErrorKind::Overloaded)
}

impl Router {
    /// Executes writes of a stream until each has its outcome or their deadline passes. If one finds no room, returns after
    /// a pause.
    async fn write_from_stream(self, shard: Option<ShardId>, writes: Vec<(u64, Write)>, trace: Trace) -> Completed {
        let context = &self.context;
        let began = context.runtime.instant();
        let results = match context.admit_stream_writes(shard, writes.len(), context.deadline(None)).await {
            Ok(_permit) => self.write_together(shard, &writes).await,
            Err(full) => vec![Err(full); writes.len()],
        };
        let seconds = began.elapsed().as_secs_f64();
        let ended = results.iter().filter(|result| !is_overloaded(result));
        ended.for_each(|result| context.metrics.observe_request("ingest", seconds, result));
        if results.iter().any(is_overloaded) {
            let _span = trace::span("router.backoff");
            context.runtime.sleep(BULK_RETRY_PAUSE).await;
        }
        let item = |((number, write), result)| CompletedItem { number, write: Some(write), result };
        Completed { shard, items: writes.into_iter().zip(results).map(item).collect(), trace }
    }

    /// Only the first attempt is common. A write whose slot has moved to another shard is refused in it, and then routed anew.
    async fn write_together(&self, shard: Option<ShardId>, writes: &[(u64, Write)]) -> Vec<Result<WriteAck, Error>> {
        let (deadline, view) = (self.context.deadline(None), self.context.view());
        let message = |write: &Write| {
            let epoch = view.shard_of(write.slot).map_or(0, |(_, epoch)| epoch.0);
            internal::Write { epoch, ..write_to_wire(write) }
        };
        let messages = writes.iter().map(|(_, write)| message(write)).collect();
        let attempts = self.send_to_shard(shard, WriteClass::Bulk, messages, deadline).await;
        let (mut results, mut retries) = (Vec::with_capacity(writes.len()), Vec::new());
        for ((_, write), attempt) in writes.iter().zip(attempts) {
            results.push(attempt.as_ref().ok().copied());
            if let Err(failed) = attempt {
                retries.push(self.retry(WriteClass::Bulk, write.slot, message(write), deadline, failed));
            }
        }
        let mut retried = join_all(retries).await.into_iter();
        results.into_iter().map(|first| first.map(Ok).or_else(|| retried.next()).expect("a retry for each")).collect()
    }
}
