//! Tracks whether an engine's data is intact.

use std::path::Path;
use std::sync::OnceLock;

use granary_store::Error;

use crate::database_dir::DatabaseDir;
use crate::guard;

/// The state shared by an engine and its trees: the directory, which stays locked until the engine is closed or all of
/// them are dropped, and whether its data is corrupt.
#[derive(Debug)]
pub(crate) struct Health {
    dir: DatabaseDir,
    corruption: OnceLock<String>,
}

impl Health {
    /// The health of an engine that was opened successfully.
    pub(crate) fn new(dir: DatabaseDir) -> Self {
        Self { dir, corruption: OnceLock::new() }
    }

    /// Makes a call into the engine and catches its panic. The first sign of damage (a panic or `Corrupt`) marks the
    /// directory as corrupt for this process and the next one. All later calls fail.
    ///
    /// # Errors
    /// The error of the call; `Corrupt` after the first sign of damage.
    pub(crate) fn guard<T>(&self, run: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        self.check()?;
        match guard::catch_panic(run) {
            Ok(Err(Error::Corrupt(reason))) | Err(reason) => Err(self.mark_corrupt(reason)),
            Ok(result) => result,
        }
    }

    /// The directory of the database.
    pub(crate) fn dir(&self) -> &DatabaseDir {
        &self.dir
    }

    /// Fails if the directory is marked as corrupt.
    ///
    /// # Errors
    /// `Corrupt`.
    fn check(&self) -> Result<(), Error> {
        self.corruption.get().map_or(Ok(()), |reason| Err(Error::Corrupt(reason.clone())))
    }

    fn mark_corrupt(&self, reason: String) -> Error {
        if self.corruption.set(reason.clone()).is_ok() {
            let marked = self.dir.mark_corrupt(&reason);
            tracing::error!(reason, ?marked, "the engine's data is corrupt and will be rebuilt at the next start");
        }
        Error::Corrupt(reason)
    }

    /// Releases the directory after the engine has closed its database: marks the shutdown as clean, unless the data is
    /// corrupt, and unlocks the directory.
    ///
    /// # Errors
    /// `Corrupt`, `Io`: then the shutdown counts as unclean.
    pub(crate) fn close(&self, database: &Path) -> Result<(), Error> {
        self.check()?;
        let closed = self.dir.mark_clean(database).and_then(|()| self.dir.unlock());
        closed.map_err(|error| Error::Io(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database_dir::PreviousRun;

    #[test]
    fn a_panic_marks_the_directory_as_corrupt() {
        let parent = tempfile::tempdir().expect("temp dir");
        let dir = parent.path().join("engine");
        let database_dir = DatabaseDir::lock(&dir).expect("free");
        let database = database_dir.create_database().expect("new");
        let health = Health::new(database_dir);
        assert!(matches!(health.guard(|| Ok(1)), Ok(1)));
        assert!(matches!(health.guard(|| Err::<(), _>(Error::Io("x".into()))), Err(Error::Io(_))));
        assert!(matches!(health.guard(|| Ok(1)), Ok(1)));
        assert!(matches!(health.guard(|| -> Result<(), _> { panic!("Uninitialized") }), Err(Error::Corrupt(_))));
        assert!(matches!(health.guard(|| Ok(1)), Err(Error::Corrupt(_))));
        assert!(health.close(&database).is_err());
        drop(health);
        let PreviousRun::Unusable(reason) = DatabaseDir::lock(&dir).expect("free").inspect().expect("lists") else {
            panic!("a corrupt directory may be opened");
        };
        assert!(reason.contains("Uninitialized"), "{reason}");
    }

    #[test]
    fn a_directory_that_crashes_every_process_is_quarantined() {
        let parent = tempfile::tempdir().expect("temp dir");
        let dir = parent.path().join("engine");
        drop(DatabaseDir::lock(&dir).expect("free").create_database().expect("new"));
        let start = || {
            let database_dir = DatabaseDir::lock(&dir).expect("free");
            let previous = database_dir.inspect().expect("lists");
            database_dir.mark_in_use().expect("writes");
            (Health::new(database_dir), previous)
        };
        for _ in 0..2 {
            // The first start counts the process that created the database, or the one that read all of it and ended.
            (0..4).for_each(|_| assert!(matches!(start().1, PreviousRun::Unclean { .. })));
            let (health, previous) = start();
            let PreviousRun::Unusable(reason) = previous else { panic!("{previous:?}") };
            assert!(reason.contains("processes in a row"), "{reason}");
            health.dir().reset_start_count().expect("removes");
            drop(health);
            assert!(matches!(start().1, PreviousRun::Unclean { .. }));
        }
    }
}
