//! Budgets for the memory of large requests and responses.
//!
//! An owner may hold at most as much as stays free, so an owner leaves half of a budget to the other owners.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// What a budget is for. A process has one budget of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryKind {
    /// The requests of authenticated callers.
    Requests,
    /// The bodies that are read in order to verify their signatures.
    UnverifiedRequests,
    /// The responses that are being built, or that their clients have not taken yet.
    Responses,
}

impl MemoryKind {
    /// The labels of the kinds in metrics.
    pub(crate) const LABELS: [&str; 3] = ["requests", "unverified_requests", "responses"];

    /// The size of each budget in a process with this memory limit, in bytes. `None` if the limit is 0.
    pub fn budget_bytes(limit_bytes: u64) -> Option<usize> {
        usize::try_from(limit_bytes / 5).ok().filter(|bytes| *bytes > 0)
    }
}

/// The bytes that each owner holds. Has no entries with 0.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget(Mutex<HashMap<Arc<str>, usize>>);

impl MemoryBudget {
    pub(crate) fn reservation(self: &Arc<Self>, owner: Arc<str>) -> MemoryReservation {
        MemoryReservation { budget: Arc::clone(self), owner, bytes: 0 }
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.0.lock().values().sum()
    }
}

/// The bytes of one request or response, which count for their owner until this value is dropped.
#[derive(Debug)]
pub struct MemoryReservation {
    budget: Arc<MemoryBudget>,
    owner: Arc<str>,
    bytes: usize,
}

impl MemoryReservation {
    /// The reserved bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the reservation to `bytes`. If the owner would then hold more than is left of `budget_bytes`, releases the
    /// reservation and returns false. A reservation can always shrink.
    pub fn resize(&mut self, bytes: usize, budget_bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let mut held = self.budget.0.lock();
        let rest = held.remove(&self.owner).unwrap_or(0) - self.bytes;
        let needed = rest.saturating_add(bytes).saturating_mul(2).saturating_add(held.values().sum());
        let fits = bytes < self.bytes || needed <= budget_bytes;
        self.bytes = if fits { bytes } else { 0 };
        if rest + self.bytes > 0 {
            held.insert(Arc::clone(&self.owner), rest + self.bytes);
        }
        fits
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.resize(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_leaves_as_much_as_it_holds() {
        let budget = Arc::<MemoryBudget>::default();
        let reserve = |owner: &str, bytes| {
            let mut reservation = budget.reservation(owner.into());
            reservation.resize(bytes, 100).then_some(reservation)
        };
        assert!(reserve("a", 51).is_none());
        let mut held = reserve("a", 50).expect("half of the budget");
        assert!(reserve("a", 1).is_none() && reserve("b", 26).is_none());
        let other = reserve("b", 25).expect("half of the rest");
        assert!(held.resize(49, 100) && budget.reserved_bytes() == 74);
        assert!(!held.resize(50, 100) && budget.reserved_bytes() == 25);
        drop(other);
        assert!(budget.0.lock().is_empty());
    }
}
