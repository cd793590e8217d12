//! [`ShardStore`], the store of one replica, and how it is opened, closed and fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use granary_proto::internal::{ReadSegmentsResponse, ShardCommand, ShardReply, TrimmedGroup};
use granary_store::Tree;
use granary_types::{FeatureGroupId, WriteStamp};
use parking_lot::MutexGuard;
use prost::Message;

use crate::change_log::{ChangeLogStatus, OpenSegment, Pressure};
use crate::inner::Inner;
use crate::snapshot::overlay::SnapshotOverlay;
use crate::state_digest::StateDigest;
use crate::state_machine::apply::Apply;
use crate::state_machine::dedup::DedupWindow;
use crate::state_machine::deleted_groups::DeletedGroupsStatus;
use crate::storage::checkpointer::Progress;
use crate::storage::checkpointer::state::{Driver, Stop};
use crate::storage::checkpointer::thread::CheckpointerThread;
use crate::storage::recovery::Recovery;
use crate::{Error, Settings};

/// The status of a replica's store.
#[derive(Debug, Clone)]
pub struct Status {
    /// The last entry applied.
    pub applied_index: u64,
    /// The tree contains every entry up to this one.
    pub written_index: u64,
    /// The number of cells: live, soft-deleted and reset records.
    pub cells: u64,
    /// The state hash (RG-2); `None` during a replay while the rows are ahead, because it does not belong to the
    /// applied index.
    pub state_hash: Option<u128>,
    /// The last write stamp that was assigned.
    pub last_stamp: WriteStamp,
    /// How many slots are owned.
    pub slots: usize,
    /// How many write ids are remembered.
    pub recent_writes: usize,
    /// Bytes of rows that are not yet in the tree.
    pub memtable_bytes: usize,
    /// The bound of `memtable_bytes`.
    pub memtable_bytes_max: usize,
    /// Bytes of overwritten rows kept in memory for the snapshot being written.
    pub snapshot_overlay_bytes: usize,
    /// Bytes of rows cached for reads.
    pub row_cache_bytes: usize,
    /// Why the store has failed, if it has. The replica must stop.
    pub failure: Option<Error>,
}

/// The store of one replica of a shard. See the crate's documentation.
///
/// Only one task may apply entries; reads are possible at any time. [`Self::close`] is a clean stop. A store that is
/// dropped instead stops as in a crash, after the current write to the tree has finished.
#[derive(Debug)]
pub struct ShardStore {
    pub(crate) inner: Arc<Inner>,
}

impl ShardStore {
    /// Opens the store on a tree that nothing else writes to, and starts its checkpointer. The control state is that of
    /// a shard that has never applied anything: the caller must restore the newest snapshot, if there is one, and
    /// replay the Raft log.
    ///
    /// Scans the whole tree to verify that its rows are those of the marker.
    ///
    /// # Errors
    /// `Corrupt` when the scan finds damage: open the tree again with [`Recovery::Rebuild`]. `Engine`.
    pub fn open(tree: Arc<dyn Tree>, recovery: Recovery, settings: Settings) -> Result<Arc<Self>, Error> {
        let thread = CheckpointerThread::start().map_err(|error| granary_store::Error::Io(error.to_string()))?;
        Self::open_with(tree, recovery, settings, &thread)
    }

    /// Like [`Self::open`], but the checkpointer runs on a thread that stores share.
    ///
    /// # Errors
    /// Those of `open`.
    pub fn open_with(
        tree: Arc<dyn Tree>,
        recovery: Recovery,
        settings: Settings,
        thread: &CheckpointerThread,
    ) -> Result<Arc<Self>, Error> {
        Self::open_with_window(tree, recovery, settings, thread, DedupWindow::OF_FORMAT)
    }

    /// Like [`Self::open_with`], but with another window of remembered ids, which makes it a different state machine.
    /// Only for this crate's tests, which could not fill the real window.
    #[doc(hidden)]
    pub fn open_with_window(
        tree: Arc<dyn Tree>,
        recovery: Recovery,
        settings: Settings,
        thread: &CheckpointerThread,
        window: DedupWindow,
    ) -> Result<Arc<Self>, Error> {
        let inner = Arc::new(Inner::open(tree, recovery, settings, window, thread.driver())?);
        thread.add(Arc::clone(&inner));
        Ok(Arc::new(Self { inner }))
    }

