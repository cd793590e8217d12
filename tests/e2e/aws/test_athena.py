"""Athena: what SQL means, what a result looks like, what is left after a crash."""

import csv
import io
import time
import uuid

import pandas
import pytest
from botocore.exceptions import ClientError

from athena_queries import OUTPUT, body, ended, failure, run, start
from servers import Server, wait_until
from users import create_users, record


@pytest.fixture(scope="module")
def athena(server):
    return server.client("athena")


@pytest.fixture(scope="module")
def s3(server):
    return server.client("s3")


def value(athena, s3, expression):
    """What one expression is, as its field in the CSV."""
    return run(athena, s3, f"SELECT {expression} AS x").splitlines()[1]


@pytest.fixture(scope="module")
def users(server):
    """A feature group with a history: its name and its table's."""
    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    name = f"Users-{time.time_ns()}"
    create_users(control, name)
    for user, trips, second in [("a", "1", 1), ("a", "2", 2), ("b", "3", 3), ("c", "4", 4)]:
        event_time = f"2024-01-31T08:30:0{second}Z"
        put = record(user_id=user, trips=trips, avg_trip_duration="1.5", event_time=event_time)
        runtime.put_record(FeatureGroupName=name, Record=put)
    deleted = {"RecordIdentifierValueAsString": "c", "EventTime": "2024-01-31T08:30:09Z"}
    runtime.delete_record(FeatureGroupName=name, **deleted)
    catalog = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]["DataCatalogConfig"]
    assert catalog["Catalog"] == "AwsDataCatalog" and catalog["Database"] == "sagemaker_featurestore"
    athena, s3 = server.client("athena"), server.client("s3")
    count = f'SELECT count(*) AS n FROM "{catalog["TableName"]}"'
    wait_until(lambda: run(athena, s3, count) == '"n"\n"5"\n', 60, "the history")
    return name, catalog["TableName"]


def test_the_latest_row_is_found_by_event_time_and_write_time(server, athena, s3):
    """Records that were written together at one event time: the last one written is the one that is read online."""
    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    name = f"Latest-{time.time_ns()}"
    create_users(control, name)
    users, versions = [f"u{user}" for user in range(10)], 20
    entries = [
        {"FeatureGroupName": name, "Record": record(user_id=user, trips=str(trips), event_time="2024-01-31T08:30:00Z")}
        for trips in range(versions) for user in users
    ]
    for first in range(0, len(entries), 25):
        assert not runtime.batch_write_record(Entries=entries[first:first + 25])["Errors"]
    batch = [{"FeatureGroupName": name, "RecordIdentifiersValueAsString": users, "FeatureNames": ["user_id", "trips"]}]
    online = {
        values["user_id"]: values["trips"]
        for found in runtime.batch_get_record(Identifiers=batch)["Records"]
        for values in [{value["FeatureName"]: value["ValueAsString"] for value in found["Record"]}]
    }
    table = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]["DataCatalogConfig"]["TableName"]
    count = f'SELECT count(*) AS n, count(DISTINCT write_time) AS times FROM "{table}" GROUP BY user_id'
    rows = [f'"{versions}","{versions}"'] * len(users)
    wait_until(lambda: run(athena, s3, count).splitlines()[1:] == rows, 60, "the history, each version with its own time")
    latest = run(athena, s3, f"""
        SELECT user_id, trips FROM (
          SELECT *, row_number() OVER (PARTITION BY user_id ORDER BY event_time DESC, write_time DESC) AS place FROM "{table}"
        ) WHERE place = 1""")
    assert {row["user_id"]: row["trips"] for row in csv.DictReader(io.StringIO(latest))} == online
    assert len(online) == len(users)


