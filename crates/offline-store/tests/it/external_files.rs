//! Importing files that other programs wrote into a table's directory.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, DictionaryArray, Float64Array, Int32Array, Int64Array, ListArray, RecordBatch, StringArray,
    StringViewArray, TimestampNanosecondArray,
};
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema};
use bytes::Bytes;
use deltalake_core::datafusion::prelude::{col, lit};
use deltalake_core::kernel::Action;
use deltalake_core::logstore::get_actions;
use granary_offline_store::{
    Error, ImportSummary, OfflineTable, OptimizeScope, Options, RejectedFiles, RemainingFile, Settings, TableState,
    Warehouse,
};
use granary_test_object_store::{Fault, FaultyStore, is_commit};
use granary_types::{FeatureGroup, FeatureType, WriteStamp};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};

use crate::support::{append, group, group_of, memory_warehouse, query, simple, stream, warehouse};

pub(crate) fn parquet(columns: Vec<(&str, ArrayRef)>) -> Bytes {
    written(&RecordBatch::try_from_iter(columns).expect("a batch"))
}

fn written(batch: &RecordBatch) -> Bytes {
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).expect("a writer");
    writer.write(batch).expect("written");
    writer.into_inner().expect("a file").into()
}

pub(crate) fn text(values: &[&str]) -> ArrayRef {
    Arc::new(StringArray::from(values.to_vec()))
}

/// A file as Spark writes it: no provenance, nanoseconds, narrow integers, a column that can be no feature, and a
/// missing column.
pub(crate) fn from_spark(ids: &[&str]) -> Bytes {
    let written = TimestampNanosecondArray::from(vec![1_706_688_000_000_000_000; ids.len()]).with_timezone("UTC");
    let ages: Vec<i32> = ids.iter().zip(30..).map(|(_, age)| age).collect();
    parquet(vec![
        ("id", text(ids)),
        ("at", text(&vec!["2024-01-31T08:00:00Z"; ids.len()])),
        ("age", Arc::new(Int32Array::from(ages))),
        ("_unknown", text(&vec!["x"; ids.len()])),
        ("write_time", Arc::new(written)),
    ])
}

pub(crate) async fn put(table: &OfflineTable, path: &str, bytes: Bytes) {
    table.delta().log_store().object_store(None).put(&Path::from(path), bytes.into()).await.expect("put");
}

pub(crate) async fn import_files(table: &mut OfflineTable, rejected: &mut RejectedFiles) -> ImportSummary {
    table.import_external_files(rejected).await.expect("imported")
}

async fn ages(table: &mut OfflineTable) -> Vec<i64> {
    let batches = query(table, "SELECT age FROM t WHERE age IS NOT NULL ORDER BY age").await;
    batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec()).collect()
}

#[tokio::test]
async fn a_file_is_refused_if_a_row_group_with_its_largest_pages_does_not_fit_into_memory() {
    let settings = Settings { import_memory_bytes: 4 << 20, ..Settings::default() };
    let directory = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", directory.path().display());
    let warehouse = Warehouse::open(&url, Options { settings, ..Options::default() }).await;
    let mut table = warehouse.expect("a warehouse").table(&group()).await.expect("a table");
    let file = |rows: usize, value_len: usize, properties: WriterPropertiesBuilder| {
        let (at, value) = ("2024-01-31T08:00:00Z", "x".repeat(value_len));
        let columns = [("id", "a"), ("at", at), ("_text", &value)].map(|(name, it)| (name, text(&vec![it; rows])));
        let batch = RecordBatch::try_from_iter(columns).expect("a batch");
        let properties = properties.set_write_batch_size(10).build();
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).expect("a writer");
        writer.write(&batch).expect("written");
        Bytes::from(writer.into_inner().expect("a file"))
    };
    let plain = || WriterProperties::builder().set_dictionary_enabled(false);
    let compressed = || plain().set_compression(Compression::ZSTD(Default::default()));
    let list = ListArray::from_iter_primitive::<Int32Type, _, _>([Some(vec![Some(0); 400_000])]);
    for (path, bytes) in [
        ("long-list", parquet(vec![("_list", Arc::new(list))])),
        ("small-pages", file(6_000, 1_000, compressed())),
        ("small-row-groups", file(6_000, 1_000, plain().set_max_row_group_row_count(Some(1_000)))),
        ("large-page", file(6_000, 1_000, compressed().set_data_page_size_limit(3 << 20))),
        ("large-row-group", file(6_000, 1_000, plain())),
        ("long-value", file(20, 400_000, WriterProperties::builder())),
    ] {
        put(&table, &format!("{path}.parquet"), bytes).await;
    }
    let mut summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    summary.files.sort();
    summary.refused.sort();
    assert_eq!(summary.files, ["small-pages.parquet", "small-row-groups.parquet"]);
    let reasons: Vec<_> = summary.refused.iter().filter_map(|(_, reason)| reason.split(": write").next()).collect();
    let too_large = "a row group of 6000 rows takes more than 4 MiB in memory";
    let long_list = "column \"_list.list.item\" has lists of 400000 elements, which no record can hold";
    assert_eq!(
        reasons,
        [too_large, too_large, long_list, "column \"_text\": a record has at most 358400 bytes, got 400000"]
    );
}

