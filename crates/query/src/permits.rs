//! A semaphore that shares its permits fairly between principals, and reserves some for administrators.
//!
//! A principal gets a permit only while it holds fewer permits than are free. So one principal holds at most half of the
//! shared permits, and the last free permit only goes to a principal that has none. Principals that keep asking end up
//! with equal shares. Network switches share their buffers by this rule, as "dynamic thresholds" (Choudhury and Hahne, 1998).
//!
//! A few principals can still hold all shared permits for long. So a principal without a permit gets one as long as
//! there are fewer holders than shared permits, and the newest permit of the largest holder is preempted. Until such
//! permits are dropped, the limit is exceeded, and at most doubled.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use granary_auth::Caller;
use granary_types::{ApiError, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// One of this many permits is reserved for administrators.
const RESERVED_ONE_IN: usize = 8;

/// A limited number of permits. Clones share them.
#[derive(Debug, Clone)]
pub struct Permits {
    refusal: &'static str,
    state: Arc<Mutex<State>>,
}

/// One of the [`Permits`]. Dropping the permit releases it.
#[derive(Debug)]
pub struct Permit {
    permits: Permits,
    holder: Holder,
    /// Notified once if the permit is preempted. Work that costs little or cannot be stopped may go on.
    pub(crate) preemption: Arc<Notify>,
    guards: Vec<Box<dyn Any + Send + Sync>>,
}

/// Whose share a permit counts for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Holder {
    /// Administrators, Granary's own work, and all callers of a cluster without authentication. They get any free permit.
    Unrestricted,
    Principal(Arc<str>),
    /// The parts of distributed joins. Any principal can cause them, so they must not take the reserved permits.
    DistributedJoins,
    /// Scheduled runs and takeovers. They get any free permit. Any principal can cause them, so they have a reserve of
    /// their own, beyond the limit, and do not use up the reserve of administrators.
    BackgroundJobs,
}

#[derive(Debug)]
struct State {
    limit: usize,
    /// The permits of restricted holders that are not preempted, the newest last.
    preemptible: Vec<(Holder, Arc<Notify>)>,
    /// Has no entries with 0.
    held: HashMap<Holder, usize>,
    /// In the order of arrival. No waiter is entitled to a permit now.
    waiters: Vec<(Holder, oneshot::Sender<Permit>)>,
}

impl Permits {
    /// `refusal` begins the message for a caller that gets no permit.
    pub fn new(refusal: &'static str, limit: usize) -> Self {
        let state = State { limit, preemptible: Vec::new(), held: HashMap::new(), waiters: Vec::new() };
        Self { refusal, state: Arc::new(Mutex::new(state)) }
    }

    /// Takes a permit without waiting.
    ///
    /// # Errors
    /// `Overloaded` if no permit is free, or the caller has its share.
    pub fn try_acquire(&self, caller: &Caller) -> Result<Permit, ApiError> {
        self.try_acquire_for(Holder::of(caller))
    }

    /// Takes a permit for a takeover, or for a scheduled run of a view without a creator, without waiting.
    ///
    /// # Errors
    /// `Overloaded` if no permit is free, and such jobs have used up their reserve.
    pub fn try_acquire_for_background_job(&self) -> Result<Permit, ApiError> {
        self.try_acquire_for(Holder::BackgroundJobs)
    }

    /// Takes a permit for a scheduled run of a view that this principal has created, without waiting. These runs have a share of
    /// their own, because the principal's backfills wait for runs.
    ///
    /// # Errors
    /// As [`Self::try_acquire`].
    pub fn try_acquire_for_run(&self, creator: &str) -> Result<Permit, ApiError> {
        self.try_acquire_for(Holder::Principal(format!("runs of {creator}").into()))
    }

    pub(crate) fn try_acquire_for(&self, holder: Holder) -> Result<Permit, ApiError> {
        let mut state = self.state.lock();
        if state.is_entitled(&holder) {
            return Ok(self.grant(&mut state, holder));
        }
        let (refusal, limit, free, held) = (self.refusal, state.limit, state.free(), state.held_by(&holder));
        let message = match (free, held) {
            (0, _) => format!("{refusal}: limit={limit}"),
            (_, 0) => format!("{refusal}, and the rest is reserved for administrators: limit={limit} free={free}"),
            _ => format!("{refusal}, and this principal has its fair share: limit={limit} free={free} own={held}"),
        };
        Err(ApiError::new(ErrorKind::Overloaded, message))
    }

