//! Decides who starts the next sync of the shared log. One sync runs at a time.
//!
//! A writer that finds the log idle starts the sync itself, which saves the wake-up of a thread. A sync that is requested
//! during another one is started by the log's own thread: the thread that ends a sync must not wait for itself.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub(super) struct SyncTurns {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    Idle,
    Running,
    RunningAndRequested,
    /// The log's thread has the next turn. It also has the first, for the garbage that the log was opened with.
    #[default]
    Due,
    Closed,
}

/// The right to start a sync. Dropped when that sync has ended.
#[derive(Debug)]
pub(super) struct Turn(Arc<SyncTurns>);

impl SyncTurns {
    /// Requests a sync, and returns its turn if the caller must start it.
    pub(super) fn request(self: &Arc<Self>) -> Option<Turn> {
        let mut state = self.state.lock();
        let was_idle = *state == State::Idle;
        *state = match *state {
            State::Idle => State::Running,
            State::Running => State::RunningAndRequested,
            other => other,
        };
        was_idle.then(|| Turn(Arc::clone(self)))
    }

    /// Blocks until the log's thread has a turn. `None` after the log is closed.
    pub(super) fn wait(self: &Arc<Self>) -> Option<Turn> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !matches!(state, State::Due | State::Closed));
        (*state == State::Due).then(|| {
            *state = State::Running;
            Turn(Arc::clone(self))
        })
    }

    pub(super) fn close(&self) {
        *self.state.lock() = State::Closed;
        self.changed.notify_one();
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        match *state {
            State::Running => *state = State::Idle,
            State::RunningAndRequested => {
                *state = State::Due;
                drop(state);
                self.0.changed.notify_one();
            }
            State::Idle | State::Due | State::Closed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_starts_a_sync_only_while_none_runs_or_is_due() {
        let turns = Arc::<SyncTurns>::default();
        drop(turns.wait().expect("the first turn"));
        let running = turns.request().expect("the log is idle");
        assert!(turns.request().is_none() && turns.request().is_none());
        drop(running);
        assert!(turns.request().is_none(), "the thread has the next turn");
        drop(turns.wait().expect("one turn for all three requests"));
        let running = turns.request().expect("the log is idle again");
        turns.close();
        drop(running);
        assert!(turns.request().is_none() && turns.wait().is_none());
    }
}
