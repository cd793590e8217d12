//! The budget of memory that the checks of all external files in a warehouse share.

use tokio::sync::{Semaphore, SemaphorePermit};

/// A budget of memory, in whole MiB.
#[derive(Debug)]
pub(crate) struct ImportMemory {
    /// One permit is one MiB.
    free: Semaphore,
    mib_max: u32,
}

impl ImportMemory {
    pub(super) fn new(bytes_max: usize) -> Self {
        let mib_max = u32::try_from(bytes_max >> 20).unwrap_or(u32::MAX).max(1);
        Self { free: Semaphore::new(mib_max as usize), mib_max }
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        u64::from(self.mib_max) << 20
    }

    /// Waits until `bytes` are free, or the whole budget if that is less.
    pub(crate) async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        let mib = u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX).min(self.mib_max);
        self.free.acquire_many(mib).await.expect("the semaphore is never closed")
    }
}
