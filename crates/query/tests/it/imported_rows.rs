//! Rows that were imported from external files. SQL and joins must read them like Granary's own rows.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use granary_offline_store::Operation;
use granary_proto::v1::PointInTimeJoinRequest;

use crate::fixture::{Event, Fixture, Imported, joined, put, texts};

const MARCH: &str = "2024-03-01T00:00:00Z";

fn customer(id: &str, age: &str, time: &str) -> Event {
    put(&[("id", id), ("age", age), ("event_time", time)])
}

fn imported(id: &'static str, age: i64, time: &'static str) -> Imported {
    Imported { id, age, time, ..Imported::default() }
}

/// A stamp that is later than those of all imported rows.
fn now() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    u64::try_from(elapsed.as_nanos()).expect("before 2554") + 60_000_000_000
}

/// The age of each record, by SageMaker's documented query for the latest rows.
async fn latest(fixture: &mut Fixture) -> Vec<Vec<String>> {
    let latest = "SELECT id, age FROM (SELECT *, row_number() OVER (PARTITION BY id ORDER BY event_time DESC, \
                  api_invocation_time DESC, write_time DESC) AS n FROM customers) WHERE n = 1 AND NOT is_deleted \
                  ORDER BY id";
    fixture.sql(latest).await.expect("rows")
}

/// The age of a record as of each of `times`, by a point-in-time join.
async fn as_of(fixture: &mut Fixture, id: &str, times: &[&str], only_written_by_cut_off: bool) -> Vec<String> {
    let rows: Vec<_> = times.iter().map(|time| format!("('{id}', timestamp '{time}')")).collect();
    let request = PointInTimeJoinRequest {
        spine_sql: format!("SELECT * FROM (VALUES {}) AS t(id, at)", rows.join(", ")),
        cut_off_column: "at".to_owned(),
        joins: vec![joined("customers", "")],
        only_written_by_cut_off,
        ..Default::default()
    };
    texts(&fixture.join(request).await.expect("a join")).into_iter().map(|row| row[2].clone()).collect()
}

#[tokio::test]
async fn filters_must_find_imported_rows() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", "2024-01-01T00:00:00Z")]).await;
    let deleted = Imported { deleted: Some(true), ..imported("d", 50, MARCH) };
    fixture.import("customers", "part-0.parquet", &[imported("b", 30, MARCH), imported("c", 40, MARCH), deleted]).await;
    for (filter, count) in [
        ("NOT is_deleted", "3"),
        ("is_deleted = false", "3"),
        ("is_deleted IS NOT TRUE", "3"),
        ("is_deleted", "1"),
        ("is_deleted IS NULL", "0"),
        ("write_time IS NULL OR api_invocation_time IS NULL OR granary_write_stamp IS NULL", "0"),
        ("write_time > timestamp '2024-06-01T00:00:00'", "3"),
        ("granary_event_time >= timestamp '2024-02-01T00:00:00'", "3"),
        ("granary_event_time < timestamp '2024-02-01T00:00:00'", "1"),
        ("granary_event_nanos = 0", "4"),
        ("granary_operation = 'put'", "3"),
        ("granary_operation = 'delete'", "1"),
        ("granary_stream IS NULL AND granary_sequence IS NULL AND granary_write_id IS NULL", "3"),
        ("granary_principal IS NOT NULL", "0"),
        ("id = 'b' AND NOT is_deleted", "1"),
    ] {
        let sql = format!("SELECT count(*) FROM customers WHERE {filter}");
        assert_eq!(fixture.sql(&sql).await.expect(filter), [[count]], "{filter}");
    }
    assert_eq!(fixture.sql("SELECT count(*) FROM customers").await.expect("a count"), [["4"]]);
    let written = "SELECT count(*) FROM customers WHERE granary_write_stamp = 1000 * CAST(write_time AS bigint)";
    assert_eq!(fixture.sql(written).await.expect("a count"), [["4"]]);
}

