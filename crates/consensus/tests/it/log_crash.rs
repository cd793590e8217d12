//! Crash tests of the Raft log: killed processes, power failures, failed syncs and full disks. Afterwards the log has
//! every acknowledged write, or it is refused. Another replica shares the files, so garbage collection runs throughout.
//!
//! The tests run this binary again as the process that writes to the log.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use granary_consensus::log::LogStore;
use granary_consensus::type_config::Vote;
use granary_test_disk::{Disk, Fault, Journal, Op, Order, PowerCut, Shim, errno, note};
use openraft::storage::RaftLogStorage;
use tempfile::TempDir;

use crate::log_workload::{State, churn, settings};

const DIR: &str = "GRANARY_LOG_TEST_DIR";
const FIRST: &str = "GRANARY_LOG_TEST_FIRST_STEP";
const STEPS: &str = "GRANARY_LOG_TEST_STEPS";

/// The writing process. Does nothing when it runs as a test.
#[tokio::test]
async fn writer() {
    let Some(dir) = env::var_os(DIR).map(PathBuf::from) else { return };
    let number = |name| env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let (first, steps) = (number(FIRST).unwrap(), number(STEPS).unwrap());
    let mut log = LogStore::open(&dir.join("log"), &settings()).unwrap();
    let mut state = State::read(&mut log).await;
    report("opened");
    for step in first..first + steps {
        let stepped = async {
            state.step(&mut log, step).await?;
            churn(&log).await
        };
        if let Err(error) = stepped.await {
            (log, state) = reopen_after_failure(&dir, log, &state, step, &error).await;
            continue;
        }
        state = state.after(step);
        report("acked");
    }
    log.close();
}

/// Checks that a failed log accepts nothing more, and opens it again. What it contains then counts as acknowledged.
async fn reopen_after_failure(
    dir: &Path,
    mut log: LogStore,
    before: &State,
    step: u64,
    why: &std::io::Error,
) -> (LogStore, State) {
    report(&format!("failed {why}"));
    for _ in 0..3 {
        log.save_vote(&Vote::new_committed(before.term + 100, 1)).await.expect_err("a failed log accepts no vote");
        before.step(&mut log, step).await.expect_err("a failed log accepts no entries");
    }
    log.close();
    let mut log = LogStore::open(&dir.join("log"), &settings()).expect("opens again");
    let found = State::read(&mut log).await;
    let through = before.through(step).iter().position(|state| found.term == state.term && found == *state);
    report(&format!("reopened {}", through.expect("one of the step's states")));
    (log, found)
}

/// Reports an event on the standard output and in the journal of the disk.
fn report(what: &str) {
    note(what).unwrap();
    let mut out = std::io::stdout();
    writeln!(out, "\nwriter {what}").and_then(|()| out.flush()).unwrap();
}

/// The state that the writer's reports promise.
#[derive(Default, Clone)]
struct Promised {
    state: State,
    step: u64,
}

impl Promised {
    fn record(&mut self, report: &str) {
        match report.split_once(' ').unwrap_or((report, "")) {
            ("acked", _) => self.state = self.state.after(self.step),
            ("reopened", n) => self.state = self.state.through(self.step).swap_remove(n.parse().unwrap()),
            _ => return,
        }
        self.step += 1;
    }
}

fn command(dir: &Path, first: u64, steps: u64) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", "log_crash::writer", "--nocapture", "--test-threads=1"])
        .env(DIR, dir)
        .env(FIRST, first.to_string())
        .env(STEPS, steps.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    command
}

/// Runs the writer and kills it after it has reported `lines` events. Returns all of its reports, also the last ones.
fn run_and_kill(dir: &Path, first: u64, lines: usize) -> Vec<String> {
    let mut writer = command(dir, first, u64::MAX - first).spawn().unwrap();
    let out = BufReader::new(writer.stdout.take().unwrap());
    let mut events =
        out.lines().map(|line| line.unwrap()).filter_map(|line| line.strip_prefix("writer ").map(str::to_owned));
    let mut reports: Vec<_> = events.by_ref().take(lines).collect();
    writer.kill().unwrap();
    assert!(!writer.wait().unwrap().success(), "the writer exited by itself: {reports:?}");
    reports.extend(events);
    reports
}

#[tokio::test]
async fn a_killed_process_loses_no_acknowledged_write() {
    let dir = TempDir::new().unwrap();
    let mut promised = Promised::default();
    for kill in 0..60_u64 {
        let lines = 1 + (kill * kill * 7 % 83) as usize;
        for report in run_and_kill(dir.path(), promised.step, lines) {
            promised.record(&report);
        }
        let found = promised.state.found_after_crash(&dir.path().join("log"), promised.step).await.unwrap();
        promised.state = found.unwrap_or_else(|| panic!("kill {kill}: refused"));
        promised.step += 1;
    }
    assert!(promised.step > 1_000, "the writer got far enough between the kills: {}", promised.step);
}

