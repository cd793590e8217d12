//! The memory budget of the process: what it may use, and how its services divide that.
//!
//! The limit is that of the container, or `memory.limit`. The kernel kills a process beyond it, so
//! everything that grows with data or load has a part of it. The parts are not all full at once, and the rest is for what
//! has none: threads, connections, messages in flight, and what the allocator keeps.
//!
//! | service | part | percent of its memory |
//! |---|---|---|
//! | node | change logs, while the object store is away | 30 |
//! | | the storage engine's cache | 5 |
//! | | memtables | 10 |
//! | | row cache | 15 |
//! | | ids of recent writes | 10 |
//! | | writes that wait for consensus | 8 |
//! | | indexes of the SSTables | 5 |
//! | | newest entries and index of the Raft log | 5 |
//! | compactor | events that are collected for a flush | 10 |
//! | query service | all queries | 50 |
//!
//! On a machine without a limit, other processes need memory too. There the budget is a quarter of the machine's
//! memory, and caches take no more than in a container of 1 GiB.

mod limit;

use std::time::Duration;

use granary_runtime::{MemoryUse, Runtime, TaskKind};
use prometheus::Registry;

use crate::config::Config;
use crate::telemetry;
use limit::{Limit, used_memory};

/// How often the memory of the process is measured. At 500 MB/s it grows by 50 MB in between.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// Without a limit, the caches of a process are as large as with this one, in bytes.
const CACHES_WITHOUT_LIMIT: u64 = 1 << 30;

/// The memory of a process, or of one of several services in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
    /// What the service may use, in bytes.
    bytes: u64,
    /// The part of the budget for which its caches are made.
    cache_base: u64,
}

impl MemoryBudget {
    /// The budget of this process, and what it may use before the kernel kills it.
    pub(crate) fn of_process(config: &Config) -> (Self, MemoryUse) {
        let limit = config.memory.limit.map_or_else(Limit::detect, |limit| Limit::Container(limit.0));
        let budget = Self::new(limit);
        let (Limit::Container(bytes) | Limit::Machine(bytes)) = limit;
        (budget, MemoryUse::new(bytes))
    }

    fn new(limit: Limit) -> Self {
        match limit {
            Limit::Container(bytes) => Self { bytes, cache_base: bytes },
            Limit::Machine(bytes) => Self { bytes: bytes / 4, cache_base: (bytes / 4).min(CACHES_WITHOUT_LIMIT) },
        }
    }

    /// The budget of a service that has this part of the process.
    pub(crate) fn part(self, percent: u64) -> Self {
        Self { bytes: self.bytes / 100 * percent, cache_base: self.cache_base / 100 * percent }
    }

    /// A part for data that must be kept, in bytes.
    pub(crate) fn data(self, percent: u64) -> u64 {
        self.part(percent).bytes
    }

    /// A part for what only makes the service faster, in bytes.
    pub(crate) fn cache(self, percent: u64) -> u64 {
        self.part(percent).cache_base
    }
}

/// Measures the memory of the process until it stops, and exports it as metrics.
///
/// # Errors
/// When the names are taken, which does not happen.
pub(crate) fn start_measuring(
    budget: MemoryBudget,
    memory: &MemoryUse,
    runtime: &Runtime,
    registry: &Registry,
) -> anyhow::Result<()> {
    tracing::info!(limit_mib = memory.limit_bytes() >> 20, budget_mib = budget.bytes >> 20, "memory of the process");
    telemetry::register_memory(registry, memory.clone())?;
    let (memory, stopping) = (memory.clone(), runtime.clone());
    let measure = move || {
        if let Some(bytes) = used_memory() {
            memory.record(bytes)
        }
    };
    measure();
    runtime.spawn(TaskKind::Request, "measure-memory", async move {
        while !stopping.sleep_or_shutdown(stopping.aligned(MEASURE_INTERVAL)).await {
            measure();
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_used_up_and_a_machine_is_shared() {
        let container = MemoryBudget::new(Limit::Container(4 << 30));
        assert_eq!((container.data(50), container.cache(25)), (container.bytes / 100 * 50, container.bytes / 100 * 25));
        let machine = MemoryBudget::new(Limit::Machine(64 << 30));
        assert_eq!(machine.bytes, 16 << 30);
        assert_eq!(machine.cache(10), MemoryBudget::new(Limit::Container(1 << 30)).cache(10));
        assert!(container.part(30).data(20) <= container.data(6));
    }
}
