//! The rows of a replica: a memtable and a row cache in front of the engine's tree and the SSTables.
//!
//! A cell is looked up in the memtable, in the row cache, and then in the tree, unless the tree is not verified or its
//! Bloom filter excludes the key. The SSTables have all other cells. A cell from disk is verified before it is returned
//! or cached, so readers need not verify any.

use std::cmp::Ordering as Order;
use std::collections::btree_map;
use std::hint::black_box;
use std::iter::Peekable;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use granary_encryption::Cipher;
use parking_lot::RwLock;

use crate::Error;
use crate::settings::Settings;
use crate::storage::cell::{self, PREFIX_LEN, unless_erased};
use crate::storage::engine_rows::EngineRows;
use crate::storage::memtable::Memtable;
use crate::storage::row_cache::{CachedRows, RowCache};
use crate::storage::sstable::directory::Directory;
use crate::storage::sstable::reader::LastBlock;
use crate::storage::sstable::set::{MergedScan, SstableSet};

/// The most cells that a scan takes from the memtable at a time, which bounds its memory.
const MEMORY_CELLS: usize = 1_024;
/// The size of the processor's cache lines.
const LINE_BYTES: usize = 64;
/// The most bytes of a cell that are prefetched. The processor fetches the rest as it is read.
const PREFETCHED_BYTES_MAX: usize = 1_024;

/// The rows. Apply writes them into the memtable, and the checkpointer moves them to the disk.
#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) memory: RwLock<Memtable>,
    pub(crate) cache: CachedRows,
    /// Only locked for writing together with the checkpointer's worker.
    pub(crate) engine: RwLock<Option<EngineRows>>,
    sstables: RwLock<Arc<SstableSet>>,
    pub(crate) directory: Directory,
}

impl Rows {
    /// No rows, whatever files the directory has.
    pub(crate) fn open(
        dir: &Path,
        settings: &Settings,
        cache: Arc<RowCache>,
        cipher: Option<Cipher>,
    ) -> Result<Self, Error> {
        let (directory, cache) = (Directory::open(dir, cipher)?, CachedRows::new(cache));
        directory.usage.index_bytes_max.store(settings.index_cache_bytes, Relaxed);
        Ok(Self { memory: RwLock::default(), cache, engine: RwLock::default(), sstables: RwLock::default(), directory })
    }

    /// The rows as of the last checkpoint.
    pub(crate) fn sstables(&self) -> Arc<SstableSet> {
        Arc::clone(&self.sstables.read())
    }

    pub(crate) fn set_sstables(&self, new: Arc<SstableSet>) {
        let old = std::mem::replace(&mut *self.sstables.write(), Arc::clone(&new));
        for table in old.tables.iter().filter(|old| new.tables.iter().all(|new| new.number() != old.number())) {
            self.directory.mark_obsolete(table.number(), table.file_len());
        }
    }

    /// Begins a new scan of the tree, which also builds a new Bloom filter. The caller holds the checkpointer's worker.
    pub(crate) fn verify_tree_again(&self) {
        if let Some(engine) = &mut *self.engine.write() {
            *engine = EngineRows::unverified(Arc::clone(&engine.tree), self.directory.cipher.clone());
        }
    }

    /// Returns the newest cell of each key, without waiting for the checkpointer. Subtracts the lookups on disk
    /// from `tree_reads_left`, and ends before a key that would need another one. Ends after the first error.
    pub(crate) fn look_up_all(&self, keys: &[&[u8]], tree_reads_left: &mut usize) -> Vec<Result<Option<Bytes>, Error>> {
        let cells = self.in_memory(keys);
        let mut found = Vec::with_capacity(keys.len());
        for (cell, key) in cells.into_iter().zip(keys) {
            found.push(match cell {
                Some(cell) => Ok(unless_erased(cell)),
                None if self.is_known_absent(key) => Ok(None),
                None if *tree_reads_left == 0 => return found,
                None => {
                    *tree_reads_left -= 1;
                    self.get_and_cache(key)
                }
            });
            if found.last().is_some_and(Result::is_err) {
                break;
            }
        }
        found
    }

    /// Whether a key that is not in the memtable certainly has no cell. Does not read the disk.
    fn is_known_absent(&self, key: &[u8]) -> bool {
        let engine = self.engine.read();
        let verified = engine.as_ref().filter(|engine| engine.is_verified());
        verified.is_some_and(|engine| self.sstables.read().hash.loaded_bytes == 0 && !engine.keys.may_contain(key))
    }

