//! [`ShardStore`], the store of one replica, and how it is opened, closed and fails.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use granary_encryption::Cipher;
use granary_proto::internal::{
    GroupEvents, ReadEventsRequest, ReadSegmentsResponse, ShardCommand, ShardReply, TrimmedGroup,
};
use granary_store::Tree;
use granary_types::{FeatureGroupId, WriteStamp};
use prost::Message;
use tokio::sync::Semaphore;

use crate::change_log::{ChangeLogStatus, OpenSegment, Pressure, without_held};
use crate::checkpointer::Progress;
use crate::checkpointer::thread::CheckpointerThread;
use crate::inner::Inner;
use crate::state_digest::StateDigest;
use crate::state_machine::apply::Apply;
use crate::state_machine::dedup::DedupWindow;
use crate::state_machine::deleted_groups::DeletedGroupsStatus;
use crate::storage::checkpointer_state::{CheckpointerState, Driver};
use crate::storage::engine_rows::EngineRows;
use crate::{Error, RowCache, Settings};

/// The status of a replica's store.
#[derive(Debug, Clone)]
pub struct Status {
    /// The last entry applied.
    pub applied_index: u64,
    /// The SSTables and the tree contain every entry up to this one.
    pub written_index: u64,
    /// The number of cells: live, soft-deleted and reset records.
    pub cells: u64,
    /// How many of them have no row.
    pub dead_cells: u64,
    /// The length of their keys and cells, in bytes.
    pub row_bytes: u64,
    /// The part of `row_bytes` that came from bulk loads, and is not in the engine.
    pub loaded_bytes: u64,
    /// The state hash (RG-2).
    pub state_hash: u128,
    /// The last write stamp that was assigned.
    pub last_stamp: WriteStamp,
    /// How many slots are owned.
    pub slots: usize,
    /// How many write ids are remembered.
    pub recent_writes: usize,
    /// Bytes of rows that wait for a checkpoint.
    pub memtable_bytes: usize,
    /// The bound of `memtable_bytes`.
    pub memtable_bytes_max: usize,
    /// The number of SSTables that hold the rows.
    pub sstables: usize,
    /// The bytes of their files, and of obsolete files that a snapshot may still refer to.
    pub sstable_bytes: u64,
    /// Bytes written to SSTables since the store was opened.
    pub sstable_bytes_written: u64,
    /// Bytes of the SSTables' indexes in memory.
    pub index_cache_bytes: usize,
    /// Whether reads use the engine.
    pub engine: EngineState,
    /// The cells that were missing, wrong or surplus in attached trees since the store was opened.
    pub repaired_cells: u64,
    /// Why the store has failed, if it has. The replica must stop.
    pub failure: Option<Error>,
}

/// The state of a replica's tree in the storage engine. Reads are correct in every state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineState {
    /// The store has no tree.
    Detached,
    /// The tree is not read until it was compared with the SSTables and repaired. That waits while the rows churn.
    Verifying,
    /// Reads use the tree.
    Verified,
}

/// The store of one replica of a shard. See the crate's documentation.
///
/// Only one task may apply entries; reads are possible at any time. A store that is dropped is closed.
#[derive(Debug)]
pub struct ShardStore {
    pub(crate) inner: Arc<Inner>,
}

impl ShardStore {
    /// Opens the store with its SSTables in `dir`, which nothing else may use, and starts its checkpointer. The state is
    /// that of a shard that has never applied anything: the caller must restore the newest snapshot, if there is one,
    /// replay the Raft log, and [attach](Self::attach_tree) a tree. `cipher` encrypts the SSTables and the tree.
    ///
    /// # Errors
    /// `File` if the directory cannot be created or listed.
    pub fn open(dir: &Path, settings: Settings, cipher: Option<Cipher>) -> Result<Arc<Self>, Error> {
        let thread = CheckpointerThread::start().map_err(|error| granary_store::Error::Io(error.to_string()))?;
        Self::open_with(dir, settings, Some(&thread), RowCache::new(settings.row_cache_bytes, 0), cipher)
    }

    /// Like [`Self::open`], but without a thread: the checkpointer only works during [`Self::step`], and in functions
    /// that wait for it. For simulations on one thread.
    ///
    /// # Errors
    /// Those of `open`.
    pub fn open_stepped(dir: &Path, settings: Settings, cipher: Option<Cipher>) -> Result<Arc<Self>, Error> {
        Self::open_with(dir, settings, None, RowCache::new(settings.row_cache_bytes, 0), cipher)
    }

    /// Like [`Self::open`] or, without a thread, [`Self::open_stepped`]. Several stores can share the thread and the cache.
    ///
    /// # Errors
    /// Those of `open`.
    pub fn open_with(
        dir: &Path,
        settings: Settings,
        thread: Option<&CheckpointerThread>,
        cache: Arc<RowCache>,
        cipher: Option<Cipher>,
    ) -> Result<Arc<Self>, Error> {
        Self::open_with_window(dir, settings, thread, cache, DedupWindow::OF_FORMAT, cipher)
    }

