//! How much replicated state each member of a group has memory for, in bytes.
//!
//! A follower cannot refuse a command that a majority has committed. So it reports its capacity with every response to
//! the leader, and the leader lets the state grow only as far as every member has room. What the capacity covers is up
//! to the state machine; for a shard it is the change log.
//!
//! Followers also report their load, by which the leader slows bulk writes down.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use granary_proto::internal::ReplicaLoad;
use parking_lot::Mutex;

/// Capacities are at least 1, because 0 stands for "unknown" in messages.
const UNKNOWN: u64 = 0;

/// The capacity of this replica, and those that its followers have reported.
#[derive(Debug)]
pub(crate) struct Capacities {
    own: AtomicU64,
    /// How much of its memory limit this process uses.
    pub(crate) memory_percent: AtomicU64,
    /// By replica.
    followers: Mutex<BTreeMap<u64, Reported>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Reported {
    last: u64,
    largest: u64,
    load: Option<ReplicaLoad>,
}

impl Default for Capacities {
    fn default() -> Self {
        Self { own: AtomicU64::new(UNKNOWN), memory_percent: AtomicU64::new(0), followers: Mutex::default() }
    }
}

impl Capacities {
    pub(crate) fn set_own(&self, bytes: u64) {
        self.own.store(bytes.max(1), Ordering::Relaxed);
    }

    pub(crate) fn own(&self) -> u64 {
        self.own.load(Ordering::Relaxed)
    }

    /// Records what a follower reported.
    pub(crate) fn record(&self, follower: u64, bytes: u64, load: Option<ReplicaLoad>) {
        if bytes != UNKNOWN {
            let mut followers = self.followers.lock();
            let reported = followers.entry(follower).or_default();
            *reported = Reported { last: bytes, largest: reported.largest.max(bytes), load };
        }
    }

    pub(crate) fn load_of(&self, follower: u64) -> Option<ReplicaLoad> {
        self.followers.lock().get(&follower)?.load
    }

    pub(crate) fn forget(&self, is_retired: impl Fn(u64) -> bool) {
        self.followers.lock().retain(|follower, _| !is_retired(*follower));
    }

    /// The smallest capacity of this replica and those of `members` that have reported theirs. `None` if none is known.
    ///
    /// A member that no longer responds counts with the largest capacity that it has reported. Its last report may say
    /// that it was out of memory, and would stop all writes until it is back.
    pub(crate) fn smallest(&self, members: impl Iterator<Item = u64>, responds: impl Fn(u64) -> bool) -> Option<u64> {
        let followers = self.followers.lock();
        let reported = members
            .filter_map(|member| followers.get(&member).map(|it| if responds(member) { it.last } else { it.largest }));
        reported.chain([self.own()].into_iter().filter(|own| *own != UNKNOWN)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_capacities_of_members_count() {
        let capacities = Capacities::default();
        assert_eq!(capacities.smallest([1, 2].into_iter(), |_| true), None);
        capacities.set_own(500);
        capacities.record(2, 400, None);
        capacities.record(3, UNKNOWN, None);
        capacities.record(4, 100, None);
        assert_eq!(capacities.smallest([1, 2, 3].into_iter(), |_| true), Some(400), "4 is no longer a member");
        capacities.record(2, 900, None);
        assert_eq!(capacities.smallest([1, 2, 3].into_iter(), |_| true), Some(500));
    }

    #[test]
    fn a_member_that_ended_without_memory_does_not_stop_writes() {
        let capacities = Capacities::default();
        capacities.set_own(500);
        capacities.record(2, 400, None);
        capacities.record(2, 1, None);
        assert_eq!(capacities.smallest(1..=2, |_| true), Some(1));
        assert_eq!(capacities.smallest(1..=2, |_| false), Some(400));
    }
}
