//! The table function `point_in_time_join` in SQL.

use tonic::Code;

use crate::fixture::{Fixture, joined, put, texts};
use crate::point_in_time::{SPINE, fixture, request};

/// The first column of a query's rows. `labels` are the rows of [`SPINE`].
async fn values(fixture: &mut Fixture, sql: &str) -> String {
    let rows =
        fixture.sql(&format!("WITH labels AS ({SPINE}) {sql}")).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    rows.iter().map(|row| row[0].as_str()).collect::<Vec<_>>().join(" ")
}

const JOINED: &str = "point_in_time_join(labels, 'at', feature_group('customers'))";

#[tokio::test]
async fn function_must_return_the_rows_of_a_training_set() {
    let mut fixture = fixture().await;
    let expected = texts(&fixture.join(request(SPINE, vec![joined("customers", "")])).await.expect("a join"));
    let sql = format!("SELECT * FROM POINT_IN_TIME_JOIN(({SPINE}), 'at', feature_group('customers')) ORDER BY label");
    assert_eq!(fixture.sql(&sql).await.expect("a join"), expected);
}

#[tokio::test]
async fn options_must_have_the_meaning_that_they_have_in_a_training_set() {
    let mut fixture = fixture().await;
    let first_commit = fixture.table("customers").await.version() - 1;
    for (arguments, expected) in [
        ("feature_group('customers', features => ['age'], key => ('ID'))".to_owned(), "20 20 21 40 - - - - 19"),
        ("feature_group('customers', look_back_seconds => 10 * 86400)".to_owned(), "20 - 21 40 - - - - -"),
        ("feature_group('customers'), only_written_by_cut_off => true".to_owned(), "20 20 20 40 40 - - - -"),
        (format!("feature_group('customers', version => {first_commit})"), "20 20 21 40 40 - - - -"),
    ] {
        let sql = format!("SELECT age FROM point_in_time_join(labels, 'at', {arguments}) ORDER BY label");
        assert_eq!(values(&mut fixture, &sql).await, expected, "{arguments}");
    }
}

#[tokio::test]
async fn result_must_be_a_table_like_any_other() {
    let mut fixture = fixture().await;
    let order = put(&[("OrderId", "20"), ("Amount", "1.5"), ("age", "new"), ("event_time", "2024-01-01T00:00:00Z")]);
    fixture.append("Orders", vec![order]).await;
    let by_age = format!("point_in_time_join((SELECT * FROM {JOINED}), 'at', feature_group('Orders', key => 'age'))");
    let united = "(SELECT 'a' AS id, 1704844800 AS at UNION ALL SELECT 'b', 1705363200.5)";
    for (sql, expected) in [
        (format!("SELECT sum(age) FROM {JOINED}"), "120"),
        (format!("SELECT count(*) FROM {JOINED}"), "9"),
        (format!("SELECT label FROM {JOINED} WHERE age IS NULL AND id = 'b'"), "5"),
        (format!("SELECT label FROM {JOINED} WHERE age > 20 OR label = 9 ORDER BY age DESC LIMIT 2 OFFSET 1"), "3 9"),
        (format!("SELECT count(*) FROM (SELECT * FROM {JOINED} WHERE age < 21 LIMIT 3)"), "3"),
        (format!("SELECT b.label FROM {JOINED} a JOIN {JOINED} b ON a.age = b.age + 1 ORDER BY 1"), "1 2 9 9"),
        (format!("SELECT label FROM labels WHERE label * 10 IN (SELECT age FROM {JOINED}) ORDER BY 1"), "2 4"),
        (format!("SELECT d FROM {JOINED} AS t(a, b, c, d, e) WHERE a = 4"), "40"),
        (format!("SELECT amount || orders__age FROM {by_age} WHERE label = 1"), "1.5new"),
        (format!("SELECT age FROM point_in_time_join({united}, 'at', feature_group('customers')) ORDER BY 1"), "20 40"),
    ] {
        assert_eq!(values(&mut fixture, &sql).await, expected, "{sql}");
    }
}

/// The optimizer moves conditions into the spine. Under a limit it cannot, and the rows must be the same.
#[tokio::test]
async fn conditions_must_apply_to_the_columns_of_the_spine_and_not_to_others_with_their_name() {
    let mut fixture = fixture().await;
    for spine in [
        "SELECT b.label, b.id, b.at FROM labels a JOIN labels b ON a.label + 1 = b.label",
        "SELECT b.label, a.id, b.at FROM labels a LEFT JOIN labels b ON a.label + 3 = b.label",
        "SELECT * FROM labels a FULL JOIN (SELECT label + 1 AS label FROM labels) b USING (label)",
        "SELECT DISTINCT ON (id) label, id, at FROM labels ORDER BY id, label DESC",
        "SELECT row_number() OVER (ORDER BY label DESC) AS label, id, at FROM labels",
        "SELECT max(label) AS label, id, min(at) AS at FROM labels GROUP BY id",
    ] {
        let joined = format!("point_in_time_join(({spine}), 'at', feature_group('customers'))");
        for condition in ["label = 5", "label IS NULL OR id = 'b'", "label > 4 AND age IS NULL"] {
            let sql = |table: &str| format!("SELECT concat(label, id, age) FROM {table} WHERE {condition} ORDER BY 1");
            let expected = values(&mut fixture, &sql(&format!("(SELECT * FROM {joined} LIMIT 100)"))).await;
            assert_eq!(values(&mut fixture, &sql(&joined)).await, expected, "{spine}: {condition}");
        }
    }
}

