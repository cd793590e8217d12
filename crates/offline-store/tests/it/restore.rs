//! A restored cluster takes over the tables, and a clone copies and rewinds them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, StringArray};
use futures::TryStreamExt;
use granary_offline_store::{
    AsOf, Claim, Error, LoadRecord, LoadRows, LoadStage, LoadState, LoadedFile, OfflineTable, Options, Owner, Warehouse,
};
use granary_types::{ClusterId, FeatureGroup, FeatureType, WriteStamp};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use crate::support::{append, at, group, group_of, sequences, simple, stream};

fn bucket() -> Arc<dyn ObjectStore> {
    Arc::new(InMemory::new())
}

async fn open(store: &Arc<dyn ObjectStore>, root: &str) -> Warehouse {
    let root = format!("s3://lake/{root}").parse().expect("a URL");
    Warehouse::with_store(Arc::clone(store), root, Options::default()).await.expect("a warehouse")
}

async fn own(store: &Arc<dyn ObjectStore>, root: &str, generation: u64, cluster: u128) -> Warehouse {
    let (unchecked, cluster) = (open(store, root).await, ClusterId(cluster));
    unchecked.take_over(Owner { generation, cluster }).await.expect("taken over");
    unchecked.for_cluster(cluster, Claim::Never).await.expect("the store works")
}

async fn list(store: &Arc<dyn ObjectStore>, directory: &str) -> Vec<ObjectMeta> {
    store.list(Some(&Path::from(directory))).try_collect().await.expect("listed")
}

/// Clones a table of the warehouse `old` into `new`.
async fn clone_table(store: &Arc<dyn ObjectStore>, group: &FeatureGroup) -> Result<OfflineTable, Error> {
    let (source, clone) = (open(store, "old").await, own(store, "new", 1, 9).await);
    let relocated = clone.relocate_for_clone(&source, group)?;
    clone.copy_table(&source, group, &relocated, false).await?;
    clone.check_witness(&relocated, None).await?;
    clone.table(&relocated).await
}

#[tokio::test]
async fn only_a_later_owner_of_the_same_warehouse_must_take_over_a_table() {
    let (store, group) = (bucket(), group());
    let first = own(&store, "old", 1, 1).await;
    let mut old = first.table(&group).await.expect("a table");
    append(&mut old, 0, vec![simple(&group, stream(1), 1, "a", 0)]).await.expect("committed");
    let stranger = own(&store, "other", 2, 7).await;
    assert!(matches!(stranger.take_over_table(&group).await, Err(Error::TableOfOtherOwner { .. })));
    for _ in 0..2 {
        let table = own(&store, "old", 2, 2).await.take_over_table(&group).await.expect("taken").expect("a table");
        assert_eq!(table.version(), 2);
        table.as_of(AsOf::Version(1)).await.expect("a version of the old owner");
    }
    let loser = open(&store, "old").await.take_over(Owner { generation: 2, cluster: ClusterId(3) }).await;
    assert!(matches!(loser, Err(Error::NotOwner { .. })));
    let late = append(&mut old, 1, vec![simple(&group, stream(1), 2, "a", 0)]).await;
    assert!(matches!(late, Err(Error::TableOfOtherOwner { .. })));
    assert!(matches!(first.take_over_table(&group).await, Err(Error::TableOfOtherOwner { .. })));
}

#[tokio::test]
async fn neither_a_clone_nor_a_restore_must_hide_a_lost_table() {
    let (store, group) = (bucket(), group());
    own(&store, "old", 1, 1).await.table(&group).await.expect("a table").witness_restore().await.expect("witnessed");
    for object in list(&store, "features").await {
        store.delete(&object.location).await.expect("deleted");
    }
    assert!(matches!(clone_table(&store, &group).await, Err(Error::ChangesLost { .. })));
    let mut table = own(&store, "old", 2, 2).await.take_over_table(&group).await.expect("taken").expect("created");
    assert!(matches!(table.witness_restore().await, Err(Error::ChangesLost { .. })));
}

