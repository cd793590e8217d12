//! Import stamps: the write stamps of rows in files that other programs wrote.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use deltalake_core::kernel::{Action, Add};
use deltalake_core::protocol::DeltaOperation;
use granary_offline_store::{Error, ImportSummary, OfflineTable, RejectedFiles};
use granary_types::WriteStamp;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::external_files::{from_spark, import_files, parquet, put, text};
use crate::support::{append, commit, commit_as, group, memory_warehouse, query, simple, stream};

/// A write stamp as far ahead of the clock as a write time may be.
fn ahead() -> WriteStamp {
    let now = chrono::Utc::now() + chrono::Duration::seconds(50);
    WriteStamp(u64::try_from(now.timestamp_micros()).expect("after 1970") * 1_000 + 999)
}

/// Commits files without tags, as other Delta writers do.
async fn commit_untagged(table: &mut OfflineTable, files: impl IntoIterator<Item = Add>) {
    let add = |add| Action::Add(Add { tags: None, data_change: true, ..add });
    commit(table, files.into_iter().map(add).collect()).await;
}

#[tokio::test]
async fn import_stamps_are_later_than_all_write_stamps_in_the_table() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    let mut row = simple(&group, stream(1), 1, "a", 8);
    row.stamp = ahead();
    let latest = row.stamp;
    append(&mut table, 0, vec![row]).await.expect("a commit");
    for path in ["b.parquet", "a.parquet"] {
        put(&table, path, from_spark(&["a"])).await;
    }
    import_files(&mut table, &mut RejectedFiles::default()).await;
    let stamps = table.import_stamps().await.expect("stamps");
    let (first, second) = (stamps["b.parquet"], stamps["a.parquet"]);
    assert!(stamps.len() == 2 && latest < first && first < second, "{latest} {stamps:?}: the later file is later");
    assert!(stamps.values().all(|stamp| stamp.0.is_multiple_of(1_000)), "{stamps:?}");

    put(&table, "c.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(table.import_stamps().await.expect("stamps")["c.parquet"] > second);
}

#[tokio::test]
async fn import_stamps_survive_in_checkpoints() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    put(&table, "a.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    append(&mut table, 0, vec![simple(&group, stream(1), 1, "a", 8)]).await.expect("a commit");
    table.refresh().await.expect("newest");
    let stamps = table.import_stamps().await.expect("stamps");
    deltalake_core::checkpoints::create_checkpoint(table.delta(), None).await.expect("a checkpoint");
    for version in 0..table.version() {
        let commit = Path::from(format!("_delta_log/{version:020}.json"));
        table.delta().log_store().object_store(None).delete(&commit).await.expect("deleted");
    }
    let reopened = warehouse.table(&group).await.expect("a table");
    assert_eq!((reopened.import_stamps().await.expect("stamps"), stamps.len()), (stamps.clone(), 1));
}

#[tokio::test]
async fn stamps_without_tags_are_read_from_the_files() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    let mut row = simple(&group, stream(1), 1, "a", 8);
    row.stamp = ahead();
    let latest = row.stamp;
    let file = table.write_files(vec![row]).await.expect("files").remove(0);
    let stats = r#"{"numRecords":1,"minValues":{"granary_event_time":"2024-01-31T08:30:00.000Z"}}"#;
    let size = i64::try_from(file.size).expect("small");
    let own = Add { path: file.path, size, stats: Some(stats.to_owned()), ..Add::default() };
    let bytes = from_spark(&["a"]);
    let size = i64::try_from(bytes.len()).expect("small");
    put(&table, "others.parquet", bytes).await;
    let modified = 1_700_000_000_123;
    let others = Add { path: "others.parquet".into(), size, modification_time: modified, ..Add::default() };
    commit_untagged(&mut table, [own, others]).await;
    let expected = WriteStamp(1_700_000_000_123_000_000);
    assert_eq!(table.import_stamps().await.expect("stamps")["others.parquet"], expected);

    put(&table, "new.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(table.import_stamps().await.expect("stamps")["new.parquet"] > latest);
}

