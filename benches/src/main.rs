//! The benchmark driver: measures Granary, the limits of the machine, and other systems in one run, and reports which
//! bars Granary meets.
//!
//! Every row of [`rows`] is measured in each of several rounds, so that changes in the machine's speed affect all rows
//! alike. Ratios compare values of the same round ([`bars`]). The client and the servers share the machine, so ratios
//! and CPU times are more meaningful than absolute values. `benches/run` builds and starts this program, and
//! `docs/performance.md` contains results.

mod bars;
mod channels;
mod closed_loop;
mod data;
mod deployment;
mod direct_client;
mod disk;
mod echo;
mod etcd;
mod feast;
mod granary;
mod http;
mod open_loop;
mod options;
mod process;
mod protos;
mod redis;
mod report;
mod requests;
mod resp;
mod rest_responses;
mod rows;
mod stream_client;
mod systems;
mod usage;
mod windows;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use options::SystemOptions;
use report::{Report, RowResults, Series, Side};
use rows::{ROWS, Row};
use systems::Systems;
use tokio::signal::unix::{SignalKind, signal};

/// The same allocator as in Granary, for all clients.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The estimated pause between rows, until the servers are idle and the offline store is up to date.
const PAUSE_BETWEEN_ROWS: Duration = Duration::from_secs(1);
/// The estimated time to start all systems and load the records.
const START_ESTIMATE: Duration = Duration::from_secs(60);

/// The minimum number of records per second when a large cluster is loaded.
const LOADED_PER_SECOND: u64 = 10_000;
/// The same for `--keys`, which the other systems get too.
const KEYS_PER_SECOND: u64 = 2_500;

/// Command-line options.
#[derive(Debug, Parser)]
#[command(name = "granary-benches", about = "Measures Granary, the machine's limits and Granary's peers in turn")]
struct Arguments {
    /// How often to measure each row; the median is reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// The duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Measure only rows whose name contains one of these texts, separated by commas, such as redis or "get 1 x 50".
    /// A $ stands for the end of the name.
    #[arg(long, default_value = "", hide_default_value = true)]
    only: String,
    /// The number of records in each system.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1_000..=10_000_000))]
    keys: u64,
    /// Also measure a cluster with this many records, such as 10000000; each takes 6 KB of disk space.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    large: Option<u64>,
    /// The granary binary to measure; by default the one in the directory of this program.
    #[arg(long)]
    granary: Option<PathBuf>,
    /// Another granary binary, such as one from before a change, to measure in turn and compare.
    #[arg(long, value_name = "GRANARY")]
    beside: Option<PathBuf>,
    /// A setting of Granary, such as cluster.shards=64; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// A setting only for the binary of --beside, such as cluster.shards=64; can be repeated.
    #[arg(long = "beside-set", value_name = "KEY=VALUE", requires = "beside")]
    beside_settings: Vec<String>,
    /// The number of connections of each gRPC client, which share its calls.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    connections: u16,
    /// Stop Granary gracefully at the end instead of killing it, so that an instrumented build can write its profile.
    #[arg(long)]
    in_order: bool,
    /// The disk to measure: all data is written to a temporary directory here.
    #[arg(long, default_value = ".")]
    disk: PathBuf,
    /// Print a JSON document instead of tables.
    #[arg(long)]
    json: bool,
    /// Measure feature views and expressions instead of the rows; needs Redis and PostgreSQL.
    #[arg(long, conflicts_with_all = ["only", "beside", "large", "json", "list"])]
    windows: bool,
    /// Print the names of the rows and exit.
    #[arg(long)]
    list: bool,
}

impl Arguments {
    fn system_options(&self, directory: &Path) -> SystemOptions {
        SystemOptions {
            directory: directory.to_owned(),
            keys: self.keys,
            large: self.large.unwrap_or(0),
            settings: self.settings.clone(),
            connections: self.connections,
            stop_gracefully: self.in_order,
        }
    }

    fn temporary_directory(&self) -> anyhow::Result<tempfile::TempDir> {
        let created = tempfile::Builder::new().prefix("granary-benches-").tempdir_in(std::path::absolute(&self.disk)?);
        created.with_context(|| format!("create a directory in {}", self.disk.display()))
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let done = match std::env::args().nth(1).as_deref() {
        Some(echo::SERVE) => echo::serve().await,
        _ => measure_until_interrupted().await,
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn measure_until_interrupted() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // Dropping the run stops all processes that it started.
    tokio::select! {
        done = Box::pin(run(&arguments)) => done,
        _ = interrupt.recv() => bail!("interrupted, all processes were stopped"),
        _ = terminate.recv() => bail!("terminated, all processes were stopped"),
    }
}

fn select_rows(only: &str, large: bool) -> Vec<&'static Row> {
    // A comma followed by a space is part of a name.
    let texts: Vec<_> = only.replace(", ", "\0").split(',').map(|text| text.replace('\0', ", ")).collect();
    let named = |row: &&Row| texts.iter().any(|text| format!("{}$", row.name).contains(text));
    ROWS.iter().filter(named).filter(|row| large || !row.is_large()).collect()
}

async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let rows = select_rows(&arguments.only, arguments.large.is_some());
    ensure!(!rows.is_empty(), "--only: no row has such a name; --list shows them");
    if arguments.list {
        return print(&rows.iter().map(|row| format!("{}\n", row.name)).collect::<String>());
    }
    let program =
        arguments.granary.clone().map_or_else(granary::default_program, |path| Ok(std::path::absolute(path)?))?;
    if arguments.windows {
        ensure!(deployment::HAS_OFFLINE_STORE, "--windows needs the full build: leave out --online");
        let (directory, duration) = (arguments.temporary_directory()?, Duration::from_secs(arguments.seconds));
        let options = arguments.system_options(directory.path());
        return print(&windows::run(&options, &program, arguments.rounds, duration).await?);
    }
    let run = Run::new(arguments, program, rows.len())?;
    // Clusters that are compared with each other run after the other systems have stopped.
    let (of_clusters, with_others): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| row.is_of_clusters());
    let mut figures = run.measure(with_others).await?;
    figures.extend(run.measure(of_clusters).await?);
    let report = Report { figures, show_all_bars: arguments.only.is_empty() };
    print(&if arguments.json { format!("{:#}\n", report.to_json()) } else { report.to_text() })
}

