//! A pool of connections to other nodes: one for each address, shared by all groups of the process and opened on first
//! use.
//!
//! Each connection carries many requests at once and reconnects by itself. Pings keep it alive and detect within
//! seconds that the peer has vanished.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::consensus_client::ConsensusClient;
use granary_runtime::Runtime;
use granary_transport::{Channel, ChannelPool, Connector, InvalidAddress, OwnCluster, Settings, TcpConnector};
use granary_types::NodeId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::follower_reads::FollowerReads;
use crate::type_config::Peer;

/// How many snapshots are sent to one node at a time. Each takes a thread and a few megabytes there.
const SNAPSHOTS_PER_NODE: usize = 2;
/// How many snapshots a node exports at a time, to all nodes together.
const CONCURRENT_EXPORTS: usize = 4;
/// How many of its own snapshots a node writes at a time. Its replicas grow alike, and need them at about the same time.
const CONCURRENT_SNAPSHOT_WRITES: usize = 2;
/// How many groups of a node wake at a time. If hundreds did, their heartbeats would wait for each other until all
/// timed out, and so would the repeated ones.
const CONCURRENT_WAKES: usize = 16;
/// Probes of one node share a connection if they begin within this time.
const PROBE_WINDOW: Duration = Duration::from_millis(100);

/// The connections of one node to its peers.
#[derive(Debug)]
pub struct PeerPool {
    channels: ChannelPool,
    /// Where the nodes are now. The Raft membership has the address that a node had when its replica was added.
    addresses: RwLock<HashMap<NodeId, String>>,
    snapshot_slots: Mutex<HashMap<NodeId, Arc<Semaphore>>>,
    export_slots: Arc<Semaphore>,
    snapshot_write_slots: Arc<Semaphore>,
    wake_slots: Semaphore,
    /// The newest connection for probes of each node, and when it was opened. It closes with its last probe.
    probe_channels: Mutex<HashMap<NodeId, (Weak<Channel>, Instant)>>,
    /// Of all groups together, because reads are spread over the shards.
    pub(crate) follower_reads: FollowerReads,
}

impl Default for PeerPool {
    fn default() -> Self {
        Self::with_connector(Arc::new(TcpConnector))
    }
}

impl PeerPool {
    /// An empty pool for a node of `cluster`.
    pub fn new(runtime: &Runtime, cluster: OwnCluster) -> Self {
        Self::of(ChannelPool::new(runtime, Settings::default(), cluster))
    }

    /// An empty pool that opens its connections with `connector`.
    pub fn with_connector(connector: Arc<dyn Connector>) -> Self {
        Self::of(ChannelPool::with_connector(connector, Settings::default()))
    }

    fn of(channels: ChannelPool) -> Self {
        Self {
            channels,
            addresses: RwLock::default(),
            snapshot_slots: Mutex::default(),
            export_slots: Arc::new(Semaphore::new(CONCURRENT_EXPORTS)),
            snapshot_write_slots: Arc::new(Semaphore::new(CONCURRENT_SNAPSHOT_WRITES)),
            wake_slots: Semaphore::new(CONCURRENT_WAKES),
            probe_channels: Mutex::default(),
            follower_reads: FollowerReads::default(),
        }
    }

    /// Waits until another group of this node may wake.
    pub(crate) async fn wake_slot(&self) -> SemaphorePermit<'_> {
        self.wake_slots.acquire().await.expect("it is never closed")
    }

    /// Waits until another group of this node may write a snapshot.
    pub(crate) async fn snapshot_write_slot(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.snapshot_write_slots).acquire_owned().await.expect("it is never closed")
    }

    /// Waits until this node may export another snapshot.
    pub(crate) async fn export_slot(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.export_slots).acquire_owned().await.expect("it is never closed")
    }

    /// Waits until another snapshot may be sent to the node of a member.
    pub(crate) async fn snapshot_slot(&self, peer: &Peer) -> OwnedSemaphorePermit {
        let new = || Arc::new(Semaphore::new(SNAPSHOTS_PER_NODE));
        let slots = Arc::clone(self.snapshot_slots.lock().entry(NodeId(peer.node)).or_insert_with(new));
        slots.acquire_owned().await.expect("it is never closed")
    }

    /// The connection to `address` (`host:port`). It opens on first use. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If `address` is not a host and a port.
    pub fn channel(&self, address: &str) -> Result<Channel, InvalidAddress> {
        self.channels.get(address)
    }

    /// The connection to the node of a member.
    pub(crate) fn channel_to(&self, peer: &Peer) -> Result<Channel, InvalidAddress> {
        self.channels.get(self.addresses.read().get(&NodeId(peer.node)).unwrap_or(&peer.address))
    }

    /// A new connection to the node of a member, which shows whether the node can be reached at present. All groups
    /// miss a node's heartbeat at the same moment, and share it: a connection for each would overload a busy node.
    pub(crate) fn probe_channel_to(&self, peer: &Peer, now: Instant) -> Result<Arc<Channel>, InvalidAddress> {
        let (node, mut channels) = (NodeId(peer.node), self.probe_channels.lock());
        channels.retain(|_, (_, opened)| now < *opened + PROBE_WINDOW);
        if let Some(channel) = channels.get(&node).and_then(|(channel, _)| channel.upgrade()) {
            return Ok(channel);
        }
        let channel = Arc::new(self.channels.new_channel(self.addresses.read().get(&node).unwrap_or(&peer.address))?);
        channels.insert(node, (Arc::downgrade(&channel), now));
        Ok(channel)
    }

    /// The present address of a node, if it is known.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.addresses.read().get(&node).cloned()
    }

    /// Sets the present addresses of the nodes, and closes the connections to former ones. A wrong address does no
    /// harm, because each request names the replica that it is meant for.
    pub fn set_addresses(&self, addresses: HashMap<NodeId, String>) {
        let mut known = self.addresses.write();
        for (_, former) in known.iter().filter(|(node, address)| addresses.get(node) != Some(address)) {
            self.channels.remove(former);
        }
        self.snapshot_slots.lock().retain(|node, _| addresses.contains_key(node));
        *known = addresses;
    }
}

/// A client for Raft's messages over `channel`. Over a [multiplexed](Channel::multiplexed) channel it can only make
/// unary calls.
pub(crate) fn consensus_client(channel: Channel) -> ConsensusClient<Channel> {
    ConsensusClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX).max_encoding_message_size(MESSAGE_LEN_MAX)
}
