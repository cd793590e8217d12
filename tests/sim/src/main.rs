//! Deterministic simulation of a whole cluster: real routers, nodes and compactors run on one thread, with a simulated
//! network, disks, clocks and object store that fail as the seed determines. The same seed always gives the same
//! history.
//!
//! ```console
//! $ cargo build --workspace --bin granary-sim
//! $ target/debug/granary-sim run --seed 7          # one run, then all checks
//! $ target/debug/granary-sim many --seeds 100      # many runs, each in its own process
//! ```

mod cluster;
mod disk;
mod host;
mod libc_overrides;
mod many;
#[cfg(feature = "mutants")]
mod mutants;
mod nemesis;
mod net;
mod object_store_faults;
mod operator;
mod rng;
mod run;
mod tables;
mod views;
mod workload;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, Subcommand};
use parking_lot::Mutex;

#[derive(Debug, Parser)]
#[command(about = "Deterministic simulation of a Granary cluster")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one seed and checks its history.
    Run {
        /// The seed.
        #[arg(long)]
        seed: u64,
        /// Seconds of simulated time with faults.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
        /// The file for the history; it is written while the run goes on.
        #[arg(long)]
        history: Option<PathBuf>,
        /// Prints the log of the simulated hosts, filtered by RUST_LOG.
        #[arg(long)]
        log: bool,
        /// Run the load of a window view, in place of that of records.
        #[arg(long)]
        views: bool,
        /// A bug to plant.
        #[cfg(feature = "mutants")]
        #[arg(long)]
        mutant: Option<String>,
    },
    /// Runs many seeds, each in its own process.
    Many(many::Args),
    /// Plants one bug after the other and prints which seed detects it.
    #[cfg(feature = "mutants")]
    Mutants(mutants::Args),
}

fn main() -> anyhow::Result<ExitCode> {
    match Args::parse().command {
        Command::Many(args) => many::run(&args),
        #[cfg(feature = "mutants")]
        Command::Mutants(args) => mutants::run(&args),
        Command::Run {
            seed,
            seconds,
            history,
            log,
            views,
            #[cfg(feature = "mutants")]
            mutant,
        } => {
            #[cfg(feature = "mutants")]
            mutants::plant(mutant.as_deref())?;
            if log {
                let filter = tracing_subscriber::EnvFilter::from_default_env();
                tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
            }
            run_seed(seed, seconds, views, history)
        }
    }
}

/// Runs one seed on a new thread: random numbers that the main thread has already drawn must not affect the run.
fn run_seed(seed: u64, seconds: u64, views: bool, history: Option<PathBuf>) -> anyhow::Result<ExitCode> {
    let panics = Arc::<Mutex<Vec<String>>>::default();
    let panics_in_hook = Arc::clone(&panics);
    std::panic::set_hook(Box::new(move |panic| panics_in_hook.lock().push(panic.to_string())));
    let path = history.clone();
    let running = std::thread::Builder::new()
        .name("simulation".to_owned())
        .stack_size(64 << 20)
        .spawn(move || run::run(seed, seconds, views, path.as_deref()))?;
    let result = running.join().map_err(|_| anyhow::anyhow!("the simulation panicked: {:?}", panics.lock()))??;
    let mut failures = result.failures;
    failures.extend(panics.lock().iter().map(|panic| format!("panic: {panic}")));
    let mut holds = failures.is_empty();
    if let Some(report) = &result.report {
        println!("{report}");
        holds &= report.holds();
    }
    for exit in &result.exits {
        println!("process ended: {exit}");
    }
    for failure in &failures {
        println!("failure: {failure}");
    }
    println!("{}", result.summary);
    println!("seed {seed}: {} events, history {:016x}", result.history.events.len(), many::digest(&result.history)?);
    if holds {
        return Ok(ExitCode::SUCCESS);
    }
    let path = history.unwrap_or_else(|| std::env::temp_dir().join(format!("granary-sim-{seed}.jsonl")));
    run::save_history(&result.history, &path)?;
    println!("FAILED; the history is in {}", path.display());
    println!(
        "repeat with: target/debug/granary-sim run --seed {seed} --seconds {seconds} --log{}",
        if views { " --views" } else { "" }
    );
    Ok(ExitCode::FAILURE)
}
