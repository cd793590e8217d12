//! The memory allocator of the process, and how long it keeps free pages.
//!
//! A request allocates and frees hundreds of small objects on several threads, among others that stay for hours. With
//! the allocator of the C library, a node spends a quarter of its time on that. With mimalloc it takes a third more
//! memory than with jemalloc.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc reads its options here before `main` runs. `_RJEM_MALLOC_CONF` in the environment overrides them.
///
/// Free pages return to the kernel after a second: at once would cost a tenth of the processor time under load, and ten
/// seconds, the default, keep what a burst of work has used.
#[expect(unsafe_code, reason = "jemalloc finds its options by the name of this symbol")]
// SAFETY: no other symbol has this name. jemalloc reads a pointer to text that ends with a zero byte.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &std::ffi::c_char = {
    const TEXT: &std::ffi::CStr = c"dirty_decay_ms:1000,muzzy_decay_ms:0";
    // SAFETY: the text is not empty and lives as long as the process.
    unsafe { &*TEXT.as_ptr() }
};

/// The bytes of free pages that jemalloc has not returned to the kernel yet.
#[expect(unsafe_code, reason = "jemalloc only has a C interface")]
pub(crate) fn freed_bytes() -> usize {
    use std::ptr::null_mut;

    use tikv_jemalloc_sys::mallctl;

    let mut epoch = 1_u64;
    // SAFETY: `epoch` takes a number of this type. Writing it refreshes the statistics.
    unsafe { mallctl(c"epoch".as_ptr(), null_mut(), null_mut(), (&raw mut epoch).cast(), size_of::<u64>()) };
    // Arena 4096 stands for all arenas.
    let [pages, page_bytes] = [c"stats.arenas.4096.pdirty", c"arenas.page"].map(|name| {
        let (mut value, mut len) = (0_usize, size_of::<usize>());
        // SAFETY: jemalloc writes at most `len` bytes to `value`.
        unsafe { mallctl(name.as_ptr(), (&raw mut value).cast(), &raw mut len, null_mut(), 0) };
        value
    });
    pages * page_bytes
}

/// Makes the kernel use pages of 4 KiB instead of 2 MiB. A cluster then needs an eighth to a quarter less memory, with
/// the same throughput. Called at the start of the process.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "there is no safe wrapper for the system call")]
pub fn use_small_pages() {
    // SAFETY: the call takes only numbers, and changes how memory is allocated from now on, but not its content. It
    // fails on a kernel without huge pages, where it is not needed.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) };
}

/// Other systems have no such setting.
#[cfg(not(target_os = "linux"))]
pub fn use_small_pages() {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code, reason = "the option is read through jemalloc's C interface")]
    fn jemalloc_reads_the_options() {
        let (mut decay, mut len) = (0_isize, size_of::<isize>());
        // SAFETY: the name is that of an option of this type and length, and nothing is written.
        let read = unsafe {
            tikv_jemalloc_sys::mallctl(
                c"opt.dirty_decay_ms".as_ptr(),
                (&raw mut decay).cast(),
                &raw mut len,
                std::ptr::null_mut(),
                0,
            )
        };
        assert_eq!((read, decay), (0, 1_000));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn huge_pages_are_disabled() {
        use_small_pages();
        let status = std::fs::read_to_string("/proc/self/status").expect("the kernel has a status for each process");
        let huge = status.lines().find_map(|line| line.strip_prefix("THP_enabled:")).map(str::trim);
        assert_ne!(huge, Some("1"), "huge pages are still enabled");
    }
}
