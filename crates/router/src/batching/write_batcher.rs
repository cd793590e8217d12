//! Batches writes to one shard.

use std::collections::HashMap;
use std::sync::Arc;

use granary_proto::internal::shard_write_response::Result as Response;
use granary_proto::internal::{ShardWriteRequest, ShardWritten, Write, WriteOutcome, WriteTimes};
use granary_runtime::{BatchItem, BatchLimits, Batcher, QueueFull, Rounds, trace};
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaPolicy, ShardCallError, ShardResponse, not_leader};
use granary_transport::methods;
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use parking_lot::Mutex;
use prometheus::IntGauge;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::{Context, WriteClass};

/// The outcomes of writes that the shard has applied, or refused when it applied their log entry.
#[derive(Debug, Clone)]
pub(crate) struct AppliedWrites {
    /// The index of their Raft entry.
    pub(crate) index: u64,
    /// The outcome of each write, in order.
    pub(crate) outcomes: Vec<WriteOutcome>,
    /// Whether the response to an earlier attempt was lost, so that it may be applied too, or later.
    pub(crate) may_have_run_before: bool,
}

/// With this many shards, the nodes have enough to do while one request is in flight. A second one to the same shard
/// would only halve the size of its Raft entries.
const MANY_SHARDS: usize = 6;
/// More shards than this share the bytes of as many queues, but each keeps a part that the second number gives.
const FULL_QUEUES: usize = 4;
const QUEUE_DIVISOR_MAX: usize = 32;
/// The most write requests of one class in flight to one node. Hundreds would wait there until they time out, and their
/// retries would keep the node overloaded. Here they wait without a timeout of their own, and their batches grow.
const REQUESTS_PER_NODE_MAX: usize = 32;

type BatchResult = Result<AppliedWrites, ShardCallError>;

/// Writes that were submitted together and are sent in one request.
struct PendingWrites {
    writes: Vec<Write>,
    deadline: Deadline,
    responder: Responder,
    queued: trace::Span,
    _counted: CountedAsQueued,
}

impl BatchItem for PendingWrites {
    fn is_abandoned(&self) -> bool {
        self.responder.result.is_closed()
    }
}

/// Keeps writes in the metric of queued writes until it is dropped.
struct CountedAsQueued(IntGauge, i64);

impl CountedAsQueued {
    fn new(gauge: &IntGauge, writes: usize) -> Self {
        let writes = i64::try_from(writes).unwrap_or(i64::MAX);
        gauge.add(writes);
        Self(gauge.clone(), writes)
    }
}

impl Drop for CountedAsQueued {
    fn drop(&mut self) {
        self.0.sub(self.1);
    }
}

/// The caller that waits for the outcomes of its writes.
struct Responder {
    /// How many writes it has submitted.
    count: usize,
    result: oneshot::Sender<BatchResult>,
    _permit: QueuePermit,
}

impl Responder {
    /// Sends the result. The caller may have stopped waiting; its writes remain valid.
    fn respond(self, result: BatchResult) {
        drop(self.result.send(result));
    }
}

/// The share of the queue's bytes that some writes take, until they have their outcomes.
struct QueuePermit {
    context: Arc<Context>,
    bytes: u32,
    _permit: OwnedSemaphorePermit,
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        self.context.metrics.queued_bytes.sub(i64::from(self.bytes));
    }
}

/// A [`Batcher`] for the writes to one shard, whose queue is bounded in bytes too. Cheap to clone.
#[derive(Clone)]
pub(crate) struct WriteBatcher {
    context: Arc<Context>,
    batcher: Batcher<PendingWrites>,
    bytes: Arc<Semaphore>,
    bytes_max: usize,
}

impl WriteBatcher {
    pub(crate) fn new(context: &Arc<Context>, shard: ShardId, class: WriteClass) -> Self {
        let (settings, shards) = (&context.settings, context.view().shards().len().max(1));
        let limits = BatchLimits {
            max_queued: settings.queued_writes_max,
            max_in_flight: if shards < MANY_SHARDS { settings.batches_in_flight_max } else { 1 },
            max_items: settings.batch_writes_max,
            max_weight: settings.batch_bytes_max,
            yields_before_send: 0,
        };
        let bytes_max = settings.queued_bytes_max / shards.div_ceil(FULL_QUEUES).min(QUEUE_DIVISOR_MAX);
        let bytes = Arc::new(Semaphore::new(bytes_max));
        let (sender, finder) = (Arc::clone(context), Arc::clone(context));
        let rounds = move || rounds_of_leader(&finder, shard, class);
        // Small writes stay on the threads that have received them, and that have the connections to the nodes.
        let runtime = if class.is_bulk() { context.runtime.background() } else { context.runtime.clone() };
        let batcher =
            Batcher::in_rounds(runtime, "router-write", limits, rounds, move |mut batch: Vec<PendingWrites>| {
                let traces = trace::batch(batch.iter_mut().map(|pending| &mut pending.queued));
                Box::pin(traces.scope(send_writes(Arc::clone(&sender), shard, class, batch)))
            });
        Self { context: Arc::clone(context), batcher, bytes, bytes_max }
    }

