//! The marker of the tree: which entries its rows contain, and a write intent for the batch that is being written.
//!
//! A checkpoint writes its cells in batches. A crash in the middle of a batch leaves some of its cells and not others.
//! Then a row that the batch has not reached could not be distinguished from one that the engine has lost. So each
//! batch is preceded by a write intent: for each key, the digests of the cell in the tree and of the cell that replaces
//! it. With that, a scan after any crash verifies the tree (ST-1): each key of the intent has one of its two cells, and
//! the hash of all cells is right.
//!
//! Format, with numbers in little endian:
//!
//! | what | layout |
//! |---|---|
//! | head | format version (u8: 2, or 3 after an erasure), kind (u8: 0 complete, 1 loading, 2 a batch is being written) |
//! | rows | applied index (u64), comparable from (u64), cells (u64), state hash (u128) |
//! | in format 3 | index of the last erasure (u64) |
//! | write intent, for kind 2 | for each cell: length of key (u32), key, digest before and digest after (u128 each, 0 for no cell) |
//! | end | xxh3-64 of everything before it (u64) |

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;
use crate::state_hash::StateHash;
use crate::storage::cell;

const FORMAT: u8 = 2;
const FORMAT_WITH_ERASURE: u8 = 3;
const ROWS_LEN: usize = 1 + 1 + 8 + 8 + 8 + 16;
const SUM_LEN: usize = 8;

const COMPLETE: u8 = 0;
const LOADING: u8 = 1;
const WRITING: u8 = 2;

/// Which entries the rows of a tree contain, or the rows of a memtable together with those below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Marker {
    /// The rows contain every entry up to this one.
    pub(crate) index: u64,
    /// Some rows may contain entries up to this one, from a checkpoint that a crash interrupted. From this index on,
    /// the state hash of the rows belongs to the applied index.
    pub(crate) comparable_from: u64,
    /// The hash of the current rows.
    pub(crate) hash: StateHash,
    /// The last erasure that the rows may contain, or 0. Earlier entries cannot be replayed on them, because the erased
    /// cells no longer say what those entries did.
    pub(crate) erased_at: u64,
}

/// The cells that a batch is about to change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct WriteIntent {
    /// In key order.
    cells: Vec<Change>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Change {
    key: Bytes,
    /// 0 for no cell.
    before: u128,
    after: u128,
}

impl WriteIntent {
    /// The intent to write `batch`, which is in key order, over the cells that `stored` returns.
    ///
    /// # Errors
    /// `Corrupt` when a cell that is to be overwritten is damaged; those of `stored`.
    pub(crate) fn new<'a>(
        batch: impl Iterator<Item = &'a (Bytes, Bytes)>,
        stored: impl Fn(&[u8]) -> Result<Option<Bytes>, Error>,
    ) -> Result<Self, Error> {
        let change = |(key, after): &(Bytes, Bytes)| {
            let before = stored(key)?.map_or(Ok(0), |before| cell::verify(key, &before))?;
            Ok(Change { key: key.clone(), before, after: cell::digest(after) })
        };
        Ok(Self { cells: batch.map(change).collect::<Result<_, Error>>()? })
    }

    /// The hash of the rows after the batch was written, given the hash before.
    pub(crate) fn applied_to(&self, mut hash: StateHash) -> StateHash {
        self.cells.iter().for_each(|change| change.apply_to(&mut hash));
        hash
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    fn find(&self, key: &[u8]) -> Option<&Change> {
        self.cells.binary_search_by(|change| change.key[..].cmp(key)).ok().map(|position| &self.cells[position])
    }
}

impl Change {
    fn apply_to(&self, hash: &mut StateHash) {
        match (self.before, self.after) {
            (0, 0) => {}
            (0, after) => hash.add(after),
            (before, 0) => hash.remove(before),
            (before, after) => hash.replace(before, after),
        }
    }
}

/// Verifies during a scan that the rows of a tree match its marker and write intent.
#[derive(Debug)]
pub(crate) struct IntentVerifier<'a> {
    intent: &'a WriteIntent,
    found: StateHash,
    expected: StateHash,
}

impl<'a> IntentVerifier<'a> {
    pub(crate) fn new(marker: &Marker, intent: &'a WriteIntent) -> Self {
        // A removal counts as done until the scan finds its cell.
        let mut expected = marker.hash;
        intent.cells.iter().filter(|change| change.after == 0).for_each(|change| change.apply_to(&mut expected));
        Self { intent, found: StateHash::default(), expected }
    }

    /// Adds a row. Each row must be added once.
    ///
    /// # Errors
    /// `Corrupt`.
    pub(crate) fn add(&mut self, key: &[u8], cell: &[u8]) -> Result<(), Error> {
        let digest = cell::verify(key, cell)?;
        self.found.add(digest);
        match self.intent.find(key) {
            Some(change) if digest == change.after && digest != change.before => change.apply_to(&mut self.expected),
            Some(change) if change.after == 0 && digest == change.before => self.expected.add(digest),
            _ => {}
        }
        Ok(())
    }

