//! Starts and stops the node's replica of the meta group. The node serves data without one.
//!
//! It differs from the replica of a shard in that it must start before there is a catalog, and that the catalog may be
//! older than the replica while it replays its log.

use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_consensus::{Group, Member};
use granary_runtime::TaskKind;
use granary_types::{NodeId, ReplicaId, ShardId, with_causes};

use super::{Error, Supervisor};
use crate::leader_tasks::membership_changer;
use crate::membership::identity::MetaMember;
use crate::meta::MetaMachine;

const META: ShardId = ShardId::META;

impl Supervisor {
    /// Starts the newest replica of the meta group in the node's identity, and returns its id.
    pub(crate) async fn start_recorded_meta(&self) -> Option<ReplicaId> {
        let replica = {
            let identity = self.identity.lock();
            let recorded = identity.replicas().into_iter().filter(|(shard, _)| *shard == META).map(|(_, id)| id);
            recorded.chain(identity.meta_membership().map(|meta| ReplicaId(meta.replica))).max()?
        };
        self.try_start_meta(&self.catalog.view(), replica).await;
        Some(replica)
    }

    pub(super) async fn supervise_meta(&self, mut hosted: Option<ReplicaId>) {
        while !self.runtime.is_shutting_down() {
            let view = self.catalog.view();
            let assigned = view.raft_group(META).and_then(|group| group.replica_on(self.node));
            let wanted = hosted.filter(|replica| !view.is_retired(META, *replica)).max(assigned);
            if wanted != hosted {
                self.stop_meta().await;
                self.replicas.forget(META);
                hosted = wanted;
            }
            self.delete_retired(&view, |shard| shard == META).await;
            match (self.replicas.meta(), hosted) {
                (Some(group), _) => self.stop_meta_if_failed(&group).await,
                (None, Some(replica)) if self.replicas.is_start_due(META, self.runtime.instant()) => {
                    self.try_start_meta(&view, replica).await;
                }
                (None, _) => {}
            }
            self.pause(&view).await;
        }
        self.stop_meta().await;
    }

    async fn try_start_meta(&self, view: &CatalogView, replica: ReplicaId) {
        match self.start_meta(view, replica).await {
            Ok(()) => self.replicas.forget(META),
            Err(Error::Consensus(error @ granary_consensus::Error::SnapshotMissing { .. })) => {
                self.mark_damaged(META, replica, error.reason(), &with_causes(&error));
            }
            Err(error) => self.handle_start_error(META, replica, &error),
        }
    }

    async fn start_meta(&self, view: &CatalogView, replica: ReplicaId) -> Result<(), Error> {
        if let Some(group) = view.raft_group(META)
            && !self.identity.lock().may_start(view.version, group, replica)?
        {
            return Ok(());
        }
        let (spec, settings) = (self.register(META, replica).await?, self.settings.consensus.clone());
        let machine = Arc::new(MetaMachine::new(self.cluster, Arc::clone(&self.catalog)));
        let (peers, runtime) = (Arc::clone(&self.peers), self.runtime.clone());
        let group = Group::start_with_log(Some(self.logs.clone()), spec, settings, machine, peers, runtime).await?;
        self.replicas.replace_meta(Some(group.clone()));
        if let Err(error) = self.join_meta_group(&group).await {
            self.stop_meta().await;
            return Err(error);
        }
        membership_changer::start(&group, self.catalog.watch());
        let orchestrator = Arc::clone(&self.orchestrator);
        self.runtime.spawn(TaskKind::Request, "orchestrator", async move { Box::pin(orchestrator.run(group)).await });
        Ok(())
    }

    /// Lets the other members reach the replica. One of the first replicas also initializes the group.
    async fn join_meta_group(&self, group: &Group) -> Result<(), Error> {
        let replica = group.spec().replica;
        self.write_identity(move |identity| identity.mark_started(META, replica)).await?;
        self.consensus.register(group.clone());
        let first = self.identity.lock().meta_membership().filter(|meta| meta.replica == replica.0).cloned();
        let Some(first) = first else { return Ok(()) };
        let member =
            |MetaMember { node, address, .. }| Member { replica: ReplicaId(node), node: NodeId(node), address };
        Ok(group.initialize(first.members.into_iter().map(member).collect()).await?)
    }

    async fn stop_meta_if_failed(&self, group: &Group) {
        let status = group.status();
        if let Some(why) = status.refusal {
            self.stop_meta().await;
            self.mark_refused(group.spec(), &why);
        } else if let Some(failure) = status.failure {
            self.runtime.fail(format!("the raft log failed under the meta group: {failure}"));
        }
    }

    async fn stop_meta(&self) {
        let Some(group) = self.replicas.replace_meta(None) else { return };
        self.consensus.unregister(META);
        group.shutdown().await;
        self.metrics.remove_replica(META);
    }
}
