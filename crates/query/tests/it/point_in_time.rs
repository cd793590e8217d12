//! Point-in-time joins: a spine from SQL, and histories from Delta tables.

use granary_offline_store::Operation;
use granary_proto::v1::{JoinedFeatureGroup, PointInTimeJoinRequest};
use granary_query::Settings;
use tonic::{Code, Status};

use crate::fixture::{Event, Fixture, joined, put, texts};

fn customer(id: &str, age: &str, time: &str) -> Event {
    put(&[("id", id), ("age", age), ("event_time", time)])
}

pub(crate) async fn fixture() -> Fixture {
    let mut fixture = Fixture::new().await;
    let first = vec![
        customer("a", "20", "2024-01-01T00:00:00Z"),
        customer("a", "21", "2024-02-01T00:00:00.000000001Z"),
        customer("b", "40", "2024-01-15T00:00:00Z"),
    ];
    fixture.append("customers", first).await;
    let gone = customer("b", "0", "2024-01-20T00:00:00Z");
    let late = customer("a", "19", "2023-12-01T00:00:00Z");
    fixture
        .append(
            "customers",
            vec![
                Event { operation: Operation::Delete, ..gone },
                // Written months after its event time.
                Event { stamp: 1_720_000_000_000_000_000, ..late },
            ],
        )
        .await;
    fixture
}

pub(crate) fn request(spine: &str, joins: Vec<JoinedFeatureGroup>) -> PointInTimeJoinRequest {
    PointInTimeJoinRequest {
        spine_sql: spine.to_owned(),
        cut_off_column: "at".to_owned(),
        joins,
        only_written_by_cut_off: false,
        ..Default::default()
    }
}

pub(crate) const SPINE: &str = "SELECT * FROM (VALUES \
    (1, 'a', timestamp '2024-01-10T00:00:00'), \
    (2, 'a', timestamp '2024-02-01T00:00:00'), \
    (3, 'a', timestamp '2024-02-01T00:00:00.000000001'), \
    (4, 'b', timestamp '2024-01-16T00:00:00'), \
    (5, 'b', timestamp '2024-01-20T00:00:00'), \
    (6, 'c', timestamp '2024-01-20T00:00:00'), \
    (7, NULL, timestamp '2024-01-20T00:00:00'), \
    (8, 'a', NULL), \
    (9, 'a', timestamp '2023-12-15T00:00:00')) AS t(label, id, at)";

async fn ages(fixture: &mut Fixture, request: PointInTimeJoinRequest) -> Vec<String> {
    let answer = fixture.join(request).await.expect("a join");
    let names: Vec<_> = answer[0].schema().fields().iter().map(|field| field.name().clone()).collect();
    assert_eq!(names, ["label", "id", "at", "age", "event_time"]);
    let rows = texts(&answer);
    let labels: Vec<_> = rows.iter().map(|row| row[0].as_str()).collect();
    assert_eq!(labels, ["1", "2", "3", "4", "5", "6", "7", "8", "9"]);
    rows.into_iter().map(|row| row[3].clone()).collect()
}

#[tokio::test]
async fn each_row_must_get_the_newest_record_as_of_its_cut_off() {
    let mut fixture = fixture().await;
    let found = ages(&mut fixture, request(SPINE, vec![joined("customers", "")])).await;
    assert_eq!(found, ["20", "20", "21", "40", "-", "-", "-", "-", "19"]);
}

#[tokio::test]
async fn records_written_after_the_cut_off_can_be_ignored() {
    let mut fixture = fixture().await;
    let known =
        PointInTimeJoinRequest { only_written_by_cut_off: true, ..request(SPINE, vec![joined("customers", "")]) };
    // Puts were written one second after their event time, the late one in July.
    assert_eq!(ages(&mut fixture, known).await, ["20", "20", "20", "40", "40", "-", "-", "-", "-"]);
}

#[tokio::test]
async fn look_back_must_count_from_each_cut_off() {
    let mut fixture = fixture().await;
    let join = JoinedFeatureGroup { look_back_seconds: 10 * 86_400, ..joined("customers", "") };
    assert_eq!(ages(&mut fixture, request(SPINE, vec![join])).await, ["20", "-", "21", "40", "-", "-", "-", "-", "-"]);
}

