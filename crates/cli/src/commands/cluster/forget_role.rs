//! `granary cluster forget-role`: ends the problem of a role without processes.
//!
//! A process cannot tell the nodes that itself, because an eviction stops a process in the same way as a removal.

use clap::ValueEnum;
use granary_proto::internal::ForgetRoleRequest;
use granary_proto::internal::admin_client::AdminClient;
use granary_server::cluster::{ClusterState, NodeReport};
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::args::Role;
use crate::commands::global::Global;
use crate::output::Output;
use crate::{client, errors};

pub(super) async fn run(role: Role, dry_run: bool, seeds: &[String], global: &Global) -> anyhow::Result<()> {
    let role = role.to_possible_value().expect("no role is skipped").get_name().to_owned();
    let mut nodes = ClusterState::fetch(seeds, &global.nodes).await?.nodes;
    let total = nodes.len();
    // A stopped node has forgotten all roles.
    nodes.retain(|node| matches!(node.report, NodeReport::Replicas(_)));
    if nodes.is_empty() {
        return Err(Error::new(ErrorKind::Unavailable, "no node responds, see `granary status`").into());
    }
    let text = if dry_run {
        "dry run, nothing was changed".to_owned()
    } else {
        for node in &nodes {
            let mut admin = AdminClient::new(client::channel(&node.address, &global.nodes)?);
            let response = admin.forget_role(ForgetRoleRequest { role: role.clone() }).await;
            response.map_err(|status| errors::of_node_status(&node.address, &status))?;
        }
        format!("{} of {total} nodes have forgotten the role {role}", nodes.len())
    };
    let ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
    Output::new(global.output).write_result(|| text, || json!({ "role": role, "nodes": ids, "dry_run": dry_run }))
}
