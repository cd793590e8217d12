//! The state of a cluster, as its nodes report it, for `granary status` and the check whether a node can be stopped.

pub mod diagnosis;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use granary_catalog::{newest_reports, watch};
use granary_proto::convert::{cluster_from_wire, is_connection_refused};
use granary_proto::internal::{
    BackupReport, Catalog, ClusterMembership, Fence, HelloRequest, Node, ProcessReport, ReadCatalogVersionRequest,
    RefusedWrites, ReplicaStatus, StatusRequest, WarehouseReport, WatchCatalogRequest,
};
use granary_runtime::Runtime;
use granary_shard_client::ClusterClient;
use granary_types::{ClusterId, Error, ErrorKind};
use tokio::time::timeout;
use tonic::Status;

use crate::channels::{self, Options};
use crate::errors;

/// After this time without a response, the next seed is asked too. A machine that is off refuses no connection.
const SEED_PATIENCE: Duration = Duration::from_millis(200);
/// How long a person who asks for the status waits for a node.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// A node refuses a caller at once.
const PEER_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A process reports every five seconds, and counts as gone after this time.
const REPORT_AGE_MS_MAX: u64 = 30_000;

/// The catalog, and the reports of its nodes.
#[derive(Debug)]
pub struct ClusterState {
    /// The newest catalog of a seed.
    pub catalog: Catalog,
    /// The nodes of the catalog.
    pub nodes: Vec<NodeStatus>,
    /// The newest report of each process, sorted by role and name.
    pub processes: Vec<ProcessReport>,
    /// The reports of processes that are gone. A node keeps only the last report of each role for so long.
    silent_processes: Vec<ProcessReport>,
    /// The nodes with a replica of the meta group while the cluster is being created. Later the catalog lists them.
    meta_members: Vec<u64>,
}

/// The status of a node of the catalog.
#[derive(Debug)]
pub struct NodeStatus {
    /// Its id.
    pub id: u64,
    /// Its `host:port`.
    pub address: String,
    /// What it has answered.
    pub report: NodeReport,
    /// What its process uses and may use; 0 if that is not known.
    pub memory_bytes: (u64, u64),
    /// Whether neither it nor its machine has answered, so that it may serve behind a partition.
    is_silent: bool,
    /// 0 if that is not known.
    configured_replicas: u32,
    /// The other clusters whose processes have recently called it.
    calling_clusters: Vec<ClusterId>,
    /// What compactors and query services have recently reported to it.
    warehouses: Vec<WarehouseReport>,
    backup: Option<BackupReport>,
    /// Empty if it is not known.
    machine: String,
    refused_writes: Vec<RefusedWrites>,
    /// Empty after the reports were moved to the [`ClusterState`].
    processes: Vec<ProcessReport>,
}

/// The result of asking the node's address for its status.
#[derive(Debug)]
pub enum NodeReport {
    /// The replicas of the node.
    Replicas(Vec<ReplicaStatus>),
    /// The node is lost, and this one has its address.
    ReplacedBy(u64),
    /// A node of this other cluster has its address.
    OtherCluster(ClusterId),
    /// It has not answered.
    Failed(Error),
}

impl NodeStatus {
    /// Its replicas; none unless it has answered.
    pub fn replicas(&self) -> &[ReplicaStatus] {
        match &self.report {
            NodeReport::Replicas(replicas) => replicas,
            NodeReport::ReplacedBy(_) | NodeReport::OtherCluster(_) | NodeReport::Failed(_) => &[],
        }
    }
}

impl ClusterState {
    /// Asks every node of the catalog, which is the newest that any of them has.
    ///
    /// # Errors
    /// When no seed has a catalog.
    pub async fn fetch(seeds: &[String], options: &Options) -> anyhow::Result<Self> {
        // The meta group may have no majority, which may be the reason for this call.
        let first = first_catalog(seeds, options, true).await?;
        let mut nodes = join_all(first.nodes.iter().map(|node| node_status(&first, node, options))).await;
        // That seed may have missed the last moves.
        let responding = nodes.iter().filter(|node| matches!(node.report, NodeReport::Replicas(_)));
        let catalogs =
            join_all(responding.map(|node| catalog_of(&node.address, options, true)).collect::<Vec<_>>()).await;
        let newer =
            catalogs.into_iter().flatten().filter(|it| it.cluster == first.cluster && it.version > first.version);
        let catalog = newer.max_by_key(|catalog| catalog.version).unwrap_or_else(|| first.clone());
        // No node is waited for twice.
        nodes.retain(|status| catalog.nodes.iter().any(|it| (it.id, &it.address) == (status.id, &status.address)));
        let added = catalog.nodes.iter().filter(|node| nodes.iter().all(|status| status.id != node.id));
        let added = join_all(added.map(|node| node_status(&catalog, node, options)).collect::<Vec<_>>()).await;
        nodes.extend(added);
        nodes.sort_by_key(|node| node.id);
        let unlisted = nodes.iter().filter(|node| catalog.membership.is_none() && !node.is_silent);
        let members = join_all(unlisted.map(|node| meta_members(&node.address, options))).await;
        let meta_members = members.into_iter().flatten().find(|members| !members.is_empty()).unwrap_or_default();
        let reports = newest_reports(nodes.iter_mut().flat_map(|node| std::mem::take(&mut node.processes)).collect());
        let (processes, silent_processes) = reports.into_iter().partition(|it| it.age_ms < REPORT_AGE_MS_MAX);
        Ok(Self { catalog, nodes, processes, silent_processes, meta_members })
    }

