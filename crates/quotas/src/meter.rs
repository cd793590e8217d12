//! The meter of a principal or feature group: its rate limits and its counters in one process.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use granary_proto::internal::{MeterReport, QuotaShare};
use granary_proto::v1::{Quota, QuotaScope, Usage};
use granary_runtime::Runtime;
use granary_types::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::daily_usage::{GroupUse, RecentUses};
use crate::rate_limit::{TokenBucket, UNNAMED};

/// The reported rates are means over so many intervals.
const INTERVALS: usize = 10;
/// Nobody knows when a query or a job ends, so a refused caller asks again after this time.
const TASK_RETRY_AFTER: Duration = Duration::from_secs(1);
/// The time between two refusals to one principal.
const REFUSAL_GAP: Duration = Duration::from_millis(2);

/// The number of rates, and the indexes of the counters that follow those of [`Rate`].
const RATES: usize = 3;
const BYTES: usize = 2;
const THROTTLED: usize = 3;

/// Reads, writes, bytes and throttled requests.
pub(crate) type Counts = [u64; 4];

/// What a request does with records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rate {
    /// Gets and listings.
    Reads = 0,
    /// Puts, updates and deletes.
    Writes = 1,
}

/// What is limited by how many run at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// A query.
    Query = 0,
    /// A job.
    Job = 1,
}

/// Counts and limits the use by one principal, or of one feature group.
#[derive(Debug)]
pub struct Meter {
    pub(crate) scope: QuotaScope,
    name: Arc<str>,
    /// The beginning of the message of a refusal.
    refusal: String,
    /// The records of the requests in flight, which an overloaded router limits.
    pub records_in_flight: AtomicUsize,
    recent_demand: AtomicUsize,
    state: Mutex<State>,
    pub(crate) uses: Mutex<RecentUses>,
}

#[derive(Debug, Default)]
struct State {
    quota: Option<Quota>,
    buckets: [Option<TokenBucket>; RATES],
    /// Whether each bucket has refused a request in this interval.
    has_refused: [bool; RATES],
    /// Of this interval.
    counts: Counts,
    /// The last intervals, each with its length in seconds.
    history: VecDeque<(Counts, f64)>,
    idle_intervals: u32,
    running: [u64; 2],
    running_elsewhere: [u64; 2],
    next_refusal_at: Option<Instant>,
}

impl Meter {
    /// A meter without a quota.
    pub fn new(scope: QuotaScope, name: &str) -> Arc<Self> {
        let refusal = format!("the quota of {} is used up", scope.describe(name));
        Arc::new(Self {
            scope,
            name: name.into(),
            refusal,
            records_in_flight: 0.into(),
            recent_demand: 0.into(),
            state: Mutex::default(),
            uses: Mutex::default(),
        })
    }

    /// The name of the principal or feature group.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// One of the limits of the present quota.
    pub fn limit(&self, select: fn(&Quota) -> Option<u64>) -> Option<u64> {
        self.state.lock().quota.as_ref().and_then(select)
    }

    /// The records that were asked for, also in vain. The count halves every second.
    pub fn recent_demand(&self) -> usize {
        self.recent_demand.load(Ordering::Relaxed)
    }

    /// Admits a request, and charges its records.
    ///
    /// # Errors
    /// Throttled if the quota of `rate` or of bytes is used up. Nothing is charged then.
    pub fn admit(&self, rate: Rate, records: usize, now: Instant) -> Result<(), Error> {
        self.admit_for(UNNAMED, rate, records, now)
    }