def test_get_query_execution_returns_the_submitted_query(athena, s3):
    sql = "  SELECT 1 AS One,\n\t'x' -- as written;\n"
    execution = ended(athena, start(athena, sql))
    assert execution["Query"] == sql
    assert execution["StatementType"] == "DML"
    assert execution["QueryExecutionContext"] == {"Database": "sagemaker_featurestore", "Catalog": "AwsDataCatalog"}
    assert execution["ResultConfiguration"]["OutputLocation"] == f"{OUTPUT}{execution['QueryExecutionId']}.csv"
    assert uuid.UUID(execution["QueryExecutionId"])
    assert execution["Status"]["CompletionDateTime"] >= execution["Status"]["SubmissionDateTime"]
    assert execution["Statistics"]["TotalExecutionTimeInMillis"] >= 0
    assert body(s3, execution["ResultConfiguration"]["OutputLocation"]) == '"One","_col1"\n"1","x"\n'


def test_values_are_written_as_athena_does(athena, s3):
    for expression, expected in [
        ("'a\"b'", '"a""b"'),
        ("''", '""'),
        ("CAST(NULL AS varchar)", ""),
        ("true", '"true"'),
        ("1 = 2", '"false"'),
        ("CAST(1 AS double)", '"1.0"'),
        ("1e10", '"1.0E10"'),
        ("timestamp '2020-11-14 00:00:00'", '"2020-11-14 00:00:00.000"'),
        ("from_unixtime(1.5)", '"1970-01-01 00:00:01.500 UTC"'),
        ("date '2020-02-29'", '"2020-02-29"'),
        ("ARRAY['a', NULL]", '"[a, null]"'),
        ("ROW(1, 'a')", '"{field0=1, field1=a}"'),
        ("MAP(ARRAY['a', 'b'], ARRAY[1.5, NULL])", '"{a=1.5, b=null}"'),
    ]:
        assert value(athena, s3, expression) == expected, expression


def test_functions_mean_what_they_mean_to_trino(athena, s3):
    for expression, expected in [
        ("from_iso8601_timestamp('2023-01-02T03:04:05.678Z')", "2023-01-02 03:04:05.678 UTC"),
        ("from_iso8601_timestamp('9999-12-31T23:59:59Z')", "9999-12-31 23:59:59.000 UTC"),
        ("from_unixtime('2023-01-02T03:04:05Z')", "2023-01-02 03:04:05.000 UTC"),
        ("to_timestamp('2023-05-06 17:08:09', 'yyyy-mm-dd hh24:mi:ss')", "2023-05-06 17:08:09.000"),
        ("from_unixtime(0) = timestamp '1970-01-01 00:00:00'", "true"),
        ("5 / 2", "2"),
        ("mod(-5, 3)", "-2"),
        ("date_diff('day', date '2024-02-28', date '2024-03-01')", "2"),
        ("date_diff('month', timestamp '2024-01-31 00:00:00', timestamp '2024-02-28 00:00:00')", "0"),
        ("date_add('month', 1, date '2024-01-31')", "2024-02-29"),
        ("date_format(timestamp '2024-01-02 03:04:05', '%Y/%m/%d %H:%i')", "2024/01/02 03:04"),
        ("date_parse('02.01.2024', '%d.%m.%Y')", "2024-01-02 00:00:00.000"),
        ("date_trunc('hour', timestamp '2024-01-02 03:04:05')", "2024-01-02 03:00:00.000"),
        ("year(date '2024-02-29')", "2024"),
        ("day_of_week(date '2024-02-25')", "7"),
        ("to_unixtime(timestamp '1970-01-01 00:00:01')", "1.0"),
        ("concat('a', 'b', 'c')", "abc"),
        ("coalesce(concat('a', CAST(NULL AS varchar)), 'null')", "null"),
        ("if(1 < 2, 'yes', 'no')", "yes"),
        ("json_extract_scalar('{\"a\": [1, {\"b\": \"x\"}]}', '$.a[1].b')", "x"),
        ("regexp_like('abc', '^a.c$')", "true"),
        ("regexp_extract('1a 2b 14m', '(\\d+)([a-z]+)', 2)", "a"),
        ("TRY(8 / 0) IS NULL", "true"),
        ("transform(ARRAY[1, 2], x -> x + 1)", "[2, 3]"),
        ("try_cast('x' AS bigint) IS NULL", "true"),
        ("element_at(ARRAY[1, 2, 3], 2)", "2"),
        ("cardinality(ARRAY[1, 2])", "2"),
        ("contains(ARRAY[1, 2], 2)", "true"),
        ("round(2.5)", "3.0"),
        ("CAST('2024-01-02 03:04:05' AS timestamp)", "2024-01-02 03:04:05.000"),
        ("timestamp '2024-01-02 00:00:00' + interval '1' day", "2024-01-03 00:00:00.000"),
        ("172800 * interval '1' second", "2 00:00:00.000"),
        ("timestamp '2024-01-03 00:00:00' - timestamp '2024-01-01 12:00:00'", "1 12:00:00.000"),
        ("interval '14' month", "1-2"),
        ("CAST(2.5 AS bigint)", "3"),
        ("typeof(timestamp '2024-01-03 00:00:00')", "timestamp(3)"),
    ]:
        assert value(athena, s3, expression) == f'"{expected}"', expression


