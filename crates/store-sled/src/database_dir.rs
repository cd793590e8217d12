//! The directory around an engine's database: its lock, the record of how the last process left it, and its quarantine.
//!
//! ```text
//! <parent>/<name>.lock           locked while the engine is open
//! <parent>/<name>/db-<n>/        the engine's files
//! <parent>/<name>/clean          exists between a clean shutdown and the next open
//! <parent>/<name>/boot_id        the machine's boot id when the database was last opened
//! <parent>/<name>/condemned      exists if the database is corrupt, and says why
//! <parent>/<name>/starts         how often it was opened since it was last read completely or closed
//! <parent>/<name>.untrusted-<n>/ a quarantined directory; only the newest is kept
//! ```
//!
//! The number `n` only grows. A thread of an engine that hangs is abandoned, but may still write to its path. The
//! database that replaces the old one has another path, so such a thread cannot damage it.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::Error;

const CLEAN: &str = "clean";
const BOOT_ID: &str = "boot_id";
const CORRUPT: &str = "condemned";
const STARTS: &str = "starts";
/// After this many processes have opened the database and ended before reading all of it, it is quarantined. An engine
/// may abort the process when it meets damage, which cannot be caught, and the next process would abort in the same way.
const STARTS_MAX: u32 = 5;
const DATABASE: &str = "db-";
const QUARANTINED: &str = "untrusted-";
const LOCK: &str = "lock";
/// Exists on Linux only. Elsewhere every crash counts as one of an earlier boot.
const BOOT_ID_SOURCE: &str = "/proc/sys/kernel/random/boot_id";

/// How the last process left the database, according to the files around it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PreviousRun {
    /// There is no database.
    None,
    /// The database was closed.
    Clean(PathBuf),
    /// The database was not closed.
    Unclean {
        /// The path of the database.
        database: PathBuf,
        /// Whether the machine has not restarted since the database was opened.
        same_boot: bool,
    },
    /// The database must not be opened, for this reason.
    Unusable(String),
}

/// The directory of an engine's database, locked for this process.
#[derive(Debug)]
pub(crate) struct DatabaseDir {
    dir: PathBuf,
    parent: PathBuf,
    name: OsString,
    lock: File,
}

