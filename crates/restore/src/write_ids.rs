//! The ids of recent writes, by which a restored shard recognises the retry of a write from before the restore.
//!
//! An id does not say to which slot it belongs. So a new shard gets the ids of all old shards with which it shares a slot.

use bytes::{Buf, BufMut, Bytes};

/// An idempotency key, a hash of the content and a stamp, as in `ShardControlState.recent_writes`.
const WIRE_LEN: usize = 32;
/// The most ids of all old shards, and of all new shards. They take 128 MiB.
const IDS_MAX: usize = 4 << 20;
/// An id without a content hash was chosen by a router, which retries only for the time of one request.
const ROUTER_RETRY_NANOS: u64 = 10_000_000_000;

/// Ids in the order of their stamps.
#[derive(Debug)]
pub(crate) struct WriteIds(Vec<WriteId>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WriteId {
    stamp: u64,
    key: u128,
    content_hash: u64,
}

impl WriteIds {
    /// The newest ids of one of so many old shards.
    pub(crate) fn of_shard(wire: &[u8], shards: usize) -> Self {
        let decode = |mut id: &[u8]| WriteId { key: id.get_u128(), content_hash: id.get_u64(), stamp: id.get_u64() };
        let mut ids = Self(wire.as_chunks::<WIRE_LEN>().0.iter().map(|id| decode(id)).collect());
        let retried_from = ids.last_stamp().saturating_sub(ROUTER_RETRY_NANOS);
        ids.0.retain(|id| id.content_hash != 0 || id.stamp >= retried_from);
        ids.newest(shards)
    }

    /// The newest ids for one of so many new shards. Equal stamps become distinct, as those of one shard are.
    pub(crate) fn merged(parts: &[&Self], shards: usize) -> Self {
        let mut ids: Vec<_> = parts.iter().flat_map(|part| &part.0).copied().collect();
        ids.sort();
        for position in 1..ids.len() {
            ids[position].stamp = ids[position].stamp.max(ids[position - 1].stamp + 1);
        }
        Self(ids).newest(shards)
    }

    fn newest(mut self, shards: usize) -> Self {
        Self(self.0.split_off(self.0.len().saturating_sub(IDS_MAX / shards)))
    }

    pub(crate) fn last_stamp(&self) -> u64 {
        self.0.last().map_or(0, |id| id.stamp)
    }

    pub(crate) fn to_wire(&self, piece_bytes: usize) -> Vec<Bytes> {
        let encode = |ids: &[WriteId]| {
            let mut piece = Vec::with_capacity(ids.len() * WIRE_LEN);
            for id in ids {
                piece.put_u128(id.key);
                piece.put_u64(id.content_hash);
                piece.put_u64(id.stamp);
            }
            piece.into()
        };
        self.0.chunks(piece_bytes / WIRE_LEN).map(encode).collect()
    }
}
