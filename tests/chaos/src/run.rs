//! One chaos run: load and faults, recovery, final checks, and a report.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use granary_history::model::{EventKind, Header, Mark};
use granary_history::{Promises, Recorder, Report, check};
use granary_transport::Credentials;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::cluster::status_of;
use crate::faults::{Fault, FaultInjector};
use crate::workload::{FEATURES, GROUP, Target, Workload, create_group};
use crate::{Cluster, ClusterSettings, TIMEOUT, eventually, final_checks, views};

/// How often the nodes' state hashes are read during the run.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// Settings of a run.
#[derive(Debug, Clone)]
pub struct RunSettings {
    /// The cluster.
    pub cluster: ClusterSettings,
    /// Determines the faults, affected nodes, durations and calls. The timing of real processes varies, so a seed
    /// repeats the plan but not the history.
    pub seed: u64,
    /// Faults to inject first, in order.
    pub faults: Vec<Fault>,
    /// How long to inject random faults after that.
    pub random_faults_for: Duration,
    /// The faults to choose from.
    pub random_faults_from: Vec<Fault>,
    /// The maximum duration of a fault.
    pub longest_fault: Duration,
    /// The number of clients.
    pub clients: u64,
    /// The minimum time between the calls of a client.
    pub pace: Duration,
    /// The file for the history.
    pub history: PathBuf,
}

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The checkers' report.
    pub report: Report,
    /// The file with the history.
    pub history: PathBuf,
    /// The directory with the processes' data and logs, kept when a promise is broken.
    pub kept: Option<PathBuf>,
}

/// Runs once. The history is written even if this fails.
///
/// # Errors
/// When the cluster does not start, serve after a fault, or recover, when a feature view serves a wrong value, or when
/// the history cannot be written.
pub async fn run(settings: RunSettings) -> anyhow::Result<Verdict> {
    let mut cluster = Cluster::start(settings.cluster.clone()).await?;
    let recorder = record(&settings.history, settings.seed, cluster.network().name())?;
    let mut ran = inject_faults_and_heal(&mut cluster, &recorder, &settings).await;
    let history = recorder.finish()?;
    if ran.is_ok() {
        ran = views::check_writers(&cluster, &history).await;
    }
    if let Err(error) = ran {
        let kept = cluster.keep();
        return Err(error.context(format!("processes' data and logs: {}", kept.display())));
    }
    let report = check(&history, Promises::default())?;
    let kept = if report.holds() {
        cluster.stop().await?;
        None
    } else {
        Some(cluster.keep())
    };
    Ok(Verdict { report, history: settings.history, kept })
}

/// A short run for a test: injects each fault once, for about as long as an election takes.
///
/// # Errors
/// As for [`run`], and when a promise is broken or could not be checked. The file with the history is then kept.
pub async fn run_each_fault_once(name: &str, cluster: ClusterSettings, faults: &[Fault]) -> anyhow::Result<Report> {
    let seed = std::process::id().into();
    let history = std::env::temp_dir().join(format!("granary-chaos-{name}-{seed}.jsonl"));
    let settings = RunSettings {
        cluster,
        seed,
        faults: faults.to_vec(),
        random_faults_for: Duration::ZERO,
        random_faults_from: Vec::new(),
        // Longer than the lease plus the following election.
        longest_fault: Duration::from_secs(7),
        clients: 12,
        pace: Duration::from_millis(40),
        history: history.clone(),
    };
    let names: Vec<_> = faults.iter().map(|fault| fault.name()).collect();
    let how_to_repeat = format!(
        "seed {seed}; repeat with: cargo run -p granary-chaos -- --seed {seed} --faults {}; history {}",
        names.join(","),
        history.display()
    );
    let verdict = run(settings).await.with_context(|| how_to_repeat.clone())?;
    let (report, kept) = (verdict.report, verdict.kept);
    ensure!(report.holds(), "{report}\n{how_to_repeat}; processes' data and logs: {kept:?}");
    ensure!(report.unchecked.is_empty(), "{report}\n{how_to_repeat}");
    let (counts, asked) = (report.counts, faults.len() as u64);
    // After each fault the run waits for 60 acknowledged writes, and at the end it reads each record at each level.
    let enough = counts.faults >= asked && counts.acknowledged >= 60 * asked && counts.states_compared > 3;
    let read = counts.reads.iter().all(|reads| *reads > 24);
    // A tenth of the writes are updates, and most of them find a record that they can change.
    let updated = counts.updated >= 2 * asked;
    ensure!(enough && read && updated, "the run did too little: {report}\n{how_to_repeat}");
    std::fs::remove_file(history)?;
    Ok(report)
}

/// Begins a history in a file.
pub(crate) fn record(history: &Path, seed: u64, network: &str) -> anyhow::Result<Recorder> {
    let file = File::create(history).with_context(|| format!("create {}", history.display()))?;
    let build = format!("{} over {network}", env!("CARGO_PKG_VERSION"));
    let header = Header { harness: "chaos".to_owned(), seed, build };
    let began = Instant::now();
    let clock = Box::new(move || u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX));
    Ok(Recorder::begin(header, clock, Some(Box::new(BufWriter::new(file))))?)
}

async fn inject_faults_and_heal(
    cluster: &mut Cluster,
    recorder: &Recorder,
    settings: &RunSettings,
) -> anyhow::Result<()> {
    let channel = Channel::from_shared(cluster.router())?.connect_lazy();
    let created = async || create_group(channel.clone(), GROUP, FEATURES).await.is_ok();
    eventually(TIMEOUT, "the feature group is created", created).await?;
    let watching = watch(cluster.node_addresses(), recorder.clone());
    let channel = Credentials::default().channel(&cluster.router(), |endpoint| endpoint)?;
    let target = Target { channel, group: GROUP.to_owned(), may_have_proxy: false };
    let counters = views::Counters::start(cluster, &target, recorder).await?;
    let workload = Workload::start(&target, recorder, settings.seed, settings.clients, settings.pace);
    let attacked = inject_faults(cluster, recorder, &workload, settings).await;
    recorder.record(EventKind::Mark(Mark::Healed));
    workload.stop().await?;
    watching.abort();
    attacked?;
    counters.stop().await?;
    final_checks::end(cluster, &target, recorder, settings.clients).await
}

async fn inject_faults(
    cluster: &mut Cluster,
    recorder: &Recorder,
    workload: &Workload,
    settings: &RunSettings,
) -> anyhow::Result<()> {
    eventually(TIMEOUT, "clients are at work", async || workload.acknowledged() > 20).await?;
    let mut rng = StdRng::seed_from_u64(settings.seed);
    let longest = settings.longest_fault;
    let mut injector = FaultInjector { cluster, recorder, workload, rng: &mut rng, longest };
    for fault in &settings.faults {
        injector.run(*fault).await?;
    }
    let began = Instant::now();
    while began.elapsed() < settings.random_faults_for {
        let Some(fault) = settings.random_faults_from.choose(injector.rng) else { break };
        eprintln!("{:>6} s: {}", began.elapsed().as_secs(), fault.name());
        injector.run(*fault).await?;
    }
    Ok(())
}

/// Regularly records the state hashes of all nodes, to compare replicas with the same applied index (RG-2).
fn watch(nodes: Vec<String>, recorder: Recorder) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut look = tokio::time::interval(STATUS_INTERVAL);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            look.tick().await;
            for (node, address) in nodes.iter().enumerate() {
                if let Some(status) = status_of(address).await {
                    final_checks::record_states(&recorder, node, &status);
                }
            }
        }
    })
}