    /// Sends writes in one request, and returns their outcomes.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full; otherwise why the shard did not respond.
    pub(crate) async fn write(&self, writes: Vec<Write>, deadline: Deadline) -> BatchResult {
        let full = |what| {
            let message = format!("too many {what} are queued for the shard");
            ShardCallError::nothing_sent(ReplicaCallError::Refused(Error::new(ErrorKind::Overloaded, message)))
        };
        let (count, longest) = (writes.len(), self.bytes_max);
        let weight = writes.iter().map(Message::encoded_len).sum::<usize>().min(longest);
        let bytes = u32::try_from(weight).map_err(|_| full("bytes of writes"))?;
        let permit = Arc::clone(&self.bytes).try_acquire_many_owned(bytes).map_err(|_| full("bytes of writes"))?;
        self.context.metrics.queued_bytes.add(i64::from(bytes));
        let permit = QueuePermit { context: Arc::clone(&self.context), bytes, _permit: permit };
        let (sender, result) = oneshot::channel();
        let responder = Responder { count, result: sender, _permit: permit };
        let _counted = CountedAsQueued::new(&self.context.metrics.queued_writes, count);
        let pending = PendingWrites { writes, deadline, responder, queued: trace::span("router.queue"), _counted };
        self.batcher.submit(pending, count, weight).map_err(|QueueFull| full("writes"))?;
        let timed_out = || ShardCallError { error: ReplicaCallError::TimedOut, may_have_run: true };
        tokio::time::timeout_at(deadline.0, result).await.map_err(|_| timed_out())?.map_err(|_| timed_out())?
    }
}

/// The rounds of write requests to each node. Each class has its own, so that a single put does not wait for a stream.
#[derive(Default)]
pub(crate) struct WriteRounds(Mutex<HashMap<(NodeId, WriteClass), Arc<Rounds>>>);

/// The rounds of the node that probably leads the shard.
fn rounds_of_leader(context: &Context, shard: ShardId, class: WriteClass) -> Option<Arc<Rounds>> {
    let preferred = || Some(context.view().shard(shard)?.replicas.first()?.node);
    let node = context.replicas.leaders().get(shard).or_else(preferred)?;
    let new = || Arc::new(Rounds::new(REQUESTS_PER_NODE_MAX));
    Some(Arc::clone(context.write_rounds.0.lock().entry((node, class)).or_insert_with(new)))
}

/// Sends a batch to the shard in one request, and gives each caller the outcomes of its writes.
async fn send_writes(context: Arc<Context>, shard: ShardId, class: WriteClass, batch: Vec<PendingWrites>) {
    let dequeued = batch.iter().map(|pending| pending.responder.count).sum();
    let Some(deadline) = batch.iter().map(|pending| pending.deadline).max() else { return };
    let (mut writes, mut responders) = (Vec::with_capacity(dequeued), Vec::with_capacity(batch.len()));
    for pending in batch {
        writes.extend(pending.writes);
        responders.push(pending.responder);
    }
    context.metrics.batch_writes.observe(writes.len() as f64);
    let (is_bulk, is_best_effort) = (class.is_bulk(), class == WriteClass::ServingLog);
    let mut request = ShardWriteRequest { shard: shard.0, writes, writes_v12: Vec::new(), is_bulk, is_best_effort };
    granary_proto::v12::unwrap_request(&mut request);
    match write_to_shard(&context, request, deadline).await {
        Ok(ShardResponse { response: written, may_have_run_before }) => {
            let (index, mut outcomes) = (written.raft_index, written.outcomes.into_iter());
            for responder in responders {
                let outcomes = outcomes.by_ref().take(responder.count).collect();
                responder.respond(Ok(AppliedWrites { index, outcomes, may_have_run_before }));
            }
        }
        Err(error) => responders.into_iter().for_each(|responder| responder.respond(Err(error.clone()))),
    }
}

/// Calls the leader of the shard. The response has an outcome for each write.
async fn write_to_shard(
    context: &Context,
    request: ShardWriteRequest,
    deadline: Deadline,
) -> Result<ShardResponse<ShardWritten>, ShardCallError> {
    let response = context.replicas.call(ShardId(request.shard), ReplicaPolicy::Leader, deadline, |channel| {
        let (request, sent) = (&request, request.writes.len() + request.writes_v12.len());
        let invalid = |message| Err(ReplicaCallError::Lost(Error::new(ErrorKind::Internal, message)));
        async move {
            match channel.call_method(&methods::WRITE, request).await?.result {
                Some(Response::Written(written)) if written.outcomes.len() == sent => {
                    record_times(written.times);
                    Ok(written)
                }
                Some(Response::Written(_)) => invalid("the node's response does not match the writes"),
                Some(Response::NotLeader(response)) => Err(not_leader(response.leader_node)),
                None => invalid("the node's response is empty"),
            }
        }
    });
    response.await
}

fn record_times(times: Option<WriteTimes>) {
    if let Some(WriteTimes { queue_us, commit_us, apply_us }) = times {
        trace::remote_spans(&[("shard.queue", queue_us), ("shard.commit", commit_us), ("shard.apply", apply_us)]);
    }
}
