//! What the process has used so far. Needs Linux.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::fs::{read_dir, read_to_string};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use tikv_jemallocator::Jemalloc;

/// A thread adds its allocations to the total in steps of this many, so that counting takes no noticeable time.
const ALLOCATIONS_PER_STEP: u64 = 256;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct CountingAllocator;

fn count_allocation() {
    thread_local!(static OWN: Cell<u64> = const { Cell::new(0) });
    OWN.set(OWN.get() + 1);
    if OWN.get().is_multiple_of(ALLOCATIONS_PER_STEP) {
        ALLOCATIONS.fetch_add(ALLOCATIONS_PER_STEP, Ordering::Relaxed);
    }
}

#[expect(unsafe_code, reason = "an allocator has no safe interface")]
// SAFETY: each call is passed on unchanged, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        // SAFETY: the caller's promises are those that jemalloc needs.
        unsafe { Jemalloc.alloc(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_allocation();
        // SAFETY: as above.
        unsafe { Jemalloc.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { Jemalloc.dealloc(pointer, layout) }
    }
}

/// The headings of the values of [`of_process`].
pub(crate) const NAMES: [&str; 5] = ["CPU µs", "tasks", "wake-ups", "allocations", "write calls"];

/// CPU time, started tasks, times that a thread has slept and was woken, allocations, and system calls that write: to a
/// socket, to a file, or to wake a thread of tokio.
pub(crate) fn of_process() -> anyhow::Result<[f64; NAMES.len()]> {
    let stat = read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit_once(')').context("the name of the process")?.1.split_whitespace();
    let ticks: f64 = fields.skip(11).take(2).map(str::parse::<f64>).sum::<Result<_, _>>()?;
    // tokio numbers its tasks.
    let tasks = tokio::spawn(async {}).id().to_string().parse()?;
    let of_thread = |thread: std::fs::DirEntry| read_to_string(thread.path().join("status")).ok();
    let statuses = read_dir("/proc/self/task")?.flatten().filter_map(of_thread);
    let wake_ups = statuses.filter_map(|status| field(&status, "voluntary_ctxt_switches:")).sum();
    let writes = field(&read_to_string("/proc/self/io")?, "syscw:").context("the number of writes")?;
    Ok([ticks * 10_000.0, tasks, wake_ups, ALLOCATIONS.load(Ordering::Relaxed) as f64, writes])
}

fn field(lines: &str, name: &str) -> Option<f64> {
    lines.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
}
