//! A base: the exported snapshot of one shard. Its name says all that is needed to choose it, so a listing is the index
//! of the bases.

use granary_types::{ClusterId, ShardId, StreamId};

use crate::Manifest;

/// A base of the backup. The bases of a shard sort from the oldest to the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    /// The shard.
    pub stream: StreamId,
    /// No earlier object of the log has an entry after `index`.
    pub next_log: u64,
    /// The last Raft entry in the state.
    pub index: u64,
    /// When a replica had the state, in milliseconds since the Unix epoch.
    pub taken_at_ms: u64,
    /// The state has the erasures up to this number.
    pub erasures: u64,
    /// The shard's [`crate::ShardLog::log_bytes`] before `next_log`.
    pub log_bytes: u64,
    /// The size of the object.
    pub bytes: u64,
}

impl Base {
    /// A base that is about to be taken from a replica that has applied all of `manifest`.
    pub fn after(manifest: &Manifest, stream: StreamId, erasures: u64) -> Self {
        let log_bytes = manifest.shards.get(&stream).map_or(0, |shard| shard.log_bytes);
        Self { stream, next_log: manifest.number + 1, index: 0, taken_at_ms: 0, erasures, log_bytes, bytes: 0 }
    }

    /// Whether the base is not newer than its shard's state in a manifest.
    pub(crate) fn precedes(&self, manifest: &Manifest) -> bool {
        let point = manifest.shards.get(&self.stream).and_then(|shard| shard.point.as_ref());
        self.next_log <= manifest.number && point.is_some_and(|point| self.index <= point.index)
    }

    pub(crate) fn name(&self) -> String {
        let Self {
            stream: StreamId { shard, incarnation, .. }, next_log, index, taken_at_ms, erasures, log_bytes, ..
        } = self;
        format!("{shard}-{incarnation}-{next_log}-{index}-{taken_at_ms}-{erasures}-{log_bytes}")
    }

    pub(crate) fn parse(cluster: ClusterId, name: &str, bytes: u64) -> Option<Self> {
        let numbers: Vec<u64> = name.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [shard, incarnation, next_log, index, taken_at_ms, erasures, log_bytes] = numbers[..] else { return None };
        let stream =
            StreamId { cluster, shard: ShardId(shard.try_into().ok()?), incarnation: incarnation.try_into().ok()? };
        Some(Self { stream, next_log, index, taken_at_ms, erasures, log_bytes, bytes })
    }
}
