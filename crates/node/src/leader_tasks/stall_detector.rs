//! Detects disk stalls of a leader, and transfers leadership to another replica.
//!
//! Raft makes progress without that disk: the followers are a majority, and commit entries that the leader itself
//! cannot sync. But such a leader keeps in memory what it cannot write, stops answering once that memory is full, and
//! would still remain the leader, because it sends heartbeats. Safety does not depend on this.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::Metrics;
use crate::replica::Replica;

/// How many times a leader is checked within the time that it may stall.
const CHECKS_PER_TIMEOUT: u32 = 8;

/// The progress of a leader at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LeaderProgress {
    /// The position in its Raft log up to which a sync was requested.
    pub(crate) log_requested: u64,
    /// The position up to which the log was synced.
    pub(crate) log_synced: u64,
    /// The last committed entry.
    pub(crate) committed: u64,
    /// The last entry that this replica has applied.
    pub(crate) applied: u64,
}

/// What has stalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stall {
    /// A sync of the Raft log does not finish, and the followers commit without this replica.
    LogSync,
    /// Committed entries are not applied: the memtable is full, and the engine accepts no writes.
    Apply,
}

impl Stall {
    /// The value of the metric's label.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::LogSync => "log_sync_stall",
            Self::Apply => "apply_stall",
        }
    }
}

/// A position that should advance, and since when it has not.
#[derive(Debug, Default)]
struct ProgressMark {
    position: u64,
    /// When it stopped advancing, and the last committed entry at that time.
    since: Option<(Instant, u64)>,
}

impl ProgressMark {
    /// How long `position` has been the same although it is below `target`, and the last committed entry when that
    /// began. `None` if it has reached `target`.
    fn check(&mut self, now: Instant, position: u64, target: u64, committed: u64) -> Option<(Duration, u64)> {
        if position >= target || position != self.position {
            self.since = None;
        }
        self.position = position;
        if position >= target {
            return None;
        }
        let (since, committed) = *self.since.get_or_insert((now, committed));
        Some((now.duration_since(since), committed))
    }
}

/// Detects stalls from a series of [`LeaderProgress`].
#[derive(Debug)]
pub(crate) struct StallDetector {
    timeout: Duration,
    log: ProgressMark,
    apply: ProgressMark,
}

impl StallDetector {
    /// Reports what makes no progress for `timeout`.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, log: ProgressMark::default(), apply: ProgressMark::default() }
    }

    /// Starts over, because the replica does not lead.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.timeout);
    }

    /// Returns what has stalled for the whole timeout, if anything has, and then starts over: a stall that lasts is
    /// reported once per timeout. A log that does not sync is no reason for a transfer if nothing is committed either:
    /// then a majority has stalled, and another replica would lead no better.
    pub(crate) fn check(&mut self, now: Instant, progress: LeaderProgress) -> Option<Stall> {
        let log = self.log.check(now, progress.log_synced, progress.log_requested, progress.committed);
        let apply = self.apply.check(now, progress.applied, progress.committed, progress.committed);
        let stall = match (log, apply) {
            (_, Some((time, _))) if time >= self.timeout => Stall::Apply,
            (Some((time, before)), _) if time >= self.timeout && progress.committed > before => Stall::LogSync,
            _ => return None,
        };
        self.reset();
        Some(stall)
    }
}

/// Checks one replica, and transfers its leadership when its disk has stalled. A task of its own: a task that waits for
/// an entry to be applied cannot see that none is.
pub(crate) struct StallMonitor {
    replica: Arc<Replica>,
    detector: StallDetector,
    metrics: Arc<Metrics>,
}

impl StallMonitor {
    /// Transfers leadership after `timeout` without progress.
    pub(crate) fn new(replica: Arc<Replica>, timeout: Duration, metrics: Arc<Metrics>) -> Self {
        Self { replica, detector: StallDetector::new(timeout), metrics }
    }

    /// Runs until the process shuts down.
    pub(crate) async fn run(mut self) {
        let runtime = self.replica.runtime().clone();
        let tick = (self.detector.timeout / CHECKS_PER_TIMEOUT).max(Duration::from_millis(10));
        let mut leadership = self.replica.group().leadership();
        while self.replica.next_turn_as_leader(tick).await {
            if leadership.borrow_and_update().has_changed() {
                self.detector.reset();
            }
            self.transfer_if_stalled(runtime.instant()).await;
            // A group at rest cannot stall.
            let group = self.replica.group();
            let is_syncing = || group.synced_log_position() < group.requested_sync_position();
            group.wait_for_status(|status| status.applied < status.last_log || is_syncing()).await;
        }
    }

    async fn transfer_if_stalled(&mut self, now: Instant) {
        let group = self.replica.group();
        let status = group.status();
        let progress = LeaderProgress {
            log_requested: group.requested_sync_position(),
            log_synced: group.synced_log_position(),
            committed: status.committed,
            applied: status.applied,
        };
        let Some(stall) = self.detector.check(now, progress) else { return };
        let (shard, stall) = (self.replica.shard(), stall.name());
        tracing::warn!(%shard, stall, "disk stall detected, transferring leadership");
        if group.transfer_leadership().await {
            self.metrics.leadership_transfers.with_label_values(&[&shard.to_string(), stall]).inc();
        } else {
            tracing::warn!(%shard, stall, "no other replica can take over leadership, this one keeps it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// Checks the progress once a second, and returns the stalls that were reported, with their seconds.
    fn stalls(seconds: u64, progress: impl Fn(u64) -> LeaderProgress) -> Vec<(u64, Stall)> {
        let (start, mut detector) = (Instant::now(), StallDetector::new(TIMEOUT));
        let check = |second| {
            let stall = detector.check(start + Duration::from_secs(second), progress(second));
            stall.map(|stall| (second, stall))
        };
        (0..seconds).filter_map(check).collect()
    }

    #[test]
    fn slow_progress_is_no_stall() {
        let slow = |second| LeaderProgress {
            log_requested: 100 + second,
            log_synced: second / 2,
            committed: second,
            applied: second.saturating_sub(2),
        };
        assert_eq!(stalls(20, slow), []);
        let idle = |_| LeaderProgress { log_requested: 7, log_synced: 7, committed: 7, applied: 7 };
        assert_eq!(stalls(20, idle), []);
    }

    #[test]
    fn log_stall_is_reported_once_per_timeout_while_followers_commit() {
        let hangs = |second| LeaderProgress { log_requested: 10, log_synced: 5, committed: second, applied: second };
        assert_eq!(stalls(8, hangs), [(3, Stall::LogSync), (7, Stall::LogSync)]);
    }

    #[test]
    fn log_stall_is_not_reported_while_nothing_is_committed() {
        let all_hang = |_| LeaderProgress { log_requested: 10, log_synced: 5, committed: 4, applied: 4 };
        assert_eq!(stalls(20, all_hang), []);
    }

    #[test]
    fn leader_that_applies_nothing_is_reported() {
        let full =
            |second| LeaderProgress { log_requested: second, log_synced: second, committed: second.max(1), applied: 0 };
        assert_eq!(stalls(5, full), [(3, Stall::Apply)]);
    }
}