    /// Waits for a permit. The holder with the fewest permits comes first. The caller must limit the number of waiters.
    pub(crate) async fn acquire(&self, holder: Holder) -> Permit {
        let (sender, permit) = oneshot::channel();
        self.state.lock().waiters.push((holder, sender));
        self.serve_waiters();
        permit.await.expect("a waiter is only removed with a permit, or after it has left")
    }

    fn grant(&self, state: &mut State, holder: Holder) -> Permit {
        *state.held.entry(holder.clone()).or_default() += 1;
        let preemption = Arc::new(Notify::new());
        if holder.is_restricted() {
            state.preempt_if_full();
            state.preemptible.push((holder.clone(), Arc::clone(&preemption)));
        }
        Permit { permits: self.clone(), holder, preemption, guards: Vec::new() }
    }

    fn serve_waiters(&self) {
        loop {
            let mut state = self.state.lock();
            let Some((holder, sender)) = state.next_waiter() else { return };
            let permit = self.grant(&mut state, holder);
            // If the waiter has just left, its permit is dropped here, which needs the lock.
            drop(state);
            drop(sender.send(permit));
        }
    }
}

impl Permit {
    pub(crate) fn is_of(&self, permits: &Permits) -> bool {
        Arc::ptr_eq(&self.permits.state, &permits.state)
    }

    /// Keeps `guard` until the permit is released.
    pub fn attach(&mut self, guard: impl Any + Send + Sync) {
        self.guards.push(Box::new(guard));
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.guards.clear();
        self.permits.state.lock().release(&self.holder, &self.preemption);
        self.permits.serve_waiters();
    }
}

impl Holder {
    pub(crate) fn of(caller: &Caller) -> Self {
        let restricted = caller.principal().filter(|_| !caller.is_unrestricted());
        restricted.map_or(Self::Unrestricted, |principal| Self::Principal(Arc::clone(principal.name())))
    }

    fn is_restricted(&self) -> bool {
        !matches!(self, Self::Unrestricted | Self::BackgroundJobs)
    }
}

impl State {
    fn held_by(&self, holder: &Holder) -> usize {
        self.held.get(holder).copied().unwrap_or(0)
    }

    fn free(&self) -> usize {
        self.limit.saturating_sub(self.held.values().sum())
    }

    fn reserved(&self) -> usize {
        // A single permit is not reserved, or only administrators could work.
        self.limit.div_ceil(RESERVED_ONE_IN).min(self.limit.saturating_sub(1))
    }

    /// The permits that are neither reserved for administrators nor held by them.
    fn shared(&self) -> usize {
        self.limit.saturating_sub(self.reserved().max(self.held_by(&Holder::Unrestricted)))
    }

    fn is_entitled(&self, holder: &Holder) -> bool {
        let unused_reserve = self.reserved().saturating_sub(self.held_by(&Holder::Unrestricted));
        match (holder, self.held_by(holder)) {
            (Holder::Unrestricted | Holder::BackgroundJobs, held) => self.free() > 0 || held < self.reserved(),
            (Holder::Principal(_), 0) => self.held.keys().filter(|other| other.is_restricted()).count() < self.shared(),
            (_, held) => held + unused_reserve < self.free(),
        }
    }

    /// There are fewer holders than shared permits, so no holder loses its only permit.
    fn preempt_if_full(&mut self) {
        if self.preemptible.len() < self.shared() {
            return;
        }
        let count = |holder: &Holder| self.preemptible.iter().filter(|(other, _)| other == holder).count();
        let newest = (0..self.preemptible.len()).max_by_key(|index| count(&self.preemptible[*index].0));
        if let Some(index) = newest {
            self.preemptible.remove(index).1.notify_one();
        }
    }

