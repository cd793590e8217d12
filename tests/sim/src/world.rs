//! The simulated world: hosts with their disks, the network between them, and the object store, all driven by one
//! clock.
//!
//! Time advances in ticks. In each tick the network delivers the messages that are due, and then every host that is up
//! and not paused runs until it waits, in the order of names. Nothing else causes any progress, so the same seed always
//! gives the same history.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_consensus::MemoryDisk;
use granary_node::{Node, Port, Simulated};
use granary_runtime::{Clock, Rng as PlatformRng, Runtime};
use granary_store::memory::MemoryEngine;
use granary_test_object_store::FaultyStore;
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::runtime::Runtime as TokioRuntime;
use tokio::sync::watch;

use crate::disk::SimulatedSyncTimes;
use crate::host::Host;
use crate::libc_overrides;
use crate::net::Net;
use crate::object_store_faults::{ErrorRates, faulty_store};
use crate::rng::Rng;

pub(crate) const MS: u64 = 1_000_000;
/// The length of a tick.
const TICK_NS: u64 = 2 * MS;
/// How often an engine flushes its writes, as sled does.
const ENGINE_FLUSH_NS: u64 = 500 * MS;

const REAL_WORKERS: usize = 2;
const REAL_BLOCKING: usize = 8;

/// The number of nodes that create the cluster, and of replicas of each group.
pub(crate) const SEEDS: usize = 3;
/// The number of shards.
pub(crate) const SHARDS: u32 = 2;

/// The wall clock of one host: simulated time plus an offset.
#[derive(Debug)]
struct HostClock {
    now_ns: Arc<AtomicU64>,
    clock_offset_ns: Arc<AtomicI64>,
}

impl Clock for HostClock {
    fn now_nanos(&self) -> u64 {
        let now = libc_overrides::EPOCH_SECONDS * 1_000_000_000 + self.now_ns.load(Ordering::SeqCst);
        now.saturating_add_signed(self.clock_offset_ns.load(Ordering::SeqCst))
    }
}

#[derive(Debug)]
struct HostRng(Mutex<Rng>);

impl PlatformRng for HostRng {
    fn next_u128(&self) -> u128 {
        let mut rng = self.0.lock();
        u128::from(rng.next()) << 64 | u128::from(rng.next())
    }
}

/// The parts of a node that survive a crash of its process.
struct NodeMachine {
    dir: PathBuf,
    engine: MemoryEngine,
    logs: MemoryDisk,
    times: Arc<SimulatedSyncTimes>,
    flushed_ns: u64,
}

/// A host, which may be up or down.
struct HostSlot {
    host: Option<Host>,
    runtime: Option<Runtime>,
    /// The running node, if the host is one and has joined the cluster.
    node: Arc<Mutex<Option<Arc<Node>>>>,
    machine: Option<NodeMachine>,
    clock_offset_ns: Arc<AtomicI64>,
    paused_until_ns: u64,
    starts: u64,
    /// Why the process ended on its own.
    ended: Arc<Mutex<Option<String>>>,
}

/// How a host crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process is killed, but the machine stays up. Of the writes that the process issued, all or a first part
    /// reach the disk.
    Kill,
    /// The machine loses power. Writes that were not synced may be lost, and no tree can be trusted.
    PowerCut,
}

/// The whole simulated world.
pub(crate) struct World {
    pub(crate) net: Net,
    pub(crate) object_store: FaultyStore,
    pub(crate) object_store_errors: Arc<Mutex<ErrorRates>>,
    pub(crate) rng: Rng,
    pub(crate) now_ns: Arc<AtomicU64>,
    /// In place of the default of the nodes.
    pub(crate) change_log_budget_bytes: Option<u64>,
    pub(crate) expressions: Arc<granary_query::SqlEngine>,
    slots: BTreeMap<String, HostSlot>,
    real_runtime: TokioRuntime,
    /// Holds the nodes' identities, snapshots and SSTables, which are real files.
    dir: tempfile::TempDir,
}

pub(crate) fn node_name(number: usize) -> String {
    format!("node-{number}:7461")
}

impl World {
    /// Creates a world without hosts.
    pub(crate) fn new(seed: u64) -> anyhow::Result<Self> {
        let (rng, object_store_errors) = (Rng::new(seed), Arc::default());
        Ok(Self {
            net: Net::new(rng.fork("net")),
            object_store: faulty_store(rng.fork("bucket"), Arc::clone(&object_store_errors)),
            object_store_errors,
            now_ns: Arc::default(),
            change_log_budget_bytes: None,
            expressions: Arc::default(),
            slots: BTreeMap::new(),
            real_runtime: start_real_runtime()?,
            // The random part of the name comes from the simulated random numbers, so it is the same in every run. If a
            // name is taken, more random numbers are drawn. The process id ensures that none is.
            dir: tempfile::Builder::new().prefix(&format!("granary-sim-{}-", std::process::id())).tempdir()?,
            rng,
        })
    }