    /// As [`Self::admit`], for a meter that principals share. The debts of other principals do not stop `payer`.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub fn admit_for(&self, payer: &str, rate: Rate, records: usize, now: Instant) -> Result<(), Error> {
        let mut state = self.state.lock();
        self.recent_demand.store(self.recent_demand() + records, Ordering::Relaxed);
        for index in [rate as usize, BYTES] {
            if let Some(bucket) = &mut state.buckets[index]
                && let Some(wait) = bucket.wait(payer, now)
            {
                let limit = bucket.limit;
                state.has_refused[index] = true;
                state.counts[THROTTLED] += 1;
                drop(state);
                return Err(self.throttled(index, limit, wait));
            }
        }
        state.charge(payer, rate as usize, records as i64, now);
        Ok(())
    }

    /// Charges further records and the bytes of a request that was admitted.
    pub fn charge(&self, rate: Rate, records: usize, bytes: usize, now: Instant) {
        self.charge_for(UNNAMED, rate, records, bytes, now);
    }

    /// As [`Self::charge`], for a meter that principals share. `payer` owes what exceeds the quota.
    pub fn charge_for(&self, payer: &str, rate: Rate, records: usize, bytes: usize, now: Instant) {
        let mut state = self.state.lock();
        state.charge(payer, rate as usize, records as i64, now);
        state.charge(payer, BYTES, bytes as i64, now);
    }

    /// Takes back the charge for records that another meter has refused.
    pub fn refund(&self, rate: Rate, records: usize, now: Instant) {
        self.state.lock().charge(UNNAMED, rate as usize, -(records as i64), now);
    }

    /// Counts what this principal has done with a group. That is charged to no quota.
    pub fn count_use(&self, used: GroupUse<'_>) {
        self.uses.lock().add(used);
    }

    /// Counts a request that was throttled for another reason than this quota.
    pub fn count_throttled(&self) {
        self.state.lock().counts[THROTTLED] += 1;
    }

    /// Counts a query or a job until the guard is dropped.
    ///
    /// # Errors
    /// Throttled if as many run as the quota allows.
    pub fn start(self: &Arc<Self>, task: Task) -> Result<RunningGuard, Error> {
        let (mut state, index) = (self.state.lock(), task as usize);
        let limit = state.quota.as_ref().and_then(|quota| quota.limits()[RATES + index]);
        if let Some(limit) = limit.filter(|limit| state.running[index] + state.running_elsewhere[index] >= *limit) {
            state.counts[THROTTLED] += 1;
            return Err(self.throttled(RATES + index, limit, TASK_RETRY_AFTER));
        }
        state.running[index] += 1;
        state.idle_intervals = 0;
        Ok(RunningGuard { meter: Arc::clone(self), task })
    }

    /// As [`Self::start`], for work that another process has admitted.
    pub fn resume(self: &Arc<Self>, task: Task) -> RunningGuard {
        self.state.lock().running[task as usize] += 1;
        RunningGuard { meter: Arc::clone(self), task }
    }

    /// How long the response to a throttled request should be delayed. Even a refusal costs processor time. A client
    /// that does not back off is slowed down by the delay, because its connections carry a limited number of requests.
    pub fn refusal_delay(&self, runtime: &Runtime, delay_max: Duration, now: Instant) -> Duration {
        let mut state = self.state.lock();
        let delay = state.next_refusal_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if delay > delay_max {
            // With equal delays, the requests would come back in bursts.
            return delay_max * (500 + (runtime.random_id() % 500) as u32) / 1_000;
        }
        state.next_refusal_at = Some(now + delay + REFUSAL_GAP);
        delay
    }

    fn throttled(&self, index: usize, limit: u64, wait: Duration) -> Error {
        let (name, wait_ms) = (Quota::LIMIT_NAMES[index], wait.as_millis());
        Error::throttled(format!("{}: {name}={limit} retry_after_ms={wait_ms}", self.refusal), wait)
    }

    /// A limit that changes begins with a full bucket.
    pub(crate) fn set_quota(&self, quota: Option<&Quota>, now: Instant) {
        let mut state = self.state.lock();
        for (bucket, limit) in state.buckets.iter_mut().zip(quota.map(Quota::limits).unwrap_or_default()) {
            if bucket.as_ref().map(|bucket| bucket.limit) != limit {
                *bucket = limit.map(|limit| TokenBucket::full(limit, now));
            }
        }
        state.quota = quota.cloned();
    }

    pub(crate) fn set_share(&self, share: &QuotaShare) {
        let mut state = self.state.lock();
        for (bucket, fraction) in state.buckets.iter_mut().zip(&share.fractions) {
            if let Some(bucket) = bucket {
                bucket.fraction = *fraction;
            }
        }
        state.running_elsewhere = [share.other_queries, share.other_jobs];
    }

    /// For how many intervals there was neither a use nor a debt.
    pub(crate) fn idle_intervals(&self) -> u32 {
        self.state.lock().idle_intervals
    }

    /// Ends an interval of so many seconds, and returns its counts and the report.
    pub(crate) fn end_interval(&self, seconds: f64, now: Instant) -> (Counts, MeterReport) {
        let mut state = self.state.lock();
        self.recent_demand.store(self.recent_demand() / 2, Ordering::Relaxed);
        let counts = std::mem::take(&mut state.counts);
        state.history.truncate(INTERVALS - 1);
        state.history.push_front((counts, seconds));
        let demands: Vec<_> = (0..RATES).map(|index| state.demand(index, now)).collect();
        let is_idle = counts == [0; 4] && state.running == [0; 2] && !demands.contains(&f64::INFINITY);
        state.idle_intervals = if is_idle { state.idle_intervals.saturating_add(1) } else { 0 };
        let usage = Usage {
            scope: self.scope.into(),
            name: self.name.to_string(),
            reads_per_second: state.mean(Rate::Reads as usize),
            writes_per_second: state.mean(Rate::Writes as usize),
            bytes_per_second: state.mean(BYTES),
            running_queries: state.running[Task::Query as usize],
            running_jobs: state.running[Task::Job as usize],
            throttled_per_second: state.mean(THROTTLED),
            quota: state.quota.clone(),
        };
        (counts, MeterReport { usage: Some(usage), demands })
    }
}

