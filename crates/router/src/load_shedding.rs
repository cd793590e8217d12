//! Load shedding: an overloaded router refuses bulk work first, and then the requests of its heaviest callers.
//!
//! Queues form in sockets, schedulers and nodes long before the router has no permits left. So the router also counts as
//! overloaded while nearly all small reads are slow, as in CoDel. If shedding bulk work does not help, the callers that
//! ask for the most records get a limit of records in flight. The limit halves while reads stay slow,
//! and grows when they are fast again. A caller that is alone has nobody to make room for, and is not limited.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use granary_quotas::Meter;
use granary_runtime::has_low_priority;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Reads are judged in windows of at least this length and this many reads.
const WINDOW: Duration = Duration::from_millis(100);
const WINDOW_READS_MIN: usize = 10;
/// For how long a slow window, or a request of a second caller, has an effect.
const MEMORY: Duration = Duration::from_secs(3);
/// The lowest limit of a caller's records in flight, and the limit of all bulk work in an overloaded router.
pub(crate) const RECORDS_MIN: usize = 64;
/// Under any limit, a caller may have so many requests of one size in flight.
const REQUESTS_MIN: usize = 4;

/// Why a request is shed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shed {
    Bulk,
    HeaviestCaller,
}

/// The size and the class of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) records: usize,
    pub(crate) is_bulk: bool,
}

pub(crate) struct LoadShedder {
    permits: usize,
    slow_after: Duration,
    state: Mutex<State>,
}

struct State {
    window_began: Instant,
    reads: usize,
    slow_reads: usize,
    /// The most records that one caller has had in flight in this window.
    heaviest: usize,
    overloaded_until: Instant,
    caller_limit: usize,
    bulk_records: usize,
    /// The address of the last caller's meter, and when it has asked. A caller gets a new meter after a pause.
    last_request: Option<(usize, Instant)>,
    contended_until: Instant,
    /// The caller with the highest recent demand.
    top_caller: Weak<Meter>,
}

impl State {
    /// Whether a caller asks for at least half as much as any caller. While reads are slow, even a light caller has many
    /// records in flight.
    fn has_top_demand(&mut self, caller: &Arc<Meter>) -> bool {
        let (own, top) = (caller.recent_demand(), self.top_caller.upgrade().map_or(0, |top| top.recent_demand()));
        if own > top {
            self.top_caller = Arc::downgrade(caller);
        }
        own * 2 >= top
    }
}

/// Counts a request as in flight until it is dropped.
pub(crate) struct LoadGuard<'a> {
    shedder: &'a LoadShedder,
    caller: &'a Meter,
    load: Load,
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        self.caller.records_in_flight.fetch_sub(self.load.records, Ordering::Relaxed);
        if self.load.is_bulk {
            self.shedder.state.lock().bulk_records -= self.load.records;
        }
    }
}

impl LoadShedder {
    pub(crate) fn new(permits: usize, slow_after: Duration, now: Instant) -> Self {
        let state = State {
            window_began: now,
            reads: 0,
            slow_reads: 0,
            heaviest: 0,
            overloaded_until: now,
            caller_limit: usize::MAX,
            bulk_records: 0,
            last_request: None,
            top_caller: Weak::new(),
            contended_until: now,
        };
        Self { permits, slow_after, state: Mutex::new(state) }
    }

    /// Decides about a request while the router has `free` permits.
    pub(crate) fn admit<'a>(
        &'a self,
        caller: &'a Arc<Meter>,
        load: Load,
        free: usize,
        now: Instant,
    ) -> Result<LoadGuard<'a>, Shed> {
        let (mut state, address) = (self.state.lock(), Arc::as_ptr(caller).addr());
        if let Some((_, asked_at)) = state.last_request.replace((address, now)).filter(|(last, _)| *last != address) {
            state.contended_until = asked_at + MEMORY;
        }
        let (is_slow, held) = (now < state.overloaded_until, caller.records_in_flight.load(Ordering::Relaxed));
        // Some bulk work always goes on, so that it ends.
        if load.is_bulk && (is_slow || free < self.permits / 4) && state.bulk_records >= RECORDS_MIN {
            return Err(Shed::Bulk);
        }
        let limit = state.caller_limit.max(REQUESTS_MIN * load.records);
        let is_heavy =
            is_slow && state.has_top_demand(caller) && held >= limit || free < self.permits / 8 && held > free;
        if is_heavy && now < state.contended_until {
            return Err(Shed::HeaviestCaller);
        }
        caller.records_in_flight.fetch_add(load.records, Ordering::Relaxed);
        state.heaviest = state.heaviest.max(held + load.records);
        state.bulk_records += if load.is_bulk { load.records } else { 0 };
        Ok(LoadGuard { shedder: self, caller, load })
    }

    /// Whether streams should slow down.
    pub(crate) fn sheds_bulk(&self, free: usize, now: Instant) -> bool {
        free < self.permits / 4 || now < self.state.lock().overloaded_until
    }

    /// Records how long the nodes took for a small read.
    pub(crate) fn observe_read(&self, began: Instant, now: Instant) {
        // The reads of a flood wait behind its refusals, however fast the other reads are.
        if has_low_priority() {
            return;
        }
        let mut state = self.state.lock();
        state.reads += 1;
        state.slow_reads += usize::from(now - began > self.slow_after);
        if state.reads < WINDOW_READS_MIN || now < state.window_began + WINDOW {
            return;
        }
        // One slow shard or node is no overload.
        let is_slow = state.slow_reads * 10 >= state.reads * 9;
        state.caller_limit = match (now < state.overloaded_until, is_slow) {
            (false, _) => usize::MAX,
            (true, true) => (state.caller_limit.min(state.heaviest) / 2).max(RECORDS_MIN),
            (true, false) => state.caller_limit.saturating_add(state.caller_limit / 8),
        };
        if is_slow {
            state.overloaded_until = now + MEMORY;
        }
        (state.window_began, state.reads, state.slow_reads, state.heaviest) = (now, 0, 0, 0);
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "these tests need any instant to count from")]
mod tests {
    use granary_proto::v1::QuotaScope;
    use granary_quotas::Rate;
    use granary_runtime::background_runtime;

