//! Truncates or flips a bit in every file of an engine's directory, after a clean shutdown and after a crash, and in
//! every SSTable.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use granary_test_disk::{Files, Node};
use granary_test_engines::oracle::Oracle;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::process::{Job, Process, Report};
use crate::support::{assert_recovers, copy, rng, run_to, scaled_count, seed, silence_engine_panics, tempdir};

/// Corruptions for each kind of shutdown, spread over all files. Half of them truncate a file.
const CORRUPTIONS: u64 = 48;

#[test]
fn corrupt_sled_data_is_never_served() {
    silence_engine_panics();
    let seed = seed("engine");
    let mut rng = rng(seed);
    let temp = tempdir();
    let mut outcomes = BTreeMap::new();
    for closed in [true, false] {
        let (intact, dir) = (temp.path().join(format!("whole-{closed}")), temp.path().join("damaged"));
        fs::create_dir(&intact).expect("makes");
        let job = if closed { Job::FillAndClose } else { Job::Fill };
        assert!(Process::start(job, &intact, 0, &[]).succeeds());
        let (targets, mut oracle) = (targets(&intact, "engine/db-1"), Oracle::default());
        assert!(targets.len() > 2, "{targets:?}");
        println!("{} files, closed={closed}", targets.len());
        let each = scaled_count(CORRUPTIONS).div_ceil(targets.len() as u64).max(2);
        for (path, len) in targets {
            for round in 0..each {
                let corruption = Corruption::any(&mut rng, len, round % 2 == 0);
                copy(&intact, &dir);
                corruption.apply(&dir.join(&path));
                let what = format!("{} {corruption:?} closed={closed}", path.display());
                let (report, starts) = assert_recovers(&dir, &mut oracle, &what);
                let count: &mut u64 = outcomes.entry(outcome(&report, starts)).or_default();
                *count += 1;
            }
        }
    }
    println!("after corruption: {outcomes:?}");
}

#[test]
fn a_corrupt_sstable_is_never_served_and_the_snapshot_of_a_peer_replaces_it() {
    const INDEX: u64 = 240;
    let (mut rng, mut oracle) = (rng(seed("sstables")), Oracle::default());
    let (intact, damaged, mut refusals) = (tempdir(), tempdir(), 0);
    run_to(intact.path(), INDEX);
    let (dir, rounds) = (damaged.path(), scaled_count(CORRUPTIONS) / 2);
    for (round, (path, len)) in (0..rounds).zip(targets(intact.path(), "sstables").iter().cycle()) {
        let corruption = Corruption::any(&mut rng, *len, round % 4 == 0);
        copy(intact.path(), dir);
        corruption.apply(&dir.join(path));
        let (what, start) =
            (format!("{} {corruption:?}", path.display()), || Process::start(Job::Recover, dir, 0, &[]));
        // No snapshot refers to a replaced footer, or to the output of an unfinished merge.
        if start().checked_report(&mut oracle, &what).is_none() {
            refusals += 1;
            assert_eq!(start().next_message(), None, "{what}: the snapshot is restored again");
            fs::write(dir.join(format!("snapshots/{INDEX}")), oracle.image(INDEX)).expect("writes");
            assert!(start().checked_report(&mut oracle, &what).is_some(), "{what}: the replica stays damaged");
        }
    }
    assert!(refusals * 8 > rounds, "the damage hardly ever hit a snapshot: {refusals} of {rounds}");
}

/// How a file is corrupted.
#[derive(Debug, Clone, Copy)]
enum Corruption {
    Cut { at: usize },
    Flip { at: usize, bit: u8 },
}

impl Corruption {
    fn any(rng: &mut StdRng, len: usize, cut: bool) -> Self {
        // Half of them are near the end, where the newest data is.
        let from = if rng.random_bool(0.5) { len.saturating_sub(16 << 10) } else { 0 };
        let at = rng.random_range(from..len);
        if cut { Self::Cut { at } } else { Self::Flip { at, bit: rng.random_range(0..8) } }
    }

    fn apply(self, path: &Path) {
        let mut bytes = fs::read(path).expect("reads");
        match self {
            Self::Cut { at } => bytes.truncate(at),
            Self::Flip { at, bit } => bytes[at] ^= 1 << bit,
        }
        fs::write(path, bytes).expect("writes");
    }
}

/// The files below a part of the directory, without empty ones.
fn targets(dir: &Path, part: &str) -> Vec<(PathBuf, usize)> {
    let files = Files::read(&dir.join(part)).expect("reads").0.into_iter();
    let sized = files.filter_map(|(path, node)| match node {
        Node::File(bytes) if !bytes.is_empty() => Some((Path::new(part).join(path), bytes.len())),
        _ => None,
    });
    sized.collect()
}

fn outcome(report: &Report, starts: u32) -> &'static str {
    match &report.state[..] {
        _ if starts > 2 => "crashed processes until it was quarantined",
        _ if starts > 1 => "detected while running, then rebuilt",
        "rebuilt" => "detected by the engine",
        _ if report.repaired > 0 => "repaired by the scan",
        _ => "harmless",
    }
}
