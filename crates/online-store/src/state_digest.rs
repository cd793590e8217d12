//! Digests of a replica's state at recent indexes, by which replicas check that they are consistent (RG-2).
//!
//! Digests are taken at fixed indexes, so that replicas with different applied indexes have some in common. Taking one
//! costs only a copy: apply keeps the state hash and the change log's digest up to date.

use std::collections::VecDeque;

use crate::state_machine::control::Control;

/// A digest is taken after each index that is a multiple of this.
const DIGEST_INTERVAL: u64 = 1_024;
/// How many digests are kept. Replicas that are about 30,000 entries apart can still be compared.
const DIGESTS_KEPT: usize = 32;

/// A summary of a replica's state after one index. Equal on all replicas of the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateDigest {
    /// The index.
    pub index: u64,
    /// The state hash over all rows.
    pub state_hash: u128,
    /// The digest of all segments of the change log ever sealed; `None` where it is not known.
    pub change_log_digest: Option<u128>,
    /// The sequence number of the next event.
    pub next_sequence: u64,
    /// The last write stamp that was assigned.
    pub last_stamp: u64,
    /// How many write ids are remembered.
    pub recent_writes: u64,
}

impl StateDigest {
    /// The digest of the current state at `index`; no entry may have been applied between the applied index and
    /// `index`.
    fn of(control: &Control, index: u64) -> Self {
        Self {
            index,
            state_hash: control.hash.sum,
            change_log_digest: control.change_log.digest(),
            next_sequence: control.change_log.last_sequence() + 1,
            last_stamp: control.last_stamp.0,
            recent_writes: control.recent.len() as u64,
        }
    }

    /// What differs between two digests of the same index; `None` when nothing does, or when the indexes differ.
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let digests = self.change_log_digest.zip(other.change_log_digest);
        match () {
            () if self.index != other.index => None,
            () if self.state_hash != other.state_hash => Some("state hash"),
            () if digests.is_some_and(|(one, other)| one != other) => Some("change log"),
            () if self.next_sequence != other.next_sequence => Some("number of events"),
            () if self.last_stamp != other.last_stamp => Some("last stamp"),
            () if self.recent_writes != other.recent_writes => Some("remembered writes"),
            () => None,
        }
    }
}

/// The newest digests.
#[derive(Debug, Default)]
pub(crate) struct DigestHistory {
    newest: VecDeque<StateDigest>,
}

impl DigestHistory {
    /// Takes a digest if one is due. Must be called before `index` is applied; no entry lies between the last applied
    /// one and `index`.
    pub(crate) fn before_apply(&mut self, index: u64, control: &Control) {
        let at = (index - 1) / DIGEST_INTERVAL * DIGEST_INTERVAL;
        if at < control.applied_index || at == 0 || self.newest.back().is_some_and(|last| last.index >= at) {
            return;
        }
        self.newest.push_back(StateDigest::of(control, at));
        if self.newest.len() > DIGESTS_KEPT {
            self.newest.pop_front();
        }
    }

    /// Removes all digests, because the state was replaced.
    pub(crate) fn clear(&mut self) {
        self.newest.clear();
    }

    /// The digests in ascending order of index. The last one is of the current state.
    pub(crate) fn with_current(&self, control: &Control) -> Vec<StateDigest> {
        let current = StateDigest::of(control, control.applied_index);
        let before = self.newest.iter().filter(|digest| digest.index < control.applied_index);
        before.copied().chain([current]).collect()
    }
}
