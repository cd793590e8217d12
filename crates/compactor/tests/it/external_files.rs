//! Files that other programs write into a table's directory are imported, and removed when they are deleted, while the
//! compactor writes events.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use bytes::Bytes;
use deltalake_core::parquet::arrow::ArrowWriter;
use granary_compactor::Settings;
use granary_test_object_store::{ALWAYS, Fault, Request};
use granary_types::FeatureGroup;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, TEST_TIMEOUT, group};

fn start_importing(cluster: &Cluster) -> JoinHandle<()> {
    let external_files_scan_interval = Duration::from_millis(10);
    cluster.compactor_with(Settings { external_files_scan_interval, ..Cluster::fast_settings() })
}

fn file(ids: &[&str]) -> Bytes {
    let text = |values: Vec<&str>| Arc::new(StringArray::from(values)) as ArrayRef;
    let times = text(vec!["2024-01-31T08:00:00Z"; ids.len()]);
    let batch = RecordBatch::try_from_iter([("id", text(ids.to_vec())), ("at", times)]).expect("a batch");
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).expect("a writer");
    writer.write(&batch).expect("written");
    writer.into_inner().expect("a file").into()
}

fn path(group: &FeatureGroup, name: &str) -> Path {
    Path::from(format!("warehouse/lake/{}/data/{name}", group.name))
}

/// Waits until a table has this many imported files.
async fn wait_for_imported_files(cluster: &Cluster, group: &FeatureGroup, wanted: usize) {
    let mut puts = cluster.objects.puts.subscribe();
    let waited = tokio::time::timeout(TEST_TIMEOUT, async {
        while cluster.imported_files(group).await != wanted {
            puts.changed().await.expect("the store lives as long as the cluster");
        }
    });
    waited.await.unwrap_or_else(|_| panic!("{} does not have {wanted} imported files in time", group.name));
}

#[tokio::test]
async fn files_are_imported_and_removed_while_events_are_written() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let cluster = Cluster::start(2, &groups).await;
    let put = async |group: usize, name: &str, ids: &[&str]| {
        cluster.objects.put(&path(&groups[group], name), file(ids).into()).await.expect("put");
    };
    // One group has a table already, the other has had no event yet.
    cluster.put_some(&groups[..1], 5);
    put(0, "part-0.parquet", &["x", "y"]).await;
    put(1, "part-0.parquet", &["z"]).await;
    let (one, other) = (start_importing(&cluster), start_importing(&cluster));
    cluster.wait_until_all_acknowledged().await;
    for (group, rows) in groups.iter().zip([2, 1]) {
        wait_for_imported_files(&cluster, group, 1).await;
        assert_eq!(cluster.imported_rows(group).await, rows);
    }
    cluster.put_some(&groups, 6);
    put(0, "part-1.parquet", &["x"]).await;
    wait_for_imported_files(&cluster, &groups[0], 2).await;
    assert_eq!(cluster.imported_rows(&groups[0]).await, 3);
    for group in &groups {
        cluster.objects.delete(&path(group, "part-0.parquet")).await.expect("deleted");
    }
    cluster.objects.delete(&path(&groups[0], "part-1.parquet")).await.expect("deleted");
    for group in &groups {
        wait_for_imported_files(&cluster, group, 0).await;
    }
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    one.abort();
    other.abort();
}

#[tokio::test]
async fn a_slow_listing_does_not_delay_events() {
    let groups = [group(1, "customers", 1), group(2, "goods", 1)];
    let cluster = Cluster::start(1, &groups).await;
    cluster.put_some(&groups, 4);
    let compactor = start_importing(&cluster);
    cluster.wait_until_all_acknowledged().await;
    let mut faults = cluster.objects.faults.subscribe();
    cluster.objects.inject(
        Fault::Hang,
        |request, path| request == Request::List && path.ends_with("goods/data"),
        ALWAYS,
    );
    tokio::time::timeout(TEST_TIMEOUT, faults.changed()).await.expect("listed in time").expect("the store lives");
    cluster.put_some(&groups, 4);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}
