//! Nodes whose process runs short of memory.

use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{RowStatus, ShardWriteRequest, Write, shard_write_response};
use tonic::Code;

use crate::cluster::{Cluster, SHARD, eventually, put, steady};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_memory_refuses_writes_until_it_has_some_again() {
    let cluster = Cluster::start(steady).await;
    let clients = cluster.clients();
    assert_eq!(clients.write(&[put(1, "a", 1)]).await[0].0, Status::Applied);
    let leader = cluster.leader().await;
    cluster.memory(leader).record(950);
    let request = ShardWriteRequest { shard: SHARD.0, writes: vec![put(2, "a", 2)], ..Default::default() };
    let refused = ShardClient::new(cluster.client(leader).channel).write(request).await.expect_err("no memory");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let row = cluster.linearizable("a").await;
    assert_eq!((row.status(), row.event_seconds), (RowStatus::Found, 1), "reads continue");
    assert_eq!(cluster.metric(leader, "granary_node_refused_writes_total"), Some(1.0));
    // The budget of the change log follows the memory at intervals.
    let change_log_is_full = || {
        let log = cluster.replica(leader).store().change_log();
        log.budget_bytes <= log.bytes
    };
    eventually("the change log may not grow", async || change_log_is_full()).await;
    cluster.memory(leader).record(850);
    eventually("the change log may grow again", async || !change_log_is_full()).await;
    assert_eq!(clients.write(&[put(2, "a", 2)]).await[0].0, Status::Applied);
    let throttled = cluster.metric(leader, "granary_node_throttled_entries_total");
    assert!(throttled >= Some(1.0), "delayed while memory is scarce: {throttled:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_change_log_grows_only_as_far_as_every_replica_has_memory() {
    let cluster = Cluster::start(steady).await;
    let clients = cluster.clients();
    assert_eq!(clients.write(&[put(1, "a", 1)]).await[0].0, Status::Applied);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.memory(follower).record(950);
    eventually("the leader knows that a follower has no memory", async || {
        let log = cluster.replica(leader).store().change_log();
        log.budget_bytes <= log.bytes
    })
    .await;
    let outcomes = clients.write(&[put(2, "a", 2), Write { offline: false, ..put(3, "b", 3) }]).await;
    assert_eq!(outcomes.iter().map(|outcome| outcome.0).collect::<Vec<_>>(), [Status::ChangeLogFull, Status::Applied]);
    let request = ShardWriteRequest { shard: SHARD.0, writes: vec![put(2, "a", 2)], ..Default::default() };
    let response = ShardClient::new(cluster.client(leader).channel).write(request).await.expect("it has outcomes");
    let Some(shard_write_response::Result::Written(written)) = response.into_inner().result else { panic!("it leads") };
    assert_eq!(
        cluster.replica(follower).group().node().map(|node| node.0),
        Some(written.outcomes[0].short_of_memory_node)
    );
    cluster.memory(follower).record(100);
    eventually("the change log may grow again", async || {
        clients.write(&[put(4, "a", 4)]).await[0].0 == Status::Applied
    })
    .await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_replicas_forget_old_write_ids_beyond_the_budget() {
    let cluster = Cluster::start(|settings| {
        (settings.write_ids_bytes, settings.write_ids_kept) = (10 * 40, std::time::Duration::from_secs(1));
    })
    .await;
    cluster.clients().write(&(0..50).map(|id| put(id, "r", 1)).collect::<Vec<_>>()).await;
    eventually("ten ids are left", async || (0..3).all(|n| cluster.replica(n).store().status().recent_writes == 10))
        .await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_writes_wait_for_the_memory_of_a_follower_while_it_responds() {
    let mut cluster = Cluster::start(steady).await;
    let leader = cluster.leader().await;
    let (follower, mut client) = ((leader + 1) % 3, ShardClient::new(cluster.client(leader).channel));
    let mut write = async |is_bulk| {
        let writes = vec![Write { offline: false, ..put(1, "a", 1) }];
        client.write(ShardWriteRequest { shard: SHARD.0, writes, is_bulk, ..Default::default() }).await
    };
    cluster.memory(follower).record(950);
    let is_memory = |refused: tonic::Status| refused.message().contains("reason=memory");
    eventually("bulk writes are refused", async || write(true).await.is_err_and(is_memory)).await;
    write(false).await.expect("puts continue");
    assert!(cluster.metric(leader, "granary_node_bulk_wait_seconds_total") > Some(0.0));

    cluster.kill(follower).await;
    eventually("bulk writes continue", async || write(true).await.is_ok()).await;
}
