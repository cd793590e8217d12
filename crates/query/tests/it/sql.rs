//! SQL over feature groups.

use std::time::Duration;

use granary_proto::v1::SqlRequest;
use granary_query::Settings;
use tonic::Code;

use crate::fixture::{Fixture, put};

fn customers() -> Vec<crate::fixture::Event> {
    vec![
        put(&[("id", "a"), ("age", "20"), ("event_time", "2024-01-01T00:00:00Z")]),
        put(&[("id", "b"), ("age", "40"), ("event_time", "2024-01-01T01:00:00Z")]),
        put(&[("id", "a"), ("age", "21"), ("event_time", "2024-01-02T00:00:00Z")]),
    ]
}

#[tokio::test]
async fn queries_must_read_the_newest_version() {
    let mut fixture = Fixture::new().await;
    let count = "SELECT count(*) FROM customers";
    assert_eq!(fixture.sql(count).await.expect("an empty table"), [["0"]]);
    fixture.append("customers", customers()).await;
    assert_eq!(fixture.sql(count).await.expect("a count"), [["3"]]);
    fixture.append("customers", vec![put(&[("id", "c"), ("event_time", "2024-01-03T00:00:00Z")])]).await;
    assert_eq!(fixture.sql(count).await.expect("a count"), [["4"]]);
    let grouped = "SELECT id, max(age), count(*) FROM customers GROUP BY id ORDER BY id";
    assert_eq!(fixture.sql(grouped).await.expect("groups"), [["a", "21", "2"], ["b", "40", "1"], ["c", "-", "1"]]);
}

#[tokio::test]
async fn query_of_the_sagemaker_documentation_must_work() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", customers()).await;
    let latest = "SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY id ORDER BY event_time desc, \
                  Api_Invocation_Time DESC, write_time DESC) AS row_num \
                  FROM sagemaker_featurestore.customers_1700000000) WHERE row_num = 1 and NOT is_deleted";
    let newest = fixture.sql(&format!("SELECT id, age FROM ({latest}) ORDER BY id")).await.expect("rows");
    assert_eq!(newest, [["a", "21"], ["b", "40"]]);
    let named = r#"SELECT count(*) FROM "AwsDataCatalog"."sagemaker_featurestore"."customers_1700000000""#;
    assert_eq!(fixture.sql(named).await.expect("a count"), [["3"]]);
}

#[tokio::test]
async fn names_must_match_without_regard_to_case() {
    let mut fixture = Fixture::new().await;
    let order = put(&[("OrderId", "7"), ("Amount", "1.5"), ("event_time", "2024-01-01T00:00:00Z")]);
    fixture.append("Orders", vec![order]).await;
    for sql in [
        r#"SELECT "OrderId", "Amount" FROM "Orders""#,
        "SELECT OrderId, Amount FROM Orders",
        "SELECT o.orderid, sum(o.AMOUNT) AS Amount FROM orders o GROUP BY ORDERID HAVING sum(amount) > 1",
    ] {
        assert_eq!(fixture.sql(sql).await.expect(sql), [["7", "1.5"]], "{sql}");
    }
}

#[tokio::test]
async fn information_schema_must_list_tables() {
    let mut fixture = Fixture::new().await;
    let tables = "SELECT table_name FROM information_schema.tables \
                  WHERE table_catalog = 'granary' AND table_schema = 'feature_groups' ORDER BY 1";
    assert_eq!(fixture.sql(tables).await.expect("tables"), [["Orders"], ["customers"], ["readings"]]);
}

