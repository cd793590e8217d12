//! The health of the links to the nodes: which nodes have failed lately, and through which relay they still answer.
//!
//! A node under suspicion is probed in the background until it responds. No request of a caller serves as the probe: each
//! would wait for the timeout again, as long as the node hangs.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use granary_catalog::{CatalogView, GROWTH_AND_RELAY_VERSION, ShardEntry};
use granary_proto::convert::is_connection_refused;
use granary_proto::internal::ReadShardsRequest;
use granary_proto::internal::shard_client::ShardClient;
use granary_runtime::Runtime;
use granary_transport::{Channel, ChannelPool};
use granary_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::Settings;

/// The pause between two probes of a node under suspicion.
const PROBE_PAUSE: Duration = Duration::from_millis(250);
/// How long a probe waits for the node itself before it also tries relays.
const RELAY_DELAY: Duration = Duration::from_millis(250);
/// The most relays that a probe tries.
const RELAYS_MAX: usize = 4;

/// The links of one client.
#[derive(Debug)]
pub(crate) struct NodeHealth {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) channels: ChannelPool,
    settings: Settings,
    /// Each has a task that probes it.
    suspects: Mutex<BTreeMap<NodeId, Link>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Link {
    /// When a call or a probe last failed.
    failed_at: Option<Instant>,
    state: LinkState,
}

/// What the last probe has shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LinkState {
    #[default]
    Direct,
    /// The node answers only through this node.
    Relayed(NodeId),
    /// Its machine says that no process listens.
    Stopped,
    /// Nothing comes back, so it may serve on the other side of a partition.
    Silent,
}

impl NodeHealth {
    pub(crate) fn new(runtime: &Runtime, catalog: watch::Receiver<Arc<CatalogView>>, settings: Settings) -> Arc<Self> {
        let transport = granary_transport::Settings { connect_timeout: settings.connect_timeout, ..Default::default() };
        let channels = ChannelPool::new(runtime, transport, granary_catalog::watch::own_cluster(&catalog));
        Arc::new(Self { runtime: runtime.clone(), catalog, channels, settings, suspects: Mutex::default() })
    }

    /// Whether the other replicas are called first.
    pub(crate) fn is_unhealthy(&self, node: NodeId) -> bool {
        self.suspects.lock().get(&node).is_some_and(|link| link.failed_at.is_some())
    }

    pub(crate) fn unhealthy(&self) -> Vec<NodeId> {
        self.suspects.lock().iter().filter(|(_, link)| link.failed_at.is_some()).map(|(node, _)| *node).collect()
    }

    /// The node through which calls to `node` must go.
    pub(crate) fn relay_of(&self, node: NodeId) -> Option<NodeId> {
        match self.suspects.lock().get(&node)?.state {
            LinkState::Relayed(relay) => Some(relay),
            _ => None,
        }
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.suspects.lock().get(&node).is_some_and(|link| link.state == LinkState::Silent)
    }

    /// Whether silent nodes keep a majority of a shard from this client.
    pub(crate) fn is_cut_off_from(&self, shard: &ShardEntry) -> bool {
        let suspects = self.suspects.lock();
        let is_silent = |node| suspects.get(node).is_some_and(|link| link.state == LinkState::Silent);
        2 * shard.replicas.iter().filter(|replica| is_silent(&replica.node)).count() > shard.replicas.len()
    }

    /// Records that a call to the node has failed.
    pub(crate) fn mark_unhealthy(self: &Arc<Self>, node: NodeId) {
        self.suspect(node);
        self.suspects.lock().entry(node).and_modify(|link| link.failed_at = Some(self.runtime.instant()));
    }

    /// Has a node probed, without holding anything against it yet.
    pub(crate) fn suspect(self: &Arc<Self>, node: NodeId) {
        if let Entry::Vacant(entry) = self.suspects.lock().entry(node) {
            entry.insert(Link::default());
            self.runtime.spawn_until_shutdown("probe-node", Self::keep_probing(Arc::downgrade(self), node));
        }
    }