    /// The membership in the catalog.
    pub fn membership(&self) -> ClusterMembership {
        self.catalog.membership.clone().unwrap_or_default()
    }

    /// The location of each warehouse that compactors and query services have recently checked, and why they do not use
    /// it; an empty text if they do.
    pub fn warehouses(&self) -> BTreeSet<(&str, &str)> {
        let reports = self.nodes.iter().flat_map(|node| &node.warehouses);
        reports.map(|report| (report.location.as_str(), report.problem.as_str())).collect()
    }

    /// Whether a restore has taken the cluster's warehouse.
    pub fn is_fenced(&self) -> bool {
        self.catalog.recovery.as_ref().is_some_and(|recovery| recovery.fence() != Fence::None)
            || self.nodes.iter().flat_map(|node| &node.warehouses).any(|report| report.is_fenced)
    }

    /// The newest report of a compactor on the backup.
    pub fn backup(&self) -> Option<&BackupReport> {
        self.nodes.iter().filter_map(|node| node.backup.as_ref()).min_by_key(|report| report.age_ms)
    }

    /// For how long the oldest event has waited that a leader has and the offline store lacks.
    pub fn history_lag_ms(&self) -> u64 {
        let leaders = self.nodes.iter().flat_map(|node| {
            node.replicas().iter().filter(|it| it.role == "leader" && self.leader_of(it.shard) == Some(node.id))
        });
        leaders.map(|replica| replica.change_log_age_ms).max().unwrap_or(0)
    }

    /// Tables that the compactors cannot write, or into which they cannot import files, as they report them to the nodes.
    pub fn failing_tables(&self) -> BTreeSet<&str> {
        newest_failures(self.nodes.iter().flat_map(NodeStatus::replicas).collect())
    }
}

/// The lines of each table in the newest report that names it. Replicas hear of different attempts, whose errors differ in
/// durations and request ids.
fn newest_failures(mut replicas: Vec<&ReplicaStatus>) -> BTreeSet<&str> {
    replicas.sort_by_key(|replica| replica.failing_tables_age_ms);
    let (mut newest_report, mut lines) = (BTreeMap::new(), BTreeSet::new());
    for (report, replica) in replicas.into_iter().enumerate() {
        for line in &replica.failing_tables {
            if *newest_report.entry(line.split(": ").next()).or_insert(report) == report {
                lines.insert(line.as_str());
            }
        }
    }
    lines
}

/// Calls the nodes as Granary's own processes do, and waits for at most `limit` until they have formed a cluster.
pub async fn connect(
    seeds: &[String],
    runtime: &Runtime,
    options: &Options,
    limit: Duration,
) -> anyhow::Result<ClusterClient> {
    let deadline = runtime.instant() + limit;
    let nodes = loop {
        match first_catalog(seeds, options, true).await {
            Err(error) if errors::kind_of(&error) != ErrorKind::Forbidden && runtime.instant() < deadline => {
                runtime.sleep(Duration::from_millis(200)).await
            }
            found => break found?.nodes,
        }
    };
    check_is_peer(&nodes, options).await?;
    let runtime = options.credentials.attach_to(runtime.clone());
    let mut catalog = watch::follow(&runtime, nodes.into_iter().map(|node| node.address).collect());
    let formed = watch::wait_for(&mut catalog, |view| view.membership().is_formed(), limit).await;
    formed.context("wait until the nodes have formed a cluster")?;
    Ok(ClusterClient::new(&runtime, catalog))
}

/// Fails if the nodes do not admit the caller as one of Granary's processes, whose calls would be retried until they time out.
async fn check_is_peer(nodes: &[Node], options: &Options) -> anyhow::Result<()> {
    let (options, mut calls) = (options.with_timeout(PEER_CHECK_TIMEOUT), FuturesUnordered::new());
    for Node { address, .. } in nodes {
        let mut meta = channels::meta(address, &options)?;
        calls.push(async move {
            meta.read_catalog_version(ReadCatalogVersionRequest {})
                .await
                .map_err(|status| errors::of_node_status(address, &status))
        });
    }
    while let Some(Err(error)) = calls.next().await {
        if error.kind == ErrorKind::Forbidden {
            return Err(error).context("the command needs the key of the principal `cluster`, or a node's certificate");
        }
    }
    Ok(())
}

