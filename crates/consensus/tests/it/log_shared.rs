//! Many replicas in one Raft log: each keeps its own entries, and those at rest do not keep old files.

use std::path::Path;

use futures::future::join_all;
use granary_consensus::SharedLog;
use granary_consensus::log::LogStore;
use granary_types::{ReplicaId, ShardId};
use tempfile::TempDir;

use crate::log_workload::{State, churn, settings};

fn open(dir: &Path, replicas: u32) -> (SharedLog, Vec<LogStore>) {
    let shared = SharedLog::open(&dir.join("log"), &settings()).unwrap();
    let logs = (0..replicas).map(|n| LogStore::new(&shared, ShardId(n), ReplicaId(1), &settings()).unwrap()).collect();
    (shared, logs)
}

async fn run(log: &mut LogStore, steps: std::ops::Range<u64>) -> State {
    let mut state = State::read(log).await;
    for step in steps {
        state.step(log, step).await.unwrap();
        state = state.after(step);
    }
    state
}

#[tokio::test]
async fn replicas_that_write_at_once_keep_their_own_logs() {
    let dir = TempDir::new().unwrap();
    let (shared, mut logs) = open(dir.path(), 64);
    // Replica n goes to rest after 2 * n steps.
    let mut states = join_all(logs.iter_mut().zip(0..).map(|(log, n)| run(log, 1_000 * n..1_002 * n))).await;
    shared.remove(ShardId(40), ReplicaId(1)).unwrap();
    states[40] = State::default();
    shared.close();

    let (shared, mut logs) = open(dir.path(), 64);
    assert_eq!(join_all(logs.iter_mut().map(State::read)).await, states);
    assert_eq!([0, 1, 40].map(|n| shared.contains(ShardId(n), ReplicaId(1))), [false, true, false]);
}

#[tokio::test]
async fn a_replica_at_rest_keeps_no_old_files() {
    let dir = TempDir::new().unwrap();
    let (shared, mut logs) = open(dir.path(), 1);
    let state = run(&mut logs[0], 0..5).await;
    for _ in 0..300 {
        churn(&logs[0]).await.unwrap();
    }
    shared.close();
    assert!(dir.path().join("log").read_dir().unwrap().count() <= 4, "ten files were written");
    assert_eq!(State::read(&mut open(dir.path(), 1).1[0]).await, state);
}

#[tokio::test]
async fn a_rewrite_deletes_every_file_and_keeps_the_log_of_each_replica() {
    let dir = TempDir::new().unwrap();
    let files = || -> Vec<_> {
        let paths = std::fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect()
    };
    let (shared, mut logs) = open(dir.path(), 8);
    let states = join_all(logs.iter_mut().zip(1..).map(|(log, n)| run(log, 1_000 * n..1_005 * n))).await;
    let before = files();
    shared.rewrite().unwrap();
    assert!(!before.is_empty() && files().iter().all(|path| !before.contains(path)), "{before:?} {:?}", files());
    shared.close();

    let (_shared, mut logs) = open(dir.path(), 8);
    assert_eq!(join_all(logs.iter_mut().map(State::read)).await, states);
}