#[tokio::test]
async fn a_file_waits_until_the_clock_has_reached_its_write_times() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let (latest, mut rejected) = (ahead(), RejectedFiles::default());
    let written = TimestampMicrosecondArray::from(vec![latest.micros()]).with_timezone("UTC");
    let bytes = parquet(vec![
        ("id", text(&["a"])),
        ("at", text(&["2024-01-31T08:00:00Z"])),
        ("write_time", Arc::new(written) as ArrayRef),
    ]);
    put(&table, "a.parquet", bytes).await;
    assert_eq!(import_files(&mut table, &mut rejected).await, ImportSummary::default(), "neither imported nor refused");
    put(&table, "a.parquet", from_spark(&["a"])).await;
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["a.parquet"]);
}

/// Replaces files, as `DELETE` and `OPTIMIZE` of other programs do.
async fn rewrite(table: &mut OfflineTable, from: &[&str], to: &str, data_change: bool) {
    let bytes = from_spark(&["a"]);
    let size = i64::try_from(bytes.len()).expect("small");
    put(table, to, bytes).await;
    let modification_time = chrono::Utc::now().timestamp_millis() + 3_600_000;
    let add = Add { path: to.to_owned(), size, modification_time, data_change, ..Add::default() };
    let files = table.delta().snapshot().expect("loaded").log_data();
    let removed = files.iter().filter(|file| from.contains(&&*file.path()));
    let mut actions: Vec<Action> = removed.map(|file| Action::Remove(file.remove_action(data_change))).collect();
    assert_eq!(actions.len(), from.len());
    actions.push(Action::Add(add));
    commit_as(table, DeltaOperation::Delete { predicate: None }, actions).await;
}

#[tokio::test]
async fn rewritten_files_keep_the_latest_import_stamp_of_the_replaced_files() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    let mut rejected = RejectedFiles::default();
    for path in ["a.parquet", "b.parquet", "c.parquet"] {
        put(&table, path, from_spark(&["a"])).await;
        import_files(&mut table, &mut rejected).await;
    }
    let imported = table.import_stamps().await.expect("stamps");
    append(&mut table, 0, vec![simple(&group, stream(1), 1, "a", 8)]).await.expect("a commit");
    table.refresh().await.expect("newest");
    rewrite(&mut table, &["a.parquet"], "part-1.parquet", true).await;
    rewrite(&mut table, &["part-1.parquet", "b.parquet"], "part-2.parquet", false).await;
    let expected = HashMap::from([
        ("part-2.parquet".to_owned(), imported["b.parquet"]),
        ("c.parquet".to_owned(), imported["c.parquet"]),
    ]);
    assert_eq!(*table.import_stamps().await.expect("stamps"), expected, "before the next scan");
    let fresh = warehouse.table(&group).await.expect("a table");
    assert_eq!(*fresh.import_stamps().await.expect("stamps"), expected, "for a new handle");
    assert!(matches!(fresh.check_imports().await, Err(Error::ImportsMixed { path }) if path == "part-2.parquet"));

    import_files(&mut table, &mut rejected).await;
    table.check_imports().await.expect("the mixed file was copied");
    let rows =
        query(&mut table, "SELECT granary_write_stamp FROM t WHERE granary_write_stamp = 1706688000000000000").await;
    assert_eq!(rows.iter().map(|batch| batch.num_rows()).sum::<usize>(), 1, "with the row's own write time");
    rewrite(&mut table, &["c.parquet"], "part-3.parquet", true).await;
    table.check_imports().await.expect("it has one origin");
    import_files(&mut table, &mut rejected).await;
    rewrite(&mut table, &["part-3.parquet"], "part-4.parquet", true).await;
    let expected = HashMap::from([("part-4.parquet".to_owned(), imported["c.parquet"])]);
    assert_eq!(*table.import_stamps().await.expect("stamps"), expected, "from the tags");
    import_files(&mut table, &mut rejected).await;
    let version = table.version();
    assert!(import_files(&mut table, &mut rejected).await.removed.is_empty() && table.version() == version);
}
