//! The rows in the storage engine: the newest cell of each record, unless that cell came from a bulk load.
//!
//! An engine may open with rows that are missing, stale or too new, and without an error. So a scan compares the tree
//! with the SSTables and repairs each difference. Reads use the SSTables until the scan has ended (ST-1).
//!
//! An encrypted tree has another order than the SSTables. Its scan has two passes, each of which looks up the keys of one
//! side in the other side.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use granary_encryption::Cipher;
use granary_store::Tree;
use granary_types::mutants::{Mutant, is_planted};
use parking_lot::Mutex;

use crate::error::Error;
use crate::storage::bloom_filter::BloomFilter;
use crate::storage::cell;
use crate::storage::engine_cipher::EngineCipher;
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
    cipher: Option<EngineCipher>,
    /// The last stored key that the second pass has seen, once the first pass has ended.
    stored_position: Mutex<Option<Bytes>>,
    is_verified: AtomicBool,
}

impl EngineRows {
    pub(crate) fn unverified(tree: Arc<dyn Tree>, cipher: Option<Cipher>) -> Self {
        Self {
            tree,
            cipher: cipher.map(EngineCipher::new),
            stored_position: Mutex::default(),
            keys: BloomFilter::default(),
            position: Mutex::default(),
            is_verified: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.is_verified.load(Ordering::Acquire)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(cipher) = &self.cipher else { return Ok(self.tree.get(key)?) };
        let stored_key = cipher.stored_key(key);
        let Some(value) = self.tree.get(&stored_key)? else { return Ok(None) };
        let pair = cipher
            .decrypt(&stored_key, value)
            .ok_or_else(|| Error::corrupt("cell cannot be decrypted", &stored_key))?;
        Ok(Some(pair.1))
    }

    /// Writes cells and tombstones that the SSTables already have, except those that the scan has yet to reach.
    pub(crate) fn write(&self, batch: &[(Bytes, Bytes)]) -> Result<(), Error> {
        let position = self.position.lock().clone();
        let has_reached_all = self.is_verified() || self.stored_position.lock().is_some();
        let reached = batch.iter().take_while(|(key, _)| has_reached_all || *key <= position);
        let changes = reached.map(|(key, value)| (key, cell::belongs_in_engine(value).then(|| value.clone())));
        let changes = changes.filter(|(key, cell)| cell.is_some() || self.keys.may_contain(key));
        self.write_changes(changes.map(|(key, cell)| (key.clone(), cell)).collect())
    }

    fn write_changes(&self, mut changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), Error> {
        if let Some(cipher) = &self.cipher {
            changes = yielding(changes.into_iter()).map(|(key, cell)| cipher.encrypt(&key, cell.as_deref())).collect();
            changes.sort_unstable();
        }
        self.write_stored(changes)
    }

    fn write_stored(&self, changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), Error> {
        if changes.is_empty() { Ok(()) } else { Ok(self.tree.write(&mut yielding(changes.into_iter()))?) }
    }

    /// Compares up to `cells_max` more keys, and returns how many of them it has repaired.
    pub(crate) fn verify_next(&self, sstables: &SstableSet, cells_max: usize) -> Result<u64, Error> {
        let stored_position = self.stored_position.lock().clone();
        match (&self.cipher, stored_position) {
            (None, _) => self.compare_in_order(sstables, cells_max),
            (Some(_), None) => self.add_missing(sstables, cells_max),
            (Some(cipher), Some(after)) => self.remove_surplus(cipher, &after, sstables, cells_max),
        }
    }

    /// A step of the first pass, which also replaces wrong cells.
    fn add_missing(&self, sstables: &SstableSet, cells_max: usize) -> Result<u64, Error> {
        let (mut position, mut changes) = (self.position.lock(), Vec::new());
        let (expected, end) = read_page(sstables.scan_after(&position)?, cells_max)?;
        for (key, cell) in yielding(expected.into_iter()).filter(|(_, value)| cell::belongs_in_engine(value)) {
            self.keys.insert(&key);
            match self.get(&key) {
                Ok(Some(stored)) if stored == cell => {}
                Ok(_) | Err(Error::Corrupt { .. }) => changes.push((key, Some(cell))),
                Err(error) => return Err(error),
            }
        }
        let repaired = changes.len() as u64;
        self.write_changes(changes)?;
        *self.stored_position.lock() = end.is_none().then(Bytes::new);
        *position = end.unwrap_or_default();
        Ok(repaired)
    }

    /// A step of the second pass.
    fn remove_surplus(
        &self,
        cipher: &EngineCipher,
        after: &[u8],
        sstables: &SstableSet,
        cells_max: usize,
    ) -> Result<u64, Error> {
        let stored = self.tree.scan(&[after, &[0][..]].concat()).map(|pair| pair.map_err(Error::from));
        let ((stored, end), mut changes) = (read_page(stored, cells_max)?, Vec::new());
        for (stored_key, value) in yielding(stored.into_iter()) {
            let expected = cipher.decrypt(&stored_key, value).map_or(Ok(None), |(key, _)| sstables.get(&key))?;
            if !expected.is_some_and(|cell| cell::belongs_in_engine(&cell)) {
                changes.push((stored_key, None));
            }
        }
        let repaired = changes.len() as u64;
        self.write_stored(changes)?;
        self.is_verified.store(end.is_none(), Ordering::Release);
        *self.stored_position.lock() = Some(end.unwrap_or_default());
        Ok(repaired)
    }

    fn compare_in_order(&self, sstables: &SstableSet, cells_max: usize) -> Result<u64, Error> {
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
