//! Batches small reads of one shard that have the same consistency level, because a request costs a node many times as
//! much as a record.
//!
//! A linearizable read joins only a request that is sent after the read arrived, so that what the shard's leader
//! returns dates from after the read began (LIN-1). Whether that replica still leads is known from the [votes of other
//! replicas](crate::leader_check), or else the leader asks a majority.
//!
//! A record that several reads of a batch ask for is requested once. However hot a record is, its shard reads it once
//! for each request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::internal::shard_read_response::Result as Response;
use granary_proto::internal::{Projection, ReadLevel, ShardReadRequest, ShardRows};
use granary_runtime::{BatchLimits, Batcher, QueueFull};
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaPolicy, ShardCallError, not_leader};
use granary_types::{Error, ErrorKind, ShardId};
use tokio::sync::oneshot;

use crate::batching::{YIELDS_BEFORE_SEND, shard_service};
use crate::leader_check::{LeaderStatus, LogicalTime};
use crate::{Context, Router};

/// Longer than nearly all reads take. The next request does not wait longer for one whose node does not respond.
const STALL_TIMEOUT: Duration = Duration::from_millis(5);

type ReadResult = Result<ShardRows, ShardCallError>;

/// A read that is sent in a batch.
pub(crate) struct PendingRead {
    request: ShardReadRequest,
    began: LogicalTime,
    deadline: Deadline,
    result: oneshot::Sender<ReadResult>,
}

/// A [`Batcher`] for the reads of one shard that have the same consistency level. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadBatcher(Batcher<PendingRead>);

impl ReadBatcher {
    pub(crate) fn new(context: &Arc<Context>, shard: ShardId) -> Self {
        let settings = &context.settings;
        let limits = BatchLimits {
            max_queued: settings.requests_in_flight_max,
            max_in_flight: settings.shared_reads_in_flight_max,
            max_items: settings.shared_read_keys_max,
            max_weight: settings.shared_read_keys_max,
            stall_timeout: Some(STALL_TIMEOUT),
            yields_before_send: YIELDS_BEFORE_SEND,
        };
        let sender = Arc::clone(context);
        Self(Batcher::new(context.runtime.clone(), "router-read", limits, move |batch| {
            Box::pin(send_reads(Arc::clone(&sender), shard, batch))
        }))
    }
}

impl Router {
    /// Reads the rows for the keys of a request. Calls each replica of the shard at most once, or twice if the votes
    /// did not confirm its leader.
    pub(crate) async fn read_batched(&self, request: ShardReadRequest, deadline: Deadline) -> ReadResult {
        let level = request.level();
        // Reads that wait for an index or an age of their own would delay the others in a batch.
        let can_be_batched = matches!(level, ReadLevel::Linearizable | ReadLevel::Eventual);
        if !can_be_batched || request.keys.len() > self.context.settings.shared_read_keys_max / 2 {
            // Boxed: the future of a call is large, and most reads do not need one.
            return Box::pin(read_shard(&self.context, &request, deadline)).await;
        }
        let (shard, leader_check) = (ShardId(request.shard), &self.context.leader_check);
        let began =
            if level == ReadLevel::Linearizable { leader_check.begin_read(shard) } else { LogicalTime::default() };
        let (sender, result) = oneshot::channel();
        let keys = request.keys.len();
        let pending = PendingRead { request, began, deadline, result: sender };
        self.read_batcher(shard, level).0.submit(pending, 1, keys).map_err(|QueueFull| {
            leader_check.cancel_reads(shard);
            let full = Error::new(ErrorKind::Overloaded, "too many reads are queued for the shard");
            ShardCallError::nothing_sent(ReplicaCallError::Refused(full))
        })?;
        let timed_out = || ShardCallError::nothing_sent(ReplicaCallError::TimedOut);
        tokio::time::timeout_at(deadline.0, result).await.map_err(|_| timed_out())?.map_err(|_| timed_out())?
    }
}

/// Sends a batch to the shard in one request, and gives each read its rows.
async fn send_reads(context: Arc<Context>, shard: ShardId, mut batch: Vec<PendingRead>) {
    batch.retain(|read| !read.result.is_closed());
    let Some(deadline) = batch.iter().map(|read| read.deadline).max() else {
        return context.leader_check.cancel_reads(shard);
    };
    let began = batch.iter().map(|read| read.began).max().unwrap_or_default();
    if batch.len() > 1 {
        let MergedRequest { request, key_indexes } = merge_requests(&batch);
        match read_with_leader_check(&context, request, began, deadline).await {
            Ok(rows) => return split_response(rows, &key_indexes, batch),
            // A single one of the reads may be too large, and the others must not fail because of it.
            Err(failed) if failed.error == ReplicaCallError::TooLarge => {}
            Err(failed) => {
                return batch.into_iter().for_each(|read| drop(read.result.send(Err(failed.clone()))));
            }
        }
    }
    for read in batch {
        let result = read_with_leader_check(&context, read.request, began, read.deadline).await;
        // The caller may have stopped waiting.
        drop(read.result.send(result));
    }
}

