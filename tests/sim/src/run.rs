//! One simulation run: load with faults, recovery, final reads, and all checks of the history.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use granary_history::model::{EventKind, Level, Mark};
use granary_history::{Header, History, Promises, Recorder, Report};
use granary_router::{Consistency, Session};
use granary_runtime::Runtime;
use granary_types::StreamId;

use crate::cluster::{ClientHost, Cluster};
use crate::nemesis::Nemesis;
use crate::operator::Operator;
use crate::tables;
use crate::workload::{GROUPS, Shared, create_groups, keys, read_one};
use crate::world::{MS, World};
use crate::{libc_overrides, views};

const SECOND: u64 = 1_000 * MS;
/// The maximum time for a recovered cluster to complete something.
const TIMEOUT_NS: u64 = 120 * SECOND;
/// The number of acknowledged writes among which there must be an acknowledged update. An eighth of all calls are
/// updates, so there is none only if updates never succeed.
const WRITES_WITH_UPDATES: u64 = 100;

/// The result of a run.
pub(crate) struct RunResult {
    pub(crate) history: History,
    /// The checkers' report; `None` if the history is not valid.
    pub(crate) report: Option<Report>,
    /// Everything else that went wrong.
    pub(crate) failures: Vec<String>,
    /// Why processes ended on their own. This is no failure in itself: a failed disk ends the process, for example.
    pub(crate) exits: Vec<String>,
    pub(crate) summary: String,
}

/// Runs `seed` with `seconds` of simulated time with faults. Must be called on a new thread.
///
/// # Errors
/// When the machine that runs the simulation fails.
pub(crate) fn run(seed: u64, seconds: u64, views: bool, file: Option<&Path>) -> anyhow::Result<RunResult> {
    libc_overrides::install(seed);
    let mut world = World::new(seed)?;
    world.change_log_budget_bytes = views.then_some(views::CHANGE_LOG_BUDGET_BYTES);
    let header = Header { harness: "sim".to_owned(), seed, build: env!("CARGO_PKG_VERSION").to_owned() };
    let now = Arc::clone(&world.now_ns);
    let out = file.map(File::create).transpose()?.map(|file| Box::new(file) as Box<dyn std::io::Write + Send>);
    let recorder = Recorder::begin(header, Box::new(move || now.load(Ordering::SeqCst)), out)?;
    let mut cluster = Cluster::start_all(world, recorder.clone())?;
    let mut run = Run { recorder: recorder.clone(), failures: Vec::new() };
    let finished =
        if views { run.view_phases(&mut cluster, seed, seconds) } else { run.phases(&mut cluster, seed, seconds) };
    if let Err(error) = finished {
        run.failures.push(format!("{error:#}"));
    }
    let history = recorder.finish()?;
    let report = match granary_history::check(&history, Promises { raw_rows: true, ..Promises::default() }) {
        Ok(report) => {
            if report.counts.acknowledged >= WRITES_WITH_UPDATES && report.counts.updated == 0 {
                run.failures.push("no update was acknowledged".to_owned());
            }
            Some(report)
        }
        Err(invalid) => {
            run.failures.push(format!("the history is not valid: {invalid}"));
            None
        }
    };
    let (net, object_store) = (cluster.world.net.counts(), *cluster.world.object_store.faults.borrow());
    let view = cluster.client_hosts[0].router.catalog();
    let moved = view.raft_groups().filter(|group| !group.has_first_voters).count();
    let summary = format!("network: {net:?}; object store faults: {object_store}; groups with moved replicas: {moved}");
    Ok(RunResult { history, report, failures: run.failures, exits: cluster.exits.clone(), summary })
}

struct Run {
    recorder: Recorder,
    failures: Vec<String>,
}

impl Run {
    fn phases(&mut self, cluster: &mut Cluster, seed: u64, seconds: u64) -> anyhow::Result<()> {
        let client_host = cluster.client_hosts[0].clone();
        let created = Arc::new(AtomicBool::new(false));
        let task = create_groups(client_host.router.clone(), client_host.runtime.clone(), Arc::clone(&created));
        anyhow::ensure!(cluster.run_to_completion(&client_host, task, TIMEOUT_NS), "the cluster does not come up");

        let shared = Shared::new();
        cluster.start_clients(&shared);
        self.inject_faults(cluster, seed, seconds);
        // The load continues: a recovered cluster must serve it.
        let until = cluster.world.now() + 5 * SECOND;
        while cluster.world.now() < until {
            cluster.tick();
        }
        shared.stop.store(true, Ordering::SeqCst);
        anyhow::ensure!(cluster.wait_until_stopped(&shared.running, TIMEOUT_NS), "clients did not stop in time");
        self.wait_for(cluster, "replicas converge", Cluster::has_converged)?;
        cluster.record_replica_states();
        self.recorder.record(EventKind::Mark(Mark::Final));
        self.final_reads(cluster, &shared)?;
        // Both at the same moment, because a put that the network has delayed may arrive in between.
        self.wait_for(cluster, "expired records are removed, and every event reaches the offline store", |cluster| {
            cluster.has_no_expired_records().and_then(|()| cluster.is_offline_complete())
        })?;
        self.recorder.record(EventKind::Mark(Mark::OfflineComplete));
        self.read_tables(cluster)
    }

