//! The memtable: the newest cells, which are not in the SSTables and the tree yet.
//!
//! Apply writes to the active map. A freeze makes it immutable; the checkpointer writes immutable memtables, oldest
//! first, and drops them. The one that is being written shrinks slot by slot, so that apply gets capacity as fast as
//! the tree is written and never waits for a whole map. A lookup finds the newest cell: first in the active map, then
//! in the immutable ones from new to old, then in the layers below.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hint::black_box;
use std::sync::{Arc, OnceLock};

use ahash::RandomState;
use bytes::Bytes;

use crate::storage::sstable::set::SstableSet;
use crate::storage::state_hash::StateHash;

/// The memory of an entry in addition to key and cell: two handles, two allocations, unused space of the map.
const ENTRY_OVERHEAD: usize = 160;

/// Cells by key, in one map for each slot, so that listing a slot reads no other. The order of these maps has no
/// effect, because their cells are sorted before use.
#[derive(Debug, Default)]
struct Cells {
    /// Only shared while they are immutable.
    slots: HashMap<[u8; 2], Arc<SlotCells>, RandomState>,
    bytes: usize,
}

/// The cells of one slot.
#[derive(Debug, Default)]
pub(crate) struct SlotCells {
    cells: HashMap<Bytes, Bytes, RandomState>,
    bytes: usize,
}

impl Cells {
    fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.slots.get(&slot_of(key))?.cells.get(key)
    }

    /// Looks up the keys that have no cell in `found` yet.
    fn get_all<'a>(&'a self, keys: &[&[u8]], found: &mut [Option<&'a Bytes>]) {
        if self.slots.is_empty() {
            return;
        }
        let slots: Vec<_> = keys.iter().map(|key| self.slots.get(&slot_of(key)).map(Arc::as_ref)).collect();
        // Each slot's map is at another place in memory. This loop waits for all cache misses at the same time.
        black_box(slots.iter().flatten().fold(0, |all, slot| all ^ slot.cells.len()));
        for ((found, key), slot) in found.iter_mut().zip(keys).zip(slots) {
            *found = found.or_else(|| slot?.cells.get(*key));
        }
    }

    fn insert(&mut self, key: Bytes, cell: Bytes) {
        let slot = Arc::get_mut(self.slots.entry(slot_of(&key)).or_default()).expect("the active map is not shared");
        let (key_len, cell_len) = (key.len(), cell.len());
        let (added, gone) = match slot.cells.insert(key, cell) {
            Some(old) => (cell_len, old.len()),
            None => (key_len + cell_len + ENTRY_OVERHEAD, 0),
        };
        slot.bytes = slot.bytes + added - gone;
        self.bytes = self.bytes + added - gone;
    }

    fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

/// The slot in the first bytes of a key (`cell.rs`).
fn slot_of(key: &[u8]) -> [u8; 2] {
    key.first_chunk().copied().unwrap_or_default()
}

/// A frozen map that waits for its checkpoint.
#[derive(Debug)]
pub(crate) struct ImmutableMemtable {
    cells: Cells,
    pub(crate) checkpoint: Arc<Checkpoint>,
}

/// The rows at the moment of a freeze.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    /// The last applied entry.
    pub(crate) index: u64,
    pub(crate) hash: StateHash,
    /// Exactly these rows, once they are written.
    pub(crate) sstables: OnceLock<Arc<SstableSet>>,
}

impl ImmutableMemtable {
    /// The cells by slot, for [`sorted`].
    pub(crate) fn slots(&self) -> Vec<([u8; 2], Arc<SlotCells>)> {
        self.cells.slots.iter().map(|(slot, cells)| (*slot, Arc::clone(cells))).collect()
    }
}

/// The cells of the slots in key order. Shares their bytes.
pub(crate) fn sorted(mut slots: Vec<([u8; 2], Arc<SlotCells>)>) -> Vec<(Bytes, Bytes)> {
    slots.sort_unstable_by_key(|(slot, _)| u16::from_be_bytes(*slot));
    let mut cells = Vec::with_capacity(slots.iter().map(|(_, slot)| slot.cells.len()).sum());
    for (_, slot) in slots {
        let start = cells.len();
        cells.extend(slot.cells.iter().map(|(key, cell)| (key.clone(), cell.clone())));
        cells[start..].sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    }
    cells
}

/// The memtable of one replica.
#[derive(Debug, Default)]
pub(crate) struct Memtable {
    active: Cells,
    /// Oldest first.
    immutable: VecDeque<ImmutableMemtable>,
}

