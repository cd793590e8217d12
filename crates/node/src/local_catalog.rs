//! The node's copy of the catalog, and the addresses of the other nodes.
//!
//! Catalogs come from the node's own replica of the meta group, with the heartbeats of that group's leader, and from
//! other nodes when those heartbeats stop. The newest one is kept, so the copy never goes back while the process runs.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use granary_catalog::{CLUSTER_VERSION, CatalogView, ReplicaEntry};
use granary_consensus::{Member, PeerPool};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::{Catalog, WatchCatalogRequest, meta_client::MetaClient};
use granary_runtime::Runtime;
use granary_transport::other_cluster_status;
use granary_types::{ClusterId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// After this time without a heartbeat, the leader of the meta group is unknown.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long another node may take to send a newer catalog.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const FETCH_INTERVAL: Duration = Duration::from_millis(300);
const ANNOUNCED_FOR: Duration = Duration::from_secs(30);
const BANNED: &str = "a restore has replaced the shards of this node: start it with an empty directory, see \
                      docs/operations/lost-cluster.md";
const REPLACED: &str = "the seeds belong to another cluster than this node, probably because they have lost their \
                        disks: see docs/operations/lost-cluster.md";

/// The newest catalog that this node has seen.
#[derive(Debug)]
pub(crate) struct LocalCatalog {
    runtime: Runtime,
    peers: Arc<PeerPool>,
    seeds: Vec<String>,
    wire: watch::Sender<Arc<Catalog>>,
    view: watch::Sender<Arc<CatalogView>>,
    /// New addresses of nodes that are not in the catalog yet. Locked during each update of the catalog too.
    announced: Mutex<HashMap<NodeId, Announced>>,
    /// The sender and the time of the last heartbeat.
    heartbeat: Mutex<Option<(NodeId, Instant)>>,
    /// The cluster that most seeds belong to, if that is another one. The node may have no catalog yet.
    replaced_by: Mutex<Option<ClusterId>>,
    /// Lets the members of the meta group take turns while its leader is unknown.
    turn: AtomicUsize,
    own_node: OnceLock<NodeId>,
}

#[derive(Debug)]
struct Announced {
    address: String,
    at: Instant,
    is_first_hand: bool,
}

impl LocalCatalog {
    pub(crate) fn new(runtime: &Runtime, peers: &Arc<PeerPool>, seeds: Vec<String>) -> Self {
        Self {
            runtime: runtime.clone(),
            peers: Arc::clone(peers),
            seeds,
            wire: watch::Sender::default(),
            view: watch::Sender::new(Arc::new(CatalogView::empty())),
            announced: Mutex::default(),
            heartbeat: Mutex::default(),
            replaced_by: Mutex::default(),
            turn: AtomicUsize::default(),
            own_node: OnceLock::new(),
        }
    }

    pub(crate) fn set_own_node(&self, node: NodeId) {
        self.own_node.get_or_init(|| node);
    }

    pub(crate) fn view(&self) -> Arc<CatalogView> {
        Arc::clone(&self.view.borrow())
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<CatalogView>> {
        self.view.subscribe()
    }

    pub(crate) fn wire(&self) -> Arc<Catalog> {
        Arc::clone(&self.wire.borrow())
    }

    pub(crate) fn watch_wire(&self) -> watch::Receiver<Arc<Catalog>> {
        self.wire.subscribe()
    }

    /// Keeps the catalog if it is newer and of this cluster. Ends the process if the cluster needs a newer build.
    pub(crate) fn offer(&self, cluster: ClusterId, catalog: Arc<Catalog>) {
        let announced = self.announced.lock();
        if catalog.version <= self.view.borrow().version {
            return;
        }
        match CatalogView::from_wire(&catalog) {
            Err(error) => tracing::error!(%error, "the catalog cannot be read"),
            Ok(view) if view.cluster != cluster => tracing::warn!("a seed belongs to another cluster"),
            Ok(view) if view.membership().cluster_version > CLUSTER_VERSION => {
                self.runtime.fail(granary_catalog::Error::NewerVersion(view.membership().cluster_version).to_string());
            }
            // The node must not follow this catalog, because it would delete what may still be salvaged.
            Ok(view) if self.own_node.get().is_some_and(|own| view.recovery().banned_nodes.contains(&own.0)) => {
                self.runtime.fail(BANNED.to_owned());
            }
            Ok(view) => {
                self.set_addresses(&view, &announced);
                self.wire.send_replace(catalog);
                self.view.send_replace(Arc::new(view));
            }
        }
    }

    /// Records whether another cluster has taken the place of this node's.
    pub(crate) fn set_replaced_by(&self, other: Option<ClusterId>) {
        match (std::mem::replace(&mut *self.replaced_by.lock(), other), other) {
            (None, Some(other)) => tracing::error!(other_cluster = %other, "{REPLACED}"),
            (Some(_), None) => tracing::info!("the seeds no longer belong to another cluster"),
            _ => {}
        }
    }

    /// The cluster that has taken the place of this node's, if any.
    pub(crate) fn replaced_by(&self) -> Option<ClusterId> {
        *self.replaced_by.lock()
    }

    /// Fails while another cluster has taken the place of `cluster`, this node's (ID-1).
    pub(crate) fn check_cluster(&self, cluster: ClusterId) -> Result<(), tonic::Status> {
        let Some(other) = self.replaced_by() else { return Ok(()) };
        Err(other_cluster_status(other, format!("{REPLACED} cluster={cluster} other_cluster={other}")))
    }

    /// Uses this address of a node for a while, until the catalog has it. The meta group may need it to commit it.
    pub(crate) fn announce(&self, node: NodeId, address: String, is_first_hand: bool) {
        let mut announced = self.announced.lock();
        let view = self.view();
        if is_first_hand && announced.remove(&node).is_some() && view.node_address(node) == Some(&address) {
            self.set_addresses(&view, &announced);
        }
        let is_known = announced.get(&node).is_some_and(|it| it.is_first_hand);
        if !is_known && !address.is_empty() && view.node_address(node) != Some(&address) {
            announced.insert(node, Announced { address, at: self.runtime.instant(), is_first_hand });
            self.set_addresses(&view, &announced);
        }
    }

    /// The new addresses that their nodes have announced here. Others are not passed on, so that they expire.
    pub(crate) fn new_addresses(&self) -> HashMap<u64, String> {
        let announced = self.announced.lock();
        announced.iter().filter(|(_, it)| it.is_first_hand).map(|(node, it)| (node.0, it.address.clone())).collect()
    }

    fn expire_announcements(&self) {
        let mut announced = self.announced.lock();
        if announced.extract_if(|_, it| it.at.elapsed() > ANNOUNCED_FOR).count() > 0 {
            self.set_addresses(&self.view(), &announced);
        }
    }

    fn set_addresses(&self, view: &CatalogView, announced: &HashMap<NodeId, Announced>) {
        let listed = view.nodes().iter().map(|node| (node.id, node.address.clone()));
        self.peers
            .set_addresses(listed.chain(announced.iter().map(|(node, it)| (*node, it.address.clone()))).collect());
    }

    pub(crate) fn record_heartbeat(&self, from: NodeId) {
        *self.heartbeat.lock() = Some((from, self.runtime.instant()));
    }

    /// The node that has recently sent a heartbeat as the leader of the meta group.
    pub(crate) fn meta_leader(&self) -> Option<NodeId> {
        self.heartbeat.lock().filter(|(_, at)| at.elapsed() < LEADER_TIMEOUT).map(|(node, _)| node)
    }

    /// The address of a member of the meta group, or of a seed while those are unknown: another one at each call.
    pub(crate) fn next_meta_member(&self) -> Option<String> {
        let members = Some(self.meta_members()).filter(|members| !members.is_empty());
        in_turn(members.as_ref().unwrap_or(&self.seeds), self.turn.fetch_add(1, Ordering::Relaxed))
    }

    /// The address of a seed or of a member of the meta group: another one for each `attempt`.
    pub(crate) fn contact(&self, attempt: usize) -> Option<String> {
        in_turn(&[self.seeds.clone(), self.meta_members()].concat(), attempt)
    }

    fn meta_members(&self) -> Vec<String> {
        let view = self.view();
        let members = view.raft_group(ShardId::META).into_iter().flat_map(|group| group.replicas);
        members.filter_map(|member| self.peers.address_of(member.node)).collect()
    }

    /// Fetches the catalog from other nodes while no heartbeats arrive: the meta group has no leader, this node is cut
    /// off from it, or the cluster has forgotten this node.
    pub(crate) async fn fetch_without_heartbeats(&self, cluster: ClusterId) {
        for attempt in 0..usize::MAX {
            if self.meta_leader().is_none()
                && let Ok(Some(catalog)) = timeout(FETCH_TIMEOUT, self.fetch(attempt)).await
            {
                self.offer(cluster, Arc::new(catalog));
            }
            self.expire_announcements();
            self.runtime.sleep(self.runtime.aligned(FETCH_INTERVAL)).await;
        }
    }

    async fn fetch(&self, attempt: usize) -> Option<Catalog> {
        let channel = self.peers.channel(&self.contact(attempt)?).ok()?;
        let mut client = MetaClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
        let request = WatchCatalogRequest { after_version: self.view().version, at_once: true };
        client.watch_catalog(request).await.ok()?.into_inner().message().await.ok()?
    }
}

/// A replica with the address of its node.
pub(crate) fn raft_member(view: &CatalogView, ReplicaEntry { replica, node }: ReplicaEntry) -> Option<Member> {
    Some(Member { replica, node, address: view.node_address(node)?.to_owned() })
}

fn in_turn(addresses: &[String], turn: usize) -> Option<String> {
    addresses.get(turn.checked_rem(addresses.len())?).cloned()
}