    fn view_phases(&mut self, cluster: &mut Cluster, seed: u64, seconds: u64) -> anyhow::Result<()> {
        let load = views::Load::start(cluster);
        self.wait_for(cluster, "the view is filled", |_| load.is_served())?;
        load.begin(cluster, seed % 2 == 1);
        self.inject_faults(cluster, seed, seconds / 2);
        load.end(cluster);
        self.wait_for(cluster, "the load of the view ends", |_| load.has_stopped())?;
        self.wait_for(cluster, "replicas converge", Cluster::has_converged)?;
        cluster.record_replica_states();
        let host = cluster.client_hosts[0].clone();
        anyhow::ensure!(
            cluster.run_to_completion(&host, Arc::clone(&load).check(host.clone()), TIMEOUT_NS),
            "the view is not repaired"
        );
        self.failures.extend(load.failures());
        Ok(())
    }

    /// Injects faults for some time, and heals all of them.
    fn inject_faults(&self, cluster: &mut Cluster, seed: u64, seconds: u64) {
        let mut nemesis = Nemesis::new(cluster.world.rng.fork(&format!("nemesis {seed}")), self.recorder.clone());
        // Half of the seeds keep the three nodes and their replicas.
        let mut operator = (seed & 2 != 0).then(|| Operator::new(cluster, self.recorder.clone()));
        let until = cluster.world.now() + seconds * SECOND;
        while cluster.world.now() < until {
            nemesis.tick(cluster);
            operator.iter_mut().for_each(|operator| operator.tick(cluster));
            cluster.tick();
        }
        nemesis.heal(cluster);
        operator.iter().for_each(|operator| operator.end_pauses(cluster));
        self.recorder.record(EventKind::Mark(Mark::Healed));
    }

    fn wait_for(
        &self,
        cluster: &mut Cluster,
        what: &str,
        condition: impl Fn(&Cluster) -> Result<(), String>,
    ) -> anyhow::Result<()> {
        let until = cluster.world.now() + TIMEOUT_NS;
        loop {
            match condition(cluster) {
                Ok(()) => return Ok(()),
                Err(why) if cluster.world.now() >= until => anyhow::bail!("timed out: {what}: {why}"),
                Err(_) => cluster.tick(),
            }
        }
    }

    /// Reads every record through every router at every level.
    fn final_reads(&self, cluster: &mut Cluster, shared: &Shared) -> anyhow::Result<()> {
        let fixed = GROUPS.into_iter().flat_map(|group| keys().into_iter().map(|key| (group.to_owned(), key)));
        let records: Vec<_> = fixed.chain(shared.expired_puts()).collect();
        for client_host in cluster.client_hosts.clone() {
            let (recorder, records) = (self.recorder.clone(), records.clone());
            let reader = client_host.clone();
            let done = cluster.run_to_completion(
                &client_host,
                async move { read_all(reader, recorder, records).await },
                TIMEOUT_NS,
            );
            anyhow::ensure!(done, "final reads by {} do not end", client_host.host);
        }
        Ok(())
    }

    fn read_tables(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let view = cluster.client_hosts[0].router.catalog();
        let streams: Vec<StreamId> = view.shards().iter().map(|shard| shard.stream).collect();
        for name in GROUPS {
            let group = view.group(name).context("the group is in the catalog")?;
            let found = cluster.world.run_outside_simulation(tables::read(
                &cluster.warehouse,
                &cluster.world.object_store,
                group,
                &streams,
            ))?;
            found.into_iter().for_each(|what| self.recorder.record(what));
        }
        Ok(())
    }
}

async fn read_all(client_host: ClientHost, recorder: Recorder, records: Vec<(String, String)>) {
    let mut client = recorder.client(None);
    let levels = [
        (Level::Linearizable, Consistency::Linearizable),
        (Level::Session, Consistency::Session(Session::default())),
        (Level::BoundedStaleness { max_staleness_ms: 100 }, Consistency::BoundedStaleness(100)),
        (Level::Eventual, Consistency::Eventual),
    ];
    for (level, consistency) in levels {
        for (group, key) in &records {
            let wait = |runtime: Runtime| async move { runtime.sleep(Duration::from_millis(200)).await };
            // A recovered cluster answers after an election at the latest.
            for _ in 0..20 {
                let (group, key) = (group.clone(), key.clone());
                if read_one(&client_host.router, &mut client, group, key, level, consistency.clone()).await {
                    break;
                }
                wait(client_host.runtime.clone()).await;
            }
        }
    }
}

/// Saves a history to a file.
///
/// # Errors
/// When the file cannot be written.
pub(crate) fn save_history(history: &History, path: &Path) -> anyhow::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    granary_history::format::write(File::create(path)?, history)?;
    Ok(())
}
