//! The checkpointer flushes the memtable to the tree. It is the only writer of a replica's tree.
//!
//! It freezes the memtable when that is large or old enough, writes the cells in key order and the marker last, puts
//! the cells into the row cache and drops them from the memtable. Apply never waits for it; it takes the control lock
//! only to swap a map. It continues while a snapshot is pinned, and first saves the cells that the snapshot still needs
//! (see `overlay`).
//!
//! It is a state machine: [`Inner::step`] does one bounded piece of work. It is driven by a thread that stores share
//! ([`thread`]), or by the owner of the store ([`crate::ShardStore::open_stepped`]); in the second case, a
//! function that waits for the checkpointer drives it too. When the engine fails or panics, the store has failed
//! permanently and the checkpointer ends.
//!
//! Lock order, each optional: worker, control, checkpointer state, memtable, and the snapshot overlay last. The engine
//! is only called while no lock but the worker's is held, which also keeps the checkpointer from running during a
//! restore.

pub(crate) mod state;
pub(crate) mod thread;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::MutexGuard;

use crate::Error;
use crate::inner::Inner;
use crate::snapshot::overlay::copy_on_write::copy_on_write;
use crate::storage::marker::WriteIntent;
use crate::storage::memtable;
use crate::storage::rows::unless_erased;
use crate::storage::yielding::yielding;
use state::{CheckpointerState, Driver, Flush, Stop, Worker};

/// The result of one step of the checkpointer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It did some work; there may be more.
    Worked,
    /// There is nothing to do before `until`, unless something changes.
    Idle {
        /// When the rows in the memtable will be old enough to be written; `None` when the step was not given the time.
        until: Option<Instant>,
    },
    /// The checkpointer has ended, because the store was closed or dropped, or has failed.
    Ended,
}

/// The next piece of work.
enum Action {
    Write,
    Freeze,
    CleanUp,
    End,
    Nothing { until: Option<Instant> },
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}

impl Inner {
    /// Does one piece of work. `now` decides whether the rows in the memtable are old enough; without it they are not.
    pub(crate) fn step(&self, now: Option<Instant>) -> Progress {
        self.step_with(self.worker.lock(), now)
    }

    fn step_with(&self, mut worker: MutexGuard<'_, Worker>, now: Option<Instant>) -> Progress {
        let step = match self.next_action(&mut worker, now) {
            Action::Nothing { until } => return Progress::Idle { until },
            Action::Write => self.work(|| self.write_batch(&mut worker)),
            Action::CleanUp => self.work(|| self.clean_up_spilled(&mut worker)),
            Action::Freeze => self.work(|| {
                self.freeze();
                Ok(())
            }),
            Action::End if worker.ended || self.finish(&mut worker) => Progress::Ended,
            Action::End => Progress::Worked,
        };
        if step == Progress::Ended {
            worker.ended = true;
            self.ended();
        }
        step
    }

    fn work(&self, work: impl FnOnce() -> Result<(), Error>) -> Progress {
        self.run_contained(work);
        self.notify(&mut self.checkpointer.lock());
        self.capacity.notify_waiters();
        Progress::Worked
    }

    fn ended(&self) {
        let mut state = self.checkpointer.lock();
        state.stopped = true;
        self.notify(&mut state);
        drop(state);
        self.capacity.notify_waiters();
    }

