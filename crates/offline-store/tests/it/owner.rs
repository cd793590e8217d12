//! Only one cluster reads and writes a warehouse and its tables (ID-1), and its catalog is stored there.

use std::sync::Arc;

use futures::future::join_all;
use granary_offline_store::{Claim, Error, Options, Owner, Warehouse};
use granary_types::ClusterId;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::support::{append, group, memory_warehouse, sequences, set_property, simple, stream};

const OWNER: Owner = Owner { generation: 1, cluster: ClusterId(1) };

async fn of_cluster(warehouse: &Warehouse, cluster: u128) -> Warehouse {
    warehouse.for_cluster(ClusterId(cluster), Claim::IfUnused).await.expect("the store works")
}

fn private(path: &str) -> Path {
    Path::from(format!("warehouse/_granary/{path}"))
}

#[tokio::test]
async fn exactly_one_cluster_must_become_the_owner_and_the_others_must_reach_nothing() {
    let unchecked = memory_warehouse().await;
    let command = unchecked.for_cluster(ClusterId(9), Claim::Never).await.expect("the store works");
    assert!(command.owner().is_err() && unchecked.read_owner().await.expect("read").is_none());

    let all = join_all((1..=8).map(|cluster| of_cluster(&unchecked, cluster))).await;
    let (owners, others): (Vec<_>, Vec<_>) = all.iter().partition(|warehouse| warehouse.owner().is_ok());
    assert_eq!(owners.len(), 1);
    owners[0].table(&group()).await.expect("a table");
    for other in others {
        assert!(matches!(other.table(&group()).await, Err(Error::NotOwner { .. })));
        assert!(matches!(other.existing_table(&group()).await, Err(Error::NotOwner { .. })));
        assert!(other.object_store().get(&private("owner/1")).await.is_err());
        assert!(other.object_store().put(&Path::from("warehouse/a"), "a".into()).await.is_err());
        assert!(other.store_catalog(1, Vec::new()).await.is_err());
    }
}

#[tokio::test]
async fn a_later_generation_must_fence_the_open_tables_of_the_owner() {
    let unchecked = memory_warehouse().await;
    let warehouse = of_cluster(&unchecked, 1).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let successor = format!(r#"{{"cluster":"{}"}}"#, ClusterId(2));
    unchecked.object_store().put(&private("owner/2"), successor.into()).await.expect("stored");
    warehouse.verify_owner().await.expect("the store works");
    assert!(matches!(table.refresh().await, Err(Error::NotOwner { .. })));
    assert!(table.write_files(vec![simple(&group(), stream(1), 1, "a", 0)]).await.is_err());
}

#[tokio::test]
async fn a_changed_property_must_fail_a_commit_that_is_under_way() {
    let unchecked = memory_warehouse().await;
    let mut table = of_cluster(&unchecked, 1).await.table(&group()).await.expect("a table");
    let mut successor = unchecked.table(&group()).await.expect("a table");
    set_property(&mut successor, "granary.generation", Some("2")).await;
    let appended = append(&mut table, 0, vec![simple(&group(), stream(1), 1, "a", 0)]).await;
    assert!(matches!(appended, Err(Error::TableOfOtherOwner { .. })), "{appended:?}");
    assert!(sequences(&mut successor).await.is_empty());
}

#[tokio::test]
async fn a_table_outside_of_two_warehouses_must_belong_to_the_cluster_that_created_it() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let open = async |root: &str, cluster| {
        let warehouse = Warehouse::with_store(Arc::clone(&store), root.parse().expect("a URL"), Options::default());
        of_cluster(&warehouse.await.expect("a warehouse"), cluster).await
    };
    let (old, new, group) = (open("s3://lake/old", 1).await, open("s3://lake/new", 2).await, group());
    assert_eq!(old.table_url(&group).expect("a URL"), new.table_url(&group).expect("a URL"));
    old.table(&group).await.expect("a table");
    assert!(matches!(new.table(&group).await, Err(Error::TableOfOtherOwner { .. })));
    assert!(matches!(new.existing_table(&group).await, Err(Error::TableOfOtherOwner { .. })));
}

#[tokio::test]
async fn deleting_the_owner_must_not_give_the_warehouse_to_another_cluster() {
    let unchecked = memory_warehouse().await;
    let (warehouse, store) = (of_cluster(&unchecked, 1).await, unchecked.object_store());
    warehouse.store_catalog(5, b"five".to_vec()).await.expect("stored");
    store.delete(&private("owner/1")).await.expect("deleted");
    assert!(of_cluster(&unchecked, 2).await.owner().is_err());
    warehouse.verify_owner().await.expect("the store works");
    assert_eq!(unchecked.read_owner().await.expect("read"), Some(OWNER));

    let of_an_earlier_build = memory_warehouse().await;
    of_an_earlier_build.object_store().put(&private("glue/a"), "a".into()).await.expect("stored");
    assert!(of_cluster(&of_an_earlier_build, 1).await.owner().is_err());
}

#[tokio::test]
async fn stored_catalogs_must_be_bounded_and_checked() {
    let warehouse = of_cluster(&memory_warehouse().await, 1).await;
    let path = |version: u64| private(&format!("catalog/1-{}/{version:020}", ClusterId(1)));
    for version in 1..=900 {
        warehouse.object_store().put(&path(version), "no checksum".into()).await.expect("stored");
    }
    warehouse.store_catalog(901, b"first".to_vec()).await.expect("stored");
    warehouse.store_catalog(901, b"again".to_vec()).await.expect("stored");
    let versions = warehouse.stored_catalogs(OWNER).await.expect("listed").into_iter().map(|(version, _)| version);
    assert!(versions.eq(2..=901));
    assert_eq!(warehouse.read_catalog(OWNER, 901).await.expect("read"), "first");
    assert!(matches!(warehouse.read_catalog(OWNER, 900).await, Err(Error::CatalogDamaged { .. })));
}
