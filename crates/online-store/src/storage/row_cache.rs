//! The row cache: recently read or written cells, bounded in bytes. The stores of a node share it, so that its memory goes
//! to the replicas that are read, and not to followers.
//!
//! Apply makes decisions based on cells that it reads here, so a stale cell would cause a wrong state, not only a wrong
//! response. The invariant is: if a key is not in the memtable, its cached cell equals that on disk. Two rules
//! ensure it.
//!
//! - The checkpointer, the only writer of the disk, puts the cells that it has written here *before* the memtable drops
//!   them.
//! - A reader that found the key neither in the memtable nor here fills the cache only with a [`Ticket`] that it took
//!   *before* the lookup in the memtable. Every put and clear invalidates earlier tickets. Suppose a reader
//!   has read an old cell from disk. If the newer cell was in the memtable at the lookup, the reader found it there
//!   and fills nothing. If not, the newer cell is put here after the ticket was taken. If that happens before the fill,
//!   the ticket is invalid; if after, it replaces the old cell. In between, the newer cell is in the memtable, which
//!   every reader checks first.
//!
//! Eviction uses the clock algorithm: a cell that was read stays for some passes of the hand. Only reads evict, so an ingest
//! or a load leaves the hot records in the cache.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};

use ahash::RandomState;
use bytes::Bytes;
use hashbrown::HashTable;
use parking_lot::RwLock;

use crate::storage::LOOKUP_BATCH_KEYS;

/// A set of shards is one bit for each in a `u64`.
const SHARDS: usize = u64::BITS as usize;
/// What an entry takes besides its key and cell, in its table and in the allocator.
const ENTRY_OVERHEAD: usize = 200;
/// How many passes of the hand a cell survives after it was written, read from disk, and found here.
const PASSES_WRITTEN: u8 = 0;
const PASSES_FILLED: u8 = 1;
const PASSES_FOUND: u8 = 2;
/// The hand's step. It is odd, so the hand visits every bucket, and long, so that no part of the table gets crowded.
const HAND_STEP: usize = 0x9e37_79b9;

/// A cache for the cells of any number of stores.
#[derive(Debug)]
pub struct RowCache {
    shards: Vec<RwLock<Shard>>,
    /// Counts the writes to each shard.
    generations: Vec<AtomicU64>,
    hasher: RandomState,
    next_owner: AtomicU32,
}

impl RowCache {
    /// Creates an empty cache. Those who choose keys should not know `seed`.
    pub fn new(bytes_max: usize, seed: u64) -> Arc<Self> {
        let shard = || RwLock::new(Shard { bytes_max: bytes_max / SHARDS, ..Shard::default() });
        Arc::new(Self {
            shards: std::iter::repeat_with(shard).take(SHARDS).collect(),
            generations: std::iter::repeat_with(AtomicU64::default).take(SHARDS).collect(),
            hasher: RandomState::with_seeds(seed, !seed, seed.rotate_left(21), seed.rotate_left(42)),
            next_owner: AtomicU32::new(0),
        })
    }

    /// Changes the size, and evicts what no longer fits.
    pub fn resize(&self, bytes_max: usize) {
        self.shards.iter().for_each(|shard| shard.write().resize(bytes_max / SHARDS));
    }

    /// The memory of the cached cells.
    pub fn bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.read().bytes).sum()
    }
}

/// Where a store's key belongs.
#[derive(Debug, Clone, Copy)]
struct Place {
    owner: u32,
    hash: u32,
}

impl Place {
    fn shard(self) -> usize {
        self.hash as usize % SHARDS
    }

    /// A table uses the lowest and the highest bits.
    fn table_hash(self) -> u64 {
        u64::from(self.hash) << 32 | (u64::from(self.hash) / SHARDS as u64)
    }
}

/// Allows a reader to fill the cache with a key, unless that key's shard was written meanwhile.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    place: Place,
    generation: u64,
}

/// The cells of one store in a [`RowCache`].
#[derive(Debug)]
pub(crate) struct CachedRows {
    cache: Arc<RowCache>,
    /// Cells of earlier owners are never found again, and stay until they are evicted.
    owner: AtomicU32,
}

impl CachedRows {
    pub(crate) fn new(cache: Arc<RowCache>) -> Self {
        Self { owner: cache.next_owner.fetch_add(1, Relaxed).into(), cache }
    }

    pub(crate) fn clear(&self) {
        self.owner.store(self.cache.next_owner.fetch_add(1, Relaxed), Release);
    }

    fn place(&self, key: &[u8]) -> Place {
        let owner = self.owner.load(Acquire);
        Place { owner, hash: self.cache.hasher.hash_one((owner, key)) as u32 }
    }

    pub(crate) fn ticket(&self, key: &[u8]) -> Ticket {
        let place = self.place(key);
        Ticket { place, generation: self.cache.generations[place.shard()].load(Acquire) }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        let place = self.place(key);
        self.cache.shards[place.shard()].read().find(place, key).map(Entry::read)
    }

