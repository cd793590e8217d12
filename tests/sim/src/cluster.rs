//! The simulated cluster: nodes, two compactors, and hosts with routers and clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use granary_catalog::RaftGroup;
use granary_compactor::{Compactor, FailpointHook};
use granary_history::Recorder;
use granary_history::model::{EventKind, ReplicaState};
use granary_node::replica::Replica;
use granary_offline_store::{Options, Warehouse};
use granary_online_store::EngineState;
use granary_router::{Router, Session};
use granary_runtime::Runtime;
use granary_types::ShardId;
use parking_lot::Mutex;
use prometheus::Registry;

use crate::disk::DiskCondition;
use crate::rng::Rng;
use crate::workload::{ClientTask, Shared};
use crate::world::{CrashKind, MS, SEEDS, SHARDS, World, node_name};

const COMPACTORS: usize = 2;
/// The clients of the last host only read, like those of a router that serves a model. Its router does not learn about
/// new leaders from its own writes.
const CLIENT_HOSTS: usize = 3;
const CLIENTS_PER_HOST: usize = 4;
const READERS: usize = 2;
/// Two tiers that are not full. A run has many more checkpoints.
const SSTABLES_MAX: usize = 14;
/// How long a process that ended on its own stays down.
const RESTART_NS: u64 = 1_000 * MS;

pub(crate) fn compactor_name(number: usize) -> String {
    format!("compactor-{number}")
}

fn client_name(number: usize) -> String {
    format!("clients-{number}")
}

/// A host with clients: its router and its runtime.
#[derive(Clone)]
pub(crate) struct ClientHost {
    pub(crate) host: String,
    pub(crate) router: Router,
    pub(crate) runtime: Runtime,
    pub(crate) catalog: tokio::sync::watch::Receiver<Arc<granary_catalog::CatalogView>>,
}

/// The cluster and the simulated world that it runs in.
pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) client_hosts: Vec<ClientHost>,
    recorder: Recorder,
    /// Hosts that will be restarted, with the time.
    restarts: BTreeMap<String, u64>,
    /// The reasons of processes that ended on their own.
    pub(crate) exits: Vec<String>,
    recorded_ns: u64,
    seed: Rng,
}

impl Cluster {
    /// Creates and starts everything, without running any task yet.
    pub(crate) fn start_all(mut world: World, recorder: Recorder) -> anyhow::Result<Self> {
        let root = "memory:///warehouse".parse()?;
        let object_store = Arc::new(world.object_store.clone());
        // The seed determines file names, because whether a request for a file fails depends on its name.
        let options = Options { runtime: world.shared_runtime(), ..Options::default() };
        let warehouse = Arc::new(world.run_outside_simulation(Warehouse::with_store(object_store, root, options))?);
        let mut client_hosts = Vec::new();
        for number in 1..=CLIENT_HOSTS {
            let host = client_name(number);
            let (runtime, catalog) = world.start_host(&host);
            let settings = granary_router::Settings { expressions: world.expressions.clone(), ..Default::default() };
            let router = Router::new(runtime.clone(), catalog.clone(), settings, &Registry::new());
            client_hosts.push(ClientHost { host, router, runtime, catalog });
        }
        let seed = world.rng.fork("cluster");
        let (restarts, exits) = (BTreeMap::new(), Vec::new());
        let mut cluster = Self { world, warehouse, client_hosts, recorder, restarts, exits, recorded_ns: 0, seed };
        for number in 1..=SEEDS {
            cluster.world.start_node(number);
        }
        for number in 1..=COMPACTORS {
            cluster.start(&compactor_name(number));
        }
        Ok(cluster)
    }

    /// Starts a host unless it is up.
    pub(crate) fn start(&mut self, name: &str) {
        self.restarts.remove(name);
        if self.world.is_up(name) {
            return;
        }
        match (1..=self.world.node_count()).find(|number| node_name(*number) == name) {
            Some(number) => self.world.start_node(number),
            None => self.start_compactor(name),
        }
    }

    fn start_compactor(&mut self, name: &str) {
        let (runtime, catalog) = self.world.start_host(name);
        let rng = Arc::new(Mutex::new(self.seed.fork(&format!("{name} {}", self.world.now()))));
        let pauses = runtime.clone();
        // Without pauses, all steps would run at once. The pauses let the other compactor and crashes come in between.
        let hook = FailpointHook::new(move |_| {
            let (runtime, pause) = (pauses.clone(), Duration::from_millis(rng.lock().between(1, 120)));
            async move { runtime.sleep(pause).await }
        });
        let settings = granary_compactor::Settings {
            flush_interval: Duration::from_millis(900),
            hook: Some(hook),
            // Sketches use random numbers that a simulation cannot repeat.
            statistics_interval: Duration::ZERO,
            ..granary_compactor::Settings::default()
        };
        let compactor = Compactor::new(runtime, catalog, Arc::clone(&self.warehouse), settings, &Registry::new());
        self.world.run_on(name, compactor.expect("a registry of its own").run());
    }

