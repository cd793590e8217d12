//! Log compaction: takes snapshots when the [policy](crate::snapshot::policy) or a caller demands it, and purges the log.
//!
//! An entry is purged when a snapshot covers it and every member has it, which followers learn from their leader's
//! heartbeats. For a member or a backup that lags, and for the fallback snapshot, entries stay up to the policy's limit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use granary_proto::internal::RaftLogId;
use granary_types::with_causes;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;

use super::Group;
use super::quiescence::LeaderContacts;
use crate::Error;
use crate::codec::log_id_to_wire;
use crate::snapshot::{SnapshotError, SnapshotStore};
use crate::type_config::{LogId, TypeConfig};

/// How often a replica checks for work without being notified, while it applies entries and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const REST_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a replacement of the snapshots, if another one is wanted right away.
const REPLACEMENT_BACKOFF: Duration = Duration::from_secs(10);

impl Group {
    /// Sets whether entries stay until [`Self::set_archived_index`] releases them, within the limits of the settings.
    pub fn keep_log_for_backup(&self, keeps: bool) {
        self.inner.archived_index.send_modify(|archived| *archived = keeps.then(|| archived.unwrap_or(0)));
    }

    /// Records that the backup needs no entry up to `index`.
    pub fn set_archived_index(&self, index: u64) {
        self.inner.archived_index.send_modify(|archived| *archived = archived.map(|known| known.max(index)));
    }

    /// Whether [`Self::compact_log`] waits for the backup.
    pub fn awaits_backup(&self) -> bool {
        self.inner.archived_index.receiver_count() > 0
    }

    /// The id of an entry that was applied a moment ago.
    pub fn applied_log_id(&self) -> Option<RaftLogId> {
        self.inner.metrics.borrow_watched().last_applied.as_ref().map(log_id_to_wire)
    }

    /// Whether the log or a snapshot still has something from before the entry at `index`. Lists a directory.
    pub fn keeps_state_before(&self, index: u64) -> bool {
        let oldest = self.snapshots().oldest_index().ok().flatten();
        self.status().purged < index || oldest.is_none_or(|oldest| oldest < index)
    }

