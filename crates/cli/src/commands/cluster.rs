//! `granary cluster`: the command line of the admin API.

pub(super) mod args;
mod forget_role;
mod freeze;
mod tables;

use std::time::Duration;

use granary_proto::internal::change_cluster_request::Change;
use granary_proto::internal::{
    ChangeClusterRequest, ClusterDescription, DescribeClusterRequest, DiskState, MoveReplica, NodeDescription,
    SetDraining, admin_client::AdminClient,
};
use granary_runtime::Runtime;
use granary_server::cluster::first_catalog;
use granary_server::config::Config;
use granary_types::{Error, ErrorKind};

use super::global::{self, Global};
use super::print_error;
use crate::client::{self, Options};
use crate::errors;
use crate::output::Output;
use args::{ClusterArgs, ClusterCommand};

/// The pause between two attempts, and between two looks at the progress of a drain.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long one node may take to respond before the next one is asked.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) async fn run(args: ClusterArgs, config: &Config, runtime: &Runtime, global: &Global) -> anyhow::Result<()> {
    let seeds = global::seeds(&args.seeds, config, global);
    if let ClusterCommand::Freeze | ClusterCommand::Unfreeze = args.command {
        return freeze::run(matches!(args.command, ClusterCommand::Freeze), args.dry_run, seeds, runtime, global).await;
    }
    if let ClusterCommand::ForgetRole { role } = args.command {
        return forget_role::run(role, args.dry_run, seeds, global).await;
    }
    let mut admin = Admin::find(seeds, runtime, &global.nodes).await?;
    let (change, dry_run) = (change_of(args.command), args.dry_run);
    let mut cluster = admin.call(change.map(|change| ChangeClusterRequest { dry_run, change: Some(change) })).await?;
    let output = Output::new(global.output);
    let text = match args.command {
        ClusterCommand::Nodes => tables::nodes(output, &cluster),
        ClusterCommand::Shards => tables::shards(output, &cluster),
        ClusterCommand::Moves => tables::moves(output, &cluster),
        _ if dry_run => {
            format!("dry run, nothing was changed; this would be the result:\n\n{}", tables::moves(output, &cluster))
        }
        ClusterCommand::Drain { node_id, no_wait: false } => {
            cluster = admin.wait_until_drained(node_id, cluster).await?;
            check_disk(&cluster, node_id)?;
            let is_seed = cluster.nodes.iter().any(|node| node.id == node_id && seeds.contains(&node.address));
            let seed = if is_seed { "; if it is a seed, replace it in the seeds of all processes first" } else { "" };
            format!("node {node_id} is drained and can be removed{seed}")
        }
        ClusterCommand::Drain { node_id, .. } => {
            format!("node {node_id} is draining\n\n{}", tables::moves(output, &cluster))
        }
        ClusterCommand::Undrain { node_id } => format!("node {node_id} accepts replicas again"),
        ClusterCommand::Resume => format!("automatic moves are resumed\n\n{}", tables::moves(output, &cluster)),
        _ => tables::moves(output, &cluster),
    };
    output.write_result(|| text, || tables::to_json(&cluster))
}

fn change_of(command: ClusterCommand) -> Option<Change> {
    Some(match command {
        ClusterCommand::Nodes
        | ClusterCommand::Shards
        | ClusterCommand::Moves
        | ClusterCommand::ForgetRole { .. }
        | ClusterCommand::Freeze
        | ClusterCommand::Unfreeze => return None,
        ClusterCommand::Drain { node_id, .. } => Change::SetDraining(SetDraining { node: node_id, draining: true }),
        ClusterCommand::Undrain { node_id } => Change::SetDraining(SetDraining { node: node_id, draining: false }),
        ClusterCommand::Pause => Change::SetPaused(true),
        ClusterCommand::Resume => Change::SetPaused(false),
        ClusterCommand::Move { shard, from, to } => {
            Change::MoveReplica(MoveReplica { shard, from_node: from, to_node: to })
        }
        ClusterCommand::CancelMove { move_id } => Change::CancelMove(move_id),
    })
}