/// One request for the keys of several reads.
struct MergedRequest {
    request: ShardReadRequest,
    /// For each key of each read, in their order, the index of that key in the request.
    key_indexes: Vec<usize>,
}

/// Merges reads into one request, which has each record once for each projection of it.
fn merge_requests(batch: &[PendingRead]) -> MergedRequest {
    let first = &batch[0].request;
    let mut request = ShardReadRequest { shard: first.shard, level: first.level, ..ShardReadRequest::default() };
    let are_whole = batch.iter().all(|read| read.request.projections.is_empty());
    let count = batch.iter().map(|read| read.request.keys.len()).sum();
    let mut key_indexes = Vec::with_capacity(count);
    let mut index_by_key = HashMap::with_capacity_and_hasher(count, ahash::RandomState::default());
    for ShardReadRequest { keys, projections, key_projection, .. } in batch.iter().map(|read| &read.request) {
        for (index, key) in keys.iter().enumerate() {
            let projection = key_projection.get(index).map(|index| projections[*index as usize].ordinals.as_slice());
            let projection = projection.unwrap_or_default();
            let merged_key = (key.feature_group, &key.record, key.epoch, key.look_back_seconds, projection);
            let merged_index = *index_by_key.entry(merged_key).or_insert_with(|| {
                request.keys.push(key.clone());
                if !are_whole {
                    if request.projections.last().is_none_or(|last| last.ordinals != projection) {
                        request.projections.push(Projection { ordinals: projection.to_vec() });
                    }
                    let last = u32::try_from(request.projections.len() - 1).expect("at most one for each key");
                    request.key_projection.push(last);
                }
                request.keys.len() - 1
            });
            key_indexes.push(merged_index);
        }
    }
    MergedRequest { request, key_indexes }
}

/// Gives each read its rows.
fn split_response(response: ShardRows, key_indexes: &[usize], batch: Vec<PendingRead>) {
    let ShardRows { applied_index, mut rows, .. } = response;
    if rows.len() < key_indexes.len() {
        rows = key_indexes.iter().map(|index| rows[*index].clone()).collect();
    }
    let mut rows = rows.into_iter();
    for PendingRead { request, result, .. } in batch {
        let own = rows.by_ref().take(request.keys.len()).collect();
        drop(result.send(Ok(ShardRows { applied_index, rows: own, ..ShardRows::default() })));
    }
}

/// As [`read_shard`]. For linearizable reads, the newest of which `began` at that time, the votes of other replicas are
/// used to confirm the leader if they are requested anyway.
async fn read_with_leader_check(
    context: &Context,
    mut request: ShardReadRequest,
    began: LogicalTime,
    deadline: Deadline,
) -> ReadResult {
    if request.level() != ReadLevel::Linearizable {
        return read_shard(context, &request, deadline).await;
    }
    let sent = context.leader_check.prepare_request(context, &mut request, began);
    let rows = read_shard(context, &request, deadline).await?;
    context.leader_check.record_votes(sent, &rows.votes);
    let Some(vote) = &rows.read_under else { return Ok(rows) };
    let status = context.leader_check.check(vote, began).await;
    context.metrics.leader_checks.with_label_values(&[status.label()]).inc();
    if status == LeaderStatus::Confirmed {
        return Ok(rows);
    }
    (request.wants_leader_check, request.leader_check_shards) = (false, Vec::new());
    read_shard(context, &request, deadline).await
}

/// Calls the replicas that may answer a read. The response has a row for each key.
pub(crate) async fn read_shard(context: &Context, request: &ShardReadRequest, deadline: Deadline) -> ReadResult {
    let expected = request.keys.len();
    context.metrics.read_keys.observe(expected as f64);
    let policy = if request.level() == ReadLevel::Linearizable { ReplicaPolicy::Leader } else { ReplicaPolicy::Any };
    let response = context.replicas.call(ShardId(request.shard), policy, deadline, |channel| {
        let request = request.clone();
        async move {
            match shard_service(&channel).read(request).await?.into_inner().result {
                Some(Response::Rows(rows)) if rows.rows.len() == expected => Ok(rows),
                Some(Response::NotLeader(response)) => Err(not_leader(response.leader_node)),
                Some(Response::Rows(_)) | None => {
                    let message = "the node's response does not match the requested keys";
                    Err(ReplicaCallError::Lost(Error::new(ErrorKind::Internal, message)))
                }
            }
        }
    });
    response.await.map(|response| response.response)
}
