//! The sweeper of a shard: frees the rows of expired records (`docs/internals/adr/0014-expiry.md`), and forgets dead cells
//! (`docs/internals/adr/0050-dead-cells.md`).
//!
//! Reads check expiry themselves, so a sweep can be late and slow. The sweepers of a node take turns, and pause after each
//! step. Only a sweeper that falls behind the writes of its shard does neither.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use granary_catalog::CatalogView;
use granary_online_store::{ExpiredRecord, ScanPage, SweepPlan, SweepSettings, SweptGroup};
use granary_proto::convert::write_to_wire;
use granary_proto::internal::{self, DeadCell, ForgetDeadCells, shard_command::Command, write_outcome::Status};
use granary_proto::v12;
use granary_types::{
    Error, ErrorKind, FeatureGroupStatus, Idempotency, NodeId, RecordIdentifier, Targets, Write, WriteId, WriteKind,
};
use prost::Message;
use tokio::sync::Semaphore;

use crate::Metrics;
use crate::local_catalog::LocalCatalog;
use crate::replica::Replica;
use crate::replica::error::{ReplicaError, propose_error, store_error};

const PAGE_CELLS: usize = 4_096;
/// The most removals of an entry, unless the sweeper is behind. Applying them takes a few milliseconds.
const ENTRY_REMOVALS: usize = 512;
/// How many times longer than a scan its pause is. An entry mostly waits for disks, so its pause is shorter.
const SCAN_PAUSE_FACTOR: u32 = 9;
const ENTRY_PAUSE_FACTOR: u32 = 3;
/// The longest pause, and the longest step that keeps the other shards waiting.
const TURN_MAX: Duration = Duration::from_secs(1);
/// A sweeper is behind if it has made fewer removals than this for each new cell. A short-lived record needs two.
const REMOVALS_PER_NEW_CELL: u64 = 4;
/// A scan has found little if it has read more cells than this for each removal.
const CELLS_PER_REMOVAL_MAX: u64 = 32;
/// The rest after a sweep that has found little, for each scanned cell and each replica of the node.
const REST_PER_CELL: Duration = Duration::from_micros(50);
/// How often, and how many times in a row, a sweeper checks whether the change log has room for markers.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(200);
const ROOM_POLLS_MAX: u32 = 600;

/// Sweeps a shard while its replica leads.
pub(super) struct Sweeper {
    pub(super) replica: Arc<Replica>,
    pub(super) node: NodeId,
    pub(super) catalog: Arc<LocalCatalog>,
    pub(super) settings: SweepSettings,
    pub(super) interval: Duration,
    /// One permit for all sweepers of the node.
    pub(super) turn: Arc<Semaphore>,
    pub(super) metrics: Arc<Metrics>,
}

/// The progress of one sweep.
#[derive(Debug, Default)]
struct Sweep {
    cells_at_start: u64,
    scanned: u64,
    expired: u64,
    forgotten: u64,
    /// Whether the sweeper is behind, and its last page had much to remove.
    is_urgent: bool,
    /// How many times in a row the change log has had no room.
    room_polls: u32,
}

impl Sweeper {
    pub(super) async fn run(self) {
        let (store, runtime) = (self.replica.store(), self.replica.runtime());
        let (mut position, mut rests_until, mut rests_below_cells) = (Bytes::new(), runtime.instant(), 0);
        while self.replica.next_turn_as_leader(self.interval).await {
            let (view, cells) = (self.catalog.view(), store.status().cells);
            // A restore counts the cells of its shards.
            let is_paused = store.is_read_only() || view.is_restoring(self.replica.shard());
            if is_paused || (runtime.instant() < rests_until && cells < rests_below_cells) {
                continue;
            }
            let plan = store.plan_sweep(self.settings, runtime.now_nanos(), |id| {
                let group = view.group_by_id(id)?;
                Some(SweptGroup { ttl_seconds: group.ttl_seconds(), has_history: group.offline.is_some() })
            });
            let Some(plan) = plan.map(Arc::new) else { continue };
            let mut sweep = Sweep { cells_at_start: cells, ..Sweep::default() };
            if let Err(error) = self.sweep(&plan, &mut position, &mut sweep).await {
                tracing::debug!(shard = %self.replica.shard(), ?error, "sweep, continuing after the next interval");
            } else if is_little(sweep.expired + sweep.forgotten, sweep.scanned) {
                let of_node = sweep.scanned * view.replicas_on(self.node).count() as u64;
                rests_until = runtime.instant() + REST_PER_CELL * u32::try_from(of_node).unwrap_or(u32::MAX);
                rests_below_cells = cells + sweep.scanned / 4;
            }
        }
    }

