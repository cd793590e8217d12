//! Where the numbered records of a Raft log are kept: in files, or on a simulated disk.
//!
//! The `raft-log` crate stores each record as one of its entries, so it provides files, checksums and a cache.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use codeq::OffsetSize;
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;

use crate::codec::{Malformed, StoredLogId, StoredPayload};
use crate::log::files;
use crate::log::index::next_index;
use crate::log::memory::{MemoryDisk, Write};
use crate::log::sync::LogTypes;
use crate::type_config::{Command, LogId};

#[derive(Debug)]
pub(crate) enum Medium {
    Files(Box<RaftLog<LogTypes>>),
    Memory(MemoryDisk),
}

impl Medium {
    /// The numbers of the records, and the position after the last write.
    pub(crate) fn extent(&self) -> (Range<u64>, u64) {
        match self {
            Self::Files(files) => {
                let state = files.log_state();
                let [first, end] = [state.purged(), state.last()].map(|id| next_index(id.map(|id| id.0)));
                (first..end, files::end_position(files))
            }
            Self::Memory(disk) => disk.extent(),
        }
    }

    /// The positions at which the first and the last file begin. On a simulated disk, each record counts as a file.
    pub(crate) fn file_range(&self) -> (u64, u64) {
        match self {
            Self::Files(files) => {
                let stat = files.stat();
                let first = stat.closed_chunks.first().unwrap_or(&stat.open_chunk);
                (first.chunk_id.offset(), stat.open_chunk.chunk_id.offset())
            }
            Self::Memory(disk) => {
                let (numbers, _) = disk.extent();
                (numbers.start, numbers.end)
            }
        }
    }

    /// Appends the record with the next number, and returns the position after it.
    pub(crate) fn append(&mut self, number: u64, record: Bytes) -> io::Result<u64> {
        match self {
            Self::Files(files) => {
                Ok(files.append([(record_id(number), StoredPayload(EntryPayload::Normal(Command(record))))])?.end().0)
            }
            Self::Memory(disk) => Ok(disk.write(Write::Append(record))),
        }
    }

    pub(crate) fn read(&self, number: u64) -> io::Result<Bytes> {
        let record = match self {
            Self::Files(files) => match files.read(number, number + 1).next().transpose()? {
                Some((_, StoredPayload(EntryPayload::Normal(Command(record))))) => Some(record),
                _ => None,
            },
            Self::Memory(disk) => disk.read(number),
        };
        Ok(record.ok_or(Malformed("record"))?)
    }

    /// Drops the records before `first`, and returns the position after this write. Files are removed after the next sync.
    pub(crate) fn purge(&mut self, first: u64) -> io::Result<u64> {
        match self {
            Self::Files(files) => Ok(files.purge(record_id(first - 1))?.end().0),
            Self::Memory(disk) => Ok(disk.write(Write::Purge(first))),
        }
    }
}

fn record_id(number: u64) -> StoredLogId {
    StoredLogId(LogId::new(LeaderId { term: 1, node_id: 1 }, number))
}