#[tokio::test]
async fn statements_other_than_queries_must_be_refused() {
    let mut fixture = Fixture::new().await;
    for (sql, says) in [
        ("SELEC 1", "Expected"),
        ("SELECT nothing FROM customers", "nothing"),
        ("SELECT * FROM nowhere", "table 'nowhere' not found; those that exist: \"Orders\""),
        ("SELECT * FROM live", "no offline store"),
        ("SELECT 1/0", "zero"),
        ("SELECT 1; SELECT 2", "single SQL statement"),
        ("SELECT * FROM '/etc/passwd'", "passwd"),
        ("CREATE TABLE t (x INT)", "DDL"),
        ("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '/etc/passwd'", "DDL"),
        ("SELECT * INTO t FROM customers", ""),
        ("DROP TABLE customers", "DDL"),
        ("INSERT INTO customers (id) VALUES ('x')", "DML"),
        ("DELETE FROM customers", "DML"),
        ("COPY customers TO '/tmp/granary-must-not-exist.csv'", "DML"),
        ("SET datafusion.execution.batch_size = 1", "Statement"),
        ("", "the statement is empty"),
    ] {
        let refused = fixture.sql(sql).await.expect_err(sql);
        assert_eq!(refused.code(), Code::InvalidArgument, "{sql}: {refused}");
        assert!(refused.message().contains(says), "{sql}: {refused}");
    }
    assert!(!std::path::Path::new("/tmp/granary-must-not-exist.csv").exists());
}

#[tokio::test]
async fn number_of_concurrent_queries_must_be_limited() {
    let settings =
        Settings { queries_max: 1, messages_waiting_max: 1, message_bytes_max: 10_000, ..Settings::default() };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    // More rows than the connection can buffer, so that the query runs until its response is read.
    let endless = "SELECT repeat('x', 1000) FROM generate_series(1, 1000000)";
    let first = fixture.client.sql(SqlRequest { sql: endless.to_owned(), no_wait: true }).await.expect("a permit");
    let refused = fixture.sql("SELECT 1").await.expect_err("no permit is left");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    drop(first);
    // A client that disconnects releases its permit.
    while let Err(status) = fixture.sql("SELECT 1").await {
        assert_eq!(status.code(), Code::ResourceExhausted);
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn condition_that_fails_in_a_scan_must_not_be_reported_as_damage() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", customers()).await;
    for (condition, says) in [
        ("1 / (age - 20) > 0", "Divide by zero error"),
        ("age + 9223372036854775807 > 0", "Overflow happened on"),
        ("CAST(id AS bigint) > 0", "Cannot cast string"),
    ] {
        let refused = fixture.sql(&format!("SELECT id FROM customers WHERE {condition}")).await.expect_err(condition);
        assert!(refused.code() == Code::InvalidArgument && refused.message().starts_with(says), "{refused}");
    }
}

#[tokio::test]
async fn memory_of_queries_must_be_limited() {
    let settings = Settings { memory_bytes_max: 1 << 20, spill_bytes_max: 1 << 10, ..Settings::default() };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    // The keys are not sorted: sorted ones are grouped batch by batch, in little memory.
    let sql = "SELECT count(*) FROM (SELECT value * 7919 % 2000003 FROM generate_series(1, 2000000) GROUP BY 1)";
    let refused = fixture.sql(sql).await.expect_err("more than a megabyte");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
}

#[tokio::test]
async fn sorts_of_wide_rows_must_spill() {
    let settings = Settings { memory_bytes_max: 128 << 20, partitions: 2, ..Settings::default() };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    // 240 MB, and DataFusion's usual batches would have 32 MB.
    let sql = "SELECT count(*), max(place) FROM (SELECT text, row_number() OVER (ORDER BY text) AS place FROM \
               (SELECT repeat(md5(value::text), 128) AS text FROM generate_series(1, 60000)))";
    assert_eq!(fixture.sql(sql).await.expect("the rows fit on the disk"), [["60000", "60000"]]);
}

#[tokio::test]
async fn query_must_end_at_the_time_limit() {
    let settings = Settings { query_time_max: Duration::from_millis(300), ..Settings::default() };
    let mut fixture = Fixture::with(settings, Default::default()).await;
    let endless = "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b \
                   WHERE a.value * b.value < 0";
    let status = fixture.sql(endless).await.expect_err("no answer in time");
    assert_eq!(status.code(), Code::DeadlineExceeded, "{status}");
}

/// Queries that compute for hours, hardly read anything, and return no rows in that time: a cross join, a join with
/// equal keys, and a join whose condition is always false.
const ENDLESS: [&str; 3] = [
    "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b",
    "SELECT count(*) FROM (SELECT value AS v, value * 0 AS k FROM generate_series(1, 1000000)) a \
     JOIN (SELECT value AS v, value * 0 AS k FROM generate_series(1, 1000000)) b ON a.k = b.k AND a.v * b.v < 0",
    "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b WHERE a.value * b.value < 0",
];

#[tokio::test]
async fn computing_queries_must_end_when_clients_disconnect() {
    let mut fixture = Fixture::with(Settings::default(), Default::default()).await;
    for sql in ENDLESS {
        // There are fewer threads for queries.
        let mut calls = Vec::new();
        for _ in 0..3 {
            calls.push(fixture.client.sql(SqlRequest { sql: sql.to_owned(), no_wait: true }).await.expect("begun"));
        }
        until_running(&fixture, 3.0).await;
        assert_eq!(fixture.running(), 3.0, "{sql}");
        drop(calls);
        until_running(&fixture, 0.0).await;
        assert_eq!(fixture.sql("SELECT 1").await.expect("a thread is free"), [["1"]]);
    }
}

/// Waits until at most `count` queries are active. A query is still active for a moment after its response.
async fn until_running(fixture: &Fixture, count: f64) {
    let fewer = async {
        while fixture.running() > count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), fewer).await.expect("queries that end");
}

