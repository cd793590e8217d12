//! Deduplication of writes: remembers the ids of recently accepted writes, so that a retry has no effect.
//!
//! An id is here the key of a write's [`Idempotency`], in which the router has combined the caller's write id with
//! feature group, record and principal.
//!
//! The ids are part of the replicated state, so which ones are remembered depends on the entries alone. An id is
//! forgotten when newer writes displace it, by their number or by the distance of their stamps, never by a clock. But
//! stamps come from the leaders' clocks, and a new leader's clock may be far ahead. So age alone never empties the
//! window: the newest ids stay however old they seem.

use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;

use ahash::RandomState;
use bytes::{Buf, BufMut, Bytes};
use granary_types::{Idempotency, WriteStamp};
use hashbrown::HashTable;

/// The index consists of this many tables. Each of them grows, and rehashes after many removals, on its own. With a
/// single table of a million ids, that stopped apply for a quarter of a second.
const TABLES: usize = 64;
/// Ids are stored by age in chunks that snapshots share: pinning a snapshot of a million ids copies a few hundred
/// pointers.
const CHUNK_LEN: usize = 4_096;
pub(super) const WIRE_LEN: usize = 16 + 8 + 8;

// How long ids are remembered is part of the state machine: replicas that disagree about it diverge (RG-2). To change
// any of these is to change the format of the state, for all replicas of a shard at the same entry.

/// The most ids that are remembered.
const RECENT_MAX: usize = 1_000_000;
/// How many of the newest ids are remembered whatever their age.
const RECENT_KEPT_MIN: usize = 100_000;
/// How far an id's stamp may be behind the newest one, in nanoseconds, before the id is forgotten.
const RECENT_AGE_NANOS: u64 = 10 * 60 * 1_000_000_000;

/// The bounds of the window. Configurable only so that tests can fill a small one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DedupWindow {
    /// The most ids that are remembered.
    pub count_max: usize,
    /// How many of the newest ids are remembered whatever their age.
    pub kept_min: usize,
    /// How far an id's stamp may be behind the newest one, in nanoseconds.
    pub age_nanos: u64,
}

impl DedupWindow {
    /// The window of all shards.
    pub const OF_FORMAT: Self = Self { count_max: RECENT_MAX, kept_min: RECENT_KEPT_MIN, age_nanos: RECENT_AGE_NANOS };

    /// Whether `len` ids are too many when the oldest is `age_nanos` older than the newest.
    fn is_exceeded(self, len: usize, age_nanos: u64) -> bool {
        len > self.count_max || (len > self.kept_min && age_nanos > self.age_nanos)
    }
}

/// An accepted write, in 32 bytes.
#[derive(Debug, Clone, Copy)]
struct Accepted {
    id: u128,
    content_hash: u64,
    stamp: WriteStamp,
}

type Chunk = Arc<Vec<Accepted>>;

/// What the window knows of a write whose id it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KnownId {
    /// The write was accepted with this stamp.
    Retry(WriteStamp),
    /// A write with other content was accepted.
    Reused,
}

/// The ids and stamps of recently accepted writes.
#[derive(Debug, Default)]
pub(crate) struct RecentWrites {
    index: IdIndex,
    oldest_first: DedupSnapshot,
}

/// Finds an id's number in the window. Takes a few bytes for each id, because the window has the id itself.
#[derive(Debug)]
struct IdIndex {
    hasher: RandomState,
    tables: Vec<HashTable<IndexEntry>>,
}

#[derive(Debug, Clone, Copy)]
struct IndexEntry {
    /// A part of the id's hash, which a table needs for lookups and to grow.
    hash: u32,
    /// The id's number, see [`DedupSnapshot::by_number`].
    number: u32,
}

impl IndexEntry {
    /// The hash for a table, which uses the lowest and the highest bits.
    fn table_hash(self) -> u64 {
        u64::from(self.hash) << 32 | u64::from(self.hash)
    }
}

