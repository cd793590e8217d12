//! An in-memory Raft log for simulations, on a simulated disk that syncs in simulated time and can lose unsynced
//! writes.
//!
//! A [`MemoryDisk`] outlives the process that is simulated on it. An appended entry is readable at once, and durable
//! when its sync has ended. As on the real log's sync thread, syncs run one after the other, and each includes
//! everything written before it began (group commit). [`SyncTimes`] determines how long each takes.
//! [`MemoryDisk::crash`] loses the writes that were not synced, or all but the first few of them. After a failed sync
//! the log accepts no more writes.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use granary_types::mutants::{Mutant, is_planted};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::codec::StoredPayload;
use crate::log::store::half_open;
use crate::log::sync::SyncWaiter;
use crate::type_config::{Entry, LogId, TypeConfig, Vote};

/// Determines how long each sync takes, and which ones fail.
pub trait SyncTimes: Send + Sync + fmt::Debug {
    /// The duration of the next sync.
    ///
    /// # Errors
    /// The error with which the sync fails.
    fn next(&self) -> io::Result<Duration>;
}

/// The disk of one simulated host, with its Raft logs. Cheap to clone; clones share the disk.
#[derive(Debug, Clone)]
pub struct MemoryDisk {
    logs: Arc<Mutex<BTreeMap<PathBuf, Arc<Mutex<SimulatedLog>>>>>,
    times: Arc<dyn SyncTimes>,
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new(times: Arc<dyn SyncTimes>) -> Self {
        Self { logs: Arc::default(), times }
    }

    /// Opens the log in `dir`, or creates it. Must be called on a runtime, which runs its syncs.
    #[expect(clippy::disallowed_methods, reason = "the simulated disk runs on the runtime of its host")]
    pub(crate) fn open(&self, dir: &Path, read_bytes_max: usize) -> MemoryLog {
        let data = Arc::clone(self.logs.lock().entry(dir.to_owned()).or_default());
        data.lock().reopen();
        let (requested, requests) = mpsc::unbounded_channel();
        tokio::spawn(run_syncs(Arc::clone(&data), Arc::clone(&self.times), requests));
        MemoryLog { data, requested: Arc::new(Mutex::new(Some(requested))), read_bytes_max }
    }

    /// Loses the writes that were not synced. The first few of them may have reached the disk: for each log, `kept(n)`
    /// returns how many of its `n` unsynced writes are kept.
    pub fn crash(&self, mut kept: impl FnMut(usize) -> usize) {
        for data in self.logs.lock().values() {
            let mut data = data.lock();
            let (count, generation) = (data.unsynced.len(), data.generation + 1);
            let kept = kept(count).min(count);
            let survived: Vec<_> = data.unsynced.drain(..).take(kept).collect();
            let mut durable = data.durable.clone();
            survived.into_iter().for_each(|write| durable.apply(write));
            *data = SimulatedLog { live: durable.clone(), durable, generation, ..SimulatedLog::default() };
        }
    }

    /// The number of logs.
    pub fn len(&self) -> usize {
        self.logs.lock().len()
    }

    /// Whether there is no log.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// One change to a log.
#[derive(Debug, Clone)]
enum Write {
    Append(Vec<Entry>),
    Vote(Vote),
    TruncateFrom(u64),
    PurgeTo(LogId),
    Commit(LogId),
    UserData(String),
}

#[derive(Debug, Clone, Default)]
struct LogContent {
    entries: BTreeMap<u64, Entry>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// The replica's incarnation history.
    user_data: Option<String>,
    /// The number of writes so far, which is the log's position.
    writes: u64,
}

impl LogContent {
    fn apply(&mut self, write: Write) {
        self.writes += 1;
        match write {
            Write::UserData(text) => self.user_data = Some(text),
            Write::Append(entries) => self.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))),
            Write::Vote(vote) => self.vote = Some(vote),
            Write::TruncateFrom(index) => drop(self.entries.split_off(&index)),
            Write::PurgeTo(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.purged = self.purged.max(Some(upto));
            }
            Write::Commit(committed) => self.committed = self.committed.max(Some(committed)),
        }
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }
}

#[derive(Debug, Default)]
struct SimulatedLog {
    live: LogContent,
    durable: LogContent,
    /// Writes that are in `live` and not in `durable`, in order.
    unsynced: Vec<Write>,
    /// Increases with each crash and each opening, so that a sync of an earlier process has no effect.
    generation: u64,
    /// The position up to which syncs were requested.
    requested: u64,
    failed: bool,
    closed: bool,
}

impl SimulatedLog {
    fn reopen(&mut self) {
        self.generation += 1;
        (self.failed, self.closed) = (false, false);
    }

    fn write(&mut self, write: Write) -> io::Result<()> {
        if self.failed || self.closed {
            return Err(io::Error::other("raft log failed before or is closed"));
        }
        self.live.apply(write.clone());
        self.unsynced.push(write);
        Ok(())
    }