#[tokio::test]
async fn computing_queries_must_yield_to_others() {
    let mut fixture = Fixture::with(Settings::default(), Default::default()).await;
    let mut calls = Vec::new();
    for _ in 0..3 {
        calls.push(fixture.client.sql(SqlRequest { sql: ENDLESS[0].to_owned(), no_wait: true }).await.expect("begun"));
    }
    for _ in 0..10 {
        assert_eq!(fixture.sql("SELECT count(*) FROM customers").await.expect("an answer"), [["0"]]);
    }
    until_running(&fixture, 3.0).await;
    assert_eq!(fixture.running(), 3.0, "they are still running");
    drop(calls);
}

#[tokio::test]
async fn several_columns_may_have_the_same_name() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", customers()).await;
    for (sql, row) in [
        ("SELECT age, CAST(age AS double) FROM customers WHERE id = 'b'", vec!["40", "40.0"]),
        ("SELECT count(*), count(*) FROM customers", vec!["3", "3"]),
        ("SELECT sum(age), sum(CAST(age AS double)) FROM customers WHERE id = 'b'", vec!["40", "40.0"]),
        ("SELECT id, id FROM customers WHERE age = 40", vec!["b", "b"]),
        (
            "SELECT x.* FROM (SELECT c.id, d.id FROM customers c JOIN customers d ON c.age = d.age) x LIMIT 1 OFFSET 3",
            vec![],
        ),
    ] {
        let rows = fixture.sql(sql).await.expect(sql);
        assert_eq!(rows.first().cloned().unwrap_or_default(), row, "{sql}");
    }
    let answer = fixture
        .client
        .sql(SqlRequest { sql: "SELECT *, id, count(*) OVER () FROM customers".to_owned(), no_wait: true });
    let batches = crate::fixture::batches(answer.await.expect("begun").into_inner()).await.expect("rows");
    let schema = batches[0].schema();
    assert_eq!(schema.fields().iter().filter(|field| field.name() == "id").count(), 2);
    let refused = fixture.sql("SELECT id FROM (SELECT *, id FROM customers) x").await.expect_err("two columns id");
    assert!(refused.message().contains("ambiguous"), "{refused}");
}