impl State {
    fn charge(&mut self, payer: &str, index: usize, amount: i64, now: Instant) {
        self.counts[index] = self.counts[index].saturating_add_signed(amount);
        if let Some(bucket) = &mut self.buckets[index] {
            bucket.charge(payer, amount as f64, now);
        }
    }

    fn mean(&self, index: usize) -> f64 {
        let total: u64 = self.history.iter().map(|(counts, _)| counts[index]).sum();
        total as f64 / self.history.iter().map(|(_, seconds)| seconds).sum::<f64>()
    }

    /// See [`MeterReport::demands`].
    fn demand(&mut self, index: usize, now: Instant) -> f64 {
        let has_debt = self.buckets[index].as_mut().is_some_and(|bucket| bucket.has_debt(now));
        if std::mem::take(&mut self.has_refused[index]) || has_debt {
            return f64::INFINITY;
        }
        let last = self.history.front().filter(|_| self.mean(index) > 0.0);
        last.map_or(-1.0, |(counts, seconds)| counts[index] as f64 / seconds)
    }
}

/// Counts a query or a job as running until it is dropped.
#[derive(Debug)]
pub struct RunningGuard {
    meter: Arc<Meter>,
    task: Task,
}

impl RunningGuard {
    /// Whether the guard counts towards `meter`.
    pub fn is_of(&self, meter: &Arc<Meter>) -> bool {
        Arc::ptr_eq(&self.meter, meter)
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.meter.state.lock().running[self.task as usize] -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refusals_are_evenly_spaced_up_to_the_longest_delay_of_each_request() {
        let (runtime, meter) = (Runtime::system(), Meter::new(QuotaScope::Principal, "flood"));
        let (short, long, now) = (Duration::from_millis(100), Duration::from_secs(8), runtime.instant());
        for number in 0..4_000 {
            assert_eq!(meter.refusal_delay(&runtime, long, now), REFUSAL_GAP * number);
        }
        assert!((short / 2..short).contains(&meter.refusal_delay(&runtime, short, now)));
        assert_eq!(meter.refusal_delay(&runtime, long, now), long);
    }
}
