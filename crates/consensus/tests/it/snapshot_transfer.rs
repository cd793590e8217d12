//! Transfer of snapshots between replicas: under load, after an interruption, with damaged chunks, and with a full
//! disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use granary_consensus::{Group, GroupStatus, PeerPool, Settings, fetch_snapshot};
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal as wire;
use granary_proto::internal::consensus_client::ConsensusClient;
use granary_runtime::Runtime;
use tonic::Code;

use crate::cluster::{CLUSTER, Cluster, GROUP, TIMEOUT, settings, snapshot_everything};

fn short_logs() -> Settings {
    Settings { snapshot_after_entries: 50, log_entries_kept: 10, ..settings() }
}

fn command(n: u8) -> Bytes {
    Bytes::from(vec![n; 30_000])
}

/// Proposes until the log is purged beyond `index`.
async fn purge_beyond(group: &Group, index: u64) {
    let purged = async {
        while group.status().purged <= index {
            group.propose(command(1)).await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, purged).await.expect("the log is purged");
}

/// A cluster with a stopped follower. The leader has purged the entries that the follower lacks, and has a newer
/// snapshot.
async fn cluster_with_one_behind() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::start(short_logs()).await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    cluster.nodes[leader].group().propose(command(0)).await.unwrap();
    cluster.stop_replica(behind).await;
    let leader = cluster.leader().await;
    let group = cluster.nodes[leader].group();
    purge_beyond(group, group.applied_index()).await;
    snapshot_everything(group).await;
    (cluster, leader, behind)
}

/// The newest snapshot file of a replica.
pub(crate) fn newest_file(cluster: &Cluster, n: usize) -> PathBuf {
    let files = fs::read_dir(cluster.spec(n).dir.join("snapshots")).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|suffix| suffix == "snapshot")).max().unwrap()
}

