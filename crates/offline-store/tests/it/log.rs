//! A table's log gets its checkpoints whoever opens the table, and loses the files that no version needs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt;
use granary_offline_store::{AsOf, Error, OfflineTable, RejectedFiles, Settings};
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::external_files::{from_spark, import_files, put};
use crate::optimize::{flush, warehouse_with};
use crate::support::{group, sequences, stream};

/// The versions of the log's files whose names end like this.
async fn versions(table: &OfflineTable, suffix: &str) -> Vec<u64> {
    let listing = table.delta().object_store().list(Some(&Path::from("_delta_log")));
    let files: Vec<_> = listing.try_collect().await.expect("a listing");
    files.iter().filter_map(|file| file.location.filename()?.strip_suffix(suffix)?.parse().ok()).collect()
}

#[tokio::test]
async fn checkpoints_must_be_written_although_each_commit_has_a_new_handle() {
    let (warehouse, _) = warehouse_with(Settings { checkpoint_interval: 3, ..Settings::default() }).await;
    for commit in 0..7 {
        let mut table = warehouse.table(&group()).await.expect("a table");
        flush(&mut table, 2 * commit).await;
        table.refresh().await.expect("the newest version");
        table.checkpoint_if_due().await.expect("a checkpoint");
        assert!(!table.may_need_checkpoint());
    }
    let table = warehouse.table(&group()).await.expect("a table");
    assert_eq!(versions(&table, ".checkpoint.parquet").await, [3, 6]);
}