#[tokio::test]
async fn a_clone_in_the_same_bucket_must_rewind_only_its_copy() {
    let (store, mut group) = (bucket(), group());
    group.offline.as_mut().expect("offline").table_format = Some("Iceberg".into());
    let source = own(&store, "old", 1, 1).await;
    let mut table = source.table(&group).await.expect("a table");
    for (shard, numbers) in [(1, 1..=3), (2, 11..=13), (3, 21..=21)] {
        let rows = numbers.map(|sequence| simple(&group, stream(shard), sequence, "a", 0)).collect();
        append(&mut table, 0, rows).await.expect("committed");
    }
    for root in ["", "old", "old/below", "features"] {
        assert!(open(&store, root).await.relocate_for_clone(&source, &group).is_err(), "{root}");
    }
    let before = list(&store, "features").await;
    let mut copy = clone_table(&store, &group).await.expect("copied");
    assert!(copy.url().as_str().starts_with("s3://lake/new/lake/features/123/"));
    let (last, stamp) = (BTreeMap::from([(stream(1), 2)]), WriteStamp(1_700_000_000_000_000_011));
    assert_eq!(copy.rewind(&last, stamp).await.expect("rewound"), 4);
    assert_eq!(sequences(&mut copy).await, [1, 2, 11]);
    assert_eq!(copy.offsets(&[stream(1)]).await.expect("offsets")[&stream(1)], 2);
    for object in list(&store, "new").await {
        let bytes = store.get(&object.location).await.expect("there").bytes().await.expect("read");
        assert!(!String::from_utf8_lossy(&bytes).contains("s3://lake/features"), "{}", object.location);
    }
    let mut again = clone_table(&store, &group).await.expect("copied again");
    assert_eq!(sequences(&mut again).await, [1, 2, 3, 11, 12, 13, 21]);
    assert_eq!(list(&store, "features").await, before);
}

#[tokio::test]
async fn a_rewind_must_take_back_what_loads_have_committed_later() {
    const TIME: &str = "2024-01-31T00:00:00Z";
    let (store, group) =
        (bucket(), group_of(1, &[("id", FeatureType::String, false), ("at", FeatureType::String, false)]));
    let source = own(&store, "old", 1, 1).await;
    let mut table = source.table(&group).await.expect("a table");
    let features = ["a", TIME].map(|text| Arc::new(StringArray::from(vec![text])) as ArrayRef).into();
    let rows = LoadRows { features, event_times: vec![at(TIME)] };
    let record = LoadRecord {
        state: LoadState::OnlinePending,
        files: vec![LoadedFile::default()],
        fingerprint: None,
        again: true,
        compared_until: None,
    };
    let mut early = table.begin_load("early", None, (true, None), 1 << 20).await.expect("begun");
    let mut late = table.begin_load("late", None, (true, None), 1 << 20).await.expect("begun");
    early.write(&rows).await.expect("written");
    late.write(&rows).await.expect("written");
    early.commit(record.clone()).await.expect("committed");
    // The history has whole milliseconds.
    let moment = source.runtime().now_nanos().cast_signed() + 1_000_000;
    while source.runtime().now_millis() <= moment.cast_unsigned() / 1_000_000 {
        tokio::task::yield_now().await;
    }
    late.commit(record).await.expect("committed");
    let stages =
        [(10, moment), (20, moment + 1)].map(|(end_slot, stamp)| LoadStage { end_slot, stamp, ..LoadStage::default() });
    table.advance_load("early", &stages, true).await.expect("complete");

    let mut copy = clone_table(&store, &group).await.expect("copied");
    assert_eq!(copy.rewind(&BTreeMap::new(), WriteStamp(moment.cast_unsigned())).await.expect("rewound"), 1);
    let history = copy.load_history().await.expect("a history");
    let loads: Vec<_> = history.loads.iter().map(|load| (load.id.as_str(), load.state, load.stages.len())).collect();
    assert_eq!(loads, [("early", LoadState::OnlinePending, 1)]);
}

#[tokio::test]
async fn a_clone_must_have_exactly_the_permissions_of_its_source() {
    let store = bucket();
    for path in ["old/_granary/lake-formation/t/iam-revoked", "new/_granary/lake-formation/t/stale"] {
        store.put(&Path::from(path), "{}".into()).await.expect("stored");
    }
    open(&store, "new").await.copy_restrictions(&open(&store, "old").await).await.expect("copied");
    let paths: Vec<String> = list(&store, "new").await.into_iter().map(|object| object.location.into()).collect();
    assert_eq!(paths, ["new/_granary/lake-formation/t/iam-revoked"]);
}

#[tokio::test]
async fn a_read_only_warehouse_must_write_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}/absent", directory.path().display());
    let warehouse = Warehouse::open_read_only(&url, Options::default()).await.expect("opened");
    assert!(warehouse.take_over(Owner { generation: 1, cluster: ClusterId(1) }).await.is_err());
    assert!(warehouse.backup_store("s3://key:secret@lake/backup", "").is_err());
    let (store, backup) = warehouse.backup_store(&format!("{url}/other"), "").expect("a store");
    assert!(backup.as_ref().ends_with("absent/other/_granary/backup"));
    assert!(list(&store, backup.as_ref()).await.is_empty());
    assert!(store.list_with_delimiter(Some(&backup)).await.expect("listed").common_prefixes.is_empty());
    assert!(store.put(&backup.join("a"), "a".into()).await.is_err());
    assert!(!directory.path().join("absent").exists());
}
