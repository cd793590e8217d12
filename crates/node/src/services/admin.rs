//! The admin API: describes the cluster, drains nodes, pauses the orchestrator, and starts and cancels moves.

use std::sync::Arc;
use std::time::Duration;

use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogState, CatalogView};
use granary_consensus::Group;
use granary_proto::convert::{error_of_status, status_of};
use granary_proto::internal::change_cluster_request::Change as Requested;
use granary_proto::internal::membership_command::Change;
use granary_proto::internal::{
    ChangeClusterRequest, ClusterDescription, DescribeClusterRequest, ForgetRoleRequest, ForgetRoleResponse,
    MetaCommand, MoveReason, MoveReplica, StartMove, admin_client::AdminClient, admin_server::Admin,
};
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use tonic::{Code, Request, Response, Status};

use super::authorization::is_from_user;
use super::meta::{MetaLeader, MetaService, forwarded, forwards_of, unknown_if_connection_lost};
use crate::orchestrator::{Orchestrator, description, membership_command, outcome};

/// How long a new leader of the meta group may need to hear from the nodes.
const HEARTBEATS_TIMEOUT: Duration = Duration::from_secs(5);

type Described = Result<Response<ClusterDescription>, Status>;

#[tonic::async_trait]
impl Admin for MetaService {
    async fn describe_cluster(&self, request: Request<DescribeClusterRequest>) -> Described {
        let (forwards, request) = (forwards_of(&request), request.into_inner());
        match self.find_leader(forwards).await? {
            MetaLeader::Here(_) => self.describe(self.catalog.view()).await,
            MetaLeader::Elsewhere(leader) => {
                AdminClient::new(leader).describe_cluster(forwarded(request, forwards)).await
            }
        }
    }

    async fn change_cluster(&self, request: Request<ChangeClusterRequest>) -> Described {
        let (forwards, change) = (forwards_of(&request), *request.get_ref());
        // The port has authorized the call. The node that was called first writes the audit log.
        let is_audited = !change.dry_run && (forwards == 0 || is_from_user(&request));
        let caller = request.extensions().get().filter(|_| is_audited).cloned().unwrap_or_else(Caller::trusted);
        let details = serde_json::json!({ "change": change.change.map(|change| format!("{change:?}")) });
        let audit =
            caller.authorize_change(Action::ChangeCluster, Resource::Cluster, details).map_err(|it| status_of(&it))?;
        let changed = self.change(change, forwards).await;
        audit.finish(changed.map_err(|it| error_of_status(&it))).map_err(|it| status_of(&it))
    }

    async fn forget_role(&self, request: Request<ForgetRoleRequest>) -> Result<Response<ForgetRoleResponse>, Status> {
        let caller = request.extensions().get().cloned().unwrap_or_else(Caller::trusted);
        let role = &request.get_ref().role;
        let details = serde_json::json!({ "forget_role": role });
        let audit =
            caller.authorize_change(Action::ChangeCluster, Resource::Cluster, details).map_err(|it| status_of(&it))?;
        self.processes.forget_role(role);
        audit.finish(Ok::<_, Error>(Response::new(ForgetRoleResponse {}))).map_err(|it| status_of(&it))
    }
}

impl MetaService {
    async fn change(&self, request: ChangeClusterRequest, forwards: u32) -> Described {
        let meta = match self.find_leader(forwards).await? {
            MetaLeader::Here(meta) => meta,
            MetaLeader::Elsewhere(leader) => {
                let response = AdminClient::new(leader).change_cluster(forwarded(request, forwards)).await;
                return response.map_err(unknown_if_connection_lost);
            }
        };
        match self.change_at_leader(&meta, request).await {
            // A request that is repeated can arrive just before its move is finished.
            Err(status) if status.code() == Code::NotFound && self.was_made(request) => {
                self.describe(self.catalog.view()).await
            }
            result => result,
        }
    }

    fn was_made(&self, request: ChangeClusterRequest) -> bool {
        change_of(request.change, &self.catalog.view()).is_ok_and(|change| change.is_none())
    }

