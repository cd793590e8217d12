//! Seeds, random numbers and directories for the tests.

use std::env;
use std::fs;
use std::path::Path;
use std::sync::Once;

use granary_test_disk::Files;
use granary_test_engines::oracle::Oracle;
use granary_test_engines::replica::Replica;
pub(crate) use granary_test_engines::replica::tempdir;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::process::{Job, Process, Report};

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

/// The number of repetitions: `normal` times the factor in `GRANARY_CRASHES`.
pub(crate) fn scaled_count(normal: u64) -> u64 {
    normal * number("GRANARY_CRASHES").unwrap_or(1)
}

/// The seed of a test. It is printed, so that a failure can be repeated.
pub(crate) fn seed(of: &str) -> u64 {
    let seed = number("GRANARY_SEED").unwrap_or_else(rand::random);
    println!("{of}: repeat with GRANARY_SEED={seed}");
    seed
}

pub(crate) fn rng(seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed)
}

/// Hides the panics of sled, which are expected and caught.
pub(crate) fn silence_engine_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let from = panic.location().map_or("", |location| location.file());
            if !from.contains("/sled-") {
                previous_hook(panic);
            }
        }));
    });
}

/// Replaces a directory by a copy of another.
pub(crate) fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).expect("removes");
    }
    Files::read(from).and_then(|files| files.write(to)).expect("copies");
}

/// Makes an unclean shutdown look as if the machine had restarted since.
pub(crate) fn simulate_reboot(dir: &Path) {
    let boot_id = dir.join("engine/boot_id");
    if boot_id.exists() {
        fs::write(boot_id, "another boot\n").expect("writes");
    }
}

/// The most processes that may be started over a directory until one recovers. A process that meets corrupt data ends,
/// and the engine's directory is quarantined after five at the latest.
const STARTS_MAX: u32 = 7;

/// Recovers the directory in child processes and compares the result with the replica that was never interrupted.
/// Returns the report and the number of processes that it took.
pub(crate) fn assert_recovers(dir: &Path, oracle: &mut Oracle, what: &str) -> (Report, u32) {
    for starts in 1..=STARTS_MAX {
        if let Some(report) = Process::start(Job::Recover, dir, 0, &[]).checked_report(oracle, what) {
            return (report, starts);
        }
    }
    panic!("{what}: no process recovers");
}

/// Runs a replica in this process up to `index`, takes a snapshot, and stops cleanly.
pub(crate) fn run_to(dir: &Path, index: u64) {
    let mut replica = Replica::start(dir).expect("recovers");
    while replica.applied() < index {
        replica.advance().expect("goes on");
    }
    replica.store().checkpoint().expect("is written");
    replica.snapshot().expect("is written");
    replica.close().expect("closes");
}
