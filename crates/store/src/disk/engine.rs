//! Implements the storage engine interface over any [`Backend`], and catches its failures.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::{EngineFactory, Health, OpenError, disk_space, guard, open_database};
use crate::chunked::{Chunk, ChunkedScan};
use crate::{Engine, Error, Pairs, Tree};

/// The calls that an engine's database must provide. Clones are handles to the same database. Every call goes through
/// [`Health`], so it may panic, and a `Corrupt` error marks the database as corrupt.
pub trait Backend: Clone + Send + Sync + 'static {
    /// A handle to a tree.
    type Tree: Send + Sync + 'static;

    /// Opens a tree and creates it if it does not exist.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn open_tree(&self, name: &str) -> Result<Self::Tree, Error>;

    /// Removes a tree with all its pairs and its marker in one step. Does nothing if there is no such tree. `tree` is
    /// the open handle to it, if there is one.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn drop_tree(&self, name: &str, tree: Option<Self::Tree>) -> Result<(), Error>;

    /// Like [`Tree::get`].
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn get(tree: &Self::Tree, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Like [`Tree::write`]. The marker is stored under [`MARKER_KEY`].
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn write(
        &self,
        tree: &Self::Tree,
        pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>,
        marker: &[u8],
    ) -> Result<(), Error>;

    /// Pushes the pairs from a key on, up to [`MARKER_KEY`], until the chunk is full.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn scan(tree: &Self::Tree, from: &[u8], chunk: &mut Chunk) -> Result<(), Error>;

    /// Bytes on disk.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn size_on_disk(&self) -> Result<u64, Error>;

    /// Closes the last handle to the database and its trees. Returns when everything in memory is written and the
    /// engine's threads have ended.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn close(self, trees: Vec<Self::Tree>) -> Result<(), Error>;
}

/// The key of the marker. It sorts after every key that the interface allows.
pub const MARKER_KEY: &[u8] = &[0xff];

/// The space that a rewrite leaves free, because a full disk ends the process.
const SPARE_BYTES: u64 = 128 << 20;

/// A storage engine over a database on disk.
pub(super) struct DiskEngine<F: EngineFactory> {
    factory: F,
    open: Mutex<Option<OpenDatabase<F::Backend>>>,
    /// The database that some trees are still in, from the beginning of a rewrite until one has succeeded. Locked during a
    /// rewrite, and before `open`.
    previous: Mutex<Option<F::Backend>>,
    health: Arc<Health>,
}

/// The state of the engine until it is closed.
struct OpenDatabase<D: Backend> {
    /// The database in which trees are opened.
    database: D,
    path: PathBuf,
    /// One shared handle per name, so that all its users see the tree cleared, dropped or closed.
    trees: HashMap<String, Arc<DiskTree<D>>>,
}

impl<F: EngineFactory> DiskEngine<F> {
    pub(super) fn new(factory: F, health: Health, path: &Path, database: F::Backend) -> Self {
        let open = Mutex::new(Some(OpenDatabase { database, path: path.to_owned(), trees: HashMap::new() }));
        Self { factory, open, previous: Mutex::new(None), health: Arc::new(health) }
    }

    fn with<T>(&self, run: impl FnOnce(&mut OpenDatabase<F::Backend>) -> Result<T, Error>) -> Result<T, Error> {
        let mut open = self.open.lock();
        run(open.as_mut().ok_or_else(engine_closed)?)
    }

