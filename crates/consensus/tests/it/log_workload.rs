//! The workload of the Raft log's crash tests, in numbered steps, and a model of what the log must contain. A step
//! depends only on its number and the state before, so that the writing process and the checking test agree on it.

use std::path::Path;

use bytes::Bytes;
use granary_consensus::log::LogStore;
use granary_consensus::type_config::{Command, Entry, LogId, Vote};
use granary_consensus::{Error, Settings};
use granary_types::{ReplicaId, ShardId};
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};

/// Short log files, so that a few hundred steps fill many of them.
pub(crate) fn settings() -> Settings {
    Settings { log_chunk_bytes: 64 << 10, ..Settings::default() }
}

/// The content of a log, with the ids of its entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct State {
    pub(crate) term: u64,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: Vec<LogId>,
}

#[derive(Debug)]
enum Operation {
    Vote(u64),
    Truncate(Option<LogId>),
    Append(Vec<LogId>),
    Commit(LogId),
    Purge(LogId),
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

fn spread(n: u64) -> u64 {
    (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 33
}

/// The entry with this id. Some entries are longer than a page, most are not.
fn entry(id: &LogId) -> Entry {
    let chance = spread(id.index * 31 + id.leader_id.term);
    let len = if chance.is_multiple_of(9) { 4_000 + chance % 9_000 } else { chance % 300 };
    let fill = (id.index ^ id.leader_id.term) as u8 | 1;
    let command = Command(Bytes::from(vec![fill; usize::try_from(len).unwrap()]));
    Entry { log_id: *id, payload: EntryPayload::Normal(command) }
}

/// Lets another replica in the same files write and purge. Most of the log becomes obsolete, so that the entries of
/// `log` are rewritten every few steps.
pub(crate) async fn churn(log: &LogStore) -> std::io::Result<()> {
    let mut other = LogStore::new(log.shared(), ShardId(999), ReplicaId(999), &settings())?;
    let last = other.get_log_state().await?.last_log_id;
    if let Some(last) = last {
        other.purge(last).await?;
    }
    let indexes = (last.map_or(0, |last| last.index + 1)..).take(30);
    other
        .blocking_append(indexes.map(|index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank }))
        .await?;
    Ok(())
}

impl State {
    fn next_index(&self) -> u64 {
        let last = self.entries.last().or(self.purged.as_ref());
        last.map_or(0, |last| last.index + 1)
    }

    fn operations(&self, step: u64) -> Vec<Operation> {
        let chance = spread(step);
        let append = |state: &Self, term, count| {
            Operation::Append((0..count).map(|n| log_id(term, state.next_index() + n)).collect())
        };
        let term = self.term.max(1);
        match chance % 12 {
            _ if self.term == 0 => vec![Operation::Vote(1)],
            0 => vec![Operation::Vote(term + 1)],
            1 if !self.entries.is_empty() => {
                // A new leader replaces uncommitted entries.
                let uncommitted = self.entries.iter().filter(|id| Some(**id) > self.committed).count();
                let keep = self.entries.len() - uncommitted.min(1 + (chance >> 8) as usize % 6);
                let last = self.entries[..keep].last().or(self.purged.as_ref()).copied();
                let mut shorter = self.clone();
                shorter.entries.truncate(keep);
                vec![
                    Operation::Vote(term + 1),
                    Operation::Truncate(last),
                    append(&shorter, term + 1, 1 + (chance >> 16) % 4),
                ]
            }
            2 if self.entries.len() > 40 => vec![Operation::Purge(self.entries[self.entries.len() / 2])],
            3 if !self.entries.is_empty() => {
                vec![Operation::Commit(self.entries[self.entries.len() * 3 / 4]), append(self, term, 1)]
            }
            _ => vec![append(self, term, 1 + (chance >> 8) % 12)],
        }
    }

    /// The states during a step, after each record. The last one is the state after the step.
    pub(crate) fn through(&self, step: u64) -> Vec<Self> {
        let mut states = vec![self.clone()];
        let mut now = self.clone();
        for operation in self.operations(step) {
            match operation {
                Operation::Vote(term) => now.term = term,
                Operation::Truncate(last) => now.entries.retain(|id| Some(*id) <= last),
                Operation::Commit(id) => now.committed = now.committed.max(Some(id)),
                Operation::Purge(upto) => {
                    now.entries.retain(|id| *id > upto);
                    now.purged = Some(upto);
                }
                Operation::Append(ids) => {
                    for id in ids {
                        states.push(now.clone());
                        now.entries.push(id);
                    }
                }
            }
            states.push(now.clone());
        }
        states
    }

    pub(crate) fn after(&self, step: u64) -> Self {
        self.through(step).pop().expect("at least the state itself")
    }

    /// Executes the step.
    pub(crate) async fn step(&self, log: &mut LogStore, step: u64) -> std::io::Result<()> {
        for operation in self.operations(step) {
            match operation {
                Operation::Vote(term) => log.save_vote(&Vote::new_committed(term, 1)).await?,
                Operation::Truncate(last) => log.truncate_after(last).await?,
                Operation::Append(ids) => log.blocking_append(ids.iter().map(entry)).await?,
                Operation::Commit(id) => log.save_committed(Some(id)).await?,
                Operation::Purge(upto) => log.purge(upto).await?,
            }
        }
        Ok(())
    }

    /// Reads the content of the log, and checks every entry.
    pub(crate) async fn read(log: &mut LogStore) -> Self {
        let found = log.get_log_state().await.unwrap();
        let entries = log.try_get_log_entries(..).await.unwrap();
        let first = found.last_purged_log_id.map_or(0, |id| id.index + 1);
        for (found, index) in entries.iter().zip(first..) {
            assert_eq!(found.log_id.index, index, "indexes have no gaps");
            assert!(*found == entry(&found.log_id), "the content of entry {} is wrong", found.log_id);
        }
        let entries: Vec<_> = entries.iter().map(|entry| entry.log_id).collect();
        assert_eq!(entries.last().or(found.last_purged_log_id.as_ref()), found.last_log_id.as_ref());
        Self {
            term: log.read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term),
            committed: log.read_committed().await.unwrap(),
            purged: found.last_purged_log_id,
            entries,
        }
    }

    /// Whether this state has everything of `promised` that must be durable: all except the committed index, which is
    /// not synced, and the last purge.
    fn holds(&self, promised: &Self) -> bool {
        let first = self.purged.max(promised.purged);
        let after =
            |state: &Self| -> Vec<LogId> { state.entries.iter().copied().filter(|id| Some(*id) > first).collect() };
        self.term == promised.term && self.purged <= promised.purged && after(self) == after(promised)
    }

    /// Opens a log after a crash during the given step, which began with the state `self`. The log must contain one of
    /// the states during that step. `None` if the log was refused.
    pub(crate) async fn found_after_crash(&self, dir: &Path, step: u64) -> Result<Option<Self>, Error> {
        let mut log = match LogStore::open(dir, &settings()) {
            Ok(log) => log,
            Err(error) if error.is_final() => return Ok(None),
            Err(error) => return Err(error),
        };
        let found = Self::read(&mut log).await;
        log.close();
        let allowed = self.through(step);
        assert!(
            allowed.iter().any(|state| found.holds(state)),
            "step {step}: found {found:?}, which matches none of {} states after {self:?}",
            allowed.len()
        );
        Ok(Some(found))
    }
}
