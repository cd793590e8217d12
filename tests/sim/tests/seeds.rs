//! Runs the simulation with all seeds that ever failed and with some new ones, and checks that the same seed always
//! gives the same history.

use std::path::Path;
use std::process::Command;

/// The number of new seeds.
const NEW_SEEDS: &str = "10";

fn many(args: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_granary-sim")).arg("many").args(args).output().expect("starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "granary-sim many {args:?}\n{text}{}", String::from_utf8_lossy(&output.stderr));
    println!("{text}");
}

#[test]
fn seeds_that_once_failed_pass() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("failed-seeds.txt");
    let listed = std::fs::read_to_string(file).expect("the list of seeds");
    for line in listed.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let mut words = line.split_whitespace();
        let (seed, seconds) = (words.next().expect("a seed"), words.next().expect("seconds"));
        many(&["--from", seed, "--seeds", "1", "--seconds", seconds]);
    }
}

#[test]
fn new_seeds_pass() {
    many(&["--seeds", NEW_SEEDS]);
}

#[test]
fn a_window_view_equals_its_table() {
    many(&["--views", "--seeds", "4"]);
}

#[test]
fn same_seed_gives_same_history() {
    many(&["--from", "7", "--seeds", "3", "--twice"]);
}
