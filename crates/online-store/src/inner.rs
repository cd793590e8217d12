//! The state that a store shares with its checkpointer and its pinned snapshot, and how the store fails.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use granary_encryption::Cipher;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::{Notify, Semaphore};

use crate::state_digest::DigestHistory;
use crate::state_machine::control::Control;
use crate::state_machine::dedup::DedupWindow;
use crate::state_machine::group_cells::ForgottenUntil;
use crate::state_machine::slots::Slots;
use crate::state_machine::views::OpenViews;
use crate::storage::checkpointer_state::{CheckpointerState, Driver, Worker};
use crate::storage::row_cache::RowCache;
use crate::storage::rows::Rows;
use crate::storage::sstable::set::SstableSet;
use crate::{Error, Settings};

/// The shared state. The checkpointer adds the functions that drive it.
#[derive(Debug)]
pub(crate) struct Inner {
    settings: RwLock<Settings>,
    pub(crate) window: DedupWindow,
    pub(crate) control: Mutex<Control>,
    /// Only locked after the control state.
    pub(crate) digests: Mutex<DigestHistory>,
    /// A copy of the control state's slots for readers, which must not wait for apply.
    pub(crate) slots: RwLock<Arc<Slots>>,
    /// The same for the open views.
    pub(crate) views: RwLock<Arc<OpenViews>>,
    /// And for what the groups have forgotten.
    pub(crate) forgotten_until: RwLock<Arc<ForgottenUntil>>,
    /// A copy of the end of the views' outbox, and what is notified when that end moves.
    pub(crate) outbox_end: AtomicU64,
    pub(crate) outbox_listener: OnceLock<Arc<Notify>>,
    /// A copy of the change log's size, for [`crate::ShardStore::pressure`].
    pub(crate) change_log_bytes: AtomicU64,
    /// The part of that size which is held for failing tables.
    pub(crate) held_bytes: AtomicU64,
    /// A copy of whether writes are refused.
    pub(crate) is_read_only: AtomicBool,
    /// The index of the newest entry whose writes the rows may contain. It is increased before the rows change.
    pub(crate) seen_index: AtomicU64,
    pub(crate) rows: Rows,
    pub(crate) checkpointer: Mutex<CheckpointerState>,
    pub(crate) driver: Driver,
    /// Held while the tree or the current SSTables change.
    pub(crate) worker: Mutex<Worker>,
    /// One permit for all stores of a thread, because a large merge needs space for a copy of its replica.
    pub(crate) large_merges: Arc<Semaphore>,
    /// Keeps the files of the snapshot that was written last, which may not be in its directory yet.
    pub(crate) last_snapshot: Mutex<Arc<SstableSet>>,
    /// Whether no snapshot was written since an exported snapshot was restored.
    pub(crate) is_imported: AtomicBool,
    /// Notified when the checkpointer's state, the failure or the memtable has changed.
    pub(crate) changed: Condvar,
    /// Notified when there may be capacity in the memtable again.
    pub(crate) capacity: Notify,
    /// Counts how many times all rows were replaced.
    pub(crate) replaced: AtomicU64,
    /// The cells of deleted groups that were removed before the snapshot with which the store began.
    pub(crate) removed_before: AtomicU64,
    failure: Mutex<Option<Error>>,
    failed: AtomicBool,
    /// Notified when the store fails.
    pub(crate) failed_now: Notify,
}

impl Inner {
    pub(crate) fn open(
        dir: &Path,
        settings: Settings,
        window: DedupWindow,
        driver: Driver,
        large_merges: Arc<Semaphore>,
        cache: Arc<RowCache>,
        cipher: Option<Cipher>,
    ) -> Result<Self, Error> {
        Ok(Self {
            settings: RwLock::new(settings),
            window,
            seen_index: AtomicU64::new(0),
            control: Mutex::default(),
            digests: Mutex::default(),
            slots: RwLock::default(),
            views: RwLock::default(),
            forgotten_until: RwLock::default(),
            outbox_end: AtomicU64::new(0),
            outbox_listener: OnceLock::new(),
            change_log_bytes: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            is_read_only: AtomicBool::new(false),
            rows: Rows::open(dir, &settings, cache, cipher)?,
            checkpointer: Mutex::default(),
            driver,
            worker: Mutex::default(),
            large_merges,
            last_snapshot: Mutex::default(),
            is_imported: AtomicBool::new(false),
            changed: Condvar::new(),
            capacity: Notify::new(),
            replaced: AtomicU64::new(0),
            removed_before: AtomicU64::new(0),
            failure: Mutex::new(None),
            failed: AtomicBool::new(false),
            failed_now: Notify::new(),
        })
    }

    /// Updates the copies of the control state.
    pub(crate) fn update_copies(&self, control: &Control) {
        if !Arc::ptr_eq(&self.views.read(), &control.views.open) {
            *self.views.write() = Arc::clone(&control.views.open);
        }
        if !Arc::ptr_eq(&self.forgotten_until.read(), &control.groups.forgotten_until) {
            *self.forgotten_until.write() = Arc::clone(&control.groups.forgotten_until);
        }
        if !Arc::ptr_eq(&self.slots.read(), &control.slots) {
            *self.slots.write() = Arc::clone(&control.slots);
        }
        self.change_log_bytes.store(control.change_log.bytes(), Ordering::Relaxed);
        self.held_bytes.store(control.change_log.held_bytes(), Ordering::Relaxed);
        self.is_read_only.store(control.is_read_only, Ordering::SeqCst);
        let end = control.views.outbox.end();
        if self.outbox_end.swap(end, Ordering::SeqCst) != end
            && let Some(listener) = self.outbox_listener.get()
        {
            listener.notify_one();
        }
    }

    pub(crate) fn settings(&self) -> Settings {
        *self.settings.read()
    }

    pub(crate) fn set_settings(&self, settings: Settings) {
        let previous = std::mem::replace(&mut *self.settings.write(), settings);
        self.rows.directory.usage.index_bytes_max.store(settings.index_cache_bytes, Ordering::Relaxed);
        if previous.memtable_bytes < settings.memtable_bytes {
            self.capacity.notify_waiters();
        }
    }

    /// Wakes all threads that wait for a change. The caller holds the lock, so that none is between its check and its wait.
    pub(crate) fn notify(&self, _locked: &mut CheckpointerState) {
        if let Driver::Thread { wake, has_changed } = &self.driver {
            has_changed.store(true, Ordering::SeqCst);
            // If the channel is full, the thread wakes anyway.
            let _ = wake.try_send(());
        }
        self.changed.notify_all();
    }

    /// Marks the store as failed. Keeps the first reason.
    pub(crate) fn fail(&self, error: Error) {
        {
            let mut failure = self.failure.lock();
            if failure.is_some() {
                return;
            }
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "the shard's store has failed, its replica must stop"
            );
            *failure = Some(error);
        }
        self.failed.store(true, Ordering::SeqCst);
        // Under the lock, so that no thread is between its check and its wait.
        self.notify(&mut self.checkpointer.lock());
        self.failed_now.notify_waiters();
        self.capacity.notify_waiters();
    }

    pub(crate) fn failure(&self) -> Option<Error> {
        self.failure.lock().clone()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// # Errors
    /// The store's failure, or `Closed`.
    pub(crate) fn check_usable(&self) -> Result<(), Error> {
        if self.has_failed() {
            return self.failure().map_or(Ok(()), Err);
        }
        let state = self.checkpointer.lock();
        if state.stop || state.stopped { Err(Error::Closed) } else { Ok(()) }
    }
}