#[tokio::test]
async fn intervals_must_support_arithmetic_and_comparisons() {
    let mut fixture = Fixture::new().await;
    for (sql, expected) in [
        ("SELECT timestamp '2024-01-03 00:00:00' - 172800 * interval '1' second", "2024-01-01T00:00:00"),
        ("SELECT timestamp '2024-01-01 00:00:00' + interval '1' day / 2", "2024-01-01T12:00:00"),
        ("SELECT date '2024-01-31' + interval '1 month'", "2024-02-29"),
        ("SELECT date '2024-01-31' - date '2024-01-01'", "30"),
        ("SELECT interval '24' hour = interval '1' day", "true"),
        ("SELECT date '2026-01-03' - 1 * interval '1' day", "2026-01-02"),
        ("SELECT date '2026-01-03' - interval '1' day", "2026-01-02"),
        ("SELECT interval '1' day + date '2026-01-03'", "2026-01-04"),
        ("SELECT date '2026-01-03' + interval '24' hour", "2026-01-04"),
        ("SELECT time '10:00:00' + interval '1' hour", "11:00:00"),
        ("SELECT timestamp '2026-01-03 00:00:00' - interval '1' hour", "2026-01-02T23:00:00"),
        ("SELECT interval '25' hour BETWEEN interval '1' day AND interval '72' hour", "true"),
        ("SELECT CASE interval '24' hour WHEN interval '1' day THEN 1 ELSE 2 END", "1"),
        ("SELECT count(*) FROM generate_series(timestamp '2026-01-01', timestamp '2026-01-03', interval '1' day)", "3"),
        ("SELECT date_bin(interval '1' day, timestamp '2026-01-01 05:00:00')", "2026-01-01T00:00:00"),
    ] {
        assert_eq!(fixture.sql(sql).await.expect(sql), [[expected]], "{sql}");
    }
    let values = "FROM (VALUES (interval '1' day), (interval '25' hour), (interval '24' hour)) AS t(d)";
    let since = "(timestamp '2026-01-01 00:00:00' + d - timestamp '2026-01-01 00:00:00')";
    for (select, expected) in [
        (format!("SELECT count(DISTINCT d) {values}"), "2"),
        (format!("SELECT count(*) {values} WHERE d = (SELECT min(d) {values})"), "2"),
        (format!("SELECT count(*) {values} WHERE d < (SELECT max(d) {values})"), "2"),
        (format!("SELECT count(*) {values} WHERE {since} IN (interval '1' day, interval '2' day)"), "2"),
        (format!("SELECT count(*) {values} WHERE {since} NOT IN (interval '1' day, interval '2' day)"), "1"),
        (format!("SELECT count(*) {values} WHERE {since} IN (SELECT interval '1' day)"), "2"),
        (format!("SELECT count(*) {values} WHERE {since} BETWEEN interval '1' day AND interval '24' hour"), "2"),
        (format!("SELECT count(*) {values} JOIN (VALUES (interval '1' day)) AS u(e) ON {since} = u.e"), "2"),
        (format!("SELECT count(*) {values} WHERE CASE {since} WHEN interval '1' day THEN true ELSE false END"), "2"),
        (
            "SELECT max(n) FROM (SELECT count(*) OVER (ORDER BY t RANGE BETWEEN interval '1' day PRECEDING AND CURRENT \
             ROW) AS n FROM (VALUES (timestamp '2026-01-01'), (timestamp '2026-01-02'), (timestamp '2026-01-04')) AS v(t))"
                .to_owned(),
            "2",
        ),
    ] {
        assert_eq!(fixture.sql(&select).await.expect(&select), [[expected]], "{select}");
    }
}

#[tokio::test]
async fn information_schema_must_have_trinos_names_of_types() {
    let mut fixture = Fixture::new().await;
    let columns = "SELECT column_name, data_type, is_nullable FROM information_schema.columns \
                   WHERE table_schema = 'feature_groups' AND table_name = 'Orders' AND column_name NOT LIKE 'granary%' \
                   ORDER BY ordinal_position LIMIT 5";
    assert_eq!(
        fixture.sql(columns).await.expect("columns"),
        [
            ["OrderId", "bigint", "YES"],
            ["Amount", "double", "YES"],
            ["age", "varchar", "YES"],
            ["event_time", "varchar", "YES"],
            ["write_time", "timestamp(3) with time zone", "YES"]
        ]
    );
    let types = "SELECT DISTINCT table_type FROM information_schema.tables";
    assert_eq!(fixture.sql(types).await.expect("types"), [["BASE TABLE"]]);
    for sql in ["DESCRIBE Orders", "SHOW COLUMNS FROM orders"] {
        assert_eq!(fixture.sql(sql).await.expect(sql)[0], ["OrderId", "bigint", "YES"], "{sql}");
    }
    let created = &fixture.sql("SHOW CREATE TABLE Orders").await.expect("a statement")[0][0];
    assert!(created.starts_with("CREATE TABLE Orders (\n   \"OrderId\" bigint,\n"), "{created}");
    assert!(!fixture.sql("SHOW TABLES").await.expect("tables").is_empty());
}

