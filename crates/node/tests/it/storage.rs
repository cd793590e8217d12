//! Replicas heal damaged SSTables, and serve while their engine is reset.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use granary_online_store::EngineState;
use granary_proto::internal::erasure_client::ErasureClient;
use granary_proto::internal::{ReadLevel, RemoveTracesRequest, Write};

use crate::cluster::{Cluster, eventually, put};

const RECORDS: u128 = 20;

async fn put_all(cluster: &Cluster, round: u8) -> Vec<Write> {
    let put = |record| put(u128::from(round) * RECORDS + record, &format!("r{record}"), round.into());
    let writes: Vec<_> = (0..RECORDS).map(put).collect();
    cluster.clients().write(&writes).await;
    cluster.agree().await;
    writes
}

async fn assert_serves(cluster: &Cluster, node: usize, writes: &[Write]) {
    let client = cluster.client(node);
    for (record, write) in writes.iter().enumerate() {
        assert_eq!(client.row(&format!("r{record}"), ReadLevel::Eventual).await.expect("is read").row, write.row);
    }
}

async fn wait_for_engine(cluster: &Cluster, node: usize) {
    let is_verified = async || cluster.replica(node).store().engine_state() == EngineState::Verified;
    eventually("the engine is verified", is_verified).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrubber_finds_a_damaged_sstable_and_the_replica_fetches_a_snapshot() {
    let cluster = Cluster::start(|settings| settings.scrub_interval = Duration::from_millis(200)).await;
    let (writes, follower) = (put_all(&cluster, 1).await, (cluster.leader().await + 1) % 3);
    cluster.sealed_segments().await;
    for node in 0..3 {
        cluster.replica(node).group().compact_log().await.expect("is compacted");
    }
    // From here on, only the scrubber reads the SSTables.
    wait_for_engine(&cluster, follower).await;
    for file in fs::read_dir(cluster.replica(follower).dir().join("sstables")).expect("lists") {
        let file = fs::File::options().write(true).open(file.expect("lists").path()).expect("opens");
        file.write_all_at(b"rot", 20).expect("writes");
    }
    let has_healed = async || cluster.stopped(follower).contains("fetched from") && cluster.readiness(follower).is_ok();
    eventually("the replica runs with the snapshot of a peer", has_healed).await;
    assert_serves(&cluster, follower, &writes).await;
    wait_for_engine(&cluster, follower).await;
    assert_serves(&cluster, follower, &put_all(&cluster, 2).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_serves_while_its_engine_is_reset_and_filled_again() {
    let cluster =
        Cluster::start(|settings| (settings.is_engine_in_memory, settings.shard.row_cache_bytes) = (false, 0)).await;
    let (replica, mut erasure) = (cluster.replica(0), ErasureClient::new(cluster.client(0).channel));
    wait_for_engine(&cluster, 0).await;
    let writes = put_all(&cluster, 1).await;
    replica.store().checkpoint().expect("is written");
    eventually("the engine is reset", async || {
        let (reset, ()) =
            tokio::join!(erasure.remove_traces(RemoveTracesRequest::default()), assert_serves(&cluster, 0, &writes));
        reset.is_ok()
    })
    .await;
    assert_serves(&cluster, 0, &writes).await;
    let writes = put_all(&cluster, 2).await;
    replica.store().checkpoint().expect("is written");
    wait_for_engine(&cluster, 0).await;
    assert_serves(&cluster, 0, &writes).await;
    assert!(u128::from(replica.store().status().repaired_cells) >= RECORDS, "the new engine was empty");
}
