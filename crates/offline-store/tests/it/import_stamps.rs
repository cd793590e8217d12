//! Import stamps: the write stamps of rows in files that other programs wrote.

use std::sync::Arc;

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use deltalake_core::kernel::{Action, Add};
use granary_offline_store::{ImportSummary, OfflineTable, RejectedFiles};
use granary_types::WriteStamp;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::external_files::{from_spark, import_files, parquet, put, text};
use crate::support::{append, commit, group, memory_warehouse, simple, stream};

/// A write stamp as far ahead of the clock as a write time may be.
fn ahead() -> WriteStamp {
    let now = chrono::Utc::now() + chrono::Duration::seconds(50);
    WriteStamp(u64::try_from(now.timestamp_micros()).expect("after 1970") * 1_000 + 999)
}

/// Commits files without tags, as other Delta writers did under version 0.1.0.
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
    let stamps = table.import_stamps().expect("stamps");
    let (first, second) = (stamps["b.parquet"], stamps["a.parquet"]);
    assert!(stamps.len() == 2 && latest < first && first < second, "{latest} {stamps:?}: the later file is later");
    assert!(stamps.values().all(|stamp| stamp.0.is_multiple_of(1_000)), "{stamps:?}");

    put(&table, "c.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(table.import_stamps().expect("stamps")["c.parquet"] > second);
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
    let stamps = table.import_stamps().expect("stamps");
    deltalake_core::checkpoints::create_checkpoint(table.delta(), None).await.expect("a checkpoint");
    for version in 0..table.version() {
        let commit = Path::from(format!("_delta_log/{version:020}.json"));
        table.delta().log_store().object_store(None).delete(&commit).await.expect("deleted");
    }
    let reopened = warehouse.table(&group).await.expect("a table");
    assert_eq!((reopened.import_stamps().expect("stamps"), stamps.len()), (stamps.clone(), 1));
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
    assert_eq!(table.import_stamps().expect("stamps")["others.parquet"], expected);

    put(&table, "new.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(table.import_stamps().expect("stamps")["new.parquet"] > latest);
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