    /// Waits while `condition` holds. The checkpointer's work must eventually end it.
    pub(crate) fn wait_while(
        &self,
        condition: impl Fn(&CheckpointerState) -> bool,
    ) -> MutexGuard<'_, CheckpointerState> {
        let mut state = self.checkpointer.lock();
        while condition(&state) {
            match self.driver {
                Driver::Thread { .. } => self.changed.wait(&mut state),
                Driver::Steps => {
                    MutexGuard::unlocked(&mut state, || self.step(None));
                }
            }
        }
        state
    }

    /// Runs work on the engine. An error or a panic fails the store.
    fn run_contained(&self, work: impl FnOnce() -> Result<(), Error>) {
        let done = catch_unwind(AssertUnwindSafe(work));
        let result = done.unwrap_or_else(|panic| Err(Error::EnginePanicked(panic_text(panic.as_ref()))));
        if let Err(error) = result {
            self.fail(error);
        }
    }

    fn next_action(&self, worker: &mut Worker, now: Option<Instant>) -> Action {
        let mut state = self.checkpointer.lock();
        if worker.ended || self.has_failed() || state.stop == Stop::Immediate {
            return Action::End;
        }
        let (has_immutable, active_bytes) = {
            let memory = self.rows.memory.read();
            (memory.oldest_immutable().is_some(), memory.active_bytes())
        };
        let old = self.is_old(worker, now);
        let draining = state.stop == Stop::Drain;
        if draining {
            // A pinned snapshot does not delay a clean stop: it is abandoned.
            *self.overlay.lock() = None;
        }
        if has_immutable {
            return Action::Write;
        }
        if active_bytes == 0 {
            state.requested = false;
        } else if draining || state.requested || old || active_bytes >= self.settings().checkpoint_bytes {
            return Action::Freeze;
        }
        if worker.has_spilled_cells && self.overlay.lock().is_none() {
            return Action::CleanUp;
        }
        if draining { Action::End } else { Action::Nothing { until: worker.flush_at } }
    }

    /// Whether the rows in the memtable are old enough to be written. If so, the next interval begins.
    fn is_old(&self, worker: &mut Worker, now: Option<Instant>) -> bool {
        let Some(now) = now else { return false };
        let old = worker.flush_at.is_some_and(|flush_at| now >= flush_at);
        if old || worker.flush_at.is_none() {
            worker.flush_at = Some(now + Duration::from_millis(self.settings().checkpoint_age_ms.max(1)));
        }
        old
    }

    /// Finishes the tree before the checkpointer ends. Returns `false` when an entry that was being applied has left
    /// more to write.
    fn finish(&self, worker: &mut Worker) -> bool {
        if matches!(self.failure(), Some(Error::RowsAhead { .. })) {
            // The store must be rebuilt when it is opened again.
            self.run_contained(|| Ok(self.rows.tree.clear()?));
        } else if !self.has_failed() && self.checkpointer.lock().stop == Stop::Drain {
            // The stop was requested before this lock is taken, so an entry that held it until now was the last one.
            let marker = self.control.lock().marker();
            if !self.rows.memory.read().is_empty() || worker.has_spilled_cells {
                return false;
            }
            // Written even if no row was: after a crash, the marker in the tree does not cover what an interrupted
            // checkpoint left, and a clean stop guarantees that it does.
            self.run_contained(|| Ok(self.rows.tree.write(&mut std::iter::empty(), &marker.encode())?));
            if !self.has_failed() {
                self.checkpointer.lock().written_index = marker.index;
            }
        }
        true
    }

    /// Freezes the memtable between two entries, so that its marker is exact.
    fn freeze(&self) {
        let control = self.control.lock();
        self.checkpointer.lock().requested = false;
        self.rows.memory.write().freeze(control.marker());
    }

    /// Writes a batch of the oldest immutable memtable, and with the last batch its marker.
    fn write_batch(&self, worker: &mut Worker) -> Result<(), Error> {
        if worker.flush.is_none() {
            // Sorted without the lock, because apply waits for it.
            let oldest =
                self.rows.memory.read().oldest_immutable().map(|immutable| (immutable.marker, immutable.slots()));
            worker.flush = oldest.map(|(marker, slots)| Flush { marker, cells: memtable::sorted(&slots).into_iter() });
        }
        let Some(mut flush) = worker.flush.take() else { return Ok(()) };
        let batch: Vec<_> = flush.cells.by_ref().take(self.settings().checkpoint_step_cells.max(1)).collect();
        let next = flush.cells.as_slice().first();
        copy_on_write(self, worker, &batch)?;
        let intent = WriteIntent::new(yielding(batch.iter()), |key| self.rows.stored(key))?;
        // Set before any cell of the batch is written: after a crash, some cells may contain entries up to this index,
        // and nothing else would show that, because the end of the Raft log may be lost too.
        worker.marker.comparable_from = worker.marker.comparable_from.max(flush.marker.index);
        worker.marker.erased_at = worker.marker.erased_at.max(flush.marker.erased_at);
        self.rows.tree.write(&mut std::iter::empty(), &worker.marker.with_intent(&intent))?;
        worker.marker.hash = intent.applied_to(worker.marker.hash);
        if next.is_none() {
            // Apply has computed the expected hash cell by cell. It differs if the tree has lost cells since.
            if worker.marker.hash != flush.marker.hash {
                return Err(Error::corrupt("rows do not match the hash that apply computed", &[]));
            }
            worker.marker = flush.marker;
        }
        batch.iter().for_each(|(key, _)| self.rows.keys.insert(key));
        let pair = |(key, cell): &(Bytes, Bytes)| (key.clone(), unless_erased(cell.clone()));
        self.rows.tree.write(&mut yielding(batch.iter()).map(pair), &worker.marker.encode())?;
        // The row cache must get the cells before the memtable drops them: see `row_cache`.
        for (key, cell) in yielding(batch.into_iter()) {
            match unless_erased(cell) {
                Some(cell) => self.rows.cache.put(key, cell),
                None => self.rows.cache.remove(&key),
            }
        }
        if let Some((next, _)) = next {
            let released = self.rows.memory.write().release_before(next);
            drop(released);
            worker.flush = Some(flush);
        } else {
            let released = self.rows.memory.write().release_oldest();
            drop(released);
            let mut state = self.checkpointer.lock();
            state.written_index = state.written_index.max(flush.marker.index);
        }
        Ok(())
    }

    /// Stops the checkpointer and waits until it has ended.
    pub(crate) fn stop(&self, how: Stop) {
        let mut state = self.checkpointer.lock();
        if state.stop == Stop::No {
            state.stop = how;
        }
        self.notify(&mut state);
        drop(state);
        drop(self.wait_while(|state| !state.stopped));
        self.capacity.notify_waiters();
    }

    /// Requests a checkpoint.
    pub(crate) fn request_checkpoint(&self) {
        let mut state = self.checkpointer.lock();
        if !state.requested {
            state.requested = true;
            self.notify(&mut state);
        }
    }
}
