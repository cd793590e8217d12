//! Writes the file of access keys. It is replaced in one step, because running processes read it.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use granary_auth::{AccessKey, AccessKeys, CLUSTER};
use tempfile::NamedTempFile;

const HEADER: &str =
    "# ID SECRET [PRINCIPAL [ROLE,ROLE…]] [expires=TIME]. Granary's processes call each other as `cluster`.\n";

/// Creates the file with `key` and a key for Granary's processes, readable only by its owner. False if it exists.
pub(crate) fn create(path: &Path, key: &AccessKey) -> anyhow::Result<bool> {
    if path.exists() {
        return Ok(false);
    }
    let text = [HEADER, &AccessKey::generate(CLUSTER, &[])?.to_line(), &key.to_line()].concat();
    match write_temporary(path, &text)?.persist_noclobber(path) {
        // Another process was first.
        Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => Ok(false),
        persisted => Ok(persisted.map(|_| true)?),
    }
}

/// Adds a key to the file, which is created if necessary.
pub fn add(path: &Path, key: &AccessKey) -> anyhow::Result<()> {
    if create(path, key)? {
        return Ok(());
    }
    let path = fs::canonicalize(path)?;
    // Two commands at once would otherwise lose a key.
    let directory = File::open(directory_of(&path))?;
    directory.lock()?;
    let text = format!("{}\n{}", fs::read_to_string(&path)?.trim_end(), key.to_line());
    AccessKeys::parse(&text)?;
    let (new, old) = (write_temporary(&path, &text)?, fs::metadata(&path)?);
    fchown(new.as_file(), Some(old.uid()), Some(old.gid()))?;
    new.as_file().set_permissions(old.permissions())?;
    new.persist(&path)?;
    Ok(directory.sync_all()?)
}

/// The commands that give a key to the command line and the Python client.
pub fn exports(key: &AccessKey) -> String {
    format!("export GRANARY_ACCESS_KEY_ID={}\nexport GRANARY_SECRET_ACCESS_KEY={}\n", key.id, key.secret)
}

fn write_temporary(path: &Path, text: &str) -> anyhow::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(directory_of(path))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
