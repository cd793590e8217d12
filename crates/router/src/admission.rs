//! Admission control: bounds the requests in flight, and refuses more as overloaded before anything has happened.
//!
//! Requests that wait for a shard without a leader must leave room for other requests. So the writes to one shard, and all
//! slow reads together, each have a share that grows only while it is no larger than the free capacity. One such share
//! stops at half of the capacity, and three stop at a quarter each. Network switches divide their buffers in this way
//! (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
//!
//! The capacity is seconds of work if reads have many keys. So these take turns before anything is sent for them: nodes then get
//! no work that is given up later, and the reads of few keys pass them.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use granary_runtime::MemoryPressure;
use granary_shard_client::Deadline;
use granary_types::{Error, ErrorKind, ShardId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::{Context, WriteClass};

/// A read counts as one request in flight per this many keys.
const KEYS_PER_PERMIT: usize = 100;
/// A read of more keys takes a turn.
const KEYS_WITHOUT_TURN: usize = 16;
/// The reads that have their turn have so many keys, or half as many as the router has permits if that is more.
const KEYS_IN_TURN_MIN: usize = 8_192;
/// A read with more time than this lets the reads with less time go first.
const PATIENT_AFTER: Duration = Duration::from_secs(1);
/// In a cluster with more shards than this, several shards have a share together.
const WRITE_SHARES: usize = 1_024;
/// However many shards there are, streams may have this many writes in flight to each shard.
const STREAM_WRITES_PER_SHARD_MIN: usize = 128;
/// A read is slow after the first time, and stuck after the second time more.
const SLOW_AFTER: Duration = Duration::from_millis(10);
const STUCK_AFTER: Duration = Duration::from_millis(500);
/// Planning takes several hundred times the memory of the text. So longer definitions are planned one call at a time, and shorter
/// definitions so many calls at a time.
const SHORT_DEFINITIONS_BYTES_MAX: usize = 16 << 10;
const SHORT_DEFINITIONS_IN_FLIGHT: usize = 4;
/// So many calls with long definitions may wait. Each holds its text.
const LONG_DEFINITIONS_QUEUED: usize = 8;

/// The permits of a router.
pub(crate) struct Admission {
    requests: Arc<Semaphore>,
    /// Bounds the writes that all streams have in flight to each shard, so that they leave room for other requests.
    /// Each has the number of its permits.
    stream_writes: Box<[OnceLock<(Semaphore, usize)>]>,
    /// A permit for each key of the reads that have their turn, and the number of these permits.
    turns: (Arc<Semaphore>, usize),
    /// As many permits, which patient reads need first. So they queue here, and not in front of the other reads.
    patient_turns: Arc<Semaphore>,
    /// How many permits of `requests` the reads hold that wait for their turn.
    waiting_reads: AtomicUsize,
    /// How many permits of `requests` the slow reads hold.
    slow_reads: AtomicUsize,
    /// The same for stuck reads, which must leave room for the reads that are only slow.
    stuck_reads: AtomicUsize,
    /// How many permits of `requests` the writes to each shard hold.
    shard_writes: Box<[AtomicUsize]>,
    /// The same for large batches, which must not use up the share of other writes while nodes hold them back.
    bulk_writes: Box<[AtomicUsize]>,
    short_definitions: Arc<Semaphore>,
    long_definitions: Arc<Semaphore>,
    long_definitions_queue: Semaphore,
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

/// The turn of a read, which ends with the last clone. The default is no turn.
#[derive(Clone, Default)]
pub(crate) struct Turn(Option<Arc<[Option<OwnedSemaphorePermit>; 2]>>);

impl Turn {
    /// Lasts until a node has responded, or seems to hang.
    pub(crate) async fn during<T>(self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        if self.0.is_some()
            && let Ok(response) = tokio::time::timeout(STUCK_AFTER, &mut call).await
        {
            return response;
        }
        drop(self);
        call.await
    }
}

fn too_many_reads_wait() -> Error {
    Error::new(ErrorKind::Overloaded, "too many reads wait in the router")
}

impl Admission {
    pub(crate) fn new(requests_in_flight_max: usize) -> Self {
        let keys_in_turn = KEYS_IN_TURN_MIN.max(requests_in_flight_max / 2);
        Self {
            turns: (Arc::new(Semaphore::new(keys_in_turn)), keys_in_turn),
            patient_turns: Arc::new(Semaphore::new(keys_in_turn)),
            waiting_reads: AtomicUsize::new(0),
            requests: Arc::new(Semaphore::new(requests_in_flight_max)),
            stream_writes: (0..WRITE_SHARES).map(|_| OnceLock::new()).collect(),
            slow_reads: AtomicUsize::new(0),
            stuck_reads: AtomicUsize::new(0),
            shard_writes: (0..WRITE_SHARES).map(|_| AtomicUsize::new(0)).collect(),
            bulk_writes: (0..WRITE_SHARES).map(|_| AtomicUsize::new(0)).collect(),
            short_definitions: Arc::new(Semaphore::new(SHORT_DEFINITIONS_IN_FLIGHT)),
            long_definitions: Arc::new(Semaphore::new(1)),
            long_definitions_queue: Semaphore::new(LONG_DEFINITIONS_QUEUED),
        }
    }

    async fn wait_for_planner(&self, text_bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let is_long = text_bytes > SHORT_DEFINITIONS_BYTES_MAX;
        let full = |_| Error::throttled("too many long definitions wait to be planned", Duration::from_secs(1));
        let _queued = is_long.then(|| self.long_definitions_queue.try_acquire()).transpose().map_err(full)?;
        let turn = Arc::clone(if is_long { &self.long_definitions } else { &self.short_definitions }).acquire_owned();
        Ok(turn.await.expect("the semaphore is never closed"))
    }

    /// Waits for the turn of an admitted read, for half of its `time` at most, so that the other half is left for the read.
    ///
    /// # Errors
    /// `Overloaded` after that time, and at once if too many reads wait.
    pub(crate) async fn wait_for_turn(&self, keys: usize, time: Duration) -> Result<Turn, Error> {
        if keys <= KEYS_WITHOUT_TURN {
            return Ok(Turn::default());
        }
        let (turns, all) = &self.turns;
        let _waiting =
            self.add_to_share(&self.waiting_reads, keys.div_ceil(KEYS_PER_PERMIT)).ok_or_else(too_many_reads_wait)?;
        let permits = u32::try_from(keys.min(*all)).unwrap_or(u32::MAX);
        let take = |turns: &Arc<Semaphore>| Arc::clone(turns).acquire_many_owned(permits).map(Result::ok);
        let turn =
            async { [if time > PATIENT_AFTER { take(&self.patient_turns).await } else { None }, take(turns).await] };
        let turn = tokio::time::timeout(time / 2, turn).await.map_err(|_| too_many_reads_wait())?;
        Ok(Turn(Some(Arc::new(turn))))
    }

    /// Adds the permits of an admitted request to a share. `None` if the share is larger than the free capacity.
    fn add_to_share<'a>(&self, share: &'a AtomicUsize, permits: usize) -> Option<ShareGuard<'a>> {
        let grow = |held| (held <= self.requests.available_permits()).then_some(held + permits);
        share.try_update(Ordering::Relaxed, Ordering::Relaxed, grow).ok().map(|_| ShareGuard { share, permits })
    }
}

