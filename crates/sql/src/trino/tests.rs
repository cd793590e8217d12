//! Queries in Trino's SQL, compared with the results that Trino returns.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{Int64Type, SchemaRef};
use arrow::util::display::array_value_to_string;
use datafusion::error::Result;
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;

use super::{CATALOG, plan, rewrite, translate};
use crate::errors::of_datafusion;
use crate::functions::try_function::try_function;
use crate::limits::values::budget::ValueLimits;
use crate::rewrite::duplicate_columns;
use crate::{Dialect, state};

async fn run(context: &SessionContext, sql: &str) -> Result<(SendableRecordBatchStream, SchemaRef)> {
    let (plan, names) = plan(&context.state(), translate(sql)?).await?;
    let rows = context.execute_logical_plan(plan).await?.execute_stream().await?;
    let schema = names.apply(&rows.schema());
    Ok((rows, schema))
}

fn context() -> SessionContext {
    let limits = ValueLimits::of_queries(2 << 30, 1);
    let native = state::with_rules(SessionStateBuilder::new().with_default_features(), &limits).expect("a state");
    let context = SessionContext::new_with_state(state::trino(&native, &limits));
    context.register_higher_order_function(try_function());
    context
}

/// The integers of a query that has one row.
async fn one_row(sql: &str) -> Result<Vec<Option<i64>>> {
    let (rows, _) = run(&context(), sql).await?;
    let batches: Vec<RecordBatch> = rows.try_collect().await?;
    let batch = batches.iter().find(|batch| batch.num_rows() == 1).expect("one row");
    let value = |column: &ArrayRef| column.is_valid(0).then(|| column.as_primitive::<Int64Type>().value(0));
    Ok(batch.columns().iter().map(value).collect())
}

#[tokio::test]
async fn max_by_must_ignore_rows_without_a_key() {
    let of = "FROM (VALUES (1, 2), (2, 3), (3, NULL), (4, 1)) AS t (x, y)";
    let sql = format!(
        "SELECT max_by(x, y), min_by(x, y), max_by(x, y) FILTER (WHERE y < 3), max_by(x, y) FILTER (WHERE x = 3) {of}"
    );
    assert_eq!(one_row(&sql).await.expect("a row"), [Some(2), Some(4), Some(1), None]);
}

/// The first value of a query's only row, as text.
async fn value(expression: &str) -> Result<Option<String>> {
    let (rows, _) = run(&context(), &format!("SELECT {expression}")).await?;
    let batches: Vec<RecordBatch> = rows.try_collect().await?;
    let batch = batches.iter().find(|batch| batch.num_rows() == 1).expect("one row");
    let column = batch.column(0);
    let text = array_value_to_string(column, 0)?;
    Ok(column.is_valid(0).then_some(text))
}