    /// Sweeps from `position` to the end of the shard.
    async fn sweep(&self, plan: &Arc<SweepPlan>, position: &mut Bytes, sweep: &mut Sweep) -> Result<(), ReplicaError> {
        while self.replica.leads() && !self.replica.store().is_read_only() {
            let scan = self.scan(Arc::clone(plan), position.clone());
            let ScanPage { expired, dead, cells, last_key } = self.paced(sweep, SCAN_PAUSE_FACTOR, scan).await?;
            sweep.scanned += cells as u64;
            sweep.is_urgent = !is_little((expired.len() + dead.len()) as u64, cells as u64) && self.is_behind(sweep);
            self.forget(dead, sweep).await?;
            self.expire(expired, sweep).await?;
            *position = last_key.unwrap_or_default();
            if position.is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn is_behind(&self, sweep: &Sweep) -> bool {
        let new_cells = (self.replica.store().status().cells + sweep.forgotten).saturating_sub(sweep.cells_at_start);
        sweep.expired + sweep.forgotten < REMOVALS_PER_NEW_CELL * new_cells
    }

    /// Does a step in the node's turn, and then pauses for `pause_factor` times as long as the step took.
    async fn paced<T>(&self, sweep: &Sweep, pause_factor: u32, step: impl Future<Output = T>) -> T {
        if sweep.is_urgent {
            return step.await;
        }
        let (turn, runtime) = (self.turn.acquire().await, self.replica.runtime());
        let (began, mut step) = (runtime.instant(), std::pin::pin!(step));
        let Ok(result) = tokio::time::timeout(TURN_MAX, &mut step).await else {
            drop(turn);
            return step.await;
        };
        runtime.sleep(TURN_MAX.min((runtime.instant() - began) * pause_factor)).await;
        result
    }

    async fn scan(&self, plan: Arc<SweepPlan>, after: Bytes) -> Result<ScanPage, ReplicaError> {
        let store = Arc::clone(self.replica.store());
        self.blocking(move || store.scan_for_sweep(&plan, &after, PAGE_CELLS)).await?.map_err(store_error)
    }

    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, ReplicaError> {
        let result = self.replica.runtime().blocking(work).await;
        result.map_err(|error| ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("sweep: {error}"))))
    }

    async fn forget(&self, mut dead: Vec<DeadCell>, sweep: &mut Sweep) -> Result<(), ReplicaError> {
        while !dead.is_empty() && self.catalog.view().membership().is_formed() {
            let cells = sweep.take_entry(&mut dead, self.replica.entry_bytes_max());
            let (count, stamp) = (cells.len() as u64, self.replica.runtime().now_nanos());
            let proposal = self.replica.propose(Command::ForgetDeadCells(ForgetDeadCells { stamp, cells }));
            self.paced(sweep, ENTRY_PAUSE_FACTOR, proposal).await.map_err(propose_error)?;
            self.metrics.forgotten.with_label_values(&[&self.replica.shard().to_string()]).inc_by(count);
            sweep.forgotten += count;
        }
        Ok(())
    }

