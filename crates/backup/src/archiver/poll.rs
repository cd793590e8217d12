//! Asks all nodes how far their replicas are, with one request for each node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::{CatalogView, ShardEntry};
use granary_proto::convert::{stream_from_wire, stream_to_wire};
use granary_proto::internal::{BackupPollRequest, BackupPosition, BackupReport, ReplicaProgress};
use granary_types::{ErrorKind, NodeId, StreamId};
use tokio::time::Instant;

use crate::{ClusterClient, Manifest};

/// A node that has not responded in time is left out for so long.
const UNHEALTHY_FOR: Duration = Duration::from_secs(2);

/// The responses of one round.
#[derive(Debug, Default)]
pub(super) struct Poll {
    /// The time and the catalog's count of erasures before the first request.
    pub(super) began_at_ms: u64,
    pub(super) erasures: u64,
    pub(super) catalog_version: u64,
    pub(super) is_awaited: bool,
    replicas: BTreeMap<StreamId, Vec<Replica>>,
}

/// A replica that has responded.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) node: NodeId,
    /// The index of the state that the digest describes.
    pub(super) index: u64,
    pub(super) progress: ReplicaProgress,
    /// Set when a read from its node has failed in this round. All replicas of the node share it.
    pub(super) has_failed: Arc<AtomicBool>,
}

impl Poll {
    pub(super) fn replicas(&self, stream: StreamId) -> &[Replica] {
        self.replicas.get(&stream).map_or(&[], Vec::as_slice)
    }

    /// The leader, if a majority shows that no later leader was elected. It has every acknowledged write then.
    pub(super) fn confirmed_leader(&self, shard: &ShardEntry) -> Option<&Replica> {
        let is_voter = |it: &&Replica| shard.replicas.iter().any(|voter| voter.replica.0 == it.progress.replica);
        let voters = || self.replicas(shard.stream).iter().filter(is_voter);
        let leader =
            voters().filter(|it| it.progress.leads).max_by_key(|it| (it.progress.term, it.progress.replica))?;
        let agreeing = voters().filter(|it| it.progress.term <= leader.progress.term).count();
        (2 * agreeing > shard.replicas.len()).then_some(leader)
    }
}

/// Remembers which nodes hang.
#[derive(Debug, Default)]
pub(super) struct Poller {
    unhealthy_until: HashMap<NodeId, Instant>,
}

impl Poller {
    /// Also tells the nodes which entries they may purge.
    pub(super) async fn poll(
        &mut self,
        client: &ClusterClient,
        catalog: &CatalogView,
        stored: &Manifest,
        report: BackupReport,
    ) -> Poll {
        let (runtime, request) =
            (client.runtime(), BackupPollRequest { positions: positions(stored), report: Some(report) });
        let mut poll =
            Poll { began_at_ms: runtime.now_millis(), erasures: catalog.erasures().count, ..Poll::default() };
        self.unhealthy_until.retain(|_, until| runtime.instant() < *until);
        let mut nodes: Vec<_> = catalog.nodes().iter().map(|node| node.id).collect();
        nodes.retain(|node| !self.unhealthy_until.contains_key(node));
        let calls: Vec<_> = nodes.iter().map(|node| client.poll(*node, request.clone())).collect();
        for (node, response) in nodes.into_iter().zip(join_all(calls).await) {
            if response.as_ref().is_err_and(|error| error.kind == ErrorKind::Unknown) {
                self.unhealthy_until.insert(node, runtime.instant() + UNHEALTHY_FOR);
            }
            let (response, has_failed) = (response.unwrap_or_default(), Arc::default());
            poll.catalog_version = poll.catalog_version.max(response.catalog_version);
            poll.is_awaited |= response.is_awaited;
            for progress in response.replicas {
                if let (Ok(stream), Some(applied), Some(digest)) = (stream_from_wire(progress.stream.as_ref()), progress.applied, &progress.digest)
                    // A lost node and its successor have the same address.
                    && catalog.raft_group(stream.shard).and_then(|it| it.replica_on(node)).is_some_and(|it| it.0 == progress.replica)
                {
                    let index = applied.index.max(digest.index);
                    poll.replicas.entry(stream).or_default().push(Replica {
                        node,
                        index,
                        progress,
                        has_failed: Arc::clone(&has_failed),
                    });
                }
            }
        }
        poll
    }
}

fn positions(stored: &Manifest) -> Vec<BackupPosition> {
    let mut positions = Vec::new();
    for (stream, shard) in stored.shards.iter().filter(|(_, shard)| !shard.is_salvaged()) {
        let restorable_index =
            shard.point.as_ref().filter(|point| point.digest.is_some()).map_or(0, |point| point.index);
        positions.push(BackupPosition {
            stream: Some(stream_to_wire(*stream)),
            archived_index: shard.last.index,
            restorable_index,
        });
    }
    positions
}
