//! The set of SSTables that holds all rows of a replica at one applied index.
//!
//! Several SSTables may have a key. Each change leaves a later stamp in its cell or tombstone, and the latest stamp wins.
//! So the SSTables have no order, and any of them can be merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;

use bytes::Bytes;
use granary_types::WriteStamp;
use xxhash_rust::xxh3::xxh3_64;

use super::directory::Directory;
use super::reader::{Cursor, LastBlock, Sstable};
use crate::error::Error;
use crate::storage::cell;
use crate::storage::state_hash::StateHash;

/// An immutable set.
#[derive(Debug, Default)]
pub(crate) struct SstableSet {
    /// The SSTable with the latest change is first.
    pub(crate) tables: Vec<Arc<Sstable>>,
    /// What apply has computed for the cells that win.
    pub(crate) hash: StateHash,
}

impl SstableSet {
    pub(crate) fn new(mut tables: Vec<Arc<Sstable>>, hash: StateHash) -> Arc<Self> {
        tables.sort_by_key(|table| Reverse(table.reference.newest));
        Arc::new(Self { tables, hash })
    }

    /// This set with `added` in place of the SSTables with the numbers in `removed`.
    pub(crate) fn replace(&self, removed: &[u64], mut added: Vec<Arc<Sstable>>, hash: StateHash) -> Arc<Self> {
        added.extend(self.tables.iter().filter(|table| !removed.contains(&table.number())).cloned());
        Self::new(added, hash)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.get_next(key, &mut LastBlock::default())
    }

    /// Like [`Self::get`], for one of a series of ascending keys.
    pub(crate) fn get_next(&self, key: &[u8], last_block: &mut LastBlock) -> Result<Option<Bytes>, Error> {
        newest_in(self.tables.iter(), key, last_block)
    }

    /// Like [`Self::get`], for a key that has either a loaded cell or no cell. Skips the many SSTables that puts make.
    pub(crate) fn get_loaded(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        newest_in(self.tables.iter().filter(|table| table.reference.bypasses_engine), key, &mut LastBlock::default())
    }

    /// The newest cell or tombstone of each key after `after`, in key order.
    pub(crate) fn scan_after(&self, after: &[u8]) -> Result<MergedScan, Error> {
        MergedScan::new(&self.tables, &[after, &[0]].concat())
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.file_len()).sum()
    }

    /// The bytes of tombstones and of cells that were replaced.
    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.reference.pair_bytes).sum::<u64>().saturating_sub(self.hash.bytes)
    }

    /// Makes all SSTables durable.
    pub(crate) fn sync(&self, directory: &Directory) -> Result<(), Error> {
        self.tables.iter().try_for_each(|table| table.file.check_exists())?;
        self.tables.iter().try_for_each(|table| table.file.sync(table.file_len()))?;
        directory.sync()
    }
}

fn newest_in<'a>(
    tables: impl Iterator<Item = &'a Arc<Sstable>>,
    key: &[u8],
    last_block: &mut LastBlock,
) -> Result<Option<Bytes>, Error> {
    let (hash, mut newest) = (xxh3_64(key), None);
    for table in tables {
        if newest.as_ref().is_some_and(|(stamp, _)| *stamp >= table.reference.newest) {
            break;
        }
        newest = newest.max(table.get(key, hash, last_block)?.map(|value| (cell::changed_at(&value), value)));
    }
    Ok(newest.and_then(|(_, value)| cell::unless_erased(value)))
}

/// A k-way merge of SSTables. The pairs share the memory of their blocks.
#[derive(Debug)]
pub(crate) struct MergedScan {
    cursors: Vec<Cursor>,
    heads: BinaryHeap<Head>,
}

/// The next pair of a cursor. The greatest head is the newest value of the first key.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    key: Reverse<Bytes>,
    stamp: WriteStamp,
    cursor: usize,
    value: Bytes,
}

impl Head {
    fn new(cursor: usize, (key, value): (Bytes, Bytes)) -> Self {
        Self { key: Reverse(key), stamp: cell::changed_at(&value), cursor, value }
    }
}

impl MergedScan {
    pub(crate) fn new(tables: &[Arc<Sstable>], from: &[u8]) -> Result<Self, Error> {
        let mut cursors: Vec<_> = tables.iter().map(|table| Cursor::new(Arc::clone(table))).collect();
        let mut heads = BinaryHeap::with_capacity(cursors.len());
        for (position, cursor) in cursors.iter_mut().enumerate() {
            heads.extend(cursor.seek(from)?.map(|pair| Head::new(position, pair)));
        }
        Ok(Self { cursors, heads })
    }

    /// Skips the keys up to and including `last`.
    pub(crate) fn skip_past(&mut self, last: &[u8]) -> Result<(), Error> {
        while let Some(head) = self.heads.peek_mut().filter(|head| *head.key.0 <= *last).map(PeekMut::pop) {
            let next = self.cursors[head.cursor].seek(&[last, &[0]].concat())?;
            self.heads.extend(next.map(|pair| Head::new(head.cursor, pair)));
        }
        Ok(())
    }

    /// The next pair, if its key is wanted.
    pub(crate) fn next_if(&mut self, is_wanted: impl Fn(&Bytes) -> bool) -> Option<Result<(Bytes, Bytes), Error>> {
        if is_wanted(&self.heads.peek()?.key.0) { self.next() } else { None }
    }

    fn next_pair(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        let Some(newest) = self.pop()? else { return Ok(None) };
        while self.heads.peek().is_some_and(|older| older.key == newest.key) {
            self.pop()?;
        }
        Ok(Some((newest.key.0, newest.value)))
    }

    fn pop(&mut self) -> Result<Option<Head>, Error> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        let cursor = head.cursor;
        Ok(Some(match self.cursors[cursor].next_from(&[])? {
            Some(pair) => std::mem::replace(&mut *head, Head::new(cursor, pair)),
            None => PeekMut::pop(head),
        }))
    }
}

impl Iterator for MergedScan {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_pair().inspect_err(|_| self.heads.clear()).transpose()
    }
}
