//! The calls to the nodes that the Kubernetes controller needs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::future::BoxFuture;
use granary_controller::{Cluster, Controller, Node, Nodes, ordinal_of};
use granary_proto::internal::admin_client::AdminClient;
use granary_proto::internal::change_cluster_request::Change;
use granary_proto::internal::{ChangeClusterRequest, DescribeClusterRequest, DiskState, SetDraining};
use granary_runtime::Runtime;
use granary_transport::Credentials;

use super::ports::{Probes, serve, wait_for_stop};
use super::process::{Process, follow_catalog};
use crate::channels::{self, Options};
use crate::cluster::{ClusterState, NodeReport, NodeStatus};
use crate::config::Config;
use crate::errors;

/// Runs the Kubernetes controller until the process is asked to stop.
pub(super) async fn run(config: Config, stateful_set: String, runtime: Runtime) -> anyhow::Result<()> {
    let Process { runtime, signals, registry, security } = Process::start(&config, runtime).await?;
    let seeds = config.cluster.seeds.clone();
    let nodes = Box::new(NodeClient::new(seeds.clone(), security.credentials.clone()));
    let controller = Arc::new(Controller::new(runtime.clone(), stateful_set, nodes, &registry)?);
    let (probes, ready) = (security.bind(&config.metrics.listen).await?, Arc::clone(&controller));
    let catalog = follow_catalog("controller", &runtime, &seeds, &security, &registry)?;
    let readiness = signals
        .readiness(move || catalog.borrow().check_cluster().map_err(|error| error.message).and(ready.readiness()));
    let server = serve(&runtime, probes, Probes::new(registry, readiness).into_service());
    tracing::info!("the controller is running");
    let stopped = tokio::select! {
        () = controller.run() => Ok(()),
        stopped = wait_for_stop(&runtime) => stopped,
    };
    runtime.begin_shutdown();
    server.await.context("serve probes")?;
    stopped
}

/// How long a node may take to respond.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Finds the nodes through the seeds.
#[derive(Debug)]
pub(super) struct NodeClient {
    seeds: Vec<String>,
    options: Options,
}

impl NodeClient {
    pub(super) fn new(seeds: Vec<String>, credentials: Credentials) -> Self {
        Self { seeds, options: Options { credentials, timeout: NODE_TIMEOUT } }
    }
}

impl Nodes for NodeClient {
    fn observe<'a>(&'a self, stateful_set: &'a str) -> BoxFuture<'a, anyhow::Result<Cluster>> {
        Box::pin(observe(stateful_set, &self.seeds, &self.options))
    }

    fn set_draining<'a>(&'a self, address: &'a str, node: u64, draining: bool) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let change = Some(Change::SetDraining(SetDraining { node, draining }));
            let mut admin = AdminClient::new(channels::channel(address, &self.options)?);
            let response = admin.change_cluster(ChangeClusterRequest { dry_run: false, change }).await;
            response.map_err(|status| errors::of_node_status(address, &status))?;
            Ok(())
        })
    }
}

async fn observe(stateful_set: &str, seeds: &[String], options: &Options) -> anyhow::Result<Cluster> {
    let state = ClusterState::fetch(seeds, options).await?;
    let responds = |node: &NodeStatus| matches!(node.report, NodeReport::Replicas(_));
    let admin_address = state.nodes.iter().find(|node| responds(node)).context("no node responds")?.address.clone();
    let mut admin = AdminClient::new(channels::channel(&admin_address, options)?);
    let description = admin.describe_cluster(DescribeClusterRequest {}).await.ok().map(tonic::Response::into_inner);
    let node = |node: &NodeStatus| {
        let described = description.iter().flat_map(|it| &it.nodes).find(|it| it.id == node.id);
        Some(Node {
            id: node.id,
            ordinal: ordinal_of(stateful_set, node.address.split('.').next()?)?,
            responds: responds(node),
            is_lost: described.is_some_and(|it| it.state == "lost"),
            is_draining: described.is_some_and(|it| it.draining),
            has_replicas: described.map_or_else(|| state.has_replicas(node.id), |it| it.replicas > 0),
            is_cleaning_disk: described.is_some_and(|it| it.disk() == DiskState::Cleaning),
            reason_not_to_stop: state.reasons_not_to_stop(node.id).into_iter().next(),
        })
    };
    Ok(Cluster {
        nodes: state.nodes.iter().filter_map(node).collect(),
        // A shard that is moving lists one more.
        replicas_per_shard: state.catalog.shards.iter().map(|shard| shard.replicas.len()).min().unwrap_or(0),
        is_paused: state.membership().paused,
        has_moves: description.as_ref().map(|it| !it.moves.is_empty()),
        admin_address,
    })
}
