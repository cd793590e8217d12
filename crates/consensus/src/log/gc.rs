//! Garbage collection of the Raft log by size: takes snapshots and purges entries so that the log stays short in bytes.
//!
//! openraft counts entries, and an entry with a batch may have a megabyte. The state machine's adapter therefore
//! notifies this task when the applied commands reach [`Settings::log_bytes_max`]. A snapshot is taken then, and of the
//! entries that it covers about `log_bytes_max` are kept.

use std::sync::Arc;

use granary_runtime::{Runtime, TaskKind};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::Notify;

use crate::Settings;
use crate::log::LogStore;
use crate::spec::Raft;
use crate::type_config::{LogId, TypeConfig};

/// Purges one log.
pub(crate) struct LogPurger {
    raft: Raft,
    log: LogStore,
    bytes_max: u64,
    /// Notified each time the log has grown by `bytes_max` since the last snapshot.
    log_grown: Arc<Notify>,
    runtime: Runtime,
}

impl LogPurger {
    pub(crate) fn new(
        raft: &Raft,
        log: &LogStore,
        log_grown: Arc<Notify>,
        settings: &Settings,
        runtime: &Runtime,
    ) -> Self {
        let (raft, log, runtime) = (raft.clone(), log.clone(), runtime.clone());
        Self { raft, log, bytes_max: settings.log_bytes_max, log_grown, runtime }
    }

    /// Purges the log in a task, until the group stops.
    pub(crate) fn start(self) {
        let runtime = self.runtime.clone();
        self.runtime.clone().spawn(TaskKind::Request, "raft log purge", async move {
            tokio::select! {
                // An error means that openraft has stopped, which is reported elsewhere.
                _ = self.run() => {}
                () = runtime.shutdown_begun() => {}
            }
        });
    }

    async fn run(self) -> Result<(), Fatal<TypeConfig>> {
        loop {
            self.log_grown.notified().await;
            let last = self.raft.metrics().borrow_watched().snapshot;
            self.raft.trigger().snapshot().await?;
            let mut metrics = self.raft.metrics();
            tokio::select! {
                taken = metrics.wait_until(|metrics| metrics.snapshot > last) => {
                    if taken.is_err() {
                        return Ok(());
                    }
                    self.purge().await?;
                }
                // The snapshot was deferred or failed, and is due again.
                () = self.log_grown.notified() => self.log_grown.notify_one(),
            }
        }
    }

    async fn purge(&self) -> Result<(), Fatal<TypeConfig>> {
        let index = |log_id: Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
        let (purged, snapshot, last) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (index(metrics.purged), index(metrics.snapshot), metrics.last_log_index.unwrap_or(0))
        };
        let entry_bytes = self.log.bytes_on_disk() / last.saturating_sub(purged).max(1);
        let upto = snapshot.saturating_sub(self.bytes_max / entry_bytes.max(1));
        if upto > purged { self.raft.trigger().purge_log(upto).await } else { Ok(()) }
    }
}
