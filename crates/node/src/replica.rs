//! The replica of one shard: its store, its Raft group and its write queue.

pub(crate) mod bulk_admission;
pub mod error;
pub mod registry;
pub mod staleness;
mod v12;
pub mod write_queue;

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use granary_consensus::{
    Group, GroupSpec, Leadership, Member, PeerPool, ProposeError, ReadError, SharedLog, SnapshotSource, StateMachine,
    WaitError,
};
use granary_online_store::{PinnedSnapshot, ShardStore};
use granary_proto::internal::{self, shard_command::Command};
use granary_runtime::{MemoryPressure, Rounds, Runtime, TaskKind};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{Error, ErrorKind, FeatureGroupId, FeatureOrdinal, NodeId, ShardId, StreamId};
use parking_lot::Mutex;
use prometheus::IntCounter;
use prost::Message;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::replica::error::{ReplicaError, propose_error, read_error, store_error};
use crate::replica::staleness::BoundedStaleness;
use crate::replica::write_queue::{AppliedWrites, MemoryShortage, WriteQueue};
use crate::{Metrics, Settings};

/// How long a compactor's report is shown. A compactor that still fails reports again within its longest backoff.
const FAILING_TABLES_KEPT: Duration = Duration::from_secs(60);
/// How many failing tables one response to `status` names.
const FAILING_TABLES_MAX: usize = 100;

/// A read that needs more lookups in the engine than this runs on a blocking thread, because each may touch the disk.
pub(crate) const TREE_READS_INLINE_MAX: usize = 32;
/// A read of more keys than this runs on a blocking thread too. This many keys found in memory take about 0.5 ms.
const KEYS_INLINE_MAX: usize = 1_000;

/// The capacity of a replica whose change log has no bound.
const NO_BOUND: u64 = u64::MAX;

/// Adapts the store to the port of consensus.
struct ShardMachine(Arc<ShardStore>);

impl fmt::Debug for ShardMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShardMachine")
    }
}

impl StateMachine for ShardMachine {
    fn apply(&self, index: u64, command: &Bytes) -> io::Result<Bytes> {
        self.0.apply(index, command).map_err(io::Error::other)
    }

    fn wait_for_capacity(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(self.0.wait_for_capacity())
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        Ok(Box::new(ShardSnapshot(self.0.pin_snapshot().map_err(io::Error::other)?)))
    }

    fn restore(&self, index: u64, body: &mut dyn Read) -> io::Result<()> {
        self.0.restore(index, body).map_err(|error| {
            // A store that has failed refuses even an intact snapshot.
            let is_unusable = error.kind() == ErrorKind::Corrupt && self.0.failure().is_none();
            io::Error::new(if is_unusable { io::ErrorKind::InvalidData } else { io::ErrorKind::Other }, error)
        })
    }

    fn file_bytes(&self) -> Option<u64> {
        Some(self.0.status().sstable_bytes)
    }

    fn export(&self, body: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
        self.0.export_snapshot(body, out).map_err(io::Error::other)
    }

    fn remove_unused_files(&self, bodies: &mut [Box<dyn Read>]) -> io::Result<()> {
        self.0.remove_unused_files(bodies).map_err(io::Error::other)
    }

    fn wants_snapshot(&self) -> bool {
        self.0.wants_snapshot()
    }
}

struct ShardSnapshot(PinnedSnapshot);

impl SnapshotSource for ShardSnapshot {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.0.write_to(out).map_err(io::Error::other)
    }
}

/// What the supervisor passes to a new replica.
#[derive(Clone)]
pub(crate) struct ReplicaContext {
    pub(crate) spec: GroupSpec,
    pub(crate) logs: SharedLog,
    pub(crate) stream: StreamId,
    /// The members with which to initialize the group; `None` for a group that is known to exist.
    pub(crate) first_members: Option<Vec<Member>>,
    pub(crate) store: Arc<ShardStore>,
    pub(crate) consensus: granary_consensus::Settings,
    /// The budget for writes that are queued at the leaders of this node.
    pub(crate) queued_bytes: Arc<Semaphore>,
    /// The rounds in which those leaders propose their writes.
    pub(crate) rounds: Arc<Rounds>,
}