#[tokio::test]
async fn an_external_file_is_imported_once() {
    let warehouse = memory_warehouse().await;
    let group = group();
    assert!(!warehouse.has_files(&group).await.expect("listed"));
    let mut table = warehouse.table(&group).await.expect("a table");
    assert!(!warehouse.has_files(&group).await.expect("listed"), "a log is no data");
    let rows = vec![simple(&group, stream(1), 1, "ours", 8)];
    append(&mut table, 0, rows).await.expect("a commit");
    let path = "year=2024/month=01/day=31/hour=08/part-00000-aa.c000.snappy.parquet";
    put(&table, path, from_spark(&["x", "y"])).await;
    put(&table, "_temporary/0/part-1.parquet", from_spark(&["hidden"])).await;
    put(&table, "_SUCCESS", Bytes::new()).await;
    assert!(warehouse.has_files(&group).await.expect("listed"));

    let mut rejected = RejectedFiles::default();
    let summary = import_files(&mut table, &mut rejected).await;
    assert_eq!(summary, ImportSummary { files: vec![path.to_owned()], rows: 2, ..ImportSummary::default() });
    assert_eq!(import_files(&mut table, &mut rejected).await, ImportSummary::default());
    assert!(
        table.contains_file(path).expect("a version") && !table.contains_file("part-2.parquet").expect("a version")
    );
    assert_eq!(ages(&mut table).await, [30, 31]);
    let rows = query(&mut table, "SELECT count(*), count(granary_sequence), count(write_time) FROM t").await;
    let counts: Vec<i64> = rows[0].columns().iter().map(|c| c.as_primitive::<Int64Type>().value(0)).collect();
    assert_eq!(counts, [3, 1, 3]);
    // Two other processes at once, which remember no rejected files.
    let mut one = warehouse.table(&group).await.expect("a table");
    let mut other = warehouse.table(&group).await.expect("a table");
    put(&table, "part-2.parquet", from_spark(&["z"])).await;
    let (mut first, mut second) = (RejectedFiles::default(), RejectedFiles::default());
    let (one, other) = tokio::join!(one.import_external_files(&mut first), other.import_external_files(&mut second));
    assert!(one.is_ok() && other.is_ok(), "{one:?} {other:?}");
    assert_eq!(ages(&mut table).await, [30, 30, 31]);
    // The offsets of the change log have not changed.
    assert_eq!(table.offsets(&[stream(1)]).await.expect("offsets")[&stream(1)], 1);
}

#[tokio::test]
async fn orphans_of_granary_are_not_imported() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    table.write_files(vec![simple(&group, stream(1), 1, "orphan", 8)]).await.expect("files");
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await, ImportSummary::default());
    assert!(query(&mut table, "SELECT id FROM t").await.iter().all(|batch| batch.num_rows() == 0));
}

#[tokio::test]
async fn a_file_that_was_copied_from_another_table_is_refused_and_not_deleted() {
    let other = FeatureGroup { created_at_ms: 2_000, ..group() };
    let mut source = memory_warehouse().await.table(&other).await.expect("a table");
    append(&mut source, 0, vec![simple(&other, stream(1), 1, "copied", 8)]).await.expect("a commit");
    source.refresh().await.expect("newest");
    let path = added(&source).await.remove(0);
    let file = source.delta().object_store().get(&Path::from(path.as_str())).await.expect("a file");
    let mut table = memory_warehouse().await.table(&group()).await.expect("a table");
    put(&table, &path, file.bytes().await.expect("bytes")).await;
    let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(matches!(&summary.refused[..], [(_, reason)] if reason.contains("is a copy")), "{summary:?}");

    let erased = table.erase(&[("copied".to_owned(), WriteStamp(u64::MAX))]).await.expect("an erasure");
    assert_eq!((erased.deleted_files, erased.remaining_files), (0, vec![(path, RemainingFile::HasRows)]));
}