    fn sync(&mut self, count: usize) {
        let writes: Vec<_> = self.unsynced.drain(..count).collect();
        writes.into_iter().for_each(|write| self.durable.apply(write));
    }
}

/// Bounded, because openraft waits for the sync of the entries that it appended, and by the budget for proposals.
type SyncRequests = mpsc::UnboundedSender<SyncWaiter>;

/// Runs syncs one after the other, each for all requests that have arrived.
async fn run_syncs(
    data: Arc<Mutex<SimulatedLog>>,
    times: Arc<dyn SyncTimes>,
    mut requests: mpsc::UnboundedReceiver<SyncWaiter>,
) {
    let mut waiters = Vec::new();
    while requests.recv_many(&mut waiters, usize::MAX).await > 0 {
        let (count, generation) = {
            let data = data.lock();
            (data.unsynced.len(), data.generation)
        };
        let result = match times.next() {
            Ok(time) => {
                tokio::time::sleep(time).await;
                Ok(())
            }
            Err(error) => Err(error),
        };
        {
            let mut data = data.lock();
            if data.generation != generation {
                return;
            }
            match result {
                // Closing the log during this sync has synced everything.
                Ok(()) if data.closed => {}
                Ok(()) if !data.failed => data.sync(count),
                _ => data.failed = true,
            }
        }
        let failed = data.lock().failed;
        for waiter in waiters.drain(..) {
            waiter.complete(if failed { Err(io::Error::other("sync of the raft log failed")) } else { Ok(()) });
        }
    }
}

/// A Raft log on a [`MemoryDisk`]. Cheap to clone; clones serve as readers.
#[derive(Clone)]
pub(crate) struct MemoryLog {
    data: Arc<Mutex<SimulatedLog>>,
    requested: Arc<Mutex<Option<SyncRequests>>>,
    read_bytes_max: usize,
}

impl fmt::Debug for MemoryLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryLog").finish_non_exhaustive()
    }
}

impl MemoryLog {
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.data.lock().live.purged
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.data.lock().live.vote
    }

    pub(crate) fn user_data(&self) -> Option<String> {
        self.data.lock().live.user_data.clone()
    }

    /// The text is durable when this returns.
    pub(crate) async fn save_user_data(&self, text: String) -> io::Result<()> {
        self.write_and_wait(Write::UserData(text)).await
    }

    pub(crate) fn synced_position(&self) -> u64 {
        self.data.lock().durable.writes
    }

    pub(crate) fn requested_position(&self) -> u64 {
        self.data.lock().requested
    }

    /// Syncs the pending writes. Nothing can be written afterwards.
    pub(crate) fn close(&self) {
        let mut data = self.data.lock();
        let count = data.unsynced.len();
        if !data.failed {
            data.sync(count);
        }
        data.closed = true;
        drop(data);
        self.requested.lock().take();
    }

    fn write_and_sync(&self, write: Write, waiter: SyncWaiter) -> io::Result<()> {
        let written = {
            let mut data = self.data.lock();
            let written = data.write(write);
            data.requested = data.live.writes;
            written
        };
        if let Err(error) = written {
            waiter.complete(Err(io::Error::other(error.to_string())));
            return Err(error);
        }
        let waiter = match waiter {
            waiter if is_planted(Mutant::AcknowledgesBeforeSync) => {
                waiter.complete(Ok(()));
                SyncWaiter::None
            }
            waiter => waiter,
        };
        let requested = self.requested.lock();
        let requested = requested.as_ref().ok_or_else(|| io::Error::other("raft log is closed"))?;
        requested.send(waiter).map_err(|_| io::Error::other("raft log is closed"))
    }

    async fn write_and_wait(&self, write: Write) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        self.write_and_sync(write, SyncWaiter::Task(sender))?;
        synced.await.map_err(|_| io::Error::other("raft log stopped before the write was synced"))?
    }

    fn read(&self, range: &impl RangeBounds<u64>, bytes_max: usize) -> Vec<Entry> {
        let (start, end) = half_open(range);
        let data = self.data.lock();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for (_, entry) in data.live.entries.range(start..end.max(start)) {
            bytes += StoredPayload::len(&entry.payload);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }
}

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.read(&range, usize::MAX))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        Ok(self.read(&(start..end), self.read_bytes_max))
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let data = self.data.lock();
        Ok(LogState { last_purged_log_id: data.live.purged, last_log_id: data.live.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write_and_wait(Write::Vote(*vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let mut data = self.data.lock();
        if Some(committed) > data.live.last() || Some(committed) <= data.live.committed {
            return Ok(());
        }
        data.write(Write::Commit(committed))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.data.lock().live.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.write_and_sync(Write::Append(entries.into_iter().collect()), SyncWaiter::Raft(callback))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut data = self.data.lock();
        if last >= data.live.last() {
            return Ok(());
        }
        data.write(Write::TruncateFrom(last.map_or(0, |last| last.index + 1)))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write_and_sync(Write::PurgeTo(upto), SyncWaiter::None)
    }
}
