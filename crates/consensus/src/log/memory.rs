//! A simulated disk for a Raft log, which syncs in simulated time and can lose unsynced writes.
//!
//! Only the files and the sync thread are simulated. The records, their index, garbage collection, replay and group commit are
//! those of the real log. A [`MemoryDisk`] outlives the process that is simulated on it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

/// Determines how long each sync takes, and which ones fail.
pub trait SyncTimes: Send + Sync + fmt::Debug {
    /// The duration of the next sync.
    ///
    /// # Errors
    /// The error with which the sync fails.
    fn next(&self) -> io::Result<Duration>;
}

/// The disk of one simulated host, with its Raft log. Cheap to clone; clones share the disk.
#[derive(Debug, Clone)]
pub struct MemoryDisk {
    content: Arc<Mutex<Content>>,
    times: Arc<dyn SyncTimes>,
}

#[derive(Debug, Default)]
struct Content {
    /// What a reader sees, and what a crash leaves for certain.
    live: Records,
    durable: Records,
    /// The writes that are in `live` and not in `durable`, in order.
    unsynced: VecDeque<Write>,
}

#[derive(Debug, Clone, Default)]
struct Records {
    by_number: BTreeMap<u64, Bytes>,
    numbers: Range<u64>,
    /// The number of writes so far, which is the position in the log.
    end: u64,
}

#[derive(Debug, Clone)]
pub(super) enum Write {
    Append(Bytes),
    /// Removes the records before this number.
    Purge(u64),
}

impl Records {
    fn apply(&mut self, write: Write) {
        self.end += 1;
        match write {
            Write::Append(record) => {
                self.by_number.insert(self.numbers.end, record);
                self.numbers.end += 1;
            }
            Write::Purge(first) => (self.by_number, self.numbers.start) = (self.by_number.split_off(&first), first),
        }
    }
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new(times: Arc<dyn SyncTimes>) -> Self {
        Self { content: Arc::default(), times }
    }

    /// Loses the writes that were not synced. The first few of them may have reached the disk: `kept(n)` returns how many of the
    /// `n` unsynced writes are kept.
    pub fn crash(&self, kept: impl FnOnce(usize) -> usize) {
        let Content { live, durable, unsynced } = &mut *self.content.lock();
        let kept = kept(unsynced.len());
        unsynced.drain(..).take(kept).for_each(|write| durable.apply(write));
        live.clone_from(durable);
    }

    /// Returns the position after the write.
    pub(super) fn write(&self, write: Write) -> u64 {
        let mut content = self.content.lock();
        content.unsynced.push_back(write.clone());
        content.live.apply(write);
        content.live.end
    }

    pub(super) fn read(&self, number: u64) -> Option<Bytes> {
        self.content.lock().live.by_number.get(&number).cloned()
    }

    /// The numbers of the records, and the position after the last write.
    pub(super) fn extent(&self) -> (Range<u64>, u64) {
        let content = self.content.lock();
        (content.live.numbers.clone(), content.live.end)
    }

    /// Makes the writes before `end` durable, in the time that a sync takes.
    pub(super) async fn sync(&self, end: u64) -> io::Result<()> {
        tokio::time::sleep(self.times.next()?).await;
        self.sync_at_once(end);
        Ok(())
    }

    /// As [`Self::sync`], for callers that block. Simulated time cannot pass for them.
    pub(super) fn sync_at_once(&self, end: u64) {
        let Content { durable, unsynced, .. } = &mut *self.content.lock();
        while durable.end < end
            && let Some(write) = unsynced.pop_front()
        {
            durable.apply(write);
        }
    }
}