def test_aggregates_and_orders(athena, s3):
    rows = "(VALUES (1, 'a', 3.0), (1, 'b', 1.0), (2, 'c', NULL)) AS t(k, v, w)"
    text = run(athena, s3, f"SELECT k, max_by(v, w) AS v, count_if(w > 2) AS n FROM {rows} GROUP BY k ORDER BY k")
    # What has nothing to compare by is passed over.
    assert text.splitlines()[1:] == ['"1","a","1"', '"2",,"0"']
    # Nulls are last, whichever the direction.
    for direction in ("ASC", "DESC"):
        assert run(athena, s3, f"SELECT w FROM {rows} ORDER BY w {direction}").splitlines()[-1] == ""
    assert run(athena, s3, f"SELECT approx_distinct(k) AS x FROM {rows}").splitlines()[1] == '"2"'
    assert run(athena, s3, f"SELECT array_agg(v ORDER BY v) AS x FROM {rows}").splitlines()[1] == '"[a, b, c]"'


def test_a_group_is_a_table_with_sagemakers_columns(athena, s3, users):
    _, table = users
    lines = list(csv.reader(io.StringIO(run(athena, s3, f'SELECT * FROM "{table}";'))))
    columns = "user_id trips avg_trip_duration last_trip_time event_time write_time api_invocation_time is_deleted"
    assert lines[0] == columns.split()
    assert len(lines) == 6
    # Found in any case, quoted or not, with its database and without, as documentation writes it.
    latest = f"""
        SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY User_Id ORDER BY EVENT_TIME desc,
            Api_Invocation_Time DESC, write_time DESC) AS row_num
        FROM "sagemaker_featurestore"."{table.upper()}") WHERE row_num = 1 and NOT is_deleted ORDER BY "USER_ID";"""
    latest = list(csv.reader(io.StringIO(run(athena, s3, latest))))
    assert [row[:2] for row in latest[1:]] == [["a", "2"], ["b", "3"]]
    count = f"SELECT count(*) AS n FROM AwsDataCatalog.sagemaker_featurestore.{table} WHERE is_deleted=False"
    assert run(athena, s3, count) == '"n"\n"4"\n'
    until = f"SELECT max(trips) AS m FROM {table} WHERE from_iso8601_timestamp(event_time) <= timestamp '2024-01-31 08:30:02'"
    assert run(athena, s3, until) == '"m"\n"2"\n'
    # The pseudo-column returns the file of each row.
    path = run(athena, s3, f'SELECT DISTINCT "$path" AS p FROM {table}').splitlines()[1].strip('"')
    bucket, key = path.removeprefix("s3://").split("/", 1)
    size = s3.head_object(Bucket=bucket, Key=key)["ContentLength"]
    same = f"""SELECT max("$file_size") AS n FROM {table} WHERE "$path" = '{path}'"""
    assert run(athena, s3, same) == f'"n"\n"{size}"\n'


