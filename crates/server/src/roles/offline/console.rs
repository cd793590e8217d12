//! Creates the console, and reports the state of the cluster to it.

use std::sync::Arc;

use granary_console::{ClusterReport, Console, NodeSummary};
use granary_jobs::JobService;
use granary_query::GuardedQueryService;
use granary_router::GuardedRouter;

use crate::channels::Options;
use crate::cluster::{ClusterState, NodeReport, NodeStatus, STATUS_TIMEOUT};
use crate::roles::security::Security;

/// The routes of the console of the cluster that has these nodes.
pub(crate) fn routes(
    query: &GuardedQueryService,
    router: GuardedRouter,
    jobs: JobService,
    security: &Security,
    seeds: Vec<String>,
) -> axum::Router {
    let options = Options { credentials: security.credentials.clone(), timeout: STATUS_TIMEOUT };
    let cluster = move || {
        let (seeds, options) = (seeds.clone(), options.clone());
        Box::pin(async move {
            ClusterState::fetch(&seeds, &options).await.map(report).map_err(|error| format!("{error:#}"))
        }) as _
    };
    Console::routes(query.clone(), router, jobs, security.access.clone(), Arc::new(cluster))
}

fn report(state: ClusterState) -> ClusterReport {
    let node = |node: &NodeStatus| NodeSummary {
        id: node.id,
        address: node.address.clone(),
        failure: match &node.report {
            NodeReport::Replicas(_) => None,
            NodeReport::ReplacedBy(other) => Some(format!("lost; node {other} has its address")),
            NodeReport::OtherCluster(_) => Some("lost; a node of another cluster has its address".to_owned()),
            NodeReport::Failed(_) => Some("does not respond".to_owned()),
        },
        replicas: node.replicas().to_vec(),
        memory_bytes: node.memory_bytes,
        reasons_not_to_stop: state.reasons_not_to_stop(node.id),
    };
    let shards = state.catalog.shards.iter().map(|shard| shard.id).chain([0]);
    ClusterReport {
        leaders: shards.filter_map(|shard| Some((shard, state.leader_of(shard)?))).collect(),
        problems: state.problems().into_iter().map(|problem| (problem.what, problem.action)).collect(),
        nodes: state
            .nodes
            .iter()
            .map(node)
            .filter(|node| node.failure.is_none() || !state.is_drained(node.id))
            .collect(),
        membership: state.membership(),
    }
}
