//! Admission control: bounds the requests in flight, and refuses more as overloaded before anything has happened.

use std::sync::Arc;

use granary_runtime::MemoryPressure;
use granary_shard_client::Deadline;
use granary_types::{Error, ErrorKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::Context;

/// A read counts as one request in flight per this many keys.
const KEYS_PER_PERMIT: usize = 100;

/// The permits of a router.
pub(crate) struct Admission {
    requests: Arc<Semaphore>,
    /// Bounds the writes that all streams have in flight, so that they leave room for other requests.
    stream_writes: Semaphore,
    /// Bounds the reads that take long, so that shards which hang or have no leader leave room for the others.
    slow_reads: Semaphore,
}

impl Admission {
    pub(crate) fn new(requests_in_flight_max: usize) -> Self {
        Self {
            requests: Arc::new(Semaphore::new(requests_in_flight_max)),
            stream_writes: Semaphore::new(requests_in_flight_max.div_ceil(2)),
            slow_reads: Semaphore::new(requests_in_flight_max.div_ceil(2)),
        }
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

    /// Lets a read go on that has become slow. `None` if too many reads are slow.
    pub(crate) fn admit_slow_read(&self) -> Option<SemaphorePermit<'_>> {
        self.admission.slow_reads.try_acquire().ok()
    }
}