impl Memtable {
    /// The newest cell of the key, if the memtable has one.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        let older = || self.immutable.iter().rev().find_map(|immutable| immutable.cells.get(key));
        self.active.get(key).or_else(older).cloned()
    }

    /// Like [`Self::get`], for several keys.
    pub(crate) fn get_all(&self, keys: &[&[u8]]) -> Vec<Option<Bytes>> {
        let mut found = vec![None; keys.len()];
        for cells in [&self.active].into_iter().chain(self.immutable.iter().rev().map(|immutable| &immutable.cells)) {
            cells.get_all(keys, &mut found);
        }
        // The reference counts are at other places in memory too, so their cache misses are also awaited together.
        black_box(found.iter().flatten().filter(|cell| cell.is_unique()).count());
        found.into_iter().map(|cell| cell.cloned()).collect()
    }

    /// The newest cells with keys after `after` that have its first `prefix_len` bytes in common, which must include
    /// the slot. Returns the first `cells_max` of them in key order. Reads all keys of the slot.
    pub(crate) fn after(&self, after: &[u8], prefix_len: usize, cells_max: usize) -> BTreeMap<Bytes, Bytes> {
        let maps = self.immutable.iter().map(|immutable| &immutable.cells).chain([&self.active]);
        let mut first = BTreeMap::new();
        // Cells of newer maps replace those of older ones.
        for (key, cell) in maps.filter_map(|cells| cells.slots.get(&slot_of(after))).flat_map(|slot| &slot.cells) {
            let is_wanted = key.starts_with(&after[..prefix_len]) && **key > *after;
            let is_too_far = first.len() == cells_max && first.last_key_value().is_some_and(|(last, _)| key > last);
            if is_wanted && !is_too_far {
                first.insert(key.clone(), cell.clone());
                if first.len() > cells_max {
                    first.pop_last();
                }
            }
        }
        first
    }

    pub(crate) fn put(&mut self, key: Bytes, cell: Bytes) {
        self.active.insert(key, cell);
    }

    /// Makes the active map immutable, even if it is empty.
    pub(crate) fn freeze(&mut self, index: u64, hash: StateHash) -> Arc<Checkpoint> {
        let checkpoint = Arc::new(Checkpoint { index, hash, sstables: OnceLock::new() });
        self.immutable.push_back(ImmutableMemtable {
            cells: std::mem::take(&mut self.active),
            checkpoint: Arc::clone(&checkpoint),
        });
        checkpoint
    }

    /// The immutable memtable to be written next.
    pub(crate) fn oldest_immutable(&self) -> Option<&ImmutableMemtable> {
        self.immutable.front()
    }

    /// Removes the slots before that of `key` from the oldest immutable memtable, because they are written.
    #[must_use = "drop it after the lock on the memtable was released, because that takes long"]
    pub(crate) fn release_before(&mut self, key: &[u8]) -> Vec<Arc<SlotCells>> {
        let Some(ImmutableMemtable { cells, .. }) = self.immutable.front_mut() else { return Vec::new() };
        let next = slot_of(key);
        let released: Vec<_> = cells.slots.extract_if(|slot, _| *slot < next).map(|(_, slot)| slot).collect();
        cells.bytes -= released.iter().map(|slot| slot.bytes).sum::<usize>();
        released
    }

    /// Removes the oldest immutable memtable, which is written.
    #[must_use = "drop it after the lock on the memtable was released, because that takes long"]
    pub(crate) fn release_oldest(&mut self) -> Option<ImmutableMemtable> {
        self.immutable.pop_front()
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Bytes in the active map.
    pub(crate) fn active_bytes(&self) -> usize {
        self.active.bytes
    }

    /// Bytes in all maps.
    pub(crate) fn bytes(&self) -> usize {
        self.active.bytes + self.immutable.iter().map(|immutable| immutable.cells.bytes).sum::<usize>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.immutable.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn cells_after_a_key_are_the_newest_ones_in_key_order() {
        let mut table = Memtable::default();
        for key in ["s1b", "s1d", "s1f", "s2a", "s1a", "s1c"] {
            table.put(bytes(key), bytes("old"));
        }
        table.freeze(0, StateHash::default());
        for key in ["s1e", "s1c", "s1g", "s1h"] {
            table.put(bytes(key), bytes("new"));
        }
        let after = |cells_max| table.after(b"s1a", 2, cells_max).into_iter().collect::<Vec<_>>();
        let all = ["s1b", "s1c", "s1d", "s1e", "s1f", "s1g", "s1h"];
        for cells_max in 1..9 {
            let found = after(cells_max);
            let keys: Vec<_> = found.iter().map(|(key, _)| key.clone()).collect();
            assert_eq!(keys, all[..cells_max.min(7)]);
            assert!(cells_max < 2 || found[1].1 == "new", "{found:?}");
        }
    }

    #[test]
    fn newest_cell_is_found_and_bytes_are_counted() {
        let mut table = Memtable::default();
        for cell in ["one", "three"] {
            table.put(bytes("a"), bytes(cell));
        }
        assert_eq!(table.active_bytes(), ENTRY_OVERHEAD + 6);
        table.freeze(0, StateHash::default());
        table.put(bytes("a"), bytes("four"));
        table.put(bytes("b"), bytes("five"));
        table.freeze(0, StateHash::default());
        table.freeze(0, StateHash::default());
        table.put(bytes("b"), bytes("six"));
        assert_eq!(table.get(b"a"), Some(bytes("four")));
        assert_eq!(table.get(b"b"), Some(bytes("six")));
        drop((table.release_oldest(), table.release_oldest()));
        assert_eq!(table.get(b"a"), None);
        assert_eq!(table.bytes(), table.active_bytes());
        table.clear();
        assert!(table.is_empty() && table.bytes() == 0);
    }

    #[test]
    fn written_cells_are_released_slot_by_slot() {
        let mut table = Memtable::default();
        for key in ["s1a", "s1b", "s2a", "s3a"] {
            table.put(bytes(key), bytes("cell"));
        }
        table.freeze(0, StateHash::default());
        let (whole, slots) = (table.bytes(), table.oldest_immutable().expect("it was frozen").slots());
        let keys: Vec<_> = sorted(slots).into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["s1a", "s1b", "s2a", "s3a"]);
        assert!(table.release_before(b"s1b").is_empty(), "a slot is released only as a whole");
        assert_eq!(table.release_before(b"s3a").len(), 2);
        assert_eq!((table.get(b"s1a"), table.get(b"s3a")), (None, Some(bytes("cell"))));
        assert_eq!(table.bytes(), whole / 4);
        drop(table.release_oldest());
        assert!(table.is_empty() && table.bytes() == 0);
    }
}
