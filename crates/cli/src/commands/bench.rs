//! `granary bench`: puts test records into a cluster, runs a workload of `granary-loadgen` against it, and prints the
//! results.

pub(super) mod args;
mod dev_cluster;
mod processes;
mod report;
mod setup;

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use args::{BenchArgs, ChildArg, LoadArg};
use dev_cluster::DevCluster;
use granary_loadgen::store::{GroupLoad, Store};
use granary_loadgen::workload::Workload;
use granary_loadgen::{LiveCounts, Outcome, Plan, SystemClock};
use granary_runtime::Runtime;
use granary_server::roles::shutdown::StopSignals;
use granary_types::{Error, ErrorKind};
use report::Report;
use serde_json::json;
use setup::{Drive, OFFLINE_DEADLINE, Setup};

use super::global::Global;
use crate::client;
use crate::output::Output;
use crate::progress::{Progress, Step};

/// The delay between the setup and the first operation, so that the load generator is ready when it is due.
const START_AFTER: Duration = Duration::from_millis(50);
/// How often the progress is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(args: BenchArgs, runtime: Runtime, global: &Global) -> anyhow::Result<()> {
    StopSignals::listen(&runtime)?;
    let output = Output::new(global.output);
    if args.list {
        let workloads = workloads(&args);
        return output.write_result(|| report::list_text(&workloads), || report::list_json(&workloads));
    }
    let setup = Setup::new(&args)?;
    processes::check(&args, &setup)?;
    if args.child.is_some() {
        return measure_as_child(&args, setup, global, &runtime, output).await;
    }
    let mut dev_cluster = if args.own { Some(DevCluster::start(global)?) } else { None };
    let result = tokio::select! {
        result = prepare_and_measure(&args, setup, global, dev_cluster.as_mut(), &runtime, output) => result,
        () = runtime.stop_requested() => Err(anyhow::anyhow!("stopped before the end: nothing was measured")),
    };
    if let Some(dev_cluster) = dev_cluster {
        dev_cluster.stop().await?;
    }
    result
}

/// The workloads, changed and scaled by the flags.
fn workloads(args: &BenchArgs) -> Vec<(Workload, f64)> {
    let workloads = args.workload.clone().map_or_else(Workload::all, |workload| vec![workload]);
    let scaled = |workload: Workload| {
        let scale = args.scale.unwrap_or(workload.default_scale);
        (setup::with_flags(workload, args).scaled(scale), scale)
    };
    workloads.into_iter().map(scaled).collect()
}

async fn prepare_and_measure(
    args: &BenchArgs,
    setup: Setup,
    global: &Global,
    dev_cluster: Option<&mut DevCluster>,
    runtime: &Runtime,
    output: Output,
) -> anyhow::Result<()> {
    let progress = Progress::new();
    let endpoint = match dev_cluster {
        Some(dev_cluster) => {
            let step = progress.wait("starting granary dev");
            let endpoint = dev_cluster.wait_until_ready().await?;
            step.finish(&endpoint);
            endpoint
        }
        None => global.endpoint.clone(),
    };
    let store = Arc::new(store(args, &setup, &endpoint, global, runtime)?);
    let loaded = load(args, &store, &progress).await.map_err(|error| measurement_error(&endpoint, error))?;
    if args.load == LoadArg::Only {
        return output.write_result(|| loaded_text(&loaded), || loaded_json(&loaded));
    }
    let seconds = setup.plan.ends().as_secs();
    let step = progress.time("measuring", seconds);
    let report = if args.processes > 1 {
        let progress = show_progress(&step, seconds, None, runtime);
        tokio::select! {
            report = processes::run(args, &setup, &endpoint, runtime) => report?,
            () = progress => unreachable!("showing progress does not end"),
        }
    } else {
        store.connect().await.map_err(|error| measurement_error(&endpoint, error))?;
        let live = Arc::new(LiveCounts::default());
        tokio::select! {
            report = measure(&setup, &store, None, Arc::clone(&live), runtime) => report,
            () = show_progress(&step, seconds, Some(&live), runtime) => unreachable!("showing progress does not end"),
        }
    };
    step.finish(&format!("{} operations completed", report.outcome.completed()));
    output.write_result(|| report.to_text(&setup, args), || report.to_json(&setup, args))?;
    verdict(&report.outcome)
}

/// Measures as one of several client processes. The parent process loads the records and shows the progress.
async fn measure_as_child(
    args: &BenchArgs,
    setup: Setup,
    global: &Global,
    runtime: &Runtime,
    output: Output,
) -> anyhow::Result<()> {
    let store = Arc::new(store(args, &setup, &global.endpoint, global, runtime)?);
    store.connect().await.map_err(|error| measurement_error(&global.endpoint, error))?;
    let report = measure(&setup, &store, args.child, Arc::default(), runtime).await;
    output.write_result(|| report.to_text(&setup, args), || report.to_json(&setup, args))
}