/// Most are the examples of Trino's documentation.
#[tokio::test]
async fn functions_must_return_the_results_of_trinos_documentation() {
    for (expression, expected) in [
        (r"regexp_extract('1a 2b 14m', '\d+')", Some("1")),
        (r"regexp_extract('1a 2b 14m', '(\d+)([a-z]+)', 2)", Some("a")),
        (r"regexp_extract('abc', '\d+')", None),
        (r"regexp_extract_all('1a 2b 14m', '\d+')", Some("[1, 2, 14]")),
        (r"regexp_extract_all('1a 2b 14m', '(\d+)([a-z]+)', 2)", Some("[a, b, m]")),
        (r"regexp_replace('1a 2b 14m', '(\d+)([ab]) ', '3c$2 ')", Some("3ca 3cb 14m")),
        ("substr('Quadratically', -5, 2)", Some("ca")),
        ("substring('Quadratically' FROM 5 FOR 6)", Some("ratica")),
        (r#"json_extract('{"a": {"b": [1, "x"]}}', '$.a.b')"#, Some(r#"[1,"x"]"#)),
        (r#"json_parse('{"b": 1, "a": {"d": 2, "c": 3}}')"#, Some(r#"{"a":{"c":3,"d":2},"b":1}"#)),
        (r#"json_extract('{"a": {"d": 2, "c": 3}}', '$.a')"#, Some(r#"{"c":3,"d":2}"#)),
        (r#"json_array_get('[{"d": 2, "c": 3}]', 0)"#, Some(r#"{"c":3,"d":2}"#)),
        (r#"CAST(json_extract('{"a": "2"}', '$.a') AS bigint) + 1"#, Some("3")),
        ("transform(ARRAY[5, NULL, 6], x -> coalesce(x, 0) + 1)", Some("[6, 1, 7]")),
        ("transform(ARRAY['x', 'abc'], X -> x || '0')", Some("[x0, abc0]")),
        ("filter(ARRAY[5, -6, NULL, 7], x -> x > 0)", Some("[5, 7]")),
        ("any_match(ARRAY[1, 2], x -> x > 1)", Some("true")),
        ("any_match(ARRAY[1, NULL], x -> x > 1)", None),
        ("all_match(ARRAY[2, 3], x -> x > 1)", Some("true")),
        ("all_match(ARRAY[2, NULL], x -> x > 1)", None),
        ("all_match(ARRAY[0, NULL], x -> x > 1)", Some("false")),
        ("none_match(ARRAY[0, 1], x -> x > 1)", Some("true")),
        ("greatest(1, 3, 2)", Some("3")),
        ("greatest(1, NULL)", None),
        ("least(2, 1.5)", Some("1.5")),
        ("array_remove(ARRAY[1, 2, 1], 1)", Some("[2]")),
        ("element_at(map_keys(MAP(ARRAY['a', 'b'], ARRAY[1, 2])), 2)", Some("b")),
        ("cardinality(map_values(MAP(ARRAY['a', 'b'], ARRAY[1, 2])))", Some("2")),
    ] {
        assert_eq!(value(expression).await.expect(expression).as_deref(), expected, "{expression}");
    }
    assert!(value(r"regexp_extract('a', 'a', 1)").await.is_err());
}

/// Checks the results of several expressions, and lists all that are wrong.
async fn check(expected: &[(&str, Option<&str>)]) {
    let mut wrong = Vec::new();
    for (expression, expected) in expected {
        match value(expression).await {
            Ok(value) if value.as_deref() == *expected => {}
            Ok(value) => wrong.push(format!("{expression}\n    is {value:?}\n    not {expected:?}")),
            Err(error) => wrong.push(format!("{expression}\n    {}", of_datafusion(&error))),
        }
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), expected.len(), wrong.join("\n"));
}

#[tokio::test]
async fn intervals_must_have_trinos_semantics() {
    check(&[
        ("CAST(172800 * interval '1' second AS varchar)", Some("2 00:00:00.000")),
        ("CAST(interval '1' day * 2 AS varchar)", Some("2 00:00:00.000")),
        ("CAST(interval '1' day / 2 AS varchar)", Some("0 12:00:00.000")),
        ("CAST(interval '1' day * 1.5 AS varchar)", Some("1 12:00:00.000")),
        ("CAST(-interval '1' day AS varchar)", Some("-1 00:00:00.000")),
        ("CAST(-2 * interval '90' minute AS varchar)", Some("-0 03:00:00.000")),
        ("CAST(interval '1' day + interval '2' hour AS varchar)", Some("1 02:00:00.000")),
        ("CAST(interval '2' year / 4 AS varchar)", Some("0-6")),
        ("CAST(interval '14' month AS varchar)", Some("1-2")),
        ("CAST(3 * interval '5' month AS varchar)", Some("1-3")),
        ("CAST(interval '1' year + interval '2' month AS varchar)", Some("1-2")),
        ("CAST(timestamp '2024-01-03 00:00:00' - timestamp '2024-01-01 00:00:00' AS varchar)", Some("2 00:00:00.000")),
        ("CAST(date '2024-03-01' - date '2024-02-28' AS varchar)", Some("2 00:00:00.000")),
        ("date '2024-01-31' + interval '1' month", Some("2024-02-29")),
        ("date '2024-01-31' - interval '1' day", Some("2024-01-30")),
        ("interval '2' day + date '2024-01-31'", Some("2024-02-02")),
        ("timestamp '2024-01-31 00:00:00' + interval '1' month", Some("2024-02-29T00:00:00")),
        ("timestamp '2024-01-31 00:00:00' - 86400 * interval '1' second", Some("2024-01-30T00:00:00")),
        ("interval '24' hour = interval '1' day", Some("true")),
        ("interval '25' hour > interval '1' day", Some("true")),
        ("interval '1' year > interval '11' month", Some("true")),
        ("interval '36' hour BETWEEN interval '1' day AND interval '2' day", Some("true")),
        ("timestamp '2024-01-03 00:00:00' - timestamp '2024-01-01 00:00:00' > interval '1' day", Some("true")),
        ("typeof(interval '1' day * 2)", Some("interval day to second")),
        ("typeof(interval '1' month)", Some("interval year to month")),
        ("NULL * interval '1' day", None),
    ])
    .await;
    let of = "FROM (VALUES (1, interval '1' day), (2, interval '3' day)) AS t(x, y)";
    let sql = format!("SELECT count(*) {of} WHERE x * y > interval '2' day");
    assert_eq!(one_row(&sql).await.expect("a row"), [Some(1)]);
    let doubles = "SELECT count(*) FROM (VALUES 1e0, nan(), NULL) AS t(x) WHERE x > 0.5";
    assert_eq!(one_row(doubles).await.expect("a row"), [Some(1)]);
    let sql = format!(
        "SELECT to_milliseconds(sum(x * interval '1' day)) / 86400000, to_milliseconds(avg(x * interval '1' hour)) {of}"
    );
    assert_eq!(one_row(&sql).await.expect("a row"), [Some(3), Some(5_400_000)]);
    for refused in [
        "date '2024-01-01' + interval '1' hour",
        "interval '1' day / 0",
        "interval '1' day + interval '1' month",
        "interval '1' day * 'x'",
        "1 / interval '1' day",
        "interval '1' day > 5",
    ] {
        let error = value(refused).await.expect_err(refused);
        let message = of_datafusion(&error).to_string();
        assert!(!message.contains("DataFusion") && !message.contains("granary_"), "{refused}: {message}");
    }
}

#[tokio::test]
async fn expressions_that_differ_in_casts_must_be_different_columns() {
    let of = "FROM (VALUES (1e0, 2), (1.4e0, 3)) AS t (x, n)";
    let mut wrong = Vec::new();
    for (select, expected) in [
        ("CAST(max(x) AS bigint), max(CAST(x AS bigint))", [1, 1]),
        ("max(n) a, max(CAST(n AS bigint)) b", [3, 3]),
        ("max(n), max(CAST(n AS bigint))", [3, 3]),
        ("count(DISTINCT x) a, count(DISTINCT CAST(x AS bigint)) b", [2, 1]),
        ("count(DISTINCT x), count(DISTINCT CAST(x AS bigint))", [2, 1]),
        ("CAST(sum(CAST(n AS double)) AS bigint), sum(CAST(n AS bigint))", [5, 5]),
        ("CAST(sum(CAST(n AS double)) AS bigint) a, sum(CAST(n AS bigint)) b", [5, 5]),
        ("CAST(sum(CAST(n AS double)) OVER () AS bigint) a, sum(CAST(n AS bigint)) OVER () b", [5, 5]),
        ("sum(CAST(n AS bigint)) OVER (), sum(n) OVER ()", [5, 5]),
    ] {
        let limit = if select.contains("OVER") { "LIMIT 1" } else { "" };
        match one_row(&format!("SELECT {select} {of} {limit}")).await {
            Ok(row) if row == expected.map(Some) => {}
            Ok(row) => wrong.push(format!("{select}: {row:?}")),
            Err(error) => wrong.push(format!("{select}: {}", of_datafusion(&error))),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for select in [
        "SELECT CAST(sum(CAST(n AS double)) AS varchar) = '5.0E0', sum(CAST(n AS bigint)) = 5",
        "SELECT sum(CAST(n AS double)) + 1, sum(CAST(n AS bigint)) + 2",
        "SELECT max(x) a, max(CAST(x AS integer)) b",
        "SELECT max(n) a, max(CAST(n AS integer)) b",
        "SELECT max(x), max(CAST(x AS integer))",
        "SELECT sum(CAST(n AS double)), sum(CAST(n AS bigint))",
        "SELECT sum(CAST(n AS double)) HAVING",
        "SELECT max(sqrt(-1))",
    ] {
        let sql = match select.strip_suffix(" HAVING") {
            Some(select) => format!("{select} {of} HAVING sum(CAST(n AS bigint)) > 1"),
            None => format!("{select} {of}"),
        };
        match run(&context(), &sql).await {
            Ok((rows, _)) => {
                let rows: Result<Vec<RecordBatch>, _> = rows.try_collect().await;
                if let Err(error) = rows {
                    wrong.push(format!("{sql}: {error}"));
                }
            }
            Err(error) => wrong.push(format!("{sql}: {}", of_datafusion(&error))),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn casts_must_have_trinos_semantics() {
    check(&[
        ("CAST(2.5 AS bigint)", Some("3")),
        ("CAST(-2.5 AS integer)", Some("-3")),
        ("CAST(1.5 AS varchar)", Some("1.5E0")),
        ("CAST(12 AS varchar)", Some("12")),
        ("CAST(true AS varchar)", Some("true")),
        ("CAST('abc' AS varchar(2))", Some("ab")),
        ("CAST(timestamp '2024-01-02 03:04:05' AS varchar)", Some("2024-01-02 03:04:05.000")),
        ("CAST(from_unixtime(0) AS varchar)", Some("1970-01-01 00:00:00.000 UTC")),
        ("CAST(date '2024-01-02' AS varchar)", Some("2024-01-02")),
        ("CAST('12' AS bigint) + 1", Some("13")),
        ("TRY_CAST('x' AS bigint)", None),
        ("CAST(timestamp '2024-01-02 03:04:05' AS date)", Some("2024-01-02")),
    ])
    .await;
    for refused in [
        "CAST(1704189600 AS timestamp)",
        "CAST('x' AS bigint)",
        "CAST(12345 AS varchar(2))",
        "CAST(ARRAY[1] AS varchar)",
    ] {
        assert!(value(refused).await.is_err(), "{refused}");
    }
}

#[tokio::test]
async fn operators_must_have_trinos_semantics() {
    check(&[
        ("7 / 2", Some("3")),
        ("-7 / 2", Some("-3")),
        ("-7 % 3", Some("-1")),
        ("7 / 2e0", Some("3.5")),
        ("1e0 / 0 = infinity()", Some("true")),
        (r"'a\b' LIKE 'a\b'", Some("true")),
        (r"'a%' LIKE 'a\%'", Some("false")),
        ("'a%' LIKE 'a#%' ESCAPE '#'", Some("true")),
        ("'ab' LIKE 'a#%' ESCAPE '#'", Some("false")),
        ("extract(day_of_week FROM date '2024-02-25')", Some("7")),
        ("extract(year FROM date '2024-02-25')", Some("2024")),
        ("ARRAY[1, 2][2]", Some("2")),
        ("MAP(ARRAY['a'], ARRAY[1])['a']", Some("1")),
        ("ARRAY[1] || ARRAY[2, 3]", Some("[1, 2, 3]")),
        ("'a' || NULL", None),
        ("nan() > 1", Some("false")),
        ("nan() = nan()", Some("false")),
        ("nan() <> nan()", Some("true")),
        ("-0e0 = 0", Some("true")),
        ("-0e0 < 0", Some("false")),
        ("-0e0 >= 0", Some("true")),
        ("1e0 > 0", Some("true")),
        ("0 <= 1e0", Some("true")),
        ("'10' > 9", Some("true")),
    ])
    .await;
    for refused in [
        "9223372036854775807 + 1",
        "9223372036854775807 * 2",
        "1 / 0",
        "1 % 0",
        "ARRAY[1, 2][3]",
        "ARRAY[1, 2][0]",
        "MAP(ARRAY['a'], ARRAY[1])['b']",
        "'a' + 1",
        "ARRAY[1] = 1",
    ] {
        let error = value(refused).await.expect_err(refused);
        let message = of_datafusion(&error).to_string();
        assert!(!message.contains("DataFusion") && !message.contains("granary_"), "{refused}: {message}");
    }
}

/// Examples of Trino's documentation, and cases in which DataFusion's functions with the same name differ.
#[tokio::test]
async fn functions_that_differ_in_datafusion_must_have_trinos_results() {
    check(&[
        ("array_sort(ARRAY[3, NULL, 1])", Some("[1, 3, ]")),
        ("array_max(ARRAY[1, 3, 2])", Some("3")),
        ("array_max(ARRAY[1, NULL])", None),
        ("array_min(ARRAY[2, 1])", Some("1")),
        ("array_position(ARRAY['a', 'b'], 'b')", Some("2")),
        ("array_position(ARRAY['a', 'b'], 'c')", Some("0")),
        ("array_distinct(ARRAY[3, 1, 3, 2])", Some("[3, 1, 2]")),
        ("array_intersect(ARRAY[1, 2, 3], ARRAY[3, 2])", Some("[2, 3]")),
        ("array_union(ARRAY[1, 2], ARRAY[2, 3])", Some("[1, 2, 3]")),
        ("array_except(ARRAY[1, 2, 3], ARRAY[2])", Some("[1, 3]")),
        ("arrays_overlap(ARRAY[1, 2], ARRAY[2, 3])", Some("true")),
        ("array_join(ARRAY['a', NULL, 'b'], '-')", Some("a-b")),
        ("array_join(ARRAY['a', NULL, 'b'], '-', '?')", Some("a-?-b")),
        ("contains(ARRAY[1, 2], 2.5)", Some("false")),
        ("contains(ARRAY[1, NULL], 2)", None),
        ("element_at(ARRAY[1, 2, 3], -1)", Some("3")),
        ("element_at(ARRAY[1, 2, 3], 4)", None),
        ("element_at(MAP(ARRAY['a', 'b'], ARRAY[1, 2]), 'b')", Some("2")),
        ("element_at(MAP(ARRAY['a'], ARRAY[1]), 'x')", None),
        ("slice(ARRAY[1, 2, 3, 4], 2, 2)", Some("[2, 3]")),
        ("slice(ARRAY[1, 2, 3, 4], -2, 2)", Some("[3, 4]")),
        ("repeat('x', 3)", Some("[x, x, x]")),
        ("cardinality(ARRAY[ARRAY[1, 2], ARRAY[3]])", Some("2")),
        ("flatten(ARRAY[ARRAY[1, 2], ARRAY[3]])", Some("[1, 2, 3]")),
        ("reverse(ARRAY[1, 2])", Some("[2, 1]")),
        ("concat(ARRAY[1], ARRAY[2])", Some("[1, 2]")),
        ("trim_array(ARRAY[1, 2, 3], 1)", Some("[1, 2]")),
        ("sequence(1, 3)", Some("[1, 2, 3]")),
        ("sequence(5, 1, -2)", Some("[5, 3, 1]")),
        ("cardinality(sequence(date '2024-01-01', date '2024-01-10', interval '3' day))", Some("4")),
        ("split('a.b.c', '.')", Some("[a, b, c]")),
        ("split('a.b.c', '.', 2)", Some("[a, b.c]")),
        ("split_part('a.b.c', '.', 2)", Some("b")),
        ("split_part('a.b.c', '.', 9)", None),
        ("strpos('high', 'g')", Some("3")),
        ("replace('aabb', 'a')", Some("bb")),
        ("length('é')", Some("1")),
        ("lpad('a', 3, 'xy')", Some("xya")),
        ("rpad('abc', 2, 'x')", Some("ab")),
        ("chr(65)", Some("A")),
        ("codepoint('A')", Some("65")),
        ("levenshtein_distance('kitten', 'sitting')", Some("3")),
        ("substr('abc', -2)", Some("bc")),
        ("upper(trim(' a '))", Some("A")),
        ("starts_with('abc', 'ab')", Some("true")),
        ("translate('abc', 'ab', 'x')", Some("xc")),
        ("power(2, -1)", Some("0.5")),
        ("round(2.5)", Some("3.0")),
        ("round(-2.5)", Some("-3.0")),
        ("round(3)", Some("3")),
        ("round(1.2345, 2)", Some("1.23")),
        ("sign(-3)", Some("-1")),
        ("ceil(1.2)", Some("2.0")),
        ("floor(-1.2)", Some("-2.0")),
        ("truncate(1.9)", Some("1.0")),
        ("abs(-5)", Some("5")),
        ("log(2, 8)", Some("3.0")),
        ("log10(100)", Some("2.0")),
        ("log2(8)", Some("3.0")),
        ("width_bucket(5.35, 0.024, 10.06, 5)", Some("3")),
        ("from_base('ff', 16)", Some("255")),
        ("to_base(255, 16)", Some("ff")),
        ("bitwise_and(19, 25)", Some("17")),
        ("is_nan(nan())", Some("true")),
        ("date_trunc('week', timestamp '2024-02-29 10:00:00')", Some("2024-02-26T00:00:00")),
        ("date_trunc('month', date '2024-02-29')", Some("2024-02-01")),
        ("last_day_of_month(date '2024-02-01')", Some("2024-02-29")),
        ("date_diff('hour', timestamp '2024-01-01 00:59:00', timestamp '2024-01-01 02:00:00')", Some("1")),
        ("date_diff('week', date '2024-01-01', date '2024-01-15')", Some("2")),
        ("year_of_week(date '2021-01-01')", Some("2020")),
        ("format_datetime(timestamp '2024-01-02 03:04:05', 'yyyy-MM-dd HH:mm:ss')", Some("2024-01-02 03:04:05")),
        ("parse_datetime('2024/01/02', 'yyyy/MM/dd') = timestamp '2024-01-02 00:00:00'", Some("true")),
        ("json_array_length('[1, 2]')", Some("2")),
        ("json_array_get('[1, \"a\"]', 1)", Some("a")),
        ("json_array_contains('[1, 2]', 2)", Some("true")),
        ("url_extract_host('https://example.com/a?x=1#f')", Some("example.com")),
        ("url_extract_parameter('https://example.com/a?x=1', 'x')", Some("1")),
        ("url_decode(url_encode('a b&c'))", Some("a b&c")),
        ("to_hex(md5(to_utf8('a')))", Some("0CC175B9C0F1B6A831C399E269772661")),
        ("from_utf8(from_base64('YQ=='))", Some("a")),
        ("typeof(ARRAY['a'])", Some("array(varchar)")),
        ("coalesce(NULL, 2)", Some("2")),
        ("nullif(1, 1)", None),
        ("regexp_count('1a 2b', '[a-z]')", Some("2")),
    ])
    .await;
}

#[tokio::test]
async fn aggregates_must_have_trinos_results() {
    let of = "FROM (VALUES ('a', 1e0), ('b', 2e0), ('a', 4e0), (NULL, 8e0)) AS t(k, x)";
    for (expression, expected) in [
        ("variance(x)", Some("9.583333333333334")),
        ("var_pop(x)", Some("7.1875")),
        ("geometric_mean(x)", Some("2.82842712474619")),
        ("histogram(k)['a']", Some("2")),
        ("cardinality(histogram(k))", Some("2")),
        ("map_agg(k, x)['b']", Some("2.0")),
        ("cardinality(multimap_agg(k, x)['a'])", Some("2")),
        ("max(x, 2)", Some("[8.0, 4.0]")),
        ("min_by(k, x, 2)", Some("[a, b]")),
        ("listagg(k, ',') WITHIN GROUP (ORDER BY x)", Some("a,b,a")),
        ("approx_percentile(x, ARRAY[0.0, 1.0])", Some("[1.0, 8.0]")),
        ("count_if(x > 1)", Some("3")),
        ("bool_and(x > 0)", Some("true")),
        ("arbitrary(k) IS NOT NULL", Some("true")),
        ("approx_distinct(k, 0.1)", Some("2")),
        ("round(corr(x, x), 6)", Some("1.0")),
        ("round(regr_slope(2 * x, x), 6)", Some("2.0")),
        ("histogram(k) FILTER (WHERE x > 100)", None),
        ("round(skewness(x), 6)", Some("0.656808")),
        ("count(DISTINCT k)", Some("2")),
        ("avg(CAST(x AS bigint))", Some("3.75")),
    ] {
        let sql = format!("SELECT {expression} {of}");
        let (rows, _) = run(&context(), &sql).await.expect(expression);
        let batches: Vec<RecordBatch> = rows.try_collect().await.expect(expression);
        let column = batches.iter().find(|batch| batch.num_rows() == 1).expect("one row").column(0);
        let text = array_value_to_string(column, 0).expect("text");
        assert_eq!(column.is_valid(0).then_some(text).as_deref(), expected, "{expression}");
    }
}

#[tokio::test]
async fn several_columns_may_have_the_same_name() {
    for (sql, names) in [
        ("SELECT n, CAST(n AS double) FROM t", vec!["n", "_col1"]),
        ("SELECT n, n FROM t", vec!["n", "n"]),
        ("SELECT *, n FROM t", vec!["n", "m", "n"]),
        ("SELECT *, * FROM t", vec!["n", "m", "n", "m"]),
        ("SELECT n, * FROM t", vec!["n", "n", "m"]),
        ("SELECT 1 AS m, t.* FROM t", vec!["m", "n", "m"]),
        ("SELECT t.*, t.n AS m FROM t", vec!["n", "m", "m"]),
        ("SELECT count(*), count(*) FROM t", vec!["_col0", "_col1"]),
        ("SELECT sum(n), sum(CAST(n AS double)) FROM t", vec!["_col0", "_col1"]),
        ("SELECT 1, 1", vec!["_col0", "_col1"]),
        ("SELECT avg(n) AS a, avg(CAST(n AS bigint)) AS b, avg(CAST(n AS double)) AS c FROM t", vec!["a", "b", "c"]),
        ("SELECT n, CAST(n AS double) FROM t GROUP BY n, CAST(n AS double)", vec!["n", "_col1"]),
        ("SELECT * FROM t JOIN t AS u ON t.n = u.n", vec!["n", "m", "n", "m"]),
        ("SELECT * FROM t JOIN t AS u USING (n)", vec!["n", "m", "m"]),
        ("SELECT * FROM (SELECT n, n FROM t)", vec!["n", "n"]),
        ("SELECT * FROM (SELECT * FROM t JOIN t AS u ON t.n = u.n) AS x", vec!["n", "m", "n", "m"]),
        ("WITH x AS (SELECT *, n FROM t) SELECT * FROM x", vec!["n", "m", "n"]),
        ("WITH x AS (SELECT *, n FROM t) SELECT m FROM x", vec!["m"]),
        ("SELECT m FROM (SELECT *, n, count(*) OVER (), count(*) OVER () FROM t) AS x", vec!["m"]),
        ("SELECT n, n FROM t UNION ALL SELECT m, m FROM t", vec!["n", "n"]),
        ("SELECT * FROM (SELECT count(*), count(*) FROM t)", vec!["_col0", "_col1"]),
        ("SELECT n, n FROM t ORDER BY n", vec!["n", "n"]),
        ("SELECT n, count(*), count(*) FROM t GROUP BY n ORDER BY count(*)", vec!["n", "_col1", "_col2"]),
        (
            "SELECT x.n FROM (SELECT t.n, u.m AS o FROM t, t AS u) AS x WHERE EXISTS (SELECT 1 FROM t WHERE t.n = x.n)",
            vec!["n"],
        ),
    ] {
        let (rows, schema) = run(&context_with_table(), sql).await.expect(sql);
        let found: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        assert_eq!(found, names, "{sql}");
        let batches: Vec<RecordBatch> = rows.try_collect().await.expect(sql);
        assert!(batches.iter().map(RecordBatch::num_rows).sum::<usize>() > 0, "{sql}");
    }
    for sql in [
        "SELECT n FROM (SELECT n, m AS n FROM t) AS x",
        "SELECT x.n FROM (SELECT * FROM t JOIN t AS u ON t.n = u.n) AS x",
        "SELECT 1 FROM (SELECT *, n FROM t) AS x WHERE x.n > 0",
        "WITH x AS (SELECT n, m AS n FROM t) SELECT max(n) FROM x",
        "SELECT n AS a, m AS a FROM t ORDER BY a",
    ] {
        let refused = run(&context_with_table(), sql).await.err().expect(sql);
        assert!(of_datafusion(&refused).to_string().contains("ambiguous"), "{sql}");
    }
}

/// The table has as many columns as a wide feature group, and several rows.
#[tokio::test]
async fn wide_selects_must_return_correct_rows() {
    let context = context_with_table();
    let columns = (0..100).map(|at| {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![at, at + 1, at + 2]));
        (format!("c{at}"), column)
    });
    let batch = RecordBatch::try_from_iter(columns).expect("a batch");
    context.register_batch("wide", batch).expect("a table");
    for (sql, width, rows, first) in [
        ("SELECT * FROM wide", 100, 3, 0),
        ("SELECT * FROM wide WHERE c1 > 1 ORDER BY c0 DESC", 100, 2, 2),
        ("SELECT *, c5 AS first FROM wide ORDER BY first LIMIT 1", 101, 1, 0),
        ("SELECT * FROM wide ORDER BY c0 DESC LIMIT 1 OFFSET 1", 100, 1, 1),
        ("SELECT a.c0, a.* FROM wide AS a JOIN wide AS b ON a.c0 = b.c1 ORDER BY a.c0", 101, 2, 1),
        ("SELECT * FROM wide AS a LEFT JOIN wide AS b USING (c0) ORDER BY a.c1", 199, 3, 0),
        ("SELECT * FROM (SELECT *, row_number() OVER (ORDER BY c0 DESC) AS r FROM wide) WHERE r = 1", 101, 1, 2),
        ("WITH x AS (SELECT * FROM wide WHERE c0 = 2) SELECT * FROM x, t", 102, 1, 2),
        ("SELECT * FROM wide WHERE EXISTS (SELECT * FROM wide AS b WHERE b.c0 = wide.c0 + 2)", 100, 1, 0),
        ("SELECT * FROM wide UNION ALL SELECT * FROM wide ORDER BY c0", 100, 6, 0),
        ("SELECT count(*) FROM (SELECT * FROM wide)", 1, 1, 3),
    ] {
        let (rows_of, schema) = run(&context, sql).await.expect(sql);
        let batches: Vec<RecordBatch> = rows_of.try_collect().await.expect(sql);
        let count = batches.iter().map(RecordBatch::num_rows).sum::<usize>();
        assert_eq!((schema.fields().len(), count), (width, rows), "{sql}");
        assert!(schema.fields().iter().all(|field| !field.name().starts_with("granary")), "{sql}");
        let batch = batches.iter().find(|batch| batch.num_rows() > 0).expect("rows");
        assert_eq!(batch.column(0).as_primitive::<Int64Type>().value(0), first, "{sql}");
    }
    for sql in [
        "SELECT * FROM wide WHERE c0 = 1",
        "SELECT *, c0 + 1 AS x FROM wide ORDER BY x DESC LIMIT 3",
        "SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY c0 ORDER BY c1 DESC, c2 DESC, c3 DESC) AS row_number
            FROM wide) WHERE row_number = 1 AND NOT c5 = 7",
        "SELECT DISTINCT * FROM wide",
        "SELECT * FROM wide UNION SELECT * FROM wide",
        &format!("SELECT c0, {} FROM wide GROUP BY c0 ORDER BY c0", every(&|at| format!("avg(c{at}) AS a{at}"))),
        &format!("SELECT {0}, count(*) FROM wide GROUP BY {0}", every(&|at| format!("c{at}"))),
    ] {
        let shape = shape(&context, sql).await;
        assert!(!shape.contains("Join") && !shape.contains("granary_first_row"), "{shape}");
    }
}

/// Calls `one` for each column of a wide table, and joins the results with commas.
fn every(one: &dyn Fn(usize) -> String) -> String {
    (0..100).map(one).collect::<Vec<_>>().join(", ")
}

/// The plan of a wide query. Checks that each SELECT was rewritten to a pipe.
async fn shape(context: &SessionContext, sql: &str) -> String {
    let mut statement = rewrite::rewrite(sql).expect("a query").statement;
    let tables = duplicate_columns::columns_of_tables(&context.state(), &statement).await.expect("columns");
    duplicate_columns::make_unique(&mut statement, &tables, Dialect::Trino).expect("names");
    let text = statement.to_string();
    let selects = text.matches("SELECT ").count();
    assert_eq!(selects, 2 * text.matches("SELECT 1 AS granary_first_row").count(), "{text}");
    crate::rewrite::plan(&context.state(), statement).await.expect("a plan").to_string()
}

#[tokio::test]
async fn wide_selects_must_group_correctly() {
    let context = context_with_table();
    let column = |at: i64| -> ArrayRef { Arc::new(Int64Array::from(vec![at, at, at + 1, at + 1, at + 1])) };
    let columns = (0..100).map(|at| (format!("c{at}"), column(at)));
    context.register_batch("wide", RecordBatch::try_from_iter(columns).expect("a batch")).expect("a table");
    let sums = every(&|at| format!("sum(c{at}) + 0 AS s{at}"));
    let keys = every(&|at| format!("c{at}"));
    for (sql, expected) in [
        (format!("SELECT c0, {sums} FROM wide GROUP BY c0 ORDER BY c0 DESC"), vec![(1, 3), (0, 0)]),
        (format!("SELECT c0 + 1, {sums} FROM wide GROUP BY c0 + 1 ORDER BY 1"), vec![(1, 0), (2, 3)]),
        (format!("SELECT max(c0), {sums} FROM wide"), vec![(1, 3)]),
        (format!("SELECT count(*) AS n, {keys} FROM wide GROUP BY {keys} ORDER BY n"), vec![(2, 0), (3, 1)]),
        ("SELECT DISTINCT c1, wide.* FROM wide ORDER BY 1".to_owned(), vec![(1, 0), (2, 1)]),
        ("SELECT sum(c0) OVER (), * FROM wide ORDER BY c0 LIMIT 1".to_owned(), vec![(3, 0)]),
        (format!("SELECT sum(sum(c0)) OVER () AS x, {sums} FROM wide GROUP BY c0 ORDER BY s0"), vec![(3, 0), (3, 3)]),
    ] {
        let (rows, _) = run(&context, &sql).await.expect(&sql);
        let batches: Vec<RecordBatch> = rows.try_collect().await.expect(&sql);
        let pairs = batches.iter().flat_map(|batch| {
            let column = |at| batch.column(at).as_primitive::<Int64Type>().values().iter().copied();
            column(0).zip(column(1)).collect::<Vec<_>>()
        });
        assert_eq!(pairs.collect::<Vec<_>>(), expected, "{sql}");
    }
    let refused = run(&context, &format!("SELECT c1, {sums} FROM wide GROUP BY c0")).await.err().expect("no group");
    assert!(of_datafusion(&refused).to_string().contains("'c1' must be in GROUP BY"));
}

/// The rows of a query, with `|` between values.
async fn rows(sql: &str) -> Result<Vec<String>> {
    let (rows, _) = run(&context(), sql).await?;
    let batches: Vec<RecordBatch> = rows.try_collect().await?;
    let text = |batch: &RecordBatch, row| {
        let values = batch.columns().iter().map(|column| array_value_to_string(column, row));
        Ok(values.collect::<Result<Vec<_>, _>>()?.join("|"))
    };
    batches.iter().flat_map(|batch| (0..batch.num_rows()).map(move |row| text(batch, row))).collect()
}

#[tokio::test]
async fn nan_and_negative_zero_must_not_depend_on_the_plan() {
    let readings =
        "FROM (VALUES (1, 250e0), (1, nan()), (1, 20e0), (2, nan()), (3, -infinity()), (4, NULL)) AS t(k, x)";
    let zeros = "FROM (VALUES 0e0, (-0e0), nan(), (0e0 / 0e0), 1e0) AS t(x)";
    for (sql, expected) in [
        (
            format!("SELECT k, max(x), min(x) {readings} GROUP BY k ORDER BY k"),
            vec!["1|250.0|20.0", "2|NaN|NaN", "3|-inf|-inf", "4||"],
        ),
        (format!("SELECT max(x), min(x) {readings}"), vec!["250.0|-inf"]),
        (format!("SELECT max(CAST(x AS real)), min(CAST(x AS real)) {readings} WHERE k = 1"), vec!["250.0|20.0"]),
        (format!("SELECT max_by(k, x), min_by(k, x) {readings} WHERE k <> 1"), vec!["3|3"]),
        (format!("SELECT x, count(*) {zeros} GROUP BY x ORDER BY x"), vec!["0.0|2", "1.0|1", "NaN|2"]),
        (format!("SELECT DISTINCT x {zeros} ORDER BY x"), vec!["0.0", "1.0", "NaN"]),
        (format!("SELECT count(DISTINCT x) {zeros}"), vec!["3"]),
        (format!("SELECT count(DISTINCT x), count(*), approx_distinct(x) {zeros}"), vec!["3|5|3"]),
        (format!("SELECT count(DISTINCT x) FILTER (WHERE x < 1), count(DISTINCT x + 1) {zeros}"), vec!["1|3"]),
        (
            "SELECT x FROM (VALUES (-nan()), (1e0), (infinity())) AS t(x) ORDER BY x".to_owned(),
            vec!["1.0", "inf", "NaN"],
        ),
        (
            "SELECT k FROM (VALUES (1, 0e0), (2, -0e0), (3, 0e0)) AS t(k, x) ORDER BY x, k DESC".to_owned(),
            vec!["3", "2", "1"],
        ),
        (
            "SELECT rank() OVER (ORDER BY x) FROM (VALUES (0e0), (-0e0), (-nan())) AS t(x) ORDER BY 1".to_owned(),
            vec!["1", "1", "3"],
        ),
        (format!("SELECT count(*) OVER (PARTITION BY x) {zeros} ORDER BY 1"), vec!["1", "2", "2", "2", "2"]),
    ] {
        assert_eq!(rows(&sql).await.expect(&sql), expected, "{sql}");
    }
}

#[tokio::test]
async fn sliding_window_aggregates_must_ignore_rows_outside_of_the_window() {
    let of =
        "FROM (VALUES (1, 1e0), (2, nan()), (3, 3e0), (4, 4e0), (5, 5e0), (6, 1e300), (7, 1e0), (8, NULL), (9, 2e0),
        (10, 3e0)) AS t(k, x) ORDER BY k";
    let over = "OVER (ORDER BY k ROWS BETWEEN 2 PRECEDING AND CURRENT ROW)";
    let sql = format!("SELECT sum(x) {over}, avg(x) {over}, max(x) {over}, count(x) {over}, sum(k) {over} {of}");
    assert_eq!(
        rows(&sql).await.expect("rows"),
        [
            "1.0|1.0|1.0|1|1",
            "NaN|NaN|1.0|2|3",
            "NaN|NaN|3.0|3|6",
            "NaN|NaN|4.0|3|9",
            "12.0|4.0|5.0|3|12",
            "1e300|3.3333333333333335e299|1e300|3|15",
            "1e300|3.3333333333333335e299|1e300|3|18",
            "1e300|5e299|1e300|2|21",
            "3.0|1.5|2.0|2|24",
            "5.0|2.5|3.0|2|27",
        ]
    );
    let sql = format!("SELECT stddev(x) {over}, var_pop(x) {over}, corr(x, k) {over} {of}");
    let last = rows(&sql).await.expect("rows").pop().expect("a row");
    assert_eq!(last, "0.7071067811865476|0.25|1.0");
}

#[tokio::test]
async fn sums_must_fail_on_overflow() {
    let of = "FROM (VALUES (1, 9223372036854775807), (1, 1), (2, 5), (2, -7)) AS t(k, x)";
    for sql in [
        format!("SELECT sum(x) {of} WHERE k = 1"),
        format!("SELECT k, sum(x) {of} GROUP BY k"),
        format!("SELECT sum(x) OVER (PARTITION BY k) {of}"),
        format!("SELECT sum(x) OVER (ORDER BY x DESC ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) {of}"),
        format!("SELECT sum(DISTINCT x) {of} WHERE k = 1"),
        "SELECT date '2024-01-01' + interval '100000000' day".to_owned(),
    ] {
        assert!(rows(&sql).await.is_err(), "{sql}");
    }
    assert_eq!(rows(&format!("SELECT sum(x), avg(x) {of} WHERE k = 2")).await.expect("a row"), ["-2|-1.0"]);
    // Intermediate results may exceed the range.
    assert_eq!(rows(&format!("SELECT sum(x) {of} WHERE x <> 5")).await.expect("a row"), ["9223372036854775801"]);
}

/// A table `t` with two columns, `n` and `m`, and one row.
fn context_with_table() -> SessionContext {
    let context = context();
    let column: ArrayRef = Arc::new(Int64Array::from(vec![1]));
    let batch = RecordBatch::try_from_iter([("n", Arc::clone(&column)), ("m", column)]).expect("a batch");
    let catalog = datafusion::catalog::MemoryCatalogProvider::new();
    let schema = Arc::new(datafusion::catalog::MemorySchemaProvider::new());
    datafusion::catalog::CatalogProvider::register_schema(&catalog, "default", schema).expect("a schema");
    context.register_catalog(CATALOG, Arc::new(catalog));
    context.register_batch("t", batch).expect("a table");
    context
}

#[tokio::test]
async fn try_must_return_null_for_rows_that_fail() {
    for (expression, expected) in [
        ("TRY(1 / 0)", None),
        ("TRY(CAST('x' AS bigint))", None),
        ("TRY(from_iso8601_timestamp('yesterday'))", None),
        ("coalesce(TRY(8 / 0), 5)", Some("5")),
        ("TRY(8 / 2)", Some("4")),
    ] {
        assert_eq!(value(expression).await.expect(expression).as_deref(), expected, "{expression}");
    }
    let sql = "SELECT count(greatest(x, 5)), sum(least(x, 5)) FROM (VALUES 1, NULL, 9) AS t(x)";
    assert_eq!(one_row(sql).await.expect("a row"), [Some(2), Some(6)]);
    // Only the rows that fail are null, even if the expression occurs several times.
    let sql = "SELECT sum(TRY(12 / x + 1)), sum(TRY(12 / x + 2)), count(*) - count(TRY(12 / x))
        FROM (SELECT i % 4 AS x FROM UNNEST(sequence(1, 10000)) AS t(i))";
    let thirds = 2_500 * (12 + 6 + 4);
    assert_eq!(one_row(sql).await.expect("a row"), [Some(thirds + 7_500), Some(thirds + 15_000), Some(2_500)]);
    assert!(one_row("SELECT 12 / x FROM (VALUES 0, 1) AS t(x)").await.is_err());
}

/// The stack of a test's thread is a hundred times smaller than that of a thread for queries.
#[tokio::test]
async fn concat_with_many_arguments_must_not_overflow_the_stack() {
    let sql = format!("SELECT length(concat('a'{}))", ", 'a'".repeat(2_000));
    assert!(run(&context(), &sql).await.is_ok());
}

#[tokio::test]
async fn chains_of_operators_must_be_limited() {
    for chain in ["=1", "<1", "::int", "[1]", " is null"] {
        let refused = one_row(&format!("SELECT 1{}", chain.repeat(6_000))).await.expect_err("too deep");
        let refused = of_datafusion(&refused);
        assert!(refused.message.starts_with("a statement has at most 5000 operators"), "{chain}: {refused}");
    }
}