#[tokio::test]
async fn files_that_do_not_fit_the_table_are_refused_once() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let (id, at) = (text(&["a"]), text(&["2024-01-31T08:00:00Z"]));
    let number = || Arc::new(Int64Array::from(vec![1])) as ArrayRef;
    let wrong = [
        ("no-parquet.parquet", Bytes::from_static(b"PAR1 this is none PAR1")),
        ("empty.parquet", Bytes::new()),
        ("tiny.parquet", Bytes::from_static(b"PAR1\0\0\0\0PAR")),
        ("no-id.parquet", parquet(vec![("at", at.clone())])),
        ("no-time.parquet", parquet(vec![("id", id.clone())])),
        ("other-case.parquet", parquet(vec![("id", id.clone()), ("at", at.clone()), ("Age", number())])),
        ("other-type.parquet", parquet(vec![("id", number()), ("at", at.clone())])),
        (
            "fraction.parquet",
            parquet(vec![("id", id), ("at", at), ("age", Arc::new(Float64Array::from(vec![1.5])) as ArrayRef)]),
        ),
    ];
    for (path, bytes) in &wrong {
        put(&table, path, bytes.clone()).await;
    }
    let (before, mut rejected) = (table.version(), RejectedFiles::default());
    let summary = import_files(&mut table, &mut rejected).await;
    let mut refused: Vec<&str> = summary.refused.iter().map(|(path, _)| path.as_str()).collect();
    let mut expected: Vec<&str> = wrong.iter().map(|(path, _)| *path).collect();
    refused.sort_unstable();
    expected.sort_unstable();
    assert_eq!(refused, expected);
    assert_eq!(summary.files, Vec::<String>::new());
    assert_eq!(table.version(), before, "nothing was committed");
    assert_eq!(import_files(&mut table, &mut rejected).await, ImportSummary::default(), "reported once");
    // A file that was fixed is checked again.
    put(&table, "empty.parquet", from_spark(&["a"])).await;
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["empty.parquet"]);
}

#[tokio::test]
async fn removed_files_are_not_imported_again() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    put(&table, "part-1.parquet", from_spark(&["a"])).await;
    let mut rejected = RejectedFiles::default();
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["part-1.parquet"]);
    table.delta().clone().delete().with_predicate(col("id").eq(lit("a"))).await.expect("deleted");
    crate::support::commit(&mut table, Vec::new()).await;
    assert_eq!(ages(&mut table).await, Vec::<i64>::new());
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await, ImportSummary::default());
    assert_eq!(ages(&mut table).await, Vec::<i64>::new());
}

/// The paths that the commits of a table add, in order.
async fn added(table: &OfflineTable) -> Vec<String> {
    let (log, mut paths) = (table.delta().log_store(), Vec::new());
    for version in 0..=table.version() {
        let commit = log.read_commit_entry(version).await.expect("readable").expect("a commit");
        let actions = get_actions(version, &commit).expect("actions");
        paths.extend(actions.into_iter().filter_map(|action| match action {
            Action::Add(add) => Some(add.path),
            _ => None,
        }));
    }
    paths
}

#[tokio::test]
async fn a_file_that_two_processes_import_at_once_is_committed_once() {
    let store = FaultyStore::default();
    let warehouse = warehouse(Arc::new(store.clone())).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    put(&table, "part-1.parquet", from_spark(&["a"])).await;
    store.inject(Fault::Twin, is_commit, 0..1);
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!(*store.faults.borrow(), 1);
    table.refresh().await.expect("newest");
    assert_eq!(added(&table).await, ["part-1.parquet"]);
}

