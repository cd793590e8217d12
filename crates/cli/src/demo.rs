//! `granary demo`: puts, reads, queries and joins real data through the public gRPC API, and checks all results.
//!
//! The demo needs only the address of a cluster, so it runs against `granary dev`, separate processes or a deployment.
//! It compares each result with one that it computes from the input files, and a difference makes the process exit with
//! an error. If it runs again on the same cluster, it puts the same records again: the online store does not change,
//! and the history has each record once more.

mod check;
mod columns;
mod history;
mod input;
mod join;
mod load;
mod offline;
mod read;
mod retry;
mod summary;
mod window;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use granary_runtime::Runtime;
use granary_types::Error;
pub(crate) use summary::Summary;

use crate::client::{Client, Options};
use crate::progress::Progress;

/// Much longer than any call should take: on a small, busy machine a query over all flights takes seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// What all steps of the demo use.
struct Demo {
    client: Client,
    runtime: Runtime,
    progress: Progress,
    flights: input::Input,
    weather: input::Input,
}

/// Runs the demo on the cluster at `endpoint` with the files in `data`.
///
/// A failed check does not stop the demo. It is part of the summary, and [`Summary::verdict`] returns an error.
///
/// # Errors
/// When a step cannot be completed.
pub(crate) async fn run(endpoint: &str, options: &Options, data: &Path, runtime: Runtime) -> anyhow::Result<Summary> {
    let progress = Progress::new();
    let mut summary = Summary::default();
    let started = runtime.instant();

    progress.print(&format!("reading {}", data.display()));
    let demo = Demo {
        client: Client::new(endpoint, &options.with_timeout(CALL_TIMEOUT))?,
        flights: input::flights(data)?,
        weather: input::weather(data)?,
        runtime,
        progress,
    };
    let before = load::create_groups(&demo).await.context("create the feature groups")?;
    let loaded = load::put_all(&demo, &mut summary).await.context("put the records")?;
    read::singles(&demo, &mut summary).await.context("read single records")?;
    read::batches(&demo, &mut summary).await.context("read records in batches")?;
    read::delete_one(&demo, &mut summary).await.context("delete a record")?;
    offline::wait(&demo, &mut summary).await.context("wait for the offline store")?;
    offline::counts(&demo, &before, &loaded, &mut summary).await.context("count rows with SQL")?;
    offline::mean_delays(&demo, &before, &mut summary).await.context("aggregate with SQL")?;
    join::weather_at_departure(&demo, &before, &mut summary).await.context("join weather to flights")?;
    window::last_week(&demo, &mut summary).await.context("compute window features")?;
    summary.finish(started.elapsed());
    Ok(summary)
}

/// Finds the directory with the input: `given`, or `tests/data/nycflights` in the current directory or a parent.
///
/// # Errors
/// `Invalid` if there is none.
pub(crate) fn find_data(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(given) = given {
        let complete = [input::FLIGHTS_FILE, input::WEATHER_FILE].iter().all(|file| given.join(file).is_file());
        let missing = || Error::invalid(format!("no flights.parquet and weather.parquet in {}", given.display()));
        return if complete { Ok(given.to_owned()) } else { Err(missing().into()) };
    }
    let here = std::env::current_dir().context("find the current directory")?;
    let found = here.ancestors().map(|above| above.join("tests/data/nycflights")).find(|dir| dir.is_dir());
    found.ok_or_else(|| {
        Error::invalid(
            "no tests/data/nycflights in this directory or its parents: run in the repository, or set --data",
        )
        .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_is_found_inside_the_repository() {
        // Tests run in the directory of the package, two levels below the root.
        assert!(find_data(None).expect("in the repository").join("flights.parquet").is_file());
        assert!(find_data(Some(Path::new("/no/such/directory"))).is_err());
    }
}