    /// Opens an empty database, in which trees are opened from now on. Returns the one before.
    fn begin_rewrite(&self) -> Result<F::Backend, Error> {
        let dir = self.health.dir();
        let (present, needed) =
            (self.with(|open| Ok(open.path.clone()))?, self.size_on_disk().saturating_add(SPARE_BYTES));
        // A copy that could not be opened must not count as complete when the next one begins.
        dir.remove_other_databases(&present).map_err(io_error)?;
        if let Some((_, free)) = disk_space(&present).filter(|(_, free)| free.cast_unsigned() < needed) {
            return Err(Error::Io(format!(
                "the disk has no room for a copy of the engine: free={free} needed={needed}"
            )));
        }
        let path = dir.begin_copy().map_err(io_error)?;
        let database = open_database(&self.factory, &path).map_err(|error| match error {
            OpenError::Environment(error) => io_error(error),
            OpenError::Damaged(reason) => Error::Io(reason),
        })?;
        self.with(|open| {
            open.path = path;
            open.trees.values().for_each(|tree| *tree.is_in_previous.lock() = true);
            Ok(std::mem::replace(&mut open.database, database))
        })
    }

    /// Moves the trees out of the previous database, if there is one, and deletes it.
    fn finish_rewrite(&self, previous: &mut Option<F::Backend>) -> Result<(), Error> {
        if previous.is_none() {
            return Ok(());
        }
        let (database, path, trees) = self.with(|open| {
            Ok((open.database.clone(), open.path.clone(), open.trees.values().cloned().collect::<Vec<_>>()))
        })?;
        for tree in trees {
            tree.move_to(&database)?;
        }
        // The old files are only deleted, so it does not matter whether they were closed properly.
        drop(previous.take().map(|old| self.close_database(old, Vec::new())));
        // If the copy stayed incomplete, the next process would open a database that is no longer written to.
        self.health.guard(|| self.health.dir().complete_copy(&path).map_err(|error| Error::Corrupt(error.to_string())))
    }

    fn close_database(&self, database: F::Backend, trees: Vec<<F::Backend as Backend>::Tree>) -> Result<(), Error> {
        guard::run_with_timeout(F::NAME, self.factory.open_timeout(), move || database.close(trees))
            .unwrap_or_else(|reason| Err(Error::Io(reason)))
    }
}

impl<F: EngineFactory> Engine for DiskEngine<F> {
    fn name(&self) -> &'static str {
        F::NAME
    }

    fn tree(&self, name: &str) -> Result<Arc<dyn Tree>, Error> {
        self.with(|open| {
            if let Some(tree) = open.trees.get(name) {
                return Ok(Arc::clone(tree) as Arc<dyn Tree>);
            }
            let inner = self.health.guard(|| open.database.open_tree(name))?;
            let tree = Arc::new(DiskTree {
                name: name.into(),
                is_in_previous: Mutex::new(false),
                inner: RwLock::new(Some((open.database.clone(), inner))),
                health: Arc::clone(&self.health),
            });
            open.trees.insert(name.to_owned(), Arc::clone(&tree));
            Ok(tree as Arc<dyn Tree>)
        })
    }

    fn drop_tree(&self, name: &str) -> Result<(), Error> {
        self.with(|open| match open.trees.remove(name).and_then(|tree| tree.take()) {
            Some((database, tree)) => self.health.guard(|| database.drop_tree(name, Some(tree))),
            None => self.health.guard(|| open.database.drop_tree(name, None)),
        })
    }

    fn rewrite(&self) -> Result<(), Error> {
        let mut previous = self.previous.lock();
        // The database of an earlier attempt may already have pairs that were removed since.
        self.finish_rewrite(&mut previous)?;
        *previous = Some(self.begin_rewrite()?);
        self.finish_rewrite(&mut previous)
    }

    fn close(&self) -> Result<(), Error> {
        let mut previous = self.previous.lock();
        let OpenDatabase { database, path, trees } = self.open.lock().take().ok_or_else(engine_closed)?;
        let trees = trees.values().filter_map(|tree| Some(tree.take()?.1)).collect();
        if previous.take().is_some() {
            return Err(Error::Io("a rewrite of the engine has failed and was not repeated".into()));
        }
        self.close_database(database, trees)?;
        self.health.close(&path)
    }

    fn size_on_disk(&self) -> u64 {
        self.with(|open| self.health.guard(|| open.database.size_on_disk())).unwrap_or_default()
    }
}

