//! A replica over a storage engine: what `granary_node` does around a store, without the network.
//!
//! ```text
//! <dir>/engine/…      the engine's directory and the files next to it
//! <dir>/snapshots/<n> the newest snapshot, at entry n: written completely, fsynced and renamed
//! <dir>/sstables/…    the files that snapshots refer to
//! <dir>/log           the length of the Raft log, written before entries are applied
//! ```

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use granary_online_store::{Error, Settings, ShardStore};
use granary_store::Engine;
use granary_store_sled::OpenState;

use crate::engine;
use crate::history::entry;
use crate::reads::{self, ReportingTree};

/// Settings with which checkpoints run all the time, each with a few dozen cells in several parts.
pub fn settings() -> Settings {
    Settings {
        memtable_bytes: 256 << 10,
        checkpoint_bytes: 24 << 10,
        checkpoint_age_ms: 10,
        checkpoint_step_cells: 16,
        churn_bytes: usize::MAX,
        row_cache_bytes: 16 << 10,
        change_log_budget_bytes: 0,
        ..Settings::default()
    }
}

/// A temporary directory, in memory if possible: the tests decide what is durable, not the disk.
pub fn tempdir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("temp dir")
}

/// The name of the replica's tree.
const TREE: &str = "shard-1-replica-1";
/// An open replica.
#[derive(Debug)]
pub struct Replica {
    dir: PathBuf,
    log: File,
    engine: Arc<dyn Engine>,
    store: Arc<ShardStore>,
    applied: u64,
    /// The state in which the engine's directory was found.
    pub engine_state: OpenState,
    /// Whether the engine had rows when it was opened.
    pub kept_rows: bool,
}

/// Why a replica failed. A node would end its process.
#[derive(Debug)]
pub enum ReplicaError {
    /// The engine's directory could not be opened.
    Open(granary_store_sled::Error),
    /// The engine failed.
    Engine(granary_store::Error),
    /// The store failed.
    Store(Error),
    /// One of the test's own files failed.
    Io(io::Error),
}

impl From<granary_store::Error> for ReplicaError {
    fn from(error: granary_store::Error) -> Self {
        Self::Engine(error)
    }
}

impl From<Error> for ReplicaError {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<io::Error> for ReplicaError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The whole state of a store, as it is exported for a peer.
///
/// # Errors
/// As `write_to`.
pub fn image(store: &ShardStore) -> Result<Vec<u8>, Error> {
    let (mut body, mut exported) = (Vec::new(), Vec::new());
    store.pin_snapshot()?.write_to(&mut body)?;
    store.export_snapshot(&mut &body[..], &mut exported)?;
    Ok(exported)
}

impl Replica {
    /// Starts a replica, replays the whole log, and waits until the engine is verified.
    ///
    /// # Errors
    /// Where a node would end its process.
    pub fn start(dir: &Path) -> Result<Self, ReplicaError> {
        Self::start_with_progress(dir, |_| ())
    }

    /// Like [`Self::start`], but calls `send` after each step, and with the results of reads.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_with_progress(dir: &Path, send: fn(&str)) -> Result<Self, ReplicaError> {
        let log = File::options().read(true).write(true).create(true).truncate(false).open(dir.join("log"))?;
        let length = length(&log)?;
        let snapshot = newest_snapshot(dir)?;
        let store = ShardStore::open(&dir.join("sstables"), settings(), None)?;
        if let Some(index) = snapshot {
            store.restore(index, &mut BufReader::new(File::open(dir.join("snapshots").join(index.to_string()))?))?;
        }
        send("restored");
        (snapshot.unwrap_or(0) + 1..=length).try_for_each(|index| apply(&store, index))?;
        // The memtable would hide wrong rows on disk.
        store.checkpoint()?;
        reads::report(&store, send);
        let opened = engine::open(&dir.join("engine")).map_err(ReplicaError::Open)?;
        send("opened");
        let tree = opened.engine.tree(TREE)?;
        let kept_rows = tree.scan(&[]).next().transpose()?.is_some();
        store.attach_tree(Arc::new(ReportingTree { tree, store: Arc::downgrade(&store), send, steps: 0.into() }));
        store.wait_until_verified()?;
        opened.engine.mark_readable()?;
        reads::report(&store, send);
        Ok(Self {
            dir: dir.to_owned(),
            log,
            engine: opened.engine,
            store,
            applied: length,
            engine_state: opened.state,
            kept_rows,
        })
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The store.
    pub fn store(&self) -> &ShardStore {
        &self.store
    }

    /// Appends the next entry to the log and applies it.
    ///
    /// # Errors
    /// The error of the store.
    pub fn advance(&mut self) -> Result<(), ReplicaError> {
        let next = self.applied + 1;
        self.log.write_all_at(&next.to_be_bytes(), 0)?;
        apply(&self.store, next)?;
        self.applied = next;
        Ok(())
    }

    /// Writes a snapshot durably and then removes the previous one, and the SSTables that only that one needed.
    ///
    /// # Errors
    /// The error of the store.
    pub fn snapshot(&self) -> Result<(), ReplicaError> {
        let pinned = self.store.pin_snapshot()?;
        let dir = self.dir.join("snapshots");
        fs::create_dir_all(&dir)?;
        File::open(&self.dir)?.sync_all()?;
        let (path, draft) = (dir.join(pinned.index().to_string()), dir.join("draft"));
        let older = newest_snapshot(&self.dir)?.map(|index| dir.join(index.to_string())).filter(|older| *older != path);
        let mut file = File::create(&draft)?;
        pinned.write_to(&mut file)?;
        file.flush()?;
        file.sync_all()?;
        fs::rename(&draft, &path)?;
        File::open(&dir)?.sync_all()?;
        if let Some(older) = older {
            fs::remove_file(older)?;
        }
        Ok(self.store.remove_unused_files(&mut [Box::new(File::open(path)?)])?)
    }

    /// Shuts down cleanly.
    ///
    /// # Errors
    /// The error of the engine.
    pub fn close(self) -> Result<(), ReplicaError> {
        self.store.close();
        Ok(self.engine.close()?)
    }

    /// The whole state, byte for byte.
    ///
    /// # Errors
    /// The error of the store.
    pub fn image(&self) -> Result<Vec<u8>, ReplicaError> {
        Ok(image(&self.store)?)
    }
}

fn apply(store: &ShardStore, index: u64) -> Result<(), Error> {
    // As consensus does before each entry.
    let memory = store.status();
    if memory.memtable_bytes >= memory.memtable_bytes_max {
        store.checkpoint()?;
    }
    store.apply(index, &entry(index)).map(drop)
}

/// The length of the log.
fn length(log: &File) -> io::Result<u64> {
    let mut bytes = [0; 8];
    match log.read_exact_at(&mut bytes, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        read => read.map(|()| u64::from_be_bytes(bytes)),
    }
}

/// Returns the index of the newest snapshot in a replica's directory.
///
/// # Errors
/// When the directory cannot be listed.
pub fn newest_snapshot(dir: &Path) -> io::Result<Option<u64>> {
    let mut newest = None;
    let entries = match fs::read_dir(dir.join("snapshots")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    for entry in entries {
        newest = newest.max(entry?.file_name().to_string_lossy().parse().ok());
    }
    Ok(newest)
}
