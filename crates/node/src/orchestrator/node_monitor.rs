//! The failure detector for nodes: the leader of the meta group sends each node heartbeats, and the catalog with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use granary_catalog::CatalogView;
use granary_consensus::PeerPool;
use granary_proto::internal::{HeartbeatRequest, HeartbeatResponse, node_health_client::NodeHealthClient};
use granary_runtime::Runtime;
use granary_types::NodeId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::health::NodeReport;
use crate::local_catalog::LocalCatalog;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the cluster is created or replicas move.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends the heartbeats, and keeps their results.
#[derive(Debug)]
pub(super) struct NodeMonitor {
    own: NodeId,
    runtime: Runtime,
    catalog: Arc<LocalCatalog>,
    peers: Arc<PeerPool>,
    reports: watch::Sender<BTreeMap<NodeId, NodeReport>>,
}

impl NodeMonitor {
    pub(super) fn new(own: NodeId, runtime: &Runtime, catalog: &Arc<LocalCatalog>, peers: &Arc<PeerPool>) -> Self {
        let (catalog, peers) = (Arc::clone(catalog), Arc::clone(peers));
        Self { own, runtime: runtime.clone(), catalog, peers, reports: watch::Sender::default() }
    }

    pub(super) fn reports(&self) -> BTreeMap<NodeId, NodeReport> {
        self.reports.borrow().clone()
    }

    pub(super) fn clear(&self) {
        self.reports.send_replace(BTreeMap::new());
    }

    /// Waits until there is a report about every node.
    pub(super) async fn wait_for_reports(&self) {
        let has_all =
            |reports: &BTreeMap<_, _>| self.catalog.view().nodes().iter().all(|it| reports.contains_key(&it.id));
        drop(self.reports.subscribe().wait_for(has_all).await);
    }

    /// Waits for the time between two heartbeats, or until there is a newer catalog than `view`.
    pub(super) async fn pause(&self, view: &CatalogView) {
        let is_busy = view.shards().is_empty() || !view.membership().moves.is_empty();
        let mut catalog = self.catalog.watch();
        let newer = catalog.wait_for(|newer| newer.version > view.version);
        drop(timeout(if is_busy { BUSY_INTERVAL } else { INTERVAL }, newer).await);
    }

    /// Watches each node of the catalog by itself, so that one that hangs delays no other.
    pub(super) async fn run(&self) {
        let (mut watched, mut watchers, mut catalog) = (BTreeSet::new(), FuturesUnordered::new(), self.catalog.watch());
        loop {
            let view = Arc::clone(&catalog.borrow_and_update());
            watchers.extend(view.nodes().iter().filter(|it| watched.insert(it.id)).map(|it| self.watch_node(it.id)));
            tokio::select! {
                Some(forgotten) = watchers.next() => drop(watched.remove(&forgotten)),
                _ = catalog.changed() => {}
            }
        }
    }

    /// Sends heartbeats until the node is forgotten, and returns its id.
    async fn watch_node(&self, node: NodeId) -> NodeId {
        let mut responded = true;
        loop {
            let view = self.catalog.view();
            if view.node(node).is_none() {
                self.reports.send_modify(|reports| drop(reports.remove(&node)));
                return node;
            }
            let response = self.heartbeat(node, false).await;
            match (std::mem::replace(&mut responded, response.is_some()), response.is_some()) {
                (true, false) => tracing::warn!(%node, "lost contact with a node"),
                (false, true) => tracing::info!(%node, "a node responds again"),
                _ => {}
            }
            let is_behind = response.as_ref().is_some_and(|it| it.catalog_version < view.version);
            let (has_replicas, now) = (view.replicas_on(node).next().is_some(), self.runtime.instant());
            self.reports.send_modify(|reports| reports.entry(node).or_default().record(response, has_replicas, now));
            if is_behind {
                self.heartbeat(node, true).await;
            }
            self.pause(&view).await;
        }
    }

    async fn heartbeat(&self, node: NodeId, with_catalog: bool) -> Option<HeartbeatResponse> {
        let catalog = self.catalog.wire();
        let request = HeartbeatRequest {
            cluster: catalog.cluster.clone(),
            to_node: node.0,
            from_node: self.own.0,
            catalog: with_catalog.then(|| Arc::unwrap_or_clone(catalog)),
        };
        let channel = self.peers.channel(&self.peers.address_of(node)?).ok()?;
        let mut client = NodeHealthClient::new(if with_catalog { channel } else { channel.multiplexed() });
        Some(timeout(RESPONSE_TIMEOUT, client.heartbeat(request)).await.ok()?.ok()?.into_inner())
    }
}
