//! Bootstrap: how empty seeds initialize a cluster, and how a new node joins an existing one.
//!
//! The first seed initializes the cluster: once every seed responds, is empty and has the same seed list, it draws the
//! cluster id, writes its own identity, and only then assigns the other seeds theirs. Each step can be repeated: after
//! a crash, the first seed continues from its identity file. A node never concludes from its own empty disk that there
//! is no cluster. A seed that lost its disk learns of the cluster from the other seeds, and joins it as a new node.

use std::sync::Arc;
use std::time::Duration;

use granary_consensus::PeerPool;
use granary_proto::convert::{cluster_from_wire, cluster_to_wire, u128_from_wire, u128_to_wire};
use granary_proto::internal::{self, meta_client::MetaClient, meta_command::Command, meta_reply};
use granary_runtime::Runtime;
use granary_transport::Channel;
use granary_types::{ClusterId, NodeId};
use parking_lot::Mutex;

use crate::Settings;
use crate::membership::identity::{Identity, MetaMember, MetaMembership, hex, unhex};

const RETRY: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Gives the node its membership in a cluster.
pub(crate) struct Bootstrap {
    pub(crate) settings: Settings,
    pub(crate) runtime: Runtime,
    pub(crate) identity: Arc<Mutex<Identity>>,
    pub(crate) peers: Arc<PeerPool>,
}

/// A seed's response to `hello`.
struct SeedStatus {
    address: String,
    uuid: u128,
    cluster: Option<ClusterId>,
    seeds: Vec<String>,
    founders: Vec<u128>,
}

impl Bootstrap {
    /// Returns the node's cluster and its id there. Initializes or joins a cluster first, if necessary. Returns `None`
    /// at shutdown.
    pub(crate) async fn run(&self) -> Option<(ClusterId, NodeId)> {
        let mut logged = String::new();
        loop {
            if let Some(membership) = self.identity.lock().membership() {
                return Some(membership);
            }
            let seeds = self.probe_seeds().await;
            if let Err(problem) = self.initialize_or_join(&seeds).await
                && logged != problem
            {
                tracing::info!(%problem, "waiting for the cluster");
                logged = problem;
            }
            if self.runtime.sleep_or_shutdown(RETRY).await {
                return None;
            }
        }
    }

