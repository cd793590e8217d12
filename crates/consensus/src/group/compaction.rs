//! Log compaction on request, after which no snapshot or entry of a replica has its earlier state.

use std::time::Duration;

use futures::future::BoxFuture;

use super::Group;
use crate::Error;

/// A snapshot is requested again after this time, because a request is ignored while another snapshot is written.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

impl Group {
    /// Whether the log or a snapshot still has something from before the entry at `index`. Lists a directory.
    pub fn keeps_state_before(&self, index: u64) -> bool {
        let oldest = self.snapshots().oldest_index().ok().flatten();
        self.status().purged < index || oldest.is_none_or(|oldest| oldest < index)
    }

    /// Takes a snapshot of all that is applied, deletes the older ones, and purges the log up to it. The
    /// caller must limit how long it waits. [`crate::SharedLog::rewrite`] removes the entries from the disk.
    ///
    /// # Errors
    /// [`Error::Raft`] if the replica stops, [`Error::Io`].
    pub fn compact_log(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let applied = self.applied_index();
            loop {
                let status = self.status();
                if status.snapshot < applied {
                    self.trigger_snapshot().await?;
                } else if status.purged < applied {
                    self.raft().trigger().purge_log(applied).await.map_err(|error| Error::Raft(error.to_string()))?;
                } else {
                    break;
                }
                tokio::select! {
                    _ = self.wait_for_status(|now| (now.snapshot, now.purged) != (status.snapshot, status.purged)) => {}
                    () = self.runtime().sleep(REQUEST_INTERVAL) => {}
                }
            }
            let snapshots = self.snapshots().clone();
            let removed = self.runtime().blocking(move || Ok(snapshots.keep_only_newest()?)).await;
            removed.flatten().map_err(Error::io("remove old snapshots", &self.spec().dir))
        })
    }
}
