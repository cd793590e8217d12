//! Kills the process with SIGKILL at random moments: while it restores, replays, opens or repairs its engine,
//! checkpoints, merges, writes a snapshot or removes SSTables.

use granary_test_engines::oracle::Oracle;
use rand::RngExt;

use crate::process::{Job, Process, check};
use crate::support::{assert_recovers, rng, scaled_count, seed, tempdir};

const KILLS: u64 = 105;
/// A directory grows with each kill. Starting with a new one after this many keeps opening fast.
const KILLS_PER_DIRECTORY: u64 = 35;

#[test]
fn sled_survives_kills() {
    let seed = seed("kills");
    let mut rng = rng(seed);
    let (mut killed, mut recovered, mut kept) = (0, 0, 0);
    let total = scaled_count(KILLS);
    while killed < total {
        let dir = tempdir();
        let mut oracle = Oracle::default();
        for _ in 0..KILLS_PER_DIRECTORY.min(total - killed) {
            let mut process = Process::start(Job::RunUntilKilled, dir.path(), rng.random(), &[]);
            let lines = if rng.random_bool(0.4) { rng.random_range(1..8) } else { rng.random_range(8..60) };
            for _ in 0..lines {
                let message = process
                    .next_message()
                    .unwrap_or_else(|| panic!("the process ended by itself after {killed} kills"));
                if let Some(report) = check(&message, &mut oracle, &format!("after {killed} kills")) {
                    (recovered, kept) = (recovered + 1, kept + u64::from(report.kept_rows));
                }
            }
            std::thread::sleep(std::time::Duration::from_micros(rng.random_range(0..2_000)));
            process.kill();
            killed += 1;
        }
        assert_recovers(dir.path(), &mut oracle, "after the last kill");
    }
    println!("{killed} kills; recovered {recovered} times, {kept} times with the rows of the engine");
    assert!(kept * 2 > recovered, "rows are hardly ever kept: {kept} of {recovered}");
}
