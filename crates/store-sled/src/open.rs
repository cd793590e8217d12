//! Opens the engine's directory safely.
//!
//! A directory is opened by one process at a time, inspected before sled reads it, and quarantined when its contents
//! cannot be trusted (ST-1).
//!
//! - [`open`] inspects the directory and returns an [`OpenState`]. A directory that cannot be trusted is renamed, never
//!   repaired, and the engine starts empty.
//! - sled opens on a thread of its own, with a timeout, and its panics are caught ([`guard`]). [`Health`] catches later
//!   panics too. After the first sign of damage the whole directory is marked as corrupt, and the next open quarantines
//!   it.
//!
//! [`database_dir`] lists the files and their names.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use granary_store::Engine;

use crate::database::Database;
use crate::database_dir::{self, DatabaseDir, PreviousRun};
use crate::engine::SledEngine;
use crate::health::Health;
use crate::{Error, Settings, guard};

/// What each GiB of a database adds to the timeout for opening it. sled may read all of its log, on a busy disk.
const OPEN_TIMEOUT_PER_GIB: Duration = Duration::from_secs(60);

/// An open engine and the state in which its directory was found.
#[derive(Debug)]
pub struct OpenedEngine {
    /// The engine.
    pub engine: Arc<dyn Engine>,
    /// How the last process left it.
    pub state: OpenState,
}

/// The state in which an engine's directory was found. In every state, the caller must verify the trees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenState {
    /// The engine was closed.
    CleanShutdown,
    /// The last process ended without closing the engine, and the machine has not restarted since.
    ProcessCrash,
    /// There was no database: the engine is empty.
    New,
    /// The old database could not be trusted and was moved to `<dir>.untrusted-<n>`: the engine is empty.
    Quarantined {
        /// What was wrong with the old database.
        reason: String,
    },
}

/// Why sled did not open its database.
enum OpenError {
    /// The machine lacks something (permission, space, file handles). The database itself may be intact.
    Environment(io::Error),
    /// The database cannot be trusted.
    Damaged(String),
}

/// Opens the engine in `dir`, which is created if it is missing, and reports the state of its trees.
///
/// # Errors
/// When the directory is already open or the file system returns an error (permission, space, too many open files).
pub fn open(dir: &Path, settings: &Settings) -> Result<OpenedEngine, Error> {
    let database_dir = DatabaseDir::lock(dir)?;
    let (database, state) = match plan(database_dir.inspect()?) {
        OpenPlan::Create => return open_new(database_dir, settings, OpenState::New),
        OpenPlan::Open(database, state) => (database, Ok(state)),
        OpenPlan::Quarantine(reason) => (PathBuf::new(), Err(reason)),
    };
    let reason = match state {
        Err(reason) => reason,
        Ok(state) => {
            database_dir.mark_in_use()?;
            match open_database(settings, &database) {
                Ok(opened) => return Ok(engine(database_dir, settings, opened, state)),
                Err(OpenError::Environment(source)) => {
                    return Err(Error::Io { doing: "open database", path: database, source });
                }
                Err(OpenError::Damaged(reason)) => reason,
            }
        }
    };
    let moved_to = database_dir.quarantine()?;
    tracing::warn!(?dir, ?moved_to, reason, "quarantined an engine directory that cannot be trusted, starting empty");
    open_new(database_dir, settings, OpenState::Quarantined { reason })
}

/// What to do with a directory.
enum OpenPlan {
    Create,
    Open(PathBuf, OpenState),
    Quarantine(String),
}

fn plan(previous: PreviousRun) -> OpenPlan {
    match previous {
        PreviousRun::None => OpenPlan::Create,
        PreviousRun::Unusable(reason) => OpenPlan::Quarantine(reason),
        PreviousRun::Clean(database) => OpenPlan::Open(database, OpenState::CleanShutdown),
        PreviousRun::Unclean { database, same_boot: true } => OpenPlan::Open(database, OpenState::ProcessCrash),
        PreviousRun::Unclean { .. } => OpenPlan::Quarantine("it was not closed before the machine stopped".into()),
    }
}

fn open_new(dir: DatabaseDir, settings: &Settings, state: OpenState) -> Result<OpenedEngine, Error> {
    let database = dir.create_database()?;
    match open_database(settings, &database) {
        Ok(opened) => Ok(engine(dir, settings, opened, state)),
        Err(OpenError::Environment(source)) => Err(Error::Io { doing: "open database", path: database, source }),
        Err(OpenError::Damaged(reason)) => Err(Error::Unusable { reason }),
    }
}

fn open_database(settings: &Settings, database: &Path) -> Result<Database, OpenError> {
    let for_size = OPEN_TIMEOUT_PER_GIB.mul_f64(database_dir::total_bytes(database) as f64 / f64::from(1 << 30));
    let (timeout, database, settings) = (settings.open_timeout + for_size, database.to_owned(), settings.clone());
    match guard::run_with_timeout(timeout, move || Database::open(&database, &settings)).map_err(OpenError::Damaged)? {
        Ok(opened) => Ok(opened),
        Err(sled::Error::Io(error)) if is_environment_error(&error) => Err(OpenError::Environment(error)),
        Err(error) => Err(OpenError::Damaged(format!("sled cannot open it: {error}"))),
    }
}

fn engine(dir: DatabaseDir, settings: &Settings, opened: Database, state: OpenState) -> OpenedEngine {
    OpenedEngine { engine: Arc::new(SledEngine::new(opened, Health::new(dir), settings.open_timeout)), state }
}

/// Whether an I/O error is caused by the machine (permission, space, too many open files) and not by the file's
/// contents.
fn is_environment_error(error: &io::Error) -> bool {
    use io::ErrorKind::{OutOfMemory, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    /// Too many open files, in the system and in the process.
    const ENFILE_EMFILE: [i32; 2] = [23, 24];
    matches!(error.kind(), OutOfMemory | PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull)
        || error.raw_os_error().is_some_and(|code| ENFILE_EMFILE.contains(&code))
}

/// Deletes all data of an engine, with everything that was quarantined from it. The next [`open`] finds no trees.
///
/// # Errors
/// When the directory is open or the file system returns an error.
pub fn reset(dir: &Path) -> Result<(), Error> {
    DatabaseDir::lock(dir)?.reset()
}

/// Removes the directory of an engine that is no longer used, with everything that was quarantined from it. Returns
/// whether there was anything to remove.
///
/// # Errors
/// When the directory is open or the file system returns an error.
pub fn remove(dir: &Path) -> Result<bool, Error> {
    if !database_dir::exists(dir)? {
        return Ok(false);
    }
    DatabaseDir::lock(dir)?.remove()?;
    Ok(true)
}