#[tokio::test]
async fn a_pin_of_the_first_release_must_keep_only_the_part_of_the_log_that_its_version_needs() {
    let (warehouse, time) = warehouse_with(Settings { checkpoint_interval: 3, ..Settings::default() }).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let (mut idle, mut time_of_5) = (table.clone(), 0);
    for version in 1..=12 {
        flush(&mut table, 2 * (version - 1)).await;
        table.refresh().await.expect("the newest version");
        match version {
            4 => {
                let pin = Path::from("_granary/pins/set.json");
                table.delta().object_store().put(&pin, "[4]".into()).await.expect("pinned");
                idle = table.clone();
            }
            5 => time_of_5 = table.versions(AsOf::Version(5), 1).await.expect("listed")[0].committed_at_micros,
            12 => {
                assert_eq!(versions(&table, ".json").await.len(), 13, "nothing has expired yet");
                time.skip(Duration::from_hours(31 * 24));
            }
            _ => {}
        }
        table.checkpoint_if_due().await.expect("a checkpoint");
    }
    assert_eq!(versions(&table, ".json").await, [3, 4, 12]);
    assert_eq!(versions(&table, ".checkpoint.parquet").await, [3, 12]);
    assert_eq!(table.as_of(AsOf::Version(4)).await.expect("pinned").file_sizes().expect("files").len(), 8);
    for as_of in [AsOf::Version(2), AsOf::Version(5), AsOf::Version(11), AsOf::TimeMicros(time_of_5)] {
        assert!(matches!(table.as_of(as_of).await, Err(Error::NoSuchVersion { .. })), "{as_of}");
    }
    assert_eq!(idle.offsets(&[stream(1)]).await.expect("a handle before the gap")[&stream(1)], 24);
    assert_eq!(sequences(&mut idle).await, (1..=24).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_commit_of_another_copy_in_the_middle_of_the_log_is_a_loss_until_it_is_accepted() {
    let ((warehouse, _), (other, _)) =
        (warehouse_with(Settings::default()).await, warehouse_with(Settings::default()).await);
    let (mut table, mut copy) =
        (warehouse.table(&group()).await.expect("a table"), other.table(&group()).await.expect("a table"));
    for commit in 0..3 {
        flush(&mut table, 2 * commit).await;
        flush(&mut copy, 2 * commit).await;
    }
    table.refresh().await.expect("the last commit");
    warehouse.check_witness(&group(), None).await.expect("an intact log");
    let path = Path::from(format!("_delta_log/{:020}.json", 2));
    let commit = copy.delta().object_store().get(&path).await.expect("a commit").bytes().await.expect("its bytes");
    table.delta().object_store().put(&path, commit.into()).await.expect("a put");
    flush(&mut warehouse.table(&group()).await.expect("a table"), 6).await;
    assert!(matches!(warehouse.check_witness(&group(), None).await, Err(Error::CommitsReplaced { .. })));
    warehouse.accept_lost_changes(&group()).await.expect("a commit");
    warehouse.check_witness(&group(), None).await.expect("an accepted loss");

    let opened = warehouse.table(&group()).await.expect("a table");
    table.refresh().await.expect("the later commits");
    let files = |table: &OfflineTable| table.file_sizes().expect("files").into_iter().collect::<BTreeSet<_>>();
    assert_eq!(files(&table), files(&opened), "a handle that has read the replaced commit");
    table.as_of(AsOf::Version(1)).await.expect("a version before that commit");
    assert!(matches!(table.as_of(AsOf::Version(3)).await, Err(Error::VersionReplaced { version: 3 })));
}

/// Deletes the commits after `version`, as the restore of a backup does.
async fn restore(table: &OfflineTable, version: u64) {
    for lost in version + 1..=table.version() {
        table.delta().object_store().delete(&Path::from(format!("_delta_log/{lost:020}.json"))).await.expect("deleted");
    }
}

#[tokio::test]
async fn files_whose_import_a_restore_has_taken_back_are_announced() {
    let (warehouse, _) = warehouse_with(Settings::default()).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    flush(&mut table, 0).await;
    put(&table, "a.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(!warehouse.imports_files_after_loss(&group(), Some(&table)).await.expect("a listing"));
    restore(&table, 0).await;
    let table = warehouse.table(&group()).await.expect("a table");
    for table in [Some(&table), None] {
        assert!(warehouse.imports_files_after_loss(&group(), table).await.expect("a listing"));
    }
    table.delta().object_store().delete(&Path::from("a.parquet")).await.expect("deleted");
    for table in [Some(&table), None] {
        assert!(!warehouse.imports_files_after_loss(&group(), table).await.expect("a listing"), "only an orphan");
    }
}

/// The backup has versions 0 to 5. The table was restored to version 2, has gone on from there, and then the backup is copied over it.
#[tokio::test]
async fn an_old_version_with_only_the_commits_of_a_backup_must_be_refused() {
    let (warehouse, _) = warehouse_with(Settings { checkpoint_interval: 10, ..Settings::default() }).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let (store, path) =
        (table.delta().object_store(), |version: u64| Path::from(format!("_delta_log/{version:020}.json")));
    for commit in 0..5 {
        flush(&mut table, 2 * commit).await;
    }
    let mut backup = Vec::new();
    for version in 3..=5 {
        backup.push((version, store.get(&path(version)).await.expect("a commit").bytes().await.expect("its bytes")));
        store.delete(&path(version)).await.expect("a deletion");
    }
    let mut table = warehouse.table(&group()).await.expect("the restored table");
    for commit in 2..140 {
        flush(&mut table, 2 * commit).await;
        table.refresh().await.expect("the newest version");
        table.checkpoint_if_due().await.expect("a checkpoint");
    }
    for version in [0, 2, 3, 5, 8] {
        table.as_of(AsOf::Version(version)).await.expect("a version of an intact log");
    }
    for (version, commit) in backup {
        store.put(&path(version), commit.into()).await.expect("a put");
    }
    for version in [3, 4, 5, 9] {
        let read = table.as_of(AsOf::Version(version)).await;
        assert!(matches!(read, Err(Error::VersionReplaced { .. })), "version {version}: {read:?}");
    }
    table.as_of(AsOf::Version(11)).await.expect("a version after the next checkpoint");
}
