//! The rows in the storage engine: the newest cell of each record, unless that cell came from a bulk load.
//!
//! An engine may open with rows that are missing, stale or too new, and without an error. So a scan compares the tree
//! with the SSTables and repairs each difference. Reads use the SSTables until the scan has ended (ST-1).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use granary_store::Tree;
use granary_types::mutants::{Mutant, is_planted};
use parking_lot::Mutex;

use crate::error::Error;
use crate::storage::bloom_filter::BloomFilter;
use crate::storage::cell;
use crate::storage::sstable::set::SstableSet;
use crate::storage::yielding::yielding;

/// The most bytes that one step of the scan reads from each side.
const STEP_BYTES_MAX: usize = 1 << 20;

/// The tree of a replica. Only the checkpointer changes it.
#[derive(Debug)]
pub(crate) struct EngineRows {
    pub(crate) tree: Arc<dyn Tree>,
    /// Gets the key of each cell for the tree before an SSTable with that cell can be read.
    pub(crate) keys: BloomFilter,
    /// The last key that the scan has compared.
    position: Mutex<Bytes>,
    is_verified: AtomicBool,
}

impl EngineRows {
    pub(crate) fn unverified(tree: Arc<dyn Tree>) -> Self {
        Self { tree, keys: BloomFilter::default(), position: Mutex::default(), is_verified: AtomicBool::new(false) }
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.is_verified.load(Ordering::Acquire)
    }

    /// Writes cells and tombstones that the SSTables already have, except those that the scan has yet to reach.
    pub(crate) fn write(&self, batch: &[(Bytes, Bytes)]) -> Result<(), Error> {
        let position = self.position.lock().clone();
        let reached = batch.iter().take_while(|(key, _)| self.is_verified() || *key <= position);
        let changes = reached.map(|(key, value)| (key, cell::belongs_in_engine(value).then(|| value.clone())));
        let changes = changes.filter(|(key, cell)| cell.is_some() || self.keys.may_contain(key));
        self.write_changes(changes.map(|(key, cell)| (key.clone(), cell)).collect())
    }

    fn write_changes(&self, changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), Error> {
        if changes.is_empty() { Ok(()) } else { Ok(self.tree.write(&mut yielding(changes.into_iter()))?) }
    }

    /// Compares up to `cells_max` more keys, and returns how many of them it has repaired.
    pub(crate) fn verify_next(&self, sstables: &SstableSet, cells_max: usize) -> Result<u64, Error> {
        let mut position = self.position.lock();
        let (mut expected, expected_end) = read_page(sstables.scan_after(&position)?, cells_max)?;
        let stored = self.tree.scan(&[&position, &[0][..]].concat()).map(|pair| pair.map_err(Error::from));
        let stored = stored.take_while(|pair| pair.as_ref().map_or(true, |(key, _)| is_within(key, &expected_end)));
        let (stored, stored_end) = read_page(stored, cells_max)?;
        let end = stored_end.or(expected_end);
        expected.retain(|(key, value)| is_within(key, &end) && cell::belongs_in_engine(value));
        expected.iter().for_each(|(key, _)| self.keys.insert(key));

        let wrong = expected.iter().filter(|pair| stored.binary_search(pair).is_err());
        let mut changes: Vec<_> = wrong.map(|(key, cell)| (key.clone(), Some(cell.clone()))).collect();
        let surplus = stored.iter().filter(|(key, _)| expected.binary_search_by_key(&key, |(key, _)| key).is_err());
        changes.extend(surplus.map(|(key, _)| (key.clone(), None)));
        changes.sort();
        let repaired = changes.len() as u64;
        if !is_planted(Mutant::TrustsEngine) {
            self.write_changes(changes)?;
        }
        self.is_verified.store(end.is_none(), Ordering::Release);
        *position = end.unwrap_or_default();
        Ok(repaired)
    }
}

/// Pairs in key order, and their last key if more may follow.
type Page = (Vec<(Bytes, Bytes)>, Option<Bytes>);

fn read_page(pairs: impl Iterator<Item = Result<(Bytes, Bytes), Error>>, cells_max: usize) -> Result<Page, Error> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for pair in yielding(pairs) {
        let (key, value) = pair?;
        bytes += key.len() + value.len();
        page.push((key.clone(), value));
        if page.len() >= cells_max || bytes >= STEP_BYTES_MAX {
            return Ok((page, Some(key)));
        }
    }
    Ok((page, None))
}

fn is_within(key: &Bytes, end: &Option<Bytes>) -> bool {
    end.as_ref().is_none_or(|end| key <= end)
}
