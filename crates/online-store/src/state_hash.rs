//! The state hash: a 128-bit hash over all cells of a replica.
//!
//! It is the sum of the cells' digests modulo 2^128. Such a multiset hash can be updated cell by cell, in any order,
//! and be recomputed by a scan. Replicas at the same applied index have the same state hash (RG-2). It detects
//! accidental damage, not an attacker's, because xxh3 is not a cryptographic hash.

/// The sum of the digests of a set of cells, and their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StateHash {
    sum: u128,
    cells: u64,
}

impl StateHash {
    pub(crate) fn from_parts(sum: u128, cells: u64) -> Self {
        Self { sum, cells }
    }

    /// The hash.
    pub(crate) fn value(self) -> u128 {
        self.sum
    }

    /// The number of cells.
    pub(crate) fn cells(self) -> u64 {
        self.cells
    }

    /// Adds a cell.
    pub(crate) fn add(&mut self, digest: u128) {
        self.sum = self.sum.wrapping_add(digest);
        self.cells = self.cells.wrapping_add(1);
    }

    /// Removes a cell.
    pub(crate) fn remove(&mut self, digest: u128) {
        self.sum = self.sum.wrapping_sub(digest);
        self.cells = self.cells.wrapping_sub(1);
    }

    /// Replaces one cell by another.
    pub(crate) fn replace(&mut self, old: u128, new: u128) {
        self.sum = self.sum.wrapping_sub(old).wrapping_add(new);
    }
}