#[tokio::test]
async fn hard_delete_must_not_hide_a_later_event_that_was_written_before_it() {
    let mut fixture = Fixture::new().await;
    let put = customer("a", "20", "2024-01-10T00:00:00Z");
    let reset = customer("a", "0", "2023-01-01T00:00:00Z");
    let stamp = put.stamp + 1;
    fixture.append("customers", vec![put, Event { operation: Operation::Reset, stamp, ..reset }]).await;
    let spine = "SELECT 'a' AS id, timestamp '2024-01-11T00:00:00' AS at";
    for look_back_seconds in [0, 86_400] {
        let join = JoinedFeatureGroup { look_back_seconds, ..joined("customers", "") };
        let rows = texts(&fixture.join(request(spine, vec![join])).await.expect("a join"));
        assert_eq!(rows[0][2], "20", "look_back_seconds={look_back_seconds}");
    }
}

#[tokio::test]
async fn features_of_several_groups_must_have_different_names() {
    let mut fixture = fixture().await;
    let order = put(&[("OrderId", "7"), ("Amount", "1.5"), ("age", "new"), ("event_time", "2024-01-01T00:00:00Z")]);
    fixture.append("Orders", vec![order]).await;
    let spine = "SELECT 'a' AS buyer, 'b' AS seller, '7' AS order_id, 1705363200 AS at";
    let features = |names: &[&str], join: JoinedFeatureGroup| JoinedFeatureGroup {
        feature_names: names.iter().map(|name| (*name).to_owned()).collect(),
        ..join
    };
    let joins = vec![
        features(&["age"], joined("customers", "buyer")),
        features(&["age"], joined("customers", "seller")),
        features(&["Amount", "age"], joined("Orders", "order_id")),
    ];
    let answer = fixture.join(request(spine, joins)).await.expect("a join");
    let names: Vec<_> = answer[0].schema().fields().iter().map(|field| field.name().clone()).collect();
    let joined_names = ["customers__buyer__age", "customers__seller__age", "Amount", "Orders__age"];
    assert_eq!(names[4..], joined_names);
    assert_eq!(texts(&answer)[0][4..], ["20", "40", "1.5", "new"]);
}

#[tokio::test]
async fn spine_may_be_a_feature_group_and_a_history_may_be_empty() {
    let mut fixture = fixture().await;
    let spine =
        r#"SELECT id, 7 AS "OrderId", granary_event_time AS at FROM customers WHERE NOT is_deleted ORDER BY at"#;
    let answer = fixture.join(request(spine, vec![joined("customers", "id"), joined("Orders", "")])).await;
    let rows = texts(&answer.expect("a join"));
    let ages: Vec<_> = rows.iter().map(|row| row[3].as_str()).collect();
    // The last event is a nanosecond later than its timestamp column, which has microseconds.
    assert_eq!(ages, ["19", "20", "40", "20"]);
    assert!(rows.iter().all(|row| row[5] == "-"), "Orders has no rows");
}

#[tokio::test]
async fn empty_spine_must_return_a_schema() {
    let mut fixture = fixture().await;
    let spine = format!("SELECT * FROM ({SPINE}) WHERE label > 100");
    let answer = fixture.join(request(&spine, vec![joined("customers", "")])).await.expect("a join");
    assert_eq!((answer.len(), answer[0].num_rows(), answer[0].num_columns()), (1, 0, 5));
}

#[tokio::test]
async fn spine_may_contain_thousands_of_constant_rows() {
    let mut fixture = fixture().await;
    let row = "(-1.5, 'a', '2024-01-10T00:00:00'::timestamp)";
    let spine = |rows: usize, padding: usize| {
        let rows = vec![row; rows].join(", ");
        format!("SELECT * FROM (VALUES {rows}) AS t(longitude, id, at) -- {}", "x".repeat(padding))
    };
    let found = fixture.join(request(&spine(6_000, 5 << 20), vec![joined("customers", "")])).await.expect("a join");
    let ages: Vec<_> = texts(&found).into_iter().map(|row| row[3].clone()).collect();
    assert_eq!(ages, vec!["20"; 6_000]);
    let refused =
        fixture.join(request(&spine(1, 33 << 20), vec![joined("customers", "")])).await.expect_err("too long");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert!(refused.message().contains("at most 33554432 bytes"), "{refused}");
}

