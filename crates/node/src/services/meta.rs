//! The service of the meta group: proposals, watches of the catalog, bootstrap calls and status.
//!
//! It serves from the start of the process. Before the node belongs to a cluster, it answers `hello` and accepts an
//! identity; calls that need the meta group are `Unavailable` until then.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use granary_auth::Caller;
use granary_consensus::{Group, PeerPool, ProposeError, ReadError, Role};
use granary_proto::convert::{
    cluster_from_wire, cluster_to_wire, never_connected, status_of, u128_from_wire, u128_to_wire,
};
use granary_proto::internal::{self, meta_client::MetaClient, meta_command::Command, meta_server::Meta};
use granary_runtime::Runtime;
use granary_transport::{Channel, ClusterCheck};
use granary_types::{ClusterId, NodeId, ShardId};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::authorization::is_from_user;
use super::process_reports::ProcessReports;
use super::warehouse_reports::WarehouseReports;
use crate::local_catalog::LocalCatalog;
use crate::membership::bootstrap::{member_from_wire, member_to_wire};
use crate::membership::identity::{Identity, MetaMembership};
use crate::orchestrator::Orchestrator;
use crate::replica::Replica;
use crate::replica::registry::Replicas;
use crate::{Metrics, Settings};

/// Counts how many times a request was forwarded, so that two nodes with outdated views do not forward it back and
/// forth.
const FORWARDED: &str = "granary-forwarded";
const FORWARDS_MAX: u32 = 3;

/// The longest that a read of the catalog's version waits until this replica has applied its read index.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the service needs once the node belongs to a cluster.
#[derive(Debug)]
pub(crate) struct ClusterContext {
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    pub(crate) orchestrator: Arc<Orchestrator>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) minimum_version: MinimumVersion,
}

/// The oldest version of the catalog that a node sends to others.
///
/// A replica that has just started has what it knew to be committed when it stopped, which often lacks the last change.
/// Other nodes would then miss a feature group that was created before. The node's own registration is a change too,
/// and comes after every change that was acknowledged before the node started.
#[derive(Debug)]
pub(crate) struct MinimumVersion {
    /// The version that results from the registration; 0 before it.
    pub(crate) registered_at: watch::Receiver<u64>,
    /// From then on, any version is better than none.
    pub(crate) wait_until: Instant,
}

impl MinimumVersion {
    async fn get(&self) -> Result<u64, Status> {
        let mut registered_at = self.registered_at.clone();
        match timeout_at(self.wait_until, registered_at.wait_for(|version| *version > 0)).await {
            Ok(Ok(version)) => Ok(*version),
            Ok(Err(_)) => Err(Status::unavailable("the node is stopping")),
            Err(_) => Ok(0),
        }
    }
}

/// Where the leader of the meta group is.
pub(super) enum MetaLeader {
    Here(Group),
    Elsewhere(Channel),
}

/// The service. On the peer port it also serves the admin API and heartbeats.
#[derive(Debug, Clone)]
pub struct MetaService {
    pub(crate) identity: Arc<Mutex<Identity>>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) runtime: Runtime,
    pub(crate) catalog: Arc<LocalCatalog>,
    pub(crate) context: Arc<OnceLock<ClusterContext>>,
    pub(crate) cluster_check: ClusterCheck,
    pub(crate) warehouses: Arc<WarehouseReports>,
    pub(crate) processes: Arc<ProcessReports>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) peers: Arc<PeerPool>,
}

impl MetaService {
    pub(super) fn context(&self) -> Result<&ClusterContext, Status> {
        self.context.get().ok_or_else(|| Status::unavailable("the node does not belong to a cluster yet"))
    }

    async fn propose_locally(
        &self,
        group: &Group,
        command: &internal::MetaCommand,
    ) -> Result<internal::MetaReply, ProposeError> {
        let proposed = group.propose(bytes::Bytes::from(command.encode_to_vec())).await?;
        internal::MetaReply::decode(proposed.reply).map_err(|_| ProposeError::Unknown)
    }

