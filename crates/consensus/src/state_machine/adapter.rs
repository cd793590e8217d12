//! Adapts the [`StateMachine`] port and the group's snapshot files to openraft's state machine.
//!
//! Entries are applied one by one, in order, each after the port has capacity for it. That bounds the memory of the
//! port and slows proposers down. The port keeps the state. This adapter keeps the last applied log id and the
//! membership, which every snapshot file contains. The applied index is published before a proposal is acknowledged, so
//! that a read which waits for that index sees the proposal's effect.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{Stream, TryStreamExt};
use granary_runtime::Runtime;
use granary_types::with_causes;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::codec::StoredPayload;
use crate::snapshot::{SnapshotFile, SnapshotStore};
use crate::stats::Stats;
use crate::type_config::{LogId, Reply, SnapshotMeta, StoredMembership, TypeConfig};
use crate::{Settings, SnapshotSource, StateMachine};

/// After this many bytes of commands the task yields its thread, which is after about 0.2 ms of work.
const BYTES_PER_YIELD: usize = 16 << 10;

/// The most bytes that a deferred snapshot waits for, however large the last snapshot was.
const SNAPSHOT_DEFER_BYTES_MAX: u64 = 1 << 30;
/// A shorter command counts as this long when a snapshot is deferred.
const ENTRY_BYTES_MIN: usize = 2 << 10;

type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// The state machine that openraft drives.
#[derive(Debug)]
pub struct StateMachineAdapter {
    port: Arc<dyn StateMachine>,
    snapshots: Arc<SnapshotStore>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    applied: watch::Sender<u64>,
    stats: Arc<Stats>,
    runtime: Runtime,
    settings: Settings,
    bytes_since_snapshot: u64,
    snapshot_requested: Arc<AtomicBool>,
    /// Notified each time `bytes_since_snapshot` reaches `log_snapshot_at`.
    log_grown: Arc<Notify>,
    log_snapshot_at: u64,
}

impl StateMachineAdapter {
    /// Restores the port from the newest valid snapshot file, if there is one. Blocks.
    ///
    /// # Errors
    /// If the port cannot be restored.
    pub fn restore(port: Arc<dyn StateMachine>, snapshots: Arc<SnapshotStore>) -> io::Result<Self> {
        let settings = Settings { snapshot_free_bytes: 0, ..Settings::default() };
        Self::restore_with_stats(port, snapshots, Arc::default(), settings, Runtime::system())
    }

    pub(crate) fn restore_with_stats(
        port: Arc<dyn StateMachine>,
        snapshots: Arc<SnapshotStore>,
        stats: Arc<Stats>,
        settings: Settings,
        runtime: Runtime,
    ) -> io::Result<Self> {
        let (applied, _) = watch::channel(0);
        let mut adapter = Self {
            port,
            snapshots,
            last_applied: None,
            membership: StoredMembership::default(),
            applied,
            stats,
            runtime,
            settings,
            bytes_since_snapshot: 0,
            snapshot_requested: Arc::default(),
            log_grown: Arc::default(),
            log_snapshot_at: 0,
        };
        adapter.reset_byte_count();
        if let Some(newest) = adapter.snapshots.newest() {
            adapter.port.restore(newest.meta().last_log_id.map_or(0, |id| id.index), true, &mut newest.body())?;
            adapter.set_state(newest.meta());
        }
        Ok(adapter)
    }

