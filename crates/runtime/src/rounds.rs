//! Group commit across shards: under load, the writes to all shards of a node start together, in rounds.
//!
//! For example, a node leads four shards. If each shard started its next entry as soon as its previous entry was applied, the
//! four entries would drift apart, and each would get its own messages and its own sync at three nodes. In a round, the four
//! entries share these messages and syncs, and writes that arrive during the round make the next entries larger (ADR 38).
//!
//! A request waits only for a round with many writes, and for one round at most. If requests have waited, the next rounds
//! start after a pause, in which the callers of the last round can join them. Otherwise these two sets of callers would take
//! turns, each with entries of half the size.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Quantile;

/// A round with fewer writes delays no request, because the node is not busy.
const BUSY_WRITES: usize = 16;
/// Requests can join a round for an eighth of the median time of a request, and at least for this long.
const JOIN_TIME_MIN: Duration = Duration::from_millis(1);
/// A round ends after twice the median time of a request, within these limits, even if some of its requests have no response.
const ROUND_TIME_MIN: Duration = Duration::from_millis(2);
const ROUND_TIME_MAX: Duration = Duration::from_millis(400);
/// The pause before a round is this part of the median time of a request.
const PAUSE_DIVISOR: u32 = 2;
/// Callers that a pause has brought together wait no more. So pauses go on for this many rounds after a request has waited.
const PAUSES_AFTER_WAIT: u32 = 8;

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
        let start = self.state.lock().next_start(Instant::now());
        if let Some(start) = start {
            sleep_until(start).await;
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
    /// How many rounds, with this one, are followed by a pause.
    pauses: u32,
    /// When the next round starts, once its pause has begun.
    next_start: Option<Instant>,
    /// The time of a request.
    median: Quantile,
}

impl State {
    fn new(now: Instant) -> Self {
        let median = Quantile::median(ROUND_TIME_MIN, ROUND_TIME_MIN / 2..=ROUND_TIME_MAX);
        Self { round: 0, started: now, deadline: now, pending: 0, writes: 0, pauses: 0, next_start: None, median }
    }

    fn round_time(&self) -> Duration {
        (2 * self.median.get()).clamp(ROUND_TIME_MIN, ROUND_TIME_MAX)
    }

    fn has_ended(&self, now: Instant) -> bool {
        self.pending == 0 || now >= self.deadline
    }

    /// If a new request has to wait for the end of the round, returns when the round ends at the latest.
    fn must_wait_until(&mut self, now: Instant) -> Option<Instant> {
        let is_open = self.writes < BUSY_WRITES || now < self.started + (self.median.get() / 8).max(JOIN_TIME_MIN);
        let must_wait = !is_open && !self.has_ended(now);
        if must_wait {
            self.pauses = PAUSES_AFTER_WAIT;
        }
        must_wait.then_some(self.deadline)
    }

    /// When the pause before the next round ends, if there is one. The first request after the round begins that pause.
    fn next_start(&mut self, now: Instant) -> Option<Instant> {
        let pauses = self.pauses > 0 && self.writes >= BUSY_WRITES && self.has_ended(now);
        pauses
            .then(|| *self.next_start.get_or_insert(now + self.median.get() / PAUSE_DIVISOR))
            .filter(|start| *start > now)
    }

    /// Adds a request to the round, or starts the next round with it. Returns the round, unless the request's shard is slow.
    fn join(&mut self, now: Instant, previous: Duration) -> Option<u64> {
        if previous > self.round_time() {
            return None;
        }
        if self.has_ended(now) {
            let (round, deadline) = (self.round + 1, now + self.round_time());
            *self = Self {
                round,
                deadline,
                pauses: self.pauses.saturating_sub(1),
                median: self.median.clone(),
                ..Self::new(now)
            };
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
            self.median.observe(took);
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
        let mut state = State { median: Quantile::median(8 * MS, MS..=ROUND_TIME_MAX), ..State::new(start) };
        assert_eq!(state.must_wait_until(start), None, "a lone request waits for nothing");
        let round = state.join(start, 8 * MS);
        state.add_writes(round, writes);
        (state, round, start)
    }

    #[test]
    fn a_round_with_few_writes_delays_no_request() {
        let (mut state, _, start) = round_with(15);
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
    fn rounds_pause_only_after_requests_have_waited() {
        let (mut state, round, start) = round_with(100);
        assert!(state.leave(round, None));
        assert_eq!(state.next_start(start + 8 * MS), None, "one caller with batches has nobody to wait for");
        let (mut state, round, start) = round_with(100);
        assert!(state.must_wait_until(start + 4 * MS).is_some() && state.leave(round, None));
        assert_eq!([8, 10].map(|ms| state.next_start(start + ms * MS)), [Some(start + 12 * MS); 2]);
        let pauses = |_: &u32| {
            let round = state.join(start + 12 * MS, 8 * MS);
            state.add_writes(round, 100);
            state.leave(round, None) && state.next_start(start + 20 * MS).is_some()
        };
        assert_eq!((0..100).take_while(pauses).count(), 7, "the pauses end if nobody waits any more");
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
        assert_eq!(round_time_after([3_000; 4]), 400 * MS);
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
        let both = tokio::time::timeout(Duration::from_secs(60), futures::future::join(first, second));
        let (first, second) = both.await.expect("neither waits for the deadline of the round");
        assert_eq!((first.round, second.round), (Some(2), Some(2)));
    }
}
