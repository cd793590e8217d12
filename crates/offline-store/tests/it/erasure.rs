//! An erasure meets other writers of the table: flushes, rewrites and loads that began before it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, StringArray, new_null_array};
use futures::TryStreamExt;
use granary_offline_store::{
    AsOf, Error, Load, LoadOutcome, LoadRecord, LoadRows, LoadState, LoadedFile, OfflineTable, OptimizeScope,
    RejectedFiles, Settings,
};
use granary_test_object_store::{ALWAYS, Fault, FaultyStore, Request, is_commit};
use granary_types::WriteStamp;
use object_store::ObjectStore;

use crate::external_files::{from_spark, import_files, put};
use crate::optimize::{flush, six_files, warehouse_with};
use crate::support::{append, at, group, memory_warehouse, sequences, simple, stream, warehouse};

/// The record of the events 3 and 4 in [`six_files`].
const ERASED: &str = "r97";

async fn erase(table: &mut OfflineTable, before: WriteStamp) -> u64 {
    table.erase(&[(ERASED.to_owned(), before)]).await.expect("an erasure").rows
}

fn record() -> LoadRecord {
    LoadRecord {
        state: LoadState::CompleteOffline,
        files: vec![LoadedFile::default()],
        fingerprint: None,
        again: false,
        compared_until: None,
    }
}

async fn load_of_the_record(table: &OfflineTable) -> Load {
    const TIME: &str = "2024-01-31T08:00:00Z";
    let (group, schema) = (table.group(), table.schema());
    let column = |index: usize| -> ArrayRef {
        match index {
            _ if index == usize::from(group.record_identifier.0) => Arc::new(StringArray::from(vec![ERASED])),
            _ if index == usize::from(group.event_time.0) => Arc::new(StringArray::from(vec![TIME])),
            _ => new_null_array(schema.field(index).data_type(), 1),
        }
    };
    let mut load = table.begin_load("one", None, (false, None), 0).await.expect("a load");
    let features = (0..group.schema.features().len()).map(column).collect();
    load.write(&LoadRows { features, event_times: vec![at(TIME)] }).await.expect("rows");
    load
}

#[tokio::test]
async fn events_after_the_erasure_stay() {
    let mut table = six_files(&memory_warehouse().await).await;
    let mut later = simple(&group(), stream(1), 7, ERASED, 8);
    later.stamp = WriteStamp(u64::MAX / 4 + 1);
    append(&mut table, 6, vec![later]).await.expect("a commit");
    assert_eq!(erase(&mut table, WriteStamp(u64::MAX / 4)).await, 2);
    assert_eq!(sequences(&mut table).await, [1, 2, 5, 6, 7]);
    assert_eq!(erase(&mut table, WriteStamp(u64::MAX / 4)).await, 0);
}

