//! Joins of spines that do not fit into memory, which are spilled and joined in the order of the record identifier.

use granary_offline_store::Operation;
use granary_proto::v1::JoinedFeatureGroup;
use granary_query::Settings;
use granary_types::EventTime;

use crate::fixture::{Event, Fixture, joined, put, texts};
use crate::point_in_time::request;
use crate::training_set::fill_temporary_files;

const RECORDS: u64 = 6_000;
const START: u64 = 1_704_067_200;
/// Each record has a version at `START`, and another this many seconds later.
const LATER: u64 = 100;
const ROWS: u64 = 40_000;

/// A service whose joins have 2 MiB. `Orders` and `customers` have the same history, with the `age` of [`expected_age`].
async fn small_service(spill_bytes_max: u64) -> Fixture {
    let settings = Settings { memory_bytes_max: 4 << 20, spill_bytes_max, ..Settings::default() };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    for (group, identifier) in [("Orders", "OrderId"), ("customers", "id")] {
        for offset in [0, LATER] {
            let time = EventTime::from_parts((START + offset).cast_signed(), 0).expect("a time").to_string();
            let event = |id: u64| {
                let operation = match (offset, id % 10) {
                    (LATER, 3) => Operation::Delete,
                    (LATER, 7) => Operation::Reset,
                    _ => Operation::Put,
                };
                let (id, age) = (id.to_string(), (id * 1_000 + offset).to_string());
                Event { operation, ..put(&[(identifier, &id), ("age", &age), ("event_time", &time)]) }
            };
            fixture.append(group, (0..RECORDS).map(event).collect()).await;
        }
    }
    fixture
}

fn expected_age(key: &str, cut_off: &str) -> String {
    let (Ok(id @ ..RECORDS), Ok(cut_off @ START..)) = (key.parse(), cut_off.parse()) else { return "-".to_owned() };
    match (cut_off >= START + LATER, id % 10) {
        (false, _) => (id * 1_000).to_string(),
        (true, 3 | 7) => "-".to_owned(),
        (true, _) => (id * 1_000 + LATER).to_string(),
    }
}

/// Keys of the spine, as SQL over the number of a row. Some have no record.
const SPREAD: &str = "value * 7919 % 6100";

/// Joins `ROWS` labels with a key for each pair of a group and an expression, and checks their order and their features.
async fn check_join(fixture: &mut Fixture, joins: &[(&str, &str)]) {
    let mut keys: Vec<&str> = joins.iter().map(|(_, key)| *key).collect();
    keys.sort_unstable();
    keys.dedup();
    let column_of = |key: &str| keys.binary_search(&key).expect("one of the keys");
    let columns: Vec<_> = keys.iter().map(|key| format!("{key} AS key{}", column_of(key))).collect();
    let cut_off = format!("CASE WHEN value % 97 > 0 THEN {START} - 10 + value * 31 % 200 END");
    let spine = format!("SELECT value, {cut_off} AS at, {} FROM range({ROWS}) ORDER BY value", columns.join(", "));
    let join = |(group, key): &(&str, &str)| JoinedFeatureGroup {
        feature_names: vec!["age".to_owned()],
        ..joined(group, &format!("key{}", column_of(key)))
    };
    let rows = texts(&fixture.join(request(&spine, joins.iter().map(join).collect())).await.expect("a join"));
    assert!(rows.iter().map(|row| row[0].clone()).eq((0..ROWS).map(|row| row.to_string())), "the order differs");
    for row in rows {
        let expected: Vec<_> = joins.iter().map(|(_, key)| expected_age(&row[2 + column_of(key)], &row[1])).collect();
        assert_eq!(row[2 + keys.len()..], expected, "{row:?}");
    }
}

/// How often the joins have compared each event of one history, on average.
fn passes(fixture: &Fixture) -> f64 {
    fixture.metric("granary_query_joined_events_total") / (2 * RECORDS) as f64
}

#[tokio::test]
async fn history_must_be_compared_about_once_however_many_blocks_there_are() {
    let mut fixture = small_service(1 << 30).await;
    check_join(&mut fixture, &[("Orders", SPREAD)]).await;
    let blocks = fixture.metric("granary_query_joined_blocks_total");
    assert!(blocks >= 4.0 && passes(&fixture) < 1.3, "{blocks} blocks, {} passes", passes(&fixture));
}

#[tokio::test]
async fn record_with_a_tenth_of_the_labels_must_not_add_passes() {
    let mut fixture = small_service(1 << 30).await;
    check_join(&mut fixture, &[("customers", &format!("CASE WHEN value % 10 = 0 THEN 42 ELSE {SPREAD} END"))]).await;
    assert!(passes(&fixture) < 1.3, "{} passes", passes(&fixture));
}

#[tokio::test]
async fn groups_with_different_keys_must_keep_the_order_of_the_request() {
    let mut fixture = small_service(1 << 30).await;
    let dictionary = "arrow_cast(CAST(value * 13 % 6100 AS varchar), 'Dictionary(Int32, Utf8)')";
    check_join(&mut fixture, &[("Orders", SPREAD), ("customers", dictionary), ("customers", SPREAD)]).await;
    assert!(fixture.metric("granary_query_join_spilled_bytes_total") > 0.0);
}

#[tokio::test]
async fn keys_that_are_equal_sorted_or_no_identifiers_must_be_joined() {
    let mut fixture = small_service(1 << 30).await;
    let mixed = "CASE value % 3 WHEN 0 THEN NULL WHEN 1 THEN 'nobody' ELSE CAST(value % 6100 AS varchar) END";
    for key in ["17", "CAST(NULL AS bigint)", "value / 7", mixed] {
        check_join(&mut fixture, &[("Orders", key)]).await;
    }
}

#[tokio::test]
async fn spine_larger_than_the_temporary_files_must_be_joined_in_chunks() {
    let mut fixture = small_service(8 << 20).await;
    check_join(&mut fixture, &[("Orders", SPREAD)]).await;
    assert!(fixture.metric("granary_query_join_spilled_bytes_total") > 0.0);
    assert!((1.3..2.5).contains(&passes(&fixture)), "{} passes", passes(&fixture));
}

/// The labels that another call has sent take the space, so that the join fails to write its first, second or third file.
#[tokio::test]
async fn join_whose_temporary_files_fail_must_go_on_in_blocks() {
    const SPILL_BYTES: usize = 16 << 20;
    for free_bytes in [300 << 10, 1_300 << 10, 1_900 << 10] {
        let mut fixture = small_service(SPILL_BYTES as u64).await;
        // The last eighth is reserved for other principals.
        let _call = fill_temporary_files(&mut fixture, SPILL_BYTES / 8 * 7 - free_bytes).await;
        check_join(&mut fixture, &[("Orders", SPREAD)]).await;
        assert!(passes(&fixture) > 2.0, "free_bytes={free_bytes} passes={}", passes(&fixture));
    }
}
