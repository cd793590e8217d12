//! Admission control for bulk writes: those of ingests, large batches and loads (ADR 23).
//!
//! For example, puts are delayed when a change log has 75 % of its budget, so bulk writes wait from 60 % on. Each resource has
//! such a lower limit. Bulk writes only *wait* for resources that come back by themselves. For the others they are
//! *slowed* to a low rate, so that they are never starved.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use granary_consensus::Group;
use granary_online_store::ShardStore;
use granary_runtime::{MemoryPressure, MemoryUse};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::metrics::Metrics;

/// How long a request waits before it is refused. Far below the routers' timeout for a call.
const WAIT_MAX: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// From this share of a member's memory limit on, bulk writes keep less in memory.
const SCARCE_MEMORY_PERCENT: u64 = 70;
/// The shares of their budgets up to which bulk writes fill the memtable and the change log.
const MEMTABLE_PERCENT: u64 = 75;
const CHANGE_LOG_PERCENT: u64 = 60;
/// Compactors flush a change log at once before it has this share of its budget.
const SHORT_CHANGE_LOG_PERCENT: u64 = 25;
/// About how many bytes of the memtable a byte of a request takes.
const MEMTABLE_FACTOR: u64 = 2;
/// The rate of slowed bulk writes for all replicas of a node together, and the longest pause that results.
const SLOW_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
const SLOW_PAUSE_MAX: Duration = Duration::from_secs(4);
/// The bytes of bulk writes that the followers on a node may have yet to apply, and the least for each of them.
const NODE_LAG_BYTES_MAX: u64 = 48 << 20;
const REPLICA_LAG_BYTES_MIN: u64 = 2 << 20;
/// Bounds the memory for measuring the lag: a request counts as at least this long.
const LAG_REQUEST_BYTES_MIN: u64 = 8 << 10;

/// Admits the bulk writes of one replica, in the order of their arrival.
#[derive(Debug)]
pub(crate) struct BulkAdmission {
    group: Group,
    store: Arc<ShardStore>,
    memory: MemoryUse,
    metrics: Arc<Metrics>,
    turn: Semaphore,
    state: Arc<Mutex<State>>,
}

/// What a request adds to the replicas.
#[derive(Debug, Clone, Copy)]
pub(super) struct BulkRequest {
    pub(super) bytes: u64,
    pub(super) has_events: bool,
    pub(super) has_write_ids: bool,
}

/// Counts an admitted request as in flight. To be dropped after the request's entry was applied.
#[derive(Debug)]
pub(crate) struct BulkPermit {
    state: Arc<Mutex<State>>,
    bytes: u64,
    _queued: OwnedSemaphorePermit,
}

impl Drop for BulkPermit {
    fn drop(&mut self) {
        self.state.lock().in_flight_bytes -= self.bytes;
    }
}

impl BulkAdmission {
    pub(super) fn new(group: Group, store: Arc<ShardStore>, memory: MemoryUse, metrics: Arc<Metrics>) -> Self {
        Self { group, store, memory, metrics, turn: Semaphore::new(1), state: Arc::default() }
    }

    /// Sets how many replicas share the node. Called at regular intervals.
    pub(crate) fn update(&self, node_replicas: usize) {
        self.state.lock().node_replicas = node_replicas as u64;
    }

    /// Sets whether the write ids that cannot be forgotten yet exceed their budget.
    pub(crate) fn set_too_many_write_ids(&self, too_many: bool) {
        self.state.lock().has_too_many_write_ids = too_many;
    }

    /// Whether the change log, with its held events, is longer than it gets while the compactor keeps up.
    pub(crate) fn has_long_change_log(&self) -> bool {
        let usage = Usage {
            change_log_bytes: self.store.change_log_bytes(),
            limits: self.store.settings(),
            ..Usage::default()
        };
        usage.change_log_exceeds(SHORT_CHANGE_LOG_PERCENT, 0)
    }