impl<F: EngineFactory> fmt::Debug for DiskEngine<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskEngine").field("health", &self.health).finish_non_exhaustive()
    }
}

/// A tree. Its handle is removed when the tree is dropped or the engine is closed.
struct DiskTree<D: Backend> {
    name: String,
    /// Whether a rewrite has yet to move the tree. Locked during each change of the tree, and before `inner`.
    is_in_previous: Mutex<bool>,
    inner: RwLock<Option<(D, D::Tree)>>,
    health: Arc<Health>,
}

impl<D: Backend> DiskTree<D> {
    /// Waits for calls in progress and removes the handle.
    fn take(&self) -> Option<(D, D::Tree)> {
        let _changing = self.is_in_previous.lock();
        self.inner.write().take()
    }

    /// Copies pairs and marker into another database, and continues there.
    fn move_to(&self, database: &D) -> Result<(), Error> {
        let mut is_in_previous = self.is_in_previous.lock();
        if !*is_in_previous || self.inner.read().is_none() {
            return Ok(());
        }
        let copy = self.health.guard(|| {
            database.drop_tree(&self.name, None)?;
            database.open_tree(&self.name)
        })?;
        if let Some(marker) = self.marker()? {
            let mut failure = None;
            let pairs = self.scan(&[]).map_while(|pair| pair.map_err(|error| failure = Some(error)).ok());
            self.health.guard(|| database.write(&copy, &mut pairs.map(|(key, value)| (key, Some(value))), &marker))?;
            failure.map_or(Ok(()), Err)?;
        }
        *self.inner.write() = Some((database.clone(), copy));
        *is_in_previous = false;
        Ok(())
    }

    fn with<T>(&self, run: impl FnOnce(&D, &D::Tree) -> Result<T, Error>) -> Result<T, Error> {
        let inner = self.inner.read();
        let (database, tree) = inner.as_ref().ok_or_else(tree_closed)?;
        self.health.guard(|| run(database, tree))
    }
}

impl<D: Backend> Tree for DiskTree<D> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.with(|_, tree| D::get(tree, key))
    }

    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>, marker: &[u8]) -> Result<(), Error> {
        let _changing = self.is_in_previous.lock();
        self.with(|database, tree| {
            let mut checked = pairs.inspect(|(key, _)| {
                debug_assert!(key.first().is_some_and(|first| *first != MARKER_KEY[0]), "such keys are reserved");
            });
            database.write(tree, &mut checked, marker)
        })?;
        self.health.record_write()
    }

    fn marker(&self) -> Result<Option<Bytes>, Error> {
        self.get(MARKER_KEY)
    }

    fn scan_within(&self, from: &[u8], prefix_len: usize) -> Pairs<'_> {
        Box::new(ChunkedScan::new(from, prefix_len, |from: &[u8], chunk: &mut Chunk| {
            if from >= MARKER_KEY {
                return Ok(());
            }
            self.with(|_, tree| D::scan(tree, from, chunk))
        }))
    }

    /// Drops the tree and opens it again. This is one step for the database; removing key by key would take seconds.
    fn clear(&self) -> Result<(), Error> {
        let _changing = self.is_in_previous.lock();
        let mut inner = self.inner.write();
        let (database, tree) = inner.take().ok_or_else(tree_closed)?;
        let empty = self.health.guard(|| {
            database.drop_tree(&self.name, Some(tree))?;
            database.open_tree(&self.name)
        })?;
        *inner = Some((database, empty));
        Ok(())
    }
}

impl<D: Backend> fmt::Debug for DiskTree<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskTree").field("name", &self.name).finish_non_exhaustive()
    }
}

fn io_error(error: impl fmt::Display) -> Error {
    Error::Io(error.to_string())
}

fn engine_closed() -> Error {
    Error::Io("the engine is closed".into())
}

fn tree_closed() -> Error {
    Error::Io("the tree was dropped or its engine closed".into())
}
