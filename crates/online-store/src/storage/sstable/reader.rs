//! Reads one SSTable: a single key, or all keys from some key on.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use granary_types::WriteStamp;

use super::directory::{Directory, OpenFile};
use super::format::{self, Extent};
use crate::error::Error;

/// An open SSTable. Its file may be longer, because a load appends to the file.
#[derive(Debug, Clone)]
pub(crate) struct Sstable {
    pub(crate) reference: Reference,
    pub(super) file: Arc<OpenFile>,
    pub(super) partitions: Vec<Partition>,
}

/// What a snapshot says about an SSTable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Reference {
    /// The number of the file.
    pub(crate) number: u64,
    pub(super) footer: Extent,
    /// The length of all keys, cells and tombstones.
    pub(crate) pair_bytes: u64,
    /// The last change of any cell.
    pub(super) newest: WriteStamp,
    /// Whether there is a loaded cell or a tombstone, which the engine does not get.
    pub(super) bypasses_engine: bool,
}

/// Consecutive blocks that share an index.
#[derive(Debug, Clone)]
pub(super) struct Partition {
    /// Of the last key. A search then seldom reads the key itself.
    key_start: u64,
    pub(super) last_key: Bytes,
    pub(super) index: Extent,
    cached_index: Arc<OnceLock<Bytes>>,
}

impl Partition {
    pub(super) fn new(last_key: Bytes, index: Extent) -> Self {
        Self { key_start: format::key_start(&last_key), last_key, index, cached_index: Arc::default() }
    }
}

/// The block that a series of lookups has read last. The sorted keys of a load find their cells in one block after the other.
#[derive(Debug, Default)]
pub(crate) struct LastBlock {
    /// The number of its file, and its place there.
    address: (u64, Extent),
    pairs: Bytes,
}

impl Reference {
    pub(crate) const LEN: usize = 8 + Extent::LEN + 8 + 8 + 1;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.number);
        out.put_slice(&self.footer.encode());
        out.put_u64_le(self.pair_bytes);
        out.put_u64_le(self.newest.0);
        out.put_u8(self.bypasses_engine.into());
    }

    pub(crate) fn decode(bytes: [u8; Self::LEN]) -> Self {
        let mut rest = &bytes[..];
        Self {
            number: rest.get_u64_le(),
            footer: Extent::decode(&mut rest),
            pair_bytes: rest.get_u64_le(),
            newest: WriteStamp(rest.get_u64_le()),
            bypasses_engine: rest.get_u8() != 0,
        }
    }
}

impl Sstable {
    /// Reads only the footers.
    pub(crate) fn open(directory: &Directory, reference: Reference) -> Result<Self, Error> {
        let file = directory.open_file(reference.number, reference.footer.end())?;
        let (mut footers, mut next) = (Vec::new(), reference.footer);
        while next != Extent::default() {
            let mut footer = file.read(next)?;
            next = Extent::decode(&mut footer);
            footers.push(footer);
        }
        let pairs = footers.iter_mut().rev().flat_map(|footer| std::iter::from_fn(|| format::take_pair(footer)));
        let partition = |(last_key, index)| Partition::new(last_key, Extent::decode(index));
        Ok(Self { reference, file, partitions: pairs.map(partition).collect() })
    }

    pub(crate) fn number(&self) -> u64 {
        self.reference.number
    }

    pub(crate) fn file_len(&self) -> u64 {
        self.reference.footer.end()
    }

    /// The cell or tombstone of a key whose xxh3-64 is `hash`.
    pub(super) fn get(&self, key: &[u8], hash: u64, last_block: &mut LastBlock) -> Result<Option<Bytes>, Error> {
        let Some(partition) = self.partitions.get(self.partition_of(key)) else { return Ok(None) };
        let index = self.index_of(partition)?;
        let mut blocks = &index[..];
        if !format::may_contain(format::take_field(&mut blocks), hash) {
            return Ok(None);
        }
        let (_, block) = format::seek(blocks, key).expect("the last block has the last key");
        let address = (self.number(), Extent::decode(block));
        if last_block.address != address {
            *last_block = LastBlock { address, pairs: self.file.read(address.1)? };
        }
        // A copy, because a cached cell must not keep its block in memory.
        Ok(format::seek(&last_block.pairs, key)
            .filter(|(found, _)| *found == key)
            .map(|(_, cell)| Bytes::copy_from_slice(cell)))
    }

    fn partition_of(&self, key: &[u8]) -> usize {
        let wanted = (format::key_start(key), key);
        self.partitions.partition_point(|partition| (partition.key_start, &*partition.last_key) < wanted)
    }

    fn index_of<'a>(&self, partition: &'a Partition) -> Result<Cow<'a, Bytes>, Error> {
        if let Some(cached) = partition.cached_index.get() {
            return Ok(Cow::Borrowed(cached));
        }
        let (extent, last) = self.file.last_index.lock().clone();
        if extent == partition.index {
            return Ok(Cow::Owned(last));
        }
        let index = self.file.read(partition.index)?;
        if self.file.has_room_for_index() && partition.cached_index.set(index.clone()).is_ok() {
            self.file.count_cached_index(index.len());
        } else {
            *self.file.last_index.lock() = (partition.index, index.clone());
        }
        Ok(Cow::Owned(index))
    }
}

/// A position in an SSTable.
#[derive(Debug)]
pub(super) struct Cursor {
    table: Arc<Sstable>,
    next_partition: usize,
    /// What is left of the current index, and of the current block.
    blocks: Bytes,
    cells: Bytes,
}

impl Cursor {
    pub(super) fn new(table: Arc<Sstable>) -> Self {
        Self { table, next_partition: 0, blocks: Bytes::new(), cells: Bytes::new() }
    }

    /// Like [`Self::next_from`], but does not read the partitions in between.
    pub(super) fn seek(&mut self, from: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
        let partition = self.table.partition_of(from);
        if partition >= self.next_partition {
            (self.next_partition, self.blocks, self.cells) = (partition, Bytes::new(), Bytes::new());
        }
        self.next_from(from)
    }

    /// The next pair whose key is at or after `from`.
    pub(super) fn next_from(&mut self, from: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
        loop {
            if let Some((key, cell)) = format::take_pair(&mut self.cells) {
                if *key >= *from {
                    return Ok(Some((key, cell)));
                }
            } else if let Some((last_key, block)) = format::take_pair(&mut self.blocks) {
                if *last_key >= *from {
                    self.cells = self.table.file.read(Extent::decode(block))?;
                }
            } else if let Some(partition) = self.table.partitions.get(self.next_partition) {
                // A scan caches no index, so that the memory goes to the SSTables that lookups need.
                let cached = partition.cached_index.get().cloned();
                let index = cached.map_or_else(|| self.table.file.read(partition.index), Ok)?;
                let mut blocks = &index[..];
                format::take_field(&mut blocks);
                (self.blocks, self.next_partition) = (index.slice_ref(blocks), self.next_partition + 1);
            } else {
                return Ok(None);
            }
        }
    }
}
