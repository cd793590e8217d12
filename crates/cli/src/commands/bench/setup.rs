//! Creates the plan of a benchmark from the flags: classes of operations, their schedule, and the measured windows.

use std::time::Duration;

use granary_loadgen::schedule::Phase;
use granary_loadgen::store::{Role, Settings};
use granary_loadgen::workload::{KeySampler, Kind, Workload};
use granary_loadgen::{Class, Plan, Window, mix};
use granary_types::Error;

use super::args::BenchArgs;

/// The number of records in one write of a storm, because bulk writers send batches.
const STORM_BATCH: u64 = 50;
/// The rate of the burst after the storm, as a multiple of the storm.
const BURST_FACTOR: f64 = 5.0;
/// In W11, one in ten events measures the freshness of the offline store, and the others that of the online store.
const OFFLINE_ONE_IN: f64 = 10.0;
/// How long an event may take until it is in the offline store. Much longer than the default flush interval.
pub(super) const OFFLINE_DEADLINE: Duration = Duration::from_secs(120);

/// The setup of a run.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) workload: Workload,
    pub(super) scale: f64,
    /// What starts the operations.
    pub(super) drive: Drive,
    pub(super) plan: Plan,
    pub(super) draws: KeySampler,
    pub(super) settings: Settings,
}

/// What starts the operations.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Drive {
    /// A schedule with this number of operations per second.
    Open(f64),
    /// The end of an earlier operation, so that this number is always in flight.
    Closed(usize),
}

impl Setup {
    /// Creates the setup from the flags.
    ///
    /// # Errors
    /// `Invalid` for flags that contradict each other.
    pub(super) fn new(args: &BenchArgs) -> Result<Self, Error> {
        let workload = args.workload.clone().ok_or_else(|| Error::invalid("the workload is missing"))?;
        if args.duration.is_zero() {
            return Err(Error::invalid("--duration: must be more than 0s"));
        }
        let scale = args.scale.unwrap_or(workload.default_scale);
        let workload = with_flags(workload, args).scaled(scale);
        let drive = match args.in_flight {
            Some(_) if workload.kind != Kind::Mixed => {
                let message = format!("--in-flight: {} needs a schedule, set --rate instead", workload.id);
                return Err(Error::invalid(message));
            }
            Some(in_flight) => Drive::Closed(in_flight as usize),
            None => Drive::Open(args.rate.unwrap_or(workload.default_rate)),
        };
        // Each process has its own schedule and keys, but the hot keys are the same for all.
        let own_seed = mix(args.seed, u64::from(args.child.map_or(0, |child| child.index)));
        let (classes, roles) = classes(&workload, drive, args).into_iter().unzip();
        let plan = Plan {
            classes,
            windows: windows(workload.kind, args),
            gaps: args.gaps.gaps(),
            seed: own_seed,
            in_flight_max: args.in_flight_max as usize,
            backlog_max: args.in_flight_max as usize,
        };
        let draws = KeySampler::new(&workload, args.seed, own_seed);
        let settings = Settings {
            prefix: args.prefix.clone(),
            consistency: args.consistency.to_wire(),
            read_api: args.shape.read_api(),
            seed: args.seed,
            roles,
            offline_deadline: OFFLINE_DEADLINE,
        };
        Ok(Self { workload, scale, drive, plan, draws, settings })
    }
}

/// Applies the flags to the workload.
pub(super) fn with_flags(mut workload: Workload, args: &BenchArgs) -> Workload {
    workload.skew = args.keys.unwrap_or(workload.skew);
    workload.bound = args.bound.unwrap_or(workload.bound);
    workload.read_share = args.read_share.unwrap_or(workload.read_share);
    match args.records {
        Some(records) => workload.with_records(records),
        None => workload,
    }
}

fn windows(kind: Kind, args: &BenchArgs) -> Vec<Window> {
    let names: &[&str] = if kind == Kind::Storm { &["quiet", "storm", "burst"] } else { &["all"] };
    let length = args.duration / u32::try_from(names.len()).unwrap_or(1);
    let mut from = args.warmup;
    let window = |&name: &&str| {
        let window = Window { name: name.to_owned(), from, until: from + length };
        from += length;
        window
    };
    names.iter().map(window).collect()
}