def test_columns_may_have_equal_names(athena, s3, users):
    _, table = users
    text = run(athena, s3, f"SELECT trips, CAST(trips AS double), count(*), count(*) FROM {table} WHERE user_id = 'b' GROUP BY trips")
    assert text == '"trips","_col1","_col2","_col3"\n"3","3.0","1","1"\n'
    assert run(athena, s3, f"SELECT *, user_id FROM {table}").splitlines()[0].count('"user_id"') == 2
    joined = f"SELECT * FROM (SELECT * FROM {table} a JOIN {table} b ON a.trips = b.trips) t"
    assert run(athena, s3, joined).splitlines()[0].count('"trips"') == 2
    assert "ambiguous" in failure(athena, f"SELECT trips FROM ({joined})")
    assert "DUPLICATE_COLUMN_NAME" in failure(athena, f"CREATE TABLE twice AS SELECT trips, trips FROM {table}")


def test_a_table_is_described_as_athena_does(athena, s3, users):
    _, table = users
    sql = f"SELECT column_name, data_type FROM information_schema.columns WHERE table_name = '{table}' ORDER BY ordinal_position"
    columns = dict(csv.reader(io.StringIO(run(athena, s3, sql))))
    assert (columns["user_id"], columns["trips"], columns["avg_trip_duration"]) == ("varchar", "bigint", "double")
    assert (columns["write_time"], columns["is_deleted"]) == ("timestamp(3)", "boolean")
    sql = f"SELECT table_type FROM information_schema.tables WHERE table_name = '{table}'"
    assert run(athena, s3, sql) == '"table_type"\n"BASE TABLE"\n'
    names = {"CatalogName": "AwsDataCatalog", "DatabaseName": "sagemaker_featurestore"}
    metadata = athena.get_table_metadata(TableName=table, **names)["TableMetadata"]
    assert metadata["Parameters"]["location"].startswith("s3://")
    assert metadata["Parameters"]["serde.serialization.lib"].endswith("ParquetHiveSerDe")
    listed = athena.list_table_metadata(**names)["TableMetadataList"]
    assert all("location" in table["Parameters"] for table in listed)
    for statement in ["DESCRIBE", "SHOW COLUMNS IN", "SHOW CREATE TABLE", "SHOW PARTITIONS"]:
        execution = ended(athena, start(athena, f"{statement} `sagemaker_featurestore.{table}`", database="default"))
        assert execution["Status"]["State"] == "SUCCEEDED", execution["Status"]
        text = body(s3, execution["ResultConfiguration"]["OutputLocation"])
        assert ("user_id" in text) == (statement != "SHOW PARTITIONS"), text


def test_what_show_create_table_writes_makes_the_table(athena, s3):
    name = f"copied_{time.time_ns()}"
    create = f"CREATE TABLE {name} WITH (external_location = 's3://tables/{name}/') AS SELECT 1 AS a, 'x' AS b"
    assert ended(athena, start(athena, create, database="default"))["Status"]["State"] == "SUCCEEDED"
    execution = ended(athena, start(athena, f"SHOW CREATE TABLE `default.{name}`"))
    statement = body(s3, execution["ResultConfiguration"]["OutputLocation"])
    assert ended(athena, start(athena, f"DROP TABLE `default.{name}`"))["Status"]["State"] == "SUCCEEDED"
    again = ended(athena, start(athena, statement))
    assert again["Status"]["State"] == "SUCCEEDED", (statement, again["Status"])
    assert run(athena, s3, f"SELECT a, b FROM {name}", database="default") == '"a","b"\n"1","x"\n'


def test_errors_name_what_is_wrong(athena, s3):
    for sql, reason in [
        ("SELECT sum('x')", "function sum does not take (varchar)"),
        ("SELECT 'a' + 1", "'+' cannot be applied to varchar, bigint"),
        ("SELECT 9223372036854775807 + 1", "NUMERIC_VALUE_OUT_OF_RANGE"),
        ("SELECT reduce(ARRAY[1], 0, (s, x) -> s + x, s -> s)", "reduce"),
        ("SELECT CAST('x' AS bigint)", "INVALID_CAST_ARGUMENT"),
        ("SELECT 1 % 0", "DIVISION_BY_ZERO"),
    ]:
        said = failure(athena, sql)
        assert reason in said, said
        assert "DataFusion" not in said and "granary_" not in said, said


