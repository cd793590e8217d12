//! The write queue of a replica (group commit): many client writes go into one Raft entry.
//!
//! A [`Batcher`] takes the queued writes, which are stamped with the leader's clock and proposed as one entry. An entry
//! costs every replica much the same, however many writes it has, so the batcher waits for more writes while entries
//! are in flight, but never for time to pass. The queue is bounded in items and bytes. A write beyond the bound is
//! refused as overloaded, without any effect.
//!
//! Updates that lost a race (`retry_updates.rs`) are merged here once more, while no entry of this queue is in flight:
//! nothing can be written to their records in between.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use granary_consensus::Group;
use granary_online_store::{Pressure, ShardStore};
use granary_proto::internal::{self, shard_command::Command, write_outcome::Status};
use granary_runtime::{BatchLimits, Batcher, MemoryPressure, MemoryUse, QueueFull, Runtime};
use granary_types::{Error, ErrorKind, ShardId};
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, RwLock, Semaphore, oneshot};

use crate::replica::error::{ReplicaError, propose_error};
use crate::replica::merge_updates::MergedBatch;
use crate::{Metrics, Settings};

/// How long an entry waits while memory is short.
const THROTTLE_DELAY: Duration = Duration::from_millis(20);

/// The result of writes whose entry was applied.
#[derive(Debug)]
pub struct AppliedWrites {
    /// The index of the Raft entry.
    pub index: u64,
    /// One outcome for each write, in order.
    pub outcomes: Vec<internal::WriteOutcome>,
}

struct WriteRequest {
    writes: Vec<internal::Write>,
    /// The writes are updates, to be merged while no entry is in flight.
    unmerged: bool,
    responder: oneshot::Sender<Result<AppliedWrites, ReplicaError>>,
    /// The share of the queue's bytes that the writes take until they have their outcomes.
    _permit: OwnedSemaphorePermit,
}

/// The queue in front of a replica's Raft group. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WriteQueue {
    batcher: Batcher<WriteRequest>,
    /// The bytes that the queues of all replicas of the node share.
    bytes: Arc<Semaphore>,
    bytes_max: usize,
    memory: MemoryUse,
    metrics: Arc<Metrics>,
    shard: ShardId,
}

impl WriteQueue {
    /// Creates an empty queue. `bytes` is the budget that the queues of all replicas of the node share.
    pub(crate) fn new(
        runtime: &Runtime,
        group: Group,
        store: Arc<ShardStore>,
        settings: &Settings,
        bytes: Arc<Semaphore>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let shard = group.spec().group;
        let limits = BatchLimits {
            max_queued: settings.queued_writes_max,
            max_in_flight: settings.entries_in_flight_max,
            max_items: usize::MAX,
            max_weight: settings.entry_bytes_max,
            stall_timeout: None,
            yields_before_send: 0,
        };
        let entry_bytes_max = settings.entry_bytes_max;
        let committer = Committer {
            runtime: runtime.clone(),
            group,
            store,
            memory: settings.memory.clone(),
            metrics: Arc::clone(&metrics),
            entry_bytes_max,
            in_flight: RwLock::default(),
        };
        let committer = Arc::new(committer);
        let batcher = Batcher::new(runtime.clone(), "group-commit", limits, move |batch| {
            Box::pin(Arc::clone(&committer).commit(batch))
        });
        Self { batcher, bytes, bytes_max: settings.queued_bytes_max, memory: settings.memory.clone(), metrics, shard }
    }

    /// Proposes the writes in one entry, and returns after they were applied.
    ///
    /// # Errors
    /// `NotLeader`; `Overloaded` when the queue is full or the process is short of memory; `Unknown` when the entry may or may not be committed.
    pub async fn submit(&self, writes: Vec<internal::Write>) -> Result<AppliedWrites, ReplicaError> {
        self.enqueue(writes, false).await
    }

    /// Merges updates into their records while no entry of this queue is in flight, proposes them, and returns after
    /// they were applied. Of several updates of one record the first is applied and the others are `RACED`; so are
    /// updates that do not fit into the entry.
    ///
    /// # Errors
    /// As [`Self::submit`].
    pub async fn submit_unmerged(&self, updates: Vec<internal::Write>) -> Result<AppliedWrites, ReplicaError> {
        self.enqueue(updates, true).await
    }

    async fn enqueue(&self, writes: Vec<internal::Write>, unmerged: bool) -> Result<AppliedWrites, ReplicaError> {
        if self.memory.pressure() == MemoryPressure::Critical {
            let refused = self.metrics.writes_refused.with_label_values(&[&self.shard.to_string(), "memory"]);
            refused.inc_by(writes.len() as u64);
            return Err(overloaded("the shard's leader is short of memory"));
        }
        let full = || overloaded("the shard's write queue is full");
        let (count, bytes) = (writes.len(), writes.iter().map(Message::encoded_len).sum::<usize>());
        let permits = u32::try_from(bytes.min(self.bytes_max)).map_err(|_| full())?;
        let permit = Arc::clone(&self.bytes).try_acquire_many_owned(permits).map_err(|_| full())?;
        let (responder, response) = oneshot::channel();
        let request = WriteRequest { writes, unmerged, responder, _permit: permit };
        self.batcher.submit(request, count, bytes).map_err(|QueueFull| full())?;
        let lost =
            || ReplicaError::Failed(Error::new(ErrorKind::Unknown, "the replica stopped with the write in flight"));
        response.await.map_err(|_| lost())?
    }
}

