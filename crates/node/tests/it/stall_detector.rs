//! A leader whose own disk stalls: the other replicas commit without it, and one of them takes over.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use granary_consensus::{MemoryDisk, SyncTimes};
use granary_node::Settings;

use crate::cluster::{Cluster, eventually, put, steady};

const TRANSFERS: &str = "granary_node_leadership_transfers_total";

/// A disk that syncs immediately, or never.
#[derive(Debug, Default)]
struct Disk {
    hangs: AtomicBool,
}

impl SyncTimes for Disk {
    fn next(&self) -> io::Result<Duration> {
        // Longer than any test runs.
        Ok(if self.hangs.load(Ordering::SeqCst) { Duration::from_secs(3_600) } else { Duration::ZERO })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_log_does_not_sync_transfers_leadership() {
    let disks: [Arc<Disk>; 3] = Default::default();
    let logs = disks.clone().map(|disk| Some(MemoryDisk::new(disk)));
    let configure = |settings: &mut Settings| {
        settings.stall_timeout = Duration::from_millis(1_500);
        // So that the leader transfers leadership, and the followers do not start an election on their own.
        steady(settings);
    };
    let cluster = Cluster::start_on(logs, configure).await;
    let (leader, clients) = (cluster.leader().await, cluster.clients());
    clients.write(&[put(0, "r", 0)]).await;
    disks[leader].hangs.store(true, Ordering::SeqCst);
    let writing = tokio::spawn(async move {
        for id in 1..u32::MAX {
            clients.write(&[put(id.into(), "r", id.into())]).await;
        }
    });
    let next = cluster.leader_except(Some(leader)).await;
    eventually("the transfer is counted", async || cluster.metric(leader, TRANSFERS).is_some_and(|count| count >= 1.0))
        .await;
    eventually("the next leader takes writes", async || {
        cluster.client(next).write(vec![put(u128::MAX, "another", 1)]).await.is_some()
    })
    .await;
    assert!(!writing.is_finished(), "no write was abandoned");
    writing.abort();
    assert_eq!(cluster.metric(next, TRANSFERS).unwrap_or_default(), 0.0);
}
