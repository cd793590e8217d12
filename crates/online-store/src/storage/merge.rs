//! Merges of SSTables (size-tiered compaction), which bound the number of files and the garbage in them.
//!
//! Eight small or sixteen large SSTables of similar size become one. When there is as much garbage as there are rows, all
//! SSTables become one. Only such a full merge drops tombstones, and it also verifies the state hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::error::Error;
use crate::storage::cell;
use crate::storage::rows::Rows;
use crate::storage::sstable::reader::Sstable;
use crate::storage::sstable::set::{MergedScan, SstableSet};
use crate::storage::sstable::writer::SstableWriter;
use crate::storage::state_hash::StateHash;
use crate::storage::yielding::yielding;

/// How many SSTables fill a tier, and how many times larger the SSTables of the next tier are. Only the tiers of large
/// SSTables become more as a shard grows, and each tier writes every cell once more.
const SMALL_FAN_OUT: u64 = 8;
const LARGE_FAN_OUT: u64 = 16;
/// All SSTables below [`SMALL_FAN_OUT`] times this size are in the first tier.
const SMALL_BYTES: u64 = 16 << 10;
/// From this size on, an SSTable is large.
const LARGE_BYTES: u64 = SMALL_BYTES * SMALL_FAN_OUT.pow(3);
/// Less garbage than this never causes a merge.
const GARBAGE_BYTES_MIN: u64 = 256 << 10;
/// A replica at rest keeps at most this part of its rows' size as garbage.
const GARBAGE_DIVISOR_AT_REST: u64 = 4;
/// The most space that a merge leaves free, because a full disk ends the process.
const SPARE_BYTES_MAX: u64 = 256 << 20;

/// Whether all SSTables should be merged.
pub(crate) fn has_much_garbage(set: &SstableSet, is_at_rest: bool) -> bool {
    let allowed = if is_at_rest { set.hash.bytes / GARBAGE_DIVISOR_AT_REST } else { set.hash.bytes };
    set.garbage_bytes() > allowed.max(GARBAGE_BYTES_MIN)
}

/// The SSTables of the lowest tier that is full. Each SSTable comes with its length in bytes.
pub(crate) fn full_tier<T>(tables: impl Iterator<Item = (T, u64)>) -> Option<Vec<T>> {
    let mut tiers = BTreeMap::<_, Vec<_>>::new();
    for (table, bytes) in tables {
        let (unit, fan_out) =
            if bytes < LARGE_BYTES { (SMALL_BYTES, SMALL_FAN_OUT) } else { (LARGE_BYTES, LARGE_FAN_OUT) };
        tiers.entry((fan_out, (bytes / unit).max(1).ilog(fan_out))).or_default().push(table);
    }
    tiers.into_iter().find(|((fan_out, _), tier)| tier.len() as u64 >= *fan_out).map(|(_, tier)| tier)
}

/// A merge in progress.
#[derive(Debug)]
pub(crate) struct Merge {
    inputs: Vec<Arc<Sstable>>,
    scan: MergedScan,
    output: SstableWriter,
    /// For a full merge: the hash that the output must have, and its hash so far.
    hashes: Option<(StateHash, StateHash)>,
    /// The merge is abandoned when the disk has less free space, because the merges of other replicas take some too.
    pub(crate) free_bytes_min: u64,
    /// Held by a merge that copies most of its replica.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Merge {
    /// Begins to merge SSTables of the current rows.
    ///
    /// # Errors
    /// `NoSpace`, which changes nothing; those of files.
    pub(crate) fn begin(
        rows: &Rows,
        inputs: Vec<Arc<Sstable>>,
        _permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Self, Error> {
        let set = rows.sstables();
        let is_full = inputs.len() == set.tables.len();
        let input_bytes = inputs.iter().map(|table| table.file_len()).sum::<u64>();
        let output_bytes = input_bytes.saturating_sub(if is_full { set.garbage_bytes() } else { 0 });
        let needed = output_bytes + output_bytes.min(SPARE_BYTES_MAX);
        if let Some(free) = rows.directory.free_bytes().filter(|free| *free < needed) {
            return Err(Error::NoSpace { free, needed });
        }
        let (scan, output) = (MergedScan::new(&inputs, &[])?, SstableWriter::create(&rows.directory)?);
        Ok(Self {
            inputs,
            scan,
            output,
            hashes: is_full.then(|| (set.hash, StateHash::default())),
            free_bytes_min: (needed - output_bytes) / 2,
            _permit,
        })
    }

    pub(crate) fn reads(&self, number: u64) -> bool {
        self.inputs.iter().any(|table| table.number() == number)
    }

    pub(crate) fn output_number(&self) -> u64 {
        self.output.number()
    }

    /// Merges up to `cells_max` keys or about `bytes_max`. Returns whether the output has replaced the inputs.
    pub(crate) fn step(&mut self, rows: &Rows, cells_max: usize, bytes_max: usize) -> Result<bool, Error> {
        let mut bytes = 0;
        for (cells, pair) in (1..).zip(yielding(&mut self.scan)) {
            let (key, value) = pair?;
            match &mut self.hashes {
                None => self.output.add(&key, &value)?,
                Some(_) if cell::is_tombstone(&value) => {}
                Some((_, found)) => {
                    found.add(&key, &value);
                    self.output.add(&key, &value)?;
                }
            }
            bytes += key.len() + value.len();
            if cells >= cells_max || bytes >= bytes_max {
                return Ok(false);
            }
        }
        self.hashes.map_or(Ok(()), |(expected, found)| expected.verify(found))?;
        let (set, numbers) = (rows.sstables(), Vec::from_iter(self.inputs.iter().map(|table| table.number())));
        rows.set_sstables(set.replace(&numbers, Vec::from_iter(self.output.finish()?), set.hash));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often merges copy a byte, and the most SSTables at rest, while `count` SSTables of `bytes` each arrive.
    fn copies_and_files(count: u64, bytes: u64) -> (u64, usize) {
        let (mut tables, mut copied, mut most) = (Vec::new(), 0, 0);
        for _ in 0..count {
            tables.push(bytes);
            while let Some(tier) = full_tier(tables.iter().copied().enumerate()) {
                let merged = tier.into_iter().rev().map(|position| tables.remove(position)).sum();
                tables.push(merged);
                copied += merged;
            }
            most = most.max(tables.len());
        }
        (copied.div_ceil(count * bytes), most)
    }

    #[test]
    fn sixteen_times_the_rows_cost_one_more_copy() {
        assert_eq!([15, 255, 4_095].map(|loads| copies_and_files(loads, 50 << 20)), [(0, 15), (1, 30), (2, 45)]);
        assert_eq!([1_000, 16_000].map(|checkpoints| copies_and_files(checkpoints, 1 << 20).0), [2, 3]);
    }
}
