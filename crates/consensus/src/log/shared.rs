//! The Raft log that all replicas of a node share, so that one sync serves them all (group commit, ADR 25).
//!
//! One sync runs at a time, and covers everything that was written before it began. Nothing is acknowledged before it is
//! synced (WR-1) and the recovery point covers it.
//!
//! After the first failed write or sync, all further writes fail. What is on disk is unknown then, and a second sync
//! would succeed without having written anything. openraft stops the replicas, and the process exits. The next process
//! reads what is on disk and rewrites it before it relies on it.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle};

use granary_proto::internal::log_record::Kind;
use granary_runtime::wake_deferred;
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{ReplicaId, ShardId};
use parking_lot::Mutex;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Callback, RaftLog};
use tokio::sync::Notify;

use crate::log::index::{Counters, ReplicaIndex, ReplicaKey};
use crate::log::medium::Medium;
use crate::log::memory::MemoryDisk;
use crate::log::recovery_point::{RecoveryPoint, RecoveryPointFile};
use crate::log::sync::{LogTypes, SyncCallback, SyncState, SyncWaiter};
use crate::log::sync_turns::{SyncTurns, Turn};
use crate::log::wal::{PADDING_KEY, Wal};
use crate::{Error, Settings};

/// About what a record takes in our index and in that of `raft-log`.
const INDEX_BYTES_PER_RECORD: u64 = 160;

/// The Raft log of a node. Cheap to clone; it is closed when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct SharedLog(Arc<Owner>);

#[derive(Debug)]
struct Owner {
    inner: Arc<Inner>,
    /// Requests a sync.
    sync_waker: Waker,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    turns: Arc<SyncTurns>,
    /// Wakes the task that syncs a simulated disk.
    has_simulated_work: Notify,
    sync: Arc<SyncState>,
}

#[derive(Debug)]
struct State {
    /// `None` after the log is closed.
    wal: Option<Wal>,
    waiting: Vec<Waiting>,
}

/// A replica that waits until the log is synced up to its `position`.
#[derive(Debug)]
struct Waiting {
    waiter: SyncWaiter,
    counters: Arc<Counters>,
    position: u64,
}

impl SharedLog {
    /// Opens the log in `dir`, or creates it; the file with its recovery point lies next to `dir`. Blocks. Truncates a
    /// torn tail first, and makes durable what a crashed process left.
    ///
    /// # Errors
    /// A variant of [`Error`] for which [`Error::is_final`] holds if the log is damaged or incomplete; [`Error::Io`] if
    /// the disk fails.
    #[expect(clippy::disallowed_methods, reason = "the simulation has a task in place of the thread")]
    pub fn open(dir: &Path, settings: &Settings) -> Result<Self, Error> {
        let (wal, recovery_point) = Wal::open(dir, settings)?;
        let log = Self::of(wal, Some(recovery_point));
        let syncing = Arc::clone(&log.0.inner);
        let thread = thread::Builder::new().name("raft-log".to_owned()).spawn(move || syncing.run());
        *log.0.thread.lock() = Some(thread.map_err(Error::io("start the thread of the raft log", dir))?);
        Ok(log)
    }

    /// Opens the log on a simulated disk. Must be called on a runtime, which runs its syncs. Unless it is closed, dropping it syncs
    /// nothing.
    ///
    /// # Errors
    /// If the log is incomplete.
    #[expect(clippy::disallowed_methods, reason = "the simulated disk runs on the runtime of its host")]
    pub fn simulate(disk: &MemoryDisk, settings: &Settings) -> Result<Self, Error> {
        let wal = Wal::replay(Medium::Memory(disk.clone()), Path::new("simulated disk"), settings)?;
        disk.sync_at_once(wal.end);
        let log = Self::of(wal, None);
        tokio::spawn(Arc::clone(&log.0.inner).run_simulated(disk.clone()));
        Ok(log)
    }

    fn of(wal: Wal, recovery_point: Option<RecoveryPointFile>) -> Self {
        for replica in wal.index.replicas.values() {
            replica.counters.synced_position.store(replica.position, Ordering::Release);
        }
        let (state, sync) = (State { wal: Some(wal), waiting: Vec::new() }, Arc::new(SyncState::new(recovery_point)));
        let inner =
            Arc::new(Inner { state: state.into(), turns: Arc::default(), has_simulated_work: Notify::new(), sync });
        Self(Arc::new(Owner { sync_waker: Arc::clone(&inner).into(), inner, thread: Mutex::default() }))
    }

