//! Reads the free space of a disk.

use std::path::Path;

/// The size of the disk that a directory is on, and its free space, in bytes. `None` if the directory does not exist,
/// or the system is not Linux.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "there is no safe wrapper for the system call")]
pub fn disk_space(directory: &Path) -> Option<(i64, i64)> {
    use std::os::unix::ffi::OsStrExt;
    let path = std::ffi::CString::new(directory.as_os_str().as_bytes()).ok()?;
    let mut space = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path ends with a zero byte, and the call has filled the struct if it returns 0.
    let space = unsafe { (libc::statvfs(path.as_ptr(), space.as_mut_ptr()) == 0).then(|| space.assume_init())? };
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(space.f_frsize)).unwrap_or(i64::MAX);
    Some((bytes(space.f_blocks), bytes(space.f_bavail)))
}

/// Always `None`, because only Linux is asked.
#[cfg(not(target_os = "linux"))]
pub fn disk_space(_: &Path) -> Option<(i64, i64)> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_part_of_the_disk() {
        let (size, free) = disk_space(&std::env::temp_dir()).expect("a directory");
        assert!(0 < free && free <= size, "{free} of {size}");
        assert_eq!(disk_space(Path::new("/no/such/directory")), None);
    }
}