/// Runs the writer on a recorded disk. Returns the journal, and whether the writer succeeded.
fn record(base: &Path, steps: u64, faults: &[Fault]) -> (Journal, bool) {
    let shim = Shim::build(base).unwrap();
    let disk = Disk::new(&shim, &base.join("root"), &base.join("run")).unwrap();
    disk.set_faults(faults).unwrap();
    let done = command(disk.root(), 0, steps).envs(disk.envs()).output().unwrap().status.success();
    (disk.journal().unwrap(), done)
}

/// Checks the log after each of the power failures, and returns how many logs were refused.
async fn check_power_failures(base: &Path, journal: &Journal, cuts: impl Iterator<Item = (Order, u64)>) -> usize {
    let mut refused = 0;
    for (order, seed) in cuts {
        let cut = PowerCut::random(journal, order, seed);
        let mut promised = Promised::default();
        journal.notes(cut.at).for_each(|report| promised.record(report));
        let root = base.join(format!("{order:?}-{seed}"));
        cut.build(journal, &root).unwrap();
        match promised.state.found_after_crash(&root.join("log"), promised.step).await {
            Ok(found) => refused += usize::from(found.is_none()),
            Err(error) => panic!("{cut:?}: {error}"),
        }
        std::fs::remove_dir_all(root).unwrap();
    }
    refused
}

#[tokio::test]
async fn a_power_failure_loses_no_acknowledged_write() {
    let base = TempDir::new().unwrap();
    let (journal, done) = record(base.path(), 250, &[]);
    assert!(done);
    let cuts = |order| (0..250).map(move |seed| (order, seed));
    let refused = check_power_failures(base.path(), &journal, cuts(Order::Done)).await;
    assert_eq!(refused, 0, "if writes reach the disk in order, there are only torn tails");
    let refused = check_power_failures(base.path(), &journal, cuts(Order::Any)).await;
    // Which writes are combined differs between runs. Of 120 runs, 110 had one refused log and 10 had two.
    assert!(refused <= 5, "unwritten pages are nearly always recognised: {refused} of 250 refused");
}

#[tokio::test]
async fn a_power_failure_while_a_log_is_created_leaves_a_usable_log() {
    let base = TempDir::new().unwrap();
    let (journal, done) = record(base.path(), 0, &[]);
    assert!(done);
    let cuts = (0..100).map(|seed| (Order::Any, seed));
    assert_eq!(check_power_failures(base.path(), &journal, cuts).await, 0);
}

#[tokio::test]
async fn a_log_accepts_nothing_after_a_failed_sync_and_is_recovered() {
    let syncs = [(9, "/log/"), (40, "/log/"), (111, "/log/"), (1, "log.recovery-point"), (3, "log.recovery-point")];
    for (nth, part) in syncs {
        let base = TempDir::new().unwrap();
        let (journal, done) = record(base.path(), 150, &[Fault::fail(Op::Sync, errno::EIO, part).nth(nth).times(1)]);
        if !done {
            // The sync failed while the log was being opened, so the log was not opened.
            assert_eq!(journal.notes(journal.len()).count(), 0, "{part}");
            continue;
        }
        let failures = journal.notes(journal.len()).filter(|report| report.starts_with("failed")).count();
        assert_eq!(failures, 1, "sync {nth} of {part}");
        let cuts = (0..80).map(|seed| (if seed % 2 == 0 { Order::Any } else { Order::Done }, seed));
        // A failed sync may leave a hole within a page here. That is damage, so the log may be refused, but must lose nothing.
        check_power_failures(base.path(), &journal, cuts).await;
        let refused = check_power_failures(base.path(), &journal, (0..80).map(|seed| (Order::Pages, seed))).await;
        assert!(refused <= 2, "{refused} refused");
    }
}

#[tokio::test]
async fn a_full_disk_ends_the_log_without_loss() {
    for bytes in [1, 5_000, 70_000, 200_001, 250_000] {
        let base = TempDir::new().unwrap();
        let (journal, done) = record(base.path(), 200, &[Fault::space(bytes, "/log/")]);
        let mut promised = Promised::default();
        journal.notes(journal.len()).for_each(|report| promised.record(report));
        assert!(!done, "the disk is full after {bytes} bytes");
        // The copy of the disk has free space again.
        let log = base.path().join("root/log");
        let found = promised.state.found_after_crash(&log, promised.step).await.unwrap();
        assert!(found.is_some(), "{bytes} bytes");
    }
}
