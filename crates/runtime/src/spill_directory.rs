//! A directory for temporary files, such as those of queries and of the replays of a backup.
//!
//! A process that is killed leaves its files, which take space and have records in them. So each process locks its own
//! directory, and at its start removes those that nobody has locked.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The name of a directory is this prefix, followed by random letters and digits.
const PREFIX: &str = "granary-spill-";
const RANDOM_CHARS: usize = 16;

/// A locked directory that only its owner may read. It is removed when this is dropped.
#[derive(Debug)]
pub struct SpillDirectory {
    /// The directory.
    pub path: PathBuf,
    _lock: File,
}

impl SpillDirectory {
    /// Creates a directory in `parent`, and removes those of processes that have ended.
    ///
    /// # Errors
    /// If `parent` cannot be listed or written.
    pub fn create(parent: &Path) -> io::Result<Self> {
        for entry in fs::read_dir(parent)?.flatten() {
            let name = entry.file_name();
            let is_ours = name.to_str().and_then(|name| name.strip_prefix(PREFIX)).is_some_and(is_random_part);
            if is_ours && entry.file_type().is_ok_and(|kind| kind.is_dir()) && remove_unlocked(&entry.path()).is_ok() {
                tracing::debug!(path = %entry.path().display(), "removed the temporary files of an earlier process");
            }
        }
        // It gets its name when it is locked, so that no other process removes it before.
        let mut builder = tempfile::Builder::new();
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let new = builder.prefix(PREFIX).rand_bytes(RANDOM_CHARS).suffix(".new").tempdir_in(parent)?;
        let (lock, path) = (File::open(new.path())?, new.path().with_extension(""));
        lock.try_lock()?;
        fs::rename(new.path(), &path)?;
        Ok(Self { path, _lock: lock })
    }
}

impl Drop for SpillDirectory {
    fn drop(&mut self) {
        // The next process removes what is left.
        let _ = fs::remove_dir_all(&self.path);
    }
}

fn is_random_part(text: &str) -> bool {
    text.len() == RANDOM_CHARS && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Fails for the directory of a running process, and for that of another user.
fn remove_unlocked(path: &Path) -> io::Result<()> {
    let lock = File::open(path)?;
    lock.try_lock()?;
    fs::remove_dir_all(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_ended_processes_must_be_removed() {
        let parent = tempfile::tempdir().expect("a directory");
        let running = SpillDirectory::create(parent.path()).expect("a directory");
        let [ended, other] =
            ["granary-spill-0123456789abcdef", "granary-spill-notes"].map(|name| parent.path().join(name));
        for directory in [&running.path, &ended, &other] {
            fs::create_dir_all(directory).and_then(|()| fs::write(directory.join("rows"), "x")).expect("a file");
        }
        let new = SpillDirectory::create(parent.path()).expect("a directory");
        let has_rows = |directory: &PathBuf| directory.join("rows").exists();
        assert_eq!([&running.path, &ended, &other].map(has_rows), [true, false, true]);
        drop((running, new));
        assert_eq!(fs::read_dir(parent.path()).expect("a listing").count(), 1);
    }
}
