//! The rows of a replica: a memtable in front of the engine's tree, with a row cache and a Bloom filter.
//!
//! A cell is looked up in the memtable, then in the row cache, then in the tree, unless the Bloom filter excludes the
//! key.

use std::cmp::Ordering as Order;
use std::collections::btree_map;
use std::hint::black_box;
use std::iter::Peekable;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use granary_store::Tree;
use parking_lot::RwLock;

use crate::Error;
use crate::storage::bloom_filter::BloomFilter;
use crate::storage::cell::{self, PREFIX_LEN};
use crate::storage::memtable::Memtable;
use crate::storage::row_cache::RowCache;

/// How many keys are looked up together: enough for the processor to wait for many cache misses at a time, and few
/// enough that their cells stay in its cache and that writers wait for the memtable only for microseconds.
pub(crate) const LOOKUP_BATCH_KEYS: usize = 32;
/// The most cells that a scan takes from the memtable at a time, which bounds its memory.
const MEMORY_CELLS: usize = 1_024;
/// The size of the processor's cache lines.
const LINE_BYTES: usize = 64;
/// The most bytes of a cell that are prefetched. The processor fetches the rest as it is read.
const PREFETCHED_BYTES_MAX: usize = 1_024;

/// The rows. Apply writes them into the memtable, and the checkpointer moves them into the tree.
#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) memory: RwLock<Memtable>,
    pub(crate) cache: RowCache,
    /// The keys in the tree.
    pub(crate) keys: BloomFilter,
    pub(crate) tree: Arc<dyn Tree>,
}

impl Rows {
    /// Returns the newest cell of each key, without waiting for the checkpointer. Subtracts the lookups in the tree
    /// from `tree_reads_left`, and ends before a key that would need another one. Ends after the first error.
    pub(crate) fn look_up_all(
        &self,
        keys: &[&Bytes],
        tree_reads_left: &mut usize,
    ) -> Vec<Result<Option<Bytes>, Error>> {
        let cells = self.in_memory(keys);
        let mut found = Vec::with_capacity(keys.len());
        for (cell, key) in cells.into_iter().zip(keys) {
            found.push(match cell {
                Some(cell) => Ok(unless_erased(cell)),
                None if !self.keys.may_contain(key) => Ok(None),
                None if *tree_reads_left == 0 => return found,
                None => {
                    *tree_reads_left -= 1;
                    self.get(key)
                }
            });
            if found.last().is_some_and(Result::is_err) {
                break;
            }
        }
        found
    }

    /// The newest cell of the key.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        // The ticket must be taken before the lookup in the memtable: see `row_cache`.
        let ticket = self.cache.ticket(key);
        if let Some(cell) = self.memory.read().get(key) {
            return Ok(unless_erased(cell));
        }
        if let Some(cell) = self.cache.get(key) {
            return Ok(Some(cell));
        }
        let cell = self.stored(key)?;
        if let Some(cell) = &cell {
            self.cache.fill(Bytes::copy_from_slice(key), cell.clone(), ticket);
        }
        Ok(cell)
    }

    /// Visits the cells after the key `after` that have its slot and feature group, in key order, until `visit` breaks.
    pub(crate) fn scan_group(
        &self,
        mut after: Bytes,
        mut visit: impl FnMut(&Bytes, &Bytes) -> Result<ControlFlow<()>, Error>,
    ) -> Result<ControlFlow<()>, Error> {
        loop {
            // The memtable first, so that cells which move to the tree in the meantime are found there.
            let memory = self.memory.read().after(&after, PREFIX_LEN, MEMORY_CELLS);
            // If there were more, cells after the last one may be newer than those of the tree.
            let known_to = (memory.len() == MEMORY_CELLS).then(|| memory.keys().next_back().cloned()).flatten();
            let from = [&after, &[0][..]].concat();
            let tree = self.tree.scan_within(&from, PREFIX_LEN).peekable();
            for pair in (MergedCells { memory: memory.into_iter().peekable(), tree }) {
                let (key, stored) = pair?;
                if !cell::is_tombstone(&stored) && visit(&key, &stored)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                if known_to.as_ref() == Some(&key) {
                    break;
                }
            }
            match known_to {
                Some(last) => after = last,
                None => return Ok(ControlFlow::Continue(())),
            }
        }
    }

    /// Stores a cell in memory. Replaces the old one atomically.
    pub(crate) fn put(&self, key: Bytes, cell: Bytes) {
        self.memory.write().put(key, cell);
    }

    /// Loads cells that are read next into the processor's cache, if they are in memory. Only for speed.
    pub(crate) fn prefetch(&self, keys: &[Bytes]) {
        drop(self.in_memory(&keys.iter().collect::<Vec<_>>()));
    }

    /// The newest cells that are in the memtable or the row cache.
    ///
    /// Finding a cell takes about five dependent memory accesses. In loops that do little else, the processor waits for
    /// those of several keys at a time.
    fn in_memory(&self, keys: &[&Bytes]) -> Vec<Option<Bytes>> {
        let mut cells = self.memory.read().get_all(keys);
        self.cache.get_all(keys, &mut cells);
        prefetch(cells.iter().flatten());
        cells
    }

    /// The cell of the key in the tree. A checkpoint reads each cell that it replaces, and so notices what the engine
    /// has lost.
    pub(crate) fn stored(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if self.keys.may_contain(key) { Ok(self.tree.get(key)?) } else { Ok(None) }
    }
}

/// The value of the memtable, if it is a cell.
pub(crate) fn unless_erased(value: Bytes) -> Option<Bytes> {
    (!cell::is_tombstone(&value)).then_some(value)
}

/// Loads cells into the processor's cache, all at the same time.
fn prefetch<'a>(cells: impl Iterator<Item = &'a Bytes>) {
    let lines = cells.flat_map(|cell| cell.iter().take(PREFETCHED_BYTES_MAX).step_by(LINE_BYTES));
    black_box(lines.fold(0, |all, byte| all ^ byte));
}

/// Merges the cells of the memtable and the tree in key order. For a key in both, returns the memtable's cell.
struct MergedCells<T: Iterator<Item = Result<(Bytes, Bytes), granary_store::Error>>> {
    memory: Peekable<btree_map::IntoIter<Bytes, Bytes>>,
    tree: Peekable<T>,
}

impl<T: Iterator<Item = Result<(Bytes, Bytes), granary_store::Error>>> Iterator for MergedCells<T> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let order = match (self.memory.peek(), self.tree.peek()) {
            (None, _) | (_, Some(Err(_))) => Order::Greater,
            (Some(_), None) => Order::Less,
            (Some((newer, _)), Some(Ok((older, _)))) => newer.cmp(older),
        };
        if order == Order::Equal {
            self.tree.next();
        }
        match order {
            Order::Less | Order::Equal => self.memory.next().map(Ok),
            Order::Greater => self.tree.next().map(|pair| pair.map_err(Error::from)),
        }
    }
}