/// What all rounds have in common.
struct Run<'a> {
    arguments: &'a Arguments,
    program: PathBuf,
    /// The duration of each measurement.
    duration: Duration,
    /// No further round starts after this time.
    end: Instant,
}

impl<'a> Run<'a> {
    /// Prepares the run and prints how long it will take.
    fn new(arguments: &'a Arguments, program: PathBuf, rows: usize) -> anyhow::Result<Self> {
        let duration = Duration::from_secs(arguments.seconds);
        let load =
            Duration::from_secs(arguments.large.unwrap_or(0) / LOADED_PER_SECOND + arguments.keys / KEYS_PER_SECOND);
        let rounds = (duration.mul_f64(1.1) + PAUSE_BETWEEN_ROWS) * arguments.rounds * u32::try_from(rows)?;
        let each = if arguments.beside.is_some() { 2 } else { 1 };
        let estimate = (START_ESTIMATE + load + rounds) * each;
        eprintln!(
            "{rows} rows, {} rounds of {duration:?} each: about {} minutes; no round starts after twice that time",
            arguments.rounds,
            estimate.as_secs().div_ceil(60)
        );
        Ok(Self { arguments, program, duration, end: Instant::now() + 2 * estimate })
    }

    /// Starts the systems that `rows` need, measures the rows in each round, and stops the systems.
    async fn measure(&self, rows: Vec<&'static Row>) -> anyhow::Result<Vec<RowResults>> {
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let directory = self.arguments.temporary_directory()?;
        let systems = Systems::start(self.arguments.system_options(directory.path()), &self.program, &rows).await?;
        let reference = self.start_reference(directory.path(), &rows).await?;
        let mut figures: Vec<_> = rows.into_iter().map(RowResults::new).collect();
        for round in 1..=self.arguments.rounds {
            if Instant::now() > self.end {
                eprintln!("out of time after {} rounds", round - 1);
                break;
            }
            eprintln!("round {round} of {}", self.arguments.rounds);
            for figures in &mut figures {
                let other = reference.as_ref().filter(|_| figures.row.is_of_granary());
                let mut sides = vec![(Side::Measured, &systems, reference.as_ref())];
                sides.extend(other.map(|other| (Side::Reference, other, Some(&systems))));
                // The order alternates between rounds.
                if round.is_multiple_of(2) {
                    sides.reverse();
                }
                for (side, systems, idle) in sides {
                    measure(systems, idle, figures, side, self.duration).await;
                }
            }
        }
        // Stop the systems before their directory is removed.
        drop((systems, reference));
        directory.close().context("remove the directory")?;
        Ok(figures)
    }

    /// Starts the clusters of the other granary binary, if there is one.
    async fn start_reference(&self, directory: &Path, rows: &[&'static Row]) -> anyhow::Result<Option<Systems>> {
        let Some(program) = &self.arguments.beside else { return Ok(None) };
        let rows: Vec<_> = rows.iter().copied().filter(|row| row.is_of_granary()).collect();
        let directory = directory.join("beside");
        std::fs::create_dir(&directory)?;
        let mut options = self.arguments.system_options(&directory);
        options.settings.extend_from_slice(&self.arguments.beside_settings);
        Ok(Some(Systems::start(options, &std::path::absolute(program)?, &rows).await?))
    }
}

/// Measures a row once for one of the two binaries, while the clusters of the other are idle. After an error the row is
/// not measured again.
async fn measure(systems: &Systems, idle: Option<&Systems>, figures: &mut RowResults, side: Side, duration: Duration) {
    let name = format!("{}{}", figures.row.name, side.suffix());
    let measured = async {
        if let Some(idle) = idle
            && let Err(error) = idle.wait_until_idle().await
        {
            eprintln!("  {name}: the other granary may still be busy: {error:#}");
        }
        systems.measure(figures.row, duration).await
    };
    let Series { rounds, missing } = figures.series_mut(side);
    let sample = match missing {
        Some(_) => None,
        None => match measured.await {
            Ok(sample) => {
                eprintln!("  {name}: {:.0} per second", sample.per_second);
                Some(sample)
            }
            Err(error) => {
                eprintln!("  {name}: not measured: {error:#}");
                *missing = Some(format!("{error:#}"));
                None
            }
        },
    };
    rounds.push(sample);
}

fn print(text: &str) -> anyhow::Result<()> {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_selected_by_parts_of_their_names() {
        let names = |only| select_rows(only, false).iter().map(|row| row.name).collect::<Vec<_>>();
        assert_eq!(
            names("get 1 x 50, eventual,HGETALL"),
            ["granary: get 1 x 50, eventual", "redis: HGETALL", "redis: 100 HGETALL pipelined"]
        );
        assert_eq!(names("").len(), ROWS.iter().filter(|row| !row.is_large()).count());
        assert_eq!(names("granary: put$"), ["granary: put"]);
        assert!(names("nobody").is_empty());
    }
}
