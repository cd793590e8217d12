//! The memory of the responses that a process builds, or that their clients have not taken yet.
//!
//! A principal may hold at most as much as stays free, so it leaves half of the budget to the other principals.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::Meter;

/// The bytes of one response, which count for their principal and their process until this value is dropped.
#[derive(Debug)]
pub struct ResponseMemory {
    principal: Arc<Meter>,
    of_process: Arc<AtomicUsize>,
    bytes: usize,
}

impl ResponseMemory {
    /// `None` if the principal would then hold more than is left of `budget` bytes.
    pub(crate) fn reserve(
        principal: &Arc<Meter>,
        of_process: &Arc<AtomicUsize>,
        bytes: usize,
        budget: usize,
    ) -> Option<Self> {
        let [own, all] = [&principal.response_bytes, of_process].map(|count| count.fetch_add(bytes, Relaxed) + bytes);
        let reserved = Self { principal: Arc::clone(principal), of_process: Arc::clone(of_process), bytes };
        (own + all <= budget).then_some(reserved)
    }
}

impl Drop for ResponseMemory {
    fn drop(&mut self) {
        self.principal.response_bytes.fetch_sub(self.bytes, Relaxed);
        self.of_process.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::v1::QuotaScope;

    use super::*;

    #[test]
    fn a_principal_leaves_as_much_as_it_holds() {
        let ([first, second], all) = (["a", "b"].map(|it| Meter::new(QuotaScope::Principal, it)), Arc::default());
        let reserve = |principal, bytes| ResponseMemory::reserve(principal, &all, bytes, 100);
        assert!(reserve(&first, 51).is_none());
        let held = reserve(&first, 50).expect("half of the budget");
        assert!(reserve(&first, 1).is_none() && reserve(&second, 26).is_none() && reserve(&second, 25).is_some());
        drop(held);
        assert!(reserve(&second, 50).is_some());
    }
}