    /// The index of the last applied entry; 0 before the first.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    async fn wait_for_port_capacity(&self) -> io::Result<()> {
        tokio::select! {
            biased;
            () = self.port.wait_for_capacity() => Ok(()),
            () = self.runtime.shutdown_begun() => Err(io::Error::other("group stopped before an entry was applied")),
        }
    }

    fn set_state(&mut self, meta: &SnapshotMeta) {
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.reset_byte_count();
        self.applied.send_replace(meta.last_log_id.map_or(0, |id| id.index));
    }

    /// Set this flag to have the next snapshot taken, no matter how little was applied since the last one.
    pub(crate) fn snapshot_requested(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.snapshot_requested)
    }

    /// Notified when the log has grown so long that a snapshot is due.
    pub(crate) fn log_grown(&self) -> Arc<Notify> {
        Arc::clone(&self.log_grown)
    }

    /// Whether enough was applied since the last snapshot to be worth another one of that size.
    fn snapshot_is_due(&self) -> bool {
        let wanted = self.snapshot_requested.swap(false, Ordering::Relaxed);
        wanted || self.bytes_since_snapshot >= self.snapshot_defer_bytes()
    }

    /// The number of bytes to apply before the next snapshot.
    fn snapshot_defer_bytes(&self) -> u64 {
        let last = self.snapshots.newest().map_or(0, |newest| newest.file_len());
        if last <= self.settings.snapshot_free_bytes { 0 } else { last.min(SNAPSHOT_DEFER_BYTES_MAX) }
    }

    /// Called when a snapshot begins or was loaded.
    fn reset_byte_count(&mut self) {
        self.bytes_since_snapshot = 0;
        self.log_snapshot_at = self.snapshot_defer_bytes().max(self.settings.log_bytes_max);
    }

    fn count_bytes(&mut self, len: usize) {
        // The index of the Raft log takes memory for each entry, however short.
        self.bytes_since_snapshot += len.max(ENTRY_BYTES_MIN) as u64;
        if self.bytes_since_snapshot >= self.log_snapshot_at {
            self.log_snapshot_at = self.bytes_since_snapshot + self.settings.log_bytes_max;
            self.log_grown.notify_one();
        }
    }

    fn pin(&mut self) -> io::Result<SnapshotBuilder> {
        let source = self.port.snapshot()?;
        let index = self.last_applied.map_or(0, |id| id.index);
        if source.index() > index {
            // The port kept a newer state of its own when it restarted, and these entries are still being applied
            // again.
            return Err(io::Error::other(format!(
                "state is ahead of the entries applied since the start: state={} applied={index}",
                source.index()
            )));
        }
        self.reset_byte_count();
        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        Ok(SnapshotBuilder {
            snapshots: Arc::clone(&self.snapshots),
            stats: Arc::clone(&self.stats),
            runtime: self.runtime.clone(),
            meta,
            source: Mutex::new(Some(Ok(source))),
        })
    }

    fn builder_or_error(&mut self) -> SnapshotBuilder {
        self.pin().unwrap_or_else(|error| SnapshotBuilder {
            snapshots: Arc::clone(&self.snapshots),
            stats: Arc::clone(&self.stats),
            runtime: self.runtime.clone(),
            meta: SnapshotMeta::default(),
            source: Mutex::new(Some(Err(error))),
        })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut since_yield = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            let len = StoredPayload::len(&entry.payload);
            self.count_bytes(len);
            let log_id = entry.log_id();
            let reply = match entry.payload {
                EntryPayload::Blank => Reply::default(),
                EntryPayload::Normal(command) => {
                    self.wait_for_port_capacity().await?;
                    self.stats.commands_applied.add(1);
                    Reply(self.port.apply(log_id.index, &command.0)?)
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(log_id), membership);
                    Reply::default()
                }
            };
            self.last_applied = Some(log_id);
            self.applied.send_replace(log_id.index);
            if let Some(responder) = responder {
                responder.send(reply);
            }
            // A long run of entries must not keep heartbeats and reads from the thread.
            since_yield += len;
            if since_yield >= BYTES_PER_YIELD {
                since_yield = 0;
                tokio::task::yield_now().await;
            } else {
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if force {
            return Some(self.builder_or_error());
        }
        if !self.snapshot_is_due() {
            return None;
        }
        self.pin().inspect_err(|error| tracing::warn!(%error, "snapshot is deferred")).ok()
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.builder_or_error()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let (port, snapshots) = (Arc::clone(&self.port), Arc::clone(&self.snapshots));
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let install = move || {
            let installed = snapshots.install(&snapshot)?;
            port.restore(index, false, &mut installed.body())
        };
        self.runtime.blocking(install).await??;
        // Counted before the index is published, so that the count includes every snapshot whose index is visible.
        self.stats.snapshots_installed.add(1);
        self.set_state(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.snapshots.newest().map(raft_snapshot))
    }
}

/// Writes a pinned state to a file.
pub struct SnapshotBuilder {
    snapshots: Arc<SnapshotStore>,
    stats: Arc<Stats>,
    runtime: Runtime,
    meta: SnapshotMeta,
    // The mutex only makes it `Sync`.
    source: Mutex<Option<io::Result<Box<dyn SnapshotSource>>>>,
}

impl std::fmt::Debug for SnapshotBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotBuilder").field("meta", &self.meta).finish_non_exhaustive()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    /// Writes the file on a blocking thread. All replicas of a node grow at a similar rate and need their snapshots at
    /// about the same time, so they are written one after the other.
    ///
    /// If this fails and there is an older snapshot, that one is returned. Nothing more is purged then, and the next
    /// entries cause another attempt.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let source = self.source.get_mut().take().ok_or_else(|| io::Error::other("snapshot was built already"))?;
        let (snapshots, meta) = (Arc::clone(&self.snapshots), self.meta.clone());
        let written = match source {
            Ok(source) => {
                let write = move || snapshots.write(&meta, |out| source.write_to(out));
                self.runtime.blocking_serialized(write).await.flatten()
            }
            Err(error) => Err(error),
        };
        match written {
            Ok(file) => {
                self.stats.snapshots_built.add(1);
                self.stats.snapshot_bytes_built.add(file.file_len());
                Ok(raft_snapshot(file))
            }
            Err(error) => {
                self.stats.snapshots_failed.add(1);
                tracing::error!(error = with_causes(&error), "snapshot could not be written");
                self.snapshots.newest().map(raft_snapshot).ok_or(error)
            }
        }
    }
}

fn raft_snapshot(file: SnapshotFile) -> RaftSnapshot {
    Snapshot { meta: file.meta().clone(), snapshot: file }
}
