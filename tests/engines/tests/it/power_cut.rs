//! Simulates power cuts: writes that were not synced are lost, either from the end or page by page. The cuts hit
//! the engine, the snapshots and the SSTables alike.

use std::collections::BTreeMap;
use std::fs;

use granary_test_disk::{Disk, Order, PowerCut, Shim};
use granary_test_engines::oracle::Oracle;
use granary_test_engines::replica::newest_snapshot;
use rand::RngExt;

use crate::process::{Job, Process};
use crate::support::{assert_recovers, rng, scaled_count, seed, silence_engine_panics, simulate_reboot, tempdir};

/// Power cuts for each order.
const CUTS: u64 = 24;

#[test]
fn sled_is_rebuilt_after_power_cuts() {
    silence_engine_panics();
    let seed = seed("power cuts");
    let mut rng = rng(seed);
    let temp = tempdir();
    let base = fs::canonicalize(temp.path()).expect("is there");
    let root = base.join("root");
    let disk = Disk::new(&Shim::build(&base).expect("compiles"), &root, &base.join("run")).expect("is taken");
    assert!(Process::start(Job::RunRecorded, &root, rng.random(), &disk.envs()).succeeds());
    let journal = disk.journal().expect("reads");
    let files = granary_test_disk::Files::read(&root).expect("reads");
    assert!(journal.files(journal.len()) == files, "everything that sled does is recorded");

    let (mut outcomes, mut oracle) = (BTreeMap::<_, u64>::new(), Oracle::default());
    for cut in 0..scaled_count(CUTS) * 2 {
        let order = if cut % 2 == 0 { Order::Done } else { Order::Any };
        let cut = PowerCut::random(&journal, order, rng.random());
        let dir = base.join("cut");
        if dir.exists() {
            fs::remove_dir_all(&dir).expect("removes");
        }
        cut.build(&journal, &dir).expect("builds");
        simulate_reboot(&dir);
        let noted = journal.notes(cut.at).last().map_or(0, |noted| noted.parse().expect("an index"));
        let found = newest_snapshot(&dir).expect("lists").unwrap_or(0);
        assert!(found >= noted, "{cut:?}: a snapshot is durable: {found} {noted}");
        // In a node the Raft log is synced before entries are applied. Here it is computed, so all of it is there.
        fs::write(dir.join("log"), 500_u64.to_be_bytes()).expect("writes");
        let (report, starts) = assert_recovers(&dir, &mut oracle, &format!("{cut:?}"));
        let what = match &report.state[..] {
            "clean" if report.kept_rows => "closed",
            _ if report.kept_rows => "kept",
            "rebuilt" => "quarantined",
            _ => "empty",
        };
        *outcomes.entry(what).or_default() += 1;
        assert!(starts == 1, "{cut:?}: {} processes ended before one recovered", starts - 1);
    }
    println!("after power cuts: {outcomes:?}");
    assert!(!outcomes.contains_key("kept"), "a sled directory is only trusted after a clean shutdown: {outcomes:?}");
}
