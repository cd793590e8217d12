//! `FOR VERSION AS OF`, `FOR TIMESTAMP AS OF` and `"t$history"`, in both dialects.

use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use granary_auth::Caller;
use granary_offline_store::OptimizeScope;
use granary_proto::convert::status_of;
use granary_proto::v1::query_server::Query;
use granary_proto::v1::{PointInTimeJoinRequest, SqlRequest};
use granary_query::Settings;
use tonic::{Code, Request, Status};

use crate::fixture::{Fixture, Imported, joined, put, texts};
use crate::trino::first_row;

/// The name of `customers` in both dialects.
const TABLE: &str = "sagemaker_featurestore.customers_1700000000";
const HISTORY: &str = "sagemaker_featurestore.\"customers_1700000000$history\"";
/// 2024-01-01T00:00:00Z
const NEW_YEAR_MS: i64 = 1_704_067_200_000;
const DAY_MS: i64 = 86_400_000;

async fn directory(fixture: &Fixture) -> PathBuf {
    fixture.table("customers").await.url().to_file_path().expect("a local table")
}

async fn commit_file(fixture: &Fixture, version: i64) -> PathBuf {
    directory(fixture).await.join(format!("_delta_log/{version:020}.json"))
}

async fn set_commit_time(fixture: &Fixture, version: i64, time_ms: i64) {
    let file = commit_file(fixture, version).await;
    let text = std::fs::read_to_string(&file).expect("a commit");
    let (first, rest) = text.split_once('\n').expect("several actions");
    let mut info: serde_json::Value = serde_json::from_str(first).expect("JSON");
    *info.pointer_mut("/commitInfo/timestamp").expect("a time") = time_ms.into();
    // Like a commit of another writer, it then has no checksum.
    info["commitInfo"].as_object_mut().expect("an object").shift_remove("granary.crc32");
    std::fs::write(file, format!("{info}\n{rest}")).expect("written");
}

async fn add_row(fixture: &mut Fixture, age: i64) {
    let event = put(&[("id", "a"), ("age", &age.to_string()), ("event_time", &format!("2023-01-{age:02}T00:00:00Z"))]);
    fixture.append("customers", vec![event]).await;
}

/// Version n has n rows, with the ages 1 to n. Its commit says that it was made n days after [`NEW_YEAR_MS`].
async fn with_versions(newest: i64) -> Fixture {
    let mut fixture = Fixture::new().await;
    for version in 1..=newest {
        add_row(&mut fixture, version).await;
    }
    for version in 0..=newest {
        set_commit_time(&fixture, version, NEW_YEAR_MS + version * DAY_MS).await;
    }
    fixture
}

/// The first row of a query, which must be the same in both dialects. `T` is the table, and `H` its history.
async fn row(fixture: &mut Fixture, sql: &str) -> Result<String, Status> {
    let sql = format!("{sql} ").replace(" T ", &format!(" {TABLE} ")).replace(" H ", &format!(" {HISTORY} "));
    let native = fixture.sql(&sql).await.map(|rows| rows[0].join(" "));
    let trino = first_row(fixture, &sql).await.map(|row| row.join(" ")).map_err(|error| status_of(&error));
    assert_eq!(
        native.as_ref().map_err(Status::code),
        trino.as_ref().map_err(Status::code),
        "{sql}: {native:?} {trino:?}"
    );
    native
}

async fn count(fixture: &mut Fixture, clause: &str) -> Result<String, Status> {
    row(fixture, &format!("SELECT count(*) FROM T FOR {clause}")).await
}

async fn assert_refused(fixture: &mut Fixture, clause: &str, code: Code, message: &str) {
    let refused = count(fixture, clause).await.expect_err(clause);
    assert!(refused.code() == code && refused.message().contains(message), "{clause}: {refused}");
}

