//! The write-ahead log of a node: numbered records of all its replicas in one series of files, with their index.
//!
//! A replica at rest would keep old files forever. So when most of the log is obsolete, the oldest needed records are
//! written again at its end. Each copy is made under the log's lock and says what is true at that moment, and the
//! original is dropped by a later record. Whatever part of this a crash leaves, the replicas have the same logs.

use std::io;
use std::path::Path;

use granary_encryption::Cipher;
use granary_proto::internal::{LogRecord, log_record::Kind};
use granary_types::mutants::{Mutant, is_planted};
use prost::Message;
use raft_log::api::raft_log_writer::RaftLogWriter;

use crate::codec::{Malformed, entry_from_wire, log_id_to_wire};
use crate::log::files;
use crate::log::index::{Index, ReplicaIndex, ReplicaKey};
use crate::log::medium::Medium;
use crate::log::recovery_point::RecoveryPointFile;
use crate::type_config::Entry;
use crate::{Error, Settings};

/// Stands at the beginning of each file, where the log of a single replica had its incarnation history.
const FORMAT: &str = "shared 1";
/// The log may have this many files of obsolete records more than of needed ones.
const SLACK_FILES: u64 = 4;
/// The most that is rewritten at a time, while all replicas wait.
const OPTIMIZE_BYTES_MAX: usize = 1 << 20;
const REWRITE_RECORDS_MAX: usize = 256;
/// A byte may be rewritten early for this many that replicas write. That suffices for replicas at rest, while the entries
/// of busy replicas are left for their next snapshots to make obsolete.
const WRITTEN_PER_REWRITTEN: i64 = 32;
const REWRITE_CREDIT_MAX: i64 = WRITTEN_PER_REWRITTEN << 20;
/// Without credit, the obsolete records may outweigh the needed ones so many times.
const OBSOLETE_FACTOR_MAX: u64 = 16;
/// The owner of records that only fill a file. No replica has this key.
pub(crate) const PADDING_KEY: ReplicaKey = (u32::MAX, 0);

#[derive(Debug)]
pub(crate) struct Wal {
    pub(crate) medium: Medium,
    /// Encrypts each record, with its number as the context.
    cipher: Option<Cipher>,
    pub(crate) index: Index,
    /// The position in the files after the last record.
    pub(crate) end: u64,
    slack_bytes: u64,
    /// Written bytes that rewrites have not used up.
    rewrite_credit: i64,
    /// The most slack, even without credit.
    slack_bytes_max: u64,
    /// The needed records before this number are written again, however little is obsolete.
    pub(crate) rewrite_before: u64,
}

impl Wal {
    /// Opens or creates the log in `dir`, and reads all its records. Blocks.
    pub(crate) fn open(dir: &Path, settings: &Settings) -> Result<(Self, RecoveryPointFile), Error> {
        let (mut files, recovery_point) = files::open(dir, settings)?;
        // A log with another key is refused here, and so never counts as damaged.
        let expected = match &settings.cipher {
            Some(cipher) => format!("{FORMAT} key {:016x}", cipher.id()),
            None => FORMAT.to_owned(),
        };
        match files.log_state().user_data.clone() {
            Some(found) if found == expected => {}
            Some(found) => {
                return Err(Error::LogOwnerMismatch { path: dir.to_owned(), found, expected });
            }
            None => _ = files.save_user_data(Some(expected)).map_err(Error::io("write raft log", dir))?,
        }
        Ok((Self::replay(Medium::Files(Box::new(files)), dir, settings)?, recovery_point))
    }

    /// Reads all records. `dir` is for errors.
    pub(crate) fn replay(medium: Medium, dir: &Path, settings: &Settings) -> Result<Self, Error> {
        let ((mut numbers, end), slack_bytes) = (medium.extent(), SLACK_FILES * settings.log_chunk_bytes as u64);
        let mut wal = Self {
            medium,
            cipher: settings.cipher.clone(),
            index: Index::default(),
            end,
            slack_bytes,
            rewrite_credit: REWRITE_CREDIT_MAX,
            slack_bytes_max: slack_bytes + 2 * settings.log_bytes_max,
            rewrite_before: 0,
        };
        wal.index.records.first = numbers.start;
        let replayed = numbers.try_for_each(|number| {
            let (record, len) = wal.read(number)?;
            Ok(wal.index.apply(&record, len)?)
        });
        replayed.map_err(|error| files::unreadable(dir, error))?;
        if !wal.index.replicas.values().all(ReplicaIndex::is_complete) {
            return Err(Error::LogFileMisplaced { path: dir.to_owned() });
        }
        Ok(wal)
    }

    pub(crate) fn replica(&mut self, key: ReplicaKey) -> &mut ReplicaIndex {
        self.index.replicas.entry(key).or_default()
    }

    /// Appends a record of a replica, whose position advances. It is durable after the next sync.
    pub(crate) fn write(&mut self, key: ReplicaKey, kind: Kind) -> io::Result<()> {
        let len = kind.encoded_len() as u64;
        self.replica(key).position += len;
        self.rewrite_credit = (self.rewrite_credit + len.cast_signed()).min(REWRITE_CREDIT_MAX);
        self.append(key, kind)
    }

    /// Changes the state of a replica and appends it.
    pub(crate) fn write_state(&mut self, key: ReplicaKey, change: impl FnOnce(&mut ReplicaIndex)) -> io::Result<()> {
        let replica = self.replica(key);
        change(replica);
        let state = replica.state();
        self.write(key, Kind::State(state))
    }