def test_pages_of_a_result(athena):
    execution = ended(athena, start(athena, "SELECT x, CAST(NULL AS varchar) AS n FROM UNNEST(sequence(1, 5)) AS t(x)"))
    execution_id = execution["QueryExecutionId"]
    paginator = athena.get_paginator("get_query_results")
    pages = list(paginator.paginate(QueryExecutionId=execution_id, PaginationConfig={"PageSize": 2}))
    assert [len(page["ResultSet"]["Rows"]) for page in pages] == [2, 2, 2]
    rows = [row["Data"] for page in pages for row in page["ResultSet"]["Rows"]]
    assert rows[0] == [{"VarCharValue": "x"}, {"VarCharValue": "n"}]
    assert sorted(row[0]["VarCharValue"] for row in rows[1:]) == ["1", "2", "3", "4", "5"]
    assert all(row[1] == {} for row in rows[1:])
    info = pages[0]["ResultSet"]["ResultSetMetadata"]["ColumnInfo"]
    assert [(column["Name"], column["Type"]) for column in info] == [("x", "bigint"), ("n", "varchar")]
    with pytest.raises(ClientError) as refused:
        athena.get_query_results(QueryExecutionId=execution_id, NextToken="nonsense")
    assert refused.value.response["Error"]["Code"] == "InvalidRequestException"


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELEKT 1", "SYNTAX_ERROR"),
        ("SELECT * FROM nowhere", "TABLE_NOT_FOUND"),
        ("SELECT missing FROM (SELECT 1 AS x)", "COLUMN_NOT_FOUND"),
        ("SELECT * FROM (SELECT 1 AS a) x CROSS JOIN (SELECT 1 AS a) y ON x.a = y.a", "found: ON"),
        ("SELECT 1; SELECT 2", "Only one sql statement is allowed"),
        ("SELECT 1 / (x - 1) FROM (VALUES (1)) AS t(x)", "DIVISION_BY_ZERO"),
        ("INSERT INTO t VALUES (1)", "NOT_SUPPORTED"),
        ("SELECT from_iso8601_timestamp('yesterday')", "INVALID_FUNCTION_ARGUMENT"),
        ("CREATE EXTERNAL TABLE t (a struct<b:int>)", "LOCATION"),
    ],
)
def test_a_wrong_statement_is_an_execution_that_failed(athena, sql, reason):
    execution = ended(athena, start(athena, sql))
    assert execution["Status"]["State"] == "FAILED"
    assert reason in execution["Status"]["StateChangeReason"]
    assert execution["Status"]["AthenaError"]["ErrorCategory"] == 2
    with pytest.raises(ClientError) as refused:
        athena.get_query_results(QueryExecutionId=execution["QueryExecutionId"])
    assert "FAILED" in refused.value.response["Error"]["Message"]


def test_wrong_requests_are_refused(athena):
    for request in [
        {"QueryString": "SELECT 1", "ResultConfiguration": {}},
        {"QueryString": "SELECT 1", "ResultConfiguration": {"OutputLocation": "/local/path"}},
        {"QueryString": "SELECT 1", "ResultConfiguration": {"OutputLocation": "s3://../x"}},
        {"QueryString": "x" * 262_145, "ResultConfiguration": {"OutputLocation": OUTPUT}},
        {"QueryString": "SELECT 1", "ResultConfiguration": {"OutputLocation": OUTPUT}, "WorkGroup": "a b"},
    ]:
        with pytest.raises(ClientError) as refused:
            athena.start_query_execution(**request)
        assert refused.value.response["Error"]["Code"] == "InvalidRequestException"
    with pytest.raises(ClientError) as refused:
        athena.get_query_execution(QueryExecutionId="../../secret")
    assert refused.value.response["Error"]["Code"] == "InvalidRequestException"


def test_a_request_token_starts_one_query(athena):
    token = str(uuid.uuid4())
    first = start(athena, "SELECT 1", ClientRequestToken=token)
    assert start(athena, "SELECT 1", ClientRequestToken=token) == first
    with pytest.raises(ClientError) as refused:
        start(athena, "SELECT 2", ClientRequestToken=token)
    assert "Idempotent" in refused.value.response["Error"]["Message"]