    /// Schedules a restart of the host at `at_ns`. If it is up then, it is killed first.
    pub(crate) fn restart_later(&mut self, name: &str, at_ns: u64) {
        self.restarts.insert(name.to_owned(), at_ns);
    }

    /// Starts the clients.
    pub(crate) fn start_clients(&self, shared: &Arc<Shared>) {
        for (host, client_host) in self.client_hosts.iter().enumerate() {
            let only_reads = host + 1 == CLIENT_HOSTS;
            for number in 0..if only_reads { READERS } else { CLIENTS_PER_HOST } {
                let name = format!("{} {number}", client_host.host);
                let session = u64::try_from(number + 100 * host).expect("few");
                let client = ClientTask {
                    shared: Arc::clone(shared),
                    router: client_host.router.clone(),
                    runtime: client_host.runtime.clone(),
                    net: self.world.net.clone(),
                    host: client_host.host.clone(),
                    client: self.recorder.client(Some(session)),
                    session: Session::default(),
                    rng: self.seed.fork(&name),
                    only_reads,
                    puts: Vec::new(),
                };
                self.world.run_on(&client_host.host, client.run());
            }
        }
    }

    /// The names of all hosts other than nodes.
    pub(crate) fn other_hosts(&self) -> Vec<String> {
        (1..=COMPACTORS)
            .map(compactor_name)
            .chain(self.client_hosts.iter().map(|client_host| client_host.host.clone()))
            .collect()
    }

    /// The first node that leads a shard.
    pub(crate) fn leader(&self) -> Option<usize> {
        (1..=self.world.node_count()).find(|number| {
            self.world.node(*number).is_some_and(|node| (1..=SHARDS).any(|shard| node.serves(ShardId(shard))))
        })
    }

    /// Advances the world by one tick and restarts processes that have ended, as a process supervisor would.
    pub(crate) fn tick(&mut self) {
        self.world.tick();
        let now = self.world.now();
        for number in 1..=self.world.node_count() {
            let name = node_name(number);
            if let Some(why) = self.world.ended(&name).filter(|_| !self.restarts.contains_key(&name)) {
                self.exits.push(format!("{name}: {why}"));
                self.restart_later(&name, now + RESTART_NS);
            }
        }
        let due: Vec<String> =
            self.restarts.iter().filter(|(_, at)| **at <= now).map(|(name, _)| name.clone()).collect();
        for name in due {
            if let Some(number) = (1..=self.world.node_count()).find(|number| node_name(*number) == name)
                && let Some(disk) = self.world.disk(number)
            {
                disk.set(DiskCondition::HEALTHY);
            }
            if self.world.is_up(&name) {
                self.world.crash(&name, CrashKind::Kill);
            }
            self.start(&name);
        }
        if now >= self.recorded_ns + 500 * MS {
            self.recorded_ns = now;
            self.record_replica_states();
        }
    }

    /// Records the applied index and state hash of each replica (RG-2).
    pub(crate) fn record_replica_states(&self) {
        for number in 1..=self.world.node_count() {
            let Some(node) = self.world.node(number) else { continue };
            for replica in node.replicas().all() {
                let status = replica.store().status();
                self.recorder.record(EventKind::ReplicaState(ReplicaState {
                    node: node_name(number),
                    shard: replica.shard().0,
                    replica: replica.group().spec().replica.0,
                    applied_index: status.applied_index,
                    state_hash: format!("{:032x}", status.state_hash),
                }));
            }
        }
    }

    /// Checks that no replica moves, that the nodes run exactly the replicas in the catalog, and that these agree.
    pub(crate) fn has_converged(&self) -> Result<(), String> {
        let view = self.world.catalog().ok_or("no node is up")?;
        let membership = view.membership();
        if membership.cluster_version == 0 || membership.is_paused || !membership.moves.is_empty() {
            return Err(format!("the cluster is still changing: {membership:?}"));
        }
        if view.nodes().len() != self.world.node_count() {
            return Err(format!("the catalog has the nodes {:?}", view.nodes()));
        }
        for group in view.raft_groups() {
            if group.replicas.iter().any(|entry| membership.draining.contains(&entry.node)) {
                return Err(format!("shard {} is still on a draining node", group.id));
            }
            self.has_its_members(group)?;
        }
        (1..=SHARDS).map(ShardId).try_for_each(|shard| self.replicas_agree(shard))
    }