/// Gets the catalog from the first seed that has one. With `at_once` it may lack the latest changes.
pub async fn first_catalog(seeds: &[String], options: &Options, at_once: bool) -> anyhow::Result<Catalog> {
    let mut last = Error::new(ErrorKind::Invalid, "no addresses of nodes were given");
    let (mut unasked, mut calls) = (seeds.iter(), FuturesUnordered::new());
    loop {
        calls.extend(unasked.next().map(|seed| catalog_of(seed, options, at_once)));
        let Ok(response) = timeout(SEED_PATIENCE, calls.next()).await else { continue };
        let Some(response) = response else { break };
        match response {
            Ok(catalog) => return Ok(catalog),
            // A seed that is down must not hide that another seed has refused the caller.
            Err(_) if last.kind == ErrorKind::Forbidden => {}
            Err(error) => last = error.downcast().unwrap_or_else(|error| Error::invalid(error.to_string())),
        }
    }
    Err(last.into())
}

async fn catalog_of(seed: &str, options: &Options, at_once: bool) -> anyhow::Result<Catalog> {
    let mut meta = channels::meta(seed, options)?;
    let error = |status: &Status| errors::of_node_status(seed, status);
    let opened = timeout(options.timeout, meta.watch_catalog(WatchCatalogRequest { after_version: 0, at_once })).await;
    let mut stream = opened.map_err(|_| errors::timed_out(seed))?.map_err(|status| error(&status))?.into_inner();
    // A node whose replica of the meta group is empty sends nothing after the headers.
    let first =
        timeout(options.timeout, stream.message()).await.unwrap_or(Ok(None)).map_err(|status| error(&status))?;
    Ok(first.ok_or_else(|| Error::new(ErrorKind::Unavailable, format!("{seed} has no catalog yet")))?)
}

async fn node_status(catalog: &Catalog, node: &Node, options: &Options) -> NodeStatus {
    let (id, address) = (node.id, node.address.as_str());
    let request = async {
        let mut meta = channels::meta(address, options).map_err(|error| Status::invalid_argument(error.to_string()))?;
        meta.status(StatusRequest {}).await.map(tonic::Response::into_inner)
    };
    let response = timeout(options.timeout, request).await.unwrap_or_else(|late| Err(Status::from_error(late.into())));
    let is_silent =
        response.as_ref().is_err_and(|it| std::error::Error::source(it).is_some() && !is_connection_refused(it));
    let response = response.map_err(|status| errors::of_node_status(address, &status));
    let own = response.as_ref().ok().filter(|status| status.cluster == catalog.cluster && status.node == id);
    let memory_bytes = own.map_or((0, 0), |status| (status.memory_used_bytes, status.memory_limit_bytes));
    let calling_clusters = own.iter().flat_map(|status| &status.calling_clusters);
    let calling_clusters = calling_clusters.filter_map(|cluster| cluster_from_wire(cluster).ok()).collect();
    let warehouses = own.map(|status| status.warehouses.clone()).unwrap_or_default();
    let backup = own.and_then(|status| status.backup.clone());
    let processes = own.map(|status| status.processes.clone()).unwrap_or_default();
    let refused_writes = own.map(|status| status.refused_writes.clone()).unwrap_or_default();
    let machine = own.map(|status| status.machine.clone()).unwrap_or_default();
    let configured_replicas = own.map_or(0, |status| status.configured_replicas);
    let report = match response {
        Ok(status) if status.cluster != catalog.cluster => {
            NodeReport::OtherCluster(cluster_from_wire(&status.cluster).unwrap_or_default())
        }
        Ok(status) if status.node != id => NodeReport::ReplacedBy(status.node),
        Ok(status) => NodeReport::Replicas(status.replicas),
        Err(error) => NodeReport::Failed(error),
    };
    NodeStatus {
        id,
        address: address.to_owned(),
        report,
        memory_bytes,
        is_silent,
        configured_replicas,
        calling_clusters,
        warehouses,
        backup,
        machine,
        refused_writes,
        processes,
    }
}

/// The members of the meta group, which each of them knows.
async fn meta_members(address: &str, options: &Options) -> Option<Vec<u64>> {
    let hello = channels::meta(address, options).ok()?.hello(HelloRequest {}).await.ok()?.into_inner();
    Some(hello.founders.iter().map(|member| member.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_table_is_shown_with_its_newest_error_only() {
        let report = |failing_tables_age_ms, lines: [&str; 2]| ReplicaStatus {
            failing_tables: lines.map(str::to_owned).into(),
            failing_tables_age_ms,
            ..ReplicaStatus::default()
        };
        let (old, new) = (report(900, ["a: 403 in 2ms", "b: lost"]), report(5, ["a: 403 in 9ms", "a: not imported"]));
        assert_eq!(newest_failures(vec![&old, &new]), ["a: 403 in 9ms", "a: not imported", "b: lost"].into());
    }
}