fn classes(workload: &Workload, drive: Drive, args: &BenchArgs) -> Vec<(Class, Role)> {
    let (rate, whole) = (if let Drive::Open(rate) = drive { rate } else { 0.0 }, args.warmup + args.duration);
    let class = |name: &str, share: f64| Class {
        name: name.to_owned(),
        bound: workload.bound,
        deadline: args.deadline,
        phases: vec![Phase { duration: whole, per_second: rate * share }],
        share,
    };
    match workload.kind {
        Kind::Mixed => {
            let (reads, writes) = (workload.read_share, 1.0 - workload.read_share);
            let both = [(class("read", reads), Role::Read), (class("write", writes), Role::Write(1))];
            both.into_iter().filter(|(class, _)| class.share > 0.0).collect()
        }
        Kind::Storm => {
            let (third, storm) = (args.duration / 3, args.write_rate / STORM_BATCH as f64);
            let phase = |duration, per_second| Phase { duration, per_second };
            let phases = vec![phase(args.warmup + third, 0.0), phase(third, storm), phase(third, storm * BURST_FACTOR)];
            let write = Class { phases, ..class("write", 0.0) };
            vec![(class("read", 1.0), Role::Read), (write, Role::Write(STORM_BATCH))]
        }
        Kind::Freshness => {
            let offline = Class {
                deadline: OFFLINE_DEADLINE,
                bound: Duration::from_secs(60),
                ..class("offline", 1.0 / OFFLINE_ONE_IN)
            };
            vec![
                (class("online", 1.0 - 1.0 / OFFLINE_ONE_IN), Role::OnlineFreshness),
                (offline, Role::OfflineFreshness),
            ]
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::super::args::{Cli, Command};
    use super::*;

    fn setup(arguments: &[&str]) -> Result<Setup, Error> {
        let cli = Cli::try_parse_from(["granary", "bench"].iter().chain(arguments)).expect("well-formed");
        let Command::Bench(args) = cli.command else { unreachable!("bench") };
        Setup::new(&args)
    }

    fn due(setup: &Setup, class: usize, from: u64, until: u64) -> usize {
        let times = Duration::from_secs(from)..Duration::from_secs(until);
        setup.plan.arrivals().filter(|arrival| arrival.class == class && times.contains(&arrival.at)).count()
    }

    #[test]
    fn reads_and_writes_share_the_rate() {
        let setup = setup(&["W1", "--rate", "1000", "--gaps", "even", "--duration", "10s"]).expect("valid");
        assert_eq!(setup.drive, Drive::Open(1_000.0));
        assert_eq!((due(&setup, 0, 5, 15), due(&setup, 1, 5, 15)), (9_500, 500));
        assert_eq!(setup.plan.windows[0].from, Duration::from_secs(5));
        assert_eq!(setup.workload.groups[0].entities, 10_000);
    }

    #[test]
    fn a_storm_has_a_quiet_phase_before_and_a_burst_after() {
        let flags = ["W7", "--rate", "100", "--gaps", "even", "--duration", "30s", "--warmup", "2s"];
        let setup = setup(&flags).expect("valid");
        let writes: Vec<_> = [0, 12, 22].map(|from| due(&setup, 1, from, from + 10)).into();
        assert_eq!(writes, [0, 200, 1_000], "batches of 50");
        let names: Vec<_> = setup.plan.windows.iter().map(|window| window.name.as_str()).collect();
        assert_eq!(names, ["quiet", "storm", "burst"]);
        assert_eq!(setup.plan.ends(), Duration::from_secs(32));
    }

    #[test]
    fn flags_change_the_workload() {
        let flags =
            ["w4", "--in-flight", "8", "--read-share", "0.5", "--records", "7", "--bound", "1s", "--scale", "1"];
        let setup = setup(&flags).expect("valid");
        assert_eq!(setup.drive, Drive::Closed(8));
        assert_eq!(setup.plan.classes.len(), 2);
        assert_eq!((setup.workload.read_parts[0].records, setup.workload.groups[0].entities), (7, 1_000_000));
        assert_eq!(setup.plan.classes[0].bound, Duration::from_secs(1));
    }

    #[test]
    fn contradicting_flags_are_refused() {
        for (flags, named) in [
            (vec!["W7", "--in-flight", "8"], "--in-flight"),
            (vec!["W11", "--in-flight", "8"], "--in-flight"),
            (vec!["W1", "--duration", "0s"], "--duration"),
        ] {
            let error = setup(&flags).expect_err("refused");
            assert!(error.message.starts_with(named), "{error}");
        }
    }

    #[test]
    fn each_process_has_its_own_schedule() {
        let child = |child: &str| setup(&["W1", "--child", child]).expect("valid");
        let first = |setup: Setup| setup.plan.arrivals().take(5).collect::<Vec<_>>();
        assert_ne!(first(child("0@1")), first(child("1@1")));
        assert_eq!(first(child("0@1")), first(setup(&["W1"]).expect("valid")));
    }
}