def test_parameters_take_the_places_of_question_marks(athena, s3):
    text = run(athena, s3, "SELECT ? AS a, '?' AS b", ExecutionParameters=["'it''s'"])
    assert text == '"a","b"\n"it\'s","?"\n'
    assert "parameters" in failure(athena, "SELECT ?, ?", ExecutionParameters=["1"])


#: Runs for minutes unless it is stopped, and gives no row.
ENDLESS = (
    "SELECT count(*) FROM UNNEST(sequence(1, 100000)) AS a(x) CROSS JOIN UNNEST(sequence(1, 100000)) AS b(y) "
    "CROSS JOIN UNNEST(sequence(1, 1000)) AS c(z) WHERE (x * y + z) % 1000003 = -1"
)


def running(athena, sql):
    execution_id = start(athena, sql)

    def look():
        status = athena.get_query_execution(QueryExecutionId=execution_id)["QueryExecution"]["Status"]
        assert status["State"] in ("QUEUED", "RUNNING"), status
        return status["State"] == "RUNNING"

    wait_until(look, 60, "the query to run")
    return execution_id


def test_a_query_that_is_stopped_was_cancelled(athena, s3):
    execution_id = running(athena, ENDLESS)
    with pytest.raises(ClientError) as refused:
        athena.get_query_results(QueryExecutionId=execution_id)
    assert "RUNNING" in refused.value.response["Error"]["Message"]
    athena.stop_query_execution(QueryExecutionId=execution_id)
    execution = ended(athena, execution_id)
    assert execution["Status"]["State"] == "CANCELLED"
    with pytest.raises(ClientError):
        body(s3, execution["ResultConfiguration"]["OutputLocation"])
    # Stopping it again is no fault.
    athena.stop_query_execution(QueryExecutionId=execution_id)


def test_lists_and_batches_of_executions(athena):
    group = f"group-{time.time_ns()}"
    ids = [start(athena, f"SELECT {number}", WorkGroup=group) for number in range(3)]
    paginator = athena.get_paginator("list_query_executions")
    pages = paginator.paginate(WorkGroup=group, PaginationConfig={"PageSize": 2})
    assert [found for page in pages for found in page["QueryExecutionIds"]] == sorted(ids, reverse=True)
    missing = str(uuid.uuid4())
    batch = athena.batch_get_query_execution(QueryExecutionIds=[*ids, missing])
    assert [execution["QueryExecutionId"] for execution in batch["QueryExecutions"]] == ids
    assert [entry["QueryExecutionId"] for entry in batch["UnprocessedQueryExecutionIds"]] == [missing]


def test_a_data_frame_builders_table(athena, s3):
    """As the dataset builder of SDK 2 makes one of a DataFrame: a CSV, and a table over it."""
    name = f"dataframe_{time.time_ns()}"
    text = "7,2024-01-01T00:00:00Z,1.5,True\n8,`with, comma`,,False\n"
    s3.put_object(Bucket="frames", Key=f"{name}/frame.csv", Body=text.encode())
    create = (
        f"CREATE EXTERNAL TABLE {name} (id INT, ev STRING, x DOUBLE, flag BOOLEAN) "
        "ROW FORMAT SERDE 'org.apache.hadoop.hive.serde2.OpenCSVSerde' "
        'WITH SERDEPROPERTIES ("separatorChar" = ",", "quoteChar" = "`", "escapeChar" = "\\\\") '
        f"LOCATION 's3://frames/{name}';"
    )
    execution = ended(athena, start(athena, create))
    assert execution["Status"]["State"] == "SUCCEEDED", execution["Status"]
    assert execution["StatementType"] == "DDL"
    found = run(athena, s3, f"SELECT * FROM {name} ORDER BY id")
    assert found == (
        '"id","ev","x","flag"\n"7","2024-01-01T00:00:00Z","1.5","true"\n"8","with, comma",,"false"\n'
    )
    execution = ended(athena, start(athena, f"SHOW TABLES '{name[:14]}*'"))
    rows = athena.get_query_results(QueryExecutionId=execution["QueryExecutionId"])["ResultSet"]["Rows"]
    assert {"Data": [{"VarCharValue": name}]} in rows
    # 32 bits are not enough for this one.
    s3.put_object(Bucket="frames", Key=f"{name}/wide.csv", Body=b"3000000000,a,1,true\n")
    assert failure(athena, f"SELECT sum(id) FROM {name}")
    assert ended(athena, start(athena, f"DROP TABLE {name}"))["Status"]["State"] == "SUCCEEDED"
    assert "TABLE_NOT_FOUND" in failure(athena, f"SELECT * FROM {name}")
    assert "TABLE_NOT_FOUND" in failure(athena, f"DROP TABLE {name}")
    assert ended(athena, start(athena, f"DROP TABLE IF EXISTS {name}"))["Status"]["State"] == "SUCCEEDED"


