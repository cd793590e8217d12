//! Background tasks of the leaders of shards and of the meta group. Every replica runs them, and they wait while it
//! does not lead.

pub(crate) mod balancer;
pub(crate) mod consistency_checker;
pub(crate) mod deleted_groups;
mod expiry;
pub(crate) mod forwarder;
pub(crate) mod membership_changer;
pub(crate) mod segment_sealer;
pub(crate) mod stall_detector;
mod write_id_limiter;

use std::collections::BTreeSet;
use std::sync::Arc;

use granary_consensus::PeerPool;
use granary_runtime::TaskKind;
use granary_types::NodeId;
use tokio::sync::Semaphore;

use crate::local_catalog::LocalCatalog;
use crate::replica::Replica;
use crate::{Metrics, Settings};
use balancer::LeaderBalancer;
use consistency_checker::ConsistencyChecker;
use expiry::Sweeper;
use segment_sealer::SegmentSealer;
use stall_detector::StallMonitor;

/// What the tasks of all replicas of a node share.
pub(crate) struct Context<'a> {
    pub(crate) node: NodeId,
    pub(crate) catalog: &'a Arc<LocalCatalog>,
    pub(crate) settings: &'a Settings,
    pub(crate) seal_permits: &'a Arc<Semaphore>,
    pub(crate) sweep_turn: &'a Arc<Semaphore>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) metrics: Arc<Metrics>,
}

/// Starts the tasks of one replica, which end when the replica stops. `slots` are those that the catalog assigns to the
/// shard.
pub(crate) fn start(replica: &Arc<Replica>, slots: Vec<u32>, context: Context<'_>) {
    let Context { node, catalog, settings, seal_permits, sweep_turn, peers, metrics } = context;
    // Tasks that poll the store run on the thread of apply, where they never wait for the lock that apply holds (ADR 20).
    let (runtime, apply_thread) = (replica.runtime(), replica.group().background());
    let sealer = SegmentSealer::new(Arc::clone(replica), slots, catalog.view().replicas_on(node).count(), settings);
    apply_thread.spawn_until_shutdown("segment-sealer", sealer.run(Arc::clone(seal_permits)));
    let monitor = StallMonitor::new(Arc::clone(replica), settings.stall_timeout, Arc::clone(&metrics));
    runtime.spawn_until_shutdown("stall-monitor", monitor.run());
    let wait = settings.preferred_leader_wait;
    let balancer = LeaderBalancer::new(Arc::clone(replica), Arc::clone(catalog), wait, Arc::clone(&metrics));
    runtime.spawn(TaskKind::Request, "leader-balancer", balancer.run());
    write_id_limiter::start(apply_thread, Arc::clone(replica), node, Arc::clone(catalog), settings);
    membership_changer::start(replica.group(), catalog.watch());
    let sweeper = Sweeper {
        replica: Arc::clone(replica),
        node,
        catalog: Arc::clone(catalog),
        settings: settings.sweep,
        interval: settings.expiry_interval,
        turn: Arc::clone(sweep_turn),
        metrics: Arc::clone(&metrics),
    };
    apply_thread.spawn_until_shutdown("sweeper", sweeper.run());
    let checker = ConsistencyChecker {
        replica: Arc::clone(replica),
        peers,
        catalog: Arc::clone(catalog),
        interval: settings.compare_interval,
        metrics,
        diverged: BTreeSet::new(),
    };
    runtime.spawn(TaskKind::Request, "consistency-checker", checker.run());
}
