//! Merges the keys of several reads into one part for each shard, and gives each read its rows.
//!
//! A record that several reads ask for is requested once. However hot a record is, its shard reads it once for each request.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{Hash, Hasher};
use std::mem::take;
use std::sync::Arc;

use granary_proto::internal::{Projection, RecordKey, RowResult, ShardReadRequest, ShardRows};
use granary_types::ShardId;

use crate::Consistency;
use crate::leader_check::LogicalTime;

/// A shard returns about so many bytes of rows for each requested key, but at least [`PART_BYTES_MIN`]. It defers the further keys, so that
/// a read that is too large is refused before it fills the memory of the nodes or the router.
const BYTES_PER_KEY: usize = 4 << 10;
const PART_BYTES_MIN: usize = 2 << 20;

/// A record to read from a shard.
#[derive(Debug)]
pub(crate) struct ShardKey {
    pub(crate) shard: ShardId,
    pub(crate) key: RecordKey,
    /// `None` for all features.
    pub(crate) projection: Option<Arc<Projection>>,
}

/// The keys that one caller reads from one node or one shard.
#[derive(Debug)]
pub(crate) struct KeysToRead {
    pub(crate) keys: Vec<ShardKey>,
    /// When the read began, if the votes in other responses may confirm its leaders.
    pub(crate) began: Option<LogicalTime>,
}

impl KeysToRead {
    fn by_shard(&self) -> impl Iterator<Item = &[ShardKey]> {
        self.keys.chunk_by(|one, other| one.shard == other.shard)
    }
}

/// Keys are equal if one row answers both.
struct SameRead<'a>(&'a ShardKey);

impl Hash for SameRead<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u64::from(self.0.key.feature_group) << 32 | u64::from(self.0.key.reader));
        state.write(&self.0.key.record);
    }
}

impl PartialEq for SameRead<'_> {
    fn eq(&self, Self(other): &Self) -> bool {
        (self.0.shard, &self.0.key, &self.0.projection) == (other.shard, &other.key, &other.projection)
    }
}

impl Eq for SameRead<'_> {}

/// The row of a key, and the index that its shard had applied.
#[derive(Debug, Clone)]
pub(crate) struct AppliedRow {
    pub(crate) row: RowResult,
    pub(crate) applied_index: u64,
}

/// The requests for the keys of several reads.
#[derive(Debug, Default)]
pub(super) struct MergedReads {
    /// One for each shard.
    pub(super) parts: Vec<ShardReadRequest>,
    /// For each part, when the newest of its reads began; `None` if its leader must ask the majority itself.
    pub(super) began: Vec<Option<LogicalTime>>,
    pub(super) places: Places,
}

/// Where the row is for each key of each read, in their order.
#[derive(Debug, Default)]
pub(super) struct Places(Vec<Place>);

#[derive(Debug, Clone, Copy)]
enum Place {
    /// The index of its part, and its index in that part.
    InPart(usize, usize),
    /// The index of an earlier key for the same record.
    SameAs(usize),
}

impl MergedReads {
    pub(super) fn of(consistency: &Consistency, reads: &[KeysToRead]) -> Self {
        let (mut merged, count) = (Self::default(), reads.iter().map(|read| read.keys.len()).sum());
        merged.places.0.reserve_exact(count);
        // The shard of each part, in ascending order, and the number of its keys.
        let mut shards: Vec<(ShardId, usize)> = Vec::new();
        let by_shard = |read| KeysToRead::by_shard(read).map(move |keys| (keys, read.began));
        for (keys, _) in reads.iter().flat_map(by_shard) {
            let shard = keys[0].shard;
            match shards.binary_search_by_key(&shard, |(shard, _)| *shard) {
                Ok(known) => shards[known].1 += keys.len(),
                Err(place) => shards.insert(place, (shard, keys.len())),
            }
        }
        let part =
            |(shard, keys): &_| ShardReadRequest { keys: Vec::with_capacity(*keys), ..consistency.request(*shard) };
        (merged.parts, merged.began) =
            (shards.iter().map(part).collect(), vec![Some(LogicalTime::default()); shards.len()]);
        let mut index_by_key = HashMap::with_capacity_and_hasher(count, ahash::RandomState::default());
        let are_whole = reads.iter().flat_map(|read| &read.keys).all(|key| key.projection.is_none());
        for (keys, began) in reads.iter().flat_map(by_shard) {
            let part = shards.partition_point(|(shard, _)| *shard < keys[0].shard);
            merged.began[part] = merged.began[part].zip(began).map(|(one, other)| one.max(other));
            for key in keys {
                let ShardKey { key: record, projection, .. } = key;
                let ordinals = projection.as_ref().map_or(&[][..], |projection| &projection.ordinals);
                let request = &mut merged.parts[part];
                let place = match index_by_key.entry(SameRead(key)) {
                    Entry::Occupied(known) => {
                        let (index, first): (usize, usize) = *known.get();
                        request.keys[index].repeats += 1;
                        Place::SameAs(first)
                    }
                    Entry::Vacant(new) => {
                        let index = add_key(request, record, (!are_whole).then_some(ordinals));
                        new.insert((index, merged.places.0.len()));
                        Place::InPart(part, index)
                    }
                };
                merged.places.0.push(place);
            }
        }
        for part in &mut merged.parts {
            part.row_bytes_max = PART_BYTES_MIN.max(BYTES_PER_KEY * part.keys.len()) as u64;
        }
        merged
    }
}

/// Returns the index of the key. `ordinals` is `None` in a request for whole rows.
fn add_key(part: &mut ShardReadRequest, key: &RecordKey, ordinals: Option<&[u32]>) -> usize {
    if let Some(ordinals) = ordinals {
        let known = part.projections.iter().rposition(|known| known.ordinals == ordinals).unwrap_or_else(|| {
            part.projections.push(Projection { ordinals: ordinals.to_vec() });
            part.projections.len() - 1
        });
        part.key_projection.push(u32::try_from(known).expect("at most one projection for each key"));
    }
    part.keys.push(key.clone());
    part.keys.len() - 1
}

impl Places {
    /// The row of each key of each read, in their order; `None` where the part has no response.
    pub(super) fn rows(&self, mut responses: Vec<Option<ShardRows>>) -> Vec<Option<AppliedRow>> {
        let mut rows: Vec<Option<AppliedRow>> = Vec::with_capacity(self.0.len());
        for place in &self.0 {
            rows.push(match *place {
                Place::InPart(part, index) => responses[part]
                    .as_mut()
                    .map(|it| AppliedRow { row: take(&mut it.rows[index]), applied_index: it.applied_index }),
                Place::SameAs(first) => rows[first].clone(),
            });
        }
        rows
    }
}