    /// Like [`Self::open_with`], but with another window of remembered ids, which makes it a different state machine.
    /// Only for this crate's tests, which could not fill the real window.
    #[doc(hidden)]
    pub fn open_with_window(
        dir: &Path,
        settings: Settings,
        thread: Option<&CheckpointerThread>,
        cache: Arc<RowCache>,
        window: DedupWindow,
        cipher: Option<Cipher>,
    ) -> Result<Arc<Self>, Error> {
        let (driver, large_merges) = match thread {
            Some(thread) => (thread.driver(), Arc::clone(&thread.large_merges)),
            None => (Driver::Steps, Arc::new(Semaphore::new(1))),
        };
        let inner = Arc::new(Inner::open(dir, settings, window, driver, large_merges, cache, cipher)?);
        thread.inspect(|thread| thread.add(Arc::clone(&inner)));
        Ok(Arc::new(Self { inner }))
    }

    /// Gives the store a tree that nothing else writes to, whatever pairs the tree has. The checkpointer makes the tree
    /// equal to the rows while the store serves, and only then do reads use it (ST-1). Blocks for a step of the checkpointer.
    pub fn attach_tree(&self, tree: Arc<dyn Tree>) {
        self.set_engine(Some(EngineRows::unverified(tree, self.inner.rows.directory.cipher.clone())));
    }

    /// Stops using the tree. Blocks until no call into the tree is running.
    pub fn detach_tree(&self) {
        self.set_engine(None);
    }

    fn set_engine(&self, engine: Option<EngineRows>) {
        let worker = self.inner.worker.lock();
        *self.inner.rows.engine.write() = engine;
        drop(worker);
        self.inner.notify(&mut self.inner.checkpointer.lock());
    }

    /// Whether reads use the engine.
    pub fn engine_state(&self) -> EngineState {
        match &*self.inner.rows.engine.read() {
            None => EngineState::Detached,
            Some(engine) if engine.is_verified() => EngineState::Verified,
            Some(_) => EngineState::Verifying,
        }
    }

    /// Blocks until the tree is verified, which takes as long as the rows churn.
    ///
    /// # Errors
    /// `Closed` or the store's failure.
    pub fn wait_until_verified(&self) -> Result<(), Error> {
        self.inner.wait_while(|_| self.engine_state() == EngineState::Verifying)
    }

    /// Runs one step of the checkpointer of a store that was opened with [`Self::open_stepped`]. `now` decides whether
    /// the rows in the memtable are old enough to be written.
    pub fn step(&self, now: Instant) -> Progress {
        self.inner.step(Some(now))
    }

    /// Applies a committed entry, an encoded `ShardCommand`, and returns the encoded `ShardReply`. An entry at or
    /// below the applied index is skipped.
    ///
    /// A pure function of state and entry. It may read the disk but never waits for a write to it: call
    /// [`Self::wait_for_capacity`] first.
    ///
    /// # Errors
    /// Any error means that the store has failed and the replica must stop, because it must never skip an entry.
    /// `Entry`: this version does not understand the entry. `Corrupt`, `Sstable`: stored rows are damaged.
    /// `Engine`, `File`, `Closed`.
    pub fn apply(&self, index: u64, command: &Bytes) -> Result<Bytes, Error> {
        let inner = &*self.inner;
        let mut control = inner.control.lock();
        inner.check_usable()?;
        if index <= control.applied_index {
            return Ok(ShardReply::default().encode_to_vec().into());
        }
        inner.seen_index.fetch_max(index, Ordering::SeqCst);
        inner.digests.lock().before_apply(index, &control);
        let window = inner.window;
        let applied = ShardCommand::decode(command.clone())
            .map_err(|error| Error::Entry { index, detail: error.to_string() })
            .and_then(|command| Apply { control: &mut control, rows: &inner.rows, window, index }.command(command));
        let reply = applied.inspect_err(|error| inner.fail(error.clone()))?;
        inner.update_copies(&control);
        drop(control);
        if inner.rows.memory.read().active_bytes() >= inner.settings().checkpoint_bytes {
            inner.request_checkpoint();
        }
        Ok(reply.encode_to_vec().into())
    }

    /// The index of the newest entry whose writes an earlier read may have returned. A replica that has applied it
    /// returns nothing older.
    pub fn seen_index(&self) -> u64 {
        self.inner.seen_index.load(Ordering::SeqCst)
    }