/// Errors must not contain names of DataFusion or Arrow.
#[tokio::test]
async fn errors_must_be_understandable_for_sql_users() {
    let mut fixture = Fixture::new().await;
    let mut unclear = Vec::new();
    fixture.append("customers", customers()).await;
    for (sql, says) in [
        ("SELECT sum(id) FROM customers", "function sum does not take (varchar)"),
        ("SELECT avg(id) FROM customers", "function avg does not take (varchar)"),
        ("SELECT id + 1 FROM customers", "'+' cannot be applied to varchar, bigint"),
        ("SELECT age FROM customers WHERE id = 5", "'=' cannot be applied to varchar, bigint"),
        ("SELECT age FROM customers WHERE id > 1.5", "'>' cannot be applied to varchar, double"),
        ("SELECT age FROM customers WHERE 1 <> id", "'<>' cannot be applied to bigint, varchar"),
        ("SELECT age FROM customers WHERE id IN (1, 2)", "'IN' cannot be applied to varchar, bigint"),
        ("SELECT age FROM customers WHERE id IN (SELECT 1)", "'IN' cannot be applied to varchar, bigint"),
        ("SELECT age FROM customers WHERE id BETWEEN 1 AND 2", "'BETWEEN' cannot be applied to varchar, bigint"),
        ("SELECT a.age FROM customers a JOIN customers b ON a.id = b.age", "'=' cannot be applied to varchar, "),
        ("SELECT abs('x')", "abs"),
        ("SELECT round('x', 'y')", "round"),
        ("SELECT round()", "round"),
        ("SELECT substr('x')", "ubstr"),
        ("SELECT array_length(5)", "array_length"),
        ("SELECT make_array(1) = 1", "'=' cannot be applied to array(bigint), bigint"),
        ("SELECT stddev('x')", "stddev"),
        ("SELECT corr(1)", "corr"),
        ("SELECT date_trunc(5, 5)", "date_trunc"),
        ("SELECT 9223372036854775807 + 1", "verflow"),
        ("SELECT -(-9223372036854775807 - 1)", "verflow"),
        ("SELECT CAST('x' AS bigint)", "x"),
        ("SELECT age / 0 FROM customers", "zero"),
        ("SELECT age FROM customers WHERE id", ""),
        ("SELECT NOT id FROM customers", ""),
        ("SELECT max(age, id, 1, 2) FROM customers", "max"),
        ("SELECT id FROM customers GROUP BY age", ""),
        ("SELECT (SELECT id FROM customers)", ""),
        ("SELECT * FROM customers ORDER BY 99", ""),
        ("SELECT interval '1' day * 'x'", ""),
        ("SELECT nothing(1)", "nothing"),
        ("SELECT age FROM customers WHERE id > timestamp '2026-01-01 00:00:00'", "timestamp"),
        ("SELECT count(DISTINCT *) FROM customers", "count(DISTINCT *)"),
        ("SELECT regexp_like(id, '(') FROM customers", "not a regular expression: unclosed group"),
        ("SELECT id IN (1, make_array(2)) FROM customers", ""),
        ("SELECT array_agg(id)[1.5] FROM customers", ""),
        ("SELECT -id FROM customers", "'-' cannot be applied to varchar"),
        ("SELECT coalesce()", "coalesce"),
        ("SELECT sum(DISTINCT id) OVER () FROM customers", "sum"),
        ("SELECT unnest(5)", ""),
        ("SELECT row_number()", ""),
        ("SELECT lag(age, 'x') OVER (ORDER BY age) FROM customers", ""),
    ] {
        let refused = match fixture.sql(sql).await {
            Err(refused) => refused,
            Ok(rows) => {
                unclear.push(format!("{sql}\n    gives {rows:?}"));
                continue;
            }
        };
        let message = refused.message();
        let words = ["DataFusion", "Internal error", "granary_", "Utf8", "Int64", "panic"];
        let clear = message.contains(says) && !words.iter().any(|word| message.contains(word));
        if !clear || refused.code() != Code::InvalidArgument {
            unclear.push(format!("{sql}\n    {:?} {message}", refused.code()));
        }
    }
    assert!(unclear.is_empty(), "{}", unclear.join("\n"));
}

