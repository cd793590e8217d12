//! Rows that were imported from external files. SQL and joins must read them like Granary's own rows.

use std::time::{SystemTime, UNIX_EPOCH};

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

/// Other Delta writers append rows and rewrite files without notifying Granary.
#[tokio::test]
async fn rows_of_other_delta_writers_must_be_read_like_imported_rows() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH), customer("c", "50", MARCH)]).await;
    fixture.append_by_delta("customers", &[imported("a", 21, MARCH), imported("b", 30, MARCH)]).await;
    for _ in 0..2 {
        assert_eq!(latest(&mut fixture).await, [["a", "21"], ["b", "30"], ["c", "50"]]);
        assert_eq!(as_of(&mut fixture, "a", &["2024-04-01T00:00:00"], false).await, ["21"]);
        assert_eq!(fixture.sql("SELECT count(granary_sequence) FROM customers").await.expect("a count"), [["2"]]);
        // The new file has rows of both.
        fixture.compact_by_delta("customers").await;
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

#[tokio::test]
async fn write_times_of_imports_that_another_program_has_mixed_must_be_refused_until_the_next_scan() {
    let mut fixture = Fixture::new().await;
    fixture.import("customers", "first.parquet", &[imported("a", 21, MARCH)]).await;
    fixture.import("customers", "second.parquet", &[imported("a", 22, MARCH)]).await;
    fixture.compact_by_delta("customers").await;
    assert_eq!(fixture.sql("SELECT sum(age) FROM customers WHERE NOT is_deleted").await.expect("features"), [["43"]]);
    let refusal =
        fixture.sql("SELECT age FROM customers ORDER BY write_time DESC LIMIT 1").await.expect_err("no order");
    assert!(refusal.message().contains("wait for the next scan"), "{refusal}");
    fixture.import("customers", "third.parquet", &[imported("b", 30, MARCH)]).await;
    assert_eq!(latest(&mut fixture).await, [["a", "22"], ["b", "30"]]);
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
async fn what_was_known_before_an_update_must_be_refused_until_the_update_is_accepted() {
    let (mut fixture, before, after) = (Fixture::new().await, ["2024-04-01T00:00:00"], ["2100-01-01T00:00:00"]);
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    for age in ["21", "22"] {
        fixture.update_by_delta("age", "age + 1").await;
        let refusal = refusal_of(&mut fixture, true).await;
        assert!(refusal.contains("their earlier values are gone"), "{refusal}");
        fixture.append("customers", vec![customer("b", "30", MARCH)]).await;
        fixture.scan().await;
        assert_eq!(refusal_of(&mut fixture, true).await, refusal);
        assert_eq!(as_of(&mut fixture, "a", &before, false).await, [age]);
        assert_eq!(as_of(&mut fixture, "a", &after, true).await, [age]);

        let last_ms = refusal.rsplit(' ').next().expect("a word");
        fixture.set_property_by_delta("granary.updatesAcceptedUntil", last_ms).await;
        assert_eq!(as_of(&mut fixture, "a", &before, true).await, [age]);
    }
}

async fn accept_updates(fixture: &mut Fixture) {
    fixture.set_property_by_delta("granary.updatesAcceptedUntil", &i64::MAX.to_string()).await;
}

#[tokio::test]
async fn a_restore_must_keep_the_moments_of_imports_and_be_accepted_if_it_removes_events() {
    let (mut fixture, april) = (Fixture::new().await, ["2024-04-01T00:00:00"]);
    fixture.import("customers", "first.parquet", &[imported("a", 1, MARCH)]).await;
    fixture.import("customers", "second.parquet", &[imported("b", 2, MARCH)]).await;
    let before = write_times(&mut fixture).await;
    fixture.compact_by_delta("customers").await;
    let compacted = fixture.table("customers").await.version();
    fixture.append("customers", vec![Event { stamp: now(), ..customer("a", "3", MARCH) }]).await;
    // The put is then in a file that Granary did not write.
    fixture.update_by_delta("age", "age").await;
    fixture.restore_by_delta(compacted).await;
    fixture.scan().await;
    assert!(refusal_of_join(&mut fixture).await.contains("may have undone acknowledged writes"));
    accept_updates(&mut fixture).await;
    assert_eq!(as_of(&mut fixture, "a", &april, false).await, ["1"]);
    assert_eq!(write_times(&mut fixture).await, before);
}

#[tokio::test]
async fn a_retention_that_a_restore_brings_back_must_remove_nothing_until_it_is_accepted() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    fixture.set_property_by_delta("granary.retentionSeconds", "86400").await;
    let with_retention = fixture.table("customers").await.version();
    fixture.set_property_by_delta("granary.retentionSeconds", "0").await;
    fixture.update_by_delta("age", "age + 1").await;
    fixture.restore_by_delta(with_retention).await;
    let refusal = fixture.table("customers").await.apply_retention().await.expect_err("a lifted retention");
    assert!(refusal.to_string().contains("may have undone acknowledged writes"), "{refusal}");
    accept_updates(&mut fixture).await;
    assert_eq!(fixture.table("customers").await.apply_retention().await.expect("an accepted retention"), 1);
}

#[tokio::test]
async fn a_changed_copy_of_a_put_must_be_refused() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
    fixture.append("customers", vec![customer("a", "21", MARCH)]).await;
    assert!(refusal_of_join(&mut fixture).await.contains("differ, but have the same event time"));
}

