//! Snapshots and purges of a state machine that has files.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use granary_consensus::snapshot::SnapshotStore;
use granary_consensus::{Error, Group, PeerPool, Settings, fetch_snapshot};
use granary_runtime::Runtime;

use crate::cluster::{Cluster, TIMEOUT, settings};
use crate::failure_detector::long_leases;
use crate::snapshot_transfer::newest_file;

const SMALL: u64 = 1;
const LARGE: u64 = 1 << 30;

/// A cluster, its leader's node and replica, and the node of a follower.
async fn start(settings: Settings, file_bytes: u64) -> (Cluster, usize, Group, usize) {
    let cluster = Cluster::start_with_files(settings, Some(file_bytes)).await;
    let leader = cluster.leader().await;
    let group = cluster.nodes[leader].group().clone();
    write(&cluster, &group, 1).await;
    (cluster, leader, group, (leader + 1) % 3)
}

/// Writes a command of `len` bytes, and checks that all running replicas then have the same commands.
async fn write(cluster: &Cluster, leader: &Group, len: usize) -> u64 {
    let index = leader.propose(vec![7; len].into()).await.unwrap().index;
    let mut states = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.group.is_some()) {
        node.group().wait_applied(index, TIMEOUT).await.unwrap();
        states.push(node.machine.commands());
    }
    assert!(states.iter().all(|state| *state == states[0]));
    index
}

/// The files of a state machine, oldest first.
fn files(cluster: &Cluster, n: usize) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(cluster.spec(n).dir.join("files")).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    files
}

async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "{what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_kept_for_a_member_that_is_down_and_purged_at_rest() {
    // The leader keeps more than `log_entries_kept` only for a member that has responded within a lease.
    let (mut cluster, _, group, away) =
        start(Settings { log_bytes_max: 1 << 20, log_entries_kept: 2, ..long_leases() }, LARGE).await;
    let seen = group.applied_index();
    cluster.stop_replica(away).await;
    for _ in 0..6 {
        write(&cluster, &group, 200_000).await;
    }
    eventually("what all have is purged", || group.status().purged > 0).await;
    assert!(group.status().purged <= seen);

    cluster.start_replica(away).await;
    let last = write(&cluster, &group, 200_000).await;
    eventually("all is purged", || cluster.nodes.iter().all(|node| node.group().status().purged == last)).await;
    assert_eq!(cluster.nodes[away].group().status().stats.snapshots_installed, 0);
    assert_eq!([0, 1, 2].map(|n| files(&cluster, n).len()), [1; 3], "a large state has no fallback");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_resumes_although_newer_snapshots_were_taken() {
    let (mut cluster, _, group, away) =
        start(Settings { snapshot_bytes_per_second: 2 << 20, ..settings() }, LARGE).await;
    cluster.stop_replica(away).await;
    write(&cluster, &group, 3 << 20).await;
    group.compact_log().await.unwrap();
    cluster.start_replica(away).await;
    eventually("a chunk arrives", || cluster.nodes[away].group().status().stats.snapshot_bytes_received > 0).await;
    cluster.stop_replica(away).await;
    write(&cluster, &group, 1).await;
    group.trigger_snapshot().await.unwrap();

    cluster.start_replica(away).await;
    write(&cluster, &group, 1).await;
    let stats = cluster.nodes[away].group().status().stats;
    assert_eq!((stats.snapshots_resumed, stats.snapshots_installed), (1, 1), "{stats:?}");
    let is_local = || fs::metadata(newest_file(&cluster, away)).is_ok_and(|file| file.len() < 1_000);
    eventually("the exported snapshot is replaced", is_local).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_was_damaged_while_open_is_replaced_and_not_exported() {
    let mut cluster = Cluster::start(settings()).await;
    let leader = cluster.leader().await;
    let (group, away) = (cluster.nodes[leader].group().clone(), (leader + 1) % 3);
    cluster.stop_replica(away).await;
    write(&cluster, &group, 2_000).await;
    group.compact_log().await.unwrap();
    let mut bytes = fs::read(newest_file(&cluster, leader)).unwrap();
    bytes[1_000] ^= 1;
    fs::write(newest_file(&cluster, leader), bytes).unwrap();
    cluster.start_replica(away).await;
    write(&cluster, &group, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_without_its_file_gives_way_to_the_fallback_or_a_peer() {
    let (mut cluster, leader, group, n) = start(settings(), SMALL).await;
    for _ in 0..3 {
        write(&cluster, &group, 1).await;
        cluster.nodes[n].group().trigger_snapshot().await.unwrap();
    }
    eventually("the log is purged", || cluster.nodes[n].group().status().purged > 0).await;
    cluster.stop_replica(n).await;
    let [fallback, newest] = files(&cluster, n).try_into().unwrap();
    let unused = newest.with_file_name("999999");
    fs::rename(newest, &unused).unwrap();
    cluster.start_replica(n).await;
    write(&cluster, &group, 1).await;
    eventually("the unused file is removed", || !unused.exists()).await;

    cluster.stop_replica(n).await;
    fs::rename(fallback, &unused).unwrap();
    assert!(matches!(cluster.try_start_replica(n).await, Err(Error::SnapshotMissing { .. })));
    assert!(unused.exists(), "a start that fails removes nothing");
    let peer = cluster.members().remove(leader);
    fetch_snapshot(&cluster.spec(n), &PeerPool::default(), &peer, &Runtime::system(), None).await.unwrap();
    cluster.start_replica(n).await;
    write(&cluster, &group, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_an_unreadable_fallback_nor_an_unchanged_index_keeps_old_files() {
    let (cluster, leader, group, _) = start(settings(), SMALL).await;
    group.trigger_snapshot().await.unwrap();
    fs::write(newest_file(&cluster, leader), b"damaged").unwrap();
    write(&cluster, &group, 1).await;
    group.trigger_snapshot().await.unwrap();
    let [before] = files(&cluster, leader).try_into().unwrap();
    group.compact_log().await.unwrap();
    let [after] = files(&cluster, leader).try_into().unwrap();
    assert_ne!(before, after);
}

/// Makes the newest snapshot of a stopped replica as large as one from a peer. The state machine ignores the padding.
fn pad_snapshot(cluster: &Cluster, n: usize) {
    let spec = cluster.spec(n);
    let store = SnapshotStore::open(&spec.dir.join("snapshots"), spec.cluster, spec.group, None).unwrap();
    let (newest, mut body) = (store.newest().unwrap(), Vec::new());
    std::io::copy(&mut newest.body(), &mut body).unwrap();
    body.append(&mut vec![0; 16 << 20]);
    store.write(newest.meta(), |out| out.write_all(&body)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_files_are_removed_before_a_large_snapshot_is_restored() {
    let (mut cluster, _, group, n) = start(settings(), LARGE).await;
    cluster.nodes[n].group().compact_log().await.unwrap();
    eventually("the log is purged", || cluster.nodes[n].group().status().purged > 0).await;
    cluster.stop_replica(n).await;
    pad_snapshot(&cluster, n);
    cluster.start_replica(n).await;
    write(&cluster, &group, 1).await;

    // This restore fails, so only a removal before it can free the file.
    cluster.stop_replica(n).await;
    let [needed] = files(&cluster, n).try_into().unwrap();
    let unused = needed.with_file_name("999999");
    fs::rename(needed, &unused).unwrap();
    assert!(matches!(cluster.try_start_replica(n).await, Err(Error::SnapshotMissing { .. })));
    assert!(!unused.exists());
}