#[tokio::test]
async fn a_file_that_changed_since_it_was_listed_waits_for_the_next_scan() {
    let store = FaultyStore::default();
    let warehouse = warehouse(Arc::new(store.clone())).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    for path in ["growing.parquet", "whole.parquet"] {
        put(&table, path, from_spark(&["a"])).await;
    }
    let below = Path::from("warehouse/lake/features/123/sagemaker/eu/offline-store/customers-1/data");
    let listed = |name: &str, size| ObjectMeta {
        location: below.clone().join(name),
        last_modified: chrono::Utc::now(),
        size,
        e_tag: None,
        version: None,
    };
    store.list_stale(vec![listed("gone.parquet", 1_000), listed("growing.parquet", 100)]);
    let mut rejected = RejectedFiles::default();
    let summary = import_files(&mut table, &mut rejected).await;
    assert_eq!(summary, ImportSummary { files: vec!["whole.parquet".to_owned()], rows: 1, ..ImportSummary::default() });
    store.heal();
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["growing.parquet"]);
}

/// A file with the provenance columns, as programs write it that copy the table's schema.
fn with_provenance(sequence: Option<i64>, write_id: Option<&str>) -> Bytes {
    parquet(vec![
        ("id", text(&["a"])),
        ("at", text(&["2024-01-31T08:00:00Z"])),
        ("age", Arc::new(Int64Array::from(vec![30])) as ArrayRef),
        ("granary_write_id", Arc::new(StringArray::from(vec![write_id])) as ArrayRef),
        ("granary_sequence", Arc::new(Int64Array::from(vec![sequence])) as ArrayRef),
    ])
}

#[tokio::test]
async fn a_file_cannot_claim_a_writer() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    for (path, column) in [("lower.parquet", "granary_principal"), ("upper.parquet", "GRANARY_PRINCIPAL")] {
        let columns = vec![("id", text(&["a"])), ("at", text(&["2024-01-31T08:00:00Z"])), (column, text(&["alice"]))];
        put(&table, path, parquet(columns)).await;
    }
    let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert!(summary.files.is_empty(), "{summary:?}");
    assert_eq!(summary.refused.iter().filter(|(_, why)| why.contains("granary_principal")).count(), 2, "{summary:?}");
}

#[tokio::test]
async fn files_with_values_in_provenance_columns_are_not_imported() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    put(&table, "theirs.parquet", with_provenance(None, None)).await;
    put(&table, "copied.parquet", with_provenance(Some(7), Some("00"))).await;
    put(&table, "pretended.parquet", with_provenance(None, Some("00"))).await;
    let mut summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!(summary.files, ["theirs.parquet"]);
    summary.refused.sort_unstable();
    let [(_, copied), (path, why)] = summary.refused.as_slice() else { panic!("two are refused: {summary:?}") };
    assert!(copied.contains("is a copy"), "{copied}");
    assert!(path == "pretended.parquet" && why.contains("granary_write_id"), "{path} {why}");
    assert_eq!(ages(&mut table).await, [30]);
}

#[tokio::test]
async fn rows_without_a_valid_identifier_or_event_time_are_refused() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let good = "2024-01-31T08:00:00Z";
    type Two = [Option<&'static str>; 2];
    let cases: [(&str, Two, Two, &str); 5] = [
        ("no-id.parquet", [Some("a"), None], [Some(good), Some(good)], "row 2 has no record identifier"),
        ("no-time.parquet", [Some("a"), Some("b")], [Some(good), None], "row 2, of record \"b\": it has no event time"),
        (
            "no-instant.parquet",
            [Some("a"), Some("b")],
            [Some("yesterday"), Some(good)],
            "row 1, of record \"a\": event",
        ),
        (
            "far-ahead.parquet",
            [Some("a"), Some("b")],
            [Some(good), Some("9113-01-01T00:00:00Z")],
            "row 2, of record \"b\": event time 9113-01-01T00:00:00Z is too far in the future",
        ),
        (
            "empty-id.parquet",
            [Some(""), Some("b")],
            [Some(good), Some(good)],
            "row 1, of record \"\": a record identifier has",
        ),
    ];
    for (path, ids, times, _) in &cases {
        let column = |values: &[Option<&str>]| Arc::new(StringArray::from(values.to_vec())) as ArrayRef;
        put(&table, path, parquet(vec![("id", column(ids)), ("at", column(times))])).await;
    }
    let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!((summary.files.len(), summary.refused.len()), (0, cases.len()), "{summary:?}");
    for (path, _, _, wanted) in cases {
        let (_, why) = summary.refused.iter().find(|(refused, _)| refused == path).expect("refused");
        assert!(why.starts_with(wanted), "{path}: {why}");
    }
}

