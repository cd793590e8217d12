//! Sends reads to nodes, with one request for all shards of a node. Small reads with the same consistency level share a request,
//! because a request costs a node many times as much as a record.
//!
//! A linearizable read joins only a request that is sent after the read arrived, so that what a shard's leader
//! returns dates from after the read began (LIN-1). Whether that replica still leads is known from the [votes of other
//! replicas](crate::leader_check), or else the leader asks a majority.
//!
//! A shard that its node has not answered for, or whose leader is unknown, gets requests of its own, which go from replica to replica.

use std::mem::take;
use std::sync::Arc;

use granary_proto::internal::shard_read_response::Result as Response;
use granary_proto::internal::{
    LeaderVote, ReadLevel, ReadShardsRequest, ReadShardsResponse, ReadTimes, ShardReadRequest, ShardRows,
};
use granary_runtime::{BatchItem, BatchLimits, Batcher, QueueFull, TaskKind, trace};
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaPolicy, ShardCallError, not_leader};
use granary_transport::{Channel, methods};
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use tokio::sync::oneshot;

use crate::batching::merged_reads::{AppliedRow, KeysToRead, MergedReads};
use crate::destination::Destination;
use crate::leader_check::{LeaderStatus, LogicalTime};
use crate::{Consistency, Context, Router};

/// Enough for the reads that are ready on the same thread to join a batch.
const YIELDS_BEFORE_SEND: u32 = 3;

/// A row for each key. `None` for the keys of a shard that must be read from [`Destination::Shard`].
pub(crate) type ReadResult = Result<Vec<Option<AppliedRow>>, ShardCallError>;

/// Dropped when a request of a batcher has its response.
type InFlight = Option<oneshot::Sender<()>>;

/// A read that is sent in a batch.
pub(crate) struct PendingRead {
    read: KeysToRead,
    deadline: Deadline,
    result: oneshot::Sender<ReadResult>,
    queued: trace::Span,
}

impl BatchItem for PendingRead {
    fn is_abandoned(&self) -> bool {
        self.result.is_closed()
    }
}

/// A [`Batcher`] for the reads with the same destination and consistency level. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadBatcher(Batcher<PendingRead>);

impl ReadBatcher {
    pub(crate) fn new(context: &Arc<Context>, destination: Destination, consistency: Consistency) -> Self {
        let settings = &context.settings;
        let limits = BatchLimits {
            max_queued: settings.requests_in_flight_max,
            max_in_flight: settings.shared_reads_in_flight_max,
            max_items: settings.shared_read_keys_max,
            max_weight: settings.shared_read_keys_max,
            yields_before_send: YIELDS_BEFORE_SEND,
        };
        let sender = Arc::new(Sender { context: Arc::clone(context), destination, consistency });
        Self(Batcher::new(context.runtime.clone(), "router-read", limits, move |batch| {
            Box::pin(Arc::clone(&sender).send_until_response(batch))
        }))
    }
}

impl Router {
    /// Reads the rows of some keys. Calls a node once, or each replica of a shard at most once.
    pub(crate) async fn read_batched(
        &self,
        destination: Destination,
        consistency: &Consistency,
        read: KeysToRead,
        deadline: Deadline,
    ) -> ReadResult {
        // Reads that wait for an index or an age of their own would delay the others in a batch.
        let can_be_batched = matches!(consistency, Consistency::Linearizable | Consistency::Eventual);
        let keys = read.keys.len();
        if !can_be_batched || keys > self.context.settings.shared_read_keys_max / 2 {
            let sender = Sender { context: Arc::clone(&self.context), destination, consistency: consistency.clone() };
            // Boxed: the future of a call is large, and most reads do not need one.
            return Box::pin(sender.send(&[read], deadline, None)).await;
        }
        let (sender, result) = oneshot::channel();
        let pending = PendingRead { read, deadline, result: sender, queued: trace::span("router.queue") };
        self.read_batcher(destination, consistency).0.submit(pending, 1, keys).map_err(|QueueFull| {
            self.context.leader_check.cancel_reads(destination);
            let full = Error::new(ErrorKind::Overloaded, "too many reads are queued for the shard");
            ShardCallError::nothing_sent(ReplicaCallError::Refused(full))
        })?;
        let timed_out = || ShardCallError::nothing_sent(ReplicaCallError::TimedOut);
        tokio::time::timeout_at(deadline.0, result).await.map_err(|_| timed_out())?.map_err(|_| timed_out())?
    }
}

