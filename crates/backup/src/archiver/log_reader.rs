//! Reads the committed entries of one shard from any replica that still has them.

use std::sync::atomic::{AtomicUsize, Ordering};

use granary_catalog::ShardEntry;
use granary_proto::internal::{ReadLogRequest, RestorePoint};
use prost::Message;

use super::poll::{Poll, Replica};
use crate::{ClusterClient, ShardLog};

/// The entries of all shards are stored when they have this size. Each read in flight may add 2 MiB.
pub(super) const BUFFER_BYTES: usize = 16 << 20;

/// What the archiver knows of a shard in addition to its manifest.
#[derive(Debug, Default)]
pub(super) struct LogReader {
    /// A state that a replica has reported. It stays the goal until it is reached, however fast the shard goes on.
    goal: Option<RestorePoint>,
    /// The last goal whose entries were all read.
    pub(super) reached: Option<RestorePoint>,
}

impl LogReader {
    /// Lets the log begin again if no replica can continue it, and chooses the next goal.
    pub(super) fn plan(&mut self, log: &mut ShardLog, shard: &ShardEntry, poll: &Poll, may_be_frozen: bool) {
        let (replicas, leader) = (poll.replicas(shard.stream), poll.confirmed_leader(shard));
        let can_continue = |it: &Replica| it.progress.purged_index <= log.last.index && it.index > log.last.index;
        if let Some(Replica { progress, .. }) = leader.filter(|_| log.pending.is_empty()) {
            let is_purged = progress.purged_index > log.last.index && !replicas.iter().any(can_continue);
            if is_purged || log.last.index == 0 || log.is_salvaged() {
                (log.last, *self) = (progress.applied.unwrap_or_default(), Self::default());
                log.base_needed_from = Some(log.last.index);
            }
        }
        let Some(newest) = leader.or_else(|| replicas.iter().max_by_key(|it| it.index)) else { return };
        self.goal.take_if(|goal| goal.index > newest.index);
        let known = match leader {
            Some(_) => Some((poll.began_at_ms, poll.erasures)),
            None => self.reached.as_ref().or(log.point.as_ref()).map(|point| (point.complete_at_ms, point.erasures)),
        };
        if let Some((complete_at_ms, erasures)) = known.filter(|_| newest.index >= log.last.index && !log.is_salvaged())
        {
            let (digest, is_read_only) =
                (newest.progress.digest.clone(), newest.progress.is_read_only && may_be_frozen);
            self.goal.get_or_insert(RestorePoint {
                index: newest.index,
                complete_at_ms,
                erasures,
                digest,
                is_read_only,
            });
        }
    }

    /// The time of the goal, so that the shard which has waited longest reads first.
    pub(super) fn waits_since_ms(&self) -> u64 {
        self.goal.as_ref().map_or(0, |goal| goal.complete_at_ms)
    }

    /// Reads towards the goal, while `buffered_bytes` leaves room.
    pub(super) async fn read(
        &mut self,
        client: &ClusterClient,
        log: &mut ShardLog,
        replicas: &[Replica],
        buffered_bytes: &AtomicUsize,
    ) {
        let Some(goal) = &self.goal else { return };
        let mut replicas: Vec<_> = replicas.iter().collect();
        replicas.sort_by_key(|it| (it.index < goal.index, it.progress.leads));
        for Replica { node, index, progress, has_failed } in replicas {
            let (shard, until_index) = (progress.stream.as_ref().map_or(0, |it| it.shard), goal.index.min(*index));
            while log.last.index < until_index
                && buffered_bytes.load(Ordering::Relaxed) < BUFFER_BYTES
                && !has_failed.load(Ordering::Relaxed)
            {
                let request =
                    ReadLogRequest { shard, replica: progress.replica, after_index: log.last.index, until_index };
                let response = client.read_log(*node, request).await;
                has_failed.fetch_or(response.is_err(), Ordering::Relaxed);
                let chunk = response.ok().and_then(|it| it.chunk).unwrap_or_default();
                buffered_bytes.fetch_add(chunk.encoded_len(), Ordering::Relaxed);
                if chunk.commands.is_empty() || !log.append(chunk) {
                    break;
                }
            }
        }
        if log.last.index >= goal.index {
            self.reached = self.goal.take();
        }
    }
}
