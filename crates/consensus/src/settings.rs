//! Settings of a Raft group. They bound every queue and batch, in bytes where it contains bytes.

use granary_encryption::Cipher;
use granary_proto::MESSAGE_LEN_MAX;

use crate::Error;

/// How many heartbeat intervals a follower has to respond to a Raft heartbeat.
pub(crate) const RAFT_HEARTBEAT_TICKS: u64 = 3;

/// Settings of a Raft group. The defaults suit a dozen groups on three nodes that share two busy cores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Encrypts the Raft log and the snapshot files.
    pub cipher: Option<Cipher>,
    /// The interval between a leader's heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// The shortest time without a heartbeat after which a follower starts an election, in milliseconds. It begins when
    /// the lease (`election_max_ms`) that a follower grants its leader has ended, so a silent leader is replaced after
    /// `election_max_ms + election_min_ms` at the earliest. A leader that is found to have failed or to hang is
    /// replaced sooner.
    pub election_min_ms: u64,
    /// The longest such time, which is also the length of the leader's lease, in milliseconds.
    pub election_max_ms: u64,
    /// The number of entries between two snapshots.
    pub snapshot_after_entries: u64,
    /// A snapshot up to this size, in bytes, is taken as soon as the number of entries requires one. A larger snapshot
    /// waits until about as many bytes of commands were applied as the last one has, so that snapshots at most double
    /// the bytes written.
    pub snapshot_free_bytes: u64,
    /// The most entries that stay in the log although a snapshot covers them, for a member that lacks them or for the
    /// fallback snapshot. A leader keeps more if its state is larger than `snapshot_free_bytes`.
    pub log_entries_kept: u64,
    /// The same limit in bytes.
    pub log_bytes_kept: u64,
    /// Whether the replica begins as after [`crate::Group::keep_log_for_backup`].
    pub keeps_log_for_backup: bool,
    /// How many entries may stay for the backup, if that is more than `log_entries_kept`. `log_bytes_kept` holds too.
    pub backup_entries_kept: u64,
    /// When this many bytes of commands were applied since the last snapshot, and twice as many as its file has, the next
    /// one is taken, whatever the number of entries. This bounds what a start replays.
    pub log_bytes_max: u64,
    /// The timeout for transferring and installing a small snapshot, in milliseconds. It grows with the size.
    pub snapshot_timeout_ms: u64,
    /// The highest rate at which a leader sends one snapshot.
    pub snapshot_bytes_per_second: u64,
    /// The timeout for a follower to append and sync entries, in milliseconds.
    pub append_timeout_ms: u64,
    /// The maximum size of the entries in one request to a follower, in bytes. A larger entry is sent alone.
    pub append_bytes_max: usize,
    /// The size of one file of the Raft log, in bytes. The entries of the newest file are in memory, and all files are
    /// open.
    pub log_chunk_bytes: usize,
    /// The newest entries up to this size, in bytes, are always in memory. Older ones that a follower lacks are read
    /// from disk.
    pub log_cache_bytes: usize,
    /// The number of newest entries that are cached.
    pub log_cache_entries: usize,
    /// The maximum length of a command, in bytes. With the overhead of its entry it fits into one message between
    /// nodes.
    pub command_bytes_max: usize,
    /// The maximum size of the proposals in flight, in bytes. A short command counts as 4 KiB.
    pub proposals_bytes_max: usize,
    /// How long `propose` waits for an outcome, in milliseconds. After that the outcome is unknown.
    pub propose_timeout_ms: u64,
    /// The number of reads that may wait for the next ReadIndex round.
    pub reads_queued_max: usize,
    /// The timeout of a ReadIndex round, in milliseconds.
    pub read_round_timeout_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cipher: None,
            heartbeat_ms: 300,
            election_min_ms: 1_500,
            election_max_ms: 3_000,
            snapshot_after_entries: 20_000,
            snapshot_free_bytes: 16 << 20,
            log_entries_kept: 25_000,
            log_bytes_kept: 256 << 20,
            keeps_log_for_backup: false,
            backup_entries_kept: 0,
            log_bytes_max: 48 << 20,
            snapshot_timeout_ms: 600_000,
            snapshot_bytes_per_second: 64 << 20,
            append_timeout_ms: 5_000,
            append_bytes_max: 4 << 20,
            log_chunk_bytes: 8 << 20,
            log_cache_bytes: 2 << 20,
            log_cache_entries: 4_096,
            command_bytes_max: MESSAGE_LEN_MAX / 4 * 3,
            proposals_bytes_max: 64 << 20,
            propose_timeout_ms: 10_000,
            reads_queued_max: 16_384,
            read_round_timeout_ms: 2_000,
        }
    }
}

impl Settings {
    /// openraft's heartbeat interval, which is also its timeout for a heartbeat. A busy node needs longer than
    /// `heartbeat_ms` to respond, and a group at rest takes no write until a response was in time. As an interval it
    /// only matters without coalesced heartbeats.
    fn raft_heartbeat_ms(&self) -> u64 {
        (RAFT_HEARTBEAT_TICKS * self.heartbeat_ms).min(self.election_min_ms * 2 / 3).max(self.heartbeat_ms)
    }

    /// openraft's configuration.
    ///
    /// # Errors
    /// [`Error::Settings`] if the times do not fit together or a limit is zero.
    pub(crate) fn raft_config(&self, name: String) -> Result<openraft::Config, Error> {
        if self.command_bytes_max + self.append_bytes_max > MESSAGE_LEN_MAX - (64 << 10) {
            return Err(Error::Settings("an entry and a request together exceed the longest message".to_owned()));
        }
        if self.proposals_bytes_max < self.command_bytes_max {
            return Err(Error::Settings("the longest command exceeds the budget for proposals".to_owned()));
        }
        let config = openraft::Config {
            cluster_name: name,
            heartbeat_interval: self.raft_heartbeat_ms(),
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            install_snapshot_timeout: self.snapshot_timeout_ms,
            // The log store limits requests by bytes. This only limits the number of tiny entries.
            max_payload_entries: 2_048,
            max_append_entries: Some(4_096),
            // Only determines when a new learner counts as caught up.
            replication_lag_threshold: self.snapshot_after_entries.max(1_000),
            // `group::compaction` decides on snapshots and purges.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            enable_pre_vote: Some(true),
            // openraft's default is true. A restarted leader must be elected again, because its state machine may be
            // behind what it acknowledged before.
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(false),
            backoff: Some("100ms 200ms 400ms ...2s".to_owned()),
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| Error::Settings(error.to_string()))
    }
}