#[tokio::test]
async fn values_that_a_put_would_refuse_are_refused() {
    use FeatureType::{Fractional, Integral, String};
    let features = [("id", String, false), ("at", String, false), ("x", Fractional, false), ("ns", Integral, true)];
    let mut table = memory_warehouse().await.table(&group_of(1, &features)).await.expect("a table");
    let file = |x: f64, elements: &[Option<i64>]| {
        let lists = ListArray::from_iter_primitive::<Int64Type, _, _>([None, Some(elements.to_vec())]);
        parquet(vec![
            ("id", text(&["a", "b"])),
            ("at", text(&["2024-01-31T08:00:00Z"; 2])),
            ("x", Arc::new(Float64Array::from(vec![1.0, x]))),
            ("ns", Arc::new(lists)),
        ])
    };
    put(&table, "good.parquet", file(2.0, &[Some(7), Some(-8)])).await;
    put(&table, "1.parquet", file(f64::NEG_INFINITY, &[Some(8)])).await;
    put(&table, "2.parquet", file(2.0, &[Some(7), None])).await;
    put(&table, "3.parquet", file(f64::NAN, &[Some(8)])).await;
    put(&table, "4.parquet", file(2.0, &[Some(i64::MAX); 20_000])).await;
    let ImportSummary { files, mut refused, .. } = import_files(&mut table, &mut RejectedFiles::default()).await;
    refused.sort();
    assert_eq!((files, refused.len()), (vec!["good.parquet".to_owned()], 4));
    for ((_, why), word) in refused.iter().zip(["is -inf", "null element", "is NaN", "at most"]) {
        assert!(why.starts_with("row 2, of record \"b\"") && why.contains(word), "{why}");
    }
}

#[tokio::test]
async fn files_that_would_break_other_readers_are_refused_with_advice() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let at = || text(&["2024-01-31T08:00:00Z"]);
    let nanos = |nanos| Arc::new(TimestampNanosecondArray::from(vec![nanos])) as ArrayRef;
    let zoned =
        |nanos, zone: &str| Arc::new(TimestampNanosecondArray::from(vec![nanos]).with_timezone(zone)) as ArrayRef;
    let in_tokyo = (chrono::Utc::now() + chrono::Duration::hours(9)).timestamp_micros() * 1_000;
    let twice = |values: ArrayRef| {
        let names = ["id", "at", "x", "x"].map(|name| Field::new(name, DataType::Utf8, true));
        let batch = RecordBatch::try_new(
            Arc::new(Schema::new(names.to_vec())),
            vec![text(&["a"]), at(), values.clone(), values],
        );
        written(&batch.expect("a batch"))
    };
    let cases = [
        (
            "digits.parquet",
            parquet(vec![("id", text(&["a"])), ("at", at()), ("write_time", zoned(1_706_688_000_123_456_789, "UTC"))]),
            "row 1, of record \"a\": write_time 2024-01-31T08:00:00.123456789Z has digits below the microsecond",
        ),
        (
            "called.parquet",
            parquet(vec![("id", text(&["a"])), ("at", at()), ("api_invocation_time", zoned(-1, "+00:00"))]),
            "row 1, of record \"a\": api_invocation_time 1969-12-31T23:59:59.999999999Z has digits",
        ),
        (
            "future.parquet",
            parquet(vec![("id", text(&["a"])), ("at", at()), ("write_time", zoned(9_000_000_000_000_000_000, "UTC"))]),
            "row 1, of record \"a\": its write_time lies in the future",
        ),
        (
            "tokyo.parquet",
            parquet(vec![("id", text(&["a"])), ("at", at()), ("write_time", zoned(in_tokyo, "Etc/UTC"))]),
            "row 1, of record \"a\": its write_time lies in the future, so that it would win over later writes: write \
             it in UTC",
        ),
        (
            "offset.parquet",
            parquet(vec![("id", text(&["a"])), ("at", at()), ("signup", zoned(0, "+05:30"))]),
            "column \"signup\" has timestamps of zone \"+05:30\"",
        ),
        (
            "naive.parquet",
            parquet(vec![("id", text(&["a"])), ("at", at()), ("write_time", nanos(0))]),
            "column \"write_time\" has timestamps without a zone",
        ),
        (
            "instants.parquet",
            parquet(vec![("id", text(&["a"])), ("at", nanos(1_706_688_000_500_000_000))]),
            "column \"at\" has type Timestamp(ns), which is not read as Utf8; write event times as \
             \"2024-01-31T08:00:00.500000000Z\"",
        ),
        (
            "view.parquet",
            parquet(vec![("id", Arc::new(StringViewArray::from(vec!["a"])) as ArrayRef), ("at", at())]),
            "column \"id\" has type Utf8View",
        ),
        ("twice.parquet", twice(text(&["x"])), "column \"x\" exists twice"),
    ];
    for (path, bytes, _) in &cases {
        put(&table, path, bytes.clone()).await;
    }
    let mut rejected = RejectedFiles::default();
    let summary = import_files(&mut table, &mut rejected).await;
    assert_eq!((summary.files.len(), summary.refused.len()), (0, cases.len()), "{summary:?}");
    for (path, _, wanted) in &cases {
        let (_, why) = summary.refused.iter().find(|(refused, _)| refused == path).expect("refused");
        assert!(why.starts_with(wanted), "{path}: {why}");
    }
    // The report survives a restart of the compactor, with the times at which the files were refused, and follows the
    // directory.
    let report = table.import_report().await.expect("a report");
    assert_eq!((report.refused_files, report.refused.len()), (9, 9));
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.refused.len(), 9);
    assert_eq!(table.import_report().await.expect("a report"), report);
    table.delta().log_store().object_store(None).delete(&Path::from("twice.parquet")).await.expect("deleted");
    import_files(&mut table, &mut rejected).await;
    assert_eq!(table.import_report().await.expect("a report").refused_files, 8);
}