    /// Waits for a bounded time until the request may be proposed. The error names the resource that is short.
    pub(super) async fn admit(
        &self,
        request: BulkRequest,
        queued: OwnedSemaphorePermit,
    ) -> Result<BulkPermit, &'static str> {
        let runtime = self.group.runtime();
        let deadline = runtime.instant() + WAIT_MAX;
        // Those in front have earlier deadlines.
        let _turn = self.turn.acquire().await.expect("it is never closed");
        while let Err(reason) = self.try_admit(request) {
            let began = runtime.instant();
            if began >= deadline {
                return Err(reason);
            }
            runtime.sleep(POLL_INTERVAL).await;
            self.metrics.bulk_wait_seconds.with_label_values(&[reason]).inc_by(began.elapsed().as_secs_f64());
        }
        Ok(BulkPermit { state: Arc::clone(&self.state), bytes: request.bytes, _queued: queued })
    }

    fn try_admit(&self, request: BulkRequest) -> Result<(), &'static str> {
        let (usage, leads, now) = (self.usage(), self.group.is_elected(), self.group.runtime().instant());
        let mut state = self.state.lock();
        // At a follower the proposal fails, with the leader in its error.
        if leads {
            state.check(request, &usage, now)?;
        }
        state.record(request.bytes, self.group.applied_index(), now);
        Ok(())
    }

    fn usage(&self) -> Usage {
        let followers = self.group.follower_loads();
        let (change_log_bytes, change_log_budget_bytes) = self.store.change_log_without_held();
        Usage {
            memory_percent: followers.iter().map(|load| load.memory_percent).fold(self.memory.percent(), u64::max),
            slowest_applied: followers.iter().map(|load| load.applied_index).min().unwrap_or(u64::MAX),
            memtable_bytes: self.store.memtable_bytes() as u64,
            change_log_bytes,
            limits: granary_online_store::Settings { change_log_budget_bytes, ..self.store.settings() },
        }
    }
}

/// The resources of a shard at one moment. Followers that do not respond are left out.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// The highest among the members.
    memory_percent: u64,
    slowest_applied: u64,
    memtable_bytes: u64,
    change_log_bytes: u64,
    limits: granary_online_store::Settings,
}

impl Usage {
    fn change_log_exceeds(&self, percent: u64, more_bytes: u64) -> bool {
        let budget = self.limits.change_log_budget_bytes;
        budget > 0 && (self.change_log_bytes + more_bytes) * 100 > budget.saturating_mul(percent)
    }
}

#[derive(Debug, Default)]
struct State {
    node_replicas: u64,
    has_too_many_write_ids: bool,
    in_flight_bytes: u64,
    /// When the next request is due at the low rate.
    slow_until: Option<Instant>,
    /// The newest requests, which followers may still lack: the applied index at the admission, and the bytes.
    recent: VecDeque<(u64, u64)>,
    recent_bytes: u64,
    /// A follower that has not applied this index lags.
    lag_index: u64,
}

