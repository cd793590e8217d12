//! An external merge sort of rows by slot and record, which keeps the newest row of each record.
//!
//! A full buffer becomes a sorted *run*: a temporary file of compressed blocks, with the position of each slot in memory.
//! So each shard merges its own slots, at its own speed. A row is written once, unless there are too many runs to merge
//! at a time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::mem::take;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use granary_placement::SLOT_COUNT;
use granary_proto::internal::LoadedRow;
use granary_query::spool::TemporaryFile;
use granary_query::{MemoryReservation, QueryHandle};
use parking_lot::Mutex;
use prost::Message;
use tokio::task::yield_now;
use zstd::bulk::{Compressor, Decompressor};

use crate::Error;

/// How many slots may be read at a time within the memory of the sort.
pub(super) const READERS_MAX: usize = 8;
/// A block ends with its slot, or with the row that makes it this long before compression.
const BLOCK_BYTES: usize = 16 << 10;
/// A block begins with its lengths after and before compression.
const HEADER_BYTES: usize = 8;
/// The negative levels of zstd leave out the Huffman coding of literals, which gains little on numbers.
const COMPRESSION_LEVEL: i32 = -1;
/// Each run keeps its file open.
const RUNS_MAX: usize = 256;

/// Takes rows in any order. Of two rows with the same record and version, the later one stays.
pub(crate) struct Sorter {
    query: QueryHandle,
    /// Encoded rows, each after its length.
    buffer: Vec<u8>,
    /// The slot of each, and where it begins.
    positions: Vec<(u32, usize)>,
    sorted: SortedRows,
}

/// The result of a sort.
pub(crate) struct SortedRows {
    /// In the order of their rows' arrival.
    runs: Vec<Run>,
    /// The oldest event time of any row, in seconds since the Unix epoch.
    pub(super) first_seconds: i64,
    decompressor: Mutex<Decompressor<'static>>,
    pub(super) memory: MemoryReservation,
}

struct Run {
    file: TemporaryFile,
    /// Where each slot begins, and where the last ends.
    offsets: Vec<u64>,
    rows: usize,
    /// Before compression.
    bytes: usize,
    block_bytes_max: usize,
}

/// Orders the rows of a record.
pub(super) fn version(row: &LoadedRow) -> (i64, u32, u64) {
    (row.event_seconds, row.event_nanos, row.stamp)
}

impl Sorter {
    /// The memory to reserve for a sort.
    pub(crate) fn memory_bytes(query: &QueryHandle) -> usize {
        (query.memory_bytes_max() / 8).min(256 << 20)
    }

    pub(crate) fn new(query: &QueryHandle, memory: MemoryReservation) -> Self {
        let sorted = SortedRows { runs: Vec::new(), first_seconds: i64::MAX, decompressor: Mutex::default(), memory };
        Self { query: query.clone(), buffer: Vec::new(), positions: Vec::new(), sorted }
    }

    pub(crate) async fn push(&mut self, row: &LoadedRow) -> Result<(), Error> {
        let bytes_max = self.sorted.memory.size();
        if self.buffer.len() + size_of_val(&self.positions[..]) + row.encoded_len() > bytes_max {
            Box::pin(self.spill()).await?;
        }
        if self.buffer.is_empty() {
            self.buffer.reserve_exact(bytes_max);
        }
        self.sorted.first_seconds = self.sorted.first_seconds.min(row.event_seconds);
        self.positions.push((row.slot, self.buffer.len()));
        append(&mut self.buffer, row);
        Ok(())
    }

    pub(crate) async fn finish(mut self) -> Result<SortedRows, Error> {
        self.spill().await?;
        Ok(self.sorted)
    }

