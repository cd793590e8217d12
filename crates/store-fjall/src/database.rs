//! Implements the engine's backend with fjall: batches in key order.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use fjall::{Keyspace, KeyspaceCreateOptions, LsmError, PersistMode};
use granary_store::Error;
use granary_store::chunked::Chunk;
use granary_store::disk::Backend;
use parking_lot::Mutex;

use crate::Settings;

/// Limits memory use: a batch is held twice while it is committed. Correctness does not depend on this limit, as
/// readers may see a write in parts.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// fjall's database and the path of its lock file.
#[derive(Clone)]
pub(crate) struct FjallBackend {
    db: fjall::Database,
    lock: PathBuf,
    settings: Settings,
    synced_at: Arc<Mutex<Option<Instant>>>,
}

impl FjallBackend {
    pub(crate) fn new(db: fjall::Database, database: &Path, settings: Settings) -> Self {
        Self { db, lock: database.join("lock"), settings, synced_at: Arc::default() }
    }

    /// Returns how durable the next write must be. Most writes only reach the operating system; one per `sync_interval`
    /// is fsynced.
    #[expect(clippy::disallowed_methods, reason = "the simulation uses the engine in memory")]
    fn persist_mode(&self) -> PersistMode {
        let now = Instant::now();
        let mut synced_at = self.synced_at.lock();
        if synced_at.is_some_and(|at| now.duration_since(at) < self.settings.sync_interval) {
            return PersistMode::Buffer;
        }
        *synced_at = Some(now);
        PersistMode::SyncData
    }
}

impl Backend for FjallBackend {
    type Tree = Keyspace;

    fn open_tree(&self, name: &str) -> Result<Keyspace, Error> {
        let options = || KeyspaceCreateOptions::default().max_memtable_size(self.settings.memtable_bytes);
        self.db.keyspace(name, options).map_err(store_error)
    }

    fn drop_tree(&self, name: &str, tree: Option<Keyspace>) -> Result<(), Error> {
        let tree = match tree {
            Some(tree) => tree,
            None if self.db.keyspace_exists(name) => self.open_tree(name)?,
            None => return Ok(()),
        };
        self.db.delete_keyspace(tree).map_err(store_error)
    }

    fn tree_names(&self) -> Vec<String> {
        self.db.list_keyspace_names().iter().map(|name| String::from(&**name)).collect()
    }

    fn get(tree: &Keyspace, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(tree.get(key).map_err(store_error)?.map(Bytes::from))
    }

    fn write(&self, tree: &Keyspace, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
        let (mut batch, mut bytes) = (self.db.batch(), 0);
        for (key, value) in pairs {
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            match value {
                Some(value) => batch.insert(tree, key, value),
                None => batch.remove(tree, key),
            }
            if bytes >= BATCH_BYTES_MAX {
                batch.commit().map_err(store_error)?;
                (batch, bytes) = (self.db.batch(), 0);
            }
        }
        batch.durability(Some(self.persist_mode())).commit().map_err(store_error)
    }

    fn scan(tree: &Keyspace, from: &[u8], chunk: &mut Chunk) -> Result<(), Error> {
        for pair in tree.range(from..) {
            let (key, value) = pair.into_inner().map_err(store_error)?;
            if !chunk.push(key.into(), value.into()) {
                break;
            }
        }
        Ok(())
    }

    fn size_on_disk(&self) -> Result<u64, Error> {
        self.db.disk_space().map_err(store_error)
    }

    fn close(self, trees: Vec<Keyspace>) -> Result<(), Error> {
        self.db.persist(PersistMode::SyncAll).map_err(store_error)?;
        let lock = self.lock.clone();
        drop((trees, self));
        // A thread of fjall may briefly outlive the last handle.
        File::open(&lock).and_then(|file| file.lock()).map_err(|error| Error::Io(error.to_string()))
    }
}

/// Maps fjall's errors to those of the storage engine interface. A failed write or sync, after which fjall refuses all
/// others, and errors of the operating system are `Io`. A file that ends too early is `Corrupt`.
pub(crate) fn store_error(error: fjall::Error) -> Error {
    let damage = match &error {
        fjall::Error::Io(error) | fjall::Error::Storage(LsmError::Io(error)) => is_damage(error),
        fjall::Error::Poisoned | fjall::Error::Locked | fjall::Error::KeyspaceDeleted => false,
        _ => true,
    };
    if damage { Error::Corrupt(error.to_string()) } else { Error::Io(error.to_string()) }
}

fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    matches!(error.kind(), InvalidData | InvalidInput | NotFound | UnexpectedEof)
}