    /// Returns a clock and random numbers that belong to no host.
    pub(crate) fn shared_runtime(&self) -> Runtime {
        let clock = HostClock { now_ns: Arc::clone(&self.now_ns), clock_offset_ns: Arc::default() };
        Runtime::new(Arc::new(clock), Arc::new(HostRng(Mutex::new(self.rng.fork("nobody")))))
    }

    pub(crate) fn now(&self) -> u64 {
        self.now_ns.load(Ordering::SeqCst)
    }

    /// Runs a future of a library that has its own threads, while the simulation stands still.
    pub(crate) fn run_outside_simulation<F: Future>(&self, future: F) -> F::Output {
        self.real_runtime.block_on(future)
    }

    /// Starts a host without tasks.
    fn new_host(&mut self, name: &str) -> Runtime {
        let host = Host::new();
        self.net.attach(name, host.handle());
        let rng = &self.rng;
        let slot = self.slots.entry(name.to_owned()).or_insert_with(|| HostSlot {
            host: None,
            runtime: None,
            node: Arc::default(),
            machine: None,
            clock_offset_ns: Arc::default(),
            paused_until_ns: 0,
            starts: 0,
            ended: Arc::default(),
        });
        slot.starts += 1;
        let clock = HostClock { now_ns: Arc::clone(&self.now_ns), clock_offset_ns: Arc::clone(&slot.clock_offset_ns) };
        let host_rng = HostRng(Mutex::new(rng.fork(&format!("{name} {}", slot.starts))));
        let connector = self.net.connector_from(name);
        let runtime =
            Runtime::simulated(Arc::new(clock), Arc::new(host_rng), self.real_runtime.handle().clone(), connector);
        (slot.host, slot.runtime) = (Some(host), Some(runtime.clone()));
        slot.ended = Arc::default();
        runtime
    }

    /// Starts a task on a host that is up.
    pub(crate) fn run_on(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        let host = self.slots[name].host.as_ref().expect("the host is up");
        drop(host.handle().spawn(task));
    }

    /// Starts node `number` with the disk that its last process left.
    pub(crate) fn start_node(&mut self, number: usize) {
        let name = node_name(number);
        let runtime = self.new_host(&name);
        let dir = self.dir.path().join(format!("node-{number}-{}", self.now()));
        let rng = self.rng.fork(&format!("disk of {name}"));
        let slot = self.slots.get_mut(&name).expect("booted");
        let machine = slot.machine.get_or_insert_with(|| {
            let times = Arc::new(SimulatedSyncTimes::new(rng));
            let logs = MemoryDisk::new(Arc::clone(&times) as _);
            NodeMachine { dir, engine: MemoryEngine::new(), logs, times, flushed_ns: 0 }
        });
        let mut settings = node_settings(&name, machine);
        settings.expressions = self.expressions.clone();
        self.change_log_budget_bytes.inspect(|bytes| settings.shard.change_log_budget_bytes = *bytes);
        let (net, node, ended) = (self.net.clone(), Arc::clone(&slot.node), Arc::clone(&slot.ended));
        let served = name.clone();
        let port = Port::Custom(Box::new(move |routes| net.serve(&served, routes)));
        self.run_on(&name, async move {
            match Node::start(settings, &runtime, port, &Registry::new()).await {
                Ok(started) => *node.lock() = Some(Arc::new(started)),
                Err(error) => {
                    *ended.lock() = Some(format!("does not start: {error:?}"));
                    return;
                }
            }
            let why = runtime.failed().await;
            *ended.lock() = Some(why);
        });
    }

    /// Starts a host that follows the catalog, for a router or a compactor.
    pub(crate) fn start_host(&mut self, name: &str) -> (Runtime, watch::Receiver<Arc<CatalogView>>) {
        let runtime = self.new_host(name);
        let seeds = (1..=SEEDS).map(node_name).collect();
        let _inside = self.slots[name].host.as_ref().expect("booted").handle().enter();
        let catalog = granary_catalog::watch::follow(&runtime, seeds);
        (runtime, catalog)
    }

    /// Crashes a host immediately, wherever its tasks are.
    pub(crate) fn crash(&mut self, name: &str, crash_kind: CrashKind) {
        self.net.detach(name);
        let mut rng = self.rng.fork(&format!("crash of {name} at {}", self.now()));
        let slot = self.slots.get_mut(name).expect("a host of this world");
        slot.node.lock().take();
        slot.paused_until_ns = 0;
        drop((slot.host.take(), slot.runtime.take()));
        let Some(machine) = &mut slot.machine else { return };
        match crash_kind {
            CrashKind::Kill => {
                let whole = rng.per_mille(500);
                machine.logs.crash(|count| if whole { count } else { index(rng.below(count as u64 + 1)) });
                machine.engine = machine.engine.crash_torn(rng.next());
            }
            CrashKind::PowerCut => {
                machine.logs.crash(|count| index(rng.below(count as u64 + 1)));
                machine.engine = MemoryEngine::new();
            }
        }
    }