    use super::*;

    const ONE: Load = Load { records: 1, is_bulk: false };
    const BULK: Load = Load { records: 500, is_bulk: true };

    fn callers() -> [Arc<Meter>; 2] {
        ["heavy", "light"].map(|name| Meter::new(QuotaScope::Principal, name))
    }

    #[test]
    fn slow_reads_shed_bulk_work_and_then_the_heaviest_caller() {
        let (mut now, [heavy, light]) = (Instant::now(), callers());
        let shedder = LoadShedder::new(1_000, WINDOW / 2, now);
        let _held = shedder.admit(&heavy, BULK, 1_000, now).expect("admitted");
        heavy.admit(Rate::Reads, 5_000, now).expect("no quota");
        let _slow = shedder.admit(&light, Load { records: 500, is_bulk: false }, 1_000, now).expect("admitted");
        let decide =
            |now| [(&light, BULK), (&heavy, ONE), (&light, ONE)].map(|it| shedder.admit(it.0, it.1, 1_000, now).err());
        let (bulk, heaviest) = (Some(Shed::Bulk), Some(Shed::HeaviestCaller));
        for (slow_reads, expected) in [(5, [None; 3]), (10, [bulk, None, None]), (10, [bulk, heaviest, None])] {
            now += WINDOW;
            (0..10).for_each(|read| shedder.observe_read(if read < slow_reads { now - WINDOW } else { now }, now));
            assert_eq!(decide(now), expected);
        }
        assert_eq!(decide(now + MEMORY), [None; 3]);
    }

    #[test]
    fn slow_reads_of_a_flood_are_no_overload() {
        let began = Instant::now();
        let sheds_after_slow_reads = move || {
            let shedder = LoadShedder::new(1_000, WINDOW / 2, began);
            (0..10).for_each(|_| shedder.observe_read(began, began + WINDOW));
            shedder.sheds_bulk(1_000, began + WINDOW)
        };
        let threads = background_runtime(&mut tokio::runtime::Builder::new_current_thread()).expect("started");
        assert!(!threads.block_on(threads.spawn_blocking(sheds_after_slow_reads)).expect("no panic"));
        assert!(sheds_after_slow_reads());
    }

    #[test]
    fn a_caller_is_alone_once_the_others_have_paused() {
        let (now, [heavy, light]) = (Instant::now(), callers());
        let shedder = LoadShedder::new(1_000, WINDOW, now);
        drop(shedder.admit(&light, ONE, 1_000, now));
        let _held = shedder.admit(&heavy, BULK, 1_000, now + MEMORY).expect("admitted");
        assert_eq!(shedder.admit(&heavy, ONE, 100, now + MEMORY).err(), None);
    }

    #[test]
    fn the_last_permits_go_to_light_callers_if_there_are_any() {
        let (now, [heavy, light]) = (Instant::now(), callers());
        let shedder = LoadShedder::new(1_000, WINDOW, now);
        let _held = shedder.admit(&heavy, BULK, 1_000, now).expect("admitted");
        assert_eq!(shedder.admit(&heavy, BULK, 200, now).err(), Some(Shed::Bulk));
        assert_eq!(shedder.admit(&heavy, ONE, 100, now).err(), None);
        assert_eq!(shedder.admit(&light, ONE, 100, now).err(), None);
        assert_eq!(shedder.admit(&heavy, ONE, 100, now).err(), Some(Shed::HeaviestCaller));
        assert_eq!(shedder.admit(&heavy, ONE, 200, now).err(), None);
    }
}
