//! Admission control: bounds the requests in flight, and refuses more as overloaded before anything has happened.
//!
//! Requests that wait for a shard without a leader must leave room for other requests. So the writes to one shard, and all
//! slow reads together, each have a share that grows only while it is no larger than the free capacity. One such share
//! stops at half of the capacity, and three stop at a quarter each. Network switches divide their buffers in this way
//! (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use granary_runtime::MemoryPressure;
use granary_shard_client::Deadline;
use granary_types::{Error, ErrorKind, ShardId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::Context;

/// A read counts as one request in flight per this many keys.
const KEYS_PER_PERMIT: usize = 100;
/// In a cluster with more shards than this, several shards have a share together.
const WRITE_SHARES: usize = 1_024;

/// The permits of a router.
pub(crate) struct Admission {
    requests: Arc<Semaphore>,
    /// Bounds the writes that all streams have in flight, so that they leave room for other requests.
    stream_writes: Semaphore,
    /// How many permits of `requests` the slow reads hold.
    slow_reads: AtomicUsize,
    /// How many permits of `requests` the writes to each shard hold.
    shard_writes: Box<[AtomicUsize]>,
}

/// Counts permits towards a share until it is dropped.
pub(crate) struct ShareGuard<'a> {
    share: &'a AtomicUsize,
    permits: usize,
}

impl Drop for ShareGuard<'_> {
    fn drop(&mut self) {
        self.share.fetch_sub(self.permits, Ordering::Relaxed);
    }
}

impl Admission {
    pub(crate) fn new(requests_in_flight_max: usize) -> Self {
        Self {
            requests: Arc::new(Semaphore::new(requests_in_flight_max)),
            stream_writes: Semaphore::new(requests_in_flight_max.div_ceil(2)),
            slow_reads: AtomicUsize::new(0),
            shard_writes: (0..WRITE_SHARES).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    /// Adds the permits of an admitted request to a share. `None` if the share is larger than the free capacity.
    fn add_to_share<'a>(&self, share: &'a AtomicUsize, permits: usize) -> Option<ShareGuard<'a>> {
        let grow = |held| (held <= self.requests.available_permits()).then_some(held + permits);
        share.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow).ok().map(|_| ShareGuard { share, permits })
    }
}

impl Context {
    /// Waits for a permit for a write of a stream, which bounds the writes of all streams together.
    ///
    /// # Errors
    /// `Overloaded` if there is none by the deadline.
    pub(crate) async fn admit_stream_write(&self, deadline: Deadline) -> Result<SemaphorePermit<'_>, Error> {
        let full = || Error::new(ErrorKind::Overloaded, "too many writes of streams are in flight in the router");
        tokio::time::timeout_at(deadline.0, self.admission.stream_writes.acquire())
            .await
            .map_err(|_| full())?
            .map_err(|_| full())
    }

    /// Admission control: admits a request that counts as `permits` requests in flight, or as all of them if that is
    /// more than there are.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight, or the process is short of memory; `Unavailable` if the nodes
    /// belong to another cluster.
    pub(crate) fn admit(&self, permits: usize) -> Result<OwnedSemaphorePermit, Error> {
        self.catalog.borrow().check_cluster()?;
        if self.settings.memory.pressure() == MemoryPressure::Critical {
            return Err(Error::new(ErrorKind::Overloaded, "the router is short of memory"));
        }
        let permits = u32::try_from(permits.min(self.settings.requests_in_flight_max)).unwrap_or(u32::MAX);
        Arc::clone(&self.admission.requests)
            .try_acquire_many_owned(permits)
            .map_err(|_| Error::new(ErrorKind::Overloaded, "too many requests are in flight in the router"))
    }

    /// Admits a read of `count` keys.
    ///
    /// # Errors
    /// `Invalid` for no keys or too many; `Overloaded`.
    pub(crate) fn admit_keys(&self, count: usize) -> Result<OwnedSemaphorePermit, Error> {
        let max = self.settings.read_keys_max;
        if count == 0 || count > max {
            return Err(Error::invalid(format!("a read takes 1 to {max} keys, got {count}")));
        }
        self.admit(count.div_ceil(KEYS_PER_PERMIT))
    }

    /// Lets an admitted read of so many keys go on after it has become slow. `None` if too many reads are slow.
    pub(crate) fn admit_slow_read(&self, keys: usize) -> Option<ShareGuard<'_>> {
        self.admission.add_to_share(&self.admission.slow_reads, keys.div_ceil(KEYS_PER_PERMIT))
    }

    /// Lets admitted writes go to their shard, which is `None` before there are shards.
    ///
    /// # Errors
    /// `Overloaded` if too many writes wait for that shard.
    pub(crate) fn admit_to_shard(&self, shard: Option<ShardId>, writes: usize) -> Result<ShareGuard<'_>, Error> {
        let shard = shard.map_or(0, |shard| shard.0);
        let full = || Error::new(ErrorKind::Overloaded, format!("too many writes wait for their shard: shard={shard}"));
        let share = &self.admission.shard_writes[shard as usize % WRITE_SHARES];
        self.admission.add_to_share(share, writes).ok_or_else(full)
    }
}