    /// On the seed that initialized the cluster: assigns the other founding members their identities, until each has
    /// its own.
    pub(crate) async fn assign_others(&self) {
        let (cluster, meta, own) = {
            let identity = self.identity.lock();
            let (Some((cluster, _)), Some(meta)) = (identity.membership(), identity.meta_membership().cloned()) else {
                return;
            };
            (cluster, meta, hex(identity.uuid()))
        };
        let mut waiting: Vec<MetaMember> = meta.members.iter().filter(|member| member.uuid != own).cloned().collect();
        while !waiting.is_empty() && !self.runtime.is_shutting_down() {
            let mut remaining = Vec::new();
            for member in waiting {
                match self.assign(cluster, &meta, &member).await {
                    Ok(()) => {}
                    Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                        tracing::debug!(address = member.address, %status, "a founding member has a different disk now");
                    }
                    Err(_) => remaining.push(member),
                }
            }
            waiting = remaining;
            self.runtime.sleep(RETRY).await;
        }
    }

    async fn initialize_or_join(&self, seeds: &[SeedStatus]) -> Result<(), String> {
        let uuid = self.identity.lock().uuid();
        if let Some(member) = seeds.iter().find(|seed| seed.cluster.is_some()) {
            if member.founders.contains(&uuid) {
                return Err("the first seed will assign this node its identity".to_owned());
            }
            return self.join(member).await;
        }
        let first = self.settings.seeds.first().map_or("", String::as_str);
        // The seed list may have another name for this node than the one that it advertises.
        let is_first =
            first == self.settings.advertise || seeds.iter().any(|seed| seed.address == first && seed.uuid == uuid);
        if !is_first {
            return Err(format!("the first seed initializes the cluster: seed={first}"));
        }
        if seeds.len() < self.settings.seeds.len() {
            return Err(format!("{} of {} seeds respond", seeds.len(), self.settings.seeds.len()));
        }
        if let Some(other) = seeds.iter().find(|seed| seed.seeds != self.settings.seeds) {
            return Err(format!("seed {} was started with another seed list: {:?}", other.address, other.seeds));
        }
        if let Some((one, other)) = same_node(seeds) {
            return Err(format!("two seeds are the same node: {one} and {other}"));
        }
        self.initialize_cluster(seeds)
    }

    fn initialize_cluster(&self, seeds: &[SeedStatus]) -> Result<(), String> {
        let cluster = ClusterId(self.runtime.random_id());
        let own = hex(self.identity.lock().uuid());
        let members: Vec<MetaMember> = (1..)
            .zip(seeds)
            .map(|(node, seed)| MetaMember { node, uuid: hex(seed.uuid), address: seed.address.clone() })
            .collect();
        let me = members.iter().find(|member| member.uuid == own).ok_or("this node is not among the seeds")?;
        let meta = MetaMembership { replica: me.node, members: members.clone() };
        let node = NodeId(me.node);
        self.identity.lock().join(cluster, node, Some(meta)).map_err(|error| error.to_string())?;
        tracing::info!(cluster = hex(cluster.0), members = members.len(), "initialized a cluster");
        Ok(())
    }

    /// Joins the cluster as a new node, with an id from the meta group.
    async fn join(&self, member: &SeedStatus) -> Result<(), String> {
        let cluster = member.cluster.ok_or("the seed has no cluster")?;
        let uuid = self.identity.lock().uuid();
        let wrapping_key = self.identity.lock().wrapping_key();
        let command = Command::RegisterNode(internal::RegisterNode {
            node: 0,
            uuid: u128_to_wire(uuid),
            address: self.settings.advertise.clone(),
            wrapping_key,
        });
        let request = internal::ProposeRequest { command: Some(internal::MetaCommand { command: Some(command) }) };
        let response = self.client(&member.address)?.propose(with_timeout(request)).await.map_err(|s| s.to_string())?;
        match response.into_inner().reply.and_then(|reply| reply.result) {
            Some(meta_reply::Result::Node(node)) => {
                self.identity.lock().join(cluster, NodeId(node), None).map_err(|error| error.to_string())
            }
            Some(meta_reply::Result::Error(error)) => Err(error.message),
            _ => Err("the meta group returned no node id".to_owned()),
        }
    }

    async fn probe_seeds(&self) -> Vec<SeedStatus> {
        let mut seeds = Vec::new();
        for address in &self.settings.seeds {
            if let Ok(seed) = self.probe(address).await {
                seeds.push(seed);
            }
        }
        seeds
    }

    async fn probe(&self, address: &str) -> Result<SeedStatus, String> {
        let response = self.client(address)?.hello(with_timeout(internal::HelloRequest {})).await;
        let hello = response.map_err(|status| status.to_string())?.into_inner();
        let founders = hello.founders.iter().filter_map(|node| u128_from_wire("uuid", &node.uuid).ok()).collect();
        Ok(SeedStatus {
            address: address.to_owned(),
            uuid: u128_from_wire("uuid", &hello.uuid).map_err(|error| error.message)?,
            cluster: cluster_from_wire(&hello.cluster).ok(),
            seeds: hello.seeds,
            founders,
        })
    }

    async fn assign(
        &self,
        cluster: ClusterId,
        meta: &MetaMembership,
        member: &MetaMember,
    ) -> Result<(), tonic::Status> {
        let request = internal::AssignRequest {
            cluster: cluster_to_wire(cluster),
            uuid: u128_to_wire(unhex(&member.uuid).unwrap_or_default()),
            node: member.node,
            meta_replica: member.node,
            meta_members: meta.members.iter().map(member_to_wire).collect(),
        };
        let channel = self.peers.channel(&member.address);
        let channel = channel.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        MetaClient::new(channel.without_cluster_id()).assign(with_timeout(request)).await.map(|_| ())
    }

    fn client(&self, address: &str) -> Result<MetaClient<Channel>, String> {
        Ok(MetaClient::new(self.peers.channel(address).map_err(|error| error.to_string())?))
    }
}

/// The addresses of two seeds that are the same node.
fn same_node(seeds: &[SeedStatus]) -> Option<(&str, &str)> {
    let pairs = seeds.iter().enumerate().flat_map(|(index, one)| seeds[..index].iter().map(move |other| (other, one)));
    let mut same = pairs.filter(|(one, other)| one.uuid == other.uuid);
    same.next().map(|(one, other)| (one.address.as_str(), other.address.as_str()))
}

/// Converts a founding member to its message.
pub(crate) fn member_to_wire(member: &MetaMember) -> internal::Node {
    internal::Node {
        id: member.node,
        uuid: u128_to_wire(unhex(&member.uuid).unwrap_or_default()),
        address: member.address.clone(),
        wrapping_key: String::new(),
    }
}

/// Converts a message to a founding member.
pub(crate) fn member_from_wire(node: &internal::Node) -> Result<MetaMember, granary_types::Error> {
    Ok(MetaMember { node: node.id, uuid: hex(u128_from_wire("uuid", &node.uuid)?), address: node.address.clone() })
}

fn with_timeout<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}