#[tokio::test]
async fn versions_must_be_found_by_number_and_by_the_time_in_their_commit() {
    let mut fixture = with_versions(5).await;
    for version in 0..=5 {
        let (expected, day) = (version.to_string(), format!("2024-01-0{}", version + 1));
        for clause in [
            format!("VERSION AS OF {version}"),
            format!("TIMESTAMP AS OF TIMESTAMP '{day} 00:00:00'"),
            format!("TIMESTAMP AS OF TIMESTAMP '{day} 23:59:59.999 UTC'"),
        ] {
            assert_eq!(count(&mut fixture, &clause).await.expect(&clause), expected, "{clause}");
        }
    }
    for (clause, expected) in [
        ("version /* of the table */ as of 1 + 1 AS c WHERE c.age > 0", "2"),
        ("TIMESTAMP AS OF DATE '2024-01-03'", "2"),
        ("TIMESTAMP AS OF '2024-01-03T01:00:00+02:00'", "1"),
        ("TIMESTAMP AS OF TIMESTAMP '2024-01-03 01:00:00+02:00'", "1"),
        ("TIMESTAMP AS OF TIMESTAMP '2024-01-03 00:00:00' - INTERVAL '1' SECOND c", "1"),
        ("TIMESTAMP AS OF (current_timestamp - interval '1' day)", "5"),
        ("TIMESTAMP AS OF current_timestamp;", "5"),
    ] {
        assert_eq!(count(&mut fixture, clause).await.expect(clause), expected, "{clause}");
    }
}

#[tokio::test]
async fn one_query_must_read_several_versions_of_a_table() {
    let mut fixture = with_versions(3).await;
    for (sql, expected) in [
        (
            "SELECT count(before.age), count(*) FROM T FOR VERSION AS OF 1 before RIGHT JOIN T FOR VERSION AS OF 2 \
             after ON before.age = after.age",
            "1 2",
        ),
        (
            "SELECT (SELECT max(age) FROM T FOR VERSION AS OF 1) a, (SELECT max(age) FROM T FOR VERSION AS OF 2) b, \
             (SELECT max(age) FROM T ) c",
            "1 2 3",
        ),
        ("SELECT age FROM T EXCEPT SELECT age FROM T FOR VERSION AS OF 2", "3"),
        ("SELECT max(customers_1700000000.age) FROM T FOR VERSION AS OF 2", "2"),
        ("SELECT 'x FOR VERSION AS OF 1' -- FOR VERSION AS OF\n", "x FOR VERSION AS OF 1"),
    ] {
        assert_eq!(row(&mut fixture, sql).await.expect(sql), expected, "{sql}");
    }
    let with = "WITH customers AS (SELECT * FROM Customers FOR VERSION AS OF 2) SELECT count(*) FROM customers";
    assert_eq!(fixture.sql(with).await.expect("a count"), [["2"]]);
    let refused = fixture.sql(&format!("{with} FOR VERSION AS OF 1")).await.expect_err("no table");
    assert!(refused.message().contains("defined by WITH"), "{refused}");
    fixture.sql("EXPLAIN SELECT * FROM customers FOR VERSION AS OF 1").await.expect("a plan");
    let request = PointInTimeJoinRequest {
        spine_sql: "SELECT id, event_time AS at FROM customers FOR VERSION AS OF 2 ORDER BY at".to_owned(),
        cut_off_column: "at".to_owned(),
        joins: vec![joined("customers", "")],
        ..Default::default()
    };
    let rows = texts(&fixture.join(request).await.expect("a join"));
    assert_eq!(rows.iter().map(|row| row[2].as_str()).collect::<Vec<_>>(), ["1", "2"]);
}

