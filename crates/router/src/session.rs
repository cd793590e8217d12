//! Session tokens, with which a client can read its own writes from any replica.
//!
//! They are opaque to clients. Their bytes, with all integers in big endian, are:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | format version, 2 |
//! | 16 | the cluster; 0 for a session without shards |
//! | n × (4 + 8) | shard, and the index of its Raft log that must be applied; in order of shards |
//! | 4 | checksum: the low half of the XXH3-64 of all bytes before it |

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use granary_catalog::CatalogView;
use granary_types::{ClusterId, Error, ShardId};
use xxhash_rust::xxh3::xxh3_64;

const FORMAT_VERSION: u8 = 2;
const CLUSTER_LEN: usize = 16;
const ENTRY_LEN: usize = 12;
const CHECKSUM_LEN: usize = 4;
/// The most shards in one token: the number of slots, of which each shard has at least one.
const ENTRY_COUNT_MAX: usize = 4_096;
/// Stands for the cluster of a session that was merged from those of several clusters. Only a restored cluster accepts it.
const SEVERAL_CLUSTERS: ClusterId = ClusterId(u128::MAX);

/// The index that a replica must have applied, for each shard that was written to or read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Session {
    /// The cluster whose shards these are.
    cluster: ClusterId,
    indexes: BTreeMap<ShardId, u64>,
}

impl Session {
    /// The session of one write.
    pub fn of(cluster: ClusterId, shard: ShardId, index: u64) -> Self {
        Self { cluster, indexes: BTreeMap::from([(shard, index)]) }
    }

    /// Records that `shard` was read or written at `index`.
    pub(crate) fn observe(&mut self, cluster: ClusterId, shard: ShardId, index: u64) {
        self.cluster = if self.indexes.is_empty() || self.cluster == cluster { cluster } else { SEVERAL_CLUSTERS };
        let seen = self.indexes.entry(shard).or_default();
        *seen = (*seen).max(index);
    }

    /// Merges another session into this one. The higher index of each shard counts.
    pub fn merge(&mut self, other: &Self) {
        for (shard, index) in &other.indexes {
            self.observe(other.cluster, *shard, *index);
        }
    }

    /// Whether the indexes are those of the present shards. A session from before a restore has others, so only the
    /// newest state is certain to have its writes.
    ///
    /// # Errors
    /// `Invalid` for the session of a cluster that this cluster does not continue.
    pub(crate) fn is_current(&self, catalog: &CatalogView) -> Result<bool, Error> {
        let spans_restore = self.cluster == SEVERAL_CLUSTERS && !catalog.recovery().ancestors.is_empty();
        if spans_restore || catalog.continues(self.cluster) {
            return Ok(false);
        }
        self.check_cluster(catalog.cluster)?;
        Ok(self.indexes.keys().all(|shard| catalog.shard(*shard).is_some()))
    }

    /// Refuses the session of another cluster. Its writes are not in `cluster`, and its indexes mean nothing there.
    fn check_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        if self.indexes.is_empty() || self.cluster == cluster {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the session token is from another cluster, whose writes this one does not have: begin a new session \
             cluster={cluster}"
        )))
    }

    /// The index that a replica of `shard` must have applied; 0 for a shard that is not in the session.
    pub fn index_of(&self, shard: ShardId) -> u64 {
        self.indexes.get(&shard).copied().unwrap_or(0)
    }

    /// Encodes the session as a token.
    pub fn to_token(&self) -> Bytes {
        let mut token = BytesMut::with_capacity(1 + CLUSTER_LEN + self.indexes.len() * ENTRY_LEN + CHECKSUM_LEN);
        token.put_u8(FORMAT_VERSION);
        token.put_u128(self.cluster.0);
        for (shard, index) in &self.indexes {
            token.put_u32(shard.0);
            token.put_u64(*index);
        }
        token.put_u32(checksum(&token));
        token.freeze()
    }

    /// Decodes a token.
    ///
    /// # Errors
    /// `Invalid` for bytes that are not a token of this version.
    pub fn from_token(token: &[u8]) -> Result<Self, Error> {
        let invalid = || Error::invalid("the session token is invalid: pass it on as it was returned");
        let (body, sum) = token.split_last_chunk::<CHECKSUM_LEN>().ok_or_else(invalid)?;
        let (version, rest) = body.split_first().ok_or_else(invalid)?;
        let (cluster, entries) = rest.split_first_chunk::<CLUSTER_LEN>().ok_or_else(invalid)?;
        let is_valid = *version == FORMAT_VERSION
            && u32::from_be_bytes(*sum) == checksum(body)
            && entries.len() % ENTRY_LEN == 0
            && entries.len() / ENTRY_LEN <= ENTRY_COUNT_MAX;
        if !is_valid {
            return Err(invalid());
        }
        let indexes = entries.as_chunks::<ENTRY_LEN>().0.iter().map(|entry| {
            let (shard, index) = entry.split_first_chunk::<4>().expect("an entry has 12 bytes");
            let index = u64::from_be_bytes(index.try_into().expect("8 bytes follow the shard"));
            (ShardId(u32::from_be_bytes(*shard)), index)
        });
        Ok(Self { cluster: ClusterId(u128::from_be_bytes(*cluster)), indexes: indexes.collect() })
    }

    /// Decodes several tokens and merges their sessions.
    ///
    /// # Errors
    /// `Invalid` if one of them is not a token.
    pub fn from_tokens<T: AsRef<[u8]>>(tokens: &[T]) -> Result<Self, Error> {
        let mut merged = Self::default();
        for token in tokens {
            merged.merge(&Self::from_token(token.as_ref())?);
        }
        Ok(merged)
    }
}

/// The checksum of a token.
pub(crate) fn checksum(body: &[u8]) -> u32 {
    u32::try_from(xxh3_64(body) & u64::from(u32::MAX)).expect("masked to 32 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    #[test]
    fn a_session_must_be_refused_if_any_part_of_it_is_from_another_cluster() {
        let [own, other] = [CLUSTER, ClusterId(8)].map(|cluster| Session::of(cluster, ShardId(1), 3).to_token());
        let check = |tokens: &[&Bytes]| Session::from_tokens(tokens).expect("tokens").check_cluster(CLUSTER).is_ok();
        assert!(check(&[]) && check(&[&Session::default().to_token(), &own, &own]));
        assert!(!check(&[&other]) && !check(&[&other, &own]) && !check(&[&own, &other, &own]));
    }

    #[test]
    fn merged_tokens_have_the_higher_index_of_each_shard() {
        let mut session = Session::of(CLUSTER, ShardId(2), 7);
        session.merge(&Session::of(CLUSTER, ShardId(1), 3));
        let tokens = [
            session.to_token(),
            Session::of(CLUSTER, ShardId(2), 5).to_token(),
            Session::of(CLUSTER, ShardId(1), 9).to_token(),
        ];
        let merged = Session::from_tokens(&tokens).expect("all are tokens");
        assert_eq!((merged.index_of(ShardId(1)), merged.index_of(ShardId(2))), (9, 7));
        assert_eq!(merged.index_of(ShardId(3)), 0);
    }

    #[test]
    fn damaged_tokens_are_refused() {
        let token = Session::of(CLUSTER, ShardId(1), 300).to_token();
        assert!(Session::from_token(&token).is_ok());
        for cut in 0..token.len() {
            assert!(Session::from_token(&token[..cut]).is_err(), "cut at {cut}");
        }
        for index in 0..token.len() {
            let mut changed = token.to_vec();
            changed[index] ^= 1;
            assert!(Session::from_token(&changed).is_err(), "bit flipped in byte {index}");
        }
    }
}