/// Writes a partial file, as an interrupted transfer leaves it.
fn leave_partial(dir: &Path, bytes: &[u8], part: &[u8]) {
    let checksum = u64::from_be_bytes(bytes[bytes.len() - 8..].try_into().unwrap());
    fs::create_dir_all(dir.join("snapshots")).unwrap();
    fs::write(dir.join("snapshots").join(format!("{}-{checksum:016x}.partial", bytes.len())), part).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_behind_a_purged_log_catches_up_under_load() {
    let (mut cluster, leader, behind) = cluster_with_one_behind().await;
    let (group, stop) = (cluster.nodes[leader].group().clone(), Arc::new(AtomicBool::new(false)));
    let stopped = Arc::clone(&stop);
    let load = tokio::spawn(async move {
        let mut last = 0;
        while !stopped.load(Ordering::Relaxed) {
            last = group.propose(command(2)).await.expect("writes go on").index;
        }
        last
    });
    cluster.start_replica(behind).await;
    let late = cluster.nodes[behind].group().clone();
    // An entry that is proposed after the follower has started, while the load continues.
    let index = cluster.nodes[leader].group().propose(command(3)).await.unwrap().index;
    late.wait_applied(index + 50, TIMEOUT).await.expect("the follower catches up under load");
    assert!(!load.is_finished());
    stop.store(true, Ordering::Relaxed);
    let last = load.await.unwrap();
    for node in &cluster.nodes {
        node.group().wait_applied(last, TIMEOUT).await.unwrap();
    }
    assert!(cluster.nodes[behind].machine.commands() == cluster.nodes[leader].machine.commands());
    assert!(late.status().stats.snapshots_installed >= 1, "{:?}", late.status());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_resumes() {
    let (mut cluster, leader, behind) = cluster_with_one_behind().await;
    let bytes = fs::read(newest_file(&cluster, leader)).unwrap();
    leave_partial(&cluster.spec(behind).dir, &bytes, &bytes[..bytes.len() / 3 * 2]);
    cluster.start_replica(behind).await;
    let late = cluster.nodes[behind].group();
    late.wait_applied(cluster.nodes[leader].group().applied_index(), TIMEOUT).await.unwrap();
    let stats = late.status().stats;
    assert_eq!((stats.snapshots_resumed, stats.snapshots_installed), (1, 1), "{stats:?}");
    assert!(stats.snapshot_bytes_received <= bytes.len() as u64 / 3 + 3, "{stats:?}");
    assert!(cluster.nodes[behind].machine.commands() == cluster.nodes[leader].machine.commands());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_that_resumed_a_damaged_file_starts_over() {
    let (cluster, leader, behind) = cluster_with_one_behind().await;
    let bytes = fs::read(newest_file(&cluster, leader)).unwrap();
    let mut part = bytes[..bytes.len() / 2].to_vec();
    part[1_000] ^= 1;
    let spec = cluster.spec(behind);
    leave_partial(&spec.dir, &bytes, &part);
    let peer = cluster.members().remove(leader);
    let runtime = Runtime::system();
    let fetch = || fetch_snapshot(&spec, &cluster.nodes[behind].peers, &peer, &runtime, None);
    let refused = fetch().await.unwrap_err().to_string();
    assert!(refused.contains("checksum"), "{refused}");
    fetch().await.unwrap();
    assert!(fs::read(newest_file(&cluster, behind)).unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_chunk_is_refused_and_the_ones_before_it_are_kept() {
    let (cluster, leader, _) = cluster_with_one_behind().await;
    let bytes = fs::read(newest_file(&cluster, leader)).unwrap();
    let to = cluster.nodes[leader].group().spec().replica.0;
    let header = Some(wire::PeerHeader {
        cluster: cluster_to_wire(CLUSTER),
        group: GROUP.0,
        from_replica: 99,
        to_replica: to,
        ..Default::default()
    });
    let vote = Some(wire::RaftVote { term: 1, replica: 99, committed: true });
    let (total_bytes, checksum) = (bytes.len() as u64, 7);
    let data: Bytes = bytes[..1_000].to_vec().into();
    let crc = crc32fast::hash(&data);
    let first = wire::SnapshotChunk {
        header: header.clone(),
        vote,
        total_bytes,
        checksum,
        crc,
        data: data.clone(),
        ..Default::default()
    };
    let second = wire::SnapshotChunk { offset: 1_000, data, crc: crc ^ 1, ..Default::default() };
    let mut client = ConsensusClient::new(PeerPool::default().channel(&cluster.nodes[leader].address).unwrap());
    let refused = client.install_snapshot(tokio_stream::iter([first, second])).await.unwrap_err();
    assert_eq!(refused.code(), Code::DataLoss, "{refused}");
    let known = wire::SnapshotProgressRequest { header, total_bytes, checksum };
    assert_eq!(client.snapshot_progress(known).await.unwrap().into_inner().offset, 1_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_keeps_the_older_snapshot_and_the_log() {
    let cluster = Cluster::start(short_logs()).await;
    let leader = cluster.leader().await;
    let group = cluster.nodes[leader].group();
    purge_beyond(group, 0).await;
    cluster.nodes[leader].machine.fill_disk(true);
    let failing = async {
        while group.status().stats.snapshots_failed < 3 {
            group.propose(command(1)).await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, failing).await.expect("snapshots fail");
    let before = group.status();
    for _ in 0..200 {
        group.propose(command(1)).await.unwrap();
    }
    let after = group.status();
    assert_eq!(after.snapshot, before.snapshot, "{after:?}");
    // The log may have been purged up to the older snapshot only now, because a slow follower can delay a purge.
    assert!(after.purged + cluster.settings.log_entries_kept <= after.snapshot, "{after:?}");
    assert!(after.stats.snapshots_failed > before.stats.snapshots_failed);
    cluster.nodes[leader].machine.fill_disk(false);
    purge_beyond(group, after.purged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_with_few_long_entries_stays_short() {
    const FILE: usize = 256 << 10;
    const LONGEST: u64 = 1 << 20;
    let settings = Settings { log_chunk_bytes: FILE, log_bytes_max: LONGEST, log_bytes_kept: LONGEST, ..settings() };
    let cluster = Cluster::start(settings).await;
    let leader = cluster.leader().await;
    let group = cluster.nodes[leader].group();
    // Far fewer entries than the settings require between two snapshots.
    for n in 0..200 {
        group.propose(command(n)).await.unwrap();
    }
    // The entries that are kept, and those since the last snapshot.
    let short = |status: &GroupStatus| status.log_bytes <= 2 * LONGEST + 2 * FILE as u64;
    let last = group.applied_index();
    for node in &cluster.nodes {
        node.group().wait_applied(last, TIMEOUT).await.unwrap();
        let status = tokio::time::timeout(TIMEOUT, node.group().wait_for_status(short)).await.expect("a short log");
        assert!(status.snapshot > 0 && status.purged > 0, "{status:?}");
        assert!(status.log_bytes > LONGEST / 2, "the fallback snapshot needs the log: {status:?}");
    }
}