#[tokio::test]
async fn cut_offs_in_a_wrong_unit_must_be_refused() {
    let mut fixture = fixture().await;
    for (cut_off, unit) in [("1704844800000", "milliseconds"), ("1704844800000000.0", "microseconds")] {
        let spine = format!("SELECT 'a' AS id, {cut_off} AS at");
        let refused = fixture.join(request(&spine, vec![joined("customers", "")])).await.expect_err(unit);
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(refused.message().contains(&format!("looks like {unit} (2024-01-10T00:00:00Z)")), "{refused}");
    }
}

#[tokio::test]
async fn invalid_joins_must_be_refused() {
    let mut fixture = fixture().await;
    let spine = "SELECT 'a' AS id, 1.5 AS number, true AS flag, 'soon' AS word, 0 AS at";
    let with_cut_off = |column: &str| PointInTimeJoinRequest {
        cut_off_column: column.to_owned(),
        ..request(spine, vec![joined("customers", "")])
    };
    let with_features = |names: &[&str]| JoinedFeatureGroup {
        feature_names: names.iter().map(|name| (*name).to_owned()).collect(),
        ..joined("customers", "")
    };
    for (request, code, says) in [
        (request(spine, vec![]), Code::InvalidArgument, "1 to 100"),
        (request("SELECT", vec![joined("customers", "")]), Code::InvalidArgument, ""),
        (request(spine, vec![joined("nobody", "")]), Code::NotFound, "nobody"),
        (request(spine, vec![joined("live", "")]), Code::InvalidArgument, "no offline store"),
        (request(spine, vec![joined("customers", "missing")]), Code::InvalidArgument, "missing"),
        (request(spine, vec![joined("Orders", "number")]), Code::InvalidArgument, "number"),
        (request(spine, vec![with_features(&["shoe_size"])]), Code::InvalidArgument, "shoe_size"),
        (request(spine, vec![with_features(&["age", "age"])]), Code::InvalidArgument, "named twice"),
        (
            request(spine, vec![with_features(&["age"]); 2]),
            Code::InvalidArgument,
            "two columns called \"customers__id__age",
        ),
        (with_cut_off("missing"), Code::InvalidArgument, "missing"),
        (with_cut_off("flag"), Code::InvalidArgument, "Boolean"),
        (with_cut_off("word"), Code::InvalidArgument, "soon"),
    ] {
        let refused = fixture.join(request).await.expect_err(says);
        assert_eq!(refused.code(), code, "{refused}");
        assert!(refused.message().contains(says), "{refused}");
    }
}

/// A service whose joins have 2 MiB, with an order for each of `count` ids. Its `age` is the id, and spaces up to `width`.
async fn small_service_with_orders(count: usize, width: usize) -> Fixture {
    small_service_with(Settings::default(), count, width).await
}

async fn small_service_with(settings: Settings, count: usize, width: usize) -> Fixture {
    let settings = Settings { memory_bytes_max: 4 << 20, ..settings };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    let order = |id: usize| {
        let (id, age) = (id.to_string(), format!("{id:<width$}"));
        put(&[("OrderId", &id), ("Amount", "1"), ("age", &age), ("event_time", "2024-01-01T00:00:00Z")])
    };
    fixture.append("Orders", (0..count).map(order).collect()).await;
    fixture
}

/// Joins `rows` labels to `count` orders, and checks their order and their features.
async fn join_orders(fixture: &mut Fixture, rows: usize, count: usize) -> Result<(), Status> {
    let spine = format!("SELECT value * 7 % {count} AS id, 1704067200 + value AS at FROM range({rows}) ORDER BY value");
    let join = JoinedFeatureGroup { feature_names: vec!["age".to_owned()], ..joined("Orders", "id") };
    let found = texts(&fixture.join(request(&spine, vec![join])).await?);
    let expected = (0..rows).map(|row| (row * 7 % count).to_string());
    assert!(found.iter().map(|row| row[2].trim_end()).eq(expected), "the features differ");
    Ok(())
}

