//! Seals segments of a shard's change log by size and age, and opens the slots of a new shard.

use std::num::NonZero;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::convert::stream_to_wire;
use granary_proto::internal::{self, shard_command::Command};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::Settings;
use crate::replica::Replica;

/// The epoch of a new slot.
const FIRST_EPOCH: u64 = 1;

/// Each seal is a Raft entry. So the interval is multiplied by the number of replicas on the node, divided by this.
const REPLICAS_PER_INTERVAL: usize = 16;
/// How many segments a node seals at a time because of their age. After a bulk load all shards are due together, and the writes of
/// clients must not wait behind them.
pub(crate) const CONCURRENT_SEALS: usize = 2;
/// A proposal that takes longer lets the next one begin, because its group may have lost its majority.
const SEAL_STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs at every replica, and proposes commands while it leads.
pub(crate) struct SegmentSealer {
    replica: Arc<Replica>,
    slots: Vec<u32>,
    seal_interval: Duration,
    seal_bytes: u64,
    /// The open segment, identified by the last event sealed before it, and since when this replica has seen events in
    /// it.
    open_since: Option<(u64, Instant)>,
}

impl SegmentSealer {
    /// `slots` are the shard's slots according to the catalog. The leader opens them if the shard has none yet.
    pub(crate) fn new(replica: Arc<Replica>, slots: Vec<u32>, node_replicas: usize, settings: &Settings) -> Self {
        let factor = u32::try_from((node_replicas / REPLICAS_PER_INTERVAL).clamp(1, 16)).expect("at most 16");
        let (seal_interval, seal_bytes) = (factor * settings.seal_interval, settings.seal_bytes);
        Self { replica, slots, seal_interval, seal_bytes, open_since: None }
    }

    /// Runs until the process shuts down. The sealers of a node share `permits`.
    pub(crate) async fn run(mut self, permits: Arc<Semaphore>) {
        let mut applied = self.replica.group().applied();
        let tick = (self.seal_interval / 4).clamp(Duration::from_millis(10), Duration::from_millis(250));
        while self.replica.next_turn_as_leader(tick).await {
            applied.mark_unchanged();
            let result = match self.next_command() {
                Some(seal @ Command::Seal(_)) if !self.is_segment_full() => {
                    in_turn(&permits, self.replica.propose(seal)).await
                }
                Some(command) => self.replica.propose(command).await,
                // Without events there is nothing to do until an entry is applied.
                None if self.open_since.is_none() && applied.changed().await.is_err() => return,
                None => continue,
            };
            if let Err(error) = result {
                // This replica no longer leads, or there is no quorum: the next leader proposes it again.
                tracing::debug!(shard = %self.replica.shard(), %error, "leader task could not be proposed");
            }
        }
    }

    fn next_command(&mut self) -> Option<Command> {
        let store = self.replica.store();
        if self.open_since.is_none() && !store.has_slots() && !self.slots.is_empty() {
            return Some(Command::OpenSlots(internal::OpenSlots {
                slots: self.slots.clone(),
                epoch: FIRST_EPOCH,
                stream: Some(stream_to_wire(self.replica.stream())),
            }));
        }
        if store.open_segment().events == 0 {
            self.open_since = None;
            return None;
        }
        // Measured by this process's monotonic clock: stamps may be ahead of it if an earlier leader's clock was.
        let (now, sealed) = (self.replica.runtime().instant(), store.change_log().sealed_sequence);
        let since = match self.open_since {
            Some((segment, since)) if segment == sealed => since,
            _ => {
                self.open_since = Some((sealed, now));
                now
            }
        };
        let seal = self.is_segment_full() || now.duration_since(since) >= self.seal_interval;
        seal.then(|| Command::Seal(internal::SealSegment { stamp: self.replica.runtime().now_nanos() }))
    }

    fn is_segment_full(&self) -> bool {
        let store = self.replica.store();
        // The compactor must have something to read long before the change log is full.
        let seal_bytes = NonZero::new(store.change_log_budget()).map_or(u64::MAX, |budget| budget.get() / 4);
        store.open_segment().bytes >= self.seal_bytes.min(seal_bytes)
    }
}

/// Runs a proposal with one of the permits, which it keeps for at most [`SEAL_STALL_TIMEOUT`].
async fn in_turn<T>(permits: &Semaphore, proposal: impl Future<Output = T>) -> T {
    let (permit, mut proposal) = (permits.acquire().await, pin!(proposal));
    if let Ok(outcome) = tokio::time::timeout(SEAL_STALL_TIMEOUT, &mut proposal).await {
        return outcome;
    }
    drop(permit);
    proposal.await
}