def test_names_in_files_may_be_in_any_case(athena, s3):
    def create(what):
        assert ended(athena, start(athena, f"CREATE {what}"))["Status"]["State"] == "SUCCEEDED"

    def table(name, columns, kind, files):
        for key, body in files.items():
            s3.put_object(Bucket="cases", Key=f"{name}/{key}", Body=body)
        create(f"EXTERNAL TABLE default.{name} ({columns}) {kind} LOCATION 's3://cases/{name}/'")
        return f"default.{name}"

    found = lambda query: run(athena, s3, query).splitlines()[1]
    create("TABLE default.capitals AS SELECT 7 AS UserId, count(*) AS Purchases")
    assert found("SELECT * FROM default.capitals WHERE userid = 7") == '"7","1"'
    files = {"a": b'{"customerId": 9007199254740993, "Tags": ["x"]}\n \n', "below/b": b'{"CUSTOMERID": 2}', "_hidden": b"no JSON"}
    lines = table("json_cases", "customerId bigint, tags array<string>", "ROW FORMAT SERDE 'org.openx.data.jsonserde.JsonSerDe'", files)
    assert found(f"SELECT sum(customerid), max(element_at(tags, 1)) FROM {lines}") == '"9007199254740995","x"'
    file = pandas.DataFrame({"Label": [1], "score": [1.7]}).to_parquet()
    scores = table("parquet_cases", "label bigint, score bigint", "STORED AS PARQUET", {"a": file})
    assert found(f"SELECT label FROM {scores}") == '"1"'
    assert "score is double in a file" in failure(athena, f"SELECT score FROM {scores}")


def test_text_files_are_read_as_hive_does_or_are_refused(athena, s3):
    def query(columns, kind, text, properties="'a'='b'"):
        name = f"text_{time.time_ns()}"
        s3.put_object(Bucket="cases", Key=f"{name}/a", Body=text.encode())
        ended(athena, start(athena, f"CREATE EXTERNAL TABLE default.{name} ({columns}) ROW FORMAT {kind} "
                                    f"LOCATION 's3://cases/{name}/' TBLPROPERTIES ({properties})"))
        return f"SELECT * FROM default.{name} ORDER BY 1"

    found = lambda *table: run(athena, s3, query(*table)).splitlines()[1:]
    plain, json = "DELIMITED FIELDS TERMINATED BY ','", "SERDE 'org.openx.data.jsonserde.JsonSerDe'"
    assert found("n int, s string", plain, "1,NA\n2\n3,\n4,x,y\n", "'serialization.null.format'='NA'") == ['"1",', '"2",', '"3",""', '"4","x"']
    assert found("d decimal(9, 2), s string, n int", json, '{"d": 1.999, "s": 12, "n": ""}') == ['"2.00","12",']
    assert "1704110400" in failure(athena, query("t timestamp", json, '{"t": 1704110400}'))
    assert "skip.header.line.count" in failure(athena, query("n int", plain, "1\n2\n3\n", "'skip.header.line.count'='2'"))