/// Sends reads with the same destination and consistency level.
struct Sender {
    context: Arc<Context>,
    destination: Destination,
    consistency: Consistency,
}

impl Sender {
    /// Returns when the next request may be sent: the node has responded, or is late and may never respond. The reads then go on
    /// in a task of their own. They may wait for votes, which in turn may wait for that next request.
    async fn send_until_response(self: Arc<Self>, mut batch: Vec<PendingRead>) {
        let (context, (in_flight, responded)) = (Arc::clone(&self.context), oneshot::channel());
        let traces = trace::batch(batch.iter_mut().map(|read| &mut read.queued));
        let mut reads = Box::pin(traces.scope(self.send_batch(batch, Some(in_flight))));
        tokio::select! {
            biased;
            () = &mut reads => {}
            _ = tokio::time::timeout(context.response_times.late_after(), responded) => {
                context.runtime.spawn(TaskKind::Request, "router-read", reads);
            }
        }
    }

    /// Sends a batch in one request, and gives each read its rows. Its caller may have stopped waiting by then.
    async fn send_batch(self: Arc<Self>, batch: Vec<PendingRead>, in_flight: InFlight) {
        let Some(deadline) = batch.iter().map(|read| read.deadline).max() else {
            return self.context.leader_check.cancel_reads(self.destination);
        };
        let (reads, callers): (Vec<_>, Vec<_>) = batch.into_iter().map(|it| (it.read, it.result)).unzip();
        match self.send(&reads, deadline, in_flight).await {
            Ok(rows) => {
                let mut rows = rows.into_iter();
                for (read, caller) in reads.iter().zip(callers) {
                    drop(caller.send(Ok(rows.by_ref().take(read.keys.len()).collect())));
                }
            }
            // A single one of the reads may be too large, and the others must not fail because of it.
            Err(failed) if failed.error == ReplicaCallError::TooLarge && reads.len() > 1 => {
                for (read, caller) in reads.into_iter().zip(callers) {
                    drop(caller.send(Box::pin(self.send(&[read], deadline, None)).await));
                }
            }
            Err(failed) => callers.into_iter().for_each(|caller| drop(caller.send(Err(failed.clone())))),
        }
    }

    async fn send(&self, reads: &[KeysToRead], deadline: Deadline, in_flight: InFlight) -> ReadResult {
        let MergedReads { parts, began, places } = MergedReads::of(&self.consistency, reads);
        self.context.metrics.read_keys.observe(parts.iter().map(|part| part.keys.len()).sum::<usize>() as f64);
        let responses = match self.destination {
            Destination::Node(node) => self.read_node(node, parts, &began, deadline, in_flight).await?,
            Destination::Shard(_) => vec![Some(Box::pin(read_shard(&self.context, &parts[0], deadline)).await?)],
        };
        Ok(places.rows(responses))
    }

    /// Returns the response to each part, if there is one that may be used.
    async fn read_node(
        &self,
        node: NodeId,
        parts: Vec<ShardReadRequest>,
        began: &[Option<LogicalTime>],
        deadline: Deadline,
        in_flight: InFlight,
    ) -> Result<Vec<Option<ShardRows>>, ShardCallError> {
        let (leader_check, mut request) =
            (&self.context.leader_check, ReadShardsRequest { parts, ..Default::default() });
        if self.consistency != Consistency::Linearizable {
            return Ok(self.call_node(node, &request, deadline).await?.0);
        }
        let sent = leader_check.prepare_request(&self.context.view(), node, &mut request, began);
        let (mut responses, votes) = self.call_node(node, &request, deadline).await?;
        drop(in_flight);
        leader_check.record_votes(sent, &votes);
        let unconfirmed = self.discard_unconfirmed(&mut responses, began).await;
        if !unconfirmed.is_empty() {
            // Their leaders ask the majority themselves now.
            let part =
                |index: &usize| ShardReadRequest { wants_leader_check: false, ..take(&mut request.parts[*index]) };
            let again = ReadShardsRequest { parts: unconfirmed.iter().map(part).collect(), ..Default::default() };
            let repeated = Box::pin(self.call_node(node, &again, deadline)).await.unwrap_or_default().0;
            unconfirmed.into_iter().zip(repeated).for_each(|(index, response)| responses[index] = response);
        }
        Ok(responses)
    }

