//! The service that answers the heartbeats of the meta group's leader with the state of this node's replicas, and
//! takes the reports of other processes.

use std::sync::Arc;

use granary_catalog::CLUSTER_VERSION;
use granary_consensus::{Group, Role};
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal::{
    HeartbeatRequest, HeartbeatResponse, ProcessReport, ReplicaReport, ReportProcessResponse, ReportWarehouseResponse,
    WarehouseReport, node_health_server::NodeHealth,
};
use granary_types::NodeId;
use granary_types::mutants::{Mutant, is_planted};
use tonic::{Request, Response, Status};

use super::meta::MetaService;

#[tonic::async_trait]
impl NodeHealth for MetaService {
    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> Result<Response<HeartbeatResponse>, Status> {
        let (request, context) = (request.into_inner(), self.context()?);
        let is_addressed = request.cluster == cluster_to_wire(context.cluster) && request.to_node == context.node.0;
        if !is_addressed && !is_planted(Mutant::AnswersForLostNode) {
            return Err(Status::failed_precondition("the heartbeat is for another node"));
        }
        // A leader that was replaced and forgotten while it was cut off gets no news, unless it fetches the catalog by itself.
        let has_majority = || self.replicas.meta().is_some_and(|group| group.status().leader.is_some());
        if request.from_node != context.node.0 || has_majority() {
            self.catalog.record_heartbeat(NodeId(request.from_node));
        }
        if let Some(catalog) = request.catalog {
            self.catalog.offer(context.cluster, Arc::new(catalog));
        }
        // A new replica of the meta group has caught up when its log has the entry that added it.
        let is_member = |group: &Group| group.status().members.iter().any(|(id, _)| *id == group.spec().replica);
        let meta = self.replicas.meta().map(|group| report(&group, is_member(&group)));
        let shards = self.replicas.all().into_iter().map(|replica| report(replica.group(), replica.has_caught_up()));
        let damaged = self.replicas.damaged().into_iter().map(|(shard, replica)| ReplicaReport {
            shard: shard.0,
            replica: replica.0,
            damaged: true,
            ..ReplicaReport::default()
        });
        let mut replicas: Vec<_> = shards.chain(meta).chain(damaged).collect();
        replicas.sort_by_key(|report| report.shard);
        // The identity lists a replica until its data is gone. It is locked during syncs, which must not delay heartbeats.
        let is_disk_clean = self.identity.try_lock().is_some_and(|identity| identity.replicas().is_empty());
        Ok(Response::new(HeartbeatResponse {
            catalog_version: self.catalog.view().version,
            supported_version: CLUSTER_VERSION,
            zone: self.settings.zone.clone(),
            replicas,
            is_disk_clean,
        }))
    }

    async fn report_process(&self, request: Request<ProcessReport>) -> Result<Response<ReportProcessResponse>, Status> {
        // A process that has just started may be one that has called for another cluster.
        if !self.processes.knows(request.get_ref().id) {
            self.cluster_check.forget_callers();
        }
        if !self.processes.record(request.into_inner(), self.runtime.instant()) {
            tracing::warn!("no room for the report of a process, so `granary status` lacks its problems");
            return Err(Status::resource_exhausted("the node has no room for the report"));
        }
        Ok(Response::new(ReportProcessResponse {}))
    }

    async fn report_warehouse(
        &self,
        request: Request<WarehouseReport>,
    ) -> Result<Response<ReportWarehouseResponse>, Status> {
        self.warehouses.record(request.into_inner(), self.runtime.instant());
        Ok(Response::new(ReportWarehouseResponse {}))
    }
}

fn report(group: &Group, has_caught_up: bool) -> ReplicaReport {
    let status = group.status();
    let leads = status.role == Role::Leader && status.leader.is_some();
    let settled = leads.then(|| group.membership()).filter(|it| it.is_committed && !it.is_joint);
    ReplicaReport {
        shard: group.spec().group.0,
        replica: group.spec().replica.0,
        damaged: false,
        caught_up: has_caught_up && status.leader.is_some(),
        leads,
        applied_index: status.applied,
        snapshot_bytes_received: status.stats.snapshot_bytes_received,
        voters: settled.into_iter().flat_map(|membership| membership.voters).map(|voter| voter.0).collect(),
    }
}
