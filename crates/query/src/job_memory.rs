//! The part of the memory pool that jobs reserve before they begin.
//!
//! A caller decides how long a job holds its memory, by a rate limit, a quota or a slow upload, and the memory cannot be
//! taken back. So each reservation leaves room for the jobs of other principals. There is no queue: a job that is
//! refused delays no other job.

use std::ops::RangeInclusive;
use std::sync::Arc;

use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use granary_auth::Caller;
use parking_lot::Mutex;

use crate::held_bytes::HeldBytes;
use crate::memory_pool::MeasuredPool;

/// Admits jobs to a pool.
#[derive(Debug)]
pub(crate) struct JobMemory {
    pool: MeasuredPool,
    /// The lock keeps two jobs from counting on the same free memory.
    held: Mutex<HeldBytes>,
    /// Less than the pool, because jobs also run queries, such as the join of a merge.
    all_jobs_bytes_max: usize,
    /// No job asks for more.
    pub(crate) job_bytes_max: usize,
}

impl JobMemory {
    pub(crate) fn new(pool: MeasuredPool, pool_bytes: usize) -> Self {
        Self { pool, held: Mutex::default(), all_jobs_bytes_max: pool_bytes / 8 * 7, job_bytes_max: pool_bytes / 8 * 3 }
    }

    /// Reserves the largest of `sizes` that leaves room for others; `None` if the job has to wait.
    ///
    /// A principal's first job takes at most half of what jobs have left, unless the job needs more. A further job
    /// leaves enough for the largest job. Each job without a principal counts as a first job.
    pub(crate) fn try_reserve(&self, caller: &Caller, sizes: &RangeInclusive<usize>) -> Option<MemoryReservation> {
        let admission = self.held.lock();
        let held = admission.of(caller);
        let free = self.all_jobs_bytes_max.saturating_sub(held.total_bytes() as usize);
        let allowed = if held.is_of_principal() && held.holds_any() {
            free.saturating_sub(self.job_bytes_max)
        } else {
            free.min((free / 2).max(*sizes.start()))
        };
        if allowed < *sizes.start() {
            return None;
        }
        let pool: Arc<dyn MemoryPool> = Arc::new(self.pool.of_job(held));
        let memory = MemoryConsumer::new("job").register(&pool);
        memory.try_resize(allowed.min(*sizes.end())).ok()?;
        Some(memory)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::GreedyMemoryPool;
    use granary_runtime::MemoryUse;
    use prometheus::IntGauge;

    use super::*;

    #[test]
    fn reservations_of_jobs_leave_memory_for_their_queries() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(800));
        let reserved = IntGauge::new("reserved", "bytes").expect("a valid name");
        let memory = JobMemory::new(MeasuredPool::new(Arc::clone(&pool), MemoryUse::new(1_000), reserved), 800);
        let reserve = || memory.try_reserve(&Caller::trusted(), &(50..=300));
        let jobs: Vec<_> = std::iter::from_fn(reserve).collect();
        assert_eq!(jobs.iter().map(MemoryReservation::size).collect::<Vec<_>>(), [300, 200, 100, 50, 50]);
        MemoryConsumer::new("join").register(&pool).try_grow(100).expect("an eighth is left");
        drop(jobs[0].split(120));
        assert_eq!(reserve().map(|job| job.size()), Some(60));
    }
}