#[tokio::test]
async fn removed_files_do_not_hide_new_files() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let bytes = from_spark(&["a"]);
    // As many files as one scan imports.
    for number in 0..1_000 {
        put(&table, &format!("a{number:04}.parquet"), bytes.clone()).await;
    }
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.files.len(), 1_000);
    table.delta().clone().delete().await.expect("deleted");
    crate::support::commit(&mut table, Vec::new()).await;
    put(&table, "b.parquet", from_spark(&["b"])).await;
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.files, ["b.parquet"]);
}

#[tokio::test]
async fn imported_files_that_are_deleted_or_overwritten_leave_the_table() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    append(&mut table, 0, vec![simple(&group, stream(1), 1, "ours", 8)]).await.expect("a commit");
    for path in ["gone.parquet", "fixed.parquet", "damaged.parquet", "stays.parquet"] {
        put(&table, path, from_spark(&["a"])).await;
    }
    let mut rejected = RejectedFiles::default();
    assert_eq!(import_files(&mut table, &mut rejected).await.files.len(), 4);
    assert_eq!(import_files(&mut table, &mut rejected).await, ImportSummary::default(), "nothing changed");

    table.delta().log_store().object_store(None).delete(&Path::from("gone.parquet")).await.expect("deleted");
    put(&table, "fixed.parquet", from_spark(&["a", "b", "c"])).await;
    put(&table, "damaged.parquet", Bytes::from_static(b"this is no parquet file")).await;
    let summary = import_files(&mut table, &mut rejected).await;
    assert_eq!((summary.files, summary.rows), (vec!["fixed.parquet".to_owned()], 3));
    assert_eq!(summary.removed, ["damaged.parquet", "gone.parquet"]);
    assert_eq!(summary.refused.len(), 1);
    assert_eq!(ages(&mut table).await, [30, 30, 31, 32]);
    assert_eq!(import_files(&mut table, &mut rejected).await, ImportSummary::default());
    // A file that comes back unchanged is not imported. A file of the same name with other contents is.
    put(&table, "gone.parquet", from_spark(&["a"])).await;
    put(&table, "damaged.parquet", from_spark(&["a", "b"])).await;
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["damaged.parquet"]);
    assert_eq!(table.offsets(&[stream(1)]).await.expect("offsets")[&stream(1)], 1);
}

/// A file whose size does not depend on the age.
fn with_age(age: i64) -> Bytes {
    parquet(vec![
        ("id", text(&["a"])),
        ("at", text(&["2024-01-31T08:00:00Z"])),
        ("age", Arc::new(Int64Array::from(vec![age]))),
    ])
}

