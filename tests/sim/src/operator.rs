//! A careless operator, who changes the cluster while faults are injected: adds, wipes and drains nodes, and starts and
//! cancels moves in competition with the orchestrator. The requests may be lost, late or doubled like all others.

use std::time::Duration;

use granary_catalog::CatalogView;
use granary_history::Recorder;
use granary_history::model::{EventKind, Fault, FaultPhase, Installed};
use granary_proto::internal::change_cluster_request::Change;
use granary_proto::internal::{ChangeClusterRequest, MoveReplica, SetDraining, admin_client::AdminClient};
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use granary_types::NodeId;

use crate::cluster::{ClientHost, Cluster};
use crate::rng::Rng;
use crate::world::{MS, node_name};

const NODES_MAX: usize = 5;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Operator {
    rng: Rng,
    recorder: Recorder,
    next_ns: u64,
    /// The node that was wiped last, and the version of a catalog that has it.
    wiped: Option<(NodeId, u64)>,
    /// The id of the last move that the operator has competed with.
    contested_move: u64,
}

impl Operator {
    pub(crate) fn new(cluster: &Cluster, recorder: Recorder) -> Self {
        Self { rng: cluster.world.rng.fork("operator"), recorder, next_ns: 0, wiped: None, contested_move: 0 }
    }

    /// Called in each tick of the phase with faults.
    pub(crate) fn tick(&mut self, cluster: &mut Cluster) {
        let Some(view) = cluster.world.catalog().filter(|view| !view.shards().is_empty()) else { return };
        self.contest_promoted_move(cluster, &view);
        if cluster.world.now() < self.next_ns {
            return;
        }
        self.next_ns = cluster.world.now() + self.rng.between(20 * MS, 500 * MS);
        let node = self.rng.pick(view.nodes()).id;
        let change = match self.rng.below(100) {
            0..=9 => return self.join(cluster),
            10..=11 => return self.wipe(cluster, &view, node),
            12..=19 => Change::SetDraining(SetDraining { node: node.0, draining: true }),
            20..=34 => Change::SetDraining(SetDraining { node: node.0, draining: false }),
            35..=42 => Change::SetPaused(self.rng.per_mille(200)),
            43..=59 => Change::CancelMove(view.membership().moves.values().map(|moving| moving.id).min().unwrap_or(0)),
            _ => {
                let group = *self.rng.pick(&view.raft_groups().collect::<Vec<_>>());
                let from_node = self.rng.pick(group.replicas).node.0;
                Change::MoveReplica(MoveReplica { shard: group.id.0, from_node, to_node: node.0 })
            }
        };
        let address = self.rng.pick(view.nodes()).address.clone();
        self.request(cluster, address, change);
    }

    /// Asks to cancel a move whose voters are changing, or for a second move of its group. That time is too short for
    /// random requests to meet it.
    fn contest_promoted_move(&mut self, cluster: &Cluster, view: &CatalogView) {
        let mut moves = view.membership().moves.iter();
        let Some((shard, moving)) = moves.find(|(_, it)| it.is_promoted && it.id > self.contested_move) else { return };
        self.contested_move = moving.id;
        if self.rng.per_mille(500) {
            return self.request_from_all(cluster, view, Change::CancelMove(moving.id));
        }
        let Some(group) = view.raft_groups().find(|group| group.id == *shard) else { return };
        let Some(to) = view.nodes().iter().find(|node| group.replica_on(node.id).is_none()) else { return };
        let (from_node, to_node) = (self.rng.pick(group.replicas).node.0, to.id.0);
        self.request_from_all(cluster, view, Change::MoveReplica(MoveReplica { shard: shard.0, from_node, to_node }));
    }

    /// One of the nodes leads the meta group, and gets the request without a detour.
    fn request_from_all(&self, cluster: &Cluster, view: &CatalogView, change: Change) {
        view.nodes().iter().for_each(|node| self.request(cluster, node.address.clone(), change));
    }

    fn request(&self, cluster: &Cluster, address: String, change: Change) {
        let host = &cluster.client_hosts[0];
        self.record("admin call", &address, format!("{change:?}"));
        cluster.world.run_on(&host.host, call(host.runtime.clone(), address, change));
    }

    /// Resumes the cluster whenever it is paused, because a request for a pause may still be on its way.
    pub(crate) fn end_pauses(&self, cluster: &Cluster) {
        let ClientHost { host, router, runtime, .. } = cluster.client_hosts[0].clone();
        cluster.world.run_on(&host, async move {
            while !runtime.sleep_or_shutdown(Duration::from_secs(1)).await {
                if router.catalog().membership().is_paused {
                    call(runtime.clone(), node_name(1), Change::SetPaused(false)).await;
                }
            }
        });
    }

    fn join(&self, cluster: &mut Cluster) {
        let number = cluster.world.node_count() + 1;
        if number <= NODES_MAX {
            cluster.world.start_node(number);
            self.record("join", &node_name(number), "started with an empty disk".to_owned());
        }
    }

    /// Wipes the node, unless the cluster is still recovering from the last wipe: two could cost a group its majority.
    fn wipe(&mut self, cluster: &mut Cluster, view: &CatalogView, node: NodeId) {
        let has_recovered =
            self.wiped.is_none_or(|(wiped, version)| view.version > version && view.node(wiped).is_none());
        let world = &mut cluster.world;
        let number = (1..=world.node_count()).find(|number| world.node(*number).is_some_and(|it| it.id() == node));
        let Some(number) = number.filter(|_| has_recovered) else { return };
        world.wipe(&node_name(number));
        world.start_node(number);
        self.wiped = Some((node, view.version));
        self.record("wipe", &node_name(number), format!("node {node} has lost its disk"));
    }

    fn record(&self, name: &str, target: &str, evidence: String) {
        let (name, targets) = (name.to_owned(), vec![target.to_owned()]);
        let fault = Fault { name, targets, phase: FaultPhase::Once, installed: Installed::Yes, evidence };
        self.recorder.record(EventKind::Fault(fault));
    }
}

/// Requests a change. Many are refused, and the operator does not care.
async fn call(runtime: Runtime, address: String, change: Change) {
    let channel = ChannelPool::new(&runtime, Default::default(), granary_transport::OwnCluster::none())
        .get(&address)
        .expect("an address");
    let request = ChangeClusterRequest { dry_run: false, change: Some(change) };
    drop(tokio::time::timeout(CALL_TIMEOUT, AdminClient::new(channel).change_cluster(request)).await);
}