    async fn spill(&mut self) -> Result<(), Error> {
        let (buffer, mut run) = (Bytes::from(take(&mut self.buffer)), RunWriter::new(&self.query)?);
        self.positions.sort_unstable();
        for of_slot in self.positions.chunk_by(|one, next| one.0 == next.0) {
            let rows = of_slot.iter().map(|(_, position)| decode(&mut buffer.slice(position..)));
            let mut rows = rows.collect::<io::Result<Vec<_>>>()?;
            rows.sort_by(|one, other| one.record.cmp(&other.record));
            for of_record in rows.chunk_by(|one, next| one.record == next.record) {
                run.push(of_record.iter().max_by_key(|row| version(row)).expect("a chunk has a row"))?;
            }
            yield_now().await;
        }
        self.sorted.runs.push(run.finish()?);
        self.positions.clear();
        self.buffer = buffer.into();
        self.buffer.clear();
        while self.sorted.has_too_many_runs() {
            self.merge_runs().await?;
        }
        Ok(())
    }

    /// Makes one run of half of the runs: of those consecutive ones that are the smallest together.
    async fn merge_runs(&mut self) -> Result<(), Error> {
        self.buffer = Vec::new();
        let (runs, mut merged) = (&self.sorted.runs, RunWriter::new(&self.query)?);
        let count = runs.len() / 2;
        let sizes = runs.windows(count).map(|runs| runs.iter().map(|run| run.bytes).sum::<usize>());
        let first = sizes.zip(0..).min().map_or(0, |(_, first)| first);
        for slot in 0..SLOT_COUNT {
            let mut rows = SlotRows::open(&runs[first..first + count], slot, &self.sorted.decompressor)?;
            while let Some(row) = rows.pop()? {
                merged.push(&row)?;
            }
            yield_now().await;
        }
        self.sorted.runs.splice(first..first + count, [merged.finish()?]);
        Ok(())
    }
}

impl SortedRows {
    /// At least the number of records. A record counts once for each run that has it.
    pub(crate) fn records_max(&self) -> usize {
        self.runs.iter().map(|run| run.rows).sum()
    }

    /// Gives up the quarter of the memory that the readers do not need.
    pub(crate) fn spare_memory(&self) -> MemoryReservation {
        self.memory.split(self.memory.size() / 4)
    }

    /// The length of these rows.
    pub(super) fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.bytes).sum()
    }

    pub(super) fn of_slot(&self, slot: u16) -> io::Result<SlotRows<'_>> {
        SlotRows::open(&self.runs, slot, &self.decompressor)
    }

    fn has_too_many_runs(&self) -> bool {
        let reader_bytes: usize = self.runs.iter().map(|run| run.block_bytes_max).sum();
        self.runs.len() > RUNS_MAX || self.runs.len() >= 8 && reader_bytes * READERS_MAX > self.memory.size() / 4 * 3
    }
}

struct RunWriter {
    run: Run,
    file_bytes: u64,
    block: Vec<u8>,
    compressor: Compressor<'static>,
}

impl RunWriter {
    fn new(query: &QueryHandle) -> Result<Self, Error> {
        let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
        compressor.include_checksum(true)?;
        let run = Run { file: query.temporary_file()?, offsets: Vec::new(), rows: 0, bytes: 0, block_bytes_max: 0 };
        Ok(Self { run, file_bytes: 0, block: Vec::new(), compressor })
    }

    fn push(&mut self, row: &LoadedRow) -> Result<(), Error> {
        if self.run.offsets.len() <= row.slot as usize || self.block.len() >= BLOCK_BYTES {
            self.end_block(row.slot as usize)?;
        }
        self.run.rows += 1;
        append(&mut self.block, row);
        Ok(())
    }

    fn end_block(&mut self, next_slot: usize) -> Result<(), Error> {
        if !self.block.is_empty() {
            let compressed = self.compressor.compress(&self.block)?;
            let mut bytes = Vec::with_capacity(HEADER_BYTES + compressed.len());
            bytes.put_u32(compressed.len() as u32);
            bytes.put_u32(self.block.len() as u32);
            bytes.put_slice(&compressed);
            self.run.file.append(&bytes)?;
            self.file_bytes += bytes.len() as u64;
            self.run.bytes += self.block.len();
            self.run.block_bytes_max = self.run.block_bytes_max.max(self.block.len());
            self.block.clear();
        }
        self.run.offsets.resize(next_slot + 1, self.file_bytes);
        Ok(())
    }