#[tokio::test]
async fn a_copy_of_an_imported_file_keeps_its_import_stamp() {
    let mut table = memory_warehouse().await.table(&group()).await.expect("a table");
    put(&table, "a.parquet", with_age(1)).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    let (before, stamps) = (table.state().await.expect("a commit"), table.import_stamps().expect("stamps"));

    put(&table, "a.parquet", with_age(1)).await;
    for _ in 0..2 {
        assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await, ImportSummary::default());
        assert_eq!(table.version(), before.version + 1, "the new ETag is noted once");
    }
    assert_eq!(table.import_stamps().expect("stamps"), stamps);
    assert_eq!(table.files_added_since(before).await.expect("a log"), Some(Vec::new()));
    assert_eq!(ages(&mut table).await, [1]);
}

#[tokio::test]
async fn a_file_that_is_replaced_with_the_same_size_and_time_is_imported_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", directory.path().display());
    let warehouse = Warehouse::open(&url, Options::default()).await.expect("a warehouse");
    let mut table = warehouse.table(&group()).await.expect("a table");
    put(&table, "a.parquet", with_age(1)).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!(ages(&mut table).await, [1]);

    let path = table.url().to_file_path().expect("a directory").join("a.parquet");
    let first = std::fs::metadata(&path).expect("a file");
    put(&table, "_new", with_age(2)).await;
    let new = std::fs::File::open(path.with_file_name("_new")).expect("a file");
    new.set_modified(first.modified().expect("a time")).expect("set");
    assert_eq!(new.metadata().expect("a file").len(), first.len());
    std::fs::rename(path.with_file_name("_new"), &path).expect("replaced");

    assert!(matches!(table.check_imports().await, Err(Error::ImportOverwritten { .. })), "until the next scan");
    let plan = table.plan_optimize(OptimizeScope::ImportedFiles).expect("a plan");
    assert!(matches!(table.optimize(&plan, &|_| true).await, Err(Error::ImportOverwritten { .. })));
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.files, ["a.parquet"]);
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await, ImportSummary::default());
    assert_eq!(ages(&mut table).await, [2]);
}

#[tokio::test]
async fn a_correction_wins_although_more_files_wait_than_one_scan_imports() {
    let mut table = memory_warehouse().await.table(&group()).await.expect("a table");
    let (file, mut rejected) = (with_age(1), RejectedFiles::default());
    for number in 0..1_000 {
        put(&table, &format!("part-{number:04}.parquet"), file.clone()).await;
    }
    put(&table, "correction.parquet", with_age(2)).await;
    assert_eq!(import_files(&mut table, &mut rejected).await.files.len(), 1_000);
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["correction.parquet"]);
}

#[tokio::test]
async fn a_file_that_was_too_old_stays_refused_in_a_copy_of_the_warehouse() {
    let directory = tempfile::tempdir().expect("a directory");
    let warehouse = Warehouse::open(&format!("file://{}", directory.path().display()), Options::default()).await;
    let mut table = warehouse.expect("a warehouse").table(&group()).await.expect("a table");
    put(&table, "old.parquet", with_age(1)).await;
    let file = std::fs::File::open(table.url().to_file_path().expect("a directory").join("old.parquet"));
    let file = file.expect("a file");
    let written = file.metadata().and_then(|meta| meta.modified()).expect("a time");
    for (modified, reason) in [(std::time::UNIX_EPOCH, "so old"), (written, "refused before")] {
        file.set_modified(modified).expect("set");
        let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
        assert!(matches!(&summary.refused[..], [(_, why)] if why.contains(reason)), "{summary:?}");
    }
}

