//! The Raft log of one replica, as openraft uses it: its part of the log that the replicas of a node share.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::Stream;
use granary_proto::internal::log_record::Kind;
use granary_types::{ReplicaId, ShardId};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::codec::entry_to_wire;
use crate::log::index::{Counters, ReplicaIndex, ReplicaKey, next_index};
use crate::log::shared::{SharedLog, closed};
use crate::log::sync::SyncWaiter;
use crate::log::wal::Wal;
use crate::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::{Error, Settings};

/// The key of a replica that has a log for itself. Replica ids begin at 1.
const ONLY_REPLICA: ReplicaKey = (0, 0);

/// The Raft log of one replica. Cheap to clone; clones serve as readers.
#[derive(Debug, Clone)]
pub struct LogStore {
    shared: SharedLog,
    key: ReplicaKey,
    counters: Arc<Counters>,
    /// The last vote that was written. Kept outside of the log, so that reading it does not wait for a write.
    last_vote: Arc<Mutex<Option<Vote>>>,
    is_closed: Arc<AtomicBool>,
    read_bytes_max: usize,
}

impl LogStore {
    /// The log of a replica in a shared log. It is empty if the replica has written nothing.
    ///
    /// # Errors
    /// If the shared log is closed.
    pub fn new(shared: &SharedLog, group: ShardId, replica: ReplicaId, settings: &Settings) -> io::Result<Self> {
        let key = (group.0, replica.0);
        let (counters, vote) =
            shared.read(|wal| Ok((Arc::clone(&wal.replica(key).counters), wal.replica(key).vote)))?;
        let (last_vote, read_bytes_max) = (Arc::new(Mutex::new(vote)), settings.append_bytes_max);
        Ok(Self { shared: shared.clone(), key, counters, last_vote, is_closed: Arc::default(), read_bytes_max })
    }

    /// Opens a log in `dir` for this replica alone, which is closed with it.
    ///
    /// # Errors
    /// Those of [`SharedLog::open`].
    pub fn open(dir: &Path, settings: &Settings) -> Result<Self, Error> {
        let (shared, (group, replica)) = (SharedLog::open(dir, settings)?, ONLY_REPLICA);
        Self::new(&shared, ShardId(group), ReplicaId(replica), settings).map_err(Error::io("open raft log", dir))
    }

    /// The log of which this is a part.
    pub fn shared(&self) -> &SharedLog {
        &self.shared
    }

    /// The last entry that was purged.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn purged(&self) -> io::Result<Option<LogId>> {
        self.with_state(|state| state.purged)
    }

    /// The last vote that was written, or is being written.
    pub(crate) fn vote(&self) -> Option<Vote> {
        *self.last_vote.lock()
    }

    /// The replica's incarnation history, if the log has one.
    pub(crate) fn user_data(&self) -> io::Result<Option<String>> {
        self.with_state(|state| state.incarnations.clone())
    }

    /// Writes the replica's incarnation history. It is durable when this returns.
    pub(crate) async fn save_user_data(&self, text: String) -> io::Result<()> {
        self.save_state(|state| state.incarnations = Some(text)).await
    }

    /// The position up to which the log is synced. Positions count the bytes that the replica has written, and never go
    /// back.
    pub(crate) fn synced_position(&self) -> u64 {
        self.counters.synced_position.load(Ordering::Acquire)
    }

    /// The position up to which syncs were requested. Ahead of [`Self::synced_position`] while a sync runs.
    pub(crate) fn requested_position(&self) -> u64 {
        self.counters.requested_position.load(Ordering::Relaxed)
    }

    /// The size of the records that the replica still needs, in bytes.
    pub fn bytes_on_disk(&self) -> u64 {
        self.counters.live_bytes.load(Ordering::Relaxed)
    }

    /// Syncs everything that is pending, and the committed index. The replica cannot use the log afterwards. Blocks.
    pub fn close(&self) {
        if !self.is_closed.swap(true, Ordering::SeqCst)
            && let Err(error) = self.shared.write_blocking(self.key, |wal| wal.write_state(self.key, |_| {}))
        {
            tracing::debug!(%error, "the committed index was not saved");
        }
        if self.key == ONLY_REPLICA {
            self.shared.close();
        }
    }

    fn open_log(&self) -> io::Result<&SharedLog> {
        if self.is_closed.load(Ordering::SeqCst) { Err(closed()) } else { Ok(&self.shared) }
    }

    fn with_state<T>(&self, use_state: impl FnOnce(&mut ReplicaIndex) -> T) -> io::Result<T> {
        self.open_log()?.read(|wal| Ok(use_state(wal.replica(self.key))))
    }

    fn write_state(&self, waiter: SyncWaiter, change: impl FnOnce(&mut ReplicaIndex)) -> io::Result<()> {
        self.open_log()?.write(self.key, waiter, |wal| wal.write_state(self.key, change))
    }

    async fn save_state(&self, change: impl FnOnce(&mut ReplicaIndex)) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        self.write_state(SyncWaiter::Task(sender), change)?;
        synced.await.map_err(|_| closed())?
    }

    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        self.open_log()?.read(|wal| wal.read_entries(self.key, start, end, bytes_max))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open(&range);
        self.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.with_state(|state| state.vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, self.read_bytes_max)
    }

    /// Reads a few megabytes at a time, so that a long range of entries is never in memory as a whole.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open(&range);
        let log = self.clone();
        let batches = futures::stream::try_unfold(start, move |next| {
            let read = log.read(next, end, log.read_bytes_max);
            async move {
                let entries = read?;
                let Some(last) = entries.last() else { return Ok::<_, io::Error>(None) };
                let after = last.index() + 1;
                Ok(Some((futures::stream::iter(entries.into_iter().map(Ok)), after)))
            }
        });
        Box::pin(futures::TryStreamExt::try_flatten(batches))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.with_state(|state| LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Set first: once others may know this vote, no earlier one may be returned.
        *self.last_vote.lock() = Some(*vote);
        self.save_state(|state| state.vote = Some(*vote)).await
    }

    /// Reaches the disk with the next write, because it only saves time: fewer entries are applied again after a
    /// restart. The saved position is never ahead of the log.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.with_state(|state| state.committed = state.committed.max(committed.filter(|id| Some(*id) <= state.last)))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.with_state(|state| state.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = entries.into_iter().map(|entry| Kind::Entry(entry_to_wire(entry)));
        let write = |wal: &mut Wal| records.try_for_each(|record| wal.write(self.key, record));
        self.open_log()?.write(self.key, SyncWaiter::Raft(callback), write)
    }

    /// Does not wait for the sync: the removed entries were never committed, and the entries that replace them come
    /// after this record in the file.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write_state(SyncWaiter::None, |state| state.last = state.last.min(last).max(state.purged))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write_state(SyncWaiter::None, |state| {
            state.purged = state.purged.max(Some(upto));
            // By index: an uncommitted entry that a snapshot replaces may have a higher term than the snapshot.
            if next_index(state.last) <= next_index(state.purged) {
                state.last = state.purged;
            }
        })
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