    fn append(&mut self, key: ReplicaKey, kind: Kind) -> io::Result<()> {
        let replica = self.replica(key);
        let (position, committed) = (replica.position, replica.committed.as_ref().map(log_id_to_wire));
        let (group, replica, kind) = (key.0, key.1, Some(kind));
        self.append_record(&LogRecord { group, replica, position, committed, kind, ..LogRecord::default() })
    }

    /// Appends a record of about `len` bytes, at most a megabyte, that is obsolete at once.
    pub(crate) fn pad(&mut self, len: usize) -> io::Result<()> {
        let ((group, replica), padding) = (PADDING_KEY, vec![0; len.min(OPTIMIZE_BYTES_MAX)].into());
        self.append_record(&LogRecord {
            group,
            replica,
            kind: Some(Kind::Removed(true)),
            padding,
            ..Default::default()
        })
    }

    fn append_record(&mut self, record: &LogRecord) -> io::Result<()> {
        let (number, mut bytes) =
            (self.index.records.next(), Vec::with_capacity(record.encoded_len() + Cipher::OVERHEAD));
        record.encode(&mut bytes).expect("a vector grows");
        if let Some(cipher) = &self.cipher {
            cipher.encrypt(&number.to_be_bytes(), &mut bytes, 0);
        }
        let len = bytes.len();
        self.end = self.medium.append(number, bytes.into())?;
        Ok(self.index.apply(record, len)?)
    }

    /// The record with this number, and its length in bytes.
    fn read(&self, number: u64) -> io::Result<(LogRecord, usize)> {
        let mut bytes = self.medium.read(number)?;
        let len = bytes.len();
        if let Some(cipher) = &self.cipher {
            bytes = cipher.decrypt(&number.to_be_bytes(), bytes.into())?.into();
        }
        Ok((LogRecord::decode(bytes).map_err(|_| Malformed("record"))?, len))
    }

    /// Reads a replica's entries of `start..end` until they reach `bytes_max`, but at least one if there is any.
    pub(crate) fn read_entries(
        &self,
        key: ReplicaKey,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let Some(replica) = self.index.replicas.get(&key).filter(|_| start < end) else { return Ok(entries) };
        for (_, number) in replica.entries.range(start..end) {
            let (record, len) = self.read(*number)?;
            bytes += len;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            let Some(Kind::Entry(entry)) = record.kind else { return Err(Malformed("entry").into()) };
            entries.push(entry_from_wire(entry)?);
        }
        Ok(entries)
    }

    pub(crate) fn needs_rewrite(&self) -> bool {
        let (records, factor) = (&self.index.records, if self.rewrite_credit > 0 { 1 } else { OBSOLETE_FACTOR_MAX });
        records.is_mostly_obsolete(factor, self.slack_bytes)
            || records.is_mostly_obsolete(1, self.slack_bytes_max)
            || records.first < self.rewrite_before
    }

    /// One bounded step of garbage collection. Files are removed after the next sync.
    pub(crate) fn collect_garbage(&mut self) -> io::Result<()> {
        let (first, mut bytes) = (self.index.records.first, 0);
        for _ in 0..REWRITE_RECORDS_MAX {
            self.index.records.drop_obsolete_prefix();
            if !self.needs_rewrite() || bytes >= OPTIMIZE_BYTES_MAX {
                break;
            }
            let (record, len) = self.read(self.index.records.first)?;
            let key = (record.group, record.replica);
            let kind = match record.kind {
                Some(entry @ Kind::Entry(_)) => entry,
                Some(state) if is_planted(Mutant::RewritesOldLogState) => state,
                // The old state would remove the entries that came after it.
                _ => Kind::State(self.replica(key).state()),
            };
            self.append(key, kind)?;
            bytes += len;
            let cost = WRITTEN_PER_REWRITTEN * (len as u64).cast_signed();
            self.rewrite_credit = (self.rewrite_credit - cost).max(-REWRITE_CREDIT_MAX);
        }
        if self.index.records.first > first {
            self.end = self.medium.purge(self.index.records.first)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::codec::entry_to_wire;
    use crate::type_config::{Command, LogId};
    use crate::{MemoryDisk, SyncTimes};

    #[derive(Debug)]
    struct NoDelay;

    impl SyncTimes for NoDelay {
        fn next(&self) -> io::Result<Duration> {
            Ok(Duration::ZERO)
        }
    }

    /// Twelve replicas purge their logs one after the other, each time that they have written 4 MiB.
    #[test]
    fn a_load_is_hardly_rewritten_and_leaves_a_short_log() {
        let (disk, settings) =
            (MemoryDisk::new(Arc::new(NoDelay)), Settings { log_chunk_bytes: 1 << 20, ..Settings::default() });
        let mut wal = Wal::replay(Medium::Memory(disk.clone()), Path::new(""), &settings).expect("an empty log");
        wal.write_state((99, 1), |_| {}).expect("a replica at rest");
        let (payload, mut rewritten) = (EntryPayload::Normal(Command(vec![0; 256 << 10].into())), 0);
        for (index, key) in (0..80).flat_map(|index| (0..12).map(move |group| (index, (group, 1)))) {
            let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
            wal.write(key, Kind::Entry(entry_to_wire(Entry { log_id, payload: payload.clone() }))).expect("an entry");
            if index % 16 == 15 {
                wal.write_state(key, |state| state.purged = Some(log_id)).expect("a purge");
            }
            let before = wal.index.records.next();
            while wal.needs_rewrite() {
                wal.collect_garbage().expect("a step");
            }
            disk.sync_at_once(wal.end);
            rewritten += wal.index.records.next() - before;
        }
        assert!(rewritten < 96, "{rewritten} records for 960 entries");
        assert!(wal.medium.extent().0.count() < 48);
    }
}