    /// Checks that the catalog, the running replicas and their Raft logs name the same voters.
    fn has_its_members(&self, group: RaftGroup<'_>) -> Result<(), String> {
        let listed: BTreeSet<_> = group.replicas.iter().map(|entry| entry.replica).collect();
        let running = self.world.nodes().filter_map(|node| match group.id {
            ShardId::META => node.replicas().meta(),
            shard => node.replicas().get(shard).map(|replica| replica.group().clone()),
        });
        let running: BTreeMap<_, _> = running.map(|replica| (replica.spec().replica, replica.membership())).collect();
        let agree = running.values().all(|it| it.voters == listed && it.learners.is_empty() && !it.is_joint);
        if agree && listed.len() == SEEDS && running.keys().eq(&listed) {
            return Ok(());
        }
        let notes: Vec<_> = self.world.nodes().filter_map(|node| node.replicas().note(group.id)).collect();
        Err(format!("shard {} should have {listed:?}, and has {running:?}: {notes:?}", group.id))
    }

    fn replicas_agree(&self, shard: ShardId) -> Result<(), String> {
        let replicas = self.world.nodes().filter_map(|node| node.replicas().get(shard));
        let statuses: Vec<_> = replicas.map(|it| it.store().status()).collect();
        if let Some(busy) = statuses.iter().find(|it| it.engine != EngineState::Verified || it.sstables > SSTABLES_MAX)
        {
            return Err(format!(
                "a replica of shard {shard} has not verified its tree or merged its SSTables: {busy:?}"
            ));
        }
        let applied: Vec<_> = statuses.iter().map(|it| it.applied_index).collect();
        if applied.iter().any(|index| *index != applied[0]) {
            return Err(format!("replicas of shard {shard} have applied {applied:?}"));
        }
        self.leader_replica(shard).map(drop)
    }

    /// Checks that no leader still has an expired record.
    pub(crate) fn has_no_expired_records(&self) -> Result<(), String> {
        for shard in (1..=SHARDS).map(ShardId) {
            let store = Arc::clone(self.leader_replica(shard)?.store());
            // The scan reads only the SSTables, so nothing may be left in the memtable.
            let memtable_bytes = store.status().memtable_bytes;
            let plan = store.plan_sweep(Default::default(), u64::MAX, |_| None);
            let (mut position, mut expired) = (Some(Vec::new()), 0);
            while let (Some(plan), Some(after)) = (&plan, position) {
                let page = store.scan_for_sweep(plan, &after, usize::MAX).map_err(|error| error.to_string())?;
                (position, expired) = (page.last_key.map(Vec::from), expired + page.expired.len());
            }
            if memtable_bytes > 0 || expired > 0 {
                return Err(format!("shard {shard}: {expired} records, {memtable_bytes} bytes in the memtable"));
            }
        }
        Ok(())
    }

    /// The replica that leads a shard.
    fn leader_replica(&self, shard: ShardId) -> Result<Arc<Replica>, String> {
        let leader = self.world.nodes().find(|node| node.serves(shard));
        leader.and_then(|node| node.replicas().get(shard)).ok_or_else(|| format!("shard {shard} has no leader"))
    }

    /// Checks that every event is in a committed table version.
    pub(crate) fn is_offline_complete(&self) -> Result<(), String> {
        for shard in (1..=SHARDS).map(ShardId) {
            let log = self.leader_replica(shard)?.store().change_log();
            if log.trimmed_sequence < log.last_sequence {
                return Err(format!("shard {shard}: {} of {} events", log.trimmed_sequence, log.last_sequence));
            }
        }
        Ok(())
    }

    /// Runs a task on a client host, advancing time until the task has ended; `false` if it exceeded the limit.
    pub(crate) fn run_to_completion(
        &mut self,
        client_host: &ClientHost,
        task: impl Future<Output = ()> + Send + 'static,
        limit_ns: u64,
    ) -> bool {
        let done = Arc::new(AtomicBool::new(false));
        let finished = Arc::clone(&done);
        self.world.run_on(&client_host.host, async move {
            task.await;
            finished.store(true, Ordering::SeqCst);
        });
        let until = self.world.now() + limit_ns;
        while !done.load(Ordering::SeqCst) && self.world.now() < until {
            self.tick();
        }
        done.load(Ordering::SeqCst)
    }

    /// Advances time until `running` clients have all ended; `false` if that exceeded the limit.
    pub(crate) fn wait_until_stopped(&mut self, running: &AtomicUsize, limit_ns: u64) -> bool {
        let until = self.world.now() + limit_ns;
        while running.load(Ordering::SeqCst) > 0 && self.world.now() < until {
            self.tick();
        }
        running.load(Ordering::SeqCst) == 0
    }
}
