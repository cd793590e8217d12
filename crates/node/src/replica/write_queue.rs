//! The write queue of a replica (group commit): many client writes go into one Raft entry.
//!
//! A [`Batcher`] takes the queued writes, which are stamped with the leader's clock and proposed as one entry. An entry
//! costs every replica much the same, however many writes it has, so the batcher waits for more writes while entries
//! are in flight. The entries of a busy node's shards start together, in [`Rounds`]. The queue is bounded in items and bytes. A write beyond the bound is
//! refused as overloaded, without any effect.
//!
//! Bulk writes have a batcher of their own, so that a put does not queue behind them, and must pass `bulk_admission.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::Either;
use granary_consensus::{Group, ProposeError};
use granary_online_store::{Pressure, ShardStore, check_piece};
use granary_proto::internal::{self, refused_writes::Cause, shard_command::Command, write_outcome::Status};
use granary_proto::v12;
use granary_runtime::{BatchItem, BatchLimits, Batcher, MemoryPressure, MemoryUse, QueueFull, Rounds, Runtime};
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::replica::bulk_admission::{BulkAdmission, BulkPermit, BulkRequest};
use crate::replica::error::{ReplicaError, propose_error};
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
    /// How long the entry took.
    pub times: EntryTimes,
}

/// How long a Raft entry took.
#[derive(Debug, Clone, Copy, Default)]
pub struct EntryTimes {
    /// From the proposal to the start of apply.
    pub commit: Duration,
    /// In apply.
    pub apply: Duration,
}

/// A member's lack of memory, for which the change log may not grow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryShortage {
    pub(crate) node: NodeId,
    /// The budget that the change log would otherwise have on this node.
    pub(crate) usual_budget_bytes: u64,
}

type Permit = Either<OwnedSemaphorePermit, BulkPermit>;

struct WriteRequest {
    writes: Vec<internal::Write>,
    responder: oneshot::Sender<Result<AppliedWrites, ReplicaError>>,
    /// The share of the queue's bytes that the writes take until they have their outcomes.
    _permit: Permit,
}

/// A caller that has given up will retry, and its first attempt need not go through the Raft log too.
impl BatchItem for WriteRequest {
    fn is_abandoned(&self) -> bool {
        self.responder.is_closed()
    }
}

/// The queue in front of a replica's Raft group. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WriteQueue {
    batcher: Batcher<WriteRequest>,
    bulk_batcher: Batcher<WriteRequest>,
    pub(crate) bulk: Arc<BulkAdmission>,
    committer: Arc<Committer>,
    /// The bytes that the queues of all replicas of the node share.
    bytes: Arc<Semaphore>,
    bytes_max: usize,
    memory: MemoryUse,
    metrics: Arc<Metrics>,
    shard: ShardId,
}

impl WriteQueue {
    /// Creates an empty queue. The queues of all replicas of the node share the budget `bytes`, and the `rounds`.
    pub(crate) fn new(
        group: Group,
        store: Arc<ShardStore>,
        settings: &Settings,
        bytes: Arc<Semaphore>,
        rounds: Arc<Rounds>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let (shard, runtime) = (group.spec().group, group.background().clone());
        let limits = BatchLimits {
            max_queued: settings.queued_writes_max,
            max_in_flight: settings.entries_in_flight_max,
            max_items: usize::MAX,
            max_weight: settings.entry_bytes_max,
            yields_before_send: 0,
        };
        let memory = settings.memory.clone();
        let bulk =
            Arc::new(BulkAdmission::new(group.clone(), Arc::clone(&store), memory.clone(), Arc::clone(&metrics)));
        let committer = Committer {
            runtime: runtime.clone(),
            group,
            store,
            memory: settings.memory.clone(),
            metrics: Arc::clone(&metrics),
            shortage: Mutex::default(),
        };
        let committer = Arc::new(committer);
        let [batcher, bulk_batcher] = [Some(rounds), None].map(|rounds| {
            let committer = Arc::clone(&committer);
            Batcher::in_rounds(
                runtime.clone(),
                "group-commit",
                limits,
                move || rounds.clone(),
                move |batch| Box::pin(Arc::clone(&committer).commit(batch)),
            )
        });
        Self {
            batcher,
            bulk_batcher,
            bulk,
            committer,
            bytes,
            bytes_max: settings.queued_bytes_max,
            memory,
            metrics,
            shard,
        }
    }

    /// Sets why the budget of the change log is lower than usual, so that refusals name their cause.
    pub(crate) fn set_shortage(&self, shortage: Option<MemoryShortage>) {
        *self.committer.shortage.lock() = shortage;
    }

    /// How full the change log is, regardless of a lack of memory.
    pub(crate) fn change_log_pressure(&self) -> Pressure {
        let (store, shortage) = (&self.committer.store, *self.committer.shortage.lock());
        shortage.map_or_else(|| store.pressure(), |it| Pressure::of(store.change_log_bytes(), it.usual_budget_bytes))
    }

