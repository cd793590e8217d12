//! A child process that tests kill, cut off from its disk or record: this test binary, run again.

use std::convert::Infallible;
use std::env;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use granary_store_sled::OpenState;
use granary_test_disk::note;
use granary_test_engines::oracle::Oracle;
use granary_test_engines::replica::{Replica, ReplicaError, newest_snapshot};
use rand::RngExt;
use xxhash_rust::xxh3::xxh3_64;

use crate::support::{rng, silence_engine_panics};

const JOB: &str = "GRANARY_ENGINES_DEED";
const DIR: &str = "GRANARY_ENGINES_DIR";
const SEED: &str = "GRANARY_ENGINES_SEED";

/// What a process does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// Recovers and says what it came to.
    Recover,
    /// The same, and goes on until it is killed.
    RunUntilKilled,
    /// The same, over a disk that fails: says why it ends.
    RunUntilError,
    /// Writes some entries, with a snapshot and a clean stop on the way, and ends as in a crash.
    Fill,
    /// The same, and stops cleanly.
    FillAndClose,
    /// Goes on for a while, with clean stops in between, and ends in the middle.
    RunRecorded,
}

/// A process with its output.
pub(crate) struct Process {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStdout>>,
}

impl Process {
    pub(crate) fn start(job: Job, dir: &Path, seed: u64, envs: &[(std::ffi::OsString, std::ffi::OsString)]) -> Self {
        let mut child = Command::new(env::current_exe().expect("this binary"))
            .args(["--exact", "process::process", "--nocapture", "--test-threads=1"])
            .env(JOB, format!("{job:?}"))
            .env(DIR, dir)
            .env(SEED, seed.to_string())
            .envs(envs.iter().cloned())
            .env("RUST_BACKTRACE", "0")
            .stdout(Stdio::piped())
            .stderr(if matches!(job, Job::Recover | Job::RunUntilError) { Stdio::null() } else { Stdio::inherit() })
            .spawn()
            .expect("starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Self { child, lines }
    }

    /// The next thing it says; `None` when it has ended.
    pub(crate) fn next_message(&mut self) -> Option<String> {
        self.lines.by_ref().find_map(|line| line.expect("text").strip_prefix("process ").map(str::to_owned))
    }

    /// Waits until it has recovered, and compares all that it reports with the oracle. `None` if it ends before.
    pub(crate) fn checked_report(mut self, oracle: &mut Oracle, what: &str) -> Option<Report> {
        let mut states = Vec::new();
        loop {
            let message = self.next_message()?;
            states.extend(message.strip_prefix("read ").and_then(|rest| rest.split(' ').next()).map(str::to_owned));
            if let Some(report) = check(&message, oracle, what) {
                states.dedup();
                assert_eq!(states, ["Detached", "Verifying", "Verified"], "{what}: reads were checked in each state");
                return Some(report);
            }
        }
    }

    pub(crate) fn kill(mut self) {
        self.child.kill().expect("kills");
    }

    pub(crate) fn succeeds(mut self) -> bool {
        while self.next_message().is_some() {}
        self.child.wait().expect("ends").success()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn send(what: &str) {
    let mut out = std::io::stdout();
    // The parent may be gone.
    writeln!(out, "\nprocess {what}").and_then(|()| out.flush()).ok();
}

/// The entry point of the child process. Does nothing when run as a normal test.
#[test]
fn process() {
    let Ok(job) = env::var(JOB) else { return };
    let var = |name| env::var(name).expect("set together with the job");
    let dir = PathBuf::from(var(DIR));
    let seed = var(SEED).parse().expect("a number");
    match &job[..] {
        "Recover" => drop(recover_and_report(&dir).expect("recovers, or the process ends")),
        "RunUntilKilled" => panic!("the replica failed: {:?}", run_until_error(&dir, seed)),
        "RunUntilError" => {
            send(&format!("ends {:?}", run_until_error(&dir, seed)));
            std::process::exit(1);
        }
        "Fill" => fill(&dir, false),
        "FillAndClose" => fill(&dir, true),
        "RunRecorded" => run_recorded(&dir, seed),
        other => panic!("unknown job: {other}"),
    }
}

/// The state of a replica after its recovery, as reported to the parent process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Report {
    /// Whether the engine had rows when it was opened.
    pub(crate) kept_rows: bool,
    /// How many cells of the engine the scan has repaired.
    pub(crate) repaired: u64,
    /// The state in which the engine's directory was found.
    pub(crate) state: String,
}

/// Compares the reads or the state in a message with the oracle. Returns the report, if the message is one.
pub(crate) fn check(message: &str, oracle: &mut Oracle, what: &str) -> Option<Report> {
    let number = |word: &str| word.parse::<u64>().expect("a number");
    match message.split(' ').collect::<Vec<_>>()[..] {
        ["read", _, applied, answered, hash] => {
            let expected = oracle.reads(number(applied))[number(answered) as usize - 1];
            assert_eq!(number(hash), expected, "{what}: a read is wrong without an error: {message}");
            None
        }
        ["recovered", applied, image, kept_rows, repaired, state] => {
            let expected = xxh3_64(&oracle.image(number(applied)));
            assert_eq!(number(image), expected, "{what}: the state is wrong without an error: {message}");
            Some(Report { kept_rows: kept_rows == "true", repaired: number(repaired), state: state.to_owned() })
        }
        _ => None,
    }
}

fn recover_and_report(dir: &Path) -> Result<Replica, ReplicaError> {
    silence_engine_panics();
    let replica = Replica::start_with_progress(dir, send)?;
    let image = xxh3_64(&replica.image()?);
    let state = match replica.engine_state {
        OpenState::CleanShutdown => "clean",
        OpenState::ProcessCrash => "same-boot",
        OpenState::New => "fresh",
        OpenState::Quarantined { .. } => "rebuilt",
    };
    let (kept_rows, repaired) = (replica.kept_rows, replica.store().status().repaired_cells);
    send(&format!("recovered {} {image} {kept_rows} {repaired} {state}", replica.applied()));
    Ok(replica)
}

/// Applies entries until something fails.
fn run_until_error(dir: &Path, seed: u64) -> Result<Infallible, ReplicaError> {
    let mut rng = rng(seed);
    let mut replica = recover_and_report(dir)?;
    loop {
        for _ in 0..rng.random_range(1..12) {
            replica.advance()?;
        }
        send(&format!("applied {}", replica.applied()));
        if rng.random_range(0..12) == 0 {
            replica.snapshot()?;
            send("snapshot");
        }
    }
}

fn fill(dir: &Path, close: bool) {
    let mut replica = Replica::start(dir).expect("is new");
    while replica.applied() < 240 {
        replica.advance().expect("goes on");
        if replica.applied() == 120 {
            // Far enough from the end that replay alone would not correct stale rows.
            replica.snapshot().expect("is written");
            // Opening the engine again also writes to its files, so that these are covered.
            replica.close().expect("closes");
            replica = Replica::start(dir).expect("recovered");
        }
    }
    // The engine gets all rows, so that it needs a repair only if it loses some.
    replica.store().checkpoint().expect("is written");
    if close {
        replica.close().expect("closes");
    }
    std::process::exit(0);
}

fn run_recorded(dir: &Path, seed: u64) {
    let mut rng = rng(seed);
    let mut replica = Replica::start(dir).expect("recovered");
    for round in 1..=500 {
        replica.advance().expect("goes on");
        if round % 8 == 0 {
            // Varies how the operations of engine and store interleave.
            std::thread::sleep(std::time::Duration::from_micros(rng.random_range(0..3_000)));
        }
        if round % 90 == 0 {
            replica.snapshot().expect("is written");
            let snapshot = newest_snapshot(dir).expect("lists").expect("just written");
            note(&snapshot.to_string()).expect("notes");
        }
        if round == 200 {
            replica.close().expect("closes");
            replica = Replica::start(dir).expect("starts after a clean shutdown");
        }
    }
    assert!(replica.store().status().loaded_bytes > 0, "the history has loads");
    send("ends");
    std::process::exit(0);
}
