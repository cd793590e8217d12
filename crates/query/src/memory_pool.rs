//! A memory pool for queries that also looks at the memory which the process really uses.
//!
//! DataFusion's operators do not report all they allocate, such as batches on their way between them. When the process
//! runs short of memory, this pool gives them no more, so that they spill to disk.
//!
//! Memory cannot be taken back from a query. So each principal is guaranteed a small part of the limit, even if the
//! queries of other principals have filled the pool.

use std::fmt;
use std::sync::Arc;

use datafusion::common::resources_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation};
use granary_auth::Caller;
use granary_runtime::{MemoryPressure, MemoryUse};
use prometheus::IntGauge;

use crate::held_bytes::HeldBytes;

/// The principals that hold memory divide one of this many bytes of the limit into their guarantees.
const GUARANTEED_ONE_IN: u64 = 4;

/// `pool`, unless the process is short of memory.
#[derive(Debug, Clone)]
pub(crate) struct MeasuredPool {
    pool: Arc<dyn MemoryPool>,
    process: MemoryUse,
    reserved: IntGauge,
    held: HeldBytes,
    /// In the pool of a job: what the jobs of its principal hold. That memory has no guarantee.
    held_by_jobs: Option<HeldBytes>,
}

impl MeasuredPool {
    /// `reserved` follows the bytes that are reserved in the pool.
    pub(crate) fn new(pool: Arc<dyn MemoryPool>, process: MemoryUse, reserved: IntGauge) -> Self {
        Self { pool, process, reserved, held: HeldBytes::default(), held_by_jobs: None }
    }

    /// The same pool for the queries of `caller`.
    pub(crate) fn of(&self, caller: &Caller) -> Self {
        Self { held: self.held.of(caller), ..self.clone() }
    }

    /// The same pool for the reservation of a job. `held` counts the reservation, also after it was split.
    pub(crate) fn of_job(&self, held: HeldBytes) -> Self {
        Self { held: self.held.of(&Caller::trusted()), held_by_jobs: Some(held), ..self.clone() }
    }

    fn add_held(&self, bytes: usize) {
        self.held.add(bytes as u64);
        if let Some(held) = &self.held_by_jobs {
            held.add(bytes as u64);
        }
    }

    fn add_within_guarantee(&self, bytes: usize) -> bool {
        let MemoryLimit::Finite(limit) = self.pool.memory_limit() else { return false };
        let guaranteed = limit as u64 / GUARANTEED_ONE_IN;
        self.held.is_of_principal()
            && self.held.add_if(bytes as u64, |held| held.own_bytes <= guaranteed / held.owners.max(2))
    }
}

/// What the pool counts for `bytes`. An aggregate copies its state to return it, and does not report that copy. If the
/// aggregate cannot spill, it has no share, and its state could fill the pool.
fn with_copy(reservation: &MemoryReservation, bytes: usize) -> usize {
    let consumer = reservation.consumer();
    if !consumer.can_spill() && consumer.name().contains("AggregateStream") { 2 * bytes } else { bytes }
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

impl fmt::Display for MeasuredPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pool.fmt(f)
    }
}

impl MemoryPool for MeasuredPool {
    fn name(&self) -> &str {
        self.pool.name()
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.pool.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.pool.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        let additional = with_copy(reservation, additional);
        self.pool.grow(reservation, additional);
        self.add_held(additional);
        self.reserved.add(signed(additional));
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        let shrink = with_copy(reservation, shrink);
        self.pool.shrink(reservation, shrink);
        self.held.release(shrink as u64);
        if let Some(held) = &self.held_by_jobs {
            held.release(shrink as u64);
        }
        self.reserved.sub(signed(shrink));
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if self.process.pressure() >= MemoryPressure::High {
            let (used, limit) = (self.process.used_bytes() >> 20, self.process.limit_bytes() >> 20);
            return Err(resources_datafusion_err!("the process uses {used} MiB of its {limit} MiB of memory"));
        }
        let additional = with_copy(reservation, additional);
        if self.add_within_guarantee(additional) {
            self.pool.grow(reservation, additional);
        } else {
            self.pool.try_grow(reservation, additional)?;
            self.add_held(additional);
        }
        self.reserved.add(signed(additional));
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.pool.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.pool.memory_limit()
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::GreedyMemoryPool;

    use super::*;

    #[test]
    fn queries_get_no_more_memory_while_the_process_is_short_of_it() {
        let process = MemoryUse::new(1_000);
        let reserved = IntGauge::new("reserved", "bytes").expect("a valid name");
        let pool = MeasuredPool::new(Arc::new(GreedyMemoryPool::new(100)), process.clone(), reserved.clone());
        let pool: Arc<dyn MemoryPool> = Arc::new(pool);
        let sort = MemoryConsumer::new("sort").register(&pool);
        sort.try_grow(60).expect("within the pool");
        process.record(850);
        assert!(sort.try_grow(1).is_err(), "the process has other uses for its memory");
        process.record(300);
        sort.try_grow(40).expect("there is memory again");
        assert!(sort.try_grow(1).is_err(), "the pool's own limit");
        assert_eq!(reserved.get(), 100);
        sort.free();
        assert_eq!((pool.reserved(), reserved.get()), (0, 0));
    }
}
