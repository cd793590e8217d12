//! The index of a shared Raft log: the state of each replica, and which records are still needed.
//!
//! Writing a record and replaying it change the index in the same way ([`Index::apply`]). A record only ever makes
//! earlier ones obsolete, so obsolete records at the beginning of the log can be dropped without any effect.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use granary_proto::internal::{LogRecord, LogState, log_record::Kind};

use crate::codec::{Malformed, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire};
use crate::type_config::{LogId, Vote};

/// What a record weighs in addition to its bytes. Each takes memory, so that many small ones must be collected too.
const RECORD_WEIGHT: u64 = 2 << 10;

/// The group and the replica.
pub(crate) type ReplicaKey = (u32, u64);

#[derive(Debug, Default)]
pub(crate) struct Index {
    pub(crate) replicas: BTreeMap<ReplicaKey, ReplicaIndex>,
    pub(crate) records: Records,
}

/// The log of one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaIndex {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) incarnations: Option<String>,
    /// The bytes that the replica has written. Never goes back.
    pub(crate) position: u64,
    /// The number of the record of each entry, by the entry's index.
    pub(crate) entries: BTreeMap<u64, u64>,
    state_record: Option<u64>,
    pub(crate) counters: Arc<Counters>,
}

/// What can be read about the log of a replica without waiting for a write.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) synced_position: AtomicU64,
    pub(crate) requested_position: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
}

/// The records of the log, numbered in their order.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) first: u64,
    /// The length of each, and whether it is still needed.
    all: VecDeque<(u32, bool)>,
    live_weight: u64,
    obsolete_weight: u64,
}

impl Index {
    /// Adds the next record, which is `len` bytes long.
    pub(crate) fn apply(&mut self, record: &LogRecord, len: usize) -> Result<(), Malformed> {
        let (key, kind) = ((record.group, record.replica), record.kind.as_ref().ok_or(Malformed("record"))?);
        let number = self.records.push(u32::try_from(len).map_err(|_| Malformed("record"))?);
        let replica = self.replicas.entry(key).or_default();
        replica.position = replica.position.max(record.position);
        replica.committed = replica.committed.max(record.committed.map(log_id_from_wire));
        let obsolete: Vec<u64> = match kind {
            Kind::Entry(entry) => {
                let id = log_id_from_wire(entry.log_id.ok_or(Malformed("entry"))?);
                replica.last = replica.last.max(Some(id));
                replica.entries.insert(id.index, number).into_iter().collect()
            }
            Kind::State(state) => replica.set_state(state, number)?,
            Kind::Removed(_) => replica.entries.values().copied().chain(replica.state_record).chain([number]).collect(),
        };
        let freed = obsolete.into_iter().map(|number| self.records.mark_obsolete(number)).sum();
        replica.counters.live_bytes.fetch_add(len as u64, Ordering::Relaxed);
        replica.counters.live_bytes.fetch_sub(freed, Ordering::Relaxed);
        if matches!(kind, Kind::Removed(_)) {
            self.replicas.remove(&key);
        }
        Ok(())
    }
}

impl ReplicaIndex {
    pub(crate) fn has_records(&self) -> bool {
        self.state_record.is_some() || !self.entries.is_empty()
    }

    /// Whether every entry after the purged ones is there.
    pub(crate) fn is_complete(&self) -> bool {
        self.entries.keys().copied().eq(next_index(self.purged)..next_index(self.last))
    }

    pub(crate) fn state(&self) -> LogState {
        LogState {
            vote: self.vote.as_ref().map(vote_to_wire),
            purged: self.purged.as_ref().map(log_id_to_wire),
            last: self.last.as_ref().map(log_id_to_wire),
            incarnations: self.incarnations.clone(),
        }
    }

    /// Returns the records that the new state makes obsolete.
    fn set_state(&mut self, state: &LogState, number: u64) -> Result<Vec<u64>, Malformed> {
        self.vote = state.vote.map(|vote| vote_from_wire(Some(vote))).transpose()?;
        (self.purged, self.last) = (state.purged.map(log_id_from_wire), state.last.map(log_id_from_wire));
        self.incarnations.clone_from(&state.incarnations);
        let truncated = self.entries.split_off(&next_index(self.last));
        let kept = self.entries.split_off(&next_index(self.purged));
        let purged = std::mem::replace(&mut self.entries, kept);
        Ok(purged.into_values().chain(truncated.into_values()).chain(self.state_record.replace(number)).collect())
    }
}

impl Records {
    /// The number that the next record gets.
    pub(crate) fn next(&self) -> u64 {
        self.first + self.all.len() as u64
    }

    /// Whether the obsolete records outweigh `factor` times the needed ones by more than `slack_bytes`.
    pub(crate) fn is_mostly_obsolete(&self, factor: u64, slack_bytes: u64) -> bool {
        self.obsolete_weight > factor * self.live_weight + slack_bytes
    }

    /// Drops the obsolete records at the beginning.
    pub(crate) fn drop_obsolete_prefix(&mut self) {
        while let Some((len, false)) = self.all.front().copied() {
            self.all.pop_front();
            self.first += 1;
            self.obsolete_weight -= weight(len);
        }
    }

    fn push(&mut self, len: u32) -> u64 {
        self.all.push_back((len, true));
        self.live_weight += weight(len);
        self.next() - 1
    }

    /// Returns the length of the record.
    fn mark_obsolete(&mut self, number: u64) -> u64 {
        let (len, is_live) = &mut self.all[usize::try_from(number - self.first).expect("the record is in memory")];
        *is_live = false;
        self.live_weight -= weight(*len);
        self.obsolete_weight += weight(*len);
        u64::from(*len)
    }
}

fn weight(len: u32) -> u64 {
    u64::from(len) + RECORD_WEIGHT
}

pub(crate) fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}