    /// The hash of the rows.
    ///
    /// # Errors
    /// `Corrupt` when rows are missing or differ from those of the marker.
    pub(crate) fn finish(self) -> Result<StateHash, Error> {
        if self.found == self.expected {
            return Ok(self.found);
        }
        Err(Error::corrupt("rows do not match the hash in the marker", &[]))
    }
}

impl Marker {
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_as(COMPLETE, &WriteIntent::default())
    }

    /// The marker of a tree whose rows are being loaded, and must not be used.
    pub(crate) fn loading() -> Vec<u8> {
        Self::default().encode_as(LOADING, &WriteIntent::default())
    }

    /// Encodes this marker with the intent for a batch that is about to be written.
    pub(crate) fn with_intent(&self, intent: &WriteIntent) -> Vec<u8> {
        self.encode_as(WRITING, intent)
    }

    fn encode_as(&self, kind: u8, intent: &WriteIntent) -> Vec<u8> {
        let intent_len = intent.cells.iter().map(|change| 4 + change.key.len() + 32).sum::<usize>();
        let mut out = Vec::with_capacity(ROWS_LEN + intent_len + SUM_LEN);
        out.put_u8(if self.erased_at == 0 { FORMAT } else { FORMAT_WITH_ERASURE });
        out.put_u8(kind);
        out.put_u64_le(self.index);
        out.put_u64_le(self.comparable_from);
        out.put_u64_le(self.hash.cells());
        out.put_u128_le(self.hash.value());
        if self.erased_at > 0 {
            out.put_u64_le(self.erased_at);
        }
        for change in &intent.cells {
            out.put_u32_le(u32::try_from(change.key.len()).expect("a key is far below 4 GiB"));
            out.put_slice(&change.key);
            out.put_u128_le(change.before);
            out.put_u128_le(change.after);
        }
        out.put_u64_le(xxh3_64(&out));
        out
    }

    /// Decodes a stored marker and its write intent; `None` when the rows were being loaded.
    ///
    /// # Errors
    /// `Corrupt`.
    pub(crate) fn decode(stored: &Bytes) -> Result<Option<(Self, WriteIntent)>, Error> {
        let corrupt = || Error::corrupt("marker fails its checksum", &[]);
        let body = stored.len().checked_sub(SUM_LEN).filter(|body| *body >= ROWS_LEN).ok_or_else(corrupt)?;
        if stored[body..] != xxh3_64(&stored[..body]).to_le_bytes() {
            return Err(corrupt());
        }
        let mut rest = stored.slice(..body);
        let (format, kind) = (rest.get_u8(), rest.get_u8());
        if ![FORMAT, FORMAT_WITH_ERASURE].contains(&format) || kind > WRITING {
            return Err(Error::corrupt("marker is of an unknown format", &[]));
        }
        let (index, comparable_from, cells) = (rest.get_u64_le(), rest.get_u64_le(), rest.get_u64_le());
        let hash = StateHash::from_parts(rest.get_u128_le(), cells);
        let erased_at = if format == FORMAT { 0 } else { rest.try_get_u64_le().map_err(|_| corrupt())? };
        let mut intent = WriteIntent::default();
        while rest.has_remaining() {
            let key_len = rest.try_get_u32_le().map_err(|_| corrupt())? as usize;
            if rest.remaining() < key_len.saturating_add(32) {
                return Err(corrupt());
            }
            let key = rest.split_to(key_len);
            intent.cells.push(Change { key, before: rest.get_u128_le(), after: rest.get_u128_le() });
        }
        Ok((kind != LOADING).then_some((Self { index, comparable_from, hash, erased_at }, intent)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intent() -> WriteIntent {
        let change = |key: &'static str, before, after| Change { key: Bytes::from(key), before, after };
        WriteIntent { cells: vec![change("a", 0, 5), change("bb", 6, 7)] }
    }

    #[test]
    fn marker_survives_encoding_and_damage_is_found() {
        let marker = Marker { index: 7, comparable_from: 9, hash: StateHash::from_parts(1 << 100, 3), erased_at: 0 };
        let erased = Marker { erased_at: 5, ..marker };
        assert_eq!(Marker::decode(&erased.encode().into()).expect("own bytes"), Some((erased, WriteIntent::default())));
        let stored = Bytes::from(marker.encode());
        assert_eq!(Marker::decode(&stored).expect("own bytes"), Some((marker, WriteIntent::default())));
        assert_eq!(Marker::decode(&Marker::loading().into()).expect("own bytes"), None);
        let writing = Bytes::from(marker.with_intent(&intent()));
        assert_eq!(Marker::decode(&writing).expect("own bytes"), Some((marker, intent())));
        for stored in [stored, writing] {
            for byte in 0..stored.len() {
                let mut damaged = stored.to_vec();
                damaged[byte] ^= 4;
                assert!(Marker::decode(&damaged.into()).is_err());
                assert!(Marker::decode(&stored.slice(..byte)).is_err());
            }
        }
    }

    #[test]
    fn batch_changes_the_hash_as_its_intent_says() {
        let (mut before, mut after) = (StateHash::default(), StateHash::default());
        for digest in [6, 100] {
            before.add(digest);
        }
        for digest in [5, 7, 100] {
            after.add(digest);
        }
        assert_eq!(intent().applied_to(before), after);
    }
}
