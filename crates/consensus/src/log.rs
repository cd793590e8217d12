//! Raft logs, the write-ahead logs of groups: entries, votes and positions, in files or on a simulated disk.

mod files;
pub(crate) mod gc;
mod index;
mod memory;
mod recovery;
mod recovery_point;
mod shared;
mod store;
mod sync;
mod wal;

use std::fmt;
use std::io;
use std::ops::RangeBounds;

use futures::Stream;
use futures::future::Either;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use crate::log::files::exists;
pub use crate::log::memory::{MemoryDisk, SyncTimes};
pub use crate::log::shared::SharedLog;
pub use crate::log::store::LogStore;

use crate::log::memory::MemoryLog;
use crate::spec::GroupSpec;
use crate::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::{Error, Settings, fsync};

/// The kind of storage for all Raft logs of a process.
#[derive(Debug, Clone, Default)]
pub enum LogBackend {
    /// Files for each replica alone, in its directory.
    #[default]
    Files,
    /// Files that the replicas share.
    Shared(SharedLog),
    /// A simulated disk in memory.
    Memory(MemoryDisk),
}

impl LogBackend {
    /// Whether the replica has a log.
    ///
    /// # Errors
    /// If its directory cannot be read.
    pub fn contains(&self, spec: &GroupSpec) -> io::Result<bool> {
        match self {
            Self::Shared(log) => Ok(log.contains(spec.group, spec.replica)),
            Self::Files | Self::Memory(_) => exists(&spec.dir.join("log")),
        }
    }

    pub(crate) fn open(&self, spec: &GroupSpec, settings: &Settings) -> Result<Log, Error> {
        let dir = &spec.dir.join("log");
        match self {
            Self::Shared(log) => LogStore::new(log, spec.group, spec.replica, settings)
                .map(Log::Files)
                .map_err(Error::io("open raft log", dir)),
            Self::Files => LogStore::open(dir, settings).map(Log::Files),
            Self::Memory(disk) => {
                // `contains` looks for this file.
                fsync::create_synced(dir).map_err(Error::io("create raft log directory", dir))?;
                let name = raft_log::chunked_wal::Config::chunk_file_name(raft_log::ChunkId(0));
                std::fs::write(dir.join(name), b"").map_err(Error::io("mark raft log", dir))?;
                Ok(Log::Memory(disk.open(dir, settings.append_bytes_max)))
            }
        }
    }
}

/// The Raft log of one group.
#[derive(Debug, Clone)]
pub(crate) enum Log {
    Files(LogStore),
    Memory(MemoryLog),
}

impl Log {
    pub(crate) fn purged(&self) -> io::Result<Option<LogId>> {
        match self {
            Self::Files(log) => log.purged(),
            Self::Memory(log) => Ok(log.purged()),
        }
    }

    /// The last vote that was written, whether or not it is synced. A leader with a later vote cannot have got this
    /// replica's vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        match self {
            Self::Files(log) => log.vote(),
            Self::Memory(log) => log.vote(),
        }
    }

    /// The replica's incarnation history, if the log has one.
    pub(crate) fn user_data(&self) -> io::Result<Option<String>> {
        match self {
            Self::Files(log) => log.user_data(),
            Self::Memory(log) => Ok(log.user_data()),
        }
    }

    /// Writes the replica's incarnation history. It is durable when this returns.
    pub(crate) async fn save_user_data(&self, text: String) -> io::Result<()> {
        match self {
            Self::Files(log) => log.save_user_data(text).await,
            Self::Memory(log) => log.save_user_data(text).await,
        }
    }

    /// The position up to which the log is synced. Never goes back.
    pub(crate) fn synced_position(&self) -> u64 {
        match self {
            Self::Files(log) => log.synced_position(),
            Self::Memory(log) => log.synced_position(),
        }
    }

    /// The position up to which syncs were requested. Ahead of [`Self::synced_position`] while a sync runs.
    pub(crate) fn requested_position(&self) -> u64 {
        match self {
            Self::Files(log) => log.requested_position(),
            Self::Memory(log) => log.requested_position(),
        }
    }

    pub(crate) fn bytes_on_disk(&self) -> u64 {
        match self {
            Self::Files(log) => log.bytes_on_disk(),
            Self::Memory(_) => 0,
        }
    }

    pub(crate) fn close(&self) {
        match self {
            Self::Files(log) => log.close(),
            Self::Memory(log) => log.close(),
        }
    }
}

/// Calls the same method of either kind of log.
macro_rules! either {
    ($log:expr, $name:ident => $call:expr) => {
        match $log {
            Log::Files($name) => $call,
            Log::Memory($name) => $call,
        }
    };
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        either!(self, log => log.try_get_log_entries(range).await)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        either!(self, log => log.read_vote().await)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        either!(self, log => log.limited_get_log_entries(start, end).await)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend,
    {
        match self {
            Self::Files(log) => Either::Left(log.entries_stream(range).await),
            Self::Memory(log) => Either::Right(log.entries_stream(range).await),
        }
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        either!(self, log => log.get_log_state().await)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        either!(self, log => log.save_vote(vote).await)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        either!(self, log => log.save_committed(committed).await)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        either!(self, log => log.read_committed().await)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        either!(self, log => log.append(entries, callback).await)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        either!(self, log => log.truncate_after(last).await)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        either!(self, log => log.purge(upto).await)
    }
}
