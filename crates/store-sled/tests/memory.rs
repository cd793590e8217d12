//! The memory that sled takes beyond its cache. Alone in its process, because it counts all allocations.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use granary_store_sled::{Settings, estimate_memory, open};

static USED: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[expect(unsafe_code, reason = "an allocator")]
// SAFETY: every call goes to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        USED.fetch_add(layout.size(), Relaxed);
        // SAFETY: the caller's guarantees are the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller's guarantees are the same.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[test]
fn wide_rows_do_not_outgrow_the_cache() {
    const ROWS: u64 = 20_000;
    const ROW: &[u8] = &[1; 4_000];
    const CACHE_BYTES: u64 = 8 << 20;
    let dir = tempfile::tempdir().expect("a directory");
    let opened =
        open(dir.path(), &Settings { cache_capacity_bytes: CACHE_BYTES, ..Settings::default() }).expect("opens");
    let tree = opened.engine.tree("rows").expect("a tree");
    let key = |row: u64| Bytes::copy_from_slice(&row.to_be_bytes());
    let estimate = estimate_memory(CACHE_BYTES, ROWS, ROWS * ROW.len() as u64);
    let check = |step: &str| {
        // sled frees pages during later calls, and write buffers when the disk has them.
        let is_within = |_| tree.get(b"other").is_ok() && (USED.load(Relaxed) as u64) < estimate * 5 / 4;
        assert!((0..5_000_000).any(is_within), "after {step}: used={USED:?} estimate={estimate}");
    };
    tree.write(&mut (0..ROWS).map(|row| (key(row), Some(Bytes::from_static(ROW))))).expect("written");
    check("writes");
    (0..ROWS).step_by(8).for_each(|row| assert!(tree.get(&key(row)).expect("read").is_some()));
    check("gets");
    assert_eq!(tree.scan(&[]).count() as u64, ROWS);
    check("a scan");
}