fn store(args: &BenchArgs, setup: &Setup, endpoint: &str, global: &Global, runtime: &Runtime) -> anyhow::Result<Store> {
    // The load generator applies the deadlines. The timeout of the connections only has to be longer.
    let options = global.client.with_timeout(args.deadline.max(OFFLINE_DEADLINE) * 2);
    let connections = (0..args.connections).map(|_| client::router_channel(endpoint, &options));
    let connections = connections.collect::<anyhow::Result<_>>()?;
    let (workload, draws, settings) = (setup.workload.clone(), setup.draws.clone(), setup.settings.clone());
    Ok(Store::new(connections, workload, draws, settings, runtime.clone()))
}

/// Puts the missing records. Returns the state of the groups before.
async fn load(args: &BenchArgs, store: &Store, progress: &Progress) -> Result<Vec<GroupLoad>, Error> {
    let loads = store.prepare().await?;
    for load in loads.iter().filter(|load| args.load != LoadArg::Skip && load.loaded < load.entities) {
        let count = usize::try_from(load.entities - load.loaded).unwrap_or(usize::MAX);
        let step = progress.count(&load.name, count, "records");
        store.load(load, |records| step.add(usize::try_from(records).unwrap_or(usize::MAX))).await?;
        step.finish(&format!("{count} records put"));
    }
    Ok(loads)
}

/// Runs the workload.
async fn measure(
    setup: &Setup,
    store: &Arc<Store>,
    child: Option<ChildArg>,
    live: Arc<LiveCounts>,
    runtime: &Runtime,
) -> Report {
    let plan = setup.plan.clone();
    let checksum = checksum(&plan, setup.drive, store);
    let (now, now_nanos) = (runtime.instant(), runtime.now_nanos());
    let wait = match child {
        // If the time has already passed, it starts at once.
        Some(child) => Duration::from_nanos(child.starts_at_nanos.saturating_sub(now_nanos)),
        None => START_AFTER,
    };
    let clock = SystemClock::starting_at(now + wait);
    let started_at_ms = (now_nanos + u64::try_from(wait.as_nanos()).unwrap_or(0)) / 1_000_000;
    let target = Arc::clone(store);
    let outcome = match setup.drive {
        Drive::Open(_) => granary_loadgen::run_open_loop(clock, plan, target, live).await,
        Drive::Closed(in_flight) => {
            runtime.sleep(wait).await;
            granary_loadgen::run_closed_loop(clock, plan, in_flight, target, live).await
        }
    };
    Report { outcome, checksum, started_at_ms }
}

fn checksum(plan: &Plan, drive: Drive, store: &Store) -> u64 {
    plan.checksum(matches!(drive, Drive::Closed(_)), |operation| store.keys(operation))
}

/// Shows the progress of a run. Does not end.
async fn show_progress(step: &Step, seconds: u64, live: Option<&LiveCounts>, runtime: &Runtime) {
    let started = runtime.instant();
    loop {
        runtime.sleep(PROGRESS_INTERVAL).await;
        let note = live.map_or_else(String::new, |live| format!("{} done, {} failed", live.ended(), live.failed()));
        step.set_position(started.elapsed().as_secs().min(seconds), &note);
    }
}

/// Returns an error if no operation completed.
fn verdict(outcome: &Outcome) -> anyhow::Result<()> {
    if outcome.completed() == 0 {
        bail!("nothing could be measured: no operation completed");
    }
    Ok(())
}

/// Converts an unavailable server to an unexpected error, so that it has its own exit code. Other errors are not
/// changed.
fn measurement_error(endpoint: &str, error: Error) -> anyhow::Error {
    match error.kind {
        ErrorKind::Unavailable | ErrorKind::Unknown | ErrorKind::Overloaded => {
            anyhow::anyhow!("nothing could be measured at {endpoint}: {error}")
        }
        _ => error.into(),
    }
}

fn loaded_text(loads: &[GroupLoad]) -> String {
    let line =
        |it: &GroupLoad| format!("{}: {} records, {} of them new\n", it.name, it.entities.max(it.loaded), put(it));
    loads.iter().map(line).collect()
}

fn loaded_json(loads: &[GroupLoad]) -> serde_json::Value {
    let one =
        |it: &GroupLoad| json!({ "feature_group": it.name, "records": it.entities.max(it.loaded), "put": put(it) });
    json!({ "loaded": loads.iter().map(one).collect::<Vec<_>>() })
}

fn put(load: &GroupLoad) -> u64 {
    load.entities.saturating_sub(load.loaded)
}
