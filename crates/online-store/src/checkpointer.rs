//! The checkpointer flushes the memtable. It is the only writer of a replica's tree and of its current SSTables.
//!
//! It freezes the memtable when that is large or old enough, and writes its cells ([`flush`]). Apply never waits for
//! that; the checkpointer takes the control lock only to swap a map. In between, it merges SSTables ([`merging`]) and
//! verifies a tree that was attached.
//!
//! A cell costs the tree several times as much as an SSTable. So the tree gets only cells that have settled: while the rows
//! churn, it counts as unverified, and the scan that repairs it waits.
//!
//! It is a state machine: [`Inner::step`] does one bounded piece of each kind of work. It is driven by a thread that
//! stores share ([`thread`]), or by the owner of the store ([`crate::ShardStore::open_stepped`]); in the second case, a
//! function that waits for the checkpointer drives it too. After an error or a panic, the store has failed permanently
//! and the checkpointer ends.
//!
//! Lock order, each optional: worker, control, checkpointer state, and then the locks of the rows. Files and the tree
//! are written while no exclusive lock but the worker's is held, which also keeps the checkpointer from running during a restore.

mod flush;
mod merging;
pub(crate) mod thread;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

use crate::error::Error;
use crate::inner::Inner;
use crate::storage::checkpointer_state::{CheckpointerState, Driver, Worker};

/// With this many SSTables, checkpoints wait for a running merge, and so writes slow down.
const SSTABLES_MAX: usize = 96;
/// The rows churn if this part of them is written in one interval. So a scan reads at most as many times what it repairs.
const CHURN_DIVISOR: u64 = 8;
/// How often a merge that could not begin is tried again.
const MERGE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The result of one step of the checkpointer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It did some work; there may be more.
    Worked,
    /// There is nothing to do before `until`, unless something changes.
    Idle {
        /// When the next step is due; `None` when no step was given the time.
        until: Option<Instant>,
    },
    /// The checkpointer has ended, because the store was closed or dropped, or has failed.
    Ended,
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
        if self.check_usable().is_err() {
            // Other stores may wait for the permit of a merge.
            *worker = Worker::default();
            self.ended();
            return Progress::Ended;
        }
        match catch_unwind(AssertUnwindSafe(|| self.work(&mut worker, now))) {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => {
                let retry_at = now.filter(|_| self.is_merge_due(&worker)).map(|now| now + MERGE_RETRY_INTERVAL);
                return Progress::Idle { until: retry_at.or(worker.flush_at) };
            }
            Ok(Err(error)) => self.fail(error),
            Err(panic) => self.fail(Error::EnginePanicked(panic_text(panic.as_ref()))),
        }
        self.notify(&mut self.checkpointer.lock());
        self.capacity.notify_waiters();
        Progress::Worked
    }

    /// Returns whether there was anything to do.
    fn work(&self, worker: &mut Worker, now: Option<Instant>) -> Result<bool, Error> {
        let is_old = self.ends_interval(worker, now);
        self.freeze_if_due(is_old);
        let merged = self.continue_merges(worker)?;
        let is_stalled = merged && self.rows.sstables().tables.len() >= SSTABLES_MAX;
        let flushed = !is_stalled && self.continue_checkpoint(worker)?;
        Ok(!worker.is_churning && self.continue_verification()? || flushed || merged)
    }

    /// Whether the rows in the memtable are old enough to be written. If so, the next interval begins.
    fn ends_interval(&self, worker: &mut Worker, now: Option<Instant>) -> bool {
        let Some(now) = now else { return false };
        let has_ended = worker.flush_at.is_some_and(|flush_at| now >= flush_at);
        if has_ended || worker.flush_at.is_none() {
            worker.flush_at = Some(now + Duration::from_millis(self.settings().checkpoint_age_ms.max(1)));
        }
        if has_ended {
            worker.is_churning &= self.is_churn(worker.interval_bytes);
            worker.is_at_rest = std::mem::take(&mut worker.interval_bytes) < self.settings().checkpoint_bytes;
            worker.lacks_space = false;
        }
        has_ended
    }

    fn is_churn(&self, interval_bytes: usize) -> bool {
        interval_bytes > self.settings().churn_bytes
            && interval_bytes as u64 > self.rows.sstables().hash.bytes / CHURN_DIVISOR
    }

    fn freeze_if_due(&self, is_old: bool) {
        if self.rows.memory.read().oldest_immutable().is_some() {
            return;
        }
        let is_requested = std::mem::take(&mut self.checkpointer.lock().requested);
        let bytes = self.rows.memory.read().active_bytes();
        if bytes > 0 && (is_requested || is_old || bytes >= self.settings().checkpoint_bytes) {
            // Between two entries, so that the hash is exact.
            let control = self.control.lock();
            self.checkpointer.lock().requested = false;
            self.rows.memory.write().freeze(control.applied_index, control.hash);
        }
    }

    fn continue_verification(&self) -> Result<bool, Error> {
        let cells = self.rows.sstables().hash.cells;
        if self.rows.engine.read().as_ref().is_some_and(|engine| engine.keys.is_oversized_for(cells)) {
            self.rows.verify_tree_again();
        }
        let repaired = match &*self.rows.engine.read() {
            Some(engine) if !engine.is_verified() => engine.verify_next(&self.rows.sstables(), self.step_cells())?,
            _ => return Ok(false),
        };
        self.checkpointer.lock().repaired_cells += repaired;
        Ok(true)
    }

    fn step_cells(&self) -> usize {
        self.settings().checkpoint_step_cells.max(1)
    }

    fn ended(&self) {
        let mut state = self.checkpointer.lock();
        state.stopped = true;
        self.notify(&mut state);
        drop(state);
        self.capacity.notify_waiters();
    }

    /// Waits while `condition` holds and the checkpointer runs. The checkpointer's work must eventually end the condition.
    ///
    /// # Errors
    /// `Closed` or the store's failure.
    pub(crate) fn wait_while(&self, condition: impl Fn(&CheckpointerState) -> bool) -> Result<(), Error> {
        let mut state = self.checkpointer.lock();
        while !state.stopped && condition(&state) {
            match self.driver {
                Driver::Thread { .. } => self.changed.wait(&mut state),
                Driver::Steps => _ = MutexGuard::unlocked(&mut state, || self.step(None)),
            }
        }
        drop(state);
        self.check_usable()
    }

    /// Stops the checkpointer and waits until it has ended.
    pub(crate) fn stop(&self) {
        let mut state = self.checkpointer.lock();
        state.stop = true;
        self.notify(&mut state);
        drop(state);
        drop(self.wait_while(|_| true));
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
