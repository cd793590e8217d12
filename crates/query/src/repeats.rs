//! Finds the events that have several rows in a table, by a hash of each row's record identifier and event time. That
//! takes eight bytes for a row and no sort.

use std::collections::HashSet;

use arrow::array::{Array, AsArray};
use arrow::datatypes::Int64Type;
use granary_ingest::columns::scalar_at;
use granary_types::{NumberText, Scalar};
use granary_windows::record_hash;

/// Results of [`identity`].
pub(crate) type IdentitySet = HashSet<u64, ahash::RandomState>;

/// A hash of an event time and a record's hash.
#[inline]
pub(crate) fn identity(time: i64, record: u64) -> u64 {
    record ^ time.cast_unsigned().wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32)
}

/// The [`identity`] of each row of a part, in buckets by the first byte. A bucket grows in small steps, and is searched
/// for repeats within the processor's cache.
#[derive(Debug)]
pub(crate) struct Identities(Vec<Vec<u64>>);

impl Default for Identities {
    fn default() -> Self {
        Self(vec![Vec::new(); 256])
    }
}

impl Identities {
    #[inline]
    pub(crate) fn push(&mut self, identity: u64) {
        let bucket = &mut self.0[(identity >> 56) as usize];
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(1 + bucket.len() / 4);
        }
        bucket.push(identity);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.iter().map(Vec::capacity).sum::<usize>() * size_of::<u64>()
    }

    /// The identities that have several rows; `None` if these are more than `rows_max` rows.
    pub(crate) fn into_repeats(self, rows_max: usize) -> Option<IdentitySet> {
        let (mut repeats, mut seen, mut rows) = (IdentitySet::default(), IdentitySet::default(), 0);
        for bucket in self.0 {
            seen.clear();
            for repeat in bucket.into_iter().filter(|identity| !seen.insert(*identity)) {
                rows += 1 + usize::from(repeats.insert(repeat));
            }
            if rows > rows_max {
                return None;
            }
        }
        Some(repeats)
    }
}

/// The hash of each record identifier. The usual types have loops of their own, which are faster.
pub(crate) fn record_hashes(identifiers: &dyn Array) -> Vec<Option<u64>> {
    let mut text = NumberText::default();
    if let Some(texts) = identifiers.as_string_opt::<i32>() {
        return texts.iter().map(|it| Some(record_hash(it?.as_bytes()))).collect();
    }
    if let Some(numbers) = identifiers.as_primitive_opt::<Int64Type>() {
        return numbers.iter().map(|it| Some(record_hash(text.integer(it?).as_bytes()))).collect();
    }
    let canonical = |row| match scalar_at(identifiers, row)? {
        // The sum makes 0 of -0, which is the same record.
        Scalar::Fractional(number) => Some(Scalar::Fractional(number + 0.0)),
        other => Some(other),
    };
    (0..identifiers.len()).map(|row| Some(record_hash(canonical(row)?.text_in(&mut text).as_bytes()))).collect()
}