    async fn change_at_leader(&self, meta: &Group, request: ChangeClusterRequest) -> Described {
        let status = |error| status_of(&error);
        let change = change_of(request.change, &self.catalog.view()).map_err(status)?;
        let Some(change) = change else { return self.describe(self.catalog.view()).await };
        // This also keeps the command out of the log while there are nodes that do not know it.
        let predicted = self.dry_run(change.clone()).map_err(status)?;
        self.check_drain(&predicted).await?;
        if request.dry_run {
            return self.describe(Arc::new(predicted)).await;
        }
        self.context()?.orchestrator.propose(meta, membership_command(change)).await.map_err(status)?;
        self.describe(self.catalog.view()).await
    }

    /// Applies a change to a copy of the catalog.
    fn dry_run(&self, change: Change) -> Result<CatalogView, Error> {
        let catalog = self.catalog.wire();
        if catalog.shards.is_empty() {
            return Err(Error::new(ErrorKind::Unavailable, "the cluster is still being created"));
        }
        let mut state = CatalogState::from_wire(&catalog)?;
        let reply = state.apply(state.version() + 1, &MetaCommand { command: Some(membership_command(change)) });
        outcome(reply.expect("this build knows its own commands")).map(|()| state.view())
    }

    /// Refuses a new drain if too few of the other nodes are up. It would take away the place for their repairs.
    async fn check_drain(&self, predicted: &CatalogView) -> Result<(), Status> {
        if predicted.membership().draining.is_subset(&self.catalog.view().membership().draining) {
            return Ok(());
        }
        let health = self.orchestrator().await?.health(predicted);
        let staying = predicted.nodes().iter().filter(|it| health.is_up(it.id) && !health.is_draining(it.id)).count();
        let needed = predicted.raft_groups().last().map_or(0, |shard| shard.old_voters().count());
        let message =
            format!("each shard has {needed} replicas, and {staying} other nodes are up; start or add a node first");
        if staying < needed { Err(status_of(&Error::invalid(message))) } else { Ok(()) }
    }

    /// The orchestrator, once it has heard from the nodes.
    async fn orchestrator(&self) -> Result<Arc<Orchestrator>, Status> {
        let orchestrator = Arc::clone(&self.context()?.orchestrator);
        let heard = tokio::time::timeout(HEARTBEATS_TIMEOUT, orchestrator.wait_for_first_heartbeats()).await;
        heard.map(|()| orchestrator).map_err(|_| Status::unavailable("the leader of the meta group has changed"))
    }

    async fn describe(&self, view: Arc<CatalogView>) -> Described {
        let orchestrator = self.orchestrator().await?;
        let described = self.runtime.blocking(move || description::describe(&orchestrator.health(&view))).await;
        described.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The change of the catalog that was requested; `None` if it was made before.
fn change_of(requested: Option<Requested>, view: &CatalogView) -> Result<Option<Change>, Error> {
    Ok(match requested.ok_or_else(|| Error::invalid("the request has no change that this node knows"))? {
        Requested::SetPaused(paused) => Some(Change::SetPaused(paused)),
        Requested::SetDraining(set) => Some(Change::SetDraining(set)),
        Requested::CancelMove(id) => Some(Change::CancelMove(id)),
        Requested::MoveReplica(requested) => manual_move(requested, view)?.map(Change::StartMove),
    })
}

fn manual_move(requested: MoveReplica, view: &CatalogView) -> Result<Option<StartMove>, Error> {
    let MoveReplica { shard, from_node, to_node } = requested;
    let not_found = |message| Error::new(ErrorKind::NotFound, message);
    let group =
        view.raft_group(ShardId(shard)).ok_or_else(|| not_found(format!("the cluster has no shard {shard}")))?;
    if let Some(unknown) = [from_node, to_node].into_iter().find(|node| view.node(NodeId(*node)).is_none()) {
        return Err(not_found(format!("the cluster has no node {unknown}")));
    }
    if from_node == to_node {
        return Err(Error::invalid(format!("a replica cannot be moved to its own node: node={to_node}")));
    }
    match (group.replica_on(NodeId(from_node)), group.replica_on(NodeId(to_node))) {
        (Some(from), _) => {
            Ok(Some(StartMove { shard, from_replica: from.0, to_node, reason: MoveReason::Manual.into() }))
        }
        (None, Some(_)) => Ok(None),
        (None, None) => Err(not_found(format!("node {from_node} has no replica of shard {shard}"))),
    }
}
