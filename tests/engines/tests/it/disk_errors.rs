//! The disk fails under the engine or the SSTables (EIO), once or permanently, while entries are applied or while a
//! replica starts.
//!
//! The replica must either end with an error or not be affected. What its files can be relied on for is decided at the
//! next start on a disk that works, as after any other crash.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use granary_test_disk::{Disk, Fault, Op, Shim, errno};
use granary_test_engines::oracle::Oracle;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::process::{Job, Process};
use crate::support::{assert_recovers, copy, rng, scaled_count, seed, silence_engine_panics, tempdir};

/// Repetitions for each operation, while entries are applied.
const FAILURES_DURING_WORK: u64 = 6;
/// Repetitions for each kind of shutdown and operation, while a directory is opened.
const FAILURES_DURING_START: u64 = 12;
/// A process that sends this many messages after its disk began to fail counts as not affected: there are checkpoints
/// every few messages.
const LINES_MAX: usize = 600;
/// The files that can fail. The Raft log and the snapshots belong to the test.
const ENGINE: &str = "/engine/";
const SSTABLES: &str = "/sstables/";

#[test]
fn sled_fails_safely_on_disk_errors() {
    let outcomes = failures(ENGINE);
    assert_eq!(outcomes.get(&("at work", "Write", "continued")), None, "{outcomes:?}");
}

#[test]
fn a_disk_error_under_an_sstable_ends_the_replica() {
    let outcomes = failures(SSTABLES);
    for op in ["Read", "Write", "Sync"] {
        assert_eq!(outcomes.get(&("at work", op, "ended")), Some(&scaled_count(FAILURES_DURING_WORK)), "{outcomes:?}");
    }
}

/// How often each outcome followed the failure of an operation at a given time.
type OutcomeCounts = BTreeMap<(&'static str, &'static str, &'static str), u64>;

fn name(op: Op) -> &'static str {
    match op {
        Op::Read => "Read",
        Op::Write => "Write",
        Op::SyncRange => "SyncRange",
        _ => "Sync",
    }
}

/// A replica's directory on a disk that can fail.
struct FailingDisk {
    /// A part of the paths that fail.
    part: &'static str,
    root: PathBuf,
    disk: Disk,
}

impl FailingDisk {
    fn new(part: &'static str, shim: &Shim, base: &Path) -> Self {
        let root = base.join("root");
        if root.exists() {
            fs::remove_dir_all(&root).expect("removes");
        }
        let disk = Disk::unrecorded(shim, &root, &base.join("run")).expect("is taken");
        Self { part, root, disk }
    }

    fn start(&self, job: Job, seed: u64) -> Process {
        Process::start(job, &self.root, seed, &self.disk.envs())
    }

    fn fail(&self, op: Op, nth: u64, once: bool) {
        let fault = Fault::fail(op, errno::EIO, self.part).nth(nth).times(u64::from(once));
        self.disk.set_faults(&[fault]).expect("sets");
    }

    fn has_failed(&self) -> bool {
        !self.disk.triggered_faults().expect("reads").is_empty()
    }

    /// Repairs the disk and checks that the replica recovers.
    fn assert_recovers(&self, oracle: &mut Oracle, what: &str) {
        self.disk.set_faults(&[]).expect("sets");
        assert_recovers(&self.root, oracle, what);
    }
}

fn failures(part: &'static str) -> OutcomeCounts {
    silence_engine_panics();
    let seed = seed(part);
    let mut rng = rng(seed);
    let temp = tempdir();
    let base = fs::canonicalize(temp.path()).expect("is there");
    let shim = Shim::build(&base).expect("compiles");
    let mut outcomes = OutcomeCounts::new();
    for op in [Op::Read, Op::Write, Op::Sync].into_iter().chain((part == ENGINE).then_some(Op::SyncRange)) {
        for round in 0..scaled_count(FAILURES_DURING_WORK) {
            let outcome = fail_during_work(&FailingDisk::new(part, &shim, &base), op, round % 2 == 0, &mut rng);
            *outcomes.entry(("at work", name(op), outcome)).or_default() += 1;
        }
    }
    for job in [Job::Fill].into_iter().chain((part == ENGINE).then_some(Job::FillAndClose)) {
        let intact = base.join(format!("{job:?}"));
        fs::create_dir(&intact).expect("makes");
        assert!(Process::start(job, &intact, 0, &[]).succeeds());
        for op in [Op::Read, Op::Write] {
            for round in 0..scaled_count(FAILURES_DURING_START) {
                let failing = FailingDisk::new(part, &shim, &base);
                copy(&intact, &failing.root);
                let outcome = fail_during_start(&failing, op, round % 2 == 0, &mut rng);
                *outcomes.entry(("at the start", name(op), outcome)).or_default() += 1;
            }
        }
    }
    println!("on a disk that fails under {part}: {outcomes:?}");
    outcomes
}

fn fail_during_work(failing: &FailingDisk, op: Op, once: bool, rng: &mut StdRng) -> &'static str {
    let (mut process, mut oracle) = (failing.start(Job::RunUntilError, rng.random()), Oracle::default());
    for _ in 0..rng.random_range(10..60) {
        process.next_message().expect("the disk still works");
    }
    failing.fail(op, rng.random_range(1..12), once);
    let (mut last, mut lines) = (String::new(), 0);
    while let Some(message) = (lines < LINES_MAX).then(|| process.next_message()).flatten() {
        (last, lines) = (message, lines + 1);
    }
    let failed = failing.has_failed();
    process.kill();
    failing.assert_recovers(&mut oracle, &format!("{op:?} failed at work, once: {once}; last: {last}"));
    match (failed, lines < LINES_MAX) {
        (true, true) if last.starts_with("ends ") => "ended",
        (true, true) => "ended without a message",
        (true, false) => "continued",
        (false, ended) => {
            assert!(!ended, "the process ended without a failure: {last}");
            "not reached"
        }
    }
}

fn fail_during_start(failing: &FailingDisk, op: Op, once: bool, rng: &mut StdRng) -> &'static str {
    // A start writes little.
    let operations = if matches!(op, Op::Write) { 4 } else { 30 };
    failing.fail(op, rng.random_range(1..operations), once);
    let (mut oracle, what) = (Oracle::default(), format!("{op:?} failed at the start, once: {once}"));
    let report = failing.start(Job::Recover, 0).checked_report(&mut oracle, &what);
    let failed = failing.has_failed();
    failing.assert_recovers(&mut oracle, &what);
    match report {
        Some(_) if !failed => "not reached",
        Some(report) if report.kept_rows => "continued",
        Some(_) => "recovered without the rows",
        None => "ended",
    }
}