    /// Looks up those of at most [`LOOKUP_BATCH_KEYS`] keys that have no cell yet.
    ///
    /// A lock or a reference count makes the processor wait for all earlier memory accesses. So none is between two lookups.
    pub(crate) fn get_all(&self, keys: &[&[u8]], cells: &mut [Option<Bytes>]) {
        assert!(keys.len() <= LOOKUP_BATCH_KEYS);
        let (mut places, mut wanted) = ([None; LOOKUP_BATCH_KEYS], 0_u64);
        for ((place, key), _) in places.iter_mut().zip(keys).zip(&*cells).filter(|(_, cell)| cell.is_none()) {
            wanted |= 1 << place.insert(self.place(key)).shard();
        }
        // In ascending order. A writer holds only one lock.
        let (mut held, mut left) = (Vec::with_capacity(wanted.count_ones() as usize), wanted);
        while left != 0 {
            held.push(self.cache.shards[left.trailing_zeros() as usize].read());
            left &= left - 1;
        }
        let mut entries = [None; LOOKUP_BATCH_KEYS];
        for ((entry, key), place) in entries.iter_mut().zip(keys).zip(places) {
            let Some(place) = place else { continue };
            *entry = held[(wanted & ((1 << place.shard()) - 1)).count_ones() as usize].find(place, key);
        }
        // Loads the reference counts.
        black_box(entries[..keys.len()].iter().flatten().filter(|entry| entry.pair.is_unique()).count());
        for (cell, entry) in cells.iter_mut().zip(entries).filter(|(cell, _)| cell.is_none()) {
            *cell = entry.map(Entry::read);
        }
    }

    /// Caches a cell that a reader has found on disk.
    pub(crate) fn fill(&self, key: &[u8], cell: &[u8], Ticket { place, generation }: Ticket) {
        let entry = Entry::new(place, key, cell, PASSES_FILLED);
        let mut shard = self.cache.shards[place.shard()].write();
        if self.cache.generations[place.shard()].load(Acquire) == generation {
            shard.remove(place, key);
            shard.insert(entry);
        }
    }

    /// Caches a cell that was written to disk, if its key is cached or there is room.
    pub(crate) fn put(&self, key: &[u8], cell: &[u8]) {
        self.write(key, Some(cell), true);
    }

    /// Like [`Self::put`], but only if the key is cached.
    pub(crate) fn replace(&self, key: &[u8], cell: &[u8]) {
        self.write(key, Some(cell), false);
    }

    pub(crate) fn remove(&self, key: &[u8]) {
        self.write(key, None, false);
    }

    fn write(&self, key: &[u8], cell: Option<&[u8]>, may_add: bool) {
        let place = self.place(key);
        let mut shard = self.cache.shards[place.shard()].write();
        self.cache.generations[place.shard()].fetch_add(1, Release);
        let passes = shard.remove(place, key).map(|old| old.passes.into_inner());
        let Some(cell) = cell else { return };
        let has_room = shard.bytes + key.len() + cell.len() + ENTRY_OVERHEAD <= shard.bytes_max;
        if let Some(passes) = passes.or((may_add && has_room).then_some(PASSES_WRITTEN)) {
            shard.insert(Entry::new(place, key, cell, passes));
        }
    }
}

#[derive(Debug)]
struct Entry {
    /// The key and then the cell, so that comparing the key also loads the start of the cell.
    pair: Bytes,
    key_len: u32,
    place: Place,
    passes: AtomicU8,
}

impl Entry {
    fn new(place: Place, key: &[u8], cell: &[u8], passes: u8) -> Self {
        let key_len = u32::try_from(key.len()).expect("a key is short");
        Self { pair: [key, cell].concat().into(), key_len, place, passes: passes.into() }
    }

    fn is_for(&self, place: Place, key: &[u8]) -> bool {
        self.place.owner == place.owner && self.pair[..self.key_len as usize] == *key
    }

    fn bytes(&self) -> usize {
        self.pair.len() + ENTRY_OVERHEAD
    }

    fn read(&self) -> Bytes {
        self.passes.store(PASSES_FOUND, Relaxed);
        self.pair.slice(self.key_len as usize..)
    }
}

#[derive(Debug, Default)]
struct Shard {
    entries: HashTable<Entry>,
    /// The bucket at which the last eviction has ended.
    hand: usize,
    bytes: usize,
    bytes_max: usize,
}

impl Shard {
    fn find(&self, place: Place, key: &[u8]) -> Option<&Entry> {
        self.entries.find(place.table_hash(), |entry| entry.is_for(place, key))
    }

    /// The entry's key must not be there.
    fn insert(&mut self, entry: Entry) {
        let Some(left) = self.bytes_max.checked_sub(entry.bytes()) else { return };
        self.evict_down_to(left);
        self.bytes += entry.bytes();
        self.entries.insert_unique(entry.place.table_hash(), entry, |it| it.place.table_hash());
    }