#[tokio::test]
async fn imported_rows_must_replace_earlier_writes_but_not_later_ones() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    let april = ["2024-04-01T00:00:00"];
    for (file, age) in [("part-0.parquet", 21), ("part-1.parquet", 22)] {
        fixture.import("customers", file, &[imported("a", age, MARCH)]).await;
        let age = age.to_string();
        assert_eq!(latest(&mut fixture).await, [["a", &age]]);
        assert_eq!(as_of(&mut fixture, "a", &april, false).await, [age]);
    }
    fixture.append("customers", vec![Event { stamp: now(), ..customer("a", "23", MARCH) }]).await;
    assert_eq!(latest(&mut fixture).await, [["a", "23"]]);
    assert_eq!(as_of(&mut fixture, "a", &april, false).await, ["23"]);
    // The file has an earlier write time.
    let old = Imported { written: Some("2024-03-01T00:00:00.5Z"), ..imported("a", 24, MARCH) };
    fixture.import("customers", "part-2.parquet", &[old]).await;
    assert_eq!(latest(&mut fixture).await, [["a", "23"]]);
    assert_eq!(as_of(&mut fixture, "a", &april, false).await, ["23"]);
}

#[tokio::test]
async fn imported_rows_must_not_restore_a_record_after_a_hard_delete() {
    let mut fixture = Fixture::new().await;
    let reset = Event { operation: Operation::Reset, ..customer("a", "0", MARCH) };
    fixture.append("customers", vec![customer("a", "20", "2024-01-01T00:00:00Z"), reset]).await;
    let recent = Imported { written: Some("2025-01-01T00:00:00Z"), ..imported("a", 22, "2024-02-02T00:00:00Z") };
    fixture.import("customers", "part-0.parquet", &[imported("a", 21, "2024-02-01T00:00:00Z"), recent]).await;
    let times = ["2024-01-15T00:00:00", "2024-02-01T12:00:00", "2024-02-15T00:00:00", "2024-03-01T00:00:00"];
    assert_eq!(as_of(&mut fixture, "a", &times, false).await, ["20", "21", "22", "-"]);
    assert!(latest(&mut fixture).await.is_empty());
    fixture.import("customers", "part-1.parquet", &[imported("a", 23, "2024-03-01T00:00:01Z")]).await;
    assert_eq!(as_of(&mut fixture, "a", &["2024-04-01T00:00:00"], false).await, ["23"]);
    assert_eq!(latest(&mut fixture).await, [["a", "23"]]);
}

#[tokio::test]
async fn write_time_of_imported_rows_must_be_that_of_the_import_by_default() {
    let mut fixture = Fixture::new().await;
    let written = Imported { written: Some("2024-03-02T00:00:00Z"), ..imported("b", 30, MARCH) };
    fixture.import("customers", "part-0.parquet", &[imported("a", 20, MARCH), written]).await;
    let times = ["2024-03-01T12:00:00", "2024-03-02T00:00:00", "2100-01-01T00:00:00"];
    assert_eq!(as_of(&mut fixture, "a", &times, true).await, ["-", "-", "20"]);
    assert_eq!(as_of(&mut fixture, "b", &times, true).await, ["-", "30", "30"]);
}

#[tokio::test]
async fn a_file_that_another_program_has_committed_under_the_first_release_must_be_read() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH), customer("c", "50", MARCH)]).await;
    fixture.import("customers", "theirs.parquet", &[imported("a", 21, MARCH), imported("b", 30, MARCH)]).await;
    for _ in 0..2 {
        assert_eq!(latest(&mut fixture).await, [["a", "21"], ["b", "30"], ["c", "50"]]);
        assert_eq!(as_of(&mut fixture, "a", &["2024-04-01T00:00:00"], false).await, ["21"]);
        assert_eq!(fixture.sql("SELECT count(granary_sequence) FROM customers").await.expect("a count"), [["2"]]);
        // The new file has rows of both.
        fixture.compact_under_first_release("customers").await;
    }
}

#[tokio::test]
async fn event_times_of_imported_rows_may_be_numbers() {
    let mut fixture = Fixture::new().await;
    fixture.import_reading("part-0.parquet", "s", 1_700_000_000.25, 1.5).await;
    let sql = "SELECT granary_event_time = timestamp '2023-11-14T22:13:20.25', granary_event_nanos FROM readings";
    assert_eq!(fixture.sql(sql).await.expect("a row"), [["true", "0"]]);
    let request = PointInTimeJoinRequest {
        spine_sql: "SELECT 's' AS id, 1700000000.25 AS at UNION ALL SELECT 's', 1700000000.0 ORDER BY at".to_owned(),
        cut_off_column: "at".to_owned(),
        joins: vec![joined("readings", "")],
        only_written_by_cut_off: false,
        ..Default::default()
    };
    let rows = texts(&fixture.join(request).await.expect("a join"));
    assert_eq!(rows.iter().map(|row| row[2].as_str()).collect::<Vec<_>>(), ["-", "1.5"]);
}