    /// Like [`Self::open`], but without a thread: the checkpointer only works during [`Self::step`], and in functions
    /// that wait for it. For simulations on one thread.
    ///
    /// # Errors
    /// Those of `open`.
    pub fn open_stepped(tree: Arc<dyn Tree>, recovery: Recovery, settings: Settings) -> Result<Arc<Self>, Error> {
        let inner = Inner::open(tree, recovery, settings, DedupWindow::OF_FORMAT, Driver::Steps)?;
        Ok(Arc::new(Self { inner: Arc::new(inner) }))
    }

    /// Runs one step of the checkpointer of a store that was opened with [`Self::open_stepped`]. `now` decides whether
    /// the rows in the memtable are old enough to be written.
    pub fn step(&self, now: Instant) -> Progress {
        self.inner.step(Some(now))
    }

    /// Applies a committed entry, an encoded `ShardCommand`, and returns the encoded `ShardReply`. An entry at or
    /// below the applied index is skipped.
    ///
    /// A pure function of state and entry. It may read the tree but never waits for a write to it: call
    /// [`Self::wait_for_capacity`] first.
    ///
    /// # Errors
    /// Any error means that the store has failed and the replica must stop, because it must never skip an entry.
    /// `Entry`: this version does not understand the entry. `Corrupt`, `Engine`, `RowsAhead`: the rows must be rebuilt.
    /// `Closed`.
    pub fn apply(&self, index: u64, command: &Bytes) -> Result<Bytes, Error> {
        let inner = &*self.inner;
        let mut control = inner.control.lock();
        inner.check_usable()?;
        if control.has_later_erasure() {
            // No snapshot was restored, which would have replaced such rows. So the replay begins at the first entry.
            MutexGuard::unlocked(&mut control, || inner.clear_rows())?;
        }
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
        self.inner.control.lock().change_log.segments_after(sequence, max_bytes)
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
    /// ascending order of index. Without states that cannot be compared with those of other replicas.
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
        let bytes = self.inner.change_log_bytes.load(Ordering::Relaxed);
        Pressure::of(bytes, self.change_log_budget())
    }

    /// The status of the store.
    pub fn status(&self) -> Status {
        let inner = &*self.inner;
        let control = inner.control.lock();
        let written_index = inner.checkpointer.lock().written_index;
        Status {
            applied_index: control.applied_index,
            written_index,
            cells: control.rows.hash.cells(),
            state_hash: control.is_comparable().then(|| control.rows.hash.value()),
            last_stamp: control.last_stamp,
            slots: control.slots.count(),
            recent_writes: control.recent.len(),
            memtable_bytes: inner.rows.memory.read().bytes(),
            memtable_bytes_max: inner.settings().memtable_bytes,
            snapshot_overlay_bytes: inner.overlay.lock().as_ref().map_or(0, SnapshotOverlay::bytes),
            row_cache_bytes: inner.rows.cache.bytes(),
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

    /// Writes everything that was applied so far to the tree.
    ///
    /// # Errors
    /// `Closed` or the store's failure.
    pub fn checkpoint(&self) -> Result<(), Error> {
        let wanted = self.inner.control.lock().applied_index;
        self.inner.request_checkpoint();
        let unwritten = || !self.inner.rows.memory.read().is_empty();
        let state = self.inner.wait_while(|state| !state.stopped && state.written_index < wanted && unwritten());
        let stopped = state.stopped;
        drop(state);
        self.inner.check_usable()?;
        if stopped { Err(Error::Closed) } else { Ok(()) }
    }

    /// Removes the old cells that earlier snapshots have left in the tree, without waiting for the checkpointer.
    ///
    /// # Errors
    /// `SnapshotPinned` if there are some while a snapshot is written; the engine's.
    pub fn remove_spilled_cells(&self) -> Result<(), Error> {
        let mut worker = self.inner.worker.lock();
        while worker.has_spilled_cells {
            if self.inner.overlay.lock().is_some() {
                return Err(Error::SnapshotPinned);
            }
            self.inner.clean_up_spilled(&mut worker)?;
        }
        Ok(())
    }

    /// Stops cleanly: writes everything to the tree and ends the checkpointer. A pinned snapshot is abandoned. Only if
    /// this succeeds may the tree be opened with [`Recovery::Clean`].
    ///
    /// # Errors
    /// The store's failure.
    pub fn close(&self) -> Result<(), Error> {
        self.inner.stop(Stop::Drain);
        self.inner.failure().map_or(Ok(()), Err)
    }
}

impl Drop for ShardStore {
    fn drop(&mut self) {
        self.inner.stop(Stop::Immediate);
    }
}
