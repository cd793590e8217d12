//! Opens a storage engine's directory safely.
//!
//! A directory is opened by one process at a time, inspected before the engine reads it, and quarantined when its
//! contents cannot be trusted (ST-1).
//!
//! - [`open`] inspects the directory and returns an [`OpenState`]. A directory that cannot be trusted is renamed, never
//!   repaired, and the engine starts empty.
//! - The engine opens on a thread of its own, with a timeout, and its panics are caught ([`guard`]). [`Health`] catches
//!   later panics too. After the first sign of damage the whole directory is marked as corrupt, and the next open
//!   quarantines it.
//!
//! [`database_dir`] lists the files and their names.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::Engine;

pub mod database_dir;
mod disk_space;
mod engine;
pub mod guard;
mod health;

use database_dir::{DatabaseDir, PreviousRun};
pub use disk_space::disk_space;
pub use engine::Backend;
use engine::DiskEngine;
pub use health::Health;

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

/// Why a directory could not be opened at all. Damage is not among the reasons: it leads to [`OpenState::Quarantined`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This process or another one has the directory open.
    #[error("engine directory is already open: dir={dir:?}")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The file system returned an error.
    #[error("{doing} failed: path={path:?}")]
    Io {
        /// The operation, as verb and object.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The engine could not open even an empty directory.
    #[error("{engine} cannot open an empty directory: {reason}")]
    Unusable {
        /// The engine's name.
        engine: &'static str,
        /// The engine's error.
        reason: String,
    },
}

/// Why an engine did not open its database.
#[derive(Debug)]
pub enum OpenError {
    /// The machine lacks something (permission, space, file handles). The database itself may be intact.
    Environment(io::Error),
    /// The database cannot be trusted.
    Damaged(String),
}

/// Opens the databases of one kind of engine.
pub trait EngineFactory: Send + Sync + 'static {
    /// The engine's open database.
    type Backend: Backend;

    /// The name of the engine, for messages.
    const NAME: &'static str;

    /// How long opening a small database may take before the directory is quarantined, and how long closing may take
    /// before the shutdown counts as unclean.
    fn open_timeout(&self) -> Duration;

    /// Returns a function that opens the database in a directory, which may be empty. It runs on a thread of its own.
    fn opener(&self, database: &Path) -> Box<dyn FnOnce() -> Result<Self::Backend, OpenError> + Send>;
}

/// Opens the engine in `dir`, which is created if it is missing, and reports the state of its trees.
///
/// # Errors
/// When the directory is already open or the file system returns an error (permission, space, too many open files).
pub fn open<F: EngineFactory>(dir: &Path, factory: F) -> Result<OpenedEngine, Error> {
    let database_dir = DatabaseDir::lock(dir)?;
    let (database, state) = match plan(database_dir.inspect()?) {
        OpenPlan::Create => return open_new(database_dir, factory, OpenState::New),
        OpenPlan::Open(database, state) => (database, Ok(state)),
        OpenPlan::Quarantine(reason) => (PathBuf::new(), Err(reason)),
    };
    let reason = match state {
        Err(reason) => reason,
        Ok(state) => {
            database_dir.mark_in_use()?;
            match open_database(&factory, &database) {
                Ok(opened) => return Ok(engine(database_dir, factory, &database, opened, state)),
                Err(OpenError::Environment(source)) => {
                    return Err(Error::Io { doing: "open database", path: database, source });
                }
                Err(OpenError::Damaged(reason)) => reason,
            }
        }
    };
    let moved_to = database_dir.quarantine()?;
    tracing::warn!(?dir, ?moved_to, reason, "quarantined an engine directory that cannot be trusted, starting empty");
    open_new(database_dir, factory, OpenState::Quarantined { reason })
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

fn open_new<F: EngineFactory>(dir: DatabaseDir, factory: F, state: OpenState) -> Result<OpenedEngine, Error> {
    let database = dir.create_database()?;
    match open_database(&factory, &database) {
        Ok(opened) => Ok(engine(dir, factory, &database, opened, state)),
        Err(OpenError::Environment(source)) => Err(Error::Io { doing: "open database", path: database, source }),
        Err(OpenError::Damaged(reason)) => Err(Error::Unusable { engine: F::NAME, reason }),
    }
}

fn open_database<F: EngineFactory>(factory: &F, database: &Path) -> Result<F::Backend, OpenError> {
    let for_size = OPEN_TIMEOUT_PER_GIB.mul_f64(database_dir::total_bytes(database) as f64 / f64::from(1 << 30));
    let outcome = guard::run_with_timeout(F::NAME, factory.open_timeout() + for_size, factory.opener(database));
    outcome.unwrap_or_else(|reason| Err(OpenError::Damaged(reason)))
}

fn engine<F: EngineFactory>(
    dir: DatabaseDir,
    factory: F,
    database: &Path,
    opened: F::Backend,
    state: OpenState,
) -> OpenedEngine {
    let health = Health::new(F::NAME, dir);
    OpenedEngine { engine: Arc::new(DiskEngine::new(factory, health, database, opened)), state }
}

/// Whether an I/O error is caused by the machine (permission, space, too many open files) and not by the file's
/// contents.
pub fn is_environment_error(error: &io::Error) -> bool {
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