#[tokio::test]
async fn a_correction_whose_order_an_update_has_lost_must_be_refused() {
    for (column, value) in
        [("age", "age * 100"), ("age", "age + 1"), ("age", "5 - age"), ("event_time", "'2024-02-01T00:00:00Z'")]
    {
        let mut fixture = Fixture::new().await;
        fixture.import("customers", "first.parquet", &[imported("a", 2, MARCH), imported("b", 0, MARCH)]).await;
        fixture.import("customers", "second.parquet", &[imported("a", 3, MARCH)]).await;
        fixture.update_by_delta(column, value).await;
        fixture.scan().await;
        assert!(refusal_of_join(&mut fixture).await.contains("their order is lost"), "{value}");
        let refusal = fixture.sql("SELECT * FROM customers").await.expect_err("no latest row");
        assert!(refusal.message().contains("their order is lost"), "{refusal}");
        let unordered = fixture.sql("SELECT id FROM \"customers$raw\" WHERE granary_operation = 'unordered'").await;
        assert_eq!(unordered.expect("rows"), [["a"], ["a"]], "{value}");
        fixture.update_by_delta("age", "age").await;
        let refusal = fixture.sql("SELECT * FROM customers").await.expect_err("a file that no scan has read");
        assert!(refusal.message().contains("their order is lost"), "{refusal}");
        let deletion = fixture.table("customers").await.delta().clone().delete();
        deletion.with_predicate("granary_operation = 'unordered'").await.expect("a commit");
        fixture.import("customers", "right.parquet", &[imported("a", 7, MARCH)]).await;
        assert_eq!(latest(&mut fixture).await[0], ["a", "7"]);
    }
}

#[tokio::test]
async fn events_that_another_program_has_changed_in_part_must_be_refused() {
    for (column, value, joined) in
        [("is_deleted", "true", ["-", "-"]), ("event_time", "'2024-05-01T00:00:00Z'", ["-", "21"])]
    {
        let (mut fixture, times) = (Fixture::new().await, ["2024-04-01T00:00:00", "2024-06-01T00:00:00"]);
        fixture.append("customers", vec![customer("a", "20", MARCH)]).await;
        fixture.update_by_delta("age", "age + 1").await;
        assert_eq!(as_of(&mut fixture, "a", &times, false).await, ["21", "21"]);
        fixture.update_by_delta(column, value).await;
        for _ in 0..2 {
            assert!(refusal_of_join(&mut fixture).await.contains("has changed the event time or is_deleted"));
            fixture.sql("SELECT * FROM customers").await.expect_err("rows that contradict themselves");
            fixture.scan().await;
        }
        fixture.update_by_delta("granary_event_time", "NULL").await;
        assert_eq!(as_of(&mut fixture, "a", &times, false).await, joined);
    }
}