#[tokio::test]
async fn wrong_versions_must_be_refused() {
    assert_refused(&mut Fixture::new().await, "VERSION AS OF 0", Code::NotFound, "no version yet").await;
    let mut fixture = with_versions(2).await;
    let existing = "versions 0 (2024-01-01T00:00:00Z) to 2 (2024-01-03T00:00:00Z)";
    for (clause, code, message) in [
        ("VERSION AS OF 3", Code::NotFound, existing),
        ("TIMESTAMP AS OF TIMESTAMP '2023-12-31 23:59:59.999'", Code::NotFound, existing),
        ("TIMESTAMP AS OF current_timestamp + interval '1' hour", Code::InvalidArgument, "in the future"),
        ("VERSION AS OF -1", Code::InvalidArgument, "needs an integer"),
        ("VERSION AS OF 1.5", Code::InvalidArgument, "needs an integer"),
        ("VERSION AS OF NULL", Code::InvalidArgument, "needs an integer"),
        ("TIMESTAMP AS OF 1", Code::InvalidArgument, "needs a time"),
        ("TIMESTAMP AS OF 'yesterday'", Code::InvalidArgument, "needs a time"),
        ("VERSION AS OF age", Code::InvalidArgument, "age"),
        ("VERSION AS OF (SELECT 1)", Code::InvalidArgument, "constant"),
        ("VERSION AS OF", Code::InvalidArgument, "expression"),
        ("VERSION AS OF 1 c FOR VERSION AS OF 1", Code::InvalidArgument, "before its alias"),
        ("SYSTEM_TIME AS OF DATE '2024-01-02'", Code::InvalidArgument, ""),
    ] {
        assert_refused(&mut fixture, clause, code, message).await;
    }
    let unknown = fixture.sql("SELECT * FROM customer FOR VERSION AS OF 1").await.expect_err("no table");
    assert!(unknown.message().contains("table 'customer' not found"), "{unknown}");
    let select =
        |second| format!("SELECT 1 FROM customers FOR TIMESTAMP AS OF to_timestamp({})", 1_710_000_000 + second);
    let many = fixture.sql(&(0..=100).map(select).collect::<Vec<_>>().join(" UNION ALL ")).await.expect_err("too many");
    assert!(many.message().contains("at most 100 versions"), "{many}");
}

#[tokio::test]
async fn versions_that_have_left_the_log_must_be_refused() {
    let mut fixture = with_versions(3).await;
    let table = fixture.table("customers").await;
    deltalake_core::checkpoints::create_checkpoint(table.delta(), None).await.expect("a checkpoint");
    add_row(&mut fixture, 4).await;
    // The commit of version 2 remains, but is useless without those before it.
    for version in 0..2 {
        std::fs::remove_file(commit_file(&fixture, version).await).expect("removed");
    }
    for clause in ["VERSION AS OF 1", "VERSION AS OF 2", "TIMESTAMP AS OF DATE '2024-01-03'"] {
        assert_refused(&mut fixture, clause, Code::NotFound, "versions 3 (2024-01-04T00:00:00Z) to 4").await;
    }
    for clause in ["VERSION AS OF 3", "TIMESTAMP AS OF DATE '2024-01-04'"] {
        assert_eq!(count(&mut fixture, clause).await.expect(clause), "3");
    }
    assert_eq!(row(&mut fixture, "SELECT min(version), count(*) FROM H").await.expect("versions"), "3 2");
}

#[tokio::test]
async fn time_must_keep_its_version_although_clocks_differ() {
    let mut fixture = with_versions(4).await;
    set_commit_time(&fixture, 3, NEW_YEAR_MS + DAY_MS + 1).await;
    let clause = "TIMESTAMP AS OF TIMESTAMP '2024-01-02 12:00:00'";
    for age in 5..9 {
        assert_eq!(count(&mut fixture, clause).await.expect("a count"), "1");
        add_row(&mut fixture, age).await;
    }
}