/// A running replica.
#[derive(Debug)]
pub struct Replica {
    shard: ShardId,
    stream: StreamId,
    group: Group,
    store: Arc<ShardStore>,
    queue: WriteQueue,
    staleness: BoundedStaleness,
    runtime: Runtime,
    read_wait: Duration,
    entry_bytes_max: usize,
    dir: PathBuf,
    /// The tables that a compactor reported when it last read the change log here, and when that was.
    failing_tables: Mutex<Option<(Instant, Vec<String>)>>,
    /// By feature group: up to which event a compactor has flushed the table for a waiting reader.
    pub(crate) flushed: Mutex<HashMap<u32, u64>>,
    /// The metric of each consistency level, once a read had that level.
    pub(crate) keys_read: [OnceLock<IntCounter>; 4],
    /// Whether it has applied, since its start, what its leader had committed by then.
    caught_up: AtomicBool,
    is_stopped: AtomicBool,
    /// Up to which sequence number this node has delivered the outbox of the views.
    pub(crate) delivered: watch::Sender<u64>,
    /// Up to which index the backup can restore the shard. Only callers who wait for it subscribe.
    pub(crate) restorable_index: watch::Sender<u64>,
}

impl Replica {
    /// Starts the replica's Raft group.
    ///
    /// # Errors
    /// When the Raft log or the newest snapshot cannot be opened.
    pub(crate) async fn start(
        context: ReplicaContext,
        settings: &Settings,
        peers: Arc<PeerPool>,
        runtime: &Runtime,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Self>, granary_consensus::Error> {
        let runtime = runtime.child();
        let (shard, dir) = (context.spec.group, context.spec.dir.clone());
        let machine = Arc::new(ShardMachine(Arc::clone(&context.store)));
        let group =
            Group::start_with_log(Some(context.logs), context.spec, context.consensus, machine, peers, runtime.clone())
                .await?;
        let store = Arc::clone(&context.store);
        let queue = WriteQueue::new(group.clone(), store, settings, context.queued_bytes, context.rounds, metrics);
        let replica = Arc::new(Self {
            shard,
            stream: context.stream,
            group,
            store: context.store,
            queue,
            staleness: BoundedStaleness::default(),
            runtime: runtime.clone(),
            read_wait: settings.read_wait,
            entry_bytes_max: settings.entry_bytes_max,
            dir,
            failing_tables: Mutex::default(),
            flushed: Mutex::default(),
            keys_read: Default::default(),
            caught_up: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            delivered: watch::Sender::new(0),
            restorable_index: watch::Sender::new(0),
        });
        // Every first replica initializes the group, with the same members: if only one did and died early, the group would
        // have no leader.
        let (group, Some(members)) = (replica.group.clone(), context.first_members) else { return Ok(replica) };
        let own_runtime = runtime.clone();
        runtime.spawn(TaskKind::Request, "initialize-shard", async move {
            // A restore removes the replicas of a new cluster, which may not have got that far.
            if let Err(error) = group.initialize(members).await
                && !own_runtime.is_shutting_down()
            {
                tracing::error!(%shard, %error, "shard could not be initialized");
            }
        });
        Ok(replica)
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The shard's change log.
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// The store, to which committed entries are applied.
    pub fn store(&self) -> &Arc<ShardStore> {
        &self.store
    }

    /// The Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Whether the replica has caught up with its leader since it started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Relaxed)
    }

    pub(crate) fn set_caught_up(&self) {
        self.caught_up.store(true, Ordering::Relaxed);
    }

    /// Sets what the store may use, as its part of the node's memory.
    ///
    /// Followers cannot refuse what a majority has committed, so the leader keeps the change log within the smallest
    /// budget among the members. A replica whose process runs out of memory reports that it has no room for more.
    pub(crate) fn set_memory(&self, share: granary_online_store::Settings, used_percent: u64) {
        let mut own = if share.change_log_budget_bytes == 0 { NO_BOUND } else { share.change_log_budget_bytes };
        let is_short = MemoryPressure::of(used_percent) == MemoryPressure::Critical;
        if is_short {
            own = own.min(self.store.change_log().bytes);
        }
        self.group.set_memory_percent(used_percent);
        self.group.set_capacity(own);
        let node = if is_short { self.group.node() } else { self.group.follower_short_of_memory() };
        self.queue
            .set_shortage(node.map(|node| MemoryShortage { node, usual_budget_bytes: share.change_log_budget_bytes }));
        let change_log_budget_bytes = self.group.smallest_capacity().filter(|bytes| *bytes != NO_BOUND).unwrap_or(0);
        self.store.set_settings(granary_online_store::Settings { change_log_budget_bytes, ..share });
    }

    /// The directory of the replica's snapshots and SSTables.
    pub fn dir(&self) -> &PathBuf {
        &self.dir
    }

    /// Writes through the write queue, and returns after the writes were applied (WR-1).
    ///
    /// # Errors
    /// As [`WriteQueue::submit`].
    pub async fn write(&self, writes: Vec<internal::Write>) -> Result<AppliedWrites, ReplicaError> {
        self.check_running()?;
        self.queue.submit(writes).await
    }

    /// Like [`Self::write`], for writes that yield to other writes.
    pub(crate) async fn write_bulk(&self, writes: Vec<internal::Write>) -> Result<AppliedWrites, ReplicaError> {
        self.check_running()?;
        self.queue.submit_bulk(writes).await
    }

    /// Refuses the rows of serving logs while the change log is long, so that they leave its room to other writes.
    pub(crate) fn check_room_for_best_effort(&self) -> Result<(), Error> {
        if self.queue.bulk.has_long_change_log() {
            return Err(Error::new(ErrorKind::Overloaded, "the change log has no room for a serving log"));
        }
        Ok(())
    }

    /// The index that this replica must have applied before it answers a read, by the read's consistency level.
    ///
    /// # Errors
    /// `NotLeader` for linearizable reads at a follower; otherwise the reason why the index could not be confirmed.
    pub async fn index_for_read(
        &self,
        request: &internal::ShardReadRequest,
        ask_leader: impl AsyncFnOnce(NodeId) -> Result<u64, ReplicaError>,
    ) -> Result<u64, ReplicaError> {
        // Checks of readiness have no keys.
        if request.level() != internal::ReadLevel::Linearizable && !request.keys.is_empty() {
            self.group.record_follower_read();
        }
        match request.level() {
            internal::ReadLevel::Linearizable => self.group.read_index().await.map_err(read_error),
            internal::ReadLevel::Session => Ok(request.min_applied_index),
            internal::ReadLevel::Eventual => Ok(0),
            internal::ReadLevel::BoundedStaleness => {
                let staleness = Duration::from_millis(request.max_staleness_ms.into());
                let ask = || async {
                    match self.group.read_index().await {
                        Err(ReadError::NotLeader { leader: Some((_, node)) }) => ask_leader(node).await,
                        other => other.map_err(read_error),
                    }
                };
                self.staleness.index_within(staleness, || self.runtime.instant(), ask).await
            }
        }
    }

    /// Waits until the replica has applied `index`.
    ///
    /// # Errors
    /// `Unavailable` when that takes longer than the settings' `read_wait`: another replica may have applied more.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReplicaError> {
        if self.group.applied_index() >= index || is_planted(Mutant::ReadsBeforeApply) {
            return Ok(());
        }
        let lagging = |error: WaitError| {
            let message = format!("the replica has not caught up: index={index}: {error}");
            ReplicaError::Failed(Error::new(ErrorKind::Unavailable, message))
        };
        self.group.wait_applied(index, self.read_wait).await.map_err(lagging)
    }