fn overloaded(reason: &'static str) -> ReplicaError {
    ReplicaError::Failed(Error::new(ErrorKind::Overloaded, reason))
}

/// Proposes batches of writes as Raft entries.
struct Committer {
    runtime: Runtime,
    group: Group,
    store: Arc<ShardStore>,
    memory: MemoryUse,
    metrics: Arc<Metrics>,
    entry_bytes_max: usize,
    /// Read-locked by each entry in flight, write-locked by one that merges updates.
    in_flight: RwLock<()>,
}

impl Committer {
    async fn commit(self: Arc<Self>, mut batch: Vec<WriteRequest>) {
        self.throttle().await;
        // A caller that has given up by now will retry, and its first attempt need not go through the Raft log too.
        batch.retain(|request| !request.responder.is_closed());
        if batch.iter().any(|request| request.unmerged) {
            let _alone = self.in_flight.write().await;
            // First in the entry, so that no other write of the entry precedes them.
            batch.sort_by_key(|request| !request.unmerged);
            self.propose(batch).await;
        } else if !batch.is_empty() {
            let _shared = self.in_flight.read().await;
            self.propose(batch).await;
        }
    }

    /// Backpressure: delays the entry when the change log is three quarters full, so that writes arrive no faster than
    /// it can be drained, or when the process uses most of its memory.
    async fn throttle(&self) {
        let reason = match () {
            () if self.store.pressure() >= Pressure::Slow => "change_log_pressure",
            () if self.memory.pressure() >= MemoryPressure::High => "memory",
            () => return,
        };
        self.metrics.throttled_entries.with_label_values(&[&self.shard(), reason]).inc();
        self.runtime.sleep(THROTTLE_DELAY).await;
    }

    fn shard(&self) -> String {
        self.group.spec().group.to_string()
    }

    /// Combines the requests into one entry, with their updates merged, and returns it with a pending response for each
    /// request. Returns `None` when the store has failed; then every request was answered with the error.
    async fn merge(&self, batch: Vec<WriteRequest>) -> Option<(Vec<internal::Write>, Vec<PendingResponse>)> {
        let (mut writes, mut counts, mut responses) = (Vec::new(), Vec::new(), Vec::with_capacity(batch.len()));
        for WriteRequest { writes: mut requested, responder, _permit, .. } in batch {
            counts.push(requested.len());
            writes.append(&mut requested);
            responses.push(PendingResponse { settled: Vec::new(), responder, _permit });
        }
        match MergedBatch::merge(&self.runtime, &self.store, self.entry_bytes_max, writes).await {
            Ok(MergedBatch { entry, outcomes }) => {
                let mut outcomes = outcomes.into_iter();
                for (response, count) in responses.iter_mut().zip(counts) {
                    response.settled = outcomes.by_ref().take(count).collect();
                }
                Some((entry, responses))
            }
            Err(error) => {
                responses.into_iter().for_each(|response| response.fail(error.clone()));
                None
            }
        }
    }

    /// Proposes the writes in one entry, and gives each request its outcomes after the entry was applied.
    async fn propose(&self, batch: Vec<WriteRequest>) {
        let Some((writes, responses)) = self.merge(batch).await else { return };
        if writes.is_empty() {
            let index = self.group.applied_index();
            responses.into_iter().for_each(|response| response.send(index, &mut std::iter::empty()));
            return;
        }
        self.metrics.writes_per_entry.observe(writes.len() as f64);
        let change_log_budget = self.store.change_log_budget();
        let command =
            Command::Write(internal::WriteBatch { stamp: self.runtime.now_nanos(), writes, change_log_budget });
        let command = Bytes::from(internal::ShardCommand { command: Some(command) }.encode_to_vec());
        let result = self.group.propose(command).await.map_err(propose_error);
        match result.and_then(|proposed| Ok((proposed.index, outcomes(&proposed.reply)?))) {
            Ok((index, outcomes)) => {
                let full = outcomes.iter().filter(|outcome| outcome.status() == Status::ChangeLogFull).count();
                let refused = self.metrics.writes_refused.with_label_values(&[&self.shard(), "change_log_full"]);
                refused.inc_by(full as u64);
                let mut outcomes = outcomes.into_iter();
                responses.into_iter().for_each(|response| response.send(index, &mut outcomes));
            }
            Err(error) => responses.into_iter().for_each(|response| response.fail(error.clone())),
        }
    }
}

/// The response to a [`WriteRequest`] whose writes are being proposed.
struct PendingResponse {
    /// For each write of the request: its outcome if it is not part of the entry, else `None`.
    settled: Vec<Option<internal::WriteOutcome>>,
    responder: oneshot::Sender<Result<AppliedWrites, ReplicaError>>,
    _permit: OwnedSemaphorePermit,
}

impl PendingResponse {
    /// Sends the response. Takes the outcomes of this request's writes from those of the entry.
    fn send(self, index: u64, outcomes: &mut impl Iterator<Item = internal::WriteOutcome>) {
        let mine = self.settled.into_iter().map_while(|settled| settled.or_else(|| outcomes.next())).collect();
        // The caller may no longer be waiting; the write stands.
        drop(self.responder.send(Ok(AppliedWrites { index, outcomes: mine })));
    }

    fn fail(self, error: ReplicaError) {
        drop(self.responder.send(Err(error)));
    }
}

fn outcomes(reply: &Bytes) -> Result<Vec<internal::WriteOutcome>, ReplicaError> {
    internal::ShardReply::decode(reply.clone()).map(|reply| reply.outcomes).map_err(|error| {
        ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("decode apply's reply: {error}")))
    })
}
