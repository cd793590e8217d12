"""No principal can take a query service from the others: not its permits, and not its memory."""

import base64
import contextlib
import itertools
import os
import pathlib
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pyarrow as pa
import pytest
from botocore.exceptions import ClientError

import athena_queries
from flight_messages import FLIGHT, field, sql_command
from running_jobs import rows as csv_rows
from secured import Cluster, create_people, definition, encode, full_name, person
from servers import paused, wait_until

POLICY = """
permit (principal in Role::"staff", action, resource);
permit (principal == User::"monitor", action == Action::"ReadMetrics", resource);
permit (principal == User::"reader", action == Action::"ReadHistory", resource);
"""
# Of 4 permits, one is reserved. The first principal gets 2, and the second 1.
SETTINGS = {"query.max_in_flight": 4, "query.max_jobs": 4, "athena.max_queued": 4, "query.stall_timeout": "2s",
            "query.memory_limit": "128MiB", "query.spill_limit": "64MiB"}
JOIN = {"cut_off_column": "cut", "joins": [{"feature_group": "users"}]}
ENDLESS = "SELECT repeat('x', 1000) FROM range(1000000000)"
LARGE = "repeat('x', 1000000)"
# The same, but no constant.
LARGE_COLUMN = "(SELECT repeat('x', 1000000 + value) AS s, value AS k FROM range(1))"
# No larger than a stored record.
RECORD = "(SELECT repeat('x', 300000 + value) AS s, value AS k FROM range(1))"
TEXTS = "(SELECT repeat('x', 1000) || value AS s, value AS k FROM range({}))"
TOO_LARGE = [
    "SELECT repeat('x', 500000000)",
    "SELECT TRY(repeat('x', 500000000))",
    "SELECT lpad('x', 500000000)",
    "SELECT array_repeat(1, 100000000)",
    "SELECT array_resize([1], 100000000)",
    "SELECT range(100000000)",
    "SELECT generate_series(TIMESTAMP '2020-01-01', TIMESTAMP '2024-01-01', INTERVAL '1' SECOND)",
    "SELECT replace(repeat('x', 5000), 'x', repeat('y', 100000))",
    "SELECT regexp_replace(repeat('x', 5000), '.', repeat('y', 100000), 'g')",
    f"SELECT array_to_string(range(500), {LARGE})",
    f"SELECT {' || '.join(['s'] * 100)} FROM {LARGE_COLUMN}",
    f"SELECT concat({', '.join(['s'] * 100)}) FROM {LARGE_COLUMN}",
    f"SELECT {', '.join(f'repeat(chr(120), 3000000 + {n}) AS c{n}' for n in range(20))}",
    f"SELECT {', '.join(f's AS c{n}' for n in range(300))} FROM {LARGE_COLUMN}",
    "WITH RECURSIVE t AS (SELECT 'x' AS s, 0 AS n UNION ALL SELECT s || s, n + 1 FROM t WHERE n < 29) SELECT max(length(s)) FROM t",
    f"SELECT {LARGE} FROM range(500)",
    "SELECT repeat('x', 1000000 + value) FROM range(500)",
    f"SELECT (SELECT s FROM {LARGE_COLUMN}) FROM range(500)",
    f"SELECT array_transform(range(500), n -> {LARGE})",
    f"SELECT array_transform(range(500), n -> s) FROM {LARGE_COLUMN}",
    f"SELECT s, unnest(range(500)) FROM {LARGE_COLUMN}",
    f"SELECT s FROM {LARGE_COLUMN} CROSS JOIN range(500)",
    f"SELECT s FROM {LARGE_COLUMN} JOIN range(500) ON k = value / 500",
    f"SELECT s FROM {RECORD} JOIN range(256) ON k = value / 256",
    f"SELECT s FROM range(256) JOIN {RECORD} ON k = value / 256",
    "SELECT s FROM (SELECT repeat('x', 140000 + value) AS s, value AS k FROM range(1)) JOIN range(256) ON k <= value",
    f"SELECT {', '.join(f'string_agg(s, chr({n}))' for n in range(1, 141))} FROM {LARGE_COLUMN}",
    "SELECT array_agg(value) OVER () FROM range(8000)",
    "SELECT * FROM range(length(repeat('x', 500000000)))",
    "SELECT * FROM users FOR VERSION AS OF length(repeat('x', 500000000))",
    "SELECT arrow_cast(NULL, 'FixedSizeBinary(500000000)')",
    "SELECT " + ", ".join(f"arrow_cast(NULL, 'FixedSizeBinary(65000)') AS c{n}" for n in range(10)),
    f"SELECT * FROM ({' UNION ALL '.join(['SELECT id::text AS s FROM users'] * 40)}) WHERE s > {LARGE}",
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sharing")) as cluster:
        roles = {"alice": "staff", "bob": "staff", "carol": "staff", "dave": "staff", "monitor": "", "reader": ""}
        keys = {name: cluster.add_key(name, role) for name, role in roles.items()} | {"root": cluster.admin}
        cluster.start(cluster.authentication | SETTINGS)
        for name, key in keys.items():
            setattr(cluster, name, cluster.query.client(key))
        cluster.writer = cluster.router.client(cluster.admin)
        cluster.writer.call("PutPolicy", name="teams", text=POLICY)
        create_people(cluster.writer, "users")
        assert cluster.root.call("WaitForOffline", feature_group="users", timeout_ms=50_000)["caught_up"]
        yield cluster


def wait_for_calls(cluster, count):
    wait_until(lambda: cluster.query.metric("granary_query_running_requests") == count, 30, f"{count} running calls")


@contextlib.contextmanager
def holding(cluster, *clients, running=0):
    """Each client holds a permit, by a training set whose labels do not arrive."""
    wait_for_calls(cluster, running)
    done, calls = threading.Event(), []
    try:
        for client in clients:
            calls.append(client.raw(full_name("TrainingSet"), iter(done.wait, True)))
            wait_for_calls(cluster, running + len(calls))
        yield calls
    finally:
        done.set()


def refusal(client, method="Sql", expected="RESOURCE_EXHAUSTED", **request):
    status, message = client.outcome(method, **request or {"sql": "SELECT 1"})
    assert status == expected, message
    return message


def by_grpc(client, sql):
    return client.raw(full_name("Sql"), [encode("Sql", {"sql": sql})])


def by_flight(client, sql):
    return client.raw(f"{FLIGHT}/DoGet", [field(1, sql_command("CommandStatementQuery", sql))])


def test_a_query_needs_a_permission(cluster):
    requests = {"Sql": {"sql": "SELECT 1"}, "PointInTimeJoin": JOIN, "TrainingSet": {"options": JOIN},
                "RebuildTrainingSet": {"name": "any"}, "Profile": {"feature_group": "users"}}
    for client in (cluster.monitor, cluster.reader):
        for method, request in requests.items():
            status, message = client.outcome(method, **request)
            assert status == "PERMISSION_DENIED" and "RunQuery" in message, method
        with pytest.raises(grpc.RpcError, match="RunQuery"):
            next(by_flight(client, "SELECT 1"))
        with pytest.raises(ClientError, match="athena:StartQueryExecution"):
            athena_queries.start(client.aws("athena"), "SELECT 1")


def test_permits_are_left_for_other_principals_and_for_administrators(cluster):
    with holding(cluster, cluster.alice, cluster.alice):
        assert "fair share" in refusal(cluster.alice)
        assert cluster.bob.status("Sql", sql="SELECT 1") == "OK"
    with holding(cluster, cluster.alice, cluster.dave, cluster.bob):
        assert "reserved for administrators" in refusal(cluster.carol)
        assert cluster.root.status("Sql", sql="SELECT 1") == "OK"
        assert cluster.carol.status("OfflineStatus") == "OK"


def test_a_principal_without_a_permit_preempts_the_newest_query_of_the_largest_holder(cluster):
    with holding(cluster, cluster.alice, cluster.alice, cluster.bob) as calls:
        assert cluster.carol.status("Sql", sql="SELECT 1") == "OK"
        with pytest.raises(grpc.RpcError, match="preempted") as ended:
            next(calls[1])
        assert ended.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "grpc-retry-pushback-ms" in dict(ended.value.trailing_metadata())
        wait_for_calls(cluster, 2)


def test_athena_queues_a_preempted_execution_again(cluster):
    athena = cluster.alice.aws("athena")
    numbers = "(SELECT a * b AS n FROM UNNEST(sequence(1, 60)) x(a), UNNEST(sequence(1, 8000)) y(b))"

    def wait_for(state):
        def has_state():
            return athena.get_query_execution(QueryExecutionId=long)["QueryExecution"]["Status"]["State"] == state

        wait_until(has_state, 30, state)

    with holding(cluster, cluster.alice):
        long = athena_queries.start(athena, f"SELECT max(l.n + r.n) FROM {numbers} l, {numbers} r")
        wait_for("RUNNING")
        with holding(cluster, cluster.bob, running=2):
            athena_queries.run(cluster.carol.aws("athena"), cluster.carol.aws("s3"), "SELECT 1")
            wait_for("QUEUED")
    wait_for("RUNNING")
    athena.stop_query_execution(QueryExecutionId=long)


def test_athenas_queue_is_shared_and_lets_other_principals_pass(cluster):
    alice, bob = cluster.alice.aws("athena"), cluster.bob.aws("athena")
    with holding(cluster, cluster.alice, cluster.alice):
        queued = [athena_queries.start(alice, "SELECT 1") for _ in range(4)]
        with pytest.raises(ClientError, match="TooManyRequestsException.*fair share"):
            athena_queries.start(alice, "SELECT 1")
        athena_queries.run(bob, cluster.bob.aws("s3"), "SELECT 1")
        executions = alice.batch_get_query_execution(QueryExecutionIds=queued)["QueryExecutions"]
        assert {execution["Status"]["State"] for execution in executions} == {"QUEUED"}
    assert {athena_queries.ended(alice, it)["Status"]["State"] for it in queued} == {"SUCCEEDED"}


def test_jobs_are_shared_like_queries(cluster):
    revert = {"feature_group": "users", "written_until_us": 1}
    with paused(*cluster.of("compactor")):
        cluster.writer.call("PutRecord", **person("users", id=2))
        jobs = [cluster.alice.call("Revert", **revert) for _ in range(2)]
        assert "fair share" in refusal(cluster.alice, "Revert", **revert)
        jobs += [client.call("Revert", **revert) for client in (cluster.bob, cluster.carol)]
        assert "too many jobs" in refusal(cluster.dave, "Revert", **revert)
        jobs.append(cluster.root.call("Revert", **revert))
    assert {cluster.root.ended(job)["state"] for job in jobs} == {"JOB_STATE_SUCCEEDED"}


def test_the_slow_loads_of_a_principal_leave_memory_for_the_jobs_of_others(cluster):
    cluster.writer.call("CreateFeatureGroup", **definition("slow"))
    hang_up = threading.Event()

    def upload(load_id):
        yield {"options": {"feature_group": "slow", "load_id": load_id}}
        hang_up.wait()

    def wait_for_steps(*expected):
        def are_reached():
            jobs = cluster.root.call("ListJobs", feature_group="slow", only_running=True).get("jobs", [])
            steps = sorted(job.get("progress", {}).get("step", "") for job in jobs)
            return steps == sorted(expected) and cluster.query.metric("granary_jobs_running") == len(expected)

        wait_until(are_reached, 20, f"jobs in the steps {expected}")

    def load(client, load_id, records, **options):
        messages = [{"options": {"feature_group": "slow", "load_id": load_id, "online": True, **options}},
                    {"text": base64.b64encode(csv_rows(range(records), 1).encode()).decode()}, {"commit": True}]
        return next(client.stream("Jobs/Load", messages))

    wait_for_steps()
    with ThreadPoolExecutor(2) as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(hang_up.set)
        for load_id in ("one", "two"):
            pool.submit(list, cluster.alice.stream("Jobs/Load", upload(load_id)))
        wait_for_steps("receive rows", "receive rows")
        assert cluster.root.job("Optimize", feature_group="slow")["state"] == "JOB_STATE_SUCCEEDED"
        # The optimization has not waited until the uploads timed out.
        wait_for_steps("receive rows", "receive rows")
        paced = load(cluster.bob, "paced", 900, records_per_second=1)
        cleanup.callback(cluster.bob.call, "CancelJob", id=paced["id"])
        wait_for_steps("receive rows", "receive rows", "fill the online store")
        assert cluster.carol.ended(load(cluster.carol, "small", 1))["state"] == "JOB_STATE_SUCCEEDED"
        wait_for_steps("receive rows", "receive rows", "fill the online store")
    wait_for_steps()


def test_a_reader_that_stalls_loses_its_permit_and_gets_an_error(cluster):
    wait_for_calls(cluster, 0)
    calls = [by_grpc(cluster.alice, ENDLESS), by_flight(cluster.bob, ENDLESS)]
    stalled = 'granary_query_requests_total{method="sql",outcome="stalled"}'
    wait_until(lambda: cluster.query.samples(stalled) == [2], 30, "both queries are ended")
    wait_for_calls(cluster, 0)
    for call in calls:
        with pytest.raises(grpc.RpcError, match="query.stall_timeout"):
            list(call)


def test_a_reader_that_keeps_reading_outlasts_one_that_stalls(cluster):
    wait_for_calls(cluster, 0)
    reading = by_grpc(cluster.alice, ENDLESS)
    next(reading)
    stalled = by_grpc(cluster.bob, ENDLESS)
    next(stalled)
    while cluster.query.metric("granary_query_running_requests") == 2:
        assert len(list(itertools.islice(reading, 20))) == 20
    assert len(list(itertools.islice(reading, 200))) == 200
    reading.cancel()


def test_large_values_are_refused_before_they_take_the_memory(cluster):
    wait_for_calls(cluster, 0)
    before = peak_mib(cluster.query)
    outcomes = [(sql[:100], cluster.root.outcome("Sql", sql=sql)[1][:300]) for sql in TOO_LARGE]
    assert not [it for it in outcomes if not re.search("too large for query.memory_limit|fixed size is too large", it[1])]
    for sql in ["SELECT repeat(lpad('x', 50000, 'x'), 10000)", "SELECT try(rpad('x', 500000000, 'x'))"]:
        assert "too large for query.memory_limit" in athena_queries.failure(cluster.root.aws("athena"), sql)
    assert peak_mib(cluster.query) - before < 256


def test_a_join_sends_an_empty_message_only_for_an_empty_result(cluster):
    for condition, rows in ("<=", [2]), (">", [0]):
        messages = cluster.root.stream("Sql", [{"sql": f"SELECT b.value FROM range(1) a JOIN range(2) b ON a.value {condition} b.value"}])
        assert [len(pa.ipc.open_stream(base64.b64decode(it["ipc"])).read_all()) for it in messages] == rows


def test_a_nested_loop_join_that_does_not_fit_is_refused(cluster):
    left = "(SELECT repeat('x', 1000 + value % 2) AS s, value AS k FROM range(140000))"
    sql = f"SELECT count(*), max(s) FROM {left} LEFT JOIN range(2) ON k >= value"
    assert "NestedLoopJoin" in refusal(cluster.root, sql=sql)


@pytest.mark.parametrize("call", ["string_agg(s, '')", "string_agg(DISTINCT s, '')", "array_agg(s)", "array_agg(s ORDER BY k)"])
def test_large_groups_are_refused(cluster, call):
    assert "operation=aggregate" in refusal(cluster.root, expected="INVALID_ARGUMENT", sql=f"SELECT {call} IS NULL FROM {TEXTS.format(34000)} GROUP BY k % 7")


def test_keys_count_for_each_grouping_set(cluster):
    rows = f"(SELECT s, {', '.join(f'k + {n} AS {name}' for n, name in enumerate('abcdefgh', 1))} FROM {LARGE_COLUMN})"
    cube = f"SELECT count(*) FROM {rows} GROUP BY CUBE"
    assert cluster.root.status("Sql", sql=f"{cube} (s, a, b)") == "OK"
    message = refusal(cluster.root, expected="INVALID_ARGUMENT", sql=f"{cube} (s, a, b, c, d, e, f, g, h)")
    assert re.search("the copies of a value .* operation=aggregate", message), message


def test_a_wide_cube_of_small_keys_counts_every_row(cluster):
    keys = ", ".join(f"value % 2 + {n} AS {name}" for n, name in enumerate("abcdefgh"))
    cube = f"SELECT count(*) AS n FROM (SELECT {keys} FROM range(8200)) GROUP BY CUBE (a, b, c, d, e, f, g, h)"
    assert str(8200 * 256) in cluster.root.granary("sql", f"SELECT sum(n) FROM ({cube})", "--output=json")


def test_an_aggregate_without_groups_leaves_memory_for_its_result(cluster):
    sql = f"SELECT string_agg(s, '') IS NULL FROM {TEXTS.format(34000)}"
    # Either the result or the state is the first to exceed the limit.
    status, message = cluster.root.outcome("Sql", sql=sql)
    assert {"INVALID_ARGUMENT": "operation=aggregate", "RESOURCE_EXHAUSTED": "AggregateStream"}[status] in message
    sql = f"SELECT array_agg(s) IS NULL FROM {TEXTS.format(100000)}"
    assert "AggregateStream" in refusal(cluster.root, sql=sql)


def test_memory_is_left_for_other_principals(cluster):
    wait_for_calls(cluster, 0)
    # The join holds 122 to 124 MiB. With more rows it would fail, and free the pool.
    rows = "(SELECT repeat(chr(97 + value % 2), 1000) AS s, value AS k FROM range(103000))"
    endless = by_grpc(cluster.alice, f"SELECT max(s), max(value) FROM {rows} JOIN range(1000000000000) ON k = -value")
    try:
        # A sort needs 10 MiB.
        wait_until(lambda: cluster.query.metric("granary_query_memory_bytes") > 119 << 20, 50, "the pool is full")
        sort = "SELECT value FROM range(100) ORDER BY value % 7"
        assert "memory pool" in refusal(cluster.alice, sql=sort)
        assert [client.status("Sql", sql=sort) for client in (cluster.bob, cluster.root)] == ["OK", "OK"]
    finally:
        endless.cancel()
    wait_until(lambda: cluster.query.metric("granary_query_memory_bytes") == 0, 30, "the memory is released")


def test_temporary_files_are_left_for_other_principals(cluster):
    wait_for_calls(cluster, 0)
    labels = pa.table({"id": [1] * 1024, "cut": pa.array([0] * 1024, pa.timestamp("us", "UTC")), "pad": ["x" * 1004] * 1024})
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, labels.schema) as writer:
        writer.write(labels)
    options, mebibyte = (encode("TrainingSet", it) for it in ({"options": JOIN}, {"ipc": base64.b64encode(sink.getvalue()).decode()}))
    method, done = full_name("TrainingSet"), threading.Event()
    large = cluster.alice.raw(method, itertools.chain([options], [mebibyte] * 55, iter(done.wait, True)))
    try:
        wait_until(lambda: largest_open_file(cluster.query) >= 55 << 20, 50, "the labels are written")
        with pytest.raises(grpc.RpcError, match="query.spill_limit"):
            list(cluster.alice.raw(method, [options, mebibyte]))
        assert all(list(client.raw(method, [options, mebibyte])) for client in (cluster.bob, cluster.root))
    finally:
        large.cancel()
        done.set()
    wait_until(lambda: largest_open_file(cluster.query) < 55 << 20, 30, "the labels are removed")