#[tokio::test]
async fn a_rewrite_that_began_before_cannot_bring_the_record_back() {
    let warehouse = memory_warehouse().await;
    let mut table = six_files(&warehouse).await;
    let (mut rewriter, plan) = (table.clone(), table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan"));
    assert_eq!(erase(&mut table, WriteStamp(u64::MAX)).await, 2);
    rewriter.optimize(&plan, &|_| true).await.expect_err("its files are gone");

    let mut table = warehouse.table(&group()).await.expect("the table");
    flush(&mut table, 6).await;
    assert_eq!(sequences(&mut table).await, [1, 2, 5, 6, 7, 8], "the offsets have survived the log");
    let earlier = table.as_of(AsOf::Version(1)).await;
    assert!(matches!(earlier, Err(Error::VersionErased { .. })), "{earlier:?}");
}

#[tokio::test]
async fn a_reader_whose_log_is_deleted_must_be_told_to_open_the_table_again() {
    let warehouse = memory_warehouse().await;
    let mut table = six_files(&warehouse).await;
    let mut reader = warehouse.table(&group()).await.expect("the table");
    erase(&mut table, WriteStamp(u64::MAX)).await;
    assert_eq!(reader.last_erasure().await.expect("that of its own version"), None);
    let read = reader.refresh().await;
    assert!(matches!(read, Err(Error::LogReplaced { .. })), "{read:?}");
}

#[tokio::test]
async fn a_table_must_open_although_a_file_of_its_log_vanishes_while_it_is_read() {
    let store = FaultyStore::default();
    let warehouse = warehouse(Arc::new(store.clone())).await;
    let version = six_files(&warehouse).await.version();
    store.inject(Fault::LoseRequest, |request, path| request == Request::Get && path.ends_with("01.json"), 0..1);
    assert_eq!(warehouse.table(&group()).await.expect("the table").version(), version);
    assert_eq!(*store.faults.borrow(), 1);
}

#[tokio::test]
async fn a_load_is_committed_once_and_not_across_an_erasure() {
    let warehouse = memory_warehouse().await;
    let mut table = six_files(&warehouse).await;
    let outdated = load_of_the_record(&table).await;
    erase(&mut table, WriteStamp(u64::MAX)).await;
    outdated.commit(record()).await.expect_err("its files may have been deleted");

    let mut table = warehouse.table(&group()).await.expect("the table");
    let (first, second) = (load_of_the_record(&table).await, load_of_the_record(&table).await);
    assert_eq!(first.commit(record()).await.expect("a commit"), LoadOutcome::Committed);
    assert_eq!(second.commit(record()).await.expect("no commit"), LoadOutcome::Overtaken);
    assert_eq!(erase(&mut table, WriteStamp(0)).await, 1, "loaded rows are erased whatever their stamp is");
    let mut table = warehouse.table(&group()).await.expect("the table");
    assert!(
        table.load_history().await.expect("a history").find("one").is_some(),
        "or a repetition would restore the rows"
    );
}

#[tokio::test]
async fn a_load_may_take_hours_but_not_until_a_vacuum_could_delete_its_files() {
    let (warehouse, time) = warehouse_with(Settings::default()).await;
    let table = six_files(&warehouse).await;
    let too_slow = load_of_the_record(&table).await;
    time.skip(Duration::from_hours(2));
    let slow = load_of_the_record(&table).await;
    time.skip(Duration::from_hours(11));
    let refused = too_slow.commit(record()).await;
    assert!(matches!(refused, Err(Error::LoadOutdated { .. })), "{refused:?}");
    assert_eq!(slow.commit(record()).await.expect("a commit"), LoadOutcome::Committed);
}

#[tokio::test]
async fn the_files_of_a_load_that_is_killed_after_an_erasure_are_deleted_by_the_next_scan() {
    let store = FaultyStore::default();
    let warehouse = warehouse(Arc::new(store.clone())).await;
    let (mut table, mut rejected) = (six_files(&warehouse).await, RejectedFiles::default());
    let files = async || {
        let paths: Vec<String> =
            store.list(None).map_ok(|file| file.location.into()).try_collect().await.expect("paths");
        paths.into_iter().filter(|path| path.contains("/year=")).collect::<BTreeSet<_>>()
    };
    let fenced = load_of_the_record(&table).await;
    erase(&mut table, WriteStamp(u64::MAX)).await;
    let plan = table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan");
    table.optimize(&plan, &|_| true).await.expect("files of the erasure's version leave the table");

    // Both loads write their files. They neither commit them nor clean up, as if they were killed.
    store.inject(Fault::LoseRequest, |request, path| request == Request::Delete || is_commit(request, path), ALWAYS);
    load_of_the_record(&table).await.commit(record()).await.expect_err("its commit is lost");
    let kept = files().await;
    fenced.commit(record()).await.expect_err("it began before the erasure");
    store.heal();
    assert_eq!(files().await.len(), kept.len() + 1);
    import_files(&mut table, &mut rejected).await;
    assert_eq!(files().await, kept);
}

/// Each new fingerprint rebuilds the views of the group.
#[tokio::test]
async fn loads_imports_and_erasures_change_the_fingerprint_but_flushes_and_the_retention_do_not() {
    let warehouse = memory_warehouse().await;
    let mut table = six_files(&warehouse).await;
    let mut seen = BTreeSet::from([table.fingerprint().await.expect("a fingerprint")]);
    let mut has_changed = async |table: &mut OfflineTable| {
        *table = warehouse.table(&group()).await.expect("the table");
        seen.insert(table.fingerprint().await.expect("a fingerprint"))
    };
    load_of_the_record(&table).await.commit(record()).await.expect("a commit");
    assert!(has_changed(&mut table).await, "a load");
    put(&table, "part-1.parquet", from_spark(&["imported"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(has_changed(&mut table).await, "an import");
    erase(&mut table, WriteStamp(u64::MAX)).await;
    assert!(has_changed(&mut table).await, "an erasure");

    flush(&mut table, 6).await;
    assert!(!has_changed(&mut table).await, "a flush");
    table.set_retention(Duration::from_hours(24)).await.expect("a retention");
    assert!(table.apply_retention().await.expect("is applied") > 0, "the rows are from 2024");
    assert!(!has_changed(&mut table).await, "the retention");
    table.note_reload().await.expect("is noted");
    assert!(has_changed(&mut table).await, "a declared reload");
}