    /// Waits until the memtable is below its bound. Also returns when the store has failed or is closed; then apply
    /// returns the error.
    pub async fn wait_for_capacity(&self) {
        loop {
            let mut freed = std::pin::pin!(self.inner.capacity.notified());
            // Registered before the check, so that no notification is missed.
            freed.as_mut().enable();
            // One lock per statement, because the checkpointer's state must be locked before the memtable.
            let bytes = self.inner.rows.memory.read().bytes();
            if bytes < self.inner.settings().memtable_bytes || self.inner.check_usable().is_err() {
                return;
            }
            freed.await;
        }
    }

    /// Sealed segments with events after `sequence`, oldest first: as many as fit into `max_bytes`, but at least one if
    /// there is one.
    pub fn segments_after(&self, sequence: u64, max_bytes: usize) -> ReadSegmentsResponse {
        let control = self.inner.control.lock();
        ReadSegmentsResponse {
            applied_index: control.applied_index,
            ..control.change_log.segments_after(sequence, max_bytes)
        }
    }

    /// The sequence number of the last event of a feature group; 0 for none.
    pub fn last_event_of(&self, group: FeatureGroupId) -> u64 {
        self.inner.control.lock().change_log.last_event_of(group.0)
    }

    /// Reads events of one feature group from the change log. The result has no stream. This is CPU work, so call it outside the async
    /// threads.
    ///
    /// # Errors
    /// `Segment` for a damaged event.
    pub fn read_events(&self, request: &ReadEventsRequest) -> Result<GroupEvents, Error> {
        let control = self.inner.control.lock();
        let (log, group) = (&control.change_log, request.feature_group);
        let frames = log.frames_of(group, request.after_sequence);
        let without_events = GroupEvents {
            trimmed_sequence: log.last_trimmed(group).unwrap_or(0),
            last_sequence: log.last_event_of(group),
            last_stamp: control.last_stamp.0,
            ..GroupEvents::default()
        };
        drop(control);
        Ok(GroupEvents { events: crate::change_log::select_events(frames, request)?, ..without_events })
    }

    /// The last trimmed event of each feature group for which it is later than `sequence`. The group's offline table
    /// contains that event, or has lost history.
    pub fn groups_trimmed_after(&self, sequence: u64) -> Vec<TrimmedGroup> {
        self.inner.control.lock().change_log.groups_trimmed_after(sequence)
    }

    /// The status of the change log.
    pub fn change_log(&self) -> ChangeLogStatus {
        self.inner.control.lock().change_log.status(self.change_log_budget())
    }

    /// Digests of the state at recent indexes, which are the same on every replica, and of the current state, in
    /// ascending order of index.
    pub fn digests(&self) -> Vec<StateDigest> {
        let control = self.inner.control.lock();
        self.inner.digests.lock().with_current(&control)
    }

    /// How far the rows of deleted feature groups are freed.
    pub fn deleted_groups(&self) -> DeletedGroupsStatus {
        self.inner.control.lock().deleted_groups.status(self.inner.removed_before.load(Ordering::SeqCst))
    }

    /// Those of `groups` whose writes the shard still accepts.
    pub fn not_deleted(&self, groups: &[FeatureGroupId]) -> Vec<FeatureGroupId> {
        let known = self.inner.control.lock().deleted_groups.clone();
        groups.iter().copied().filter(|group| !known.contains(group.0)).collect()
    }

    /// Whether the shard refuses the writes of a feature group, and has neither cells nor events of it.
    pub fn has_freed(&self, group: FeatureGroupId) -> bool {
        let control = self.inner.control.lock();
        control.deleted_groups.has_no_cells(group.0)
            && !control.change_log.has_events_of(group.0)
            && !control.views.outbox.after(0).any(|event| event.feature_group == group.0)
    }

    /// The status of the open segment.
    pub fn open_segment(&self) -> OpenSegment {
        self.inner.control.lock().change_log.open_segment()
    }

    /// Changes the settings, for example because the node has more replicas now, which share its memory.
    pub fn set_settings(&self, settings: Settings) {
        self.inner.set_settings(settings);
    }

    /// The change log's budget in bytes that this replica writes into the entries that it proposes; 0 for no bound.
    pub fn change_log_budget(&self) -> u64 {
        self.inner.settings().change_log_budget_bytes
    }

    /// How full the change log is, according to this replica's setting. Does not wait for apply, because every write
    /// calls it.
    pub fn pressure(&self) -> Pressure {
        let (bytes, budget) = self.change_log_without_held();
        Pressure::of(bytes, budget)
    }

    /// The bytes and the budget of the change log, both without the events that are held for failing tables. Does not wait
    /// for apply.
    pub fn change_log_without_held(&self) -> (u64, u64) {
        without_held(self.change_log_bytes(), self.change_log_budget(), self.inner.held_bytes.load(Ordering::Relaxed))
    }

    /// The present settings.
    pub fn settings(&self) -> Settings {
        self.inner.settings()
    }