#[tokio::test]
async fn results_for_floats_must_not_depend_on_the_plan() {
    let mut fixture = Fixture::new().await;
    let of = "FROM (VALUES (1, 250.0), (1, 0.0 / 0.0), (1, 20.0), (2, 0.0), (2, -0.0)) AS t(k, x)";
    for (sql, expected) in [
        (format!("SELECT max(x), min(x) {of} GROUP BY k ORDER BY k"), vec![["250.0", "20.0"], ["0.0", "0.0"]]),
        (format!("SELECT max(x), min(x) {of}"), vec![["250.0", "0.0"]]),
        (format!("SELECT count(DISTINCT x), count(*) {of} WHERE k = 2"), vec![["1", "2"]]),
        (format!("SELECT count(*), max(k) {of} WHERE x = 0"), vec![["2", "2"]]),
    ] {
        assert_eq!(fixture.sql(&sql).await.expect(&sql), expected, "{sql}");
    }
    assert_eq!(fixture.sql("SELECT sqrt(-1), sqrt(4)").await.expect("roots"), [["NaN", "2.0"]]);
    let sum = "SELECT sum(x) FROM (VALUES (9223372036854775807), (1)) AS t(x)";
    assert!(fixture.sql(sum).await.expect_err("an overflow").message().contains("out of the range of bigint"));
}

#[tokio::test]
async fn clauses_that_datafusion_ignores_must_be_refused() {
    let mut fixture = Fixture::new().await;
    for (sql, says) in [
        ("SELECT * FROM customers PREWHERE age = 1", "PREWHERE"),
        ("SELECT count(*) FROM customers GROUP BY age WITH ROLLUP", "GROUP BY ROLLUP"),
        ("SELECT * FROM customers START WITH age = 1 CONNECT BY age = 2", "CONNECT BY"),
        ("SELECT * FROM customers PARTITION (p)", "PARTITION"),
        ("SELECT * FROM range(2) WITH ORDINALITY", "WITH ORDINALITY"),
        ("SELECT * FROM customers LIMIT 1 BY age", "LIMIT ... BY"),
        ("SELECT * FROM customers FOR JSON AUTO", "FOR JSON"),
        ("SELECT * FROM customers SETTINGS a = 1", "SETTINGS"),
        ("SELECT id, age EXCLUDE age FROM customers", "EXCLUDE"),
        ("SELECT median(0.9)(age) FROM customers", "one list"),
        ("SELECT * FROM customers a ASOF JOIN customers b MATCH_CONDITION (a.age >= b.age)", "point_in_time_join"),
        ("SELECT * FROM customers TABLESAMPLE (5 ROWS)", "a percentage"),
        ("SELECT * FROM customers TABLESAMPLE BERNOULLI (101)", "a percentage"),
        ("SELECT * FROM customers TABLESAMPLE BERNOULLI (5) REPEATABLE (1)", "a percentage"),
    ] {
        let refused = fixture.sql(sql).await.expect_err(sql);
        assert!(refused.code() == Code::InvalidArgument && refused.message().contains(says), "{sql}: {refused}");
    }
}

