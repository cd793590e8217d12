//! Limits the memory of reads by key. A small request can ask for gigabytes: it may name a large record thousands of times.

use std::time::Duration;

use granary_quotas::MemoryKind;
use granary_types::{Error, MESSAGE_LEN_MAX};

use crate::Router;

/// Smaller responses are not counted.
const COUNTED_BYTES_MIN: usize = 16 << 10;
/// The rows of a read may be larger than its message, because a tensor halves the size of doubles.
const READ_BYTES_MAX: usize = 2 * MESSAGE_LEN_MAX;
/// The budget in a process without a memory limit.
const DEFAULT_BUDGET: usize = 1 << 30;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// What a response takes besides the rows that are read, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ResponseSize {
    /// The size of the columns or the tensor without any record. The values of the rows go into that space.
    pub(crate) empty_columns: usize,
    /// Defaults, request inputs and error messages, which are copied for each entity, and computed features.
    pub(crate) copies: usize,
}

impl Router {
    /// Reserves the memory of a response whose rows have so many bytes, in place of the last reservation of this request. The
    /// reservation lasts until the client has taken the response.
    ///
    /// # Errors
    /// `Invalid` if the response is too large for this router; throttled while other responses take the memory.
    pub(crate) fn reserve_response(&self, size: ResponseSize, row_bytes: usize) -> Result<(), Error> {
        let bytes = size.copies + size.empty_columns.max(row_bytes);
        let Some(principal) = self.caller.meter().filter(|_| bytes >= COUNTED_BYTES_MIN) else { return Ok(()) };
        let budget = MemoryKind::budget_bytes(self.context.settings.memory.limit_bytes()).unwrap_or(DEFAULT_BUDGET);
        let bytes_max = READ_BYTES_MAX.min(budget / 2);
        if bytes > bytes_max {
            let message = "the response is too large for the router: read fewer records or features at once";
            return Err(Error::invalid(format!("{message}, bytes_max={bytes_max}")));
        }
        if self.caller.reserve_response(bytes, budget) {
            return Ok(());
        }
        principal.count_throttled();
        Err(Error::throttled("too many large responses are being built, or wait for their clients", RETRY_AFTER))
    }
}