    /// The channel over which a request is forwarded: to `leader`, or from a node without a replica of the meta group
    /// to a node with one.
    pub(super) fn leader_channel(&self, forwards: u32, leader: Option<NodeId>) -> Result<Channel, Status> {
        let own = self.context()?.node;
        let address = match leader.or_else(|| self.catalog.meta_leader().filter(|node| *node != own)) {
            Some(node) => self.peers.address_of(node).or_else(|| self.founder_address(node)),
            None if self.replicas.meta().is_none() => self.catalog.next_meta_member(),
            None => None,
        };
        let (Some(address), true) = (address, forwards < FORWARDS_MAX) else {
            return Err(Status::unavailable("the meta group has no known leader"));
        };
        self.peers.channel(&address).map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Finds the leader of the meta group. If it is here, this node's catalog has every change that was acknowledged
    /// before the call.
    pub(super) async fn find_leader(&self, forwards: u32) -> Result<MetaLeader, Status> {
        let elsewhere = |leader| self.leader_channel(forwards, leader).map(MetaLeader::Elsewhere);
        let Some(group) = self.replicas.meta() else { return elsewhere(None) };
        match group.read_index().await {
            Ok(index) => {
                let applied = group.wait_applied(index, APPLY_TIMEOUT).await;
                applied.map(|()| MetaLeader::Here(group)).map_err(|error| Status::unavailable(error.to_string()))
            }
            Err(ReadError::NotLeader { leader }) => elsewhere(leader.map(|(_, node)| node)),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Forwards a proposal to the leader's node ([`Self::leader_channel`]).
    async fn forward(
        &self,
        request: internal::ProposeRequest,
        forwards: u32,
        leader: Option<NodeId>,
    ) -> Result<Response<internal::ProposeResponse>, Status> {
        let mut client = MetaClient::new(self.leader_channel(forwards, leader)?);
        client.propose(forwarded(request, forwards)).await.map_err(unknown_if_connection_lost)
    }

    /// The address of a founding member, from the identity: the catalog is empty until the first node is registered.
    fn founder_address(&self, node: NodeId) -> Option<String> {
        let identity = self.identity.lock();
        let meta = identity.meta_membership()?;
        meta.members.iter().find(|member| member.node == node.0).map(|member| member.address.clone())
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Meta for MetaService {
    async fn propose(
        &self,
        request: Request<internal::ProposeRequest>,
    ) -> Result<Response<internal::ProposeResponse>, Status> {
        let forwards = forwards_of(&request);
        let request = request.into_inner();
        // A command in the log that no replica knows would stop them all.
        let Some(command) = request.command.clone().filter(|command| command.command.is_some()) else {
            let message = "the proposal has no command that this node knows: upgrade the nodes before the routers";
            return Err(Status::invalid_argument(message));
        };
        if matches!(command.command, Some(Command::Membership(_))) {
            return Err(Status::permission_denied("only the admin API can change the members of a cluster"));
        }
        let is_fenced = self.catalog.view().recovery().fence() != internal::Fence::None
            || self.warehouses.recent(self.runtime.instant()).iter().any(|report| report.is_fenced);
        if is_fenced
            && !matches!(
                command.command,
                Some(
                    Command::RegisterNode(_)
                        | Command::SetWarehouse(_)
                        | Command::BeginRestore(_)
                        | Command::SetFence(_)
                )
            )
        {
            return Err(Status::invalid_argument(
                "a restore has replaced this cluster: make the change in the new cluster",
            ));
        }
        if let Some(Command::RegisterNode(node)) = &command.command
            && self
                .catalog
                .view()
                .node(NodeId(node.node))
                .map_or(node.node != 0, |it| u128_to_wire(it.uuid) == node.uuid)
        {
            self.catalog.announce(NodeId(node.node), node.address.clone(), true);
        }
        let Some(meta) = self.replicas.meta() else {
            return self.forward(request, forwards, None).await;
        };
        match self.propose_locally(&meta, &command).await {
            Ok(reply) => Ok(Response::new(internal::ProposeResponse { reply: Some(reply) })),
            Err(ProposeError::NotLeader { leader }) => {
                self.forward(request, forwards, leader.map(|(_, node)| node)).await
            }
            Err(ProposeError::Unknown) => Err(Status::deadline_exceeded("the command may or may not be committed")),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn watch_catalog(
        &self,
        request: Request<internal::WatchCatalogRequest>,
    ) -> Result<Response<BoxStream<internal::Catalog>>, Status> {
        // A stream would outlast the permission of a user.
        let count = if is_from_user(&request) { 1 } else { usize::MAX };
        let caller = request.extensions().get::<Caller>().cloned();
        let internal::WatchCatalogRequest { after_version: after, at_once } = request.into_inner();
        let context = self.context()?;
        if self.replicas.meta().is_none() && self.catalog.view().version == 0 {
            return Err(Status::unavailable("the node has not received the catalog yet"));
        }
        let mut minimum_version = 0;
        if !at_once {
            // A process that starts must not join what is left of a cluster.
            self.catalog.check_cluster(context.cluster)?;
            minimum_version = context.minimum_version.get().await?;
            self.catalog.check_cluster(context.cluster)?;
        }
        let catalogs = WatchStream::new(self.catalog.watch_wire())
            .filter(move |catalog| catalog.version > after && catalog.version >= minimum_version)
            .take(count)
            .take_while(move |_| caller.as_ref().is_none_or(Caller::is_valid))
            .map(|catalog| Ok(internal::Catalog::clone(&catalog)));
        let shutdown = self.runtime.shutdown_token().cancelled_owned();
        Ok(Response::new(Box::pin(futures::StreamExt::take_until(catalogs, shutdown))))
    }

    async fn read_catalog_version(
        &self,
        request: Request<internal::ReadCatalogVersionRequest>,
    ) -> Result<Response<internal::ReadCatalogVersionResponse>, Status> {
        let forwards = forwards_of(&request);
        match self.find_leader(forwards).await? {
            MetaLeader::Here(_) => {
                Ok(Response::new(internal::ReadCatalogVersionResponse { version: self.catalog.view().version }))
            }
            MetaLeader::Elsewhere(channel) => {
                MetaClient::new(channel).read_catalog_version(forwarded(request.into_inner(), forwards)).await
            }
        }
    }

    async fn hello(
        &self,
        _request: Request<internal::HelloRequest>,
    ) -> Result<Response<internal::HelloResponse>, Status> {
        let identity = self.identity.lock();
        let membership = identity.membership();
        Ok(Response::new(internal::HelloResponse {
            now_ms: self.runtime.now_millis(),
            uuid: u128_to_wire(identity.uuid()),
            cluster: membership.map(|(cluster, _)| cluster_to_wire(cluster)).unwrap_or_default(),
            node: membership.map_or(0, |(_, node)| node.0),
            seeds: self.settings.seeds.clone(),
            address: self.settings.advertise.clone(),
            new_addresses: self.catalog.new_addresses(),
            founders: identity
                .meta_membership()
                .map(|meta| meta.members.iter().map(member_to_wire).collect())
                .unwrap_or_default(),
        }))
    }

    async fn assign(
        &self,
        request: Request<internal::AssignRequest>,
    ) -> Result<Response<internal::AssignResponse>, Status> {
        let request = request.into_inner();
        let uuid = u128_from_wire("uuid", &request.uuid).map_err(|error| status_of(&error))?;
        let cluster = cluster_from_wire(&request.cluster).map_err(|error| status_of(&error))?;
        let members = request.meta_members.iter().map(member_from_wire).collect::<Result<Vec<_>, _>>();
        let members = members.map_err(|error| status_of(&error))?;
        let mut identity = self.identity.lock();
        if identity.uuid() != uuid {
            return Err(Status::failed_precondition("the identity is meant for another disk"));
        }
        let meta = (request.meta_replica != 0).then_some(MetaMembership { replica: request.meta_replica, members });
        identity
            .join(cluster, NodeId(request.node), meta)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(internal::AssignResponse {}))
    }

    async fn status(
        &self,
        _request: Request<internal::StatusRequest>,
    ) -> Result<Response<internal::StatusResponse>, Status> {
        let context = self.context()?;
        let mut replicas = Vec::new();
        if let Some(meta) = self.replicas.meta() {
            replicas.push(group_status(ShardId::META, &meta));
        }
        let hosted = Arc::clone(&self.replicas);
        replicas.extend(super::ask_store(&self.runtime, move || shard_statuses(&hosted)).await?);
        Ok(Response::new(internal::StatusResponse {
            node: context.node.0,
            replicas,
            memory_used_bytes: self.settings.memory.used_bytes(),
            memory_limit_bytes: self.settings.memory.limit_bytes(),
            cluster: cluster_to_wire(context.cluster),
            calling_clusters: self.cluster_check.calling_clusters().into_iter().map(cluster_to_wire).collect(),
            warehouses: self.warehouses.recent(self.runtime.instant()),
            processes: self.processes.recent(self.runtime.instant()),
            refused_writes: context.metrics.refusals.current(self.runtime.instant()),
            machine: self.settings.machine.clone(),
            configured_replicas: self.settings.replicas,
            backup: self.warehouses.backup(self.runtime.instant()),
        }))
    }
}

/// How many times a request was forwarded before it arrived here.
pub(super) fn forwards_of<T>(request: &Request<T>) -> u32 {
    request.metadata().get(FORWARDED).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// A request to another node, for one that was forwarded `forwards` times before.
pub(super) fn forwarded<T>(request: T, forwards: u32) -> Request<T> {
    let mut request = Request::new(request);
    request.metadata_mut().insert(FORWARDED, (forwards + 1).into());
    request
}

/// If the connection broke during the call, the outcome is unknown, unlike after a refusal by the other node.
pub(super) fn unknown_if_connection_lost(status: Status) -> Status {
    match std::error::Error::source(&status) {
        Some(_) if never_connected(&status) => Status::unavailable("the leader of the meta group cannot be reached"),
        Some(_) => Status::deadline_exceeded(format!("the command may or may not be committed: {}", status.message())),
        None => status,
    }
}

/// The running and the stopped replicas of shards. Blocks.
fn shard_statuses(replicas: &Replicas) -> Vec<internal::ReplicaStatus> {
    let mut statuses: Vec<_> = replicas.all().iter().map(|replica| shard_status(replicas, replica)).collect();
    for (shard, rebuilt_because) in replicas.notes() {
        if replicas.get(shard).is_none() {
            let role = "stopped".to_owned();
            statuses.push(internal::ReplicaStatus { shard: shard.0, role, rebuilt_because, ..Default::default() });
        }
    }
    statuses
}

fn shard_status(replicas: &Replicas, replica: &Replica) -> internal::ReplicaStatus {
    let (state, log) = (replica.store().status(), replica.store().change_log());
    // One consistent digest. The newest is that of the current state.
    let digest = replica.store().digests().pop();
    let (failing_tables, age) = replica.failing_tables();
    internal::ReplicaStatus {
        cells: state.cells,
        is_read_only: replica.store().is_read_only(),
        row_bytes: state.row_bytes,
        sstable_bytes: state.sstable_bytes,
        engine_verified: state.engine == granary_online_store::EngineState::Verified,
        memtable_bytes: state.memtable_bytes as u64,
        change_log_last: log.last_sequence,
        change_log_trimmed: log.trimmed_sequence,
        change_log_bytes: log.bytes,
        change_log_age_ms: log
            .oldest_sealed_at
            .map_or(0, |at| replica.runtime().now_nanos().saturating_sub(at.0) / 1_000_000),
        state_hash: digest.map(|digest| format!("{:032x}", digest.state_hash)).unwrap_or_default(),
        state_hash_index: digest.map_or(0, |digest| digest.index),
        change_log_digest: digest
            .and_then(|digest| digest.change_log_digest)
            .map(|digest| format!("{digest:032x}"))
            .unwrap_or_default(),
        rebuilt_because: replicas.note(replica.shard()).unwrap_or_default(),
        catching_up: !replica.has_caught_up(),
        failing_tables,
        failing_tables_age_ms: age.as_millis().try_into().unwrap_or(u64::MAX),
        ..group_status(replica.shard(), replica.group())
    }
}

fn group_status(shard: ShardId, group: &Group) -> internal::ReplicaStatus {
    let status = group.status();
    internal::ReplicaStatus {
        shard: shard.0,
        replica: group.spec().replica.0,
        role: match status.role {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
            Role::Stopped => "stopped",
        }
        .to_owned(),
        term: status.term,
        leader_node: status.leader.map_or(0, |(_, node)| node.0),
        applied_index: status.applied,
        committed_index: status.committed,
        snapshot_index: status.snapshot,
        ..Default::default()
    }
}
