//! Events reach their tables while no compactor crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use granary_compactor::{Failpoint, FailpointHook, Settings};
use granary_test_object_store::{ALWAYS, Fault, Request, is_commit};
use granary_types::{FeatureGroup, FeatureGroupStatus};

use crate::cluster::{Cluster, TEST_TIMEOUT, group};

#[tokio::test]
async fn every_event_of_every_shard_reaches_its_table_once() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let cluster = Cluster::start(3, &groups).await;
    let compactor = cluster.compactor(None);
    for _ in 0..4 {
        cluster.put_some(&groups, 11);
        cluster.wait_until_all_acknowledged().await;
    }
    cluster.check_exactly_once().await;
    compactor.abort();
}

#[tokio::test]
async fn refused_and_damaged_reads_are_retried_on_another_replica() {
    let groups = [group(1, "customers", 1)];
    let cluster = Cluster::start(1, &groups).await;
    cluster.put_some(&groups, 5);
    cluster.refused_reads.store(2, Ordering::SeqCst);
    cluster.damaged_reads.store(2, Ordering::SeqCst);
    let compactor = cluster.compactor(None);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}

#[tokio::test]
async fn an_event_of_an_unknown_group_blocks_later_events() {
    let (known, later) = (group(1, "customers", 1), group(2, "sellers", 1));
    let cluster = Cluster::start(1, std::slice::from_ref(&known)).await;
    let compactor = cluster.compactor(None);
    for (group, record) in [(&known, "a"), (&known, "b"), (&later, "c"), (&known, "d")] {
        cluster.put(1, group, record, 1);
    }
    cluster.seal(1);
    cluster.wait_until_acknowledged(|_, _| 2).await;
    cluster.publish(&[known, later]);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}

#[tokio::test]
async fn an_event_of_a_newer_schema_waits_for_the_catalog() {
    let (before, after) = (group(1, "customers", 1), group(1, "customers", 2));
    let cluster = Cluster::start(1, std::slice::from_ref(&before)).await;
    let compactor = cluster.compactor(None);
    cluster.put(1, &before, "a", 1);
    cluster.put(1, &after, "b", 1);
    cluster.seal(1);
    cluster.wait_until_acknowledged(|_, _| 1).await;
    cluster.publish(&[after]);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}

/// Routers receive a schema change one after the other, so events of both schemas arrive mixed. The old ones have null
/// for the new feature.
#[tokio::test]
async fn events_of_two_schemas_can_be_mixed() {
    let (before, after) = (group(1, "customers", 1), group(1, "customers", 2));
    let cluster = Cluster::start(3, std::slice::from_ref(&before)).await;
    let compactor = cluster.compactor(None);
    cluster.put_some(std::slice::from_ref(&before), 7);
    cluster.wait_until_all_acknowledged().await;
    cluster.publish(std::slice::from_ref(&after));
    let mixed = [before, after.clone()];
    for _ in 0..3 {
        cluster.put_some(&mixed, 6);
        cluster.wait_until_all_acknowledged().await;
    }
    cluster.check_exactly_once().await;
    // In each of 3 shards: 7 and then 3 times 3 without an age, and 3 times 3 with one.
    assert_eq!(cluster.rows_and_ages(&after).await, (3 * (7 + 9 + 9), 3 * 9));
    compactor.abort();
}

#[tokio::test]
async fn events_of_a_deleted_group_still_reach_its_table() {
    let mut deleted = group(1, "customers", 1);
    deleted.status = FeatureGroupStatus::Deleted;
    let groups = [deleted];
    let cluster = Cluster::start(1, &groups).await;
    cluster.put_some(&groups, 3);
    let compactor = cluster.compactor(None);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}

#[tokio::test]
async fn events_of_a_dropped_group_are_skipped_also_if_its_table_fails() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let cluster = Cluster::start(2, &groups).await;
    cluster.objects.inject(Fault::LoseRequest, is_put_of_sellers, ALWAYS);
    cluster.put_some(&groups, 5);
    let compactor = cluster.compactor(None);
    cluster.wait_for_failing_tables(|failing| !failing.is_empty()).await;
    let [customers, mut sellers] = groups;
    sellers.status = FeatureGroupStatus::Dropping;
    cluster.publish(&[customers, sellers]);
    cluster.wait_until_all_acknowledged().await;
    cluster.wait_for_failing_tables(<[String]>::is_empty).await;
    compactor.abort();
}

/// Events are acknowledged only up to what every table holds, however long one of the tables cannot be written.
#[tokio::test]
async fn streams_wait_for_a_table_that_fails() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let cluster = Cluster::start(2, &groups).await;
    cluster.objects.inject(Fault::LoseRequest, is_put_of_sellers, 0..6);
    cluster.put_some(&groups, 5);
    let compactor = cluster.compactor(None);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}

#[tokio::test]
async fn commits_with_lost_responses_are_not_repeated() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let cluster = Cluster::start(2, &groups).await;
    let compactor = cluster.compactor(None);
    for _ in 0..3 {
        cluster.objects.heal();
        cluster.objects.inject(Fault::LoseResponse, is_commit, 0..3);
        cluster.put_some(&groups, 5);
        cluster.wait_until_all_acknowledged().await;
    }
    cluster.check_exactly_once().await;
    compactor.abort();
}

/// With one table in flight, a flush of these has three parts.
fn six_groups() -> Vec<FeatureGroup> {
    ["sellers", "b", "c", "d", "e", "f"].into_iter().zip(1..).map(|(name, id)| group(id, name, 1)).collect()
}

#[tokio::test]
async fn a_later_part_of_a_flush_takes_the_events_that_arrived_during_earlier_parts() {
    let groups = six_groups();
    let cluster = Cluster::start(2, &groups).await;
    cluster.put_some(&groups, 6);
    let (parts, writer, written) = (AtomicU32::new(0), Arc::clone(&cluster), groups.clone());
    let hook = FailpointHook::new(move |failpoint| {
        if failpoint == Failpoint::ReadBack && parts.fetch_add(1, Ordering::SeqCst) < 2 {
            writer.put_some(&written, 6);
        }
        std::future::ready(())
    });
    let settings = Settings { tables_in_flight: 1, hook: Some(hook), ..Cluster::fast_settings() };
    let compactor = cluster.compactor_with(settings);
    cluster.wait_until_acknowledged(|_, _| 18).await;
    cluster.check_exactly_once().await;
    let last = cluster.warehouse.table(&groups[5]).await.expect("a table");
    assert_eq!(last.version(), 1, "one commit has all three events of each shard");
    compactor.abort();
}

#[tokio::test]
async fn a_failing_table_does_not_stop_later_parts_of_a_flush() {
    let groups = six_groups();
    let cluster = Cluster::start(2, &groups).await;
    cluster.objects.inject(Fault::LoseRequest, is_put_of_sellers, ALWAYS);
    cluster.put_some(&groups, 6);
    let mut puts = cluster.objects.puts.subscribe();
    let compactor = cluster.compactor_with(Settings { tables_in_flight: 1, ..Cluster::fast_settings() });
    let is_committed = async || {
        let table = cluster.warehouse.existing_table(&groups[5]).await.expect("readable");
        table.is_some_and(|table| table.version() > 0)
    };
    let committed = async {
        while !is_committed().await {
            puts.changed().await.expect("open");
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, committed).await.expect("committed in time");
    assert!(cluster.acknowledgements().values().all(|sequence| *sequence == 0));
    cluster.objects.heal();
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}

fn is_put_of_sellers(request: Request, path: &str) -> bool {
    request == Request::Put && path.contains("sellers")
}