    /// The bytes in the memtable. Does not wait for apply.
    pub fn memtable_bytes(&self) -> usize {
        self.inner.rows.memory.read().bytes()
    }

    /// The bytes in the change log. Does not wait for apply.
    pub fn change_log_bytes(&self) -> u64 {
        self.inner.change_log_bytes.load(Ordering::Relaxed)
    }

    /// Whether writes and loads are refused. Does not wait for apply.
    pub fn is_read_only(&self) -> bool {
        self.inner.is_read_only.load(Ordering::SeqCst)
    }

    /// Whether any slot is open. Does not wait for apply.
    pub fn has_slots(&self) -> bool {
        self.inner.slots.read().count() > 0
    }

    /// The status of the store. Blocks while an entry is applied, which may read the disk, so the threads that serve
    /// reads must not poll the status. The same holds for the change log, the digests and the deleted groups.
    pub fn status(&self) -> Status {
        let inner = &*self.inner;
        let (sstables, directory) = (inner.rows.sstables(), &inner.rows.directory);
        let (engine, sstable_bytes) = (self.engine_state(), sstables.file_bytes() + directory.obsolete_bytes());
        let control = inner.control.lock();
        let CheckpointerState { written_index, repaired_cells, .. } = *inner.checkpointer.lock();
        Status {
            applied_index: control.applied_index,
            written_index,
            cells: control.hash.cells,
            dead_cells: control.groups.iter().map(|group| group.dead).sum(),
            row_bytes: control.hash.bytes,
            loaded_bytes: control.hash.loaded_bytes,
            state_hash: control.hash.sum,
            last_stamp: control.last_stamp,
            slots: control.slots.count(),
            recent_writes: control.recent.len(),
            memtable_bytes: inner.rows.memory.read().bytes(),
            memtable_bytes_max: inner.settings().memtable_bytes,
            sstables: sstables.tables.len(),
            sstable_bytes,
            sstable_bytes_written: directory.usage.written_bytes.load(Ordering::Relaxed),
            index_cache_bytes: directory.usage.index_bytes.load(Ordering::Relaxed),
            engine,
            repaired_cells,
            failure: inner.failure(),
        }
    }

    /// Why the store has failed, if it has. It then refuses all entries and reads, and the replica must stop.
    pub fn failure(&self) -> Option<Error> {
        self.inner.failure()
    }

    /// Waits until the store has failed.
    pub async fn failed(&self) -> Error {
        loop {
            let mut failed = std::pin::pin!(self.inner.failed_now.notified());
            failed.as_mut().enable();
            if let Some(error) = self.failure() {
                return error;
            }
            failed.await;
        }
    }

    /// Writes everything that was applied so far to the SSTables and the tree.
    ///
    /// # Errors
    /// `Closed` or the store's failure.
    pub fn checkpoint(&self) -> Result<(), Error> {
        let wanted = self.pin_snapshot()?.index();
        let unwritten = || !self.inner.rows.memory.read().is_empty();
        self.inner.wait_while(|state| state.written_index < wanted && unwritten())
    }

    /// Merges everything that was applied so far into one SSTable, and returns the number of its file. No file from that
    /// number on has a trace of a cell that was replaced or removed before this call. Blocks, while writes continue.
    ///
    /// # Errors
    /// `NoSpace`, `SnapshotReplaced`, `Closed` or the store's failure.
    pub fn merge_all(&self) -> Result<u64, Error> {
        self.checkpoint()?;
        let replaced = self.inner.replaced.load(Ordering::SeqCst);
        let number = self.inner.begin_full_merge().inspect_err(|error| {
            if matches!(error, Error::Sstable { .. } | Error::File { .. }) {
                self.inner.fail(error.clone());
            }
        })?;
        // A restore ends the merge.
        let is_replaced = || self.inner.replaced.load(Ordering::SeqCst) != replaced;
        let is_merging = || self.inner.rows.sstables().tables.iter().any(|table| table.number() < number);
        self.inner.wait_while(|_| is_merging() && !is_replaced())?;
        if is_replaced() { Err(Error::SnapshotReplaced) } else { Ok(number) }
    }

    /// Whether the directory still has a file from before a call of [`Self::merge_all`], which has returned `number`.
    ///
    /// # Errors
    /// `File`.
    pub fn has_files_before(&self, number: u64) -> Result<bool, Error> {
        Ok(self.inner.rows.directory.list()?.iter().any(|(found, _)| *found < number))
    }

    /// Ends the checkpointer after its current step, and detaches the tree. The memtable is not written, because the next
    /// start begins with a snapshot anyway.
    pub fn close(&self) {
        self.inner.stop();
        self.detach_tree();
    }
}

impl Drop for ShardStore {
    fn drop(&mut self) {
        self.close();
    }
}
