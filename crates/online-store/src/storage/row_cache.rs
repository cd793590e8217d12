//! The row cache: recently read or written cells, bounded in bytes.
//!
//! Apply makes decisions based on cells that it reads here, so a stale cell would cause a wrong state, not only a wrong
//! response. The invariant is: if a key is not in the memtable, its cached cell equals that on disk. Two rules
//! ensure it.
//!
//! - The checkpointer, the only writer of the disk, puts the cells that it has written here *before* the memtable drops
//!   them.
//! - A reader that found the key neither in the memtable nor here fills the cache only with a [`Ticket`] that it took
//!   *before* the lookup in the memtable. Every put and clear invalidates the tickets of its shard. Suppose a reader
//!   has read an old cell from disk. If the newer cell was in the memtable at the lookup, the reader found it there
//!   and fills nothing. If not, the newer cell is put here after the ticket was taken. If that happens before the fill,
//!   the ticket is invalid; if after, it replaces the old cell. In between, the newer cell is in the memtable, which
//!   every reader checks first.
//!
//! Eviction uses the clock algorithm: a cell that was read since the hand last passed it stays for another round.
//! Only reads evict, so an ingest or a load leaves the hot records in the cache.

use std::collections::HashMap;
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ahash::RandomState;
use bytes::Bytes;
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_64;

use crate::storage::LOOKUP_BATCH_KEYS;

/// A set of shards is one bit for each in a `u64`.
const SHARDS: usize = u64::BITS as usize;
/// As in the memtable, plus the entry's slot of the clock.
const ENTRY_OVERHEAD: usize = 200;

/// Permits a reader to fill the cache with a cell that it reads from disk after it took the ticket.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    shard: usize,
    generation: u64,
}

/// The row cache of one replica.
#[derive(Debug)]
pub(crate) struct RowCache {
    shards: Vec<RwLock<Shard>>,
    /// Counts the puts and clears of each shard. Only changed under the shard's lock.
    generations: Vec<AtomicU64>,
}

