//! Adapts the [`StateMachine`] port and the group's snapshot files to openraft's state machine.
//!
//! Entries are applied one by one, in order, each after the port has capacity for it. That bounds the memory of the
//! port and slows proposers down. The port keeps the state. This adapter keeps the last applied log id and the
//! membership, which every snapshot file contains. The applied index is published before a proposal is acknowledged, so
//! that a read which waits for that index sees the proposal's effect.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use granary_runtime::Runtime;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::watch;

use crate::codec::StoredPayload;
use crate::snapshot::policy::SnapshotPolicy;
use crate::snapshot::{SnapshotFile, SnapshotStore};
use crate::stats::Stats;
use crate::type_config::{LogId, Reply, SnapshotMeta, StoredMembership, TypeConfig};
use crate::{Settings, SnapshotSource, StateMachine};

/// openraft with the types of this crate.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachineAdapter>;

/// After this many bytes of commands the task yields its thread, which is after about 0.2 ms of work.
const BYTES_PER_YIELD: usize = 16 << 10;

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
    pub(crate) policy: Arc<SnapshotPolicy>,
}

impl StateMachineAdapter {
    /// An adapter with default settings. `port` must have the state of the newest snapshot, if there is one.
    pub fn new(port: Arc<dyn StateMachine>, snapshots: Arc<SnapshotStore>) -> Self {
        Self::with_stats(port, snapshots, Arc::default(), Settings::default(), Runtime::system())
    }

    pub(crate) fn with_stats(
        port: Arc<dyn StateMachine>,
        snapshots: Arc<SnapshotStore>,
        stats: Arc<Stats>,
        settings: Settings,
        runtime: Runtime,
    ) -> Self {
        let meta = snapshots.newest().map(|newest| newest.meta().clone()).unwrap_or_default();
        let (last_applied, membership) = (meta.last_log_id, meta.last_membership);
        let (applied, _) = watch::channel(last_applied.map_or(0, |id| id.index));
        let policy = Arc::new(SnapshotPolicy::new(settings));
        Self { port, snapshots, last_applied, membership, applied, stats, runtime, policy }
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
        self.policy.reset();
        self.policy.changed.notify_one();
        self.applied.send_replace(meta.last_log_id.map_or(0, |id| id.index));
    }

    /// Pins the state after the last applied entry.
    pub(crate) fn pin(&self) -> io::Result<(SnapshotMeta, Box<dyn SnapshotSource>)> {
        self.policy.reset();
        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        Ok((meta, self.port.snapshot()?))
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
            self.policy.count_entry(len as u64, self.snapshots.newest_len());
            let log_id = entry.log_id();
            let reply = match entry.payload {
                EntryPayload::Blank => Reply::default(),
                EntryPayload::Normal(command) => {
                    let began = self.runtime.instant();
                    self.wait_for_port_capacity().await?;
                    self.stats.commands_applied.add(1);
                    Reply { bytes: self.port.apply(log_id.index, &command.0)?, apply_time: began.elapsed() }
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

    /// The group writes its snapshots itself, because openraft stops if a builder fails. It then triggers this, so that
    /// openraft learns of the file.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        self.snapshots.newest().map(|newest| SnapshotBuilder(Ok(newest)))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let (pinned, snapshots) = (self.pin(), Arc::clone(&self.snapshots));
        let write = move || pinned.and_then(|(meta, source)| snapshots.write(&meta, |out| source.write_to(out)));
        SnapshotBuilder(self.runtime.blocking(write).await.flatten().map_err(Arc::new))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let (port, snapshots) = (Arc::clone(&self.port), Arc::clone(&self.snapshots));
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let install = move || {
            let installed = snapshots.install(&snapshot)?;
            port.restore(index, &mut installed.body())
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

/// Passes a snapshot to openraft that is written already.
#[derive(Debug)]
pub struct SnapshotBuilder(Result<SnapshotFile, Arc<io::Error>>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        self.0.clone().map(raft_snapshot).map_err(io::Error::other)
    }
}

fn raft_snapshot(file: SnapshotFile) -> RaftSnapshot {
    Snapshot { meta: file.meta().clone(), snapshot: file }
}
