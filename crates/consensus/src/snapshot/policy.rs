//! Decides when a replica takes a snapshot, and how much of the log it may keep behind one.
//!
//! A start replays the log since the last snapshot, so snapshots are frequent. Each rule waits longer after a large
//! snapshot file, so that snapshots stay a bounded part of what is written.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Settings;

/// A shorter entry weighs this many bytes, because each takes time to replay and memory in the index of the log.
const ENTRY_WEIGHT_MIN: u64 = 2 << 10;
/// No rule counts on more than this weight of entries, however large the snapshot or the state is.
const WEIGHT_MAX: u64 = 1 << 30;
/// The most that a leader keeps for a member because the state is large.
const KEPT_BYTES_MAX: u64 = 4 << 30;
/// A group at rest takes a snapshot for this part of [`Settings::log_bytes_max`].
const REST_DIVISOR: u64 = 8;
/// A group is at rest after a second without entries, and one more for each this many bytes of its snapshot file.
const FILE_BYTES_PER_REST_SECOND: u64 = 1 << 20;

/// Counts what was applied since the last snapshot. `file_len` is always the length of that snapshot's file.
#[derive(Debug)]
pub(crate) struct SnapshotPolicy {
    settings: Settings,
    applied: Mutex<Applied>,
    /// Notified when a snapshot is due, or was installed.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default, Clone, Copy)]
struct Applied {
    entries: u64,
    bytes: u64,
    weight: u64,
}

impl SnapshotPolicy {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { settings, applied: Mutex::default(), changed: Notify::new() }
    }

    pub(crate) fn count_entry(&self, len: u64, file_len: u64) {
        let mut applied = self.applied.lock();
        applied.entries += 1;
        applied.bytes += len;
        applied.weight += len.max(ENTRY_WEIGHT_MIN);
        drop(applied);
        if self.is_due(file_len) {
            self.changed.notify_one();
        }
    }

    /// Called when a snapshot begins or was restored. One that fails is therefore repeated only after further entries.
    pub(crate) fn reset(&self) {
        *self.applied.lock() = Applied::default();
    }

    pub(crate) fn is_due(&self, file_len: u64) -> bool {
        let (Applied { entries, bytes, weight }, settings) = (*self.applied.lock(), &self.settings);
        let is_cheap = file_len <= settings.snapshot_free_bytes || weight >= file_len.min(WEIGHT_MAX);
        (entries >= settings.snapshot_after_entries.max(1) && is_cheap)
            || bytes > settings.log_bytes_max.max((2 * file_len).min(WEIGHT_MAX))
    }

    /// Whether a snapshot is due in a group that has applied nothing for the time `rest`.
    pub(crate) fn is_due_at_rest(&self, file_len: u64, rest: Duration) -> bool {
        rest.as_secs() > file_len / FILE_BYTES_PER_REST_SECOND
            && self.applied.lock().weight > self.settings.log_bytes_max / REST_DIVISOR
    }

    /// How many entries of `entry_bytes` each may stay behind the snapshot, to save the transfer of `state_bytes`.
    pub(crate) fn entries_kept_max(&self, entry_bytes: u64, state_bytes: u64) -> u64 {
        let worth = if state_bytes > self.settings.snapshot_free_bytes { state_bytes } else { 0 };
        let entries = self.settings.log_entries_kept.max(worth.min(WEIGHT_MAX) / ENTRY_WEIGHT_MIN);
        entries.min(self.settings.log_bytes_kept.max(worth.min(KEPT_BYTES_MAX)) / entry_bytes.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_large_snapshot_file_defers_the_next_one() {
        let entries_until_due = |(len, file_len)| {
            let policy = SnapshotPolicy::new(Settings::default());
            (1..1_000_000).find(|_| {
                policy.count_entry(len, file_len);
                policy.is_due(file_len)
            })
        };
        let entries = [(MIB, MIB), (MIB, 64 * MIB), (100, MIB), (100, 64 * MIB)].map(entries_until_due);
        assert_eq!(entries, [49, 129, 20_000, 32_768].map(Some));
    }

    #[test]
    fn the_kept_log_grows_with_the_state_up_to_a_limit() {
        let (policy, states) = (SnapshotPolicy::new(Settings::default()), [0, 512 * MIB, 50_000 * MIB]);
        assert_eq!(states.map(|state| policy.entries_kept_max(MIB, state)), [256, 512, 4_096]);
        assert_eq!(states.map(|state| policy.entries_kept_max(100, state)), [25_000, 262_144, 524_288]);
    }
}