#[tokio::test]
async fn tablesample_must_keep_each_row_with_its_probability() {
    let mut fixture = Fixture::new().await;
    let customer = |id: usize| put(&[("id", &id.to_string()), ("age", "1"), ("event_time", "2024-01-01T00:00:00Z")]);
    fixture.append("customers", (0..4_000).map(customer).collect()).await;
    // The bounds are ten standard deviations from the mean.
    for (sample, expected) in
        [("BERNOULLI (0)", 0..=0), ("SYSTEM (100)", 4_000..=4_000), ("BERNOULLI (50.0)", 1_680..=2_320)]
    {
        for table in ["customers_1700000000", "customers_1700000000 c", "(SELECT * FROM customers_1700000000) c"] {
            let sql = format!("SELECT count(*) FROM {table} TABLESAMPLE {sample} WHERE age = 1");
            let in_athena = crate::trino::first_row(&fixture, &sql).await.expect("a count").concat();
            let native = fixture.sql(&sql.replace("_1700000000", "")).await.expect("a count").concat().concat();
            for count in [in_athena, native] {
                assert!(expected.contains(&count.parse::<u32>().expect("a number")), "{sql}: {count}");
            }
        }
    }
}

#[tokio::test]
async fn a_long_chain_of_operators_computes_from_left_to_right() {
    let mut fixture = Fixture::new().await;
    let rows = "FROM (SELECT value AS n, value * 0.1e0 AS x FROM range(3, 4))";
    let (mut text, mut expected) = ("n".to_owned(), 3.0_f64);
    for term in 0..1_000 {
        // Integers first, so that the type changes inside of a chain.
        let (sign, operand) = if term < 100 { ("+ n / 2", 1.0) } else { ("- 1.7e0 * x", -1.7 * (3.0 * 0.1)) };
        (text, expected) = (format!("{text} {sign}"), expected + operand);
    }
    let sum = fixture.sql(&format!("SELECT {text} {rows}")).await.expect("a sum").concat();
    assert_eq!(sum[0].parse(), Ok(expected));
    let overflow = fixture.sql(&format!("SELECT n{} - 9223372036854775807 {rows}", " * n".repeat(40))).await;
    assert!(overflow.is_err_and(|error| error.to_string().contains("verflow")));
}

#[tokio::test]
async fn long_chains_of_conditions_and_texts_keep_their_order_and_their_nulls() {
    let mut fixture = Fixture::new().await;
    let rows = "FROM (SELECT nullif(value, 2) AS n FROM range(3)) ORDER BY n";
    let chain = |operator, term: fn(u32) -> String| (1..=600).map(term).collect::<Vec<_>>().join(operator);
    let any = chain(" OR ", |term| format!("n * {term} = 555"));
    let all = chain(" AND ", |term| format!("n * {term} <> 555"));
    let sql = format!("SELECT coalesce(CAST({any} AS int), -1), coalesce(CAST({all} AS int), -1) {rows}");
    assert_eq!(fixture.sql(&sql).await.expect("rows"), [["0", "1"], ["1", "0"], ["-1", "-1"]]);

    // Numbers too, of which two cannot be concatenated.
    let text = chain(" || ", |term| if term % 100 > 97 { "n".to_owned() } else { format!("'{term}'") });
    let expected = chain("", |term| if term % 100 > 97 { "0".to_owned() } else { term.to_string() });
    assert_eq!(fixture.sql(&format!("SELECT {text} {rows} LIMIT 1")).await.expect("a row"), [[expected]]);
}

#[tokio::test]
async fn a_value_that_can_never_fit_is_an_invalid_query() {
    let mut fixture = Fixture::new().await;
    let refused = fixture.sql("SELECT repeat('x', 2000000000 + value) FROM range(2)").await.expect_err("too large");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
}

