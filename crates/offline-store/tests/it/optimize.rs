//! An optimization loses and doubles no row, whatever else happens to the table. A vacuum deletes only what no one needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use futures::TryStreamExt;
use granary_offline_store::{
    Error, OfflineTable, OptimizeScope, OptimizeSummary, Options, RejectedFiles, Settings, Warehouse, is_data_file,
};
use granary_runtime::{Clock, Rng, Runtime};
use granary_test_object_store::{Fault, FaultyStore, is_commit};
use granary_types::{FeatureGroup, FeatureType};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use url::Url;

use crate::external_files::{self, from_spark, import_files, parquet, text};
use crate::support::{
    append, group, group_of, memory_warehouse, put, query, sequences, set_property, simple, stream, warehouse,
};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// The system's time, and as many seconds more as a test has skipped.
#[derive(Debug)]
pub(crate) struct TestTime(Runtime, AtomicU64);

impl TestTime {
    pub(crate) fn skip(&self, time: Duration) {
        self.1.fetch_add(time.as_secs(), Ordering::SeqCst);
    }
}

impl Clock for TestTime {
    fn now_nanos(&self) -> u64 {
        self.0.now_nanos() + self.1.load(Ordering::SeqCst) * 1_000_000_000
    }
}

impl Rng for TestTime {
    fn next_u128(&self) -> u128 {
        self.0.random_id()
    }
}

async fn warehouse_with_time() -> (Warehouse, Arc<TestTime>) {
    warehouse_with(Settings::default()).await
}

pub(crate) async fn warehouse_with(settings: Settings) -> (Warehouse, Arc<TestTime>) {
    let time = Arc::new(TestTime(Runtime::system(), AtomicU64::new(0)));
    let options = Options { runtime: Runtime::new(time.clone(), time.clone()), settings, ..Options::default() };
    let root = Url::parse("memory:///warehouse").expect("a URL");
    (Warehouse::with_store(Arc::new(InMemory::new()), root, options).await.expect("a warehouse"), time)
}

/// Flushes the next two events after `offset`: one into the directory of 8 o'clock, and one into that of 9.
pub(crate) async fn flush(table: &mut OfflineTable, offset: u64) {
    let (group, id) = (Arc::clone(table.group()), format!("r{}", 99 - offset.cast_signed()));
    let rows = vec![simple(&group, stream(1), offset + 1, &id, 8), simple(&group, stream(1), offset + 2, &id, 9)];
    append(table, offset, rows).await.expect("a commit");
}

/// A table with the events 1 to 6, in three files in each of two directories.
pub(crate) async fn six_files(warehouse: &Warehouse) -> OfflineTable {
    let mut table = warehouse.table(&group()).await.expect("a table");
    for offset in [0, 2, 4] {
        flush(&mut table, offset).await;
    }
    table.refresh().await.expect("the newest version");
    table
}

pub(crate) async fn rewrite(table: &mut OfflineTable) -> Result<OptimizeSummary, Error> {
    let plan = table.plan_optimize(OptimizeScope::SmallFiles)?;
    table.optimize(&plan, &|_| true).await
}

async fn all_rows(table: &mut OfflineTable) -> RecordBatch {
    let batches = query(table, "SELECT * FROM t ORDER BY granary_sequence, id").await;
    concat_batches(&batches[0].schema(), &batches).expect("one schema")
}

/// Returns the number of deleted files.
async fn vacuum(table: &mut OfflineTable, grace: Option<Duration>) -> usize {
    let (plan, before) = (table.plan_vacuum(grace).await.expect("a plan"), stored_files(table).await);
    let planned = plan.file_count();
    table.vacuum(plan).await.expect("a vacuum");
    assert_eq!(stored_files(table).await, before - planned);
    planned
}

async fn stored_files(table: &OfflineTable) -> usize {
    let listed: Vec<_> = table.delta().object_store().list(None).try_collect().await.expect("a listing");
    listed.iter().filter(|file| is_data_file(file.location.as_ref())).count()
}

fn with_format(mut group: FeatureGroup, format: Option<&str>) -> Arc<FeatureGroup> {
    group.offline.as_mut().expect("offline").table_format = format.map(str::to_owned);
    Arc::new(group)
}

