//! Seals segments of a shard's change log by size and age, and opens the slots of a new shard.

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::convert::stream_to_wire;
use granary_proto::internal::{self, shard_command::Command};
use tokio::time::Instant;

use crate::Settings;
use crate::replica::Replica;

/// The epoch of a new slot.
const FIRST_EPOCH: u64 = 1;

/// Each seal is a Raft entry. So the interval is multiplied by the number of replicas on the node, divided by this.
const REPLICAS_PER_INTERVAL: usize = 16;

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

    /// Runs until the process shuts down.
    pub(crate) async fn run(mut self) {
        let mut applied = self.replica.group().applied();
        let tick = (self.seal_interval / 4).clamp(Duration::from_millis(10), Duration::from_millis(250));
        while self.replica.next_turn_as_leader(tick).await {
            applied.mark_unchanged();
            let result = match self.next_command() {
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
        if store.status().slots == 0 {
            return Some(Command::OpenSlots(internal::OpenSlots {
                slots: self.slots.clone(),
                epoch: FIRST_EPOCH,
                stream: Some(stream_to_wire(self.replica.stream())),
            }));
        }
        let open = store.open_segment();
        if open.events == 0 {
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
        // The compactor must have something to read long before the change log is full.
        let seal_bytes = NonZero::new(store.change_log_budget()).map_or(u64::MAX, |budget| budget.get() / 4);
        let seal = open.bytes >= self.seal_bytes.min(seal_bytes) || now.duration_since(since) >= self.seal_interval;
        seal.then(|| Command::Seal(internal::SealSegment { stamp: self.replica.runtime().now_nanos() }))
    }
}