#[tokio::test]
async fn spine_larger_than_memory_must_be_joined_in_blocks_and_keep_its_order() {
    let mut fixture = small_service_with_orders(100, 0).await;
    join_orders(&mut fixture, 60_000, 100).await.expect("a join");
    let blocks = fixture.metric("granary_query_joined_blocks_total");
    assert!((2.0..20.0).contains(&blocks), "{blocks} blocks");
}

#[tokio::test]
async fn block_whose_features_are_wider_than_estimated_must_be_split() {
    let mut fixture = small_service_with_orders(4_000, 600).await;
    join_orders(&mut fixture, 4_000, 4_000).await.expect("a join");
    assert!(fixture.metric("granary_query_joined_blocks_total") >= 2.0, "2.4 MB do not fit");
}

/// Joins 2,000 labels by eight keys to `count` orders, which have 400 KB together. Returns the number of blocks.
async fn blocks_of_eight_joins(count: usize, spill_bytes_max: u64) -> Result<f64, Status> {
    let settings = Settings { spill_bytes_max, ..Settings::default() };
    let mut fixture = small_service_with(settings, count, 400_000 / count).await;
    let keys: Vec<_> = (0..8).map(|key| format!("(value * 7 + {key}) % {count} AS id{key}")).collect();
    let spine = format!("SELECT {}, 1704067200 AS at FROM range(2000)", keys.join(", "));
    let join =
        |key| JoinedFeatureGroup { feature_names: vec!["age".to_owned()], ..joined("Orders", &format!("id{key}")) };
    let found = texts(&fixture.join(request(&spine, (0..8).map(join).collect())).await?);
    assert_eq!(found.len(), 2_000);
    for row in &found {
        assert_eq!(row[9..].iter().map(|age| age.trim_end()).collect::<Vec<_>>(), row[..8]);
    }
    Ok(fixture.metric("granary_query_joined_blocks_total"))
}

#[tokio::test]
async fn features_of_finished_groups_must_be_spilled_so_that_histories_are_read_once() {
    assert_eq!(blocks_of_eight_joins(2_000, 16 << 20).await.expect("a join"), 1.0);
}

#[tokio::test]
async fn join_without_space_to_spill_must_go_on_in_smaller_blocks() {
    let blocks = blocks_of_eight_joins(2_000, 1 << 10).await.expect("a join");
    assert!((2.0..=4.0).contains(&blocks), "{blocks} blocks");
}

#[tokio::test]
async fn values_that_many_labels_share_must_not_fill_the_space_for_temporary_files() {
    let refused = blocks_of_eight_joins(100, 1 << 30).await.expect_err("3.2 MB in memory, or 64 MB in files");
    assert!(refused.message().contains("query.memory_limit"), "{refused}");
}

#[tokio::test]
async fn joins_by_the_same_key_must_keep_their_own_options() {
    let mut fixture = small_service_with_orders(3, 0).await;
    let join = |feature: &str, look_back_seconds| JoinedFeatureGroup {
        feature_names: vec![feature.to_owned()],
        look_back_seconds,
        ..joined("Orders", "id")
    };
    let spine = "SELECT * FROM (VALUES (2, 1704067205), (1, 1704067260)) AS t(id, at)";
    let found = texts(&fixture.join(request(spine, vec![join("Amount", 10), join("age", 0)])).await.expect("a join"));
    assert_eq!(found.iter().map(|row| row[2..].join(" ")).collect::<Vec<_>>(), ["1.0 2", "- 1"]);
}

#[tokio::test]
async fn join_must_be_refused_if_the_smallest_block_does_not_fit() {
    let mut fixture = small_service_with_orders(1_000, 4_000).await;
    let refused = join_orders(&mut fixture, 1_000, 1_000).await.expect_err("4 MB");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains("query.memory_limit"), "{refused}");
}