#[tokio::test]
pub(crate) async fn rewrite_must_keep_all_values_and_sort_them() {
    use FeatureType::{Integral, String};
    let features = [("id", String, false), ("at", String, false), ("tags", String, true), ("added", Integral, false)];
    for format in [None, Some("Iceberg")] {
        let [old, new] =
            [(1, 3), (2, 4)].map(|(version, count)| with_format(group_of(version, &features[..count]), format));
        let mut table = memory_warehouse().await.table(&old).await.expect("a table");
        let at = |minute| format!("2024-01-31T08:{minute}:00.000000001Z");
        let first = put(&old, stream(1), 1, &[("id", "b"), ("at", &at(30)), ("tags", "x|y")]);
        append(&mut table, 0, vec![first]).await.expect("a commit");
        table.evolve_schema(&new).await.expect("a column");
        let row = |sequence, id| put(&new, stream(1), sequence, &[("id", id), ("at", &at(10)), ("added", "7")]);
        append(&mut table, 1, vec![row(2, "c"), row(3, "b"), row(4, "a")]).await.expect("a commit");
        let other = parquet(vec![("id", text(&["z"])), ("at", text(&[&at(20)]))]);
        external_files::put(&table, "other.parquet", other).await;
        assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.files.len(), 1);
        let before = all_rows(&mut table).await;

        assert_eq!(
            rewrite(&mut table).await.expect("an optimization"),
            OptimizeSummary { removed_files: 2, added_files: 1 }
        );
        assert!(import_files(&mut table, &mut RejectedFiles::default()).await.files.is_empty());
        assert_eq!(all_rows(&mut table).await, before);
        assert_eq!(table.offsets(&[stream(1)]).await.expect("offsets")[&stream(1)], 4);
        assert_eq!(table.import_stamps().expect("stamps").keys().collect::<Vec<_>>(), ["other.parquet"]);
        assert_eq!(table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan").small_files(), 0);

        let paths =
            table.delta().snapshot().expect("loaded").log_data().into_iter().map(|file| file.object_store_path());
        let path = paths.into_iter().find(|path| path.as_ref() != "other.parquet").expect("the new file");
        let directory = if format.is_some() { "/at_trunc=2024-01-31/" } else { "year=2024/month=01/day=31/hour=08/" };
        assert!(path.as_ref().contains(&format!("{directory}20240131T083000Z_")), "{path}");
        let bytes = table.delta().object_store().get(&path).await.expect("a file").bytes().await.expect("its bytes");
        let reader = ParquetRecordBatchReaderBuilder::try_new(bytes).expect("Parquet");
        let bloom = reader.get_row_group_column_bloom_filter(0, 0).expect("readable").expect("a Bloom filter");
        assert!(bloom.check("a") && !bloom.check("absent"));
        let rows = reader.build().expect("a reader").next().expect("a batch").expect("rows");
        let texts = |column: usize| rows.column(column).as_string::<i32>().iter().flatten().collect::<Vec<_>>();
        assert_eq!(texts(0), ["a", "b", "b", "c"]);
        assert_eq!(texts(1), [at(10), at(10), at(30), at(10)]);
    }
}

#[tokio::test]
pub(crate) async fn rewrites_and_flushes_at_the_same_time_must_keep_each_event_once() {
    let warehouse = memory_warehouse().await;
    let mut writer = six_files(&warehouse).await;
    let (mut one, mut other) = (writer.clone(), writer.clone());
    for offset in (6..20).step_by(2) {
        let (first, second, ()) = tokio::join!(rewrite(&mut one), rewrite(&mut other), flush(&mut writer, offset));
        first.and(second).expect("two optimizations");
        assert_eq!(sequences(&mut writer).await, (1..=offset.cast_signed() + 2).collect::<Vec<_>>());
        one.refresh().await.expect("the newest version");
    }
    assert_eq!(
        one.plan_optimize(OptimizeScope::SmallFiles).expect("a plan").table_files,
        4,
        "in each directory, a rewritten file and a new one"
    );
}

