//! Readiness of a node: its replicas run, have caught up with their leaders, and their groups have a leader.
//!
//! An orchestrator stops the next node when this one is ready. If this one still lacked replicas or entries then, a
//! shard could be left without a majority.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_proto::internal::{ReadLevel, ShardReadRequest};
use granary_runtime::Runtime;
use granary_types::ShardId;

use crate::Node;
use crate::replica::Replica;
use crate::replica::error::ReplicaError;
use crate::services::shard::ShardService;

/// How often replicas are checked that have not caught up.
const INTERVAL: Duration = Duration::from_millis(200);
/// The same during the first seconds of the process, whose readiness waits for the check.
const EARLY_INTERVAL: Duration = Duration::from_millis(40);
const EARLY_PERIOD: Duration = Duration::from_secs(4);

impl Node {
    /// Checks that this node can do its part. A node without replicas can, unless it replaces a lost one.
    ///
    /// # Errors
    /// The first reason why it is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        let catalog = Arc::clone(&self.catalog.borrow());
        self.meta_service.catalog.check_cluster(self.cluster).map_err(|status| status.message().to_owned())?;
        if catalog.shards().is_empty() {
            return Err("the catalog has not been received or has no shards yet".to_owned());
        }
        // While the cluster is being created, the catalog does not list the meta group.
        if catalog.raft_group(ShardId::META).is_none() && self.has_meta() {
            self.replica_readiness(ShardId::META)?;
        }
        let own_address = catalog.node_address(self.node).ok_or("the node is not in the catalog yet")?;
        for shard in catalog.raft_groups() {
            for member in shard.old_voters() {
                // A replica that is being moved away loses its leader just before it is deleted.
                let is_leaving = shard.moving.is_some_and(|moving| moving.is_promoted && moving.from == Some(member));
                if member.node == self.node {
                    self.replica_readiness(shard.id).or_else(|why| if is_leaving { Ok(()) } else { Err(why) })?;
                } else if catalog.node_address(member.node) == Some(own_address) {
                    let (lost, shard) = (member.node, shard.id);
                    return Err(format!("this node replaces node {lost}, whose replica of shard {shard} is missing"));
                }
            }
        }
        Ok(())
    }

    fn replica_readiness(&self, shard: ShardId) -> Result<(), String> {
        if shard == ShardId::META {
            let meta = self.replicas.meta().ok_or("the replica of the meta group does not run")?;
            return meta.status().leader.map(drop).ok_or_else(|| "the meta group has no leader".to_owned());
        }
        let Some(replica) = self.replicas.get(shard) else {
            return Err(format!("the replica of shard {shard} does not run"));
        };
        if replica.group().status().leader.is_none() {
            return Err(format!("shard {shard} has no leader"));
        }
        // The leader has opened the slots, and this replica has applied that. A restore needs its nodes before.
        let is_open = replica.store().has_slots() || self.catalog.borrow().is_restoring(shard);
        if !replica.has_caught_up() || !is_open {
            return Err(format!("the replica of shard {shard} has not caught up"));
        }
        Ok(())
    }
}

/// Finds out which replicas have caught up since they started.
pub(crate) struct CatchUpCheck {
    pub(crate) runtime: Runtime,
    pub(crate) shards: ShardService,
}

impl CatchUpCheck {
    pub(crate) async fn run(self) {
        let early_until = self.runtime.instant() + EARLY_PERIOD;
        let interval = || if self.runtime.instant() < early_until { EARLY_INTERVAL } else { INTERVAL };
        while !self.runtime.sleep_or_shutdown(self.runtime.aligned(interval())).await {
            let replicas = self.shards.replicas.all();
            let behind = replicas.iter().filter(|replica| !replica.has_caught_up());
            // A replica that fails the check is checked again.
            drop(join_all(behind.map(|replica| self.check(replica))).await);
        }
    }

    /// Waits until the replica has applied everything that was committed when this call began.
    async fn check(&self, replica: &Arc<Replica>) -> Result<(), ReplicaError> {
        let newest = ShardReadRequest { level: ReadLevel::BoundedStaleness.into(), ..Default::default() };
        let ask_leader = async |node| self.shards.leader_read_index(replica.shard(), node).await;
        let index = replica.index_for_read(&newest, ask_leader).await?;
        replica.wait_applied(index).await?;
        replica.set_caught_up();
        Ok(())
    }
}
