//! The orchestrator: replaces lost replicas, empties draining nodes, and balances replicas and leaders (ADR 24).
//!
//! It runs on the leader of the meta group and only changes the catalog. Nodes start and delete replicas, and leaders
//! change their groups, as the catalog says. It keeps no state but what heartbeats have shown, so any leader continues
//! where another one stopped.

mod decisions;
pub(crate) mod description;
pub(crate) mod health;
mod node_monitor;
mod stalled_moves;

use std::sync::Arc;
use std::time::Duration;

use granary_catalog::{CLUSTER_VERSION, CatalogView};
use granary_consensus::{Group, PeerPool};
use granary_proto::convert::kind_of_code;
use granary_proto::internal::{self, membership_command::Change, meta_command::Command, meta_reply};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, NodeId};
use parking_lot::Mutex;
use prost::Message;

use crate::local_catalog::LocalCatalog;
use crate::{Metrics, Settings};
use health::ClusterHealth;
use node_monitor::NodeMonitor;
use stalled_moves::StalledMoves;

const RETRY: Duration = Duration::from_secs(1);

/// The orchestrator of one node.
#[derive(Debug)]
pub(crate) struct Orchestrator {
    settings: Settings,
    runtime: Runtime,
    catalog: Arc<LocalCatalog>,
    monitor: NodeMonitor,
    stalled: Mutex<StalledMoves>,
    metrics: Arc<Metrics>,
}

impl Orchestrator {
    pub(crate) fn new(
        node: NodeId,
        settings: &Settings,
        runtime: &Runtime,
        catalog: &Arc<LocalCatalog>,
        peers: &Arc<PeerPool>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            monitor: NodeMonitor::new(node, runtime, catalog, peers),
            stalled: Mutex::default(),
            settings: settings.clone(),
            runtime: runtime.clone(),
            catalog: Arc::clone(catalog),
            metrics: Arc::clone(metrics),
        }
    }

    /// Works whenever this replica of the meta group leads, until it stops.
    pub(crate) async fn run(&self, meta: Group) {
        let mut leadership = meta.leadership();
        while leadership.wait_for(|now| now.leads).await.is_ok() {
            tokio::select! {
                _ = leadership.wait_for(|now| !now.leads) => {}
                () = self.monitor.run() => {}
                () = self.lead(&meta) => {}
            }
            self.monitor.clear();
            *self.stalled.lock() = StalledMoves::default();
            self.metrics.cluster.set_unreachable_nodes(0);
        }
    }

    /// The health of the nodes and replicas in `view`, as far as this node has seen it as the leader.
    pub(crate) fn health<'a>(&self, view: &'a CatalogView) -> ClusterHealth<'a> {
        ClusterHealth::new(
            view,
            self.monitor.reports(),
            self.stalled.lock().avoided(),
            self.runtime.instant(),
            (self.settings.node_lost_after, self.settings.replicas as usize),
        )
    }

    /// Waits until every node has answered a heartbeat of this leader, or failed to.
    pub(crate) async fn wait_for_first_heartbeats(&self) {
        self.monitor.wait_for_reports().await;
    }

    async fn lead(&self, meta: &Group) {
        // A new leader may not have applied the last changes of its predecessor yet, such as a pause.
        while !has_caught_up(meta).await {
            self.runtime.sleep(RETRY).await;
        }
        loop {
            self.wait_for_first_heartbeats().await;
            let view = self.catalog.view();
            let health = self.health(&view);
            let unreachable =
                view.nodes().iter().filter(|it| !health.is_up(it.id) && !health.is_drained(it.id)).count();
            self.metrics.cluster.set_unreachable_nodes(unreachable);
            let Some(command) = self.next_command(&health, meta) else {
                self.monitor.pause(&view).await;
                continue;
            };
            if let Err(error) = self.propose(meta, command).await {
                tracing::warn!(%error, "could not change the cluster, will retry");
                self.runtime.sleep(RETRY).await;
            }
        }
    }

    fn next_command(&self, health: &ClusterHealth<'_>, meta: &Group) -> Option<Command> {
        let (view, Settings { shards, replicas, seeds, moves_max, .. }) = (health.view, &self.settings);
        if view.shards().is_empty() {
            let create = internal::CreateShards {
                shards: *shards,
                replicas: (*replicas).min(seeds.len() as u32),
                awaits_restore: self.settings.awaits_restore,
            };
            return (view.nodes().len() >= seeds.len()).then_some(Command::CreateShards(create));
        }
        let (membership, version) = (view.membership(), health.supported_version().min(CLUSTER_VERSION));
        let change = if version > membership.cluster_version && !membership.is_paused {
            let members = meta.status().members.into_iter();
            let members = members.map(|(replica, node)| internal::ReplicaInfo { replica: replica.0, node: node.0 });
            Change::RaiseClusterVersion(internal::RaiseClusterVersion { version, meta_replicas: members.collect() })
        } else if let Some(id) = self.stalled.lock().check(health.copying(), self.runtime.instant()) {
            tracing::warn!(id, "cancelling a move that makes no progress");
            Change::CancelMove(id)
        } else {
            decisions::next_change(health, *moves_max)?
        };
        Some(membership_command(change))
    }

    /// Commits a command. The node's catalog has its result when this returns.
    pub(crate) async fn propose(&self, meta: &Group, command: Command) -> Result<(), Error> {
        let encoded = internal::MetaCommand { command: Some(command.clone()) }.encode_to_vec();
        let unknown = |why: String| Error::new(ErrorKind::Unknown, format!("the change may not be committed: {why}"));
        let proposed = meta.propose(encoded.into()).await.map_err(|error| unknown(error.to_string()))?;
        outcome(internal::MetaReply::decode(proposed.reply).map_err(|error| unknown(error.to_string()))?)?;
        if let Command::Membership(internal::MembershipCommand { change: Some(change) }) = command {
            tracing::info!(?change, "changed the cluster");
            if let Change::StartMove(start) = change {
                self.metrics.cluster.count_move(description::reason_name(start.reason()));
            }
        }
        Ok(())
    }
}

pub(crate) fn membership_command(change: Change) -> Command {
    Command::Membership(internal::MembershipCommand { change: Some(change) })
}

/// The error with which the catalog refused a command, if it did.
pub(crate) fn outcome(reply: internal::MetaReply) -> Result<(), Error> {
    match reply.result {
        Some(meta_reply::Result::Error(refused)) => Err(Error::new(kind_of_code(&refused.kind), refused.message)),
        _ => Ok(()),
    }
}

async fn has_caught_up(meta: &Group) -> bool {
    let Ok(index) = meta.read_index().await else { return false };
    meta.wait_applied(index, RETRY).await.is_ok()
}
