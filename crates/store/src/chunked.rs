//! Scans in chunks, so that a scan of any length locks the tree only briefly and holds a bounded part of it in memory.

use std::fmt;

use bytes::Bytes;

use crate::Error;

/// Maximum number of pairs in the first chunk. It is small so that a caller who needs only a few pairs does not pay for
/// many.
const FIRST_CHUNK_PAIRS_MAX: usize = 16;
/// Each chunk may have this many times as many pairs as the one before.
const CHUNK_GROWTH: usize = 4;
/// Maximum number of pairs in any chunk.
const CHUNK_PAIRS_MAX: usize = 256;
/// A chunk ends with the pair that brings it to this size.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The pairs read so far for one chunk.
#[derive(Debug)]
pub struct Chunk {
    pairs: Vec<(Bytes, Bytes)>,
    bytes: usize,
    pairs_max: usize,
}

impl Chunk {
    /// Adds a pair, and returns whether the chunk takes another one.
    pub fn push(&mut self, key: Bytes, value: Bytes) -> bool {
        self.bytes += key.len() + value.len();
        self.pairs.push((key, value));
        self.has_room()
    }

    fn has_room(&self) -> bool {
        self.pairs.len() < self.pairs_max && self.bytes < CHUNK_BYTES_MAX
    }
}

/// Implements [`crate::Tree::scan`] with a function that reads one chunk: it pushes the pairs at or after a key,
/// in key order, until [`Chunk::push`] returns false.
///
/// The scan ends after an error.
pub struct ChunkedScan<F> {
    fill: F,
    from: Option<Vec<u8>>,
    /// Maximum number of pairs in the next chunk.
    pairs_max: usize,
    chunk: std::vec::IntoIter<(Bytes, Bytes)>,
}

impl<F: FnMut(&[u8], &mut Chunk) -> Result<(), Error>> ChunkedScan<F> {
    /// Scans the keys at or after `from`.
    pub fn new(from: &[u8], fill: F) -> Self {
        let pairs_max = FIRST_CHUNK_PAIRS_MAX;
        Self { fill, from: Some(from.to_vec()), pairs_max, chunk: Vec::new().into_iter() }
    }
}

impl<F: FnMut(&[u8], &mut Chunk) -> Result<(), Error>> Iterator for ChunkedScan<F> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(pair) = self.chunk.next() {
            return Some(Ok(pair));
        }
        let from = self.from.take()?;
        let mut chunk = Chunk { pairs: Vec::new(), bytes: 0, pairs_max: self.pairs_max };
        self.pairs_max = CHUNK_PAIRS_MAX.min(self.pairs_max * CHUNK_GROWTH);
        if let Err(error) = (self.fill)(&from, &mut chunk) {
            return Some(Err(error));
        }
        // A chunk that has room left was the last one. Otherwise the scan continues right after its last key.
        if let (false, Some((last, _))) = (chunk.has_room(), chunk.pairs.last()) {
            self.from = Some([last, &[0][..]].concat());
        }
        self.chunk = chunk.pairs.into_iter();
        self.chunk.next().map(Ok)
    }
}

impl<F> fmt::Debug for ChunkedScan<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkedScan").field("from", &self.from).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Scans keys of three bytes, takes up to `take` pairs and returns how many pairs came back and how many were read.
    fn returned_and_read(from: [u8; 3], take: usize) -> (usize, usize) {
        let looked = Cell::new(0);
        let scan = ChunkedScan::new(&from, |from: &[u8], chunk: &mut Chunk| {
            let first = from.iter().chain(&[0; 3]).take(3).fold(0, |number, byte| number << 8 | u32::from(*byte));
            // The key right after a three-byte key is the next three-byte key.
            for number in first + u32::from(from.len() > 3).. {
                looked.set(looked.get() + 1);
                if !chunk.push(Bytes::copy_from_slice(&number.to_be_bytes()[1..]), Bytes::new()) {
                    break;
                }
            }
            Ok(())
        });
        let pairs = scan.take(take).inspect(|pair| assert!(pair.is_ok(), "nothing fails")).count();
        (pairs, looked.get())
    }

    #[test]
    fn a_scan_reads_little_more_than_is_taken() {
        assert_eq!(returned_and_read([1, 2, 0], 10), (10, FIRST_CHUNK_PAIRS_MAX), "reads only the first chunk");
        assert_eq!(returned_and_read([1, 2, 0], 1_000), (1_000, 16 + 64 + 4 * 256));
    }
}