    fn finish(mut self) -> Result<Run, Error> {
        self.end_block(SLOT_COUNT.into())?;
        Ok(self.run)
    }
}

/// The newest row of each record of one slot, in the order of the records.
pub(super) struct SlotRows<'a> {
    cursors: Vec<Cursor<'a>>,
    /// The next record of each cursor that has one, with the cursor's index.
    next: BinaryHeap<Reverse<(Bytes, usize)>>,
    decompressor: &'a Mutex<Decompressor<'static>>,
}

struct Cursor<'a> {
    file: &'a TemporaryFile,
    unread: Range<u64>,
    rows: VecDeque<LoadedRow>,
}

impl<'a> SlotRows<'a> {
    fn open(runs: &'a [Run], slot: u16, decompressor: &'a Mutex<Decompressor<'static>>) -> io::Result<Self> {
        let slot = usize::from(slot);
        let cursor = |run: &'a Run| Cursor {
            file: &run.file,
            unread: run.offsets[slot]..run.offsets[slot + 1],
            rows: VecDeque::new(),
        };
        let mut rows = Self { cursors: runs.iter().map(cursor).collect(), next: BinaryHeap::new(), decompressor };
        (0..runs.len()).try_for_each(|index| rows.refill(index))?;
        Ok(rows)
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<LoadedRow>> {
        let mut newest: Option<LoadedRow> = None;
        while let Some(&Reverse((ref record, index))) = self.next.peek()
            && newest.as_ref().is_none_or(|newest| newest.record == record)
        {
            self.next.pop();
            newest = newest.into_iter().chain(self.cursors[index].rows.pop_front()).max_by_key(version);
            self.refill(index)?;
        }
        Ok(newest)
    }

    /// Skips the rows before a record, and returns that record's row.
    pub(super) fn seek(&mut self, record: &Bytes) -> io::Result<Option<LoadedRow>> {
        let mut last = None;
        while self.next.peek().is_some_and(|Reverse((next, _))| next <= record) {
            last = self.pop()?;
        }
        Ok(last.filter(|row| row.record == record))
    }

    fn refill(&mut self, index: usize) -> io::Result<()> {
        let cursor = &mut self.cursors[index];
        if cursor.rows.is_empty() && !cursor.unread.is_empty() {
            cursor.read_block(&mut self.decompressor.lock())?;
        }
        self.next.extend(cursor.rows.front().map(|row| Reverse((row.record.clone(), index))));
        Ok(())
    }
}

impl Cursor<'_> {
    fn read_block(&mut self, decompressor: &mut Decompressor<'_>) -> io::Result<()> {
        let mut header = [0; HEADER_BYTES];
        self.file.read_at(&mut header, self.unread.start)?;
        let mut header = &header[..];
        let (mut compressed, len) = (vec![0; header.get_u32() as usize], header.get_u32() as usize);
        self.file.read_at(&mut compressed, self.unread.start + HEADER_BYTES as u64)?;
        self.unread.start += (HEADER_BYTES + compressed.len()) as u64;
        let mut block = Bytes::from(decompressor.decompress(&compressed, len)?);
        while !block.is_empty() {
            self.rows.push_back(decode(&mut block)?);
        }
        Ok(())
    }
}

fn append(bytes: &mut Vec<u8>, row: &LoadedRow) {
    row.encode_length_delimited(bytes).expect("a vector grows");
}

fn decode(bytes: &mut Bytes) -> io::Result<LoadedRow> {
    Ok(LoadedRow::decode_length_delimited(bytes)?)
}
