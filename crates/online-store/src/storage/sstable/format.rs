//! The encodings that the parts of an SSTable share: pairs, extents and Bloom filters. Numbers are little endian.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};

/// With seven probes, a filter has about 1 % of false positives.
const FILTER_BITS_PER_KEY: usize = 10;
const FILTER_PROBES: u32 = 7;

/// Where a part lies in its file, and the xxh3-64 of its bytes. The default stands for no part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Extent {
    pub(super) offset: u64,
    pub(super) len: u32,
    pub(super) checksum: u64,
}

impl Extent {
    pub(super) const LEN: usize = 8 + 4 + 8;

    pub(super) fn encode(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        let mut out = &mut bytes[..];
        out.put_u64_le(self.offset);
        out.put_u32_le(self.len);
        out.put_u64_le(self.checksum);
        bytes
    }

    pub(super) fn decode(mut bytes: impl Buf) -> Self {
        Self { offset: bytes.get_u64_le(), len: bytes.get_u32_le(), checksum: bytes.get_u64_le() }
    }

    pub(super) fn end(self) -> u64 {
        self.offset + u64::from(self.len)
    }
}

/// Appends bytes after their length, which is a varint.
pub(super) fn put_field(out: &mut Vec<u8>, field: &[u8]) {
    encode_varint(field.len() as u64, out);
    out.put_slice(field);
}

pub(super) fn put_pair(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    put_field(out, key);
    put_field(out, value);
}

/// Takes a field from bytes whose checksum is verified.
#[inline]
pub(super) fn take_field<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let len = decode_varint(rest).expect("the part has passed its checksum");
    let (field, after) = rest.split_at(len as usize);
    *rest = after;
    field
}

/// The pairs of a part whose checksum is verified.
fn pairs(mut rest: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || (!rest.is_empty()).then(|| (take_field(&mut rest), take_field(&mut rest))))
}

/// The first bytes of a key as a number. They include the slot, so they nearly always decide the order of two keys.
#[inline]
pub(super) fn key_start(key: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|position| key.get(position).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

/// The first of [`pairs`] whose key is at or after `key`.
pub(super) fn seek<'a>(part: &'a [u8], key: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let wanted = (key_start(key), key);
    pairs(part).find(|(found, _)| (key_start(found), *found) >= wanted)
}

/// Takes the next of [`pairs`], which shares the part's memory.
pub(super) fn take_pair(rest: &mut Bytes) -> Option<(Bytes, Bytes)> {
    let take = |rest: &mut Bytes| {
        let len = decode_varint(rest).expect("the part has passed its checksum");
        rest.split_to(len as usize)
    };
    (!rest.is_empty()).then(|| (take(rest), take(rest)))
}

/// The Bloom filter of keys with these xxh3-64 hashes. A library's filter would not promise stable bytes.
pub(super) fn filter_of(hashes: &[u64]) -> Vec<u8> {
    let len = (hashes.len() * FILTER_BITS_PER_KEY).div_ceil(8);
    let mut filter = vec![0; len];
    hashes.iter().flat_map(|hash| probes(len, *hash)).for_each(|bit| filter[bit / 8] |= 1 << (bit % 8));
    filter
}

pub(super) fn may_contain(filter: &[u8], hash: u64) -> bool {
    probes(filter.len(), hash).all(|bit| filter[bit / 8] & (1 << (bit % 8)) != 0)
}

/// The bits of a key, by double hashing.
fn probes(filter_len: usize, hash: u64) -> impl Iterator<Item = usize> {
    let (first, step, bits) = (hash as u32, (hash >> 32) as u32, filter_len as u64 * 8);
    (0..FILTER_PROBES)
        .map(move |probe| ((u64::from(first.wrapping_add(probe.wrapping_mul(step))) * bits) >> 32) as usize)
}