    async fn keep_probing(health: Weak<Self>, node: NodeId) {
        while let Some(health) = health.upgrade() {
            let state = Box::pin(health.probe(node)).await;
            health.record(node, state);
            let now = health.runtime.instant();
            let has_recovered =
                |link: &Link| link.failed_at.is_none_or(|at| now >= at + health.settings.probe_interval);
            {
                let mut suspects = health.suspects.lock();
                if state == LinkState::Direct && suspects.get(&node).is_some_and(has_recovered) {
                    suspects.remove(&node);
                    return;
                }
            }
            health.runtime.sleep(PROBE_PAUSE).await;
        }
    }

    fn record(&self, node: NodeId, state: LinkState) {
        let mut suspects = self.suspects.lock();
        let Some(link) = suspects.get_mut(&node) else { return };
        if state != LinkState::Direct {
            link.failed_at = Some(self.runtime.instant());
        }
        match (std::mem::replace(&mut link.state, state), state) {
            (before, _) if before == state => {}
            (_, LinkState::Direct) => tracing::info!(%node, "a node responds again"),
            (_, LinkState::Relayed(relay)) => {
                tracing::warn!(%node, %relay, "lost contact with a node, except by a relay")
            }
            (_, state) => tracing::warn!(%node, ?state, "lost contact with a node"),
        }
    }

    /// A relay is used from the moment that it is found. A node that has left the cluster needs no more probes.
    async fn probe(&self, node: NodeId) -> LinkState {
        let view = Arc::clone(&self.catalog.borrow());
        let Some(channel) = self.channel(&view, node) else { return LinkState::Direct };
        let (mut direct, mut relayed) =
            (std::pin::pin!(self.ask(channel)), std::pin::pin!(self.find_relay(&view, node)));
        let relay = tokio::select! {
            biased;
            state = &mut direct => match state {
                LinkState::Direct => return state,
                _ => return relayed.await.map_or(state, LinkState::Relayed),
            },
            relay = &mut relayed => relay.map(LinkState::Relayed),
        };
        if let Some(relay) = relay {
            self.record(node, relay);
        }
        match direct.await {
            LinkState::Direct => LinkState::Direct,
            state => relay.unwrap_or(state),
        }
    }

    async fn find_relay(&self, view: &CatalogView, node: NodeId) -> Option<NodeId> {
        self.runtime.sleep(RELAY_DELAY).await;
        let (present, can_relay) = (self.relay_of(node), view.membership().cluster_version >= GROWTH_AND_RELAY_VERSION);
        let mut relays: Vec<_> = view.nodes().iter().map(|it| it.id).filter(|it| *it != node && can_relay).collect();
        relays.sort_by_key(|relay| (Some(*relay) != present, self.is_unhealthy(*relay)));
        let ask = |relay: NodeId| async move {
            let channel = self.channel(view, relay)?.relaying_to(node.0);
            let call = async { ShardClient::new(channel).read_shards(ReadShardsRequest::default()).await };
            timeout(self.settings.attempt_timeout - RELAY_DELAY.min(self.settings.attempt_timeout / 2), call)
                .await
                .ok()?
                .ok()
                .map(|_| relay)
        };
        let mut answers: FuturesUnordered<_> = relays.into_iter().take(RELAYS_MAX).map(ask).collect();
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    /// Sends a read without keys. It is a call of its own, whose error keeps its cause.
    async fn ask(&self, channel: Channel) -> LinkState {
        let mut client = ShardClient::new(channel);
        match timeout(self.settings.attempt_timeout, client.read_shards(ReadShardsRequest::default())).await {
            Ok(Ok(_)) => LinkState::Direct,
            Ok(Err(status)) if is_connection_refused(&status) => LinkState::Stopped,
            // The node has answered with a refusal.
            Ok(Err(status)) if std::error::Error::source(&status).is_none() => LinkState::Direct,
            _ => LinkState::Silent,
        }
    }

    fn channel(&self, view: &CatalogView, node: NodeId) -> Option<Channel> {
        self.channels.get(view.node_address(node)?).ok()
    }
}
