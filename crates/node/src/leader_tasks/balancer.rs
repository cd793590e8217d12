//! The leader balancer: transfers leadership of a shard back to its preferred leader, the first replica that the
//! catalog lists.
//!
//! Load follows leaders, so the catalog orders the replicas such that each node is the preferred leader of about as
//! many shards as any other. While a node is away, other replicas take over, and after a rolling restart one node could
//! be left with all leaders. So a leader that is not the preferred one transfers leadership once the preferred replica
//! has kept up with it for a while. Safety does not depend on this.
//!
//! A preferred replica that leads badly loses its shard again. Each time that happens soon after a transfer, the next
//! transfer waits longer.

use std::sync::Arc;
use std::time::Duration;

use granary_types::ReplicaId;
use tokio::time::Instant;

use crate::Metrics;
use crate::local_catalog::LocalCatalog;
use crate::replica::Replica;

/// How many times a leader checks the preferred replica within the shortest wait.
const CHECKS_PER_WAIT: u32 = 8;
/// The longest wait, as a multiple of the shortest.
const MAX_BACKOFF_FACTOR: u32 = 64;
/// Leadership that comes back within this many waits after a transfer counts as flapping.
const FLAP_WINDOW: u32 = 10;

/// Runs at every replica.
pub(crate) struct LeaderBalancer {
    replica: Arc<Replica>,
    catalog: Arc<LocalCatalog>,
    backoff: TransferBackoff,
    metrics: Arc<Metrics>,
}

impl LeaderBalancer {
    /// Transfers leadership to the preferred replica after it has kept up for `wait`.
    pub(crate) fn new(
        replica: Arc<Replica>,
        catalog: Arc<LocalCatalog>,
        wait: Duration,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self { replica, catalog, backoff: TransferBackoff::new(wait), metrics }
    }

    /// Runs until the process shuts down.
    pub(crate) async fn run(mut self) {
        let runtime = self.replica.runtime().clone();
        let tick = (self.backoff.shortest / CHECKS_PER_WAIT).max(Duration::from_millis(10));
        while !runtime.sleep_or_shutdown(runtime.aligned(tick)).await {
            let group = self.replica.group();
            let ready =
                self.replica.leads().then(|| self.successor()).flatten().filter(|(to, _)| group.is_caught_up(*to));
            let is_over = self.backoff.is_over(runtime.instant(), ready.is_some());
            if let Some((to, _)) = ready.filter(|(_, is_draining)| is_over || *is_draining) {
                let shard = self.replica.shard();
                tracing::info!(%shard, %to, "transferring leadership back to the preferred replica");
                group.transfer_leadership_to(to).await;
                self.metrics.leadership_transfers.with_label_values(&[&shard.to_string(), "preferred_leader"]).inc();
            }
        }
    }

    /// The preferred leader if this replica should give way to it, and whether this replica's node is draining.
    fn successor(&self) -> Option<(ReplicaId, bool)> {
        let view = self.catalog.view();
        let (group, membership) = (view.raft_group(self.replica.shard())?, view.membership());
        let own = group.replicas.iter().find(|entry| entry.replica == self.replica.group().spec().replica)?;
        let preferred = group.replicas.first().filter(|it| *it != own && !membership.draining.contains(&it.node))?;
        let may_move = !membership.is_paused && group.moving.is_none();
        may_move.then_some((preferred.replica, membership.draining.contains(&own.node)))
    }
}

/// How long a leader waits before it transfers leadership to the preferred replica.
#[derive(Debug)]
struct TransferBackoff {
    shortest: Duration,
    wait: Duration,
    ready_since: Option<Instant>,
    last_transfer: Option<Instant>,
}

impl TransferBackoff {
    fn new(shortest: Duration) -> Self {
        Self { shortest, wait: shortest, ready_since: None, last_transfer: None }
    }

    /// Whether the preferred replica has been ready without interruption for the whole wait. If so, the next wait
    /// begins and is twice as long. A transfer that lasted long resets the wait to the shortest.
    fn is_over(&mut self, now: Instant, is_ready: bool) -> bool {
        if !is_ready {
            self.ready_since = None;
            return false;
        }
        if self.ready_since.is_none() && self.last_transfer.is_some_and(|last| now - last > FLAP_WINDOW * self.wait) {
            self.wait = self.shortest;
        }
        let since = *self.ready_since.get_or_insert(now);
        if now - since < self.wait {
            return false;
        }
        self.wait = (2 * self.wait).min(MAX_BACKOFF_FACTOR * self.shortest);
        (self.ready_since, self.last_transfer) = (None, Some(now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which leadership is transferred if this replica gets it back at once each time.
    fn transfers(seconds: u64, is_ready: impl Fn(u64) -> bool) -> Vec<u64> {
        let (start, mut backoff) = (Instant::now(), TransferBackoff::new(Duration::from_secs(10)));
        (0..seconds).filter(|second| backoff.is_over(start + Duration::from_secs(*second), is_ready(*second))).collect()
    }

    #[test]
    fn preferred_replica_must_be_ready_without_interruption() {
        assert_eq!(transfers(60, |second| second != 9 && second < 25), [20]);
        assert_eq!(transfers(60, |second| second % 10 != 0), [0; 0]);
    }

    #[test]
    fn wait_grows_while_leadership_flaps() {
        assert_eq!(transfers(200, |_| true), [10, 31, 72, 153]);
    }

    #[test]
    fn wait_is_reset_after_a_long_leadership() {
        // The preferred replica leads from the 10th second to the 300th: more than ten waits of 20 s.
        assert_eq!(transfers(320, |second| !(11..300).contains(&second)), [10, 310]);
    }
}
