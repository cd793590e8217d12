//! The calls into sled: single inserts in key order. Each may panic, so the engine guards it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use granary_store::Error;
use granary_store::chunked::Chunk;

use crate::Settings;

/// sled's data file in the directory of a database.
const DATA_FILE: &str = "db";
/// The length of each of the 256 queues in which sled collects accesses to pages.
const ACCESS_QUEUE_LEN: usize = 64;
/// A value counts as one access to its page for each this many bytes. A page has about 11 values, so all queues
/// together then hide about 20 MiB.
const VALUE_BYTES_PER_ACCESS: usize = 256;
/// A scan adds an access for each this many bytes.
const SCANNED_BYTES_PER_ACCESS: usize = 1 << 10;

/// A sled database and its directory.
pub(crate) struct Database {
    db: sled::Db,
    path: PathBuf,
}

impl Database {
    /// Opens the database in a directory, which may be empty.
    pub(crate) fn open(path: &Path, settings: &Settings) -> sled::Result<Self> {
        wait_until_released(&path.join(DATA_FILE))?;
        remove_half_written_snapshots(path)?;
        // No compression: sled 0.34 links a version of zstd that conflicts with the one Parquet needs.
        let config = sled::Config::new()
            .path(path)
            .mode(sled::Mode::LowSpace)
            .cache_capacity(settings.cache_capacity_bytes)
            .flush_every_ms(Some(millis(settings.flush_interval)));
        Ok(Self { db: config.open()?, path: path.to_owned() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn open_tree(&self, name: &str) -> Result<sled::Tree, Error> {
        self.db.open_tree(name).map_err(store_error)
    }

    pub(crate) fn drop_tree(&self, name: &str) -> Result<(), Error> {
        self.db.drop_tree(name).map(drop).map_err(store_error)
    }

    pub(crate) fn tree_names(&self) -> Vec<String> {
        let (names, default) = (self.db.tree_names(), self.db.name());
        names.iter().filter(|name| **name != default).map(|name| String::from_utf8_lossy(name).into_owned()).collect()
    }

    pub(crate) fn size_on_disk(&self) -> Result<u64, Error> {
        self.db.size_on_disk().map_err(store_error)
    }

    /// Returns when everything in memory is written and sled's threads have ended. `trees` are all that are open.
    pub(crate) fn close(self, trees: Vec<sled::Tree>) -> Result<(), Error> {
        self.db.flush().map_err(store_error)?;
        let data = self.path.join(DATA_FILE);
        drop((trees, self));
        wait_until_released(&data).map_err(store_error)
    }
}

/// Like [`granary_store::Tree::get`].
pub(crate) fn get(tree: &sled::Tree, key: &[u8]) -> Result<Option<Bytes>, Error> {
    let Some(value) = tree.get(key).map_err(store_error)? else { return Ok(None) };
    touch(tree, key, extra_accesses(&value))?;
    Ok(Some(Bytes::copy_from_slice(&value)))
}

/// Like [`granary_store::Tree::write`].
pub(crate) fn write(tree: &sled::Tree, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
    for (key, value) in pairs {
        let done = match &value {
            Some(value) => tree.insert(&key, &value[..]),
            None => tree.remove(&key),
        };
        let old = done.map_err(store_error)?;
        touch(tree, &key, value.as_deref().or(old.as_deref()).map_or(0, extra_accesses))?;
    }
    Ok(())
}

/// Pushes the pairs from a key on, until the chunk is full.
pub(crate) fn scan(tree: &sled::Tree, from: &[u8], chunk: &mut Chunk) -> Result<(), Error> {
    let mut bytes = 0;
    for pair in tree.range(from..) {
        let (key, value) = pair.map_err(store_error)?;
        bytes = bytes % SCANNED_BYTES_PER_ACCESS + value.len();
        touch(tree, &key, bytes / SCANNED_BYTES_PER_ACCESS)?;
        if !chunk.push(Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)) {
            break;
        }
    }
    Ok(())
}

/// Reads a key again, so that sled counts the key's page sooner.
///
/// sled counts a page against its cache only when the queue with the access to that page is full. So up to 16,384 pages
/// are in memory in addition to the cache, whatever their size: 500 MiB for rows of 3 KB.
fn touch(tree: &sled::Tree, key: &[u8], times: usize) -> Result<(), Error> {
    (0..times.min(ACCESS_QUEUE_LEN)).try_for_each(|_| tree.get(key).map(drop)).map_err(store_error)
}

/// None for small values: an insert makes two accesses itself.
fn extra_accesses(value: &[u8]) -> usize {
    (value.len() / VALUE_BYTES_PER_ACCESS).saturating_sub(2)
}

/// Waits until no thread of sled holds the data file. A thread may briefly outlive the last handle.
fn wait_until_released(data: &Path) -> sled::Result<()> {
    match File::open(data) {
        Ok(file) => Ok(file.lock()?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes unfinished snapshots. A process that is killed while sled opens leaves `snap.<n>.generating`. sled would
/// take this file for its newest snapshot and refuse to open from then on (sled issues 1527 and 1533).
fn remove_half_written_snapshots(database: &Path) -> io::Result<()> {
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1)
}

fn store_error(error: sled::Error) -> Error {
    match error {
        sled::Error::Corruption { .. } | sled::Error::ReportableBug(_) => Error::Corrupt(error.to_string()),
        error => Error::Io(error.to_string()),
    }
}