    /// Takes a snapshot of a state from after this call began, purges the log up to it, and deletes the older snapshots
    /// and the files that only they refer to. Waits until the backup has the entries, so the caller must limit the time.
    /// [`crate::SharedLog::rewrite`] removes the entries from the disk.
    ///
    /// # Errors
    /// Those of [`Self::trigger_snapshot`].
    pub fn compact_log(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let applied = self.applied_index();
            self.trigger_snapshot().await?;
            let is_archived = |archived: &Option<u64>| archived.is_none_or(|index| index >= applied);
            self.inner.archived_index.subscribe().wait_for(is_archived).await.map(drop).map_err(stopped)?;
            while self.status().purged < applied {
                self.raft().trigger().purge_log(applied).await.map_err(stopped)?;
                let _ = tokio::time::timeout(BUSY_INTERVAL, self.wait_for_status(|now| now.purged >= applied)).await;
            }
            self.remove_files(SnapshotStore::remove_partial).await?;
            self.remove_files(SnapshotStore::keep_only_newest).await
        })
    }

    /// Takes a snapshot, even if none is due or nothing was applied since the last one, and waits until it is durable.
    ///
    /// # Errors
    /// [`Error::Raft`] if the replica stops, [`Error::Io`].
    pub fn trigger_snapshot(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let index = self.write_snapshot().await?;
            while self.status().snapshot < index {
                // openraft ignores this while it handles an earlier request.
                self.raft().trigger().snapshot().await.map_err(stopped)?;
                let _ = tokio::time::timeout(BUSY_INTERVAL, self.wait_for_status(|now| now.snapshot >= index)).await;
            }
            Ok(())
        })
    }

    /// Returns the index of the snapshot.
    async fn write_snapshot(&self) -> Result<u64, Error> {
        let writing = Arc::clone(&self.inner.snapshot_writing).lock_owned().await;
        let pinned = self.raft().with_state_machine(|adapter| Box::pin(ready(adapter.pin()))).await.map_err(stopped)?;
        let (slot, snapshots) = (self.peers().snapshot_write_slot().await, Arc::clone(self.snapshots()));
        let write = move || {
            // The work holds them, because it goes on even if the caller is dropped.
            let _held = (writing, slot);
            pinned.and_then(|(meta, source)| snapshots.write(&meta, |out| source.write_to(out)))
        };
        let written = self.background().blocking(write).await.flatten();
        let written = written.inspect_err(|_| self.stats().snapshots_failed.add(1));
        let file = written.map_err(Error::io("write snapshot", &self.spec().dir))?;
        self.stats().snapshots_built.add(1);
        self.stats().snapshot_bytes_built.add(file.file_len());
        Ok(file.index())
    }

    async fn remove_files(&self, remove: fn(&SnapshotStore) -> Result<(), SnapshotError>) -> Result<(), Error> {
        let snapshots = Arc::clone(self.snapshots());
        let removed = self.background().blocking(move || remove(&snapshots).map_err(io::Error::from)).await;
        removed.flatten().map_err(Error::io("remove old snapshots", &self.spec().dir))
    }

    /// Compacts the log until the replica ends.
    pub(super) async fn run_compaction(self) {
        self.report(self.remove_files(SnapshotStore::clean_up).await);
        let now = || self.runtime().instant();
        let (mut applied, mut applied_at, mut replace_from, mut purged) = (0, now(), now(), 0);
        while !self.has_ended() {
            if applied != self.applied_index() {
                (applied, applied_at) = (self.applied_index(), now());
            }
            if now() >= replace_from && self.snapshots().wants_replacement() {
                self.report(self.replace_snapshots().await);
                replace_from =
                    now() + if self.snapshots().wants_replacement() { REPLACEMENT_BACKOFF } else { REST_INTERVAL };
            }
            self.report(self.snapshot_if_due(now() - applied_at).await);
            if let Some(index) = self.purgeable_index().filter(|index| *index > purged) {
                purged = index;
                self.report(self.raft().trigger().purge_log(index).await.map_err(stopped));
            }
            let interval = if now() < applied_at + REST_INTERVAL { BUSY_INTERVAL } else { REST_INTERVAL };
            let _ =
                tokio::time::timeout(self.runtime().aligned(interval), self.inner.snapshot_policy.changed.notified())
                    .await;
        }
    }

    /// That openraft has stopped is reported elsewhere.
    fn report(&self, result: Result<(), Error>) {
        if let Err(error @ Error::Io { .. }) = result {
            tracing::error!(group = %self.spec().group, error = with_causes(&error), "snapshot could not be written");
        }
    }

    async fn replace_snapshots(&self) -> Result<(), Error> {
        self.trigger_snapshot().await?;
        self.remove_files(SnapshotStore::keep_only_newest).await
    }

    async fn snapshot_if_due(&self, rest: Duration) -> Result<(), Error> {
        let (policy, file_len) = (&self.inner.snapshot_policy, self.snapshots().newest_len());
        let is_due = policy.is_due(file_len);
        if is_due || policy.is_due_at_rest(file_len, rest) {
            self.trigger_snapshot().await?;
        }
        // A replica that advances by the log does not need the rest of an interrupted transfer.
        if is_due && let Ok(_not_receiving) = self.snapshot_receive_slot().try_acquire() {
            self.remove_files(SnapshotStore::remove_partial).await?;
        }
        Ok(())
    }

    /// The index up to which the log can be purged. `None` if it is purged up to the snapshot.
    fn purgeable_index(&self) -> Option<u64> {
        let metrics = self.inner.metrics.borrow_watched();
        let (purged, snapshot) = (index(metrics.purged), index(metrics.snapshot));
        if purged >= snapshot {
            return None;
        }
        let entries = metrics.last_log_index.unwrap_or(0).saturating_sub(purged).max(1);
        let replicated = self.replicated_index(&metrics, &self.inner.contacts.lock());
        let is_catching_up = self.snapshots().is_sending() || self.has_live_member_before(&metrics, snapshot);
        drop(metrics);
        let unneeded = self.snapshots().fallback_index().unwrap_or(snapshot).min(snapshot).min(replicated);

        // A member that is down lags in all groups of a node, whose logs would take too much memory together.
        let state_bytes = if is_catching_up { self.snapshots().state_bytes() } else { 0 };
        let (entry_bytes, settings) = (self.inner.log.bytes_on_disk() / entries, &self.inner.settings);
        let kept = self.inner.snapshot_policy.entries_kept_max(entry_bytes, state_bytes);
        let kept_for_backup = kept.max(settings.backup_entries_kept.min(settings.log_bytes_kept / entry_bytes.max(1)));
        let archived =
            self.inner.archived_index.borrow().unwrap_or(snapshot).max(snapshot.saturating_sub(kept_for_backup));
        Some(unneeded.max(snapshot.saturating_sub(kept)).min(archived))
    }

    /// Whether this replica leads, and a member that responds lacks the entry at `wanted`.
    fn has_live_member_before(&self, metrics: &RaftMetrics<TypeConfig>, wanted: u64) -> bool {
        let (contacts, mut members) = (self.inner.contacts.lock(), metrics.replication.iter().flatten());
        members
            .any(|(member, matched)| index(*matched) < wanted && contacts.has_responded(metrics, *member, self.lease()))
    }

    /// The index up to which no member needs entries. A member that is down and will need a snapshot anyway needs none.
    pub(super) fn replicated_index(&self, metrics: &RaftMetrics<TypeConfig>, contacts: &LeaderContacts) -> u64 {
        let Some(replication) = &metrics.replication else {
            return self.inner.replicated_index.load(Ordering::Relaxed);
        };
        let needs_log = |(member, matched): &(&u64, &Option<LogId>)| {
            matched.is_none()
                || **matched >= metrics.purged
                || contacts.has_responded(metrics, **member, self.lease())
                || self.snapshots().is_sending()
        };
        replication.iter().filter(needs_log).map(|(_, matched)| index(*matched)).min().unwrap_or(0)
    }
}

fn index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index)
}

fn stopped(error: impl std::fmt::Display) -> Error {
    Error::Raft(error.to_string())
}