impl RowCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max / SHARDS;
        let shard = || RwLock::new(Shard { bytes_max, ..Shard::default() });
        Self {
            shards: std::iter::repeat_with(shard).take(SHARDS).collect(),
            generations: std::iter::repeat_with(AtomicU64::default).take(SHARDS).collect(),
        }
    }

    fn shard_index(key: &[u8]) -> usize {
        usize::try_from(xxh3_64(key) % SHARDS as u64).expect("below 64")
    }

    /// Takes a ticket. Must be called before the lookup in the memtable.
    pub(crate) fn ticket(&self, key: &[u8]) -> Ticket {
        let shard = Self::shard_index(key);
        // Everything that is read afterwards is at least as new.
        Ticket { shard, generation: self.generations[shard].load(Ordering::Acquire) }
    }

    /// The cached cell. Must be called after the lookup in the memtable.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        let shard = self.shards[Self::shard_index(key)].read();
        Some(shard.slots[*shard.positions.get(key)?].as_ref()?.read())
    }

    /// Like [`Self::get`], for each key that has no cell yet.
    ///
    /// Finding an entry takes four dependent memory accesses. In loops that do little else, the processor waits for
    /// those of several keys at a time. Taking a lock in between would prevent that, so all locks are taken first.
    pub(crate) fn get_all(&self, keys: &[&[u8]], cells: &mut [Option<Bytes>]) {
        for (keys, cells) in keys.chunks(LOOKUP_BATCH_KEYS).zip(cells.chunks_mut(LOOKUP_BATCH_KEYS)) {
            let (mut shard_of, mut wanted) = ([None; LOOKUP_BATCH_KEYS], 0_u64);
            for ((shard, key), _) in shard_of.iter_mut().zip(keys).zip(&*cells).filter(|(_, cell)| cell.is_none()) {
                wanted |= 1 << *shard.insert(Self::shard_index(key) as u8);
            }
            // Each lock is taken once and in a fixed order: otherwise two readers and two writers could deadlock.
            let (mut held, mut left) = (Vec::with_capacity(wanted.count_ones() as usize), wanted);
            while left != 0 {
                held.push(self.shards[left.trailing_zeros() as usize].read());
                left &= left - 1;
            }
            let mut entries = [None; LOOKUP_BATCH_KEYS];
            for ((entry, key), shard) in entries.iter_mut().zip(keys).zip(shard_of) {
                let Some(shard) = shard else { continue };
                let shard = &held[(wanted & ((1 << shard) - 1)).count_ones() as usize];
                *entry = shard.positions.get(*key).and_then(|position| shard.slots[*position].as_ref());
            }
            black_box(entries[..keys.len()].iter().flatten().filter(|entry| entry.cell.is_unique()).count());
            for (cell, entry) in cells.iter_mut().zip(entries).filter(|(cell, _)| cell.is_none()) {
                *cell = entry.map(Entry::read);
            }
        }
    }

    /// Caches a cell that was read from disk, if the ticket is still valid.
    pub(crate) fn fill(&self, key: Bytes, cell: Bytes, ticket: Ticket) {
        let mut shard = self.shards[ticket.shard].write();
        if self.generations[ticket.shard].load(Ordering::Acquire) == ticket.generation {
            shard.insert(key, cell);
        }
    }

    /// Forgets a cell that was just removed.
    pub(crate) fn remove(&self, key: &[u8]) {
        let index = Self::shard_index(key);
        let mut shard = self.shards[index].write();
        self.generations[index].fetch_add(1, Ordering::Release);
        if let Some(position) = shard.positions.get(key).copied() {
            shard.remove(position);
        }
    }

    /// Caches a cell that was just written, if its key is cached or there is room.
    pub(crate) fn put(&self, key: Bytes, cell: Bytes) {
        self.write(key, cell, true);
    }

    /// Caches a cell that was just written, if its key is cached.
    pub(crate) fn replace(&self, key: Bytes, cell: Bytes) {
        self.write(key, cell, false);
    }

    fn write(&self, key: Bytes, cell: Bytes, may_add: bool) {
        let index = Self::shard_index(&key);
        let mut shard = self.shards[index].write();
        self.generations[index].fetch_add(1, Ordering::Release);
        let has_room = shard.bytes + key.len() + cell.len() + ENTRY_OVERHEAD <= shard.bytes_max;
        if (may_add && has_room) || shard.positions.contains_key(&key) {
            shard.insert(key, cell);
        }
    }

    /// Removes all cells, because all rows were replaced.
    pub(crate) fn clear(&self) {
        for (shard, generation) in self.shards.iter().zip(&self.generations) {
            let mut shard = shard.write();
            generation.fetch_add(1, Ordering::Release);
            *shard = Shard { bytes_max: shard.bytes_max, ..Shard::default() };
        }
    }

    /// Changes the limit, and evicts cells beyond it.
    pub(crate) fn resize(&self, bytes_max: usize) {
        for shard in &self.shards {
            shard.write().resize(bytes_max / SHARDS);
        }
    }

    /// Bytes of all cached cells.
    pub(crate) fn bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.read().bytes).sum()
    }
}

#[derive(Debug)]
struct Entry {
    key: Bytes,
    cell: Bytes,
    referenced: AtomicBool,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.key.len() + self.cell.len() + ENTRY_OVERHEAD
    }

    /// Returns the cell and marks it as used, so that it stays for another round of the clock.
    fn read(&self) -> Bytes {
        self.referenced.store(true, Ordering::Relaxed);
        self.cell.clone()
    }
}

#[derive(Debug, Default)]
struct Shard {
    positions: HashMap<Bytes, usize, RandomState>,
    slots: Vec<Option<Entry>>,
    free: Vec<usize>,
    hand: usize,
    bytes: usize,
    bytes_max: usize,
}

impl Shard {
    fn insert(&mut self, key: Bytes, cell: Bytes) {
        let mut is_referenced = false;
        if let Some(position) = self.positions.get(&key).copied() {
            is_referenced = self.slots[position].as_ref().is_some_and(|old| old.referenced.load(Ordering::Relaxed));
            self.remove(position);
        }
        let entry = Entry { key: key.clone(), cell, referenced: AtomicBool::new(is_referenced) };
        if entry.bytes() > self.bytes_max {
            return;
        }
        self.bytes += entry.bytes();
        // Evicts first, so that the new entry is not evicted itself.
        while self.bytes > self.bytes_max {
            self.evict_one();
        }
        let position = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[position] = Some(entry);
        self.positions.insert(key, position);
    }

    fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        while self.bytes > self.bytes_max {
            self.evict_one();
        }
        if self.free.len() > self.positions.len() {
            self.release_free_slots();
        }
    }

    fn release_free_slots(&mut self) {
        let entries = std::mem::take(&mut self.slots).into_iter().flatten();
        self.slots = entries.map(Some).collect();
        self.slots.shrink_to_fit();
        let keys = self.slots.iter().flatten().map(|entry| entry.key.clone());
        self.positions = keys.enumerate().map(|(position, key)| (key, position)).collect();
        (self.free, self.hand) = (Vec::new(), 0);
    }

    fn remove(&mut self, position: usize) {
        if let Some(entry) = self.slots[position].take() {
            self.bytes -= entry.bytes();
            self.positions.remove(&entry.key);
            self.free.push(position);
        }
    }

    /// Advances the hand to the first entry that was not read since the last round, and evicts it. Takes at most two
    /// rounds.
    fn evict_one(&mut self) {
        loop {
            self.hand = (self.hand + 1) % self.slots.len();
            let spared =
                self.slots[self.hand].as_ref().is_none_or(|entry| entry.referenced.swap(false, Ordering::Relaxed));
            if !spared {
                return self.remove(self.hand);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: impl Into<String>) -> Bytes {
        Bytes::from(text.into())
    }

    #[test]
    fn fill_with_a_ticket_from_before_a_put_is_refused() {
        let cache = RowCache::new(1 << 20);
        let ticket = cache.ticket(b"k");
        // The reader misses in the memtable here and reads the old cell. Then the checkpointer writes and caches a new
        // one.
        cache.put(bytes("k"), bytes("new"));
        cache.fill(bytes("k"), bytes("old"), ticket);
        assert_eq!(cache.get(b"k"), Some(bytes("new")));
        let late = cache.ticket(b"k");
        cache.clear();
        cache.fill(bytes("k"), bytes("old"), late);
        assert_eq!(cache.get(b"k"), None);
        cache.fill(bytes("k"), bytes("now"), cache.ticket(b"k"));
        assert_eq!(cache.get(b"k"), Some(bytes("now")));
    }

    #[test]
    fn batch_lookup_equals_single_lookups() {
        let cache = RowCache::new(1 << 20);
        let keys: Vec<_> = (0..100).map(|key| bytes(format!("{key}"))).collect();
        for key in keys.iter().step_by(2) {
            cache.put(key.clone(), key.clone());
        }
        let mut cells = vec![None; keys.len()];
        cells[8] = Some(bytes("newer"));
        cache.get_all(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>(), &mut cells);
        for (position, (key, cell)) in keys.iter().zip(cells).enumerate() {
            assert_eq!(cell, if position == 8 { Some(bytes("newer")) } else { cache.get(key) }, "{position}");
        }
    }

    #[test]
    fn cache_stays_within_its_bytes_and_keeps_used_cells() {
        let cache = RowCache::new(64 * 10 * (ENTRY_OVERHEAD + 20));
        cache.put(bytes("hot"), bytes("cell"));
        for round in 0..5_000 {
            assert!(cache.get(b"hot").is_some(), "round {round}");
            let key = bytes(format!("{round:010}"));
            cache.fill(key.clone(), bytes("0123456789"), cache.ticket(&key));
            assert!(cache.shards.iter().all(|shard| shard.read().bytes <= shard.read().bytes_max));
        }
        assert!(cache.bytes() > 64 * 5 * (ENTRY_OVERHEAD + 20), "the capacity is used");
        cache.resize(64 * 5 * (ENTRY_OVERHEAD + 20));
        assert!(cache.bytes() <= 64 * 5 * (ENTRY_OVERHEAD + 20) && cache.get(b"hot").is_some());
        cache.resize(64 * 10 * (ENTRY_OVERHEAD + 20));
        cache.put(bytes("late"), bytes("cell"));
        assert_eq!((cache.get(b"late"), cache.get(b"hot")), (Some(bytes("cell")), Some(bytes("cell"))));
        cache.put(bytes("hot"), Bytes::from(vec![0; 1 << 20]));
        assert!(cache.get(b"hot").is_none(), "too large to cache, and the old cell must be removed too");
    }
}