/// `*` must not include these columns.
#[tokio::test]
async fn hidden_columns_must_have_the_file_of_each_row() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", "2024-01-01T00:00:00Z")]).await;
    let written = fixture.sql(r#"SELECT "$path" FROM customers"#).await.expect("a row");
    assert!(written[0][0].starts_with("s3://bucket/prefix/customers/data/"), "{written:?}");
    fixture.import("customers", "part-0.parquet", &[imported("b", 30, MARCH)]).await;
    let sql = r#"SELECT "$path", "$file_size" > 0, "$file_modified_time" > timestamp '2024-01-01T00:00:00' FROM customers
        WHERE "$path" LIKE '%.parquet' ORDER BY id"#;
    let rows = fixture.sql(sql).await.expect("rows");
    assert_eq!(rows[0], [written[0][0].as_str(), "true", "true"]);
    assert!(rows[1][0].ends_with("part-0.parquet"), "{rows:?}");
    let all = fixture.sql("SELECT * FROM customers").await.expect("rows")[0].len();
    for (sql, more) in [
        (r#"SELECT *, "$path" FROM customers"#, 1),
        (r#"SELECT * FROM customers AS c WHERE c."$path" IS NOT NULL"#, 0),
        (r#"SELECT * FROM (SELECT *, "$path" FROM customers)"#, 1),
        (r#"SELECT c.* FROM customers AS c JOIN customers AS d ON c."$path" = d."$path""#, 0),
    ] {
        assert_eq!(fixture.sql(sql).await.expect(sql)[0].len(), all + more, "{sql}");
    }
}

#[tokio::test]
async fn file_that_was_overwritten_with_the_same_size_must_be_read_with_its_new_footer() {
    let mut fixture = Fixture::new().await;
    let mut sizes = Vec::new();
    for age in [30, 31] {
        fixture.import("customers", "part-0.parquet", &[imported("a", age, MARCH)]).await;
        let found = fixture.sql(&format!("SELECT id, age FROM customers WHERE age = {age}")).await.expect("rows");
        assert_eq!(found, [["a", &age.to_string()]]);
        sizes.push(fixture.table("customers").await.file_sizes().expect("a log"));
    }
    assert_eq!(sizes[0], sizes[1]);
}

#[tokio::test]
async fn a_file_that_is_overwritten_with_the_same_size_must_not_be_read_before_the_next_scan() {
    let mut fixture = Fixture::new().await;
    fixture.import("customers", "a.parquet", &[imported("a", 21, MARCH)]).await;
    fixture.import("customers", "x.parquet", &[imported("x", 50, MARCH)]).await;
    let all = "SELECT id, age FROM customers ORDER BY id";
    fixture.overwrite("a.parquet", &[imported("a", 21, MARCH)]).await;
    assert_eq!(fixture.sql(all).await.expect("the same content"), [["a", "21"], ["x", "50"]]);

    fixture.overwrite("a.parquet", &[imported("b", 22, MARCH)]).await;
    for sql in [all, "SELECT age FROM customers WHERE id = 'a'", "SELECT id FROM customers FOR VERSION AS OF 1"] {
        let refusal = fixture.sql(sql).await.expect_err(sql);
        assert!(refusal.message().starts_with("an imported file was overwritten"), "{refusal}");
    }
    assert_eq!(fixture.sql("SELECT age FROM customers WHERE id = 'x'").await.expect("another file"), [["50"]]);
    fixture.import("customers", "a.parquet", &[imported("b", 22, MARCH)]).await;
    assert_eq!(fixture.sql(all).await.expect("the new content"), [["b", "22"], ["x", "50"]]);
}

/// The message with which a join of the record `a` is refused.
async fn refusal_of_join(fixture: &mut Fixture) -> String {
    refusal_of(fixture, false).await
}

async fn refusal_of(fixture: &mut Fixture, only_written_by_cut_off: bool) -> String {
    let request = PointInTimeJoinRequest {
        spine_sql: "SELECT 'a' AS id, timestamp '2024-04-01T00:00:00' AS at".to_owned(),
        cut_off_column: "at".to_owned(),
        joins: vec![joined("customers", "")],
        only_written_by_cut_off,
        ..Default::default()
    };
    fixture.join(request).await.expect_err("a refusal").message().to_owned()
}

#[tokio::test]
async fn a_changed_copy_of_a_put_must_be_refused() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    fixture.append("customers", vec![customer("a", "21", MARCH)]).await;
    assert!(refusal_of_join(&mut fixture).await.contains("differ, but have the same event time"));
}

#[tokio::test]
async fn rows_that_differ_without_an_order_must_be_refused_until_a_file_corrects_them() {
    let written = |age| Imported { written: Some(MARCH), ..imported("a", age, MARCH) };
    for way in ["one file", "equal write times"] {
        let mut fixture = Fixture::new().await;
        let rows = [imported("a", 5, MARCH), imported("a", 1, MARCH), imported("b", 3, MARCH), imported("b", 3, MARCH)];
        match way {
            "one file" => fixture.import("customers", "rows.parquet", &rows).await,
            _ => {
                fixture.import("customers", "first.parquet", &[written(5), imported("b", 3, MARCH)]).await;
                fixture.import("customers", "second.parquet", &[written(1)]).await;
            }
        }
        let refusal = refusal_of_join(&mut fixture).await;
        assert!(refusal.contains(r#"record "a" differ, but have the same event time 2024-03-01"#), "{way}: {refusal}");
        assert_eq!(as_of(&mut fixture, "a", &["2024-02-01T00:00:00"], false).await, ["-"], "{way}");
        assert_eq!(as_of(&mut fixture, "b", &["2024-04-01T00:00:00"], false).await, ["3"], "{way}");
        fixture.import("customers", "right.parquet", &[imported("a", 7, MARCH)]).await;
        assert_eq!(as_of(&mut fixture, "a", &["2024-04-01T00:00:00"], false).await, ["7"], "{way}");
    }
}

#[tokio::test]
async fn a_commit_of_another_program_must_stop_sql_and_joins() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    assert_eq!(latest(&mut fixture).await, [["a", "20"]]);
    fixture.table("customers").await.delta().clone().delete().await.expect("a commit");
    let refusal = fixture.sql("SELECT * FROM customers").await.expect_err("a stopped table");
    for message in [refusal.message(), &refusal_of_join(&mut fixture).await] {
        assert!(message.contains("another program has committed version 2 of the table of customers"), "{message}");
    }
}

#[tokio::test]
async fn what_was_known_before_an_update_under_the_first_release_must_be_refused_until_the_loss_is_accepted() {
    let (mut fixture, before, after) = (Fixture::new().await, ["2024-04-01T00:00:00"], ["2100-01-01T00:00:00"]);
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    fixture.update_under_first_release("age", "age + 1", &["firstUpdateAt", "lastUpdateAt"]).await;
    fixture.append("customers", vec![customer("b", "30", MARCH)]).await;
    let refusal = refusal_of(&mut fixture, true).await;
    assert!(refusal.contains("their earlier values are gone"), "{refusal}");
    assert_eq!(as_of(&mut fixture, "a", &before, false).await, ["21"]);
    assert_eq!(as_of(&mut fixture, "a", &after, true).await, ["21"]);
    fixture.accept_loss().await;
    assert_eq!(as_of(&mut fixture, "a", &before, true).await, ["21"]);
}

#[tokio::test]
async fn writes_that_were_undone_under_the_first_release_must_stop_joins_and_the_retention() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    fixture.update_under_first_release("age", "age + 1", &["firstUpdateAt", "lastUpdateAt", "lastUndoAt"]).await;
    assert!(refusal_of_join(&mut fixture).await.contains("may have undone acknowledged writes"));
    fixture.table("customers").await.set_retention(Duration::from_hours(24)).await.expect("a commit");
    let refusal = fixture.table("customers").await.apply_retention().await.expect_err("it may be an undone setting");
    assert!(refusal.to_string().contains("may have undone acknowledged writes"), "{refusal}");
    fixture.accept_loss().await;
    assert_eq!(as_of(&mut fixture, "a", &["2024-04-01T00:00:00"], false).await, ["21"]);
}

#[tokio::test]
async fn a_row_whose_order_was_lost_under_the_first_release_must_be_refused() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    fixture.update_under_first_release("granary_operation", "'unordered'", &[]).await;
    assert!(refusal_of_join(&mut fixture).await.contains("their order is lost"));
}
