//! A Bloom filter over the keys in the tree, about 10 bits per key.
//!
//! Every put asks, at every replica, for the previous cell, and an engine takes microseconds to find that it has none.
//! So each key is inserted here before its cell is written to the tree. No key is ever removed from the filter: a tree
//! gets a new filter when it is attached, and when most keys of its filter are gone.
//!
//! A Bloom filter has a fixed size, so there are several layers. Each new layer makes room for four times as many keys.

use std::sync::atomic::{AtomicUsize, Ordering};

use fastbloom::AtomicBloomFilter;
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_64;

/// Keys of the smallest layer, which takes about 80 KB.
const FIRST_KEYS: usize = 1 << 16;
/// The most keys, which take about 80 MB. With more keys, the filter is dropped and excludes none.
const KEYS_MAX: usize = 1 << 26;
/// The rate of false positives of each layer.
const FALSE_POSITIVES: f64 = 0.01;

/// The filter of one replica's tree.
#[derive(Debug)]
pub(crate) struct BloomFilter {
    /// Ordered by size, the largest last. Empty once there are too many keys.
    layers: RwLock<Vec<Layer>>,
}

#[derive(Debug)]
struct Layer {
    filter: AtomicBloomFilter,
    keys: AtomicUsize,
    keys_max: usize,
}

impl Layer {
    fn new(keys_max: usize) -> Self {
        let filter = AtomicBloomFilter::with_false_pos(FALSE_POSITIVES).expected_items(keys_max);
        Self { filter, keys: AtomicUsize::new(0), keys_max }
    }
}

impl Default for BloomFilter {
    fn default() -> Self {
        Self { layers: RwLock::new(vec![Layer::new(FIRST_KEYS)]) }
    }
}

impl BloomFilter {
    /// Whether the tree may contain the key. Ask after the memtable, from which a key is removed only once it is in the
    /// filter.
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        may_contain(&self.layers.read(), xxh3_64(key))
    }

    /// Inserts a key that is about to be written to the tree. Must not be called concurrently.
    pub(crate) fn insert(&self, key: &[u8]) {
        let hash = xxh3_64(key);
        let full = {
            let layers = self.layers.read();
            let Some(last) = layers.last().filter(|_| !may_contain(&layers, hash)) else { return };
            last.filter.insert_hash(hash);
            let is_full = last.keys.fetch_add(1, Ordering::Relaxed) + 1 >= last.keys_max;
            is_full.then(|| layers.iter().map(|layer| layer.keys_max).sum())
        };
        if let Some(keys) = full {
            self.grow(keys);
        }
    }

    /// Whether the filter has grown, and has more than four times as many keys as the replica has cells.
    pub(crate) fn is_oversized_for(&self, cells: u64) -> bool {
        let keys: usize = self.layers.read().iter().map(|layer| layer.keys.load(Ordering::Relaxed)).sum();
        keys > FIRST_KEYS && keys as u64 / 4 > cells
    }

    /// Adds a layer so that there is room for four times the current maximum of `keys`, or for [`KEYS_MAX`].
    fn grow(&self, keys: usize) {
        let more = keys.saturating_mul(3).min(KEYS_MAX.saturating_sub(keys));
        // Allocated before the lock is taken, so that readers do not wait for it.
        let layer = (more > 0).then(|| Layer::new(more));
        let mut layers = self.layers.write();
        match layer {
            Some(layer) => layers.push(layer),
            None => layers.clear(),
        }
    }
}

/// Whether any layer may contain a key with this hash.
fn may_contain(layers: &[Layer], hash: u64) -> bool {
    layers.is_empty() || layers.iter().rev().any(|layer| layer.filter.contains_hash(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inserted_keys_are_found_and_few_others() {
        let filter = BloomFilter::default();
        let count = 5 * FIRST_KEYS as u64;
        (0..count).for_each(|key| filter.insert(&key.to_le_bytes()));
        assert!((0..count).all(|key| filter.may_contain(&key.to_le_bytes())));
        assert_eq!(filter.layers.read().len(), 3);
        let wrong = (count..2 * count).filter(|key| filter.may_contain(&key.to_le_bytes())).count() as u64;
        assert!(wrong < count / 25, "{wrong} of {count}");
        assert!(filter.is_oversized_for(count / 5) && !filter.is_oversized_for(count / 3));
    }

    #[test]
    fn filter_with_too_many_keys_excludes_none() {
        let filter = BloomFilter::default();
        filter.grow(KEYS_MAX - 10);
        assert_eq!(filter.layers.read().last().map(|layer| layer.keys_max), Some(10), "no more keys than the maximum");
        assert!(!filter.may_contain(b"another"));
        filter.grow(KEYS_MAX);
        assert!(filter.may_contain(b"another"));
    }
}
