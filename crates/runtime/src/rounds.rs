//! Group commit across shards: under load, the writes to all shards of a node start together, in rounds.
//!
//! For example, a node leads four shards. If each shard started its next entry as soon as its previous entry was applied, the
//! four entries would drift apart, and each would get its own messages and its own sync at three nodes. In a round, the four
//! entries share these messages and syncs, and writes that arrive during the round make the next entries larger (ADR 38).
//!
//! A request waits only for a round with many writes, for one round at most, and never longer than [`ROUND_TIME_MAX`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// A round with fewer writes delays no request, because the node is not busy.
const BUSY_WRITES: usize = 16;
/// Requests can join a round for an eighth of the median time of a request, and at least for this long.
const JOIN_TIME_MIN: Duration = Duration::from_millis(1);
/// A round ends after twice the median time of a request, within these limits, even if some of its requests have no response.
const ROUND_TIME_MIN: Duration = Duration::from_millis(2);
const ROUND_TIME_MAX: Duration = Duration::from_millis(50);
/// Each request moves the estimate of the median by this factor.
const MEDIAN_STEP: f64 = 1.05;

/// The rounds of the requests to one node, which several [`Batcher`](crate::Batcher)s share.
#[derive(Debug)]
pub struct Rounds {
    state: Mutex<State>,
    round_ended: Notify,
    in_flight: Arc<Semaphore>,
}

impl Rounds {
    /// Rounds for a node that may have `requests_max` requests in flight, including slow requests of earlier rounds.
    pub fn new(requests_max: usize) -> Self {
        let state = Mutex::new(State::new(Instant::now()));
        Self { state, round_ended: Notify::new(), in_flight: Arc::new(Semaphore::new(requests_max)) }
    }

    /// Waits until a request may be sent. `previous` is the time that the previous request of the same shard took: no request
    /// waits for a shard that was slow.
    pub(crate) async fn join(self: Arc<Self>, previous: Duration) -> RoundPermit {
        let round_ended = self.round_ended.notified();
        let deadline = self.state.lock().must_wait_until(Instant::now());
        match deadline {
            Some(deadline) => _ = timeout_at(deadline, round_ended).await,
            None => drop(round_ended),
        }
        let in_flight = Arc::clone(&self.in_flight).acquire_owned().await.expect("the semaphore is never closed");
        let joined = Instant::now();
        let round = self.state.lock().join(joined, previous);
        RoundPermit { rounds: Arc::clone(&self), round, joined, is_used: false, _in_flight: in_flight }
    }
}

/// The permit for one request. Dropped when the request has its response.
pub(crate) struct RoundPermit {
    rounds: Arc<Rounds>,
    /// The number of the round that waits for this request, if any does.
    round: Option<u64>,
    joined: Instant,
    is_used: bool,
    _in_flight: OwnedSemaphorePermit,
}

impl RoundPermit {
    /// Records that the request is sent with this many writes.
    pub(crate) fn record_writes(&mut self, writes: usize) {
        self.is_used = true;
        self.rounds.state.lock().add_writes(self.round, writes);
    }

    /// The time since the request was allowed to start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.joined.elapsed()
    }
}

impl Drop for RoundPermit {
    fn drop(&mut self) {
        let has_ended = self.rounds.state.lock().leave(self.round, self.is_used.then(|| self.elapsed()));
        if has_ended {
            self.rounds.round_ended.notify_waiters();
        }
    }
}

/// The newest round.
#[derive(Debug)]
struct State {
    round: u64,
    started: Instant,
    deadline: Instant,
    /// The round's requests that have no response yet.
    pending: usize,
    /// The writes in all requests of the round.
    writes: usize,
    /// An estimate of the median time of a request. A mean would follow a single slow shard.
    median: Duration,
}

impl State {
    fn new(now: Instant) -> Self {
        Self { round: 0, started: now, deadline: now, pending: 0, writes: 0, median: ROUND_TIME_MIN }
    }

    fn round_time(&self) -> Duration {
        (2 * self.median).clamp(ROUND_TIME_MIN, ROUND_TIME_MAX)
    }

    fn has_ended(&self, now: Instant) -> bool {
        self.pending == 0 || now >= self.deadline
    }

