//! The memory that the process uses, as measured, so that its services accept less work before the kernel kills it.
//!
//! Each service keeps its data within a part of the memory budget. That does not cover everything: messages in flight,
//! the allocator's unused pages, the libraries. So the whole is measured too.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// From this share of the limit on, writers are slowed down.
const HIGH_PERCENT: u64 = 80;
/// From this share of the limit on, new work is refused. The rest is for what the kernel also counts, such as the
/// buffers of connections, and for work in progress.
const CRITICAL_PERCENT: u64 = 90;

/// How much of its memory the process uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// Below 80 % of the limit.
    Normal,
    /// From 80 %: writes are slowed down, and caches shrink.
    High,
    /// From 90 %: new work is refused.
    Critical,
}

impl MemoryPressure {
    /// The level of a process that uses this much of its limit.
    pub fn of(percent: u64) -> Self {
        match percent {
            CRITICAL_PERCENT.. => Self::Critical,
            HIGH_PERCENT.. => Self::High,
            _ => Self::Normal,
        }
    }
}

/// The last measurement. Its clones share it. By default there is no limit.
#[derive(Debug, Clone, Default)]
pub struct MemoryUse(Arc<Measured>);

#[derive(Debug, Default)]
struct Measured {
    used_bytes: AtomicU64,
    limit_bytes: u64,
}

impl MemoryUse {
    /// For a process that may use `limit_bytes`; 0 for no limit.
    pub fn new(limit_bytes: u64) -> Self {
        Self(Arc::new(Measured { used_bytes: AtomicU64::new(0), limit_bytes }))
    }

    /// Records a measurement.
    pub fn record(&self, used_bytes: u64) {
        self.0.used_bytes.store(used_bytes, Ordering::Relaxed);
    }

    /// The bytes that the process used at the last measurement.
    pub fn used_bytes(&self) -> u64 {
        self.0.used_bytes.load(Ordering::Relaxed)
    }

    /// The bytes that the process may use; 0 for no limit.
    pub fn limit_bytes(&self) -> u64 {
        self.0.limit_bytes
    }

    /// How much of the limit is used; 0 without a limit.
    pub fn percent(&self) -> u64 {
        self.used_bytes().saturating_mul(100).checked_div(self.0.limit_bytes).unwrap_or(0)
    }

    /// The same as a level. Costs a load, so it can be called for every request.
    pub fn pressure(&self) -> MemoryPressure {
        MemoryPressure::of(self.percent())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_follows_the_last_measurement() {
        let memory = MemoryUse::new(1_000);
        let observer = memory.clone();
        let mut seen = Vec::new();
        for used in [0, 799, 800, 899, 900, 2_000, 100] {
            memory.record(used);
            seen.push(observer.pressure());
        }
        use MemoryPressure::{Critical, High, Normal};
        assert_eq!(seen, [Normal, Normal, High, High, Critical, Critical, Normal]);
        let unlimited = MemoryUse::default();
        unlimited.record(u64::MAX);
        assert_eq!(unlimited.pressure(), Normal);
    }
}