    /// Proposes the writes in one entry, and returns after they were applied.
    ///
    /// # Errors
    /// `NotLeader`; `Overloaded` when the queue is full or the process is short of memory; `Unknown` when the entry may or may not be committed.
    pub async fn submit(&self, writes: Vec<internal::Write>) -> Result<AppliedWrites, ReplicaError> {
        if self.memory.pressure() == MemoryPressure::Critical {
            let node = self.committer.group.node();
            self.committer.count_refused(Cause::Memory, node, writes.len());
            return Err(overloaded(&format!(
                "a node of the shard is short of memory: node={}",
                node.map_or(0, |it| it.0)
            )));
        }
        let bytes = encoded_len(&writes);
        let permit =
            self.reserve(bytes).inspect_err(|_| self.committer.count_refused(Cause::QueueFull, None, writes.len()))?;
        self.send(writes, bytes, Either::Left(permit)).await
    }

    /// Like [`Self::submit`], for writes that yield to other writes.
    pub(crate) async fn submit_bulk(&self, writes: Vec<internal::Write>) -> Result<AppliedWrites, ReplicaError> {
        let (bytes, has_events) = (encoded_len(&writes), writes.iter().any(|write| write.offline));
        let permit = self.admit(BulkRequest { bytes: bytes as u64, has_events, has_write_ids: true }).await?;
        self.send(writes, bytes, Either::Right(permit)).await
    }

    /// Proposes a piece of a bulk load as an entry of its own, and returns after it was applied.
    ///
    /// # Errors
    /// `Invalid` for a malformed piece, and those of [`Self::submit`].
    pub(crate) async fn load(&self, piece: internal::LoadPiece) -> Result<internal::LoadReply, ReplicaError> {
        let (Committer { runtime, group, .. }, rows) = (&*self.committer, piece.rows.len() as u64);
        let _permit = self.admit_bulk(piece.encoded_len()).await?;
        check_piece(&piece).map_err(ReplicaError::Failed)?;
        let command = Some(Command::Load(internal::LoadPiece { stamp: runtime.now_nanos(), ..piece }));
        let command = Bytes::from(internal::ShardCommand { command }.encode_to_vec());
        let reply = decode_reply(&group.propose(command).await.map_err(propose_error)?.reply)?.load;
        let reply =
            reply.ok_or_else(|| ReplicaError::Failed(Error::new(ErrorKind::Unknown, "the piece has no reply")))?;
        if reply.status() == Status::Applied {
            let stored = u64::from(reply.stored_rows);
            for (outcome, count) in [("stored", stored), ("superseded", rows - stored)] {
                self.metrics.loaded_records.with_label_values(&[&self.shard.to_string(), outcome]).inc_by(count);
            }
        }
        Ok(reply)
    }

    /// Waits until an entry of a load may be proposed. The permit must be kept until the entry is applied.
    ///
    /// # Errors
    /// `Overloaded` after half a second, or if half of the queue is used. The caller should try again.
    pub(crate) async fn admit_bulk(&self, bytes: usize) -> Result<BulkPermit, ReplicaError> {
        self.admit(BulkRequest { bytes: bytes as u64, has_events: false, has_write_ids: false }).await
    }

    async fn admit(&self, request: BulkRequest) -> Result<BulkPermit, ReplicaError> {
        let half = self.bytes_max / 2;
        let queued = self.reserve(usize::try_from(request.bytes).map_or(half, |bytes| bytes.min(half / 2)))?;
        if self.bytes.available_permits() < half {
            return Err(queue_full());
        }
        let admitted = self.bulk.admit(request, queued).await;
        admitted.map_err(|reason| overloaded(&format!("bulk writes must wait: shard={} reason={reason}", self.shard)))
    }

    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ReplicaError> {
        let permits = u32::try_from(bytes.min(self.bytes_max)).map_err(|_| queue_full())?;
        Arc::clone(&self.bytes).try_acquire_many_owned(permits).map_err(|_| queue_full())
    }

    async fn send(
        &self,
        writes: Vec<internal::Write>,
        bytes: usize,
        permit: Permit,
    ) -> Result<AppliedWrites, ReplicaError> {
        let batcher = if matches!(permit, Either::Left(_)) { &self.batcher } else { &self.bulk_batcher };
        let count = writes.len();
        let (responder, response) = oneshot::channel();
        let request = WriteRequest { writes, responder, _permit: permit };
        batcher.submit(request, count, bytes).map_err(|QueueFull| {
            self.committer.count_refused(Cause::QueueFull, None, count);
            queue_full()
        })?;
        let lost =
            || ReplicaError::Failed(Error::new(ErrorKind::Unknown, "the replica stopped with the write in flight"));
        response.await.map_err(|_| lost())?
    }
}

fn encoded_len(writes: &[internal::Write]) -> usize {
    writes.iter().map(Message::encoded_len).sum()
}

fn queue_full() -> ReplicaError {
    overloaded("the shard's write queue is full")
}

fn overloaded(reason: &str) -> ReplicaError {
    ReplicaError::Failed(Error::new(ErrorKind::Overloaded, reason))
}