def test_a_killed_query_has_failed_after_the_restart(tmp_path):
    with Server(tmp_path) as server:
        athena, s3 = server.client("athena"), server.client("s3")
        done = ended(athena, start(athena, "SELECT 1"))["QueryExecutionId"]
        # Much of its result is written by the time it is killed.
        wide = "SELECT a.x, b.y, 'text' FROM UNNEST(sequence(1, 30000)) AS a(x) CROSS JOIN UNNEST(sequence(1, 30000)) AS b(y)"
        killed = [running(athena, wide), running(athena, ENDLESS)]
        server.kill()
        server.start()
        for execution_id in killed:
            execution = ended(athena, execution_id)
            assert execution["Status"]["State"] == "FAILED"
            assert "process" in execution["Status"]["StateChangeReason"]
            with pytest.raises(ClientError):
                body(s3, execution["ResultConfiguration"]["OutputLocation"])
        listed = s3.list_objects_v2(Bucket="athena-results")["Contents"]
        assert [entry["Key"] for entry in listed] == [f"tests/{done}.csv"]
        assert ended(athena, done)["Status"]["State"] == "SUCCEEDED"
        assert athena.get_query_results(QueryExecutionId=done)["ResultSet"]["Rows"][1] == {"Data": [{"VarCharValue": "1"}]}


@pytest.mark.parametrize("created", [None, "created"])
@pytest.mark.parametrize("ttl", [0, 172_800])
def test_feasts_athena_store_joins_in_its_own_words(athena, s3, ttl, created):
    """The query that Feast's Athena offline store makes for two views, as it writes it."""
    from dataclasses import asdict

    from feast.infra.offline_stores import offline_utils
    from feast.infra.offline_stores.contrib.athena_offline_store.athena import MULTIPLE_FEATURE_VIEW_POINT_IN_TIME_JOIN
    from jinja2 import BaseLoader, Environment

    suffix = f"{time.time_ns()}"
    for name, query in [
        (f"entities_{suffix}", "SELECT 1 AS driver, timestamp '2024-01-10 00:00:00' AS event_timestamp UNION ALL "
                               "SELECT 2, timestamp '2024-01-10 00:00:00'"),
        (f"stats_{suffix}", "SELECT * FROM (VALUES (1, timestamp '2024-01-09 00:00:00', timestamp '2024-01-09 00:00:00', 5, 6), "
                            "(1, timestamp '2024-01-01 00:00:00', timestamp '2024-01-01 00:00:00', 7, 8), "
                            "(2, timestamp '2024-01-01 00:00:00', timestamp '2024-01-01 00:00:00', 9, 10)) AS t(driver, ts, created, trips, rides)"),
    ]:
        execution = ended(athena, start(athena, f"CREATE TABLE {name} AS ({query})", database="default"))
        assert execution["Status"]["State"] == "SUCCEEDED", execution["Status"]
    views = [
        asdict(offline_utils.FeatureViewQueryContext(
            name=view, ttl=ttl, entities=["driver"], features=[feature], field_mapping={}, timestamp_field="ts",
            created_timestamp_column=created, table_subquery=f"stats_{suffix}", entity_selections=["driver AS driver"],
            min_event_timestamp="2023-12-01T00:00:00", max_event_timestamp="2024-01-10T00:00:00", date_partition_column="",
            timestamp_field_type=None,
        ))
        for view, feature in [("first", "trips"), ("second", "rides")]
    ]
    template = Environment(loader=BaseLoader()).from_string(MULTIPLE_FEATURE_VIEW_POINT_IN_TIME_JOIN)
    sql = template.render(
        left_table_query_string=f"entities_{suffix}", entity_df_event_timestamp_col="event_timestamp", featureviews=views,
        unique_entity_keys={"driver"}, full_feature_names=False, filter_by_created_timestamp=False,
        final_output_feature_names=["driver", "event_timestamp", "trips", "rides"],
    )
    rows = sorted(run(athena, s3, sql, database="default").splitlines()[1:])
    late = '"9","10"' if ttl == 0 else ","
    assert rows == ['"1","2024-01-10 00:00:00.000","5","6"', f'"2","2024-01-10 00:00:00.000",{late}']