    /// Whether the replica has written anything.
    pub fn contains(&self, group: ShardId, replica: ReplicaId) -> bool {
        let found =
            |wal: &mut Wal| Ok(wal.index.replicas.get(&(group.0, replica.0)).is_some_and(ReplicaIndex::has_records));
        self.read(found).unwrap_or(false)
    }

    /// Removes the log of a replica that does not run. Blocks until that is durable.
    ///
    /// # Errors
    /// If the log has failed or is closed.
    pub fn remove(&self, group: ShardId, replica: ReplicaId) -> io::Result<()> {
        let key = (group.0, replica.0);
        self.write_blocking(key, |wal| wal.write(key, Kind::Removed(true)))
    }

    /// Deletes all present files, after their needed records were written again. Then nothing is left on disk of entries
    /// that were purged or truncated. Blocks, while replicas continue to write.
    ///
    /// # Errors
    /// If the log has failed or is closed.
    pub fn rewrite(&self) -> io::Result<()> {
        let files = || self.read(|wal| Ok(wal.medium.file_range()));
        let (_, last) = files()?;
        // `raft-log` only closes a file that is full.
        while files()?.1 == last {
            self.write_blocking(PADDING_KEY, |wal| wal.pad(usize::MAX))?;
        }
        self.read(|wal| {
            wal.rewrite_before = wal.index.records.next();
            Ok(())
        })?;
        // Each sync follows a step of the garbage collection.
        while files()?.0 <= last {
            self.write_blocking(PADDING_KEY, |wal| wal.pad(0))?;
        }
        // Files are deleted after the sync that follows their release, and before the next one.
        (0..2).try_for_each(|_| self.write_blocking(PADDING_KEY, |wal| wal.pad(0)))
    }

    /// The memory of the cached records and of the index, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = |wal: &mut Wal| {
            let cached = if let Medium::Files(files) = &wal.medium { files.stat().payload_cache_size } else { 0 };
            Ok(cached + (wal.index.records.next() - wal.index.records.first) * INDEX_BYTES_PER_RECORD)
        };
        self.read(bytes).unwrap_or(0)
    }

    /// Why the log accepts no more writes, if it does not. The process must restart.
    pub fn failure(&self) -> Option<io::Error> {
        self.0.inner.sync.check_usable().err()
    }

    /// Syncs everything that is pending, stops the threads and releases the directory. Blocks.
    pub fn close(&self) {
        drop(self.sync_if_simulated());
        self.0.close();
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&mut Wal) -> io::Result<T>) -> io::Result<T> {
        read(self.0.inner.state.lock().wal.as_mut().ok_or_else(closed)?)
    }

    /// Writes for a replica, and notifies the waiter when that is synced.
    pub(crate) fn write(
        &self,
        key: ReplicaKey,
        mut waiter: SyncWaiter,
        write: impl FnOnce(&mut Wal) -> io::Result<()>,
    ) -> io::Result<()> {
        let inner = &self.0.inner;
        let mut state = inner.state.lock();
        let wal = state.wal.as_mut().ok_or_else(closed)?;
        inner.sync.unless_failed(|| write(wal))?;
        let written = wal.index.replicas.get(&key).map(|replica| (Arc::clone(&replica.counters), replica.position));
        let (counters, position) = written.unwrap_or_default();
        counters.requested_position.store(position, Ordering::Relaxed);
        if is_planted(Mutant::AcknowledgesBeforeSync) {
            std::mem::replace(&mut waiter, SyncWaiter::None).complete(Ok(()));
        }
        let is_append = matches!(waiter, SyncWaiter::Raft(_));
        state.waiting.push(Waiting { waiter, counters, position });
        drop(state);
        // The appends of all groups that are ready on this thread share a sync.
        if is_append {
            wake_deferred(&self.0.sync_waker)
        } else {
            self.0.sync_waker.wake_by_ref()
        }
        Ok(())
    }

    pub(crate) fn write_blocking(
        &self,
        key: ReplicaKey,
        write: impl FnOnce(&mut Wal) -> io::Result<()>,
    ) -> io::Result<()> {
        let (sender, synced) = mpsc::channel();
        self.write(key, SyncWaiter::Thread(sender), write)?;
        if self.sync_if_simulated()? { Ok(()) } else { synced.recv().map_err(|_| closed())? }
    }

    /// Does the work of a sync at once if the disk is simulated, because a caller that blocks would keep the task from doing it.
    fn sync_if_simulated(&self) -> io::Result<bool> {
        self.read(|wal| {
            let Medium::Memory(disk) = &wal.medium else { return Ok(false) };
            let disk = disk.clone();
            self.0.inner.sync.unless_failed(|| wal.collect_garbage())?;
            disk.sync_at_once(wal.end);
            Ok(true)
        })
    }
}