impl Default for IdIndex {
    fn default() -> Self {
        Self { hasher: RandomState::new(), tables: vec![HashTable::new(); TABLES] }
    }
}

impl IdIndex {
    /// The table of an id, and the id's entry there.
    fn entry(&self, id: u128, number: u32) -> (usize, IndexEntry) {
        let hash = self.hasher.hash_one(id);
        let [high, low] = [hash >> 32, hash & u64::from(u32::MAX)].map(|half| u32::try_from(half).expect("32 bits"));
        (high as usize % TABLES, IndexEntry { hash: low, number })
    }

    /// The number of an id. `is_it` checks whether a number belongs to the id.
    fn find(&self, id: u128, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let (table, wanted) = self.entry(id, 0);
        let found = self.tables[table].find(wanted.table_hash(), |it| it.hash == wanted.hash && is_it(it.number));
        found.map(|entry| entry.number)
    }

    fn insert(&mut self, id: u128, number: u32) {
        let (table, entry) = self.entry(id, number);
        self.tables[table].insert_unique(entry.table_hash(), entry, |it| it.table_hash());
    }

    fn remove(&mut self, id: u128, number: u32) {
        let (table, entry) = self.entry(id, number);
        if let Ok(found) = self.tables[table].find_entry(entry.table_hash(), |it| it.number == number) {
            found.remove();
        }
    }
}

/// The contents of the window at one moment, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct DedupSnapshot {
    /// All but the last are full.
    chunks: VecDeque<Chunk>,
    /// How many ids of the first chunk are forgotten.
    skipped: usize,
    /// The number of the first id of the first chunk. Numbers increase by one and wrap around.
    first: u32,
}

impl RecentWrites {
    /// `None` if no accepted write has the id.
    pub(crate) fn look_up(&self, write: Idempotency) -> Option<KnownId> {
        let Accepted { content_hash, stamp, .. } = self.accepted(write.key)?;
        Some(if content_hash == write.content_hash { KnownId::Retry(stamp) } else { KnownId::Reused })
    }

    fn accepted(&self, id: u128) -> Option<Accepted> {
        let number = self.index.find(id, |number| self.oldest_first.by_number(number).id == id)?;
        Some(self.oldest_first.by_number(number))
    }

    /// Prefetches ids that are looked up next. This changes nothing but is faster, because the processor then waits for
    /// several cache misses at a time.
    pub(crate) fn prefetch(&self, ids: &[u128]) {
        ids.iter().for_each(|id| _ = black_box(self.accepted(*id)));
    }

    /// Remembers an accepted write, which must be unknown and have the latest stamp, and forgets those outside the
    /// window.
    pub(crate) fn insert(&mut self, write: Idempotency, stamp: WriteStamp, window: DedupWindow) {
        self.push(Accepted { id: write.key, content_hash: write.content_hash, stamp });
        self.forget_while(|len, oldest| window.is_exceeded(len, stamp.0.saturating_sub(oldest.0)));
    }

    /// Remembers those of the encoded writes that are unknown, and later than all known writes.
    pub(crate) fn extend_from_wire(&mut self, mut bytes: Bytes, window: DedupWindow) {
        while bytes.len() >= WIRE_LEN {
            let (key, content_hash, stamp) = (bytes.get_u128(), bytes.get_u64(), WriteStamp(bytes.get_u64()));
            let newest = self.oldest_first.chunks.back().and_then(|chunk| chunk.last());
            if newest.is_none_or(|newest| newest.stamp < stamp) && self.accepted(key).is_none() {
                self.insert(Idempotency { key, content_hash }, stamp, window);
            }
        }
    }

    /// Forgets the ids of writes before a stamp, except for the newest `keep`.
    pub(crate) fn forget(&mut self, keep: u64, before: WriteStamp) {
        self.forget_while(|len, oldest| len as u64 > keep && oldest < before);
    }