#[tokio::test]
async fn rows_that_differ_without_an_order_must_be_refused_until_a_file_corrects_them() {
    let written = |age| Imported { written: Some(MARCH), ..imported("a", age, MARCH) };
    for way in ["one file", "equal write times", "another writer"] {
        let mut fixture = Fixture::new().await;
        let rows = [imported("a", 5, MARCH), imported("a", 1, MARCH), imported("b", 3, MARCH), imported("b", 3, MARCH)];
        match way {
            "one file" => fixture.import("customers", "rows.parquet", &rows).await,
            "another writer" => fixture.append_by_delta("customers", &rows).await,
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

/// The write time of each row, in the order of record and age.
async fn write_times(fixture: &mut Fixture) -> Vec<String> {
    fixture.sql("SELECT granary_write_stamp FROM customers ORDER BY id, age").await.expect("rows").concat()
}

#[tokio::test]
async fn rows_that_another_writer_inserts_during_a_rewrite_must_not_count_as_imported_earlier() {
    let mut fixture = Fixture::new().await;
    fixture.import("customers", "first.parquet", &[imported("b", 1, MARCH), imported("c", 2, MARCH)]).await;
    fixture.import("customers", "second.parquet", &[imported("b", 3, MARCH)]).await;
    let before = write_times(&mut fixture).await;
    fixture.replace_by_delta("id < 'c'", &[imported("a", 9, MARCH), imported("b", 4, MARCH)]).await;
    assert!(refusal_of_join(&mut fixture).await.contains("may have undone acknowledged writes"));
    accept_updates(&mut fixture).await;
    assert!(refusal_of_join(&mut fixture).await.contains("wait for the next scan"));
    fixture.scan().await;
    assert_eq!(latest(&mut fixture).await, [["a", "9"], ["b", "4"], ["c", "2"]]);
    let after = write_times(&mut fixture).await;
    assert!(after[0] > before[1] && after[1] > before[1] && after[2] == before[2], "{before:?} {after:?}");
}

#[tokio::test]
async fn a_row_whose_event_time_an_update_changes_must_keep_its_moment_or_be_refused() {
    let mut fixture = Fixture::new().await;
    fixture.import("customers", "first.parquet", &[imported("a", 1, MARCH)]).await;
    fixture.import("customers", "second.parquet", &[imported("b", 2, MARCH)]).await;
    let before = write_times(&mut fixture).await;
    fixture.update_by_delta("event_time", "'2024-02-01T00:00:00Z'").await;
    fixture.scan().await;
    assert_eq!(write_times(&mut fixture).await, before);

    fixture.import("customers", "third.parquet", &[imported("c", 3, MARCH)]).await;
    fixture.import("customers", "fourth.parquet", &[imported("d", 4, MARCH)]).await;
    fixture.update_by_delta("id", "CASE id WHEN 'c' THEN 'a' ELSE id END").await;
    fixture.scan().await;
    assert!(refusal_of_join(&mut fixture).await.contains("their order is lost"));
}

#[tokio::test]
async fn a_put_and_a_delete_with_equal_features_must_keep_their_order_in_a_compaction() {
    for (deleted_last, expected) in [(true, "-"), (false, "1")] {
        let mut fixture = Fixture::new().await;
        let row = |deleted| Imported { deleted: Some(deleted), ..imported("a", 1, MARCH) };
        fixture.import("customers", "first.parquet", &[row(!deleted_last)]).await;
        fixture.import("customers", "second.parquet", &[row(deleted_last)]).await;
        // Sorts the rows of both files, so that the later row comes first in one of the cases.
        let table = fixture.table("customers").await.delta().clone();
        let by_flag = deltalake_core::operations::optimize::OptimizeType::ZOrder(vec!["is_deleted".to_owned()]);
        table.optimize().with_type(by_flag).await.expect("a commit");
        fixture.scan().await;
        assert_eq!(as_of(&mut fixture, "a", &["2024-04-01T00:00:00"], false).await, [expected]);
    }
}
