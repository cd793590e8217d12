//! Implements the storage engine interface over sled, and catches its failures.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use granary_store::chunked::{Chunk, ChunkedScan};
use granary_store::{Engine, Error, Pairs, Tree};
use parking_lot::{Mutex, RwLock};

use crate::database::{self, Database};
use crate::guard;
use crate::health::Health;

/// The sled engine. Every call goes through [`Health`], so a panic or a `Corrupt` error marks the database as corrupt.
pub(crate) struct SledEngine {
    open: Mutex<Option<OpenDatabase>>,
    health: Arc<Health>,
    /// How long closing may take before the shutdown counts as unclean.
    close_timeout: Duration,
}

/// The state of the engine until it is closed.
struct OpenDatabase {
    database: Database,
    /// One shared handle per name, so that all its users see the tree dropped or closed.
    trees: HashMap<String, Arc<SledTree>>,
}

impl SledEngine {
    pub(crate) fn new(database: Database, health: Health, close_timeout: Duration) -> Self {
        let open = Mutex::new(Some(OpenDatabase { database, trees: HashMap::new() }));
        Self { open, health: Arc::new(health), close_timeout }
    }

    fn with<T>(&self, run: impl FnOnce(&mut OpenDatabase) -> Result<T, Error>) -> Result<T, Error> {
        let mut open = self.open.lock();
        run(open.as_mut().ok_or_else(engine_closed)?)
    }
}

impl Engine for SledEngine {
    fn tree(&self, name: &str) -> Result<Arc<dyn Tree>, Error> {
        self.with(|open| {
            if let Some(tree) = open.trees.get(name) {
                return Ok(Arc::clone(tree) as Arc<dyn Tree>);
            }
            let inner = self.health.guard(|| open.database.open_tree(name))?;
            let tree = Arc::new(SledTree {
                name: name.into(),
                inner: RwLock::new(Some(inner)),
                health: Arc::clone(&self.health),
            });
            open.trees.insert(name.to_owned(), Arc::clone(&tree));
            Ok(tree as Arc<dyn Tree>)
        })
    }

    fn drop_tree(&self, name: &str) -> Result<(), Error> {
        self.with(|open| {
            drop(open.trees.remove(name).and_then(|tree| tree.take()));
            self.health.guard(|| open.database.drop_tree(name))
        })
    }

    fn tree_names(&self) -> Result<Vec<String>, Error> {
        self.with(|open| self.health.guard(|| Ok(open.database.tree_names())))
    }

    fn mark_readable(&self) -> Result<(), Error> {
        self.health.dir().reset_start_count().map_err(|error| Error::Io(error.to_string()))
    }

    fn close(&self) -> Result<(), Error> {
        let OpenDatabase { database, trees } = self.open.lock().take().ok_or_else(engine_closed)?;
        let (path, trees) = (database.path().to_owned(), trees.values().filter_map(|tree| tree.take()).collect());
        guard::run_with_timeout(self.close_timeout, move || database.close(trees)).map_err(Error::Io)??;
        self.health.close(&path)
    }

    fn size_on_disk(&self) -> u64 {
        self.with(|open| self.health.guard(|| open.database.size_on_disk())).unwrap_or_default()
    }
}

impl fmt::Debug for SledEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledEngine").field("health", &self.health).finish_non_exhaustive()
    }
}

/// A tree. Its handle is removed when the tree is dropped or the engine is closed.
struct SledTree {
    name: String,
    inner: RwLock<Option<sled::Tree>>,
    health: Arc<Health>,
}

impl SledTree {
    /// Waits for calls in progress and removes the handle.
    fn take(&self) -> Option<sled::Tree> {
        self.inner.write().take()
    }

    fn with<T>(&self, run: impl FnOnce(&sled::Tree) -> Result<T, Error>) -> Result<T, Error> {
        let inner = self.inner.read();
        let tree = inner.as_ref().ok_or_else(tree_closed)?;
        self.health.guard(|| run(tree))
    }
}

impl Tree for SledTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.with(|tree| database::get(tree, key))
    }

    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
        self.with(|tree| database::write(tree, pairs))
    }

    fn scan(&self, from: &[u8]) -> Pairs<'_> {
        Box::new(ChunkedScan::new(from, |from: &[u8], chunk: &mut Chunk| {
            self.with(|tree| database::scan(tree, from, chunk))
        }))
    }
}

impl fmt::Debug for SledTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledTree").field("name", &self.name).finish_non_exhaustive()
    }
}

fn engine_closed() -> Error {
    Error::Io("the engine is closed".into())
}

fn tree_closed() -> Error {
    Error::Io("the tree was dropped or its engine closed".into())
}