impl Owner {
    fn close(&self) {
        let mut state = self.inner.state.lock();
        let Some(Wal { medium, end, .. }) = state.wal.take() else { return };
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        self.inner.turns.close();
        self.inner.has_simulated_work.notify_one();
        drop(self.thread.lock().take().map(JoinHandle::join));
        let sync = &self.inner.sync;
        let (Medium::Files(mut files), Some(recovery_point)) = (medium, &sync.recovery_point) else { return };
        let (running, ended) = mpsc::channel::<()>();
        self.inner.start_sync(&mut files, end, waiting, running);
        let _ = ended.recv();
        let idle = sync.unless_failed(|| files.wait_worker_idle());
        drop(files);
        let saved =
            idle.and_then(|()| recovery_point.save(RecoveryPoint { end, clean: true }).map_err(io::Error::other));
        if let Err(error) = saved {
            tracing::warn!(%error, "raft log was not closed cleanly and will be recovered at the next start");
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.close();
    }
}

impl Wake for Inner {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        match state.wal.as_ref().map(|wal| &wal.medium) {
            Some(Medium::Files(_)) if !state.waiting.is_empty() => {
                self.turns.request().into_iter().for_each(|turn| self.take_turn(&mut state, turn));
            }
            Some(Medium::Memory(_)) => self.has_simulated_work.notify_one(),
            _ => {}
        }
    }
}

impl Inner {
    /// Starts the syncs that no writer has started, until the log is closed.
    fn run(&self) {
        while let Some(turn) = self.turns.wait() {
            self.take_turn(&mut self.state.lock(), turn);
        }
    }

    /// Collects garbage and starts a sync, if one is needed.
    fn take_turn(&self, state: &mut State, turn: Turn) {
        let (Some(waiting), Some(wal)) = (self.prepare_sync(state), &mut state.wal) else { return };
        if wal.needs_rewrite() {
            self.turns.request();
        }
        if let Medium::Files(files) = &mut wal.medium {
            self.start_sync(files, wal.end, waiting, turn);
        }
    }

    /// Collects garbage and syncs a simulated disk, until the log is closed.
    async fn run_simulated(self: Arc<Self>, disk: MemoryDisk) {
        loop {
            let (waiting, end) = {
                let mut state = self.state.lock();
                (self.prepare_sync(&mut state), state.wal.as_ref().map(|wal| wal.end))
            };
            let Some(end) = end else { return };
            match waiting.map(|waiting| self.callback(end, waiting, ())) {
                Some(callback) if self.sync.check_usable().is_ok() => callback.send(disk.sync(end).await),
                Some(failed) => drop(failed),
                None => self.has_simulated_work.notified().await,
            }
        }
    }

    /// If a sync is needed, makes one step of garbage collection, and returns those who wait for that sync.
    fn prepare_sync(&self, state: &mut State) -> Option<Vec<Waiting>> {
        let wal = state.wal.as_mut()?;
        if state.waiting.is_empty() && (!wal.needs_rewrite() || self.sync.check_usable().is_err()) {
            return None;
        }
        // A failure is kept, and reported to those who wait.
        drop(self.sync.unless_failed(|| wal.collect_garbage()));
        Some(std::mem::take(&mut state.waiting))
    }

    /// `guard` is dropped when the sync has ended and its waiters were notified.
    fn start_sync(
        &self,
        files: &mut RaftLog<LogTypes>,
        end: u64,
        waiting: Vec<Waiting>,
        guard: impl Send + Sync + 'static,
    ) {
        let callback = self.callback(end, waiting, guard);
        drop(self.sync.unless_failed(|| files.flush(true, Some(callback))));
    }

    /// Notifies all who wait for the sync up to `end`, and then drops `guard`. A callback that is dropped reports a failure.
    fn callback(&self, end: u64, waiting: Vec<Waiting>, guard: impl Send + Sync + 'static) -> SyncCallback {
        SyncCallback::new(&self.sync, end, move |result| {
            for Waiting { waiter, counters, position } in waiting {
                if result.is_ok() {
                    counters.synced_position.fetch_max(position, Ordering::Release);
                }
                waiter.complete(
                    result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string())),
                );
            }
            drop(guard);
        })
    }
}

pub(crate) fn closed() -> io::Error {
    io::Error::other("raft log is closed")
}
