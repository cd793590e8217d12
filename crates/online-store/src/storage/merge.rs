//! Merges of SSTables (size-tiered compaction), which bound the number of files and the garbage in them.
//!
//! Eight SSTables of similar size become one. When there is as much garbage as there are rows, all SSTables become one.
//! Only such a full merge drops tombstones, and it also verifies the state hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::error::Error;
use crate::state_hash::StateHash;
use crate::storage::cell;
use crate::storage::rows::Rows;
use crate::storage::sstable::reader::Sstable;
use crate::storage::sstable::set::{MergedScan, SstableSet};
use crate::storage::sstable::writer::SstableWriter;
use crate::storage::yielding::yielding;

/// How many SSTables fill a tier, and how many times larger the SSTables of the next tier are.
const FAN_OUT: u64 = 8;
/// All SSTables below [`FAN_OUT`] times this size are in the first tier.
const TIER_UNIT_BYTES: u64 = 16 << 10;
/// Less garbage than this never causes a merge.
const GARBAGE_BYTES_MIN: u64 = 256 << 10;
/// A replica at rest keeps at most this part of its rows' size as garbage.
const GARBAGE_DIVISOR_AT_REST: u64 = 4;
/// The most space that a merge leaves free, because a full disk ends the process.
const SPARE_BYTES_MAX: u64 = 256 << 20;

/// Whether all SSTables should be merged.
pub(super) fn has_much_garbage(set: &SstableSet, is_at_rest: bool) -> bool {
    let allowed = if is_at_rest { set.hash.bytes / GARBAGE_DIVISOR_AT_REST } else { set.hash.bytes };
    set.garbage_bytes() > allowed.max(GARBAGE_BYTES_MIN)
}

/// The SSTables of the lowest tier that is full.
pub(super) fn full_tier<'a>(tables: impl Iterator<Item = &'a Arc<Sstable>>) -> Option<Vec<Arc<Sstable>>> {
    let mut tiers = BTreeMap::<_, Vec<_>>::new();
    for table in tables {
        tiers.entry((table.file_len() / TIER_UNIT_BYTES).max(1).ilog(FAN_OUT)).or_default().push(Arc::clone(table));
    }
    tiers.into_values().find(|tier| tier.len() as u64 >= FAN_OUT)
}

/// A merge in progress.
#[derive(Debug)]
pub(super) struct Merge {
    inputs: Vec<Arc<Sstable>>,
    scan: MergedScan,
    output: SstableWriter,
    /// For a full merge: the hash that the output must have, and its hash so far.
    hashes: Option<(StateHash, StateHash)>,
    /// The merge is abandoned when the disk has less free space, because the merges of other replicas take some too.
    pub(super) free_bytes_min: u64,
    /// Held by a merge that copies most of its replica.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Merge {
    /// Begins to merge SSTables of the current rows.
    ///
    /// # Errors
    /// `NoSpace`, which changes nothing; those of files.
    pub(super) fn begin(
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

    pub(super) fn reads(&self, number: u64) -> bool {
        self.inputs.iter().any(|table| table.number() == number)
    }

    pub(super) fn output_number(&self) -> u64 {
        self.output.number()
    }

    /// Merges up to `cells_max` keys or about `bytes_max`. Returns whether the output has replaced the inputs.
    pub(super) fn step(&mut self, rows: &Rows, cells_max: usize, bytes_max: usize) -> Result<bool, Error> {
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