#[tokio::test]
async fn an_optimization_changes_no_data_for_streaming_readers_and_its_files_have_their_version() {
    let mut table = six_files(&memory_warehouse().await).await;
    rewrite(&mut table).await.expect("an optimization");
    let commit = table.delta().log_store().read_commit_entry(table.version()).await.expect("a log").expect("a commit");
    let text = String::from_utf8_lossy(&commit);
    assert_eq!((text.matches(r#""dataChange":false"#).count(), text.contains(r#""dataChange":true"#)), (8, false));
    assert_eq!(text.matches(&format!(r#""granary.addedIn":"{}""#, table.version())).count(), 2);
}

#[tokio::test]
async fn commit_with_a_lost_request_or_response_must_keep_each_event_once() {
    for fault in [Fault::LoseRequest, Fault::LoseResponse, Fault::Twin] {
        let store = FaultyStore::default();
        let mut table = six_files(&warehouse(Arc::new(store.clone())).await).await;
        store.inject(fault, is_commit, 0..1);
        assert_eq!(rewrite(&mut table).await.is_ok(), fault == Fault::Twin);
        assert_eq!(sequences(&mut table).await, [1, 2, 3, 4, 5, 6]);
        rewrite(&mut table).await.expect("a second optimization");
        assert_eq!(sequences(&mut table).await, [1, 2, 3, 4, 5, 6]);
        assert_eq!(table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan").table_files, 2);
    }
}

#[tokio::test]
pub(crate) async fn rewrite_that_was_paused_must_not_commit_files_that_a_vacuum_may_delete() {
    let (warehouse, time) = warehouse_with_time().await;
    let mut table = six_files(&warehouse).await;
    let plan = table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan");
    assert_eq!(
        table
            .optimize(&plan, &|_| {
                time.skip(2 * HOUR);
                true
            })
            .await
            .expect("no commit"),
        OptimizeSummary::default()
    );
    assert_eq!(table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan").table_files, 6);
}

#[tokio::test]
async fn file_that_is_too_large_in_memory_must_not_stop_the_rewrite_of_others() {
    let settings = Settings { optimize_memory_bytes: 4 << 20, ..Settings::default() };
    let (root, options) =
        (Url::parse("memory:///warehouse").expect("a URL"), Options { settings, ..Options::default() });
    let mut table =
        six_files(&Warehouse::with_store(Arc::new(InMemory::new()), root, options).await.expect("a warehouse")).await;
    let (group, tags) = (group(), "x".repeat(100_000));
    let row =
        |sequence| put(&group, stream(1), sequence, &[("id", "a"), ("at", "2024-01-31T08:00:00Z"), ("tags", &tags)]);
    append(&mut table, 6, (7..=56).map(row).collect()).await.expect("a commit");
    table.refresh().await.expect("the newest version");
    assert_eq!(
        rewrite(&mut table).await.expect("an optimization"),
        OptimizeSummary { removed_files: 6, added_files: 2 }
    );
    assert_eq!(sequences(&mut table).await, (1..=56).collect::<Vec<_>>());
}

#[tokio::test]
async fn vacuum_must_keep_the_files_of_a_rewrite_whose_commit_was_lost() {
    let (warehouse, time) = warehouse_with_time().await;
    let mut table = six_files(&warehouse).await;
    rewrite(&mut table).await.expect("an optimization");
    time.skip(8 * DAY);
    assert_eq!(vacuum(&mut table, None).await, 6);
    let commit = format!("_delta_log/{:020}.json", table.version()).into();
    table.delta().object_store().delete(&commit).await.expect("it is lost");
    let mut table = warehouse.table(&group()).await.expect("the version before");
    let refused = table.plan_vacuum(None).await.expect_err("the new files are the only copy");
    assert!(matches!(refused, Error::FileMissing { .. }), "{refused}");
}

#[tokio::test]
async fn vacuum_must_delete_only_old_files_of_granary_that_the_table_does_not_have() {
    let (warehouse, time) = warehouse_with_time().await;
    let mut table = six_files(&warehouse).await;
    let orphan = table.write_files(vec![simple(&group(), stream(1), 7, "orphan", 8)]).await.expect("a file").remove(0);
    let backup = format!("backup/{}", orphan.path).into();
    table.delta().object_store().copy(&orphan.path.into(), &backup).await.expect("a copy");
    let like_ours = "year=2024/month=01/day=31/hour=08/20240131T083000Z_LikeSageMakers16.parquet";
    external_files::put(&table, like_ours, from_spark(&["z"])).await;
    // The files are old, but the grace counts from their removal.
    time.skip(3 * DAY);
    rewrite(&mut table).await.expect("an optimization");
    assert_eq!((vacuum(&mut table, None).await, vacuum(&mut table, Some(HOUR)).await), (0, 0));
    time.skip(HOUR);
    assert_eq!((vacuum(&mut table, None).await, vacuum(&mut table, Some(HOUR)).await), (0, 6));
    time.skip(4 * DAY);
    assert_eq!(vacuum(&mut table, None).await, 1, "the orphan");
    assert_eq!(stored_files(&table).await, 4);
    assert_eq!(sequences(&mut table).await, [1, 2, 3, 4, 5, 6]);
}

#[tokio::test]
async fn vacuum_must_keep_new_orphans_and_refuse_a_grace_that_the_log_cannot_keep() {
    let mut table = six_files(&memory_warehouse().await).await;
    let refused = table.plan_vacuum(Some(8 * DAY)).await.expect_err("the log forgets after a week");
    assert!(matches!(refused, Error::GraceTooLong { seconds: 604_800 }), "{refused}");
    set_property(&mut table, "delta.deletedFileRetentionDuration", Some("interval 0 seconds")).await;
    table.write_files(vec![simple(&group(), stream(1), 7, "about to be committed", 8)]).await.expect("a file");
    assert_eq!(vacuum(&mut table, None).await, 0);
}