    async fn expire(&self, records: Vec<ExpiredRecord>, sweep: &mut Sweep) -> Result<(), ReplicaError> {
        if records.is_empty() {
            return Ok(());
        }
        let (replica, view) = (Arc::clone(&self.replica), self.catalog.view());
        let encode = move || records.into_iter().filter_map(|record| expiry(&replica, &view, record)).collect();
        let mut writes: Vec<_> = self.blocking(encode).await?;
        while !writes.is_empty() {
            let has_markers = writes.iter().any(|write| write.offline);
            let room = if has_markers { self.wait_for_room(sweep).await } else { usize::MAX };
            if room == 0 {
                // Groups without an offline store need not wait for the compactor.
                writes.retain(|write| !write.offline);
                continue;
            }
            let entry = sweep.take_entry(&mut writes, room.min(self.replica.entry_bytes_max()));
            let applied = self.paced(sweep, ENTRY_PAUSE_FACTOR, self.replica.queue().submit(entry)).await?;
            let count = applied.outcomes.iter().filter(|outcome| outcome.status() == Status::Applied).count() as u64;
            self.metrics.expired.with_label_values(&[&self.replica.shard().to_string()]).inc_by(count);
            sweep.expired += count;
        }
        Ok(())
    }

    /// The bytes that markers may add to the change log; 0 if it stays too full. They fill it to a quarter of its budget, or
    /// if the sweeper is behind, to two thirds. That is more than an ingest may use, and less than delays a put.
    async fn wait_for_room(&self, sweep: &mut Sweep) -> usize {
        loop {
            let log = self.replica.store().change_log();
            let budget = if log.budget_bytes == 0 { u64::MAX } else { log.budget_bytes };
            let room = if self.is_behind(sweep) { budget / 3 * 2 } else { budget / 4 }.saturating_sub(log.bytes);
            sweep.room_polls = if room > 0 { 0 } else { sweep.room_polls + 1 };
            if room > 0 || sweep.room_polls > ROOM_POLLS_MAX {
                return usize::try_from(room).unwrap_or(usize::MAX);
            }
            self.replica.runtime().sleep(ROOM_POLL_INTERVAL).await;
        }
    }
}

impl Sweep {
    /// Takes the first removal, and the next ones that fit into `room` bytes.
    fn take_entry<T: Message>(&self, removals: &mut Vec<T>, room: usize) -> Vec<T> {
        let (most, mut bytes) = (if self.is_urgent { PAGE_CELLS } else { ENTRY_REMOVALS }, 0);
        let fitting = removals.iter().take(most).take_while(|removal| {
            bytes += removal.encoded_len();
            bytes <= room
        });
        let count = fitting.count().max(1);
        removals.drain(..count).collect()
    }
}

fn is_little(removals: u64, scanned_cells: u64) -> bool {
    removals * CELLS_PER_REMOVAL_MAX < scanned_cells
}

/// `None` for a record of a deleted feature group, whose marker would belong to no offline table.
fn expiry(replica: &Replica, view: &CatalogView, record: ExpiredRecord) -> Option<internal::Write> {
    let group = view.group_by_id(record.group).filter(|group| group.status == FeatureGroupStatus::Created)?;
    let identifier = RecordIdentifier::new(record.record).ok()?;
    let event_time = record.expires_at.text(group.event_time_feature().kind);
    let row = granary_row::encode_delete(group, &identifier, &event_time);
    let row = row.inspect_err(|error| tracing::error!(%error, group = group.name, "expired record cannot be removed"));
    let id = WriteId(replica.runtime().random_id());
    let write = write_to_wire(&Write {
        id,
        idempotency: Idempotency::of_unique(id),
        stamped_feature: None,
        named: None,
        slot: record.slot,
        epoch: replica.store().owner_epoch(record.slot)?,
        group: record.group,
        record: identifier,
        event_time: record.expires_at,
        kind: WriteKind::Expiry { changed_at: record.changed_at },
        targets: Targets { online: true, offline: group.offline.is_some() },
        invoked_at_us: replica.runtime().now_micros(),
        row: row.ok()?,
        principal: None,
    });
    Some(if view.membership().cluster_version == v12::VERSION { v12::downgrade(write, Vec::new, 0) } else { write })
}