    /// Forgets the oldest id while a condition on the number of ids and on its stamp holds.
    fn forget_while(&mut self, condition: impl Fn(usize, WriteStamp) -> bool) {
        while let Some(Accepted { id, stamp: oldest, .. }) = self.oldest_first.front() {
            if !condition(self.len(), oldest) {
                break;
            }
            self.index.remove(id, self.oldest_first.front_number());
            self.oldest_first.pop();
        }
    }

    fn push(&mut self, write: Accepted) {
        let number = self.oldest_first.push(write);
        self.index.insert(write.id, number);
    }

    pub(crate) fn len(&self) -> usize {
        self.oldest_first.len()
    }

    /// The current contents. Cheap, because the chunks are shared.
    pub(crate) fn snapshot(&self) -> DedupSnapshot {
        self.oldest_first.clone()
    }

    /// `None` when the bytes are truncated, an id occurs twice or stamps do not increase.
    pub(crate) fn from_wire(mut bytes: Bytes) -> Option<Self> {
        if !bytes.len().is_multiple_of(WIRE_LEN) {
            return None;
        }
        let mut recent = Self::default();
        let mut last = None;
        while bytes.has_remaining() {
            let (id, content_hash, stamp) = (bytes.get_u128(), bytes.get_u64(), WriteStamp(bytes.get_u64()));
            if recent.accepted(id).is_some() || last >= Some(stamp) {
                return None;
            }
            recent.push(Accepted { id, content_hash, stamp });
            last = Some(stamp);
        }
        Some(recent)
    }
}

impl DedupSnapshot {
    fn len(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) * CHUNK_LEN;
        full + self.chunks.back().map_or(0, |last| last.len()) - self.skipped
    }

    /// Returns the id's number.
    fn push(&mut self, write: Accepted) -> u32 {
        if self.chunks.back().is_none_or(|chunk| chunk.len() == CHUNK_LEN) {
            self.chunks.push_back(Arc::default());
        }
        let number = self.first.wrapping_add(number_of(self.skipped + self.len()));
        let chunk = self.chunks.back_mut().expect("pushed above");
        // Copies the chunk once if a snapshot shares it.
        Arc::make_mut(chunk).push(write);
        number
    }

    /// The id with a number that is in the window.
    fn by_number(&self, number: u32) -> Accepted {
        let position = number.wrapping_sub(self.first) as usize;
        self.chunks[position / CHUNK_LEN][position % CHUNK_LEN]
    }

    fn front(&self) -> Option<Accepted> {
        self.chunks.front()?.get(self.skipped).copied()
    }

    fn front_number(&self) -> u32 {
        self.first.wrapping_add(number_of(self.skipped))
    }

    fn pop(&mut self) {
        self.skipped += 1;
        if self.chunks.front().is_some_and(|chunk| chunk.len() == self.skipped) {
            self.chunks.pop_front();
            self.first = self.first.wrapping_add(number_of(self.skipped));
            self.skipped = 0;
        }
    }

    /// Ids, content hashes and stamps, oldest first, big endian.
    pub(crate) fn to_wire(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.chunks.len() * CHUNK_LEN * WIRE_LEN);
        for Accepted { id, content_hash, stamp } in self.chunks.iter().flat_map(|chunk| chunk.iter()).skip(self.skipped)
        {
            out.put_u128(*id);
            out.put_u64(*content_hash);
            out.put_u64(stamp.0);
        }
        out.into()
    }
}

