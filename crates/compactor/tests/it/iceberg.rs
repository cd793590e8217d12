//! Iceberg metadata is published in time by any of several compactors, and does not delay events.

use granary_test_object_store::{ALWAYS, Fault, is_iceberg_put};
use granary_types::FeatureGroup;

use crate::cluster::{Cluster, TEST_TIMEOUT, group};

fn iceberg(id: u32, name: &str) -> FeatureGroup {
    let mut group = group(id, name, 1);
    group.offline.as_mut().expect("offline").table_format = Some("Iceberg".into());
    group
}

/// Waits until the newest document shows the newest version of the table.
async fn wait_until_published(cluster: &Cluster, group: &FeatureGroup) {
    let version = cluster.warehouse.table(group).await.expect("a table").version();
    let wanted = format!("s3://lake/{}/metadata/v{version}.metadata.json", group.name);
    let mut puts = cluster.objects.puts.subscribe();
    let waited = tokio::time::timeout(TEST_TIMEOUT, async {
        while cluster.warehouse.iceberg_metadata_location(group).await.expect("listed").as_deref() != Some(&wanted) {
            puts.changed().await.expect("the store lives as long as the cluster");
        }
    });
    waited.await.unwrap_or_else(|_| panic!("{wanted} is not there in time"));
}

#[tokio::test]
async fn tables_are_published_while_compactors_die() {
    let groups = [iceberg(1, "customers"), iceberg(2, "sellers"), group(3, "goods", 1)];
    let cluster = Cluster::start(2, &groups).await;
    let mut dying = cluster.compactor(None);
    let living = cluster.compactor(None);
    for _ in 0..5 {
        cluster.put_some(&groups, 11);
        cluster.wait_until_all_acknowledged().await;
        dying.abort();
        dying = cluster.compactor(None);
    }
    for group in &groups[..2] {
        wait_until_published(&cluster, group).await;
    }
    cluster.check_exactly_once().await;
    assert_eq!(cluster.warehouse.iceberg_metadata_location(&groups[2]).await.expect("listed"), None);
    dying.abort();
    living.abort();
}

#[tokio::test]
async fn only_iceberg_tables_are_created_before_their_first_event() {
    let groups = [iceberg(1, "customers"), group(2, "goods", 1)];
    let cluster = Cluster::start(2, &groups).await;
    let (one, other) = (cluster.compactor(None), cluster.compactor(None));
    let mut puts = cluster.objects.puts.subscribe();
    let waited = tokio::time::timeout(TEST_TIMEOUT, async {
        while cluster.warehouse.iceberg_metadata_location(&groups[0]).await.expect("listed").is_none() {
            puts.changed().await.expect("the store lives as long as the cluster");
        }
    });
    waited.await.expect("the empty table is published in time");
    assert!(cluster.warehouse.existing_table(&groups[1]).await.expect("listed").is_none());
    cluster.put_some(&groups, 3);
    cluster.wait_until_all_acknowledged().await;
    wait_until_published(&cluster, &groups[0]).await;
    cluster.check_exactly_once().await;
    one.abort();
    other.abort();
}

#[tokio::test]
async fn failed_publications_delay_no_events_and_are_repeated() {
    let groups = [iceberg(1, "customers")];
    let cluster = Cluster::start(1, &groups).await;
    let compactor = cluster.compactor(None);
    cluster.objects.inject(Fault::LoseRequest, is_iceberg_put, ALWAYS);
    for _ in 0..3 {
        cluster.put_some(&groups, 5);
        cluster.wait_until_all_acknowledged().await;
    }
    cluster.check_exactly_once().await;
    assert_eq!(cluster.warehouse.iceberg_metadata_location(&groups[0]).await.expect("listed"), None);
    // No more events are written, so the audit of the tables publishes the metadata.
    cluster.objects.heal();
    wait_until_published(&cluster, &groups[0]).await;
    compactor.abort();
}