/// Each query keeps about 1,000 rows, and returns their number and that of the rows which are wrong.
#[tokio::test]
async fn random_must_be_computed_once_for_each_row_where_it_is_written() {
    let mut fixture = Fixture::new().await;
    let numbers =
        "WITH t AS (SELECT value % 2000 AS k, value AS v FROM range(8000)), one AS (SELECT 1 AS x FROM range(1))";
    let newest = "SELECT v, row_number() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM t";
    for rows in [
        format!("SELECT v < 6000 FROM ({newest}) WHERE n = 1 AND random() < 0.5"),
        format!("SELECT v < 6000 FROM ({newest}) w TABLESAMPLE BERNOULLI (50) WHERE n = 1"),
        "SELECT v < 0 FROM t WHERE floor(4 * random()) = 1 AND v < 4000 OR random() BETWEEN 0.5 AND 0.5".to_owned(),
        "SELECT false FROM (SELECT floor(4 * random()) = 1 AS is_kept FROM t WHERE v < 4000) WHERE is_kept".to_owned(),
        "SELECT k < 0 FROM t a WHERE v < 2000 AND \
         (SELECT count(*) FROM (SELECT v, random() AS r FROM t) b WHERE b.v = a.v AND r < 0.5) > 0"
            .to_owned(),
        "SELECT (SELECT max(v) + random() FROM t b WHERE b.v = a.v) < v FROM t a WHERE v < 1000".to_owned(),
        "SELECT false FROM t WHERE v < 4000 GROUP BY v HAVING count(*) FILTER (WHERE floor(4 * random()) = 1) > 0"
            .to_owned(),
        "SELECT false FROM t WHERE v < 4000 GROUP BY ROLLUP (v) HAVING bool_and(random() BETWEEN 0.5 AND 0.75)"
            .to_owned(),
        "SELECT NOT b FROM (SELECT v, random() < 0.5 AS b FROM t WHERE v < 2000 GROUP BY 1, 2) WHERE b".to_owned(),
        "SELECT count(*) <> 4 FROM t GROUP BY k HAVING random() < 0.5".to_owned(),
        "SELECT k < 0 FROM (SELECT DISTINCT k FROM t) WHERE random() < (SELECT x / 2.0 FROM one)".to_owned(),
        "SELECT k < 0 FROM (SELECT DISTINCT k FROM t) WHERE random() < 0.5 OR k IN (SELECT x FROM one)".to_owned(),
        "SELECT v < 0 FROM one, t WHERE v < 2000 AND random() < 0.5".to_owned(),
        "SELECT v < 0 FROM one JOIN t ON x = v / 2000 AND random() < 0.5".to_owned(),
        "SELECT v < 0 FROM (SELECT unnest(range(2000)) AS v) WHERE random() < 0.5".to_owned(),
        "SELECT k < 0 FROM t a WHERE EXISTS (SELECT 1 FROM (SELECT v FROM t WHERE v < 2000 AND random() < 0.5) b WHERE b.v = a.v)"
            .to_owned(),
    ] {
        let sql = format!("{numbers} SELECT count(*), count(*) FILTER (WHERE wrong) FROM ({rows}) AS r(wrong)");
        let in_athena = crate::trino::first_row(&fixture, &sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        for counts in [in_athena, fixture.sql(&sql).await.expect("counts").concat()] {
            // The bounds are eight standard deviations from the mean, or more.
            assert!((775..=1_225).contains(&counts[0].parse::<u32>().expect("a number")), "{rows}: {counts:?}");
            assert_eq!(counts[1], "0", "{rows}");
        }
    }
}

#[tokio::test]
async fn limits_must_apply_to_queries_that_read_no_column() {
    let mut fixture = Fixture::new().await;
    let customer = |id: usize| put(&[("id", &id.to_string()), ("age", "1"), ("event_time", "2024-01-01T00:00:00Z")]);
    for files in 1..=3 {
        fixture.append("customers", (0..10).map(customer).collect()).await;
        for (sql, expected) in [
            ("SELECT 1 FROM customers LIMIT 1", 1),
            ("SELECT uuid() FROM customers LIMIT 5 OFFSET 2", 5),
            ("SELECT 1 FROM customers LIMIT 5 OFFSET 100", 0),
            ("SELECT id FROM customers, (SELECT 1 FROM customers LIMIT 2)", 20 * files),
            ("SELECT id FROM customers WHERE age = (SELECT 1 FROM customers LIMIT 1) LIMIT 7", 7),
            ("SELECT 1 FROM customers UNION ALL SELECT 2 FROM customers LIMIT 3", 3),
        ] {
            assert_eq!(fixture.sql(sql).await.expect("rows").len(), expected, "{sql}, in {files} files");
        }
        let sql = "SELECT sum(x) FROM (SELECT 1 AS x FROM customers_1700000000 LIMIT 4)";
        assert_eq!(crate::trino::first_row(&fixture, sql).await.expect("a sum"), ["4"]);
    }
}