fn number_of(count: usize) -> u32 {
    u32::try_from(count).expect("a window of far fewer ids")
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: DedupWindow = DedupWindow { count_max: 5_000, kept_min: 100, age_nanos: 1_000_000 };

    fn write(key: u128) -> Idempotency {
        Idempotency { key, content_hash: 5 }
    }

    impl RecentWrites {
        fn stamp_of(&self, id: u128) -> Option<WriteStamp> {
            self.accepted(id).map(|accepted| accepted.stamp)
        }
    }

    #[test]
    fn an_id_with_other_content_is_no_retry_also_after_a_snapshot() {
        let mut recent = RecentWrites::default();
        recent.insert(write(1), WriteStamp(7), WINDOW);
        let restored = RecentWrites::from_wire(recent.snapshot().to_wire()).expect("own bytes");
        assert_eq!(restored.look_up(write(1)), Some(KnownId::Retry(WriteStamp(7))));
        assert_eq!(restored.look_up(Idempotency { key: 1, content_hash: 6 }), Some(KnownId::Reused));
        assert_eq!(restored.look_up(write(2)), None);
    }

    #[test]
    fn ids_are_forgotten_by_count_and_by_age() {
        let mut recent = RecentWrites::default();
        for stamp in 1..=12_000_u64 {
            recent.insert(write(u128::from(stamp)), WriteStamp(stamp), WINDOW);
        }
        assert_eq!(recent.len(), 5_000);
        assert_eq!(recent.stamp_of(7_000), None);
        assert_eq!(recent.stamp_of(7_001), Some(WriteStamp(7_001)));
        recent.insert(write(99), WriteStamp(1_010_000), WINDOW);
        assert_eq!(recent.stamp_of(9_999), None);
        assert_eq!(recent.stamp_of(10_000), Some(WriteStamp(10_000)));
    }

    #[test]
    fn only_old_ids_beyond_the_budget_are_forgotten_for_memory() {
        let mut recent = RecentWrites::default();
        (1..=100).for_each(|stamp| recent.insert(write(u128::from(stamp)), WriteStamp(stamp), WINDOW));
        recent.forget(10, WriteStamp(41));
        assert_eq!((recent.len(), recent.stamp_of(41)), (60, Some(WriteStamp(41))));
        recent.forget(10, WriteStamp(1_000));
        assert_eq!((recent.len(), recent.stamp_of(90)), (10, None));
    }

    #[test]
    fn numbers_wrap_around() {
        let first = u32::MAX - 7_000;
        let mut recent = RecentWrites {
            oldest_first: DedupSnapshot { first, ..DedupSnapshot::default() },
            ..RecentWrites::default()
        };
        for stamp in 1..=20_000_u64 {
            recent.insert(write(u128::from(stamp)), WriteStamp(stamp), WINDOW);
            let oldest = stamp.saturating_sub(4_999).max(1);
            assert_eq!(recent.stamp_of(u128::from(oldest)), Some(WriteStamp(oldest)));
            assert_eq!(recent.stamp_of(u128::from(oldest - 1)), None);
        }
        assert_eq!(recent.index.tables.iter().map(HashTable::len).sum::<usize>(), 5_000);
    }

    #[test]
    fn newest_ids_stay_after_a_jump_of_the_stamps() {
        let mut recent = RecentWrites::default();
        for stamp in 1..=1_000_u64 {
            recent.insert(write(u128::from(stamp)), WriteStamp(stamp), WINDOW);
        }
        let jumped = WriteStamp(3_600_000_000_000);
        recent.insert(write(5_000), jumped, WINDOW);
        assert_eq!(recent.len(), 100);
        assert_eq!(recent.stamp_of(901), None);
        assert_eq!(recent.stamp_of(902), Some(WriteStamp(902)));
        assert_eq!(recent.stamp_of(5_000), Some(jumped));
    }

    #[test]
    fn snapshot_does_not_change_and_survives_encoding() {
        let mut recent = RecentWrites::default();
        for stamp in 1..=9_000_u64 {
            recent.insert(write(u128::from(stamp)), WriteStamp(stamp), WINDOW);
        }
        let snapshot = recent.snapshot();
        let before = snapshot.to_wire();
        recent.insert(write(1), WriteStamp(9_001), WINDOW);
        assert_eq!(snapshot.to_wire(), before);
        let restored = RecentWrites::from_wire(before.clone()).expect("own bytes");
        assert_eq!(restored.snapshot().to_wire(), before);
        assert_eq!(restored.len(), 5_000);
        assert!(RecentWrites::from_wire(before.slice(1..)).is_none());
    }
}