    /// Reads keys from the current state; the caller has waited for the index that the read needs. Only what is in memory
    /// is read in the caller's task. A read of many keys, or with more than `tree_reads_max` lookups in the engine, ends on a
    /// blocking thread.
    ///
    /// # Errors
    /// `Unavailable` once the store has failed (ST-1).
    pub async fn read(
        self: &Arc<Self>,
        request: internal::ShardReadRequest,
        tree_reads_max: usize,
    ) -> Result<internal::ShardRows, ReplicaError> {
        let mut rows = Vec::with_capacity(request.keys.len());
        if request.keys.len() <= KEYS_INLINE_MAX {
            self.continue_read(&request, &mut rows, 0);
        }
        if rows.len() < request.keys.len() {
            let rest = Box::pin(self.runtime.run(Arc::clone(self).read_from_disk(request, rows, tree_reads_max)));
            let failed = |error| ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("read rows: {error}")));
            rows = rest.await.map_err(failed)?;
        }
        self.check_running()?;
        // Taken after the rows were read, so that a later read at this index on another replica returns nothing older.
        Ok(internal::ShardRows { applied_index: self.store.seen_index(), rows, ..internal::ShardRows::default() })
    }

    async fn read_from_disk(
        self: Arc<Self>,
        request: internal::ShardReadRequest,
        mut rows: Vec<internal::RowResult>,
        tree_reads_max: usize,
    ) -> io::Result<Vec<internal::RowResult>> {
        if request.keys.len() <= KEYS_INLINE_MAX {
            self.continue_read(&request, &mut rows, tree_reads_max);
        }
        if rows.len() == request.keys.len() {
            return Ok(rows);
        }
        let runtime = self.runtime.clone();
        let rest = move || {
            self.continue_read(&request, &mut rows, usize::MAX);
            rows
        };
        runtime.blocking(rest).await
    }

    /// Reads the keys that `rows` does not have yet, until `tree_reads_max` of them had to be looked up in the engine.
    fn continue_read(
        &self,
        request: &internal::ShardReadRequest,
        rows: &mut Vec<internal::RowResult>,
        tree_reads_max: usize,
    ) {
        let ordinals = |projection: &internal::Projection| -> Vec<FeatureOrdinal> {
            projection.ordinals.iter().filter_map(|ordinal| u16::try_from(*ordinal).ok().map(FeatureOrdinal)).collect()
        };
        let projections: Vec<_> = request.projections.iter().map(ordinals).collect();
        let wanted = request.keys.iter().enumerate().skip(rows.len()).map(|(position, key)| {
            let projection = request.key_projection.get(position).and_then(|index| projections.get(*index as usize));
            (key, projection.map_or(&[][..], Vec::as_slice))
        });
        let row_bytes_max = usize::try_from(request.row_bytes_max).ok().filter(|max| *max > 0).unwrap_or(usize::MAX);
        self.store.read_up_to(&wanted.collect::<Vec<_>>(), tree_reads_max, row_bytes_max, rows);
    }

    /// Lists records of the current state; the caller has waited for the index that the listing needs. Reads the disk.
    ///
    /// # Errors
    /// `Unavailable` once the store has failed (ST-1).
    pub fn list(
        &self,
        request: &internal::ShardListRequest,
    ) -> Result<internal::shard_list_response::Result, ReplicaError> {
        let listed = self.store.list(request).map_err(store_error)?;
        self.check_running().map(|()| listed)
    }

    /// Reads call this after they have read, because the rows of a replica that has stopped may have been deleted.
    pub(crate) fn check_running(&self) -> Result<(), ReplicaError> {
        let why = match self.store.failure() {
            Some(failure) => format!("replica failed: {failure}"),
            None if self.is_stopped.load(Ordering::SeqCst) => "the replica has stopped".to_owned(),
            None => return Ok(()),
        };
        Err(ReplicaError::Failed(Error::new(ErrorKind::Unavailable, why)))
    }

    /// Proposes to trim the change log up to an offset that was read back from table commits (CL-3). The events of
    /// `held_groups` stay.
    ///
    /// # Errors
    /// `NotLeader`, or as the proposal failed.
    pub async fn trim(&self, sequence: u64, held_groups: Vec<u32>) -> Result<u64, ReplicaError> {
        if self.store.change_log().trimmed_sequence >= sequence {
            return Ok(self.store.change_log().trimmed_sequence);
        }
        self.propose(Command::Trim(internal::TrimChangeLog { sequence, held_groups })).await.map_err(propose_error)?;
        Ok(self.store.change_log().trimmed_sequence)
    }

    pub(crate) fn queue(&self) -> &WriteQueue {
        &self.queue
    }

    /// The most bytes of writes in one entry.
    pub(crate) fn entry_bytes_max(&self) -> usize {
        self.entry_bytes_max
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Records the tables that a compactor cannot write to, for `status`.
    pub(crate) fn set_failing_tables(&self, mut tables: Vec<String>) {
        tables.truncate(FAILING_TABLES_MAX);
        *self.failing_tables.lock() = (!tables.is_empty()).then(|| (self.runtime.instant(), tables));
    }

    /// The tables that a compactor has recently reported as failing, and the age of that report.
    pub(crate) fn failing_tables(&self) -> (Vec<String>, Duration) {
        let reported = self.failing_tables.lock().clone();
        let reported = reported.map(|(at, tables)| (tables, self.runtime.instant().duration_since(at)));
        reported.filter(|(_, age)| *age < FAILING_TABLES_KEPT).unwrap_or_default()
    }

    /// The age of the oldest put to `source` that is not delivered to its views, in nanoseconds. Only a leader knows
    /// it.
    pub(crate) fn view_lag_nanos(&self, source: FeatureGroupId) -> u64 {
        let delivered = *self.delivered.borrow();
        self.store
            .first_written_after(delivered, source)
            .map_or(0, |written| self.runtime.now_nanos().saturating_sub(written))
    }

    /// Whether this replica leads.
    pub fn leads(&self) -> bool {
        self.group.is_elected()
    }

    /// Waits for about `interval`, and then until this replica is elected. Returns false if it stops instead.
    pub(crate) async fn next_turn_as_leader(&self, interval: Duration) -> bool {
        if self.runtime.sleep_or_shutdown(self.runtime.aligned(interval)).await {
            return false;
        }
        let is_own = |now: &Leadership| now.leader.is_some_and(|(leader, _)| leader == self.group.spec().replica);
        self.leads() || self.group.leadership().wait_for(is_own).await.is_ok()
    }

    /// Stops the replica and closes its store.
    pub async fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.runtime.begin_shutdown();
        self.group.shutdown().await;
        let store = Arc::clone(&self.store);
        if let Err(error) = self.runtime.blocking(move || store.close()).await {
            tracing::error!(shard = %self.shard, %error, "store could not be closed");
        }
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        let command = internal::ShardCommand { command: Some(command) };
        self.group.propose(Bytes::from(command.encode_to_vec())).await.map(|_| ())
    }
}
