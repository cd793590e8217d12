//! A node is ready when the next one may be stopped.

use crate::cluster::{Cluster, eventually, put, steady};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_must_have_caught_up_when_it_is_ready() {
    let mut cluster = Cluster::start(steady).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.kill(follower).await;
    let clients = cluster.clients();
    for id in 0..300 {
        clients.write(&[put(id, &format!("r{id}"), 1)]).await;
    }
    let written = cluster.replica(leader).group().applied_index();
    cluster.restart().await;
    assert!(cluster.replica(follower).group().applied_index() >= written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_must_not_be_ready_while_its_replicas_are_missing() {
    let mut cluster = Cluster::start(steady).await;
    let lost = (cluster.leader().await + 1) % 3;
    cluster.set_paused(true).await;
    cluster.kill(lost).await;
    cluster.start_on_empty_disk(lost).await;
    eventually("the new node has the catalog", async || {
        cluster.readiness(lost).is_err_and(|reason| reason.contains("is missing"))
    })
    .await;
    for name in ["granary_node_missing_replicas", "granary_node_unreachable_nodes"] {
        let count = || (0..3).filter_map(|n| cluster.metric(n, name)).sum::<f64>();
        eventually("the lost node and its replica are counted", async || count() == 1.0).await;
    }
    cluster.clients().write(&[put(1, "r", 1)]).await;
    cluster.set_paused(false).await;
    eventually("the replicas are replaced", async || cluster.readiness(lost).is_ok()).await;
    assert_eq!(cluster.agree().await, 1);
}