    /// Removes the responses whose leaders the votes of other replicas do not confirm in time, and returns their indexes.
    async fn discard_unconfirmed(
        &self,
        responses: &mut [Option<ShardRows>],
        began: &[Option<LogicalTime>],
    ) -> Vec<usize> {
        // The request that asks for the votes may itself wait for a response.
        let deadline = self.context.runtime.instant() + 2 * self.context.response_times.late_after();
        let (mut unconfirmed, mut span) = (Vec::new(), None);
        for (index, (response, began)) in responses.iter_mut().zip(began).enumerate() {
            let Some((vote, began)) = response.as_ref().and_then(|rows| rows.read_under.as_ref()).zip(*began) else {
                continue;
            };
            _ = span.get_or_insert_with(|| trace::span("router.leader_check"));
            let status = self.context.leader_check.check(vote, began, deadline).await;
            self.context.metrics.leader_checks.with_label_values(&[status.label()]).inc();
            unconfirmed.extend(response.take_if(|_| status != LeaderStatus::Confirmed).map(|_| index));
        }
        unconfirmed
    }

    /// Returns the rows of each part that the node has answered, and its votes.
    async fn call_node(
        &self,
        node: NodeId,
        request: &ReadShardsRequest,
        deadline: Deadline,
    ) -> Result<(Vec<Option<ShardRows>>, Vec<LeaderVote>), ShardCallError> {
        let (replicas, policy) = (&self.context.replicas, self.consistency.policy());
        let shards = request.parts.iter().map(|part| ShardId(part.shard));
        let sent = self.context.runtime.instant();
        let response =
            replicas.call_node(node, shards, policy, deadline, |channel| read_parts(channel, request)).await?;
        let Some(ReadShardsResponse { parts, votes, .. }) = response else {
            return Ok((vec![None; request.parts.len()], Vec::new()));
        };
        self.context.response_times.observe(sent.elapsed());
        let rows = request.parts.iter().zip(parts).map(|(part, response)| {
            let rows = response.result.map(|result| rows_of(part, result)).transpose();
            if policy == ReplicaPolicy::Leader && !matches!(rows, Ok(Some(_))) {
                replicas.note_missing_shard(ShardId(part.shard), node, rows.as_ref().err());
            }
            rows.ok().flatten()
        });
        Ok((rows.collect(), votes))
    }
}

async fn read_parts(channel: Channel, request: &ReadShardsRequest) -> Result<ReadShardsResponse, ReplicaCallError> {
    let response = channel.call_method(&methods::READ_SHARDS, request).await?;
    record_times(response.times);
    if response.parts.len() == request.parts.len() { Ok(response) } else { Err(mismatch()) }
}

/// Calls the replicas that may answer a read. The response has a row for each key.
pub(crate) async fn read_shard(
    context: &Context,
    request: &ShardReadRequest,
    deadline: Deadline,
) -> Result<ShardRows, ShardCallError> {
    let policy = if request.level() == ReadLevel::Linearizable { ReplicaPolicy::Leader } else { ReplicaPolicy::Any };
    let response = context.replicas.call(ShardId(request.shard), policy, deadline, |channel| async move {
        rows_of(request, channel.call_method(&methods::READ, request).await?.result.ok_or_else(mismatch)?)
            .inspect(|rows| record_times(rows.times))
    });
    response.await.map(|response| response.response)
}

fn rows_of(request: &ShardReadRequest, response: Response) -> Result<ShardRows, ReplicaCallError> {
    match response {
        Response::Rows(rows) if rows.rows.len() == request.keys.len() => Ok(rows),
        Response::Rows(_) => Err(mismatch()),
        Response::NotLeader(response) => Err(not_leader(response.leader_node)),
    }
}

fn record_times(times: Option<ReadTimes>) {
    if let Some(ReadTimes { wait_us, read_us }) = times {
        trace::remote_spans(&[("shard.read_index", wait_us), ("shard.read", read_us)]);
    }
}

fn mismatch() -> ReplicaCallError {
    ReplicaCallError::Lost(Error::new(ErrorKind::Internal, "the node's response does not match the requested keys"))
}
