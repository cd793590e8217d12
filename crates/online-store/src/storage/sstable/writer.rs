//! Writes an SSTable. After a footer, the writer can append later keys, so a sorted load makes one file for each replica.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::directory::Directory;
use super::format::{self, Extent};
use super::reader::{Partition, Reference, Sstable};
use crate::error::Error;
use crate::storage::cell;

/// A block ends with the cell that brings it to this size.
const BLOCK_BYTES: usize = 4 << 10;
const PARTITION_BYTES: usize = 64 * BLOCK_BYTES;
/// A single sync at the end of a large file would block the syncs of the Raft log for as long as it takes.
const UNSYNCED_BYTES_MAX: u64 = 8 << 20;

/// The writer of one file.
#[derive(Debug)]
pub(crate) struct SstableWriter {
    table: Sstable,
    /// The length of the file, and the bytes that follow.
    written: u64,
    buffer: Vec<u8>,
    /// Where in the buffer the current part begins.
    part_start: usize,
    last_key: Vec<u8>,
    /// The pairs for the blocks of the current partition, and the hashes of its keys.
    blocks: Vec<u8>,
    hashes: Vec<u64>,
    /// The chain of footers, oldest first, each with the number of its partitions.
    footers: Vec<(Extent, usize)>,
}

impl SstableWriter {
    pub(crate) fn create(directory: &Directory) -> Result<Self, Error> {
        let file = directory.create_file()?;
        let reference = Reference { number: file.number, ..Reference::default() };
        Ok(Self {
            table: Sstable { reference, file, partitions: Vec::new() },
            written: 0,
            buffer: Vec::new(),
            part_start: 0,
            last_key: Vec::new(),
            blocks: Vec::new(),
            hashes: Vec::new(),
            footers: Vec::new(),
        })
    }

    pub(crate) fn number(&self) -> u64 {
        self.table.number()
    }

    /// Empty before the first key.
    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Adds a cell or a tombstone, whose key must be after the last key.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if key <= self.last_key() {
            return Err(Error::corrupt("rows are not in order", key));
        }
        let reference = &mut self.table.reference;
        reference.pair_bytes += (key.len() + value.len()) as u64;
        reference.newest = reference.newest.max(cell::changed_at(value));
        reference.bypasses_engine |= !cell::belongs_in_engine(value);
        format::put_pair(&mut self.buffer, key, value);
        self.hashes.push(xxh3_64(key));
        key.clone_into(&mut self.last_key);
        if self.buffer.len() >= PARTITION_BYTES {
            self.end_partition();
            self.write_buffer()?;
        } else if self.buffer.len() - self.part_start >= BLOCK_BYTES {
            self.end_block();
        }
        Ok(())
    }

    /// Writes a footer, and returns the SSTable of all pairs so far, unless there are none. It is not durable yet.
    pub(crate) fn finish(&mut self) -> Result<Option<Arc<Sstable>>, Error> {
        self.end_partition();
        let partitions = &self.table.partitions;
        let mut count = partitions.len() - self.footers.iter().map(|(_, count)| count).sum::<usize>();
        // Each footer of the chain is more than twice as long as the next, so opening a file takes few reads.
        while let Some((_, earlier)) = self.footers.pop_if(|(_, earlier)| *earlier <= 2 * count) {
            count += earlier;
        }
        self.buffer.extend(self.footers.last().map(|(footer, _)| *footer).unwrap_or_default().encode());
        for partition in &partitions[partitions.len() - count..] {
            format::put_pair(&mut self.buffer, &partition.last_key, &partition.index.encode());
        }
        self.table.reference.footer = self.end_part();
        self.footers.push((self.table.reference.footer, count));
        self.write_buffer()?;
        self.buffer = Vec::new();
        Ok((!self.table.partitions.is_empty()).then(|| Arc::new(self.table.clone())))
    }

    fn end_block(&mut self) {
        if self.buffer.len() > self.part_start {
            let block = self.end_part();
            format::put_pair(&mut self.blocks, &self.last_key, &block.encode());
        }
    }

    fn end_partition(&mut self) {
        self.end_block();
        if !self.blocks.is_empty() {
            format::put_field(&mut self.buffer, &format::filter_of(&std::mem::take(&mut self.hashes)));
            self.buffer.append(&mut self.blocks);
            let (last_key, index) = (Bytes::copy_from_slice(&self.last_key), self.end_part());
            self.table.partitions.push(Partition::new(last_key, index));
        }
    }

    fn end_part(&mut self) -> Extent {
        let offset = self.written + self.part_start as u64;
        if let Some(cipher) = &self.table.file.cipher {
            cipher.encrypt(&offset.to_be_bytes(), &mut self.buffer, self.part_start);
        }
        let start = std::mem::replace(&mut self.part_start, self.buffer.len());
        let len = u32::try_from(self.buffer.len() - start).expect("a part is far below 4 GiB");
        Extent { offset, len, checksum: xxh3_64(&self.buffer[start..]) }
    }

    fn write_buffer(&mut self) -> Result<(), Error> {
        let file = &self.table.file;
        file.write(&self.buffer, self.written)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.part_start = 0;
        if self.written - file.synced_len() >= UNSYNCED_BYTES_MAX { file.sync(self.written) } else { Ok(()) }
    }
}

impl Drop for SstableWriter {
    /// An unfinished file may have filled the disk.
    fn drop(&mut self) {
        if self.footers.is_empty() {
            self.table.file.discard();
        }
    }
}
