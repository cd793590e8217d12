//! Coalesced heartbeats: one message to each other node for all groups that this node leads (ADR 26).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::convert::cluster_to_wire;
use granary_proto::internal::{CoalescedHeartbeatRequest, GroupHeartbeat};
use granary_runtime::{Runtime, TaskKind};
use granary_types::{ClusterId, ShardId};

use crate::Settings;
use crate::peers::{PeerPool, consensus_client};
use crate::service::ConsensusService;
use crate::type_config::Peer;

impl ConsensusService {
    /// Sends the heartbeats of all registered groups until shutdown. Without this, each group sends its own.
    pub fn start_heartbeats(&self, cluster: ClusterId, peers: Arc<PeerPool>, settings: &Settings, runtime: &Runtime) {
        let [interval, timeout] = [settings.heartbeat_ms, settings.election_min_ms].map(Duration::from_millis);
        let (sender, runtime) = (HeartbeatSender { service: self.clone(), cluster, peers, timeout }, runtime.clone());
        runtime.clone().spawn(TaskKind::Service, "raft heartbeats", async move {
            while !runtime.sleep_or_shutdown(interval).await {
                for (peer, heartbeats) in sender.collect().into_values() {
                    runtime.spawn(TaskKind::Request, "raft heartbeat", sender.clone().send(peer, heartbeats));
                }
            }
        });
    }
}

#[derive(Clone)]
struct HeartbeatSender {
    service: ConsensusService,
    cluster: ClusterId,
    peers: Arc<PeerPool>,
    timeout: Duration,
}

impl HeartbeatSender {
    /// The heartbeats for each node.
    fn collect(&self) -> BTreeMap<u64, (Peer, Vec<GroupHeartbeat>)> {
        let mut by_node = BTreeMap::new();
        for group in self.service.groups().values() {
            group
                .tick(|peer, beat| by_node.entry(peer.node).or_insert_with(|| (peer.clone(), Vec::new())).1.push(beat));
        }
        by_node
    }

    async fn send(self, peer: Peer, heartbeats: Vec<GroupHeartbeat>) {
        let Ok(channel) = self.peers.channel_to(&peer) else { return };
        let request = CoalescedHeartbeatRequest { cluster: cluster_to_wire(self.cluster), groups: heartbeats.clone() };
        let mut client = consensus_client(channel.multiplexed());
        let response = tokio::time::timeout(self.timeout, client.coalesced_heartbeat(request)).await;
        let Ok(Ok(response)) = response else { return };
        let acks = response.into_inner().groups;
        let groups = self.service.groups();
        for (heartbeat, ack) in heartbeats.iter().zip(&acks) {
            if let Some(group) = groups.get(&ShardId(heartbeat.group)) {
                group.receive_ack(heartbeat, ack);
            }
        }
    }
}
