//! Statistics by which readers skip files are never narrower than the values, and every file has those
//! that the table lists.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, Int64Array, StringArray};
use arrow::datatypes::Int64Type;
use granary_offline_store::{OfflineTable, Options, RejectedFiles, Settings, Warehouse};
use granary_types::{EventTime, FeatureGroup, FeatureType};
use object_store::memory::InMemory;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::Value;
use url::Url;

use crate::external_files::{from_spark, import_files, parquet, put as put_file};
use crate::support::{append, group, group_of, memory_warehouse, put, query, simple, stream};

const LISTED: &str = "delta.dataSkippingStatsColumns";
const ALL: &str = "id,at,granary_event_time";

fn listed(table: &OfflineTable) -> Option<String> {
    table.delta().snapshot().expect("loaded").metadata().configuration().get(LISTED).cloned()
}

fn parsed(stats: &str) -> Value {
    serde_json::from_str(stats).expect("JSON")
}

/// The statistics of each file, by path.
fn stats_of(table: &OfflineTable) -> Vec<(String, Value)> {
    let files = table.delta().snapshot().expect("loaded").log_data();
    let mut found: Vec<_> =
        files.iter().map(|file| (file.path().into_owned(), parsed(&file.stats().unwrap_or_default()))).collect();
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

fn is_bounded(stats: &Value, column: &str) -> bool {
    stats["nullCount"][column] == 0 && !stats["minValues"][column].is_null() && !stats["maxValues"][column].is_null()
}

fn identified_by(kind: FeatureType) -> FeatureGroup {
    group_of(1, &[("id", kind, false), ("at", FeatureType::String, false)])
}

/// The statistics of the same rows in a file of Granary, and in an external file.
async fn both(group: &FeatureGroup, ids: &[String], column: ArrayRef, times: &[EventTime]) -> [Vec<String>; 2] {
    let ten_millennia = std::time::Duration::from_secs(10_000 * 366 * 24 * 3_600);
    let settings = Settings { event_time_ahead_max: ten_millennia, ..Settings::default() };
    let (store, root) = (Arc::new(InMemory::new()), Url::parse("memory:///warehouse").expect("a URL"));
    let warehouse =
        Warehouse::with_store(store, root, Options { settings, ..Options::default() }).await.expect("a warehouse");
    let mut table = warehouse.table(group).await.expect("a table");
    let texts: Vec<String> = times.iter().map(ToString::to_string).collect();
    let rows = ids.iter().zip(&texts).zip(1..);
    let rows = rows.map(|((id, at), sequence)| put(group, stream(1), sequence, &[("id", id), ("at", at)])).collect();
    let files = table.write_files(rows).await.expect("files");
    let own = files.into_iter().map(|file| file.stats).collect();
    put_file(&table, "x.parquet", parquet(vec![("id", column), ("at", Arc::new(StringArray::from(texts)))])).await;
    let summary = import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!(summary.files, ["x.parquet"], "{summary:?}");
    let files = table.delta().snapshot().expect("loaded").log_data();
    [own, files.iter().filter_map(|file| file.stats()).collect()]
}

/// Merges the ranges of the files of a flush, each of which has its own directory.
fn merged(files: &[String]) -> Value {
    let mut all = files.iter().map(|stats| parsed(stats));
    let mut first = all.next().expect("a file");
    for stats in all {
        for column in ["id", "at", "granary_event_time"] {
            for (range, is_min) in [("minValues", true), ("maxValues", false)] {
                let (new, old) = (&stats[range][column], &first[range][column]);
                let is_less = match (new.as_str(), old.as_str()) {
                    (Some(new), Some(old)) => new < old,
                    _ if new.is_i64() => new.as_i64() < old.as_i64(),
                    _ => new.as_f64() < old.as_f64(),
                };
                if is_less == is_min {
                    first[range][column] = new.clone();
                }
            }
        }
    }
    first
}

/// A bound of the identifier. Parsed here, because `serde_json` does not parse it exactly.
fn fraction(stats: &str, range: &str) -> f64 {
    let bounds = stats.split_once(range).expect("a range").1;
    let bound = bounds.split_once("\"id\":").expect("an identifier").1;
    bound.split([',', '}']).next().expect("a number").parse().expect("a number")
}

fn check_times(stats: &Value, times: &[EventTime]) {
    let instant = |range: &str| EventTime::parse_iso(stats[range]["granary_event_time"].as_str()?).ok();
    let (least, greatest) = (instant("minValues").expect("a range"), instant("maxValues").expect("a range"));
    for time in times {
        assert!(least.micros() <= time.micros() && time.micros() <= greatest.micros(), "{time}: {stats}");
    }
}

fn check_texts(stats: &Value, column: &str, texts: &[String]) {
    let (least, greatest) = (&stats["minValues"][column], &stats["maxValues"][column]);
    let (least, greatest) = (least.as_str().expect("a text"), greatest.as_str().expect("a text"));
    for text in texts {
        assert!(least <= text.as_str() && text.as_str() <= greatest, "{text:?}: {stats}");
    }
}

fn any_time() -> impl Strategy<Value = EventTime> {
    let seconds = prop_oneof![
        EventTime::MIN.micros() / 1_000_000..=EventTime::MAX.micros() / 1_000_000,
        Just(EventTime::MIN.micros() / 1_000_000),
        Just(EventTime::MAX.micros() / 1_000_000),
        -2_i64..2,
    ];
    let nanos = prop_oneof![0_u32..1_000_000_000, Just(0), Just(999_999_999), Just(999_000_000)];
    (seconds, nanos).prop_map(|(seconds, nanos)| EventTime::from_parts(seconds, nanos).expect("in range"))
}

/// Texts that are truncated in ranges, and texts whose last characters have no successor.
fn any_text() -> impl Strategy<Value = String> {
    let characters =
        prop_oneof![Just('a'), Just('\u{d7ff}'), Just(char::MAX), Just('é'), Just('\u{7f}'), any::<char>()];
    let long = (Just(char::MAX), 60_usize..140).prop_map(|(character, count)| character.to_string().repeat(count));
    prop_oneof![vec(characters, 1..200).prop_map(String::from_iter), long]
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(work)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn ranges_hold_every_text(rows in vec((any_text(), any_time()), 1..12)) {
        let (ids, times): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
        let column = Arc::new(StringArray::from(ids.clone()));
        for stats in block_on(both(&group(), &ids, column, &times)).map(|files| merged(&files)) {
            check_texts(&stats, "id", &ids);
            check_texts(&stats, "at", &times.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
    }

    #[test]
    fn ranges_hold_every_number(
        rows in vec((prop_oneof![any::<i64>(), -3_i64..3, Just(i64::MAX), Just(i64::MIN)], any_time()), 1..12),
    ) {
        let (ids, times): (Vec<i64>, Vec<_>) = rows.into_iter().unzip();
        let texts: Vec<String> = ids.iter().map(ToString::to_string).collect();
        let column = Arc::new(Int64Array::from(ids.clone()));
        let group = identified_by(FeatureType::Integral);
        for stats in block_on(both(&group, &texts, column, &times)).map(|files| merged(&files)) {
            let range = |range: &str| stats[range]["id"].as_i64().expect("a number");
            prop_assert!(ids.iter().all(|id| (range("minValues")..=range("maxValues")).contains(id)), "{stats}");
        }
    }

    #[test]
    fn ranges_hold_every_fraction(
        ids in vec(prop_oneof![any::<f64>().prop_filter_map("an identifier", granary_types::identifier::fractional_key), Just(0.0), Just(-0.0)], 1..12),
    ) {
        let times = vec![EventTime::MIN; ids.len()];
        let texts: Vec<String> = ids.iter().map(|id| format!("{id}")).collect();
        let column = Arc::new(Float64Array::from(ids.clone()));
        for files in block_on(both(&identified_by(FeatureType::Fractional), &texts, column, &times)) {
            let (least, greatest) = (fraction(&files[0], "minValues"), fraction(&files[0], "maxValues"));
            // Also for readers that treat -0.0 as less than 0.0.
            let holds = |id: &f64| least.total_cmp(id).is_le() && id.total_cmp(&greatest).is_le();
            prop_assert!(ids.iter().all(holds), "{ids:?} {}", files[0]);
        }
    }

    #[test]
    fn ranges_hold_every_event_time(times in vec(any_time(), 1..12)) {
        let ids = vec!["a".to_owned(); times.len()];
        let column = Arc::new(StringArray::from(ids.clone()));
        let [own, imported] = block_on(both(&group(), &ids, column, &times)).map(|files| merged(&files));
        check_times(&own, &times);
        // The rows of other programs have none.
        prop_assert_eq!(imported["nullCount"]["granary_event_time"].as_u64(), Some(times.len() as u64));
    }
}

#[tokio::test]
async fn queries_find_all_rows_despite_widened_ranges() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    let times = ["0000-01-01T00:00:00Z", "1969-12-31T23:59:59.999999999Z", "9999-12-31T23:59:59.999999999Z"];
    let rows = times.iter().zip(1..);
    let rows = rows.map(|(at, sequence)| put(&group, stream(1), sequence, &[("id", "a"), ("at", at)])).collect();
    append(&mut table, 0, rows).await.expect("a commit");
    put_file(&table, "x.parquet", from_spark(&["a"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    let mut count = async |filter: &str| {
        let rows = query(&mut table, &format!("SELECT count(*) FROM t WHERE {filter}")).await;
        rows[0].column(0).as_primitive::<Int64Type>().value(0)
    };
    assert_eq!(count("id = 'a'").await, 4);
    assert_eq!(count("granary_event_time IS NULL").await, 1);
    // Results are not computed from the ranges, which are wider than the values.
    assert_eq!(count("at >= '' AND at = (SELECT max(at) FROM t WHERE at >= '')").await, 1);
    for at in times {
        assert_eq!(count(&format!("at = '{at}'")).await, 1, "{at}");
        let micros = EventTime::parse_iso(at).expect("an instant").micros();
        assert_eq!(count(&format!("CAST(granary_event_time AS BIGINT) = {micros}")).await, 1, "{at}");
        let instant = format!("granary_event_time = arrow_cast({micros}, 'Timestamp(Microsecond, Some(\"UTC\"))')");
        assert_eq!(count(&instant).await, 1, "{at}");
    }
}

#[tokio::test]
async fn new_tables_list_the_columns_with_statistics() {
    let warehouse = memory_warehouse().await;
    let odd = group_of(1, &[("my-id", FeatureType::String, false), ("at", FeatureType::Fractional, false)]);
    let table = warehouse.table(&odd).await.expect("a table");
    assert_eq!(listed(&table).as_deref(), Some("`my-id`,at,granary_event_time"));
    let understood = table.delta().snapshot().expect("loaded").table_config().data_skipping_stats_columns.clone();
    assert_eq!(understood.map(|columns| columns.len()), Some(3));
}

#[tokio::test]
async fn written_and_imported_files_have_the_listed_statistics() {
    let mut table = memory_warehouse().await.table(&group()).await.expect("a table");
    append(&mut table, 0, vec![simple(&group(), stream(1), 1, "a", 8)]).await.expect("a commit");
    put_file(&table, "theirs.parquet", from_spark(&["b"])).await;
    import_files(&mut table, &mut RejectedFiles::default()).await;
    assert_eq!((listed(&table).as_deref(), stats_of(&table).len()), (Some(ALL), 2));
    for (path, stats) in stats_of(&table) {
        assert!(is_bounded(&stats, "id") && is_bounded(&stats, "at"), "{path}: {stats}");
    }
}