    fn release(&mut self, holder: &Holder, preemption: &Arc<Notify>) {
        self.preemptible.retain(|(_, other)| !Arc::ptr_eq(other, preemption));
        match self.held.get_mut(holder) {
            Some(held) if *held > 1 => *held -= 1,
            _ => {
                self.held.remove(holder);
            }
        }
    }

    fn next_waiter(&mut self) -> Option<(Holder, oneshot::Sender<Permit>)> {
        self.waiters.retain(|(_, sender)| !sender.is_closed());
        let entitled = self.waiters.iter().enumerate().filter(|(_, (holder, _))| self.is_entitled(holder));
        let (index, _) = entitled.min_by_key(|(_, (holder, _))| self.held_by(holder))?;
        Some(self.waiters.remove(index))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn principal(name: &str) -> Holder {
        Holder::Principal(name.into())
    }

    fn take_all(permits: &Permits, holder: &Holder) -> Vec<Permit> {
        std::iter::from_fn(|| permits.try_acquire_for(holder.clone()).ok()).collect()
    }

    #[test]
    fn greedy_principals_must_leave_permits_for_others_and_for_administrators() {
        for (limit, expected) in [(16, [7, 4, 2, 1, 1, 2]), (2, [1, 0, 0, 0, 0, 1]), (1, [1, 0, 0, 0, 0, 0])] {
            let permits = Permits::new("too many", limit);
            let holders = ["a", "b", "c", "d", "e"].map(principal).into_iter().chain([Holder::Unrestricted]);
            let held: Vec<_> = holders.map(|holder| take_all(&permits, &holder)).collect();
            assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), expected);
            drop(held);
            assert_eq!(take_all(&permits, &Holder::Unrestricted).len(), limit);
        }
    }

    #[test]
    fn background_jobs_and_other_holders_must_not_lock_each_other_out() {
        for (holders, expected) in [
            ([Holder::BackgroundJobs, Holder::Unrestricted, principal("a")], [16, 2, 1]),
            ([principal("a"), Holder::Unrestricted, Holder::BackgroundJobs], [7, 9, 2]),
        ] {
            let permits = Permits::new("too many", 16);
            let held = holders.map(|holder| take_all(&permits, &holder));
            assert_eq!(held.each_ref().map(Vec::len), expected);
        }
    }

    #[test]
    fn newcomers_must_preempt_the_largest_holder_until_each_principal_has_one_permit() {
        let permits = Permits::new("too many", 16);
        let take = |name: usize| take_all(&permits, &principal(&name.to_string()));
        let is_preempted = |permit: &Permit| permit.preemption.notified().now_or_never().is_some();
        let mut held: Vec<_> = (0..5).map(take).collect();
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [7, 4, 2, 1, 1]);
        assert!(is_preempted(&held[0].pop().expect("the newest permit")));
        assert!(!held.iter().flatten().any(is_preempted));

        held.extend((5..14).map(take));
        assert!(take(14).is_empty());
        assert_eq!(take_all(&permits, &Holder::Unrestricted).len(), 2);
        for own in &held {
            assert!(!is_preempted(&own[0]) && own[1..].iter().all(is_preempted));
        }
    }

    #[test]
    fn principals_that_keep_asking_must_get_equal_shares() {
        let permits = Permits::new("too many", 16);
        let mut shares = ["a", "b", "c"].map(|name| (principal(name), Vec::new()));
        for _ in 0..10 {
            for (holder, held) in &mut shares {
                held.pop();
                held.extend(take_all(&permits, holder));
            }
        }
        assert!(shares.iter().all(|(_, held)| (3..=4).contains(&held.len())));
    }

    #[test]
    fn waiter_with_the_fewest_permits_must_come_first() {
        let permits = Permits::new("too many", 4);
        let mut held = take_all(&permits, &Holder::Unrestricted);
        let mut waiters =
            [Holder::Unrestricted, principal("gone"), principal("a")].map(|it| permits.acquire(it).boxed());
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let [mut first, gone, last] = waiters;
        drop(gone);
        held.pop();
        assert!(first.as_mut().now_or_never().is_none());
        drop(last.now_or_never().expect("this principal had no permit"));
        assert!(first.now_or_never().is_some());
    }
}
