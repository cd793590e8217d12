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
//! A stream may last for hours and have millions of writes, so a sample of its writes have a trace each.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt, stream};
use granary_auth::Action;
use granary_proto::convert::{outcome_code, write_to_wire};
use granary_quotas::Rate;
use granary_runtime::trace::{self, Origin, Trace};
use granary_types::{Error, ErrorKind, Write};
use tokio::time::Instant;

use crate::load_shedding::RECORDS_MIN;
use crate::write::key_order::{KeyOrder, SequencedWrite};
use crate::write::{BULK_RETRY_PAUSE, event_time_text};
use crate::{DeleteCommand, PutCommand, Router, WriteAck, WriteClass};

/// An item of a stream of writes.
#[derive(Debug, Clone, PartialEq)]
pub struct IngestItem {
    /// Identifies the item in the outcomes. It must rise from item to item.
    pub number: u64,
    /// The write, or why the item is invalid, which then is its outcome.
    pub write: Result<IngestWrite, Error>,
}

/// A write in a stream. Its own timeout is ignored.
#[derive(Debug, Clone, PartialEq)]
pub enum IngestWrite {
    /// Puts a whole record.
    Put(PutCommand),
    /// Deletes a record.
    Delete(DeleteCommand),
}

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
            order: KeyOrder::default(),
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
    order: KeyOrder,
    in_flight: FuturesUnordered<BoxFuture<'static, CompletedItem>>,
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
    trace: Trace,
}

impl<S: Stream<Item = Result<IngestItem, Error>> + Send + Unpin> IngestStream<S> {
    /// The next outcomes; `None` at the end.
    async fn next(&mut self) -> Option<Result<Vec<IngestOutcome>, Error>> {
        let runtime = self.router.context.runtime.clone();
        loop {
            if let Some(end) = self.end.take() {
                self.in_flight.clear();
                self.items = None;
                return Some(Err(end));
            }
            let has_capacity = self.has_capacity();
            let items = &mut self.items;
            if items.is_none() && self.in_flight.is_empty() {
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
        let IngestItem { number, write } = item;
        if self.last.is_some_and(|last| number <= last) {
            self.end =
                Some(Error::invalid(format!("the numbers of items must rise, got {number} after {:?}", self.last)));
            return;
        }
        self.last = Some(number);
        let validated = match write {
            Ok(write) => self.router.validate_item(write).await,
            Err(invalid) => Err(invalid),
        };
        match validated {
            // The write may be valid: the stream ends, and the client sends it again.
            Err(error) if error.kind.is_temporary() => self.end = Some(error),
            // The client may have newer credentials, with which it opens the next stream.
            Err(_) if !self.router.caller.is_valid() => {
                let message = "the credentials of this stream have expired or were revoked: open a new one";
                self.end = Some(Error::new(ErrorKind::Unavailable, message));
            }
            Ok((uses_group_ttl, write)) => self.open(SequencedWrite { number, write, uses_group_ttl }),
            Err(error) => {
                let refused = CompletedItem { number, write: None, result: Err(error), trace: Trace::default() };
                self.in_flight.push(std::future::ready(refused).boxed());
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
        if let Some(write) = self.order.add(next) {
            self.send(write);
        }
    }

    fn send(&mut self, write: SequencedWrite) {
        let runtime = &self.router.context.runtime;
        let (now, mut trace) = (runtime.instant(), Trace::default());
        if now >= self.next_trace_at {
            self.next_trace_at = now + TRACE_INTERVAL;
            trace = runtime.trace(self.origin.clone()).named("ingest", "write");
        }
        self.in_flight.push(self.attempt(write.number, write.write, trace));
    }

    fn attempt(&self, number: u64, write: Write, trace: Trace) -> BoxFuture<'static, CompletedItem> {
        trace.context().scope(self.router.clone().write_from_stream(number, write, trace)).boxed()
    }

    /// The event time that prevented a write from becoming the online value, unless it belongs to a later write of the
    /// stream: writes of one record may overtake each other.
    fn newer_event_time(&self, write: &Write, written: &WriteAck) -> Option<String> {
        let newer = written.newer_event_time.filter(|newer| self.order.newest(write) < Some(*newer))?;
        Some(event_time_text(self.router.catalog().group_by_id(write.group), newer))
    }

    /// Returns the outcome of `first` with all others that are available now.
    fn complete(&mut self, first: CompletedItem) -> Vec<IngestOutcome> {
        let (mut outcomes, mut held_back) = (Vec::new(), Vec::new());
        let mut first = Some(first);
        while let Some(completed) = first.take().or_else(|| self.in_flight.next().now_or_never().flatten()) {
            let CompletedItem { number, mut write, result, trace } = completed;
            if is_overloaded(&result)
                && !self.router.context.runtime.is_shutting_down()
                && let Some(write) = write.take()
            {
                held_back.push(self.attempt(number, write, trace));
                continue;
            }
            trace.end(result.as_ref().map_or_else(outcome_code, |_| "ok"));
            if let Err(error) = &result
                && error.kind.is_temporary()
            {
                // The writes that wait for this one must not be sent before it.
                self.end = Some(error.clone());
                break;
            }
            let newer_event_time = write.as_ref().and_then(|write| self.newer_event_time(write, result.as_ref().ok()?));
            outcomes.push(IngestOutcome { number, result, newer_event_time });
            if let Some(write) = write {
                self.open_writes -= 1;
                self.open_bytes -= write.row.len();
                for write in self.order.done(write.group, write.record) {
                    self.send(write);
                }
            }
        }
        self.in_flight.extend(held_back);
        outcomes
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
    /// Converts an item into a write, and returns whether that uses the group's time to live.
    async fn validate_item(&self, write: IngestWrite) -> Result<(bool, Write), Error> {
        match write {
            IngestWrite::Put(command) => {
                self.learn_names(std::slice::from_ref(&command)).await?;
                Ok((command.ttl.is_none(), self.validate_put(Action::PutRecord, command)?))
            }
            IngestWrite::Delete(command) => {
                let group = self.authorized_group(Action::DeleteRecord, &command.group).await?;
                Ok((true, self.validate_delete(&group, command)?))
            }
        }
    }

    /// Executes a write of a stream until it has its outcome or its deadline passes. If the write finds no room, returns
    /// after a pause.
    async fn write_from_stream(self, number: u64, write: Write, trace: Trace) -> CompletedItem {
        let context = &self.context;
        let began = context.runtime.instant();
        let result = match context.admit_stream_write(write.slot, context.deadline(None)).await {
            Ok(_permit) => {
                self.write(WriteClass::Bulk, write.slot, write_to_wire(&write), context.deadline(None)).await
            }
            Err(full) => Err(full),
        };
        if is_overloaded(&result) {
            let _span = trace::span("router.backoff");
            context.runtime.sleep(BULK_RETRY_PAUSE).await;
        } else {
            context.metrics.observe_request("ingest", began.elapsed().as_secs_f64(), &result);
        }
        CompletedItem { number, write: Some(write), result, trace }
    }
}