/// Proposes batches of writes as Raft entries.
#[derive(Debug)]
struct Committer {
    runtime: Runtime,
    group: Group,
    store: Arc<ShardStore>,
    memory: MemoryUse,
    metrics: Arc<Metrics>,
    shortage: Mutex<Option<MemoryShortage>>,
}

impl Committer {
    async fn commit(self: Arc<Self>, mut batch: Vec<WriteRequest>) {
        self.throttle().await;
        batch.retain(|request| !request.is_abandoned());
        if !batch.is_empty() {
            self.propose(batch).await;
        }
    }

    /// Backpressure: delays the entry when the change log is three quarters full, so that writes arrive no faster than
    /// it can be drained, or when the process uses most of its memory.
    async fn throttle(&self) {
        let reason = match () {
            () if self.store.pressure() >= Pressure::Slow => {
                self.short_node().map_or("change_log_pressure", |_| "memory")
            }
            () if self.memory.pressure() >= MemoryPressure::High => "memory",
            () => return,
        };
        self.metrics.throttled_entries.with_label_values(&[&self.shard(), reason]).inc();
        self.runtime.sleep(THROTTLE_DELAY).await;
    }

    fn short_node(&self) -> Option<NodeId> {
        self.shortage.lock().map(|shortage| shortage.node)
    }

    fn count_refused(&self, cause: Cause, node: Option<NodeId>, writes: usize) {
        self.metrics.refusals.record(self.group.spec().group, cause, node, writes, self.runtime.instant());
    }

    /// Counts the writes that the change log had no room for, and names the node whose memory is the cause.
    fn explain_refused(&self, outcomes: &mut [internal::WriteOutcome], short_node: Option<NodeId>) {
        let mut writes = 0;
        for outcome in outcomes.iter_mut().filter(|outcome| outcome.status() == Status::ChangeLogFull) {
            outcome.short_of_memory_node = short_node.map_or(0, |node| node.0);
            writes += 1;
        }
        if writes > 0 {
            self.count_refused(short_node.map_or(Cause::ChangeLogFull, |_| Cause::Memory), short_node, writes);
        }
    }

    fn shard(&self) -> String {
        self.group.spec().group.to_string()
    }

    /// Proposes the writes in one entry, and gives each request its outcomes after the entry was applied.
    async fn propose(&self, batch: Vec<WriteRequest>) {
        let (mut writes, mut responses) = (Vec::new(), Vec::with_capacity(batch.len()));
        for WriteRequest { writes: mut requested, responder, _permit } in batch {
            responses.push(PendingResponse { count: requested.len(), responder, _permit });
            writes.append(&mut requested);
        }
        self.metrics.writes_per_entry.observe(writes.len() as f64);
        let (count, change_log_budget, short_node) = (writes.len(), self.store.change_log_budget(), self.short_node());
        let command =
            v12::command_of(internal::WriteBatch { stamp: self.runtime.now_nanos(), writes, change_log_budget });
        let command = Bytes::from(internal::ShardCommand { command: Some(command) }.encode_to_vec());
        let proposed_at = self.runtime.instant();
        let result = self.group.propose(command).await;
        if matches!(result, Err(ProposeError::Overloaded)) {
            self.count_refused(Cause::QueueFull, None, count);
        }
        let result = result.map_err(propose_error);
        let apply = result.as_ref().map_or(Duration::ZERO, |proposed| proposed.apply_time);
        let times = EntryTimes { commit: proposed_at.elapsed().saturating_sub(apply), apply };
        match result.and_then(|proposed| Ok((proposed.index, decode_reply(&proposed.reply)?.outcomes))) {
            Ok((index, mut outcomes)) => {
                self.explain_refused(&mut outcomes, short_node);
                let mut outcomes = outcomes.into_iter();
                responses.into_iter().for_each(|response| response.send(index, times, &mut outcomes));
            }
            Err(error) => responses.into_iter().for_each(|response| response.fail(error.clone())),
        }
    }
}

/// The response to a [`WriteRequest`] whose writes are being proposed.
struct PendingResponse {
    count: usize,
    responder: oneshot::Sender<Result<AppliedWrites, ReplicaError>>,
    _permit: Permit,
}

impl PendingResponse {
    /// Sends the response. Takes the outcomes of this request's writes from those of the entry.
    fn send(self, index: u64, times: EntryTimes, outcomes: &mut impl Iterator<Item = internal::WriteOutcome>) {
        let mine = outcomes.take(self.count).collect();
        // The caller may no longer be waiting; the write stands.
        drop(self.responder.send(Ok(AppliedWrites { index, outcomes: mine, times })));
    }

    fn fail(self, error: ReplicaError) {
        drop(self.responder.send(Err(error)));
    }
}

fn decode_reply(reply: &Bytes) -> Result<internal::ShardReply, ReplicaError> {
    internal::ShardReply::decode(reply.clone()).map_err(|error| {
        ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("decode apply's reply: {error}")))
    })
}
