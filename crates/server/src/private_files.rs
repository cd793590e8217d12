//! Keeps the files of a process, and the data directories of earlier releases, from the other users of the machine.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

/// The permissions of the group and of all others.
const SHARED_BITS: u32 = 0o077;
/// Marks a directory such as `/tmp`, which belongs to everybody.
const STICKY_BIT: u32 = 0o1000;

/// Makes all files and directories private that the process creates from now on.
pub(crate) fn create_privately() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// Makes one file or directory private, if it is this user's.
pub(crate) fn protect(path: &Path) -> io::Result<()> {
    unless_gone(fs::metadata(path).and_then(|metadata| remove_shared_bits(path, &metadata)))
}

/// Makes a directory private with all that this user has in it. The directory comes last, so one that is private already
/// needs no walk. Follows no link below it.
pub(crate) fn protect_all(directory: &Path) -> io::Result<()> {
    unless_gone(fs::metadata(directory).and_then(|metadata| match metadata.mode() & (SHARED_BITS | STICKY_BIT) {
        0 | STICKY_BIT.. => Ok(()),
        _ => protect_tree(directory, &metadata),
    }))
}

fn protect_tree(path: &Path, metadata: &Metadata) -> io::Result<()> {
    // The root of a volume belongs to somebody else, and so does its `lost+found`.
    if let Ok(entries) = fs::read_dir(path) {
        for entry in entries {
            let path = entry?.path();
            unless_gone(
                fs::symlink_metadata(&path)
                    .and_then(|it| if it.is_symlink() { Ok(()) } else { protect_tree(&path, &it) }),
            )?;
        }
    }
    remove_shared_bits(path, metadata)
}

fn remove_shared_bits(path: &Path, metadata: &Metadata) -> io::Result<()> {
    let mode = metadata.mode();
    if metadata.uid() != geteuid().as_raw() || mode & SHARED_BITS == 0 || mode & STICKY_BIT != 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !SHARED_BITS))
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_becomes_private_with_its_files_but_not_with_what_they_link_to() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let [data, shard, file, outside] = ["data", "data/1", "data/1/rows", "outside"].map(|it| root.path().join(it));
        fs::create_dir_all(&shard)?;
        [&file, &outside].iter().try_for_each(|path| fs::write(path, ""))?;
        std::os::unix::fs::symlink(&outside, shard.join("link"))?;
        let all = [&data, &shard, &file, &outside];
        all.iter().try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o755)))?;
        protect_all(&data)?;
        let modes = all.map(|path| fs::metadata(path).map(|it| it.mode() & 0o777).ok());
        assert_eq!(modes, [0o700, 0o700, 0o700, 0o755].map(Some));
        Ok(())
    }
}
