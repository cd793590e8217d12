//! Yields the processor during long work on cells, so that readers do not wait for it.

use std::thread;
use std::time::{Duration, Instant};

/// Cells between two yields: a few tens of microseconds of work.
const CELLS_PER_YIELD: usize = 8;
/// After a yield, the checkpointer works without another one for the length of the yield divided by this.
const YIELD_DIVISOR: u32 = 3;

/// Iterates over `cells` and yields the processor after every few of them. Otherwise other threads, mostly readers,
/// would wait until the scheduler preempts this one. The caller must not hold a lock that readers take while it asks
/// for the next cell.
///
/// When all processors are busy, a yield takes long. The work after it is then longer too, so that the cells get a
/// quarter of the time.
#[expect(clippy::disallowed_methods, reason = "the simulation steps the checkpointer without this thread")]
pub(crate) fn yielding<I: Iterator>(cells: I) -> impl Iterator<Item = I::Item> {
    let (mut resumed, mut run_for) = (Instant::now(), Duration::ZERO);
    cells.enumerate().map(move |(position, cell)| {
        if (position + 1) % CELLS_PER_YIELD == 0 && resumed.elapsed() >= run_for {
            let yielded = Instant::now();
            thread::yield_now();
            resumed = Instant::now();
            run_for = (resumed - yielded) / YIELD_DIVISOR;
        }
        cell
    })
}