#[tokio::test]
async fn a_new_feature_does_not_import_a_refused_file_over_its_correction() {
    let warehouse = memory_warehouse().await;
    let column = |name| (name, FeatureType::String, false);
    let features = [column("id"), column("at"), ("age", FeatureType::Integral, false), column("city")];
    let wide = |age: i64| {
        let ages: ArrayRef = Arc::new(Int64Array::from(vec![age]));
        parquet(vec![
            ("id", text(&["a"])),
            ("at", text(&["2024-01-31T08:00:00Z"])),
            ("age", ages),
            ("city", text(&["x"])),
        ])
    };
    let mut table = warehouse.table(&group_of(1, &features[..3])).await.expect("a table");
    put(&table, "wrong.parquet", wide(1)).await;
    put(&table, "correction.parquet", with_age(2)).await;
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.files, ["correction.parquet"]);
    put(&table, "later.parquet", wide(3)).await;
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await.refused.len(), 2);

    let mut table = warehouse.table(&group_of(2, &features)).await.expect("a table");
    let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!(summary.files, ["later.parquet"]);
    assert!(matches!(&summary.refused[..], [(_, why)] if why.contains("refused before")), "{summary:?}");
}

#[tokio::test]
async fn files_added_since_a_version_are_only_known_while_the_table_grows() {
    let mut table = memory_warehouse().await.table(&group()).await.expect("a table");
    let mut added_by = async |path: &str, ids: Option<&[&str]>| {
        let then = table.state().await.expect("a commit");
        match ids {
            Some(ids) => put(&table, path, from_spark(ids)).await,
            None => table.delta().object_store().delete(&Path::from(path)).await.expect("deleted"),
        }
        import_files(&mut table, &mut RejectedFiles::default()).await;
        let restored = TableState { commit_crc32: !then.commit_crc32, ..then };
        assert_eq!(table.files_added_since(restored).await.expect("a log"), None, "another log");
        let added = table.files_added_since(then).await.expect("a log");
        added.map(|files| files.iter().map(|file| file.rows).collect::<Vec<_>>())
    };
    assert_eq!(added_by("a.parquet", Some(&["a"])).await, Some(vec![1]));
    assert_eq!(added_by("a.parquet", Some(&["a", "b"])).await, None, "overwritten");
    assert_eq!(added_by("b.parquet", Some(&["a", "b", "c"])).await, Some(vec![3]));
    assert_eq!(added_by("a.parquet", None).await, None, "deleted");
}

#[tokio::test]
async fn a_path_that_begins_like_a_url_is_refused() {
    let mut table = memory_warehouse().await.table(&group()).await.expect("a table");
    for path in ["export-12:30.parquet", "exports/12:30.parquet"] {
        put(&table, path, from_spark(&["a"])).await;
    }
    let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!(summary.files, ["exports/12:30.parquet"]);
    assert!(matches!(&summary.refused[..], [(_, reason)] if reason.contains("colon")), "{summary:?}");
    assert_eq!(ages(&mut table).await, [30]);
}

#[tokio::test]
async fn a_missing_file_of_granary_stays_in_the_table() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    append(&mut table, 0, vec![simple(&group, stream(1), 1, "ours", 8)]).await.expect("a commit");
    table.refresh().await.expect("newest");
    let path = added(&table).await.remove(0);
    table.delta().log_store().object_store(None).delete(&Path::from(path)).await.expect("deleted");
    let before = table.version();
    assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await, ImportSummary::default());
    assert_eq!(table.version(), before);
}

#[tokio::test]
async fn files_that_only_iceberg_readers_cannot_read_are_refused_only_for_iceberg_tables() {
    let dictionary = DictionaryArray::<Int32Type>::from_iter(["a"]);
    let at = || text(&["2024-01-31T08:00:00Z"]);
    for format in [None, Some("Iceberg")] {
        let (warehouse, mut group) = (memory_warehouse().await, group());
        group.offline.as_mut().expect("an offline store").table_format = format.map(str::to_owned);
        let mut table = warehouse.table(&group).await.expect("a table");
        put(&table, "more.parquet", parquet(vec![("id", text(&["a"])), ("at", at()), ("_z", text(&["x"]))])).await;
        put(&table, "dictionary.parquet", parquet(vec![("id", Arc::new(dictionary.clone())), ("at", at())])).await;
        let ImportSummary { files, refused, .. } = import_files(&mut table, &mut RejectedFiles::default()).await;
        let expected = if format.is_some() { (0, 2) } else { (2, 0) };
        assert_eq!((files.len(), refused.len()), expected, "{refused:?}");
        let why = |path| refused.iter().find(|(refused, _)| refused == path).map(|(_, why)| why.as_str());
        assert!(why("more.parquet").is_none_or(|why| why.contains("has no column \"_z\"")));
        assert!(why("dictionary.parquet").is_none_or(|why| why.contains("write plain values")));
    }
}
