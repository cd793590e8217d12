//! Idempotency keys: scopes a caller's write id to its feature group, record and principal.
//!
//! A program may use the id of one event for several groups and records, and two teams may choose the same ids. None of
//! these writes is a retry of another.

use granary_row::RowView;
use granary_types::{FeatureGroup, FeatureOrdinal, Idempotency, Write, WriteKind};
use ring::digest::{Context, SHA256};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The idempotency of a write to `group` whose id the caller has chosen. `principal` is empty without authentication.
pub(super) fn of(write: &Write, group: &FeatureGroup, principal: &str) -> Idempotency {
    Idempotency { key: key(write, principal), content_hash: content_hash(write, group) }
}

/// The hash is cryptographic, so that nobody can choose an id that gives the key of another principal's write.
fn key(write: &Write, principal: &str) -> u128 {
    let mut hash = Context::new(&SHA256);
    hash.update(&write.id.0.to_be_bytes());
    hash.update(&write.group.0.to_be_bytes());
    hash.update(&(principal.len() as u64).to_be_bytes());
    hash.update(principal.as_bytes());
    hash.update(write.record.as_bytes());
    u128::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("a hash has 32 bytes"))
}

/// Covers what the caller has asked for. The schema version and the group's time to live may change between two attempts.
fn content_hash(write: &Write, group: &FeatureGroup) -> u64 {
    let kind = match write.kind {
        WriteKind::Put => 0,
        WriteKind::SoftDelete => 1,
        WriteKind::HardDelete => 2,
        WriteKind::Update | WriteKind::Patch(_) => 3,
        WriteKind::Expiry { .. } => 4,
    };
    let ttl_seconds = RowView::open(&write.row).ok().and_then(|row| row.ttl_seconds());
    let own_ttl_seconds = ttl_seconds.filter(|_| ttl_seconds != group.ttl_seconds()).unwrap_or(0);
    let mut options = [kind, write.targets.online.into(), write.targets.offline.into(), 0, 0, 0, 0, 0, 0, 0, 0];
    options[3..].copy_from_slice(&own_ttl_seconds.to_be_bytes());
    // The event time is one of the values.
    let of_values = xxh3_64_with_seed(granary_row::value_bytes(&write.row), xxh3_64(&options));
    // The row does not show the features that a patch sets to null.
    let add = |hash, ordinal: &FeatureOrdinal| xxh3_64_with_seed(&ordinal.0.to_be_bytes(), hash);
    write.named.iter().flat_map(|named| &named.ordinals).fold(of_values, add)
}