impl DatabaseDir {
    /// Creates the parent directory if needed and takes the lock.
    ///
    /// # Errors
    /// `InUse`, `Io`.
    pub(crate) fn lock(dir: &Path) -> Result<Self, Error> {
        let wrong = || Error::Io {
            doing: "name engine directory",
            path: dir.into(),
            source: io::ErrorKind::InvalidInput.into(),
        };
        let name = dir.file_name().ok_or_else(wrong)?.to_owned();
        let parent = match dir.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            _ => PathBuf::from("."),
        };
        fs::create_dir_all(&parent).map_err(io_error("create directory", &parent))?;
        let path = sibling(&parent, &name, LOCK);
        let lock = File::create(&path).map_err(io_error("create lock file", &path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { dir: parent.join(&name), parent, name, lock }),
            Err(TryLockError::WouldBlock) => Err(Error::InUse { dir: dir.into() }),
            Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
        }
    }

    /// Finds out how the last process left the database. Changes nothing.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn inspect(&self) -> Result<PreviousRun, Error> {
        let names = file_names(&self.dir)?;
        if names.is_empty() {
            return Ok(PreviousRun::None);
        }
        if let Ok(reason) = fs::read_to_string(self.dir.join(CORRUPT)) {
            return Ok(PreviousRun::Unusable(format!("its data was found to be corrupt: {reason}")));
        }
        let Some(number) = names.iter().filter_map(|name| parse_number(name, DATABASE)).max() else {
            return Ok(PreviousRun::Unusable("it contains no database".into()));
        };
        if self.start_count() >= STARTS_MAX {
            return Ok(PreviousRun::Unusable(format!(
                "{STARTS_MAX} processes in a row opened it and ended before reading all of it"
            )));
        }
        let database = self.database_path(number);
        if names.iter().any(|name| name == CLEAN) {
            return Ok(PreviousRun::Clean(database));
        }
        let recorded = fs::read_to_string(self.dir.join(BOOT_ID)).ok();
        Ok(PreviousRun::Unclean { database, same_boot: recorded.is_some() && recorded == boot_id() })
    }

    /// Durably marks the database as in use. The boot id is written before `clean` is removed, so that a crash in
    /// between leaves a clean database, which it still is.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn mark_in_use(&self) -> Result<(), Error> {
        self.write_file(STARTS, (self.start_count() + 1).to_string().as_bytes())?;
        self.write_file(BOOT_ID, boot_id().unwrap_or_default().as_bytes())?;
        remove_if_there(&self.dir.join(CLEAN))?;
        sync_dir(&self.dir)
    }

    /// Resets the count of opens, once the database was read completely: reading it does not end the process.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn reset_start_count(&self) -> Result<(), Error> {
        remove_if_there(&self.dir.join(STARTS))
    }

    fn start_count(&self) -> u32 {
        fs::read_to_string(self.dir.join(STARTS)).ok().and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    /// Creates the directory of a new database and marks it as in use.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn create_database(&self) -> Result<PathBuf, Error> {
        let database = self.database_path(self.next_number()?);
        fs::create_dir_all(&database).map_err(io_error("create directory", &database))?;
        self.mark_in_use()?;
        sync_dir(&self.parent)?;
        Ok(database)
    }

    /// Replaces all data by an empty database that is closed.
    pub(crate) fn reset(&self) -> Result<(), Error> {
        let database = self.database_path(self.next_number()?);
        // One step, so that no engine opens what a crash has left half deleted.
        if self.dir.exists() {
            self.quarantine()?;
        }
        self.remove_data()?;
        fs::create_dir_all(&database).map_err(io_error("create directory", &database))?;
        self.mark_clean(&database)?;
        sync_dir(&self.parent)
    }

    /// Renames the directory as quarantined and removes the one quarantined before it.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn quarantine(&self) -> Result<PathBuf, Error> {
        let moved_to = sibling(&self.parent, &self.name, &format!("{QUARANTINED}{}", self.next_number()?));
        let older = self.quarantined()?;
        fs::rename(&self.dir, &moved_to).map_err(io_error("quarantine", &self.dir))?;
        sync_dir(&self.parent)?;
        for (_, path) in older {
            fs::remove_dir_all(&path).map_err(io_error("remove", &path))?;
        }
        Ok(moved_to)
    }

    /// Marks a database that its engine has closed as cleanly shut down. Fsyncs each of its files first, because sled's
    /// own flush does not reach the disk.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn mark_clean(&self, database: &Path) -> Result<(), Error> {
        sync_all(database)?;
        self.reset_start_count()?;
        sync_dir(&self.dir)?;
        self.write_file(CLEAN, b"")
    }

    /// Removes the directory, everything quarantined from it, and the lock file.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remove(self) -> Result<(), Error> {
        self.remove_data()?;
        remove_if_there(&sibling(&self.parent, &self.name, LOCK))?;
        sync_dir(&self.parent)
    }

    fn remove_data(&self) -> Result<(), Error> {
        let quarantined = self.quarantined()?.into_iter().map(|(_, path)| path);
        for path in quarantined.chain([self.dir.clone()]) {
            match fs::remove_dir_all(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(io_error("remove", &path))?,
            }
        }
        Ok(())
    }

    /// Marks the database as corrupt.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn mark_corrupt(&self, reason: &str) -> Result<(), Error> {
        self.write_file(CORRUPT, reason.as_bytes())
    }

    /// Releases the lock, so that the directory can be opened again. Dropping releases it too.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn unlock(&self) -> Result<(), Error> {
        self.lock.unlock().map_err(io_error("unlock", &self.dir))
    }

    fn database_path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{DATABASE}{number}"))
    }

    /// One more than the highest number in use.
    fn next_number(&self) -> Result<u64, Error> {
        let databases = file_names(&self.dir)?.into_iter().filter_map(|name| parse_number(&name, DATABASE)).max();
        let quarantined = self.quarantined()?.into_iter().map(|(number, _)| number).max();
        Ok(databases.max(quarantined).map_or(1, |number| number.saturating_add(1)))
    }

    fn quarantined(&self) -> Result<Vec<(u64, PathBuf)>, Error> {
        let prefix = format!("{}.{QUARANTINED}", self.name.to_string_lossy());
        let found = file_names(&self.parent)?.into_iter();
        Ok(found.filter_map(|name| Some((parse_number(&name, &prefix)?, self.parent.join(name)))).collect())
    }

    /// Writes a small file durably and atomically.
    fn write_file(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let (path, draft) = (self.dir.join(name), self.dir.join(format!("{name}.draft")));
        let written = File::create(&draft).and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&draft, &path)
        });
        written.map_err(io_error("write", &path))?;
        sync_dir(&self.dir)
    }
}

/// Whether the engine's directory exists, or anything that was quarantined from it.
pub(crate) fn exists(dir: &Path) -> Result<bool, Error> {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else { return Ok(false) };
    let prefix = format!("{}.{QUARANTINED}", name.to_string_lossy());
    Ok(file_names(parent)?
        .iter()
        .any(|found| *found == *name.to_string_lossy() || parse_number(found, &prefix).is_some()))
}

/// The length of a file, or of all files below a directory. What cannot be read counts as empty.
pub(crate) fn total_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| total_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

fn boot_id() -> Option<String> {
    fs::read_to_string(BOOT_ID_SOURCE).ok().filter(|id| !id.trim().is_empty())
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::Io { doing, path, source }
}

fn sibling(parent: &Path, name: &OsString, suffix: &str) -> PathBuf {
    let mut sibling = name.clone();
    sibling.push(".");
    sibling.push(suffix);
    parent.join(sibling)
}

fn parse_number(name: &str, prefix: &str) -> Option<u64> {
    name.strip_prefix(prefix)?.parse().ok()
}

/// Lists the names in a directory. A missing directory has none.
fn file_names(dir: &Path) -> Result<Vec<String>, Error> {
    let listed = fs::read_dir(dir).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<Vec<_>>>()
    });
    match listed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(io_error("list directory", dir)),
    }
}

fn remove_if_there(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error("remove", path)),
    }
}

fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error("sync directory", dir))
}

/// Fsyncs a directory and everything in it.
fn sync_all(dir: &Path) -> Result<(), Error> {
    for name in file_names(dir)? {
        let path = dir.join(name);
        if path.is_dir() {
            sync_all(&path)?;
        } else {
            File::open(&path).and_then(|file| file.sync_all()).map_err(io_error("sync", &path))?;
        }
    }
    sync_dir(dir)
}