    /// The newest cell of the key.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.cached(key).map_or_else(|| self.stored(key), |value| Ok(unless_erased(value)))
    }

    fn get_and_cache(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        // The ticket must be taken before the lookup in the memtable: see `row_cache`.
        let ticket = self.cache.ticket(key);
        if let Some(value) = self.cached(key) {
            return Ok(unless_erased(value));
        }
        Ok(self.stored(key)?.inspect(|cell| self.cache.fill(key, cell, ticket)))
    }

    /// Like [`Self::get`], but without any effect on the row cache and on the engine's cache.
    pub(crate) fn get_uncached(&self, key: &[u8], last_block: &mut LastBlock) -> Result<Option<Bytes>, Error> {
        let newest = self.memory.read().get(key);
        newest.map_or_else(|| self.sstables().get_next(key, last_block), |value| Ok(unless_erased(value)))
    }

    /// The cell or tombstone in the memtable or the row cache.
    fn cached(&self, key: &[u8]) -> Option<Bytes> {
        let newest = self.memory.read().get(key);
        newest.or_else(|| self.cache.get(key))
    }

    /// Visits the cells after the key `after` that have its slot and feature group, in key order, until `visit` breaks.
    pub(crate) fn scan_group(
        &self,
        cursors: &mut ScanCursors,
        mut after: Bytes,
        mut visit: impl FnMut(&Bytes, &Bytes) -> Result<ControlFlow<()>, Error>,
    ) -> Result<ControlFlow<()>, Error> {
        loop {
            // The memtable first, so that cells which move to the SSTables in the meantime are found there.
            let memory = self.memory.read().after(&after, PREFIX_LEN, MEMORY_CELLS);
            // If there were more, cells after the last one may be newer than those of the SSTables.
            let known_to = (memory.len() == MEMORY_CELLS).then(|| memory.keys().next_back().cloned()).flatten();
            let is_of_group = |key: &Bytes| cell::prefix(key) == cell::prefix(&after);
            let sstables = self.sstables();
            let mut scan = cursors.take_scan(&sstables, &after)?;
            let stored = std::iter::from_fn(|| scan.next_if(is_of_group)).peekable();
            for pair in (MergedCells { memory: memory.into_iter().peekable(), stored }) {
                let (key, stored) = pair?;
                if !cell::is_tombstone(&stored) && visit(&key, &stored)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                if known_to.as_ref() == Some(&key) {
                    break;
                }
            }
            let Some(last) = known_to else {
                cursors.0 = Some((sstables, after, scan));
                return Ok(ControlFlow::Continue(()));
            };
            after = last;
        }
    }

    /// Stores a cell in memory. Replaces the old one atomically.
    pub(crate) fn put(&self, key: Bytes, cell: Bytes) {
        self.memory.write().put(key, cell);
    }

    /// Loads cells that are read next into the processor's cache, if they are in memory. Only for speed.
    pub(crate) fn prefetch(&self, keys: &[Bytes]) {
        drop(self.in_memory(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>()));
    }

    /// The newest cells that are in the memtable or the row cache.
    ///
    /// Finding a cell takes about five dependent memory accesses. In loops that do little else, the processor waits for
    /// those of several keys at a time.
    fn in_memory(&self, keys: &[&[u8]]) -> Vec<Option<Bytes>> {
        let mut cells = self.memory.read().get_all(keys);
        self.cache.get_all(keys, &mut cells);
        prefetch(cells.iter().flatten());
        cells
    }

    /// The cell of a key that was not in the memtable. The cell may be newer than that lookup.
    fn stored(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.on_disk(key)?.map(|cell| cell::verify(key, &cell).map(|()| cell)).transpose()
    }

    fn on_disk(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if let Some(engine) = self.engine.read().as_ref().filter(|engine| engine.is_verified()) {
            // Taken before the filter is asked, so that the filter knows all of their cells that belong in the engine.
            let sstables = self.sstables();
            if !engine.keys.may_contain(key) {
                return if sstables.hash.loaded_bytes == 0 { Ok(None) } else { sstables.get_loaded(key) };
            }
            if let Some(cell) = engine.get(key)? {
                return Ok(Some(cell));
            }
        }
        self.sstables().get(key)
    }
}

/// Where [`Rows::scan_group`] has ended in the SSTables: after all keys with the slot and group of a key. The scan of a
/// later slot continues there. Otherwise each of thousands of empty slots would read a block of every SSTable.
#[derive(Debug, Default)]
pub(crate) struct ScanCursors(Option<(Arc<SstableSet>, Bytes, MergedScan)>);

impl ScanCursors {
    fn take_scan(&mut self, current: &Arc<SstableSet>, after: &[u8]) -> Result<MergedScan, Error> {
        match self.0.take() {
            Some((set, done, mut scan)) if Arc::ptr_eq(&set, current) && cell::prefix(&done) < cell::prefix(after) => {
                scan.skip_past(after).map(|()| scan)
            }
            _ => current.scan_after(after),
        }
    }
}

/// Loads cells into the processor's cache, all at the same time.
fn prefetch<'a>(cells: impl Iterator<Item = &'a Bytes>) {
    let lines = cells.flat_map(|cell| cell.iter().take(PREFETCHED_BYTES_MAX).step_by(LINE_BYTES));
    black_box(lines.fold(0, |all, byte| all ^ byte));
}

/// Merges the cells of the memtable and the SSTables in key order. For a key in both, returns the memtable's cell.
struct MergedCells<T: Iterator<Item = Result<(Bytes, Bytes), Error>>> {
    memory: Peekable<btree_map::IntoIter<Bytes, Bytes>>,
    stored: Peekable<T>,
}

impl<T: Iterator<Item = Result<(Bytes, Bytes), Error>>> Iterator for MergedCells<T> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let order = match (self.memory.peek(), self.stored.peek()) {
            (None, _) | (_, Some(Err(_))) => Order::Greater,
            (Some(_), None) => Order::Less,
            (Some((newer, _)), Some(Ok((older, _)))) => newer.cmp(older),
        };
        if order == Order::Equal {
            self.stored.next();
        }
        match order {
            Order::Less | Order::Equal => self.memory.next().map(Ok),
            Order::Greater => self.stored.next(),
        }
    }
}
