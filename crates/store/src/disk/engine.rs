//! Implements the storage engine interface over any [`Backend`], and catches its failures.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::{EngineFactory, Health, guard};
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

    /// Removes a tree with all its pairs in one step. Does nothing if there is no such tree. `tree` is
    /// the open handle to it, if there is one.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn drop_tree(&self, name: &str, tree: Option<Self::Tree>) -> Result<(), Error>;

    /// Like [`Engine::tree_names`].
    fn tree_names(&self) -> Vec<String>;

    /// Like [`Tree::get`].
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn get(tree: &Self::Tree, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Like [`Tree::write`].
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    fn write(&self, tree: &Self::Tree, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error>;

    /// Pushes the pairs from a key on, until the chunk is full.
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

/// A storage engine over a database on disk.
pub(super) struct DiskEngine<F: EngineFactory> {
    factory: F,
    open: Mutex<Option<OpenDatabase<F::Backend>>>,
    health: Arc<Health>,
}

/// The state of the engine until it is closed.
struct OpenDatabase<D: Backend> {
    database: D,
    path: PathBuf,
    /// One shared handle per name, so that all its users see the tree dropped or closed.
    trees: HashMap<String, Arc<DiskTree<D>>>,
}

impl<F: EngineFactory> DiskEngine<F> {
    pub(super) fn new(factory: F, health: Health, path: &Path, database: F::Backend) -> Self {
        let open = Mutex::new(Some(OpenDatabase { database, path: path.to_owned(), trees: HashMap::new() }));
        Self { factory, open, health: Arc::new(health) }
    }

    fn with<T>(&self, run: impl FnOnce(&mut OpenDatabase<F::Backend>) -> Result<T, Error>) -> Result<T, Error> {
        let mut open = self.open.lock();
        run(open.as_mut().ok_or_else(engine_closed)?)
    }
}

impl<F: EngineFactory> Engine for DiskEngine<F> {
    fn tree(&self, name: &str) -> Result<Arc<dyn Tree>, Error> {
        self.with(|open| {
            if let Some(tree) = open.trees.get(name) {
                return Ok(Arc::clone(tree) as Arc<dyn Tree>);
            }
            let inner = self.health.guard(|| open.database.open_tree(name))?;
            let tree = Arc::new(DiskTree {
                name: name.into(),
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

    fn tree_names(&self) -> Result<Vec<String>, Error> {
        self.with(|open| self.health.guard(|| Ok(open.database.tree_names())))
    }

    fn mark_readable(&self) -> Result<(), Error> {
        self.health.dir().reset_start_count().map_err(|error| Error::Io(error.to_string()))
    }

    fn close(&self) -> Result<(), Error> {
        let OpenDatabase { database, path, trees } = self.open.lock().take().ok_or_else(engine_closed)?;
        let trees = trees.values().filter_map(|tree| Some(tree.take()?.1)).collect();
        guard::run_with_timeout(F::NAME, self.factory.open_timeout(), move || database.close(trees))
            .map_err(Error::Io)??;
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
    inner: RwLock<Option<(D, D::Tree)>>,
    health: Arc<Health>,
}

impl<D: Backend> DiskTree<D> {
    /// Waits for calls in progress and removes the handle.
    fn take(&self) -> Option<(D, D::Tree)> {
        self.inner.write().take()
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

    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
        self.with(|database, tree| database.write(tree, pairs))
    }

    fn scan(&self, from: &[u8]) -> Pairs<'_> {
        Box::new(ChunkedScan::new(from, |from: &[u8], chunk: &mut Chunk| {
            self.with(|_, tree| D::scan(tree, from, chunk))
        }))
    }
}

impl<D: Backend> fmt::Debug for DiskTree<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskTree").field("name", &self.name).finish_non_exhaustive()
    }
}

fn engine_closed() -> Error {
    Error::Io("the engine is closed".into())
}

fn tree_closed() -> Error {
    Error::Io("the tree was dropped or its engine closed".into())
}