/// A client of the admin API that tries one node after the other.
struct Admin {
    /// The first is asked first.
    addresses: Vec<String>,
    runtime: Runtime,
    timeout: Duration,
    attempt: Options,
}

impl Admin {
    /// Adds the nodes of the catalog to the seeds: the public port of `granary dev` has the catalog, but no admin API.
    async fn find(seeds: &[String], runtime: &Runtime, options: &Options) -> anyhow::Result<Self> {
        let (timeout, attempt) = (options.timeout, options.with_timeout(options.timeout.min(ATTEMPT_TIMEOUT)));
        let nodes = first_catalog(seeds, &attempt, true).await?.nodes;
        let addresses = seeds.iter().cloned().chain(nodes.into_iter().map(|node| node.address)).collect();
        Ok(Self { addresses, runtime: runtime.clone(), timeout, attempt })
    }

    /// Makes the change, if there is one, and describes the cluster. Repeats the call until the timeout.
    async fn call(&mut self, change: Option<ChangeClusterRequest>) -> anyhow::Result<ClusterDescription> {
        let deadline = self.runtime.instant() + self.timeout;
        loop {
            let address = &self.addresses[0];
            let mut client = AdminClient::new(client::channel(address, &self.attempt)?);
            let response = match change {
                Some(change) => client.change_cluster(change).await,
                None => client.describe_cluster(DescribeClusterRequest {}).await,
            };
            let status = match response {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let error = errors::of_node_status(address, &status);
            let is_refused = matches!(
                error.kind,
                ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::InUse | ErrorKind::Forbidden
            );
            if status.code() == tonic::Code::Unimplemented && self.addresses.len() > 1 {
                self.addresses.remove(0);
            } else if is_refused || self.runtime.instant() >= deadline {
                return Err(error.into());
            } else {
                self.addresses.rotate_left(1);
                self.runtime.sleep(INTERVAL).await;
            }
        }
    }

    /// Shows the progress on standard error until the node has no replicas and is no longer cleaning its disk.
    async fn wait_until_drained(
        &mut self,
        id: u64,
        mut cluster: ClusterDescription,
    ) -> anyhow::Result<ClusterDescription> {
        let mut shown = String::new();
        let is_busy = |node: &NodeDescription| node.replicas > 0 || node.disk() == DiskState::Cleaning;
        while let Some(node) = cluster.nodes.iter().find(|node| node.id == id && (is_busy(node) || !node.draining)) {
            if !node.draining {
                return Err(Error::new(ErrorKind::InUse, format!("the drain of node {id} was taken back")).into());
            }
            let progress = drain_progress(&cluster, node);
            if progress != shown {
                print_error(&progress);
                shown = progress;
            }
            self.runtime.sleep(INTERVAL).await;
            cluster = self.call(None).await?;
        }
        Ok(cluster)
    }
}

/// Fails if a drained node has not cleaned its disk in time. Only warns if the node is lost or already forgotten.
fn check_disk(cluster: &ClusterDescription, id: u64) -> anyhow::Result<()> {
    match cluster.nodes.iter().find(|node| node.id == id).map(NodeDescription::disk) {
        Some(DiskState::Clean) => {}
        Some(DiskState::Overdue) => {
            let message = format!("node {id} has no replicas, but has not cleaned its disk in time; see its log");
            return Err(Error::new(ErrorKind::InUse, message).into());
        }
        _ => print_error(&format!("warning: node {id} does not respond, so its disk may still have records")),
    }
    Ok(())
}

fn drain_progress(cluster: &ClusterDescription, node: &NodeDescription) -> String {
    if node.replicas == 0 {
        return format!("draining node {}: waiting until its disk is clean", node.id);
    }
    let can_move = cluster.moves.iter().any(|moving| moving.from_node == node.id || moving.to_node == node.id);
    let waiting = match (cluster.paused, can_move) {
        (true, _) => "; waiting for `granary cluster resume`",
        (false, false) => "; waiting for nodes or replicas that are unavailable, see `granary status`",
        (false, true) => "",
    };
    format!("draining node {}: replicas={} leaders={}{waiting}", node.id, node.replicas, node.leaders)
}