def largest_open_file(process):
    sizes = []
    for path in pathlib.Path(f"/proc/{process.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sizes.append(path.stat().st_size)
    return max(sizes)


def processor_seconds(process):
    fields = pathlib.Path(f"/proc/{process.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mib(process):
    status = pathlib.Path(f"/proc/{process.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) >> 10


@pytest.mark.parametrize("sql, expected", [
    (f"SELECT length(replace({LARGE} || 'y', 'y', repeat('z', 500)))", 1_000_500),
    (f"SELECT length(regexp_replace({LARGE} || 'y', 'y+', repeat('z', 500), 'g'))", 1_000_500),
    (f"SELECT count(*) FROM range(5000) WHERE CAST(value AS text) < {LARGE}", 5_000),
    ("SELECT sum(octet_length(repeat('x', 2000) || (value % 10))) FROM range(100000)", 200_100_000),
    (f"SELECT sum(length(s) + value) FROM {LARGE_COLUMN} CROSS JOIN range(3)", 3_000_003),
    (f"SELECT sum(length(s) + value) FROM {RECORD} JOIN range(5000) ON k = value", 300_000),
    (f"SELECT sum(length(s) + value) FROM range(5000) JOIN {RECORD} ON k = value", 300_000),
    (f"SELECT max(length(s)) FROM {RECORD} WHERE k IN (SELECT value / 5000 FROM range(5000))", 300_000),
    ("SELECT length(string_agg(repeat('x', 1000), ',' ORDER BY value)) FROM range(1000)", 1_000_999),
    (f"SELECT sum(cardinality(a)) FROM (SELECT array_agg(s) AS a FROM {TEXTS.format(40000)} GROUP BY k % 20000)", 40_000),
])
def test_values_that_fit_are_computed(cluster, sql, expected):
    [message] = cluster.root.stream("Sql", [{"sql": sql}])
    assert pa.ipc.open_stream(base64.b64decode(message["ipc"])).read_all()[0].to_pylist() == [expected]


# Each is just above the limit, and would be quick without it.
@pytest.mark.parametrize("call", [
    "levenshtein(repeat('a', 2001 + value), repeat('a', 2000))",
    "array_has_any(range(3600 + value), range(3600))",
    "array_has_all(array_repeat(1, 3600 + value), array_repeat(1, 3600))",
    *(form.format("repeat('a', 1000001 + value)", "repeat('a', 100)") for form in [
        "strpos({}, {})", "btrim({}, {})", "{} LIKE {}", "{} NOT ILIKE {}", "{} ~ {}", "regexp_like({}, {})"]),
    "regexp_match(repeat('a', 1000000 + value), '(a{10}){5}')",
    "regexp_replace(repeat('a', 40001 + value), 'a+|b', '', 'g')",
    "array_transform([1, 2], n -> strpos(repeat('a', 500000 + n + value), repeat('a', 100)))",
    "array_transform([1, 2], n -> TRY(strpos(repeat('a', 500000 + n + value), repeat('a', 100))))",
])
def test_a_call_with_too_many_steps_is_refused(cluster, call):
    for sql in f"SELECT {call} FROM range(1)", f"SELECT {call.replace(' + value', '')}":
        status, message = cluster.root.outcome("Sql", sql=sql)
        assert status == "INVALID_ARGUMENT" and "too long to compare" in message, message


def test_a_cancelled_query_stops_planning(cluster):
    wait_for_calls(cluster, 0)
    before = processor_seconds(cluster.query)
    slow = by_grpc(cluster.alice, f"SELECT value{'::int::bigint' * 2_400} FROM range(1)")
    wait_until(lambda: processor_seconds(cluster.query) > before + 2, 60, "a long step of the planning", pause=0.2)
    slow.cancel()
    wait_for_calls(cluster, 0)


def test_steps_are_limited_while_a_query_is_planned(cluster):
    sql = "SELECT * FROM range(levenshtein(repeat('a', 2001), repeat('a', 2000)))"
    assert "too long to compare" in cluster.root.outcome("Sql", sql=sql)[1]


@pytest.mark.parametrize("call, expected", [
    ("strpos(repeat('b', value) || repeat('a', 9000), repeat('a', 9000))", [1, 2, 3]),
    ("array_transform([value], n -> strpos(repeat('b', n) || repeat('a', 9000), repeat('a', 9000)))", [[1], [2], [3]]),
    ("TRY(strpos(repeat('a', 10000 + value % 2), repeat('a', 10000)))", [1, None, 1]),
    *((f"'ab' {operator} (['a_', 'A%', NULL])[value + 1]", [*results, None]) for operator, *results in [
        ("LIKE", True, False), ("ILIKE", True, True), ("NOT LIKE", False, True), ("NOT ILIKE", False, False)]),
    ("'ab' !~ (['^a', '^A', NULL])[value + 1]", [False, True, None]),
    ("CAST(value AS text) NOT LIKE '1' || '%'", [True, False, True]),
    ("CAST(value AS text) ~ (repeat('a', 70) || '|1')", [False, True, False]),
])
def test_the_limit_of_steps_applies_to_each_row(cluster, call, expected):
    [message] = cluster.root.stream("Sql", [{"sql": f"SELECT {call} FROM range(3) ORDER BY value"}])
    assert pa.ipc.open_stream(base64.b64decode(message["ipc"])).read_all()[0].to_pylist() == expected


def test_a_router_stops_computing_at_the_deadline_of_a_read(cluster):
    create_people(cluster.writer, "texts")
    cluster.writer.call("PutRecord", **person("texts", id=2, city="a" * 400))
    distances = ", ".join(f"levenshtein(t.city, t.city || '{n}') AS d{n}" for n in range(20))
    cluster.writer.call("Define", sql=f"CREATE FEATURE SERVICE slow AS SELECT {distances} FROM texts AS t KEY (id)")
    request = {"feature_service": "slow", "keys": [{"name": "id", "record_identifiers": ["2"] * 1_000}]}
    read = cluster.writer.channel.unary_unary(f"/{full_name('GetFeatures')}")

    def has_given_up():
        with contextlib.suppress(grpc.RpcError):
            read(encode("GetFeatures", request), timeout=1, metadata=list(cluster.admin.headers().items()))
        return any(cluster.router.samples('granary_router_requests_total{operation="get_features",outcome="unknown"}'))

    wait_until(has_given_up, 60, "the router ends the read")
