//! Keeps a node and its present address in the catalog.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_consensus::PeerPool;
use granary_proto::convert::u128_to_wire;
use granary_proto::internal::{self, meta_client::MetaClient, meta_command::Command, meta_reply};
use granary_runtime::Runtime;
use granary_transport::other_cluster_of;
use granary_types::{ClusterId, NodeId};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Settings;
use crate::local_catalog::LocalCatalog;

const RETRY: Duration = Duration::from_millis(300);
/// The first attempts follow each other sooner, because routers get no catalog from a node that has not registered.
const EARLY_RETRY: Duration = Duration::from_millis(75);
const EARLY_ATTEMPTS: usize = 30;
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two registrations, in case two processes claim to be this node.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(5);

/// Registers one node.
pub(crate) struct Registration {
    pub(crate) settings: Settings,
    pub(crate) runtime: Runtime,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) catalog: Arc<LocalCatalog>,
    pub(crate) node: NodeId,
    pub(crate) uuid: u128,
    pub(crate) wrapping_key: String,
    /// The version of the catalog that results from the registration; 0 before it.
    pub(crate) registered_at: watch::Sender<u64>,
}

impl Registration {
    pub(crate) async fn run(self) {
        tokio::join!(self.stay_registered(), self.find_moved_nodes());
    }

    /// Registers at the start, and again if the cluster has forgotten this node while it was cut off.
    async fn stay_registered(&self) {
        let mut catalog = self.catalog.watch();
        loop {
            let version = self.register().await;
            self.registered_at.send_replace(version);
            self.runtime.sleep(REGISTRATION_INTERVAL).await;
            let address = Some(self.settings.advertise.as_str());
            if catalog
                .wait_for(|view| view.version >= version && view.node_address(self.node) != address)
                .await
                .is_err()
            {
                return;
            }
        }
    }

    async fn register(&self) -> u64 {
        let mut attempt = 0;
        loop {
            // This node forwards to the leader if it knows it. It does not if the leader still calls its old address.
            for address in [self.settings.advertise.clone()].into_iter().chain(self.catalog.contact(attempt)) {
                match timeout(CALL_TIMEOUT, self.propose(&address)).await.ok().flatten() {
                    Some(internal::MetaReply { result: Some(meta_reply::Result::Error(refused)), .. }) => {
                        tracing::error!(message = refused.message, "the meta group refuses this node");
                    }
                    Some(reply) => return reply.version,
                    None => {}
                }
            }
            attempt += 1;
            self.runtime.sleep(if attempt < EARLY_ATTEMPTS { EARLY_RETRY } else { RETRY }).await;
        }
    }

    async fn propose(&self, address: &str) -> Option<internal::MetaReply> {
        // A wrong seed must not register this node in another cluster.
        self.hello(address).await.ok()?;
        let command = Command::RegisterNode(internal::RegisterNode {
            node: self.node.0,
            uuid: u128_to_wire(self.uuid),
            address: self.settings.advertise.clone(),
            wrapping_key: self.wrapping_key.clone(),
        });
        let request = internal::ProposeRequest { command: Some(internal::MetaCommand { command: Some(command) }) };
        MetaClient::new(self.peers.channel(address).ok()?).propose(request).await.ok()?.into_inner().reply
    }

    /// Asks the seeds for new addresses while the meta group has no leader. If its members have moved, they must find
    /// each other before they can commit their addresses. If most seeds belong to another cluster instead, this node is
    /// what is left of a cluster whose seeds have lost their disks.
    async fn find_moved_nodes(&self) {
        loop {
            let seeds = self.settings.seeds.iter().filter(|_| self.catalog.meta_leader().is_none());
            let responses = join_all(seeds.map(|seed| self.hello(seed)).collect::<Vec<_>>()).await;
            let others: Vec<ClusterId> = responses.iter().filter_map(|response| *response.as_ref().err()?).collect();
            self.catalog.set_replaced_by(others.first().copied().filter(|_| 2 * others.len() > responses.len()));
            for seed in responses.into_iter().flatten() {
                self.catalog.announce(NodeId(seed.node), seed.address, true);
                seed.new_addresses
                    .into_iter()
                    .for_each(|(node, address)| self.catalog.announce(NodeId(node), address, false));
            }
            self.runtime.sleep(SEARCH_INTERVAL).await;
        }
    }

    /// The identity of the node at `address`, if it belongs to this cluster. The error is its cluster, if that is
    /// known.
    async fn hello(&self, address: &str) -> Result<internal::HelloResponse, Option<ClusterId>> {
        let mut client = MetaClient::new(self.peers.channel(address).map_err(|_| None)?);
        let response = timeout(CALL_TIMEOUT, client.hello(internal::HelloRequest {})).await.map_err(|_| None)?;
        response.map(tonic::Response::into_inner).map_err(|status| other_cluster_of(&status))
    }
}
