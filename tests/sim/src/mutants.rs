//! Mutants: planted bugs, each of which must be detected within the number of seeds that the tests run.

use std::process::{Command, ExitCode, Stdio};

use anyhow::Context;
use granary_types::mutants::{self, Mutant};

/// Options of `granary-sim mutants`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The maximum number of seeds to try for each mutant.
    #[arg(long, default_value_t = 12)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Seconds of simulated time with faults in each run.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Try only this mutant.
    #[arg(long)]
    only: Option<String>,
}

/// Plants a bug in this process.
///
/// # Errors
/// When there is no mutant of that name.
pub(crate) fn plant(name: Option<&str>) -> anyhow::Result<()> {
    let Some(name) = name else { return Ok(()) };
    let mutant = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name);
    mutants::plant(mutant.with_context(|| format!("there is no mutant {name}: {:?}", Mutant::ALL))?);
    Ok(())
}

/// Runs seeds with each mutant until one detects it.
///
/// # Errors
/// When this program cannot start a copy of itself.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let mut missed = 0;
    for (mutant, views) in
        Mutant::ALL.map(|mutant| (format!("{mutant:?}"), mutant as u8 >= Mutant::ViewIgnoresCursor as u8))
    {
        if args.only.as_ref().is_some_and(|only| *only != mutant) {
            continue;
        }
        let caught =
            (args.from..args.from + args.seeds).find_map(|seed| Some((seed, caught_by(&mutant, views, seed, args)?)));
        match caught {
            Some((seed, how)) => println!("caught  {mutant:24} seed {seed:3}  {how}"),
            None => {
                missed += 1;
                println!("MISSED  {mutant:24} after {} seeds", args.seeds);
            }
        }
    }
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the first problem that a run with the mutant reported, if any.
fn caught_by(mutant: &str, views: bool, seed: u64, args: &Args) -> Option<String> {
    let output = Command::new(std::env::current_exe().ok()?)
        .args(["run", "--seed", &seed.to_string(), "--seconds", &args.seconds.to_string(), "--mutant", mutant])
        .args(views.then_some("--views"))
        .stdin(Stdio::null())
        .output()
        .ok()?;
    if output.status.success() {
        return None;
    }
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let is_problem = |line: &&str| line.contains(" is broken") || line.starts_with("failure:");
    let line = text.lines().find(is_problem).map_or_else(|| format!("ended with {}", output.status), str::to_owned);
    Some(line.chars().take(140).collect())
}