    /// If a new request has to wait for the end of the round, returns when the round ends at the latest.
    fn must_wait_until(&self, now: Instant) -> Option<Instant> {
        let is_open = self.writes < BUSY_WRITES || now < self.started + (self.median / 8).max(JOIN_TIME_MIN);
        (!is_open && !self.has_ended(now)).then_some(self.deadline)
    }

    /// Adds a request to the round, or starts the next round with it. Returns the round, unless the request's shard is slow.
    fn join(&mut self, now: Instant, previous: Duration) -> Option<u64> {
        if previous > self.round_time() {
            return None;
        }
        if self.has_ended(now) {
            let (round, deadline) = (self.round + 1, now + self.round_time());
            *self = Self { round, deadline, median: self.median, ..Self::new(now) };
        }
        self.pending += 1;
        Some(self.round)
    }

    fn add_writes(&mut self, round: Option<u64>, writes: usize) {
        if round == Some(self.round) {
            self.writes += writes;
        }
    }

    /// Records the end of a request, with its time if it was sent. Returns whether that ends the round.
    fn leave(&mut self, round: Option<u64>, took: Option<Duration>) -> bool {
        if let Some(took) = took {
            let factor = if took > self.median { MEDIAN_STEP } else { MEDIAN_STEP.recip() };
            self.median = self.median.mul_f64(factor).clamp(ROUND_TIME_MIN / 2, ROUND_TIME_MAX);
        }
        if round != Some(self.round) {
            return false;
        }
        self.pending -= 1;
        self.pending == 0
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A round with one request, at a node whose requests take 8 ms.
    fn round_with(writes: usize) -> (State, Option<u64>, Instant) {
        let start = Instant::now();
        let mut state = State { median: 8 * MS, ..State::new(start) };
        assert_eq!(state.must_wait_until(start), None, "a lone request waits for nothing");
        let round = state.join(start, 8 * MS);
        state.add_writes(round, writes);
        (state, round, start)
    }

    #[test]
    fn a_round_with_few_writes_delays_no_request() {
        let (state, _, start) = round_with(15);
        assert_eq!(state.must_wait_until(start + 4 * MS), None);
    }

    #[test]
    fn a_late_request_waits_for_all_requests_of_a_busy_round() {
        let (mut state, round, start) = round_with(16);
        assert_eq!(state.must_wait_until(start + MS / 2), None);
        assert_eq!(state.join(start + MS / 2, 8 * MS), round);
        assert!(!state.leave(round, Some(3 * MS)));
        assert_eq!(state.must_wait_until(start + 4 * MS), Some(start + 16 * MS));
        assert!(state.leave(round, Some(4 * MS)));
        assert_eq!(state.must_wait_until(start + 5 * MS), None);
    }

    #[test]
    fn a_slow_shard_delays_other_shards_only_once() {
        let (mut state, slow, start) = round_with(100);
        assert_eq!(state.must_wait_until(start + 16 * MS), None);
        let fast = state.join(start + 900 * MS, 8 * MS);
        state.add_writes(fast, 100);
        assert!(!state.leave(slow, Some(900 * MS)), "a late response does not end a later round");
        let slow = state.join(start + 900 * MS, 900 * MS);
        state.add_writes(slow, 100);
        assert!(state.leave(fast, Some(8 * MS)));
        assert_eq!(state.must_wait_until(start + 908 * MS), None);
    }

    #[test]
    fn the_time_of_a_round_follows_most_requests_up_to_a_limit() {
        let round_time_after = |times_ms: [u32; 4]| {
            let mut state = State::new(Instant::now());
            times_ms.iter().cycle().take(400).for_each(|ms| _ = state.leave(None, Some(*ms * MS)));
            state.round_time()
        };
        assert!((9 * MS..12 * MS).contains(&round_time_after([5, 5, 5, 3_000])));
        assert_eq!(round_time_after([3_000; 4]), 50 * MS);
    }

    #[tokio::test]
    async fn the_last_response_of_a_round_releases_all_waiting_requests() {
        let rounds = Arc::new(Rounds::new(8));
        let join = || Arc::clone(&rounds).join(Duration::ZERO);
        let mut permit = join().await;
        permit.record_writes(100);
        rounds.state.lock().started -= 10 * MS;
        rounds.state.lock().deadline += Duration::from_secs(3_600);
        let (mut first, mut second) = (pin!(join()), pin!(join()));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        drop(permit);
        assert!(poll!(first).is_ready() && poll!(second).is_ready());
    }
}
