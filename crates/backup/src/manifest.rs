//! The manifest, which begins each object of the log and says how far the backup has each shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use granary_proto::convert::{stream_from_wire, stream_to_wire};
use granary_proto::internal::{ArchivedShard, BackupGap, BackupManifest, LogChunk, RaftLogId, RestorePoint};
use granary_types::StreamId;

/// With more gaps, the two oldest gaps become one.
const GAPS_MAX: usize = 100;

/// The state of a backup after one object of its log, and the entries that were read for the next object.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Manifest {
    /// The number of the object; 0 before the first object.
    pub number: u64,
    /// This version of the catalog has the schemas of all rows in the log.
    pub catalog_version: u64,
    /// The shards.
    pub shards: BTreeMap<StreamId, ShardLog>,
    /// The periods that cannot be restored, oldest first.
    pub gaps: Vec<BackupGap>,
    /// Whether a restore has ended the log.
    pub is_closed: bool,
}

/// The part of a manifest about one shard.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShardLog {
    /// The last entry.
    pub last: RaftLogId,
    /// The commands up to that entry which are not stored yet.
    pub pending: Vec<Bytes>,
    /// The compressed size of all entries that were ever stored.
    pub log_bytes: u64,
    /// The newest state that a base and the log give. `None` until all shards of the catalog have a base.
    pub point: Option<RestorePoint>,
    /// The log begins again after this index, and is of no use without a base from there on.
    pub base_needed_from: Option<u64>,
}

impl ShardLog {
    /// Adds entries if they continue the log, and returns whether they do. Two Raft logs with one equal id are equal up
    /// to that entry, so the entries of a deposed leader never follow those of its successor.
    pub fn append(&mut self, chunk: LogChunk) -> bool {
        let Some(last) = chunk.last.filter(|_| chunk.after == Some(self.last)) else { return false };
        self.last = last;
        self.pending.extend(chunk.commands);
        true
    }

    /// Whether the last entries come from a survivor, and may never have been committed.
    pub fn is_salvaged(&self) -> bool {
        self.base_needed_from.is_none() && self.point.as_ref().is_some_and(|point| point.digest.is_none())
    }
}

impl Manifest {
    /// The shards that together have all slots, with their newest states. Empty until the first bases are complete.
    pub fn points(&self) -> impl Iterator<Item = (StreamId, &RestorePoint)> {
        self.shards.iter().filter_map(|(stream, shard)| Some((*stream, shard.point.as_ref()?)))
    }

    /// The backup has all writes that were acknowledged before this time, in milliseconds since the Unix epoch; or 0.
    pub fn complete_at_ms(&self) -> u64 {
        self.points().map(|(_, point)| point.complete_at_ms).min().unwrap_or(0)
    }

    /// About how much memory the entries take that are not stored yet.
    pub fn pending_bytes(&self) -> usize {
        self.shards.values().flat_map(|shard| &shard.pending).map(|command| size_of::<Bytes>() + command.len()).sum()
    }

    /// Records that no moment between the two times can be restored.
    pub(crate) fn add_gap(&mut self, from_ms: u64, until_ms: u64) {
        let mut gap = BackupGap { from_ms, until_ms: until_ms.max(from_ms) };
        while let Some(last) = self.gaps.pop_if(|last| last.until_ms >= gap.from_ms) {
            gap = BackupGap { from_ms: gap.from_ms.min(last.from_ms), until_ms: gap.until_ms.max(last.until_ms) };
        }
        self.gaps.push(gap);
        if self.gaps.len() > GAPS_MAX {
            self.gaps[0].until_ms = self.gaps.remove(1).until_ms;
        }
    }

    pub(crate) fn to_wire(&self) -> BackupManifest {
        let shard = |(stream, shard): (&StreamId, &ShardLog)| ArchivedShard {
            stream: Some(stream_to_wire(*stream)),
            last: Some(shard.last),
            entries: shard.pending.len() as u64,
            log_bytes: shard.log_bytes,
            point: shard.point.clone(),
            base_needed_from: shard.base_needed_from,
        };
        let (&Self { number, catalog_version, is_closed, .. }, gaps) = (self, self.gaps.clone());
        BackupManifest { number, catalog_version, shards: self.shards.iter().map(shard).collect(), gaps, is_closed }
    }

    pub(crate) fn from_wire(wire: BackupManifest) -> Option<Self> {
        let shard = |ArchivedShard { stream, last, log_bytes, point, base_needed_from, .. }| {
            let shard = ShardLog { last: last?, pending: Vec::new(), log_bytes, point, base_needed_from };
            Some((stream_from_wire(stream.as_ref()).ok()?, shard))
        };
        let BackupManifest { number, catalog_version, shards, gaps, is_closed } = wire;
        Some(Self {
            number,
            catalog_version,
            shards: shards.into_iter().map(shard).collect::<Option<_>>()?,
            gaps,
            is_closed,
        })
    }
}