#[tokio::test]
async fn history_must_list_the_versions() {
    assert_eq!(row(&mut Fixture::new().await, "SELECT count(*) FROM H").await.expect("no table yet"), "0");
    let mut fixture = with_versions(2).await;
    let expected = [
        ["2", "2024-01-03T00:00:00Z", "WRITE"],
        ["1", "2024-01-02T00:00:00Z", "WRITE"],
        ["0", "2024-01-01T00:00:00Z", "CREATE TABLE"],
    ];
    assert_eq!(fixture.sql(r#"SELECT * FROM "customers$history""#).await.expect("versions"), expected);
    let earlier =
        "SELECT max(version) FROM H FOR TIMESTAMP AS OF DATE '2024-01-02' WHERE timestamp > DATE '2024-01-01'";
    assert_eq!(row(&mut fixture, earlier).await.expect("a version"), "1");
}

#[tokio::test]
async fn imported_rows_must_be_read_as_they_were_or_not_at_all() {
    let mut fixture = with_versions(1).await;
    let imported = |age| [Imported { id: "b", age, time: "2024-03-01T00:00:00Z", ..Imported::default() }];
    fixture.import("customers", "part-0.parquet", &imported(30)).await;
    let select = "SELECT max(age), count(*), to_unixtime(max(write_time)) FROM customers";
    let then = fixture.sql(&format!("{select} WHERE NOT is_deleted")).await.expect("a row");
    assert_eq!(then[0][..2], ["30", "2"]);
    fixture.import("customers", "part-1.parquet", &imported(31)).await;
    let both = "SELECT (SELECT max(age) FROM T FOR VERSION AS OF 2) a, (SELECT max(age) FROM T FOR VERSION AS OF 3) b";
    assert_eq!(row(&mut fixture, both).await.expect("two versions"), "30 31");
    fixture.compact_under_first_release("customers").await;
    assert_eq!(fixture.sql(&format!("{select} FOR VERSION AS OF 2 WHERE NOT is_deleted")).await.expect("a row"), then);
    let file = directory(&fixture).await.join("part-1.parquet");
    std::fs::write(&file, "other rows").expect("overwritten");
    assert_refused(&mut fixture, "VERSION AS OF 3", Code::NotFound, "file=part-1.parquet").await;
    std::fs::remove_file(&file).expect("removed");
    assert_refused(&mut fixture, "VERSION AS OF 3", Code::NotFound, "file=part-1.parquet").await;
    assert_eq!(count(&mut fixture, "VERSION AS OF 2").await.expect("all its files"), "2");
}

#[tokio::test]
async fn a_query_whose_files_are_vacuumed_must_not_report_a_loss() {
    let settings = Settings { partitions: 1, message_bytes_max: 1, messages_waiting_max: 1, ..Settings::default() };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    for _ in 0..6 {
        let event = || put(&[("id", "a"), ("age", "1"), ("event_time", "2023-01-01T00:00:00Z")]);
        fixture.append("customers", std::iter::repeat_with(event).take(9_000).collect()).await;
    }
    let start = async |fixture: &Fixture| {
        let mut request = Request::new(SqlRequest { sql: "SELECT age FROM customers".to_owned(), no_wait: true });
        request.extensions_mut().insert(Caller::trusted());
        fixture.service.sql(request).await.expect("started").into_inner()
    };
    let mut slow = start(&fixture).await;
    slow.next().await.expect("a message").expect("the first rows");

    let mut table = fixture.table("customers").await;
    let plan = table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan");
    table.optimize(&plan, &|_| true).await.expect("rewritten");
    let plan = table.plan_vacuum(Some(Duration::ZERO)).await.expect("a plan");
    table.vacuum(plan).await.expect("vacuumed");
    let failed = slow.try_collect::<Vec<_>>().await.expect_err("its files are gone");
    assert!(failed.code() == Code::Unavailable && failed.message().contains("repeat the query"), "{failed}");

    let (file, _) = table.file_sizes().expect("files").remove(0);
    std::fs::remove_file(directory(&fixture).await.join(file)).expect("deleted");
    let failed = start(&fixture).await.try_collect::<Vec<_>>().await.expect_err("the table has lost a file");
    assert_eq!(failed.code(), Code::DataLoss, "{failed}");
}