impl State {
    fn check(&self, request: BulkRequest, usage: &Usage, now: Instant) -> Result<(), &'static str> {
        let (is_alone, bytes) = (self.in_flight_bytes == 0, self.in_flight_bytes + request.bytes);
        let (pressure, is_scarce) =
            (MemoryPressure::of(usage.memory_percent), usage.memory_percent >= SCARCE_MEMORY_PERCENT);
        let has_long_log = request.has_events && usage.change_log_exceeds(SHORT_CHANGE_LOG_PERCENT, 0);
        let fills_log = request.has_events && usage.change_log_exceeds(CHANGE_LOG_PERCENT, bytes);
        let is_checkpoint_due = usage.memtable_bytes >= usage.limits.checkpoint_bytes.max(1) as u64;
        let fills_memtable = usage.memtable_bytes + MEMTABLE_FACTOR * bytes
            > usage.limits.memtable_bytes as u64 / 100 * MEMTABLE_PERCENT;
        match () {
            () if pressure == MemoryPressure::Critical => Err("memory"),
            () if (is_scarce && !is_alone) || (pressure == MemoryPressure::High && has_long_log) => Err("memory"),
            // A request that would never fit goes alone, when waiting would free nothing more.
            () if fills_log && (has_long_log || !is_alone) => Err("change_log"),
            () if fills_memtable && (is_checkpoint_due || !is_alone) => Err("memtable"),
            // The other reasons only slow requests down.
            () if self.slow_until <= Some(now) => Ok(()),
            () if pressure == MemoryPressure::High || (is_scarce && has_long_log) => Err("memory"),
            () if request.has_write_ids && self.has_too_many_write_ids => Err("write_ids"),
            () if usage.slowest_applied < self.lag_index => Err("follower"),
            () => Ok(()),
        }
    }

    fn record(&mut self, bytes: u64, applied_index: u64, now: Instant) {
        let replicas = self.node_replicas.max(1);
        self.in_flight_bytes += bytes;
        let pause = Duration::from_secs_f64((bytes * replicas) as f64 / SLOW_BYTES_PER_SECOND);
        self.slow_until = Some(now + pause.min(SLOW_PAUSE_MAX));

        let counted = bytes.max(LAG_REQUEST_BYTES_MIN);
        self.recent.push_back((applied_index, counted));
        self.recent_bytes += counted;
        while self.recent_bytes > (NODE_LAG_BYTES_MAX / replicas).max(REPLICA_LAG_BYTES_MIN)
            && let Some((index, bytes)) = self.recent.pop_front()
        {
            (self.lag_index, self.recent_bytes) = (index, self.recent_bytes - bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use granary_runtime::Runtime;

    use super::*;

    const MIB: u64 = 1 << 20;
    const INGEST: BulkRequest = BulkRequest { bytes: MIB, has_events: true, has_write_ids: true };
    const LOAD: BulkRequest = BulkRequest { bytes: MIB, has_events: false, has_write_ids: false };

    /// What happens to a request after ten others, which were applied at the indexes 1 to 10.
    fn verdict(request: BulkRequest, change: impl FnOnce(&mut Usage, &mut State)) -> String {
        let (mut state, now) = (State { node_replicas: 12, ..State::default() }, Runtime::system().instant());
        (0..10).for_each(|index| state.record(MIB, index, now));
        state.in_flight_bytes = 0;
        let mut usage = Usage { slowest_applied: 10, ..Usage::default() };
        (usage.limits.memtable_bytes, usage.limits.checkpoint_bytes) = (100 << 20, 25 << 20);
        usage.limits.change_log_budget_bytes = 100 * MIB;
        change(&mut usage, &mut state);
        match [now, now + SLOW_PAUSE_MAX].map(|at| state.check(request, &usage, at)) {
            [Ok(()), _] => "admitted".to_owned(),
            [Err(reason), Ok(())] => format!("slowed by {reason}"),
            [_, Err(reason)] => format!("waits for {reason}"),
        }
    }

    #[tokio::test]
    async fn bulk_writes_leave_room_for_puts() {
        assert_eq!(verdict(INGEST, |it, _| it.change_log_bytes = 59 * MIB), "admitted");
        assert_eq!(verdict(INGEST, |it, _| it.change_log_bytes = 60 * MIB), "waits for change_log");
        assert_eq!(verdict(LOAD, |it, _| it.change_log_bytes = 99 * MIB), "admitted");
        assert_eq!(verdict(LOAD, |it, _| it.memtable_bytes = 73 * MIB), "admitted");
        assert_eq!(verdict(LOAD, |it, _| it.memtable_bytes = 74 * MIB), "waits for memtable");
        assert_eq!(verdict(LOAD, |_, it| it.in_flight_bytes = 37 * MIB), "waits for memtable");
        let with_log =
            |percent| verdict(INGEST, |it, _| (it.memory_percent, it.change_log_bytes) = (percent, 26 * MIB));
        assert_eq!([69, 70, 80].map(with_log), ["admitted", "slowed by memory", "waits for memory"]);
    }

    #[tokio::test]
    async fn bulk_writes_are_not_starved() {
        assert_eq!(verdict(INGEST, |it, _| it.memory_percent = 79), "admitted");
        assert_eq!(verdict(INGEST, |it, _| it.memory_percent = 89), "slowed by memory");
        assert_eq!(verdict(INGEST, |_, it| it.has_too_many_write_ids = true), "slowed by write_ids");
        assert_eq!(verdict(LOAD, |it, _| it.slowest_applied = 5), "admitted");
        assert_eq!(verdict(LOAD, |it, _| it.slowest_applied = 4), "slowed by follower");
        let huge = BulkRequest { bytes: 200 * MIB, ..INGEST };
        assert_eq!(verdict(huge, |it, _| (it.memtable_bytes, it.change_log_bytes) = (24 * MIB, 24 * MIB)), "admitted");
    }
}
