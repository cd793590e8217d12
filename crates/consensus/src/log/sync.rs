//! Reports that writes to a Raft log are durable. The sync thread of the `raft-log` crate calls a [`SyncCallback`]
//! after each sync. The callback moves the recovery point first, and only then notifies openraft or the task that
//! waits.

use std::fmt;
use std::io;
use std::sync::{Arc, OnceLock, mpsc};

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use crate::codec::{StoredLogId, StoredPayload, StoredVote};
use crate::log::recovery_point::RecoveryPointFile;
use crate::type_config::TypeConfig;

/// The types that the `raft-log` crate stores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogTypes;

impl raft_log::Types for LogTypes {
    type LogId = StoredLogId;
    type LogPayload = StoredPayload;
    type Vote = StoredVote;
    type Callback = SyncCallback;
    type UserData = String;

    fn log_index(log_id: &StoredLogId) -> u64 {
        log_id.0.index
    }

    fn payload_size(payload: &StoredPayload) -> u64 {
        StoredPayload::len(&payload.0) as u64
    }
}

/// The recovery point of a log, and whether the log has failed. Shared with the sync thread.
#[derive(Debug)]
pub(crate) struct SyncState {
    /// A simulated disk needs none.
    pub(crate) recovery_point: Option<RecoveryPointFile>,
    /// The first write or sync that has failed. The log must not be used any more then.
    failure: OnceLock<String>,
}

impl SyncState {
    pub(crate) fn new(recovery_point: Option<RecoveryPointFile>) -> Self {
        Self { recovery_point, failure: OnceLock::new() }
    }

    /// Runs an operation on the files unless one has failed before.
    pub(crate) fn unless_failed(&self, operation: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check_usable()?;
        operation().inspect_err(|error| _ = self.failure.set(error.to_string()))
    }

    pub(crate) fn check_usable(&self) -> io::Result<()> {
        let failed = |why| format!("raft log failed before, its content is unknown until the process restarts: {why}");
        self.failure.get().map_or(Ok(()), |why| Err(io::Error::other(failed(why))))
    }
}

/// The receiver of a sync's result.
pub(crate) enum SyncWaiter {
    Raft(IOFlushed<TypeConfig>),
    Task(oneshot::Sender<io::Result<()>>),
    Thread(mpsc::Sender<io::Result<()>>),
    None,
}

impl fmt::Debug for SyncWaiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SyncWaiter")
    }
}

impl SyncWaiter {
    pub(crate) fn complete(self, result: io::Result<()>) {
        match self {
            Self::Raft(callback) => callback.io_completed(result),
            // The task may have stopped waiting.
            Self::Task(sender) => drop(sender.send(result)),
            Self::Thread(sender) => drop(sender.send(result)),
            Self::None => {}
        }
    }
}

/// Completes the sync of a write up to a position. If it is dropped before the sync, it reports a failure, so that its
/// waiter does not wait forever.
pub(crate) struct SyncCallback(Option<Notify>);

type Notify = Box<dyn FnOnce(io::Result<()>) + Send + Sync>;

impl fmt::Debug for SyncCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SyncCallback").field(&self.0.is_some()).finish()
    }
}

impl SyncCallback {
    pub(crate) fn new(
        state: &Arc<SyncState>,
        end: u64,
        notify: impl FnOnce(io::Result<()>) + Send + Sync + 'static,
    ) -> Self {
        let state = Arc::clone(state);
        Self(Some(Box::new(move |synced| {
            let advance = |()| state.recovery_point.iter().try_for_each(|point| point.advance(end));
            notify(state.unless_failed(|| synced.and_then(advance)))
        })))
    }

    fn complete(&mut self, result: impl FnOnce() -> io::Result<()>) {
        if let Some(notify) = self.0.take() {
            notify(result());
        }
    }
}

impl raft_log::Callback for SyncCallback {
    fn send(mut self, result: io::Result<()>) {
        self.complete(|| result);
    }
}

impl Drop for SyncCallback {
    fn drop(&mut self) {
        self.complete(|| Err(io::Error::other("raft log stopped before the write was synced")));
    }
}
