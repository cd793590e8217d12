//! The state hash: a 128-bit hash over all cells of a replica.
//!
//! It is the sum of the cells' digests modulo 2^128. Such a multiset hash can be updated cell by cell, in any order,
//! and be recomputed by a scan. Replicas at the same applied index have the same state hash (RG-2). It detects
//! accidental damage, not an attacker's, because xxh3 is not a cryptographic hash.

use granary_types::invariants::{Invariant, check};

use crate::error::Error;
use crate::storage::cell;

/// The sum of the digests of a set of cells, with their number and size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StateHash {
    pub(crate) sum: u128,
    pub(crate) cells: u64,
    /// The length of all keys and cells, and of those that came from bulk loads.
    pub(crate) bytes: u64,
    pub(crate) loaded_bytes: u64,
}

impl StateHash {
    pub(crate) fn add(&mut self, key: &[u8], cell: &[u8]) {
        self.sum = self.sum.wrapping_add(cell::digest(cell));
        self.count(key, cell, u64::wrapping_add);
    }

    pub(crate) fn remove(&mut self, key: &[u8], cell: &[u8]) {
        self.sum = self.sum.wrapping_sub(cell::digest(cell));
        self.count(key, cell, u64::wrapping_sub);
    }

    fn count(&mut self, key: &[u8], cell: &[u8], change: impl Fn(u64, u64) -> u64) {
        let len = (key.len() + cell.len()) as u64;
        (self.cells, self.bytes) = (change(self.cells, 1), change(self.bytes, len));
        self.loaded_bytes = change(self.loaded_bytes, if cell::is_loaded(cell) { len } else { 0 });
    }

    /// Compares what apply has computed with what a scan has `found`.
    ///
    /// # Errors
    /// `Corrupt`.
    pub(crate) fn verify(self, found: Self) -> Result<(), Error> {
        match check(Invariant::EqualReplicas, self == found, || format!("rows have {found:?}, apply computed {self:?}"))
        {
            true => Ok(()),
            false => Err(Error::corrupt("rows do not match the state hash", &[])),
        }
    }
}
