//! `granary-chaos --seconds N --seed N`: injects faults into real processes for as long as requested. With
//! `--against URL` it only records and checks a history of a running cluster.
//!
//! The exit code is 0 when every promise holds, 1 when one is broken, with the proof in the report, and 2 when the run
//! itself failed.

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Parser;
use granary_chaos::cluster::disks;
use granary_chaos::faults::Fault;
use granary_chaos::network::Kind;
use granary_chaos::run::RunSettings;
use granary_chaos::{ClusterSettings, external, run};

/// Injects faults into real processes and checks the recorded history.
#[derive(Debug, Parser)]
struct Arguments {
    /// Uses the running cluster with this router, and injects no faults. Credentials and TLS come from the same
    /// variables as those of `granary`.
    #[arg(long, value_name = "URL", conflicts_with_all = ["seed", "faults", "membership", "network", "binary"])]
    against: Option<String>,
    /// The query service of that cluster. Without it, the offline store is not checked.
    #[arg(long, value_name = "URL", requires = "against")]
    query_endpoint: Option<String>,
    /// How long to run, in seconds.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Determines the faults, the affected nodes and the calls; by default a random seed, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Inject only these faults, by name.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    /// Runs five nodes that are wiped, lost and drained, instead of three with faulty disks and directories.
    #[arg(long)]
    membership: bool,
    /// `namespaces` (needs root, ip and nft) or `proxies`; by default namespaces where possible.
    #[arg(long)]
    network: Option<String>,
    /// The number of clients.
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// The maximum number of calls per second and client.
    #[arg(long, default_value_t = 25)]
    rate: u64,
    /// The maximum duration of a fault, in seconds. Lease and election take up to 6 seconds.
    #[arg(long, default_value_t = 12)]
    longest: u64,
    /// The file for the history.
    #[arg(long)]
    history: Option<PathBuf>,
    /// The granary binary; by default it is built first.
    #[arg(long)]
    binary: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match judge(&arguments).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("the run failed: {error:#}");
            ExitCode::from(2)
        }
    }
}

async fn judge(arguments: &Arguments) -> anyhow::Result<bool> {
    let seed = arguments.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    let history = arguments.history.clone();
    let history = history.unwrap_or_else(|| std::env::temp_dir().join(format!("granary-chaos-{seed}.jsonl")));
    let (duration, clients) = (Duration::from_secs(arguments.seconds), arguments.clients);
    let pace = Duration::from_millis(1_000 / arguments.rate.clamp(1, 1_000));
    let Some(endpoint) = arguments.against.clone() else {
        return judge_own_cluster(arguments, seed, pace, history).await;
    };
    eprintln!("history {}", history.display());
    let query_endpoint = arguments.query_endpoint.clone();
    let settings = external::Settings { endpoint, query_endpoint, seed, duration, clients, pace, history };
    let report = external::run(&settings).await?;
    eprintln!("{report}");
    Ok(report.holds())
}

async fn judge_own_cluster(arguments: &Arguments, seed: u64, pace: Duration, history: PathBuf) -> anyhow::Result<bool> {
    let network = match arguments.network.as_deref() {
        None => Kind::best(),
        Some("namespaces") => Kind::Namespaces,
        Some("proxies") => Kind::Proxies,
        Some(other) => anyhow::bail!("no such network: {other}"),
    };
    let faults =
        arguments.faults.iter().map(|name| Fault::by_name(name).with_context(|| format!("there is no fault {name}")));
    let mut random_faults_from = faults.collect::<anyhow::Result<Vec<_>>>()?;
    if random_faults_from.is_empty() {
        random_faults_from = Fault::ALL.to_vec();
        let is_left_out = if arguments.membership { Fault::needs_fixed_replicas } else { Fault::is_membership_fault };
        random_faults_from.retain(|fault| !is_left_out(*fault));
        if !disks::can_inject_faults() {
            eprintln!("no C compiler (cc): no disk faults are injected");
            random_faults_from.retain(|fault| !fault.is_disk_fault());
        }
    }
    let binary = binary(arguments)?;
    let cluster = match random_faults_from.iter().any(|fault| fault.is_disk_fault()) {
        _ if random_faults_from.iter().any(|fault| fault.is_membership_fault()) => {
            ClusterSettings::changing(binary, network)
        }
        true => ClusterSettings::on_faulty_disks(binary, network),
        false => ClusterSettings::on(binary, network),
    };
    eprintln!("seed {seed}, network {network:?}, history {}", history.display());
    let settings = RunSettings {
        cluster,
        seed,
        faults: Vec::new(),
        random_faults_for: Duration::from_secs(arguments.seconds),
        random_faults_from,
        longest_fault: Duration::from_secs(arguments.longest),
        clients: arguments.clients,
        pace,
        history: history.clone(),
    };
    let mut given: Vec<String> = std::env::args().skip(1).collect();
    if arguments.seed.is_none() {
        given.extend(["--seed".to_owned(), seed.to_string()]);
    }
    let how_to_repeat = format!("repeat with: cargo run -p granary-chaos -- {}", given.join(" "));
    let verdict = run(settings).await.with_context(|| format!("{how_to_repeat}; history: {}", history.display()))?;
    eprintln!("{}", verdict.report);
    if let Some(kept) = &verdict.kept {
        eprintln!("{how_to_repeat}\nhistory: {}\nprocesses' data and logs: {}", history.display(), kept.display());
    }
    Ok(verdict.report.holds())
}

/// The given binary, or the one next to this program, which cargo builds first.
fn binary(arguments: &Arguments) -> anyhow::Result<PathBuf> {
    if let Some(binary) = &arguments.binary {
        return Ok(binary.clone());
    }
    if let Some(cargo) = std::env::var_os("CARGO") {
        let mut build = Command::new(cargo);
        build.args(["build", "--quiet", "-p", "granary", "--bin", "granary"]);
        if !cfg!(debug_assertions) {
            build.arg("--release");
        }
        ensure!(build.status()?.success(), "the granary binary could not be built");
    }
    let binary = std::env::current_exe()?.with_file_name("granary");
    ensure!(binary.exists(), "{} is missing: cargo build, or --binary", binary.display());
    Ok(binary)
}