    fn remove(&mut self, place: Place, key: &[u8]) -> Option<Entry> {
        let (entry, _) = self.entries.find_entry(place.table_hash(), |entry| entry.is_for(place, key)).ok()?.remove();
        self.bytes -= entry.bytes();
        Some(entry)
    }

    fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.evict_down_to(bytes_max);
    }

    fn evict_down_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            // Or the hand would pass mostly empty buckets.
            if self.entries.len() < self.entries.num_buckets() / 8 {
                self.entries.shrink_to_fit(|it| it.place.table_hash());
            }
            self.hand = self.hand.wrapping_add(HAND_STEP) % self.entries.num_buckets();
            let Ok(mut bucket) = self.entries.get_bucket_entry(self.hand) else { continue };
            match bucket.get_mut().passes.get_mut() {
                0 => self.bytes -= bucket.remove().0.bytes(),
                passes => *passes -= 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: &[u8] = b"0123456789";
    /// Of an entry with [`key`] and [`ROW`].
    const ENTRY_BYTES: usize = ENTRY_OVERHEAD + 20;

    fn key(number: usize) -> Vec<u8> {
        format!("{number:010}").into()
    }

    fn stores<const N: usize>(entries: usize) -> [CachedRows; N] {
        let cache = RowCache::new(entries * ENTRY_BYTES, 1);
        std::array::from_fn(|_| CachedRows::new(Arc::clone(&cache)))
    }

    /// Returns whether the key was cached.
    fn read(rows: &CachedRows, key: &[u8]) -> bool {
        rows.get(key).ok_or_else(|| rows.fill(key, ROW, rows.ticket(key))).is_ok()
    }

    #[test]
    fn fill_with_a_ticket_from_before_a_put_is_refused() {
        let [rows] = stores(1_000);
        let ticket = rows.ticket(b"k");
        // The reader misses in the memtable here and reads the old cell. Then the checkpointer writes and caches a new
        // one.
        rows.put(b"k", b"new");
        rows.fill(b"k", b"old", ticket);
        assert_eq!(rows.get(b"k"), Some("new".into()));
        let late = rows.ticket(b"k");
        rows.clear();
        rows.fill(b"k", b"old", late);
        assert_eq!(rows.get(b"k"), None);
        rows.fill(b"k", b"now", rows.ticket(b"k"));
        assert_eq!(rows.get(b"k"), Some("now".into()));
    }

    #[test]
    fn stores_do_not_see_each_others_cells() {
        let [one, other] = stores(1_000);
        one.put(b"k", b"one");
        assert_eq!(other.get(b"k"), None);
        other.put(b"k", b"other");
        assert_eq!([one.get(b"k"), other.get(b"k")], [Some("one".into()), Some("other".into())]);
        one.clear();
        one.remove(b"k");
        assert_eq!([one.get(b"k"), other.get(b"k")], [None, Some("other".into())]);
    }

    #[test]
    fn a_leader_that_is_read_gets_the_memory_of_followers() {
        let [leader, follower] = stores(20_000);
        (0..30_000).for_each(|number| follower.put(&key(number), ROW));
        let hits = || (0..15_000).filter(|number| read(&leader, &key(*number))).count();
        assert_eq!([hits(), hits()], [0, 15_000]);
    }

    #[test]
    fn batch_lookup_equals_single_lookups() {
        let [rows] = stores(1_000);
        let keys: Vec<_> = (0..LOOKUP_BATCH_KEYS).map(key).collect();
        keys.iter().step_by(2).for_each(|key| rows.put(key, key));
        let mut cells = vec![None; keys.len()];
        cells[8] = Some("newer".into());
        rows.get_all(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>(), &mut cells);
        for (position, (key, cell)) in keys.iter().zip(cells).enumerate() {
            assert_eq!(cell, if position == 8 { Some("newer".into()) } else { rows.get(key) }, "{position}");
        }
    }

    #[test]
    fn cache_stays_within_its_bytes_and_keeps_used_cells() {
        let [rows] = stores(SHARDS * 100);
        rows.put(b"hot", b"cell");
        for round in 0..50_000 {
            assert!(rows.get(b"hot").is_some(), "round {round}");
            read(&rows, &key(round));
            assert!(rows.cache.bytes() <= SHARDS * 100 * ENTRY_BYTES);
        }
        assert!(rows.cache.bytes() > SHARDS * 90 * ENTRY_BYTES, "the capacity is used");
        rows.cache.resize(SHARDS * 50 * ENTRY_BYTES);
        assert!(rows.cache.bytes() <= SHARDS * 50 * ENTRY_BYTES && rows.get(b"hot").is_some());
        rows.cache.resize(SHARDS * 100 * ENTRY_BYTES);
        rows.put(b"late", b"cell");
        assert_eq!([rows.get(b"late"), rows.get(b"hot")], [Some("cell".into()), Some("cell".into())]);
        rows.put(b"hot", &vec![0; 1 << 20]);
        assert!(rows.get(b"hot").is_none(), "too large to cache, and the old cell must be removed too");
        rows.cache.resize(0);
        assert_eq!(rows.cache.bytes(), 0);
    }
}