    /// Crashes a node and gives it an empty disk.
    pub(crate) fn wipe(&mut self, name: &str) {
        self.crash(name, CrashKind::Kill);
        self.slots.get_mut(name).expect("a host of this world").machine = None;
    }

    /// The number of nodes that were ever started. They are numbered from 1.
    pub(crate) fn node_count(&self) -> usize {
        self.slots.values().filter(|slot| slot.machine.is_some()).count()
    }

    /// The nodes that are up and have joined the cluster.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Arc<Node>> {
        self.slots.values().filter_map(|slot| slot.node.lock().clone())
    }

    /// The newest catalog of any node that is up.
    pub(crate) fn catalog(&self) -> Option<Arc<CatalogView>> {
        self.nodes().map(|node| Arc::clone(&node.catalog().borrow())).max_by_key(|view| view.version)
    }

    pub(crate) fn is_up(&self, name: &str) -> bool {
        self.slots.get(name).is_some_and(|slot| slot.host.is_some())
    }

    /// Why the host's process ended on its own, if it did.
    pub(crate) fn ended(&self, name: &str) -> Option<String> {
        self.slots.get(name)?.ended.lock().clone()
    }

    /// Returns the node if it is up and has joined the cluster.
    pub(crate) fn node(&self, number: usize) -> Option<Arc<Node>> {
        self.slots.get(&node_name(number))?.node.lock().clone()
    }

    pub(crate) fn disk(&self, number: usize) -> Option<Arc<SimulatedSyncTimes>> {
        Some(Arc::clone(&self.slots.get(&node_name(number))?.machine.as_ref()?.times))
    }

    /// Sets the offset of a host's wall clock; its monotonic clock is not affected.
    pub(crate) fn step_clock(&self, name: &str, by_ns: i64) {
        self.slots[name].clock_offset_ns.store(by_ns, Ordering::SeqCst);
    }

    /// Pauses a host, as SIGSTOP does: messages to it wait.
    pub(crate) fn pause(&mut self, name: &str, for_ns: u64) {
        let until = self.now() + for_ns;
        self.slots.get_mut(name).expect("a host of this world").paused_until_ns = until;
    }

    /// Advances time by one tick.
    pub(crate) fn tick(&mut self) {
        let now = self.now_ns.fetch_add(TICK_NS, Ordering::SeqCst) + TICK_NS;
        libc_overrides::set_now(now);
        self.net.deliver(now);
        for slot in self.slots.values_mut() {
            if let Some(machine) = &mut slot.machine
                && now >= machine.flushed_ns + ENGINE_FLUSH_NS
            {
                machine.engine.flush();
                machine.flushed_ns = now;
            }
            if let Some(host) = &slot.host
                && now >= slot.paused_until_ns
            {
                host.step();
            }
        }
    }
}

/// Starts a runtime for libraries that have their own threads. All its threads are started first: tokio seeds its
/// runtimes from a counter of the process, and threads that started later would increment it at unpredictable times.
fn start_real_runtime() -> std::io::Result<TokioRuntime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(REAL_WORKERS).max_blocking_threads(REAL_BLOCKING).enable_all();
    let real_runtime = builder.thread_keep_alive(Duration::from_secs(1 << 20)).build()?;
    let started = Arc::new(Barrier::new(REAL_WORKERS + REAL_BLOCKING + 1));
    for _ in 0..REAL_WORKERS {
        let started = Arc::clone(&started);
        drop(real_runtime.spawn(async move { started.wait() }));
    }
    for _ in 0..REAL_BLOCKING {
        let started = Arc::clone(&started);
        drop(real_runtime.spawn_blocking(move || started.wait()));
    }
    started.wait();
    Ok(real_runtime)
}

fn index(number: u64) -> usize {
    usize::try_from(number).expect("a count of writes")
}

/// Small limits, so that checkpoints, merges, snapshots, purged and rewritten logs and sealed segments occur many times
/// within a minute.
fn node_settings(name: &str, machine: &NodeMachine) -> granary_node::Settings {
    let seeds = (1..=SEEDS).map(node_name).collect();
    let mut settings = granary_node::Settings::new(machine.dir.clone(), name.to_owned(), seeds);
    settings.shards = SHARDS;
    settings.is_engine_in_memory = true;
    settings.simulated = Some(Simulated { engine: Arc::new(machine.engine.clone()), logs: machine.logs.clone() });
    settings.shard.checkpoint_bytes = 2 << 10;
    settings.shard.memtable_bytes = 64 << 10;
    settings.shard.row_cache_bytes = 64 << 10;
    settings.shard.checkpoint_step_cells = 32;
    settings.consensus.snapshot_after_entries = 60;
    settings.consensus.log_entries_kept = 40;
    settings.consensus.log_chunk_bytes = 4 << 10;
    settings.node_lost_after = Duration::from_secs(4);
    settings.seal_bytes = 4 << 10;
    settings.expiry_interval = Duration::from_secs(1);
    settings
}