#[tokio::test]
async fn unused_columns_of_the_spine_must_not_be_read_and_must_not_change_names() {
    let mut fixture = fixture().await;
    let joined = "point_in_time_join(customers, 'granary_event_time', feature_group('customers'))";
    let sql = format!("SELECT max(customers__age) FROM {joined}");
    assert_eq!(values(&mut fixture, &sql).await, "40");
    let plan = fixture.sql(&format!("EXPLAIN {sql}")).await.expect("a plan").concat().concat();
    assert!(plan.contains("projection=[id, granary_event_time]"), "{plan}");
}

#[tokio::test]
async fn call_that_depends_on_an_enclosing_query_must_be_refused() {
    let mut fixture = fixture().await;
    let call = "point_in_time_join((SELECT l.id, l.at), 'at', feature_group('customers'))";
    for (sql, says) in [
        (format!("SELECT (SELECT max(age) FROM {call}) FROM labels l"), "enclosing query"),
        (format!("SELECT * FROM labels l, LATERAL {call}"), "without LATERAL"),
    ] {
        let refused = fixture.sql(&format!("WITH labels AS ({SPINE}) {sql}")).await.expect_err(says);
        assert!(refused.message().contains(says), "{refused}");
    }
}

#[tokio::test]
async fn plan_must_show_the_operator_above_the_conditions_on_its_spine() {
    let mut fixture = fixture().await;
    let sql = format!("EXPLAIN ANALYZE WITH labels AS ({SPINE}) SELECT * FROM {JOINED} WHERE label < 3");
    let plan = fixture.sql(&sql).await.expect("a plan").concat().concat();
    let operator = plan.lines().find(|line| line.contains("PointInTimeJoinExec")).unwrap_or_else(|| panic!("{plan}"));
    for part in ["cut_off=at, groups=[customers(key=id, features=2, version=", "output_rows=2", "blocks=1"] {
        assert!(operator.contains(part), "{operator}");
    }
}

#[tokio::test]
async fn wrong_arguments_must_be_refused() {
    let mut fixture = fixture().await;
    let with = |options: &str| format!("labels, 'at', feature_group('customers', {options})");
    let many = vec!["feature_group('customers')"; 101].join(", ");
    for (arguments, says) in [
        ("labels".to_owned(), "arguments are missing"),
        ("labels, 'at'".to_owned(), "no feature group"),
        ("labels, at, feature_group('customers')".to_owned(), "the cut-off column must be a name in single quotes"),
        ("'labels', 'at', feature_group('customers')".to_owned(), "the spine must be a table"),
        ("(SELECT 1), 0".to_owned(), "single quotes"),
        ("nothing, 'at', feature_group('customers')".to_owned(), "table 'nothing' not found"),
        ("labels, 'when', feature_group('customers')".to_owned(), "no column \"when\""),
        ("labels, 'id', feature_group('customers')".to_owned(), "invalid value"),
        ("labels, 'at', 'customers'".to_owned(), "must be feature_group(...)"),
        ("labels, 'at', feature_group('live')".to_owned(), "no offline store"),
        ("labels, 'at', feature_group('customers'), feature_service('s')".to_owned(), "the only source"),
        ("labels, 'at', feature_group('customers'), only_written_by_cut_off => 1".to_owned(), "true or false"),
        (format!("labels, 'at', {many}"), "at most 100"),
        ("labels, 'at', feature_group(DISTINCT 'customers')".to_owned(), "must be feature_group(...)"),
        (with("'age'"), "name => value"),
        (with("look_back => 5"), "no argument look_back, only features, key"),
        (with("look_back_seconds => 0"), "an integer from 1 on"),
        (with("key => 'id', key => 'label'"), "given twice"),
        (with("features => []"), "a list of names"),
        (with("features => ['shoe_size']"), "shoe_size"),
        (with("version => 1, timestamp => now()"), "not both"),
        (with("timestamp => 'soon'"), "must be a time"),
    ] {
        let sql = format!("WITH labels AS ({SPINE}) SELECT * FROM point_in_time_join({arguments})");
        let refused = fixture.sql(&sql).await.expect_err(says);
        assert!(refused.code() == Code::InvalidArgument && refused.message().contains(says), "{arguments}: {refused}");
    }
}
