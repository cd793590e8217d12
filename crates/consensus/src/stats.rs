//! Counters of a group, for metrics. They start at zero with the process and only increase.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// The live counters.
        #[derive(Debug, Default)]
        pub(crate) struct Stats {
            $(pub(crate) $name: Counter,)*
        }

        /// The values of the counters at one moment.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct StatsSnapshot {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Stats {
            pub(crate) fn snapshot(&self) -> StatsSnapshot {
                StatsSnapshot { $($name: self.$name.get(),)* }
            }
        }
    };
}

counters! {
    /// Commands that this replica passed to Raft.
    proposals,
    /// The length of those commands in bytes.
    proposal_bytes,
    /// Those commands that failed.
    proposals_failed,
    /// Commands applied to the state machine.
    commands_applied,
    /// ReadIndex rounds.
    read_rounds,
    /// Reads that the rounds served.
    reads_joined,
    /// Rounds that failed or timed out.
    read_rounds_failed,
    /// Requests with entries, sent to followers.
    append_requests,
    /// Entries in those requests.
    append_entries,
    /// Requests without entries, sent to followers. Coalesced heartbeats do not count.
    raft_heartbeats,
    /// Checks whether a silent leader still leads.
    leader_checks,
    /// Checks that found the leader failed, after which this replica started an election before the lease ended.
    leader_failures,
    /// Snapshots written by this replica.
    snapshots_built,
    /// The length of those snapshots in bytes.
    snapshot_bytes_built,
    /// Snapshots that could not be written.
    snapshots_failed,
    /// Complete snapshots sent to other replicas.
    snapshots_sent,
    /// Bytes of snapshots sent.
    snapshot_bytes_sent,
    /// Snapshots received and installed.
    snapshots_installed,
    /// Bytes of snapshots received.
    snapshot_bytes_received,
    /// Transfers that resumed an interrupted one.
    snapshots_resumed,
    /// Damaged chunks of snapshots received.
    snapshot_chunks_refused,
}

/// A counter that only increases.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