impl Context {
    pub(crate) fn free_permits(&self) -> usize {
        self.admission.requests.available_permits()
    }

    /// How many writes all streams may have in flight to one shard. The shards have equal parts of half of the capacity.
    pub(crate) fn stream_writes_per_shard(&self) -> usize {
        let all = self.settings.requests_in_flight_max.div_ceil(2);
        (all / self.view().shards().len().max(1)).max(STREAM_WRITES_PER_SHARD_MIN).min(all)
    }

    /// Waits for the permits for writes of a stream.
    ///
    /// # Errors
    /// `Overloaded` if there are none by the deadline.
    pub(crate) async fn admit_stream_writes(
        &self,
        shard: Option<ShardId>,
        writes: usize,
        deadline: Deadline,
    ) -> Result<SemaphorePermit<'_>, Error> {
        let full = || Error::new(ErrorKind::Overloaded, "too many writes of streams wait for their shard");
        let share = &self.admission.stream_writes[shard.map_or(0, |shard| shard.0) as usize % WRITE_SHARES];
        let (permits, all) = share.get_or_init(|| {
            let all = self.stream_writes_per_shard();
            (Semaphore::new(all), all)
        });
        let permits = permits.acquire_many(u32::try_from(writes.min(*all)).unwrap_or(u32::MAX));
        tokio::time::timeout_at(deadline.0, permits).await.map_err(|_| full())?.map_err(|_| full())
    }

    /// Admission control: admits a request that counts as `permits` requests in flight, or as all of them if that is
    /// more than there are.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight, or the process is short of memory; `Unavailable` if the nodes
    /// belong to another cluster, or wait for a restore.
    pub(crate) fn admit(&self, permits: usize) -> Result<OwnedSemaphorePermit, Error> {
        crate::catalog::check_serving(&self.catalog.borrow())?;
        if self.settings.memory.pressure() == MemoryPressure::Critical {
            return Err(Error::new(ErrorKind::Overloaded, "the router is short of memory"));
        }
        let permits = u32::try_from(permits.min(self.settings.requests_in_flight_max)).unwrap_or(u32::MAX);
        Arc::clone(&self.admission.requests)
            .try_acquire_many_owned(permits)
            .map_err(|_| Error::new(ErrorKind::Overloaded, "too many requests are in flight in the router"))
    }

    /// Admits a call that plans definitions of so many bytes, and waits for its turn.
    ///
    /// # Errors
    /// As [`Self::admit`]; throttled if too many calls with long definitions wait.
    pub(crate) async fn admit_definitions(&self, bytes: usize) -> Result<[OwnedSemaphorePermit; 2], Error> {
        Ok([self.admit(1)?, self.admission.wait_for_planner(bytes).await?])
    }

    /// Admits one put of a batch. Large batches leave a sixteenth of the capacity to other requests.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub(crate) fn admit_batched(&self, is_large: bool) -> Result<OwnedSemaphorePermit, Error> {
        if is_large && self.admission.requests.available_permits() < self.settings.requests_in_flight_max / 16 {
            return Err(Error::new(ErrorKind::Overloaded, "too many large batches are in flight in the router"));
        }
        self.admit(1)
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
        // It would get no turn, so it is refused before its keys cost anything.
        if count > KEYS_WITHOUT_TURN && self.admission.waiting_reads.load(Ordering::Relaxed) > self.free_permits() {
            return Err(too_many_reads_wait());
        }
        self.admit(count.div_ceil(KEYS_PER_PERMIT))
    }

    /// Runs an admitted read of so many keys. `None` if it was stopped, because too many reads are slow or stuck.
    pub(crate) async fn limit_slow_read<T>(
        &self,
        keys: usize,
        mut read: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        let (admission, mut held) = (&self.admission, None);
        for (wait, share) in [(SLOW_AFTER, &admission.slow_reads), (STUCK_AFTER, &admission.stuck_reads)] {
            if let Ok(result) = tokio::time::timeout(wait, &mut read).await {
                return Some(result);
            }
            held.replace(admission.add_to_share(share, keys.div_ceil(KEYS_PER_PERMIT))?);
        }
        Some(read.await)
    }

    /// Lets admitted writes go to their shard, which is `None` before there are shards.
    ///
    /// # Errors
    /// `Overloaded` if too many writes wait for that shard.
    pub(crate) fn admit_to_shard(
        &self,
        shard: Option<ShardId>,
        class: WriteClass,
        writes: usize,
    ) -> Result<ShareGuard<'_>, Error> {
        let shard = shard.map_or(0, |shard| shard.0);
        let full = || Error::new(ErrorKind::Overloaded, format!("too many writes wait for their shard: shard={shard}"));
        let shares = if class == WriteClass::Bulk { &self.admission.bulk_writes } else { &self.admission.shard_writes };
        let share = &shares[shard as usize % WRITE_SHARES];
        self.admission.add_to_share(share, writes).ok_or_else(full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_of_many_keys_take_turns_and_reads_of_few_pass_them() {
        let (admission, time) = (Admission::new(10), Duration::from_mins(10));
        let first = admission.wait_for_turn(10 * KEYS_IN_TURN_MIN, time).await.expect("all permits");
        let mut second = admission.wait_for_turn(2_000, time).boxed();
        assert!((&mut second).now_or_never().is_none());
        assert!(matches!(admission.wait_for_turn(100, time).now_or_never(), Some(Err(_))), "the share is full");
        assert!(matches!(admission.wait_for_turn(KEYS_WITHOUT_TURN, time).now_or_never(), Some(Ok(_))));

        tokio::select! {
            () = first.during(std::future::pending()) => unreachable!(),
            turn = second => assert!(turn.is_ok(), "a node that hangs ends a turn"),
        }
        let _held = admission.wait_for_turn(KEYS_IN_TURN_MIN, time).await.expect("all permits");
        let refused = admission.wait_for_turn(100, Duration::from_millis(2)).await;
        assert!(matches!(refused, Err(Error { kind: ErrorKind::Overloaded, .. })));

        let admission = Admission::new(1_000);
        let [first, mut patient, mut urgent] =
            [time, time, PATIENT_AFTER].map(|it| admission.wait_for_turn(KEYS_IN_TURN_MIN, it).boxed());
        let first = first.await;
        assert!((&mut patient).now_or_never().is_none() && (&mut urgent).now_or_never().is_none());
        drop(first);
        assert!(patient.now_or_never().is_none() && matches!(urgent.now_or_never(), Some(Ok(_))));
    }

    #[test]
    fn long_definitions_wait_in_a_bounded_queue_that_short_definitions_pass() {
        let admission = Admission::new(1);
        let long = || admission.wait_for_planner(SHORT_DEFINITIONS_BYTES_MAX + 1).boxed();
        let running = long().now_or_never();
        let mut queued: Vec<_> = (0..LONG_DEFINITIONS_QUEUED).map(|_| long()).collect();
        assert!(queued.iter_mut().all(|call| call.now_or_never().is_none()));
        assert!(matches!(long().now_or_never(), Some(Err(_))));
        assert!(matches!(admission.wait_for_planner(SHORT_DEFINITIONS_BYTES_MAX).now_or_never(), Some(Ok(_))));
        drop(running);
        assert!(matches!(queued.remove(0).now_or_never(), Some(Ok(_))));
        assert!(long().now_or_never().is_none(), "the queue has room again");
    }
}
