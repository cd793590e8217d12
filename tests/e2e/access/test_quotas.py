"""Quotas and load shedding on a cluster with two routers.

A batch puts a slow quota into debt for many minutes, so a refusal does not depend on the speed of the machine.
"""

import contextlib
import http.client
import json
import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from botocore.exceptions import ClientError

import athena_queries
from running_jobs import open_load, rows as csv_rows
from secured import TIME, Cluster, create_people, encode, person
from servers import wait_until
from users import record

OF_GROUP = "QUOTA_SCOPE_FEATURE_GROUP"
SCOPES = pytest.mark.parametrize("scope", ["principal", "feature group"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("quotas"), (*Cluster.ROLES, "router")) as cluster:
        admin = cluster.start(cluster.authentication).router.client(cluster.admin)
        actions = ", ".join(f'Action::"{group}"' for group in ("Read", "Write", "Describe", "Manage", "Athena", "S3"))
        admin.call("PutPolicy", name="teams", text=f"permit (principal, action in [{actions}], resource);")
        yield cluster


class Team:
    """A new principal, and a group of the same name."""

    def __init__(self, cluster):
        self.name, self.admin = f"t{uuid.uuid4().hex[:8]}", cluster.router.client(cluster.admin)
        self.identity = cluster.add_key(self.name)
        self.client, self.query = cluster.router.client(self.identity), cluster.query.client(self.identity)
        self.key = {"feature_group": self.name, "record_identifier": "1"}
        create_people(self.admin, self.name)

    def limit(self, scope="principal", **limits):
        self.admin.call("SetQuota", name=self.name, scope=0 if scope == "principal" else OF_GROUP, **limits)

    def keys(self, count):
        return {"keys": [{"feature_group": self.name, "record_identifiers": [str(it) for it in range(count)]}]}

    def puts(self, count):
        return [person(self.name, id=it) for it in range(count)]

    def usage(self):
        (own,) = self.client.call("Quotas/GetUsage").get("usage", [{}])
        return own


@pytest.fixture
def team(cluster):
    return Team(cluster)


def throttled(client, method, /, **request):
    """The message of a refusal, which must have a time to wait."""
    with pytest.raises(grpc.RpcError) as refused:
        client.call(method, **request)
    assert refused.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, refused.value
    wait_ms = dict(refused.value.trailing_metadata())["grpc-retry-pushback-ms"]
    assert refused.value.details().endswith(f"retry_after_ms={wait_ms}")
    return refused.value.details()


def aws_refusal(call, **request):
    with pytest.raises(ClientError) as refused:
        call(**request)
    headers = refused.value.response["ResponseMetadata"]["HTTPHeaders"]
    assert 0 <= int(headers["retry-after"]) * 1_000 - int(headers["x-amz-retry-after"]) < 1_000
    return refused.value.response["Error"]["Code"]


@SCOPES
def test_every_read_is_throttled_in_its_protocol(team, scope):
    team.limit(scope, reads_per_second=1)
    assert team.client.call("BatchGetRecord", **team.keys(900))["records"]
    group, feature = {"feature_group": team.name}, f"{team.name}:trips"
    feast = {"features": {"val": [feature]}, "entities": {"id": {"val": [{"int64_val": 1}]}}}
    reads = {"GetRecord": team.key, "BatchGetRecord": team.keys(2), "ListRecords": group, "ScanRecords": group,
             "GetOnlineFeatures": feast}
    for method, request in reads.items():
        assert f'{scope} "{team.name}" is used up: reads_per_second=1 ' in throttled(team.client, method, **request)
    get = team.client.aws("sagemaker-featurestore-runtime").get_record
    assert aws_refusal(get, FeatureGroupName=team.name, RecordIdentifierValueAsString="1") == "ThrottlingException"
    assert team.client.http("POST", "/get-online-features", {"features": [feature], "entities": {"id": [1]}})[0] == 429
    assert "is used up" in team.client.granary("get", team.name, "1", code=4)

    assert team.client.status("PutRecord", **person(team.name)) == "OK"
    team.admin.call("BatchGetRecord", **team.keys(900))
    assert (team.admin.status("GetRecord", **team.key) == "OK") == (scope == "principal")
    team.admin.granary("quota", "delete", f"--{scope.replace(' ', '-')}", team.name, "--yes")
    assert team.client.status("GetRecord", **team.key) == "OK"


@SCOPES
def test_a_throttled_write_changes_nothing(team, scope):
    team.limit(scope, writes_per_second=1)
    assert "errors" not in team.client.call("BatchWriteRecord", entries=team.puts(300))
    before, put = team.client.call("GetRecord", **team.key), person(team.name, trips=99)
    columns = [{"name": "id", "integers": {"values": [1]}}, {"name": "at", "texts": {"data": TIME, "lengths": [len(TIME)]}}]
    writes = {"PutRecord": put, "BatchWriteRecord": {"entries": [put]}, "DeleteRecord": {**team.key, "event_time": TIME},
              "UpdateRecord": {**team.key, "features": put["record"][2:]},
              "PutRecords": {"feature_group": team.name, "columns": columns}}
    for method, request in writes.items():
        assert "writes_per_second=1 " in throttled(team.client, method, **request)
    put_record = team.client.aws("sagemaker-featurestore-runtime").put_record
    assert aws_refusal(put_record, FeatureGroupName=team.name, Record=record(id="1", at=TIME)) == "ThrottlingException"
    assert team.client.http("POST", "/write-to-online-store", frame(team, 2))[0] == 429
    stream = team.client.stream("Ingest", [{"items": [{"number": 1, "put": put}]}])
    assert next(stream) == {}, "a stream waits, and shows that it is alive"
    assert team.client.call("GetRecord", **team.key) == before

    team.limit(scope)
    assert any("written" in response for response in stream)
    assert team.client.call("GetRecord", **team.key) != before


def frame(team, rows):
    values = {"at": TIME, "city": "Oslo", "trips": 1, "salary": 1}
    return {"feature_view_name": team.name, "df": {"id": [*range(rows)], **{key: [it] * rows for key, it in values.items()}}}


@SCOPES
def test_the_bytes_of_reads_and_writes_count(team, scope):
    calls = [("PutRecord", person(team.name, city="x" * 10_000)), ("GetRecord", team.key),
             ("ScanRecords", {"feature_group": team.name})]
    for limit, (method, request) in enumerate(calls, 10):
        team.limit(scope, bytes_per_second=limit)
        team.client.call(method, **request)
        assert f"bytes_per_second={limit} " in throttled(team.client, method, **request)


def test_a_large_request_does_not_lock_others_out_of_a_group(team):
    large_put, small_get = person(team.name, id=2, city="x" * 100_000), ("GetRecord", team.key)
    cases = [({"writes_per_second": 2}, "BatchWriteRecord", {"entries": team.puts(900)}, ("PutRecord", person(team.name))),
             ({"reads_per_second": 3}, "BatchGetRecord", team.keys(900), small_get),
             ({"bytes_per_second": 200}, "PutRecord", large_put, small_get),
             ({"bytes_per_second": 201}, "BatchGetRecord", team.keys(900), small_get),
             ({"bytes_per_second": 202}, "ScanRecords", {"feature_group": team.name}, small_get)]
    for limits, method, request, (small_method, small_request) in cases:
        team.limit("feature group", **limits)
        team.client.call(method, **request)
        team.admin.call(small_method, **small_request)
        wait_until(lambda: team.admin.status(small_method, **small_request) == "OK", 30, "a part of the rate")
        throttled(team.client, small_method, **small_request)


def test_requests_of_several_parts_slow_down_and_complete(team):
    team.limit(reads_per_second=500, writes_per_second=500)
    assert team.client.http("POST", "/write-to-online-store", frame(team, 1_100))[0] == 200
    pages = team.client.stream("ScanRecords", [{"feature_group": team.name}])
    assert sum(len(page.get("records", [])) for page in pages) == 1_100
    assert len(team.client.granary("list-records", team.name).splitlines()) == 1_100


def test_routers_share_a_quota(cluster, team):
    team.limit(reads_per_second=20)
    clients = [router.client(team.identity) for router in cluster.routers]

    def keeps_to_the_quota():
        for client in clients:  # uses up what each router has saved, if the router has half of the quota
            client.status("BatchGetRecord", **team.keys(10))
        began, served = time.monotonic(), [0, 0]
        while min(served) < 20:
            served = [count + (it.status("GetRecord", **team.key) == "OK") for count, it in zip(served, clients)]
        return sum(served) < 25 * (time.monotonic() - began)

    wait_until(keeps_to_the_quota, 60, "both routers together serve no more than the quota")
    usage = team.usage()
    assert usage["name"] == team.name and usage["reads_per_second"] > 0 and usage["bytes_per_second"] > 0
    assert re.search(rf"{team.name} .* of 20", team.admin.granary("quota", "usage"))
    assert all(router.metric(f'granary_usage_reads_total{{name="{team.name}"') > 0 for router in cluster.routers)


@SCOPES
def test_running_queries_and_jobs_are_limited(cluster, team, scope):
    team.limit(scope, running_queries=1, running_jobs=1)
    short = f"SELECT count(*) FROM {team.name}"
    with running_query(cluster, team):
        assert "running_queries=1 " in throttled(team.query, "Sql", sql=short)
        assert "running_queries=1 " in throttled(team.query, "Profile", feature_group=team.name)
        assert cluster.query.client(cluster.admin).status("Sql", sql="SELECT 1") == "OK"
        if scope == "principal":
            request = {"QueryString": "SELECT 1", "ResultConfiguration": {"OutputLocation": "s3://results/"}}
            assert aws_refusal(team.query.aws("athena").start_query_execution, **request) == "TooManyRequestsException"
        wait_until(lambda: team.usage().get("running_queries") == "1", 30, "the query is in the usage")
    wait_until(lambda: team.query.status("Sql", sql=short) == "OK", 60, "the query no longer counts")

    with open_load(team.query, team.query, team.name) as load:
        assert "running_jobs=1 " in throttled(team.query, "Optimize", feature_group=team.name)
        team.query.call("CancelJob", id=load["id"])
    wait_until(lambda: team.query.status("Optimize", feature_group=team.name) == "OK", 60, "the load no longer counts")


@contextlib.contextmanager
def running_query(cluster, team):
    assert team.query.call("WaitForOffline", timeout_ms=50_000)["caught_up"]
    with contextlib.closing((reader := cluster.query.client(team.identity)).channel):
        unread = reader.stream("Sql", [{"sql": f"SELECT id, value FROM {team.name}, generate_series(1, 10000000000)"}])
        next(unread)
        yield


def wait_for_refusals(cluster, team, count):
    refusals = f'granary_usage_throttled_total{{name="{team.name}"'
    wait_until(lambda: sum(cluster.query.samples(refusals)) >= count, 60, f"{count} refusals")


def test_athena_waits_for_the_quota_of_a_group_and_holds_no_other_group(cluster, team):
    athena, (first, last) = team.query.aws("athena"), sorted([team, Team(cluster)], key=lambda it: it.name)
    describe, tables = team.admin.aws("sagemaker").describe_feature_group, []
    for group in first, last:
        tables.append(describe(FeatureGroupName=group.name)["OfflineStoreConfig"]["DataCatalogConfig"]["TableName"])
        group.limit("feature group", running_queries=1)
    with running_query(cluster, last):
        execution = athena_queries.start(athena, f"SELECT count(*) FROM {', '.join(tables)}")
        wait_for_refusals(cluster, last, 2)
        assert athena.get_query_execution(QueryExecutionId=execution)["QueryExecution"]["Status"]["State"] == "QUEUED"
        wait_until(lambda: team.query.status("Sql", sql=f"SELECT id FROM {first.name}") == "OK", 30, "the other group")
    assert athena_queries.ended(athena, execution)["Status"]["State"] == "SUCCEEDED"


@pytest.mark.parametrize("scope, limit", [("principal", "writes_per_second"), ("feature group", "bytes_per_second")])
def test_an_online_load_keeps_to_the_quota(cluster, team, tmp_path, scope, limit):
    team.limit(scope, **{limit: 1})
    (file := tmp_path / "rows.csv").write_text(csv_rows(range(300), 1))
    team.query.granary("load", team.name, file, "--online", "--detach")
    wait_for_refusals(cluster, team, 1)
    (job,) = team.query.call("ListJobs", feature_group=team.name, only_running=True)["jobs"]
    assert len(team.admin.call("BatchGetRecord", **team.keys(300))["records"]) < 150
    team.limit(scope)
    assert team.query.ended(job)["state"] == "JOB_STATE_SUCCEEDED"
    assert len(team.admin.call("BatchGetRecord", **team.keys(300))["records"]) == 300


@pytest.mark.parametrize("scope, limit", [("principal", "writes_per_second"), ("feature group", "bytes_per_second")])
def test_a_revert_keeps_to_the_quota(cluster, team, scope, limit):
    online = lambda: len(team.admin.call("BatchGetRecord", **team.keys(60)).get("records", []))
    for put in team.puts(60):
        team.admin.call("PutRecord", **put)
    team.limit(scope, **{limit: 1})
    job = team.query.call("Revert", feature_group=team.name, written_until_us=1 << 62, apply=True)
    wait_for_refusals(cluster, team, 1)
    assert 30 < online() < 60
    team.limit(scope)
    assert team.query.ended(job)["state"] == "JOB_STATE_SUCCEEDED"
    assert online() == 0


@SCOPES
def test_the_command_line_repeats_a_training_set_with_piped_labels(cluster, team, scope):
    team.limit(scope, running_queries=1)
    command = ["training-set", "--spine-file=-", "--cut-off=cut", f"--with={team.name}:city", "--output=csv"]
    with ThreadPoolExecutor(1) as pool, running_query(cluster, team):
        output = pool.submit(team.query.granary, *command, text=f"id,cut\n1,{TIME}\n")
        wait_for_refusals(cluster, team, 1)
    assert output.result().count("Lisbon") == 1


def test_the_runs_of_a_view_count_for_its_creator_and_delay_no_other_principal(cluster, team):
    define = "CREATE FEATURE VIEW {} EVERY '1d' AS SELECT id, sum(n % 7) AS total FROM {}, generate_series(1, {}) AS g (n) GROUP BY id"
    slow = [f"{team.name}_{number}" for number in range(5)]
    team.limit(running_queries=1)
    team.admin.call("PutPolicy", name=team.name, text=f'forbid (principal == User::"{team.name}", action == Action::"RunQuery", resource);')
    assert "RunQuery" in team.client.granary("define", define.format(slow[0], team.name, 1), code=6)
    team.admin.call("DeletePolicy", name=team.name)
    team.client.call("Define", sql=";".join(define.format(view, team.name, 10**13) for view in slow))
    try:
        running = lambda: [it for it in cluster.query.client(cluster.admin).call("ListJobs", only_running=True).get("jobs", [])
                           if it["feature_group"] in slow]
        wait_until(running, 60, "a run")
        throttled(team.query, "Sql", sql="SELECT 1")
        team.admin.call("Define", sql=define.format(f"{team.name}_quick", team.name, 3))
        key = {**team.key, "feature_group": f"{team.name}_quick"}
        wait_until(lambda: team.admin.status("GetRecord", **key) == "OK", 60, "the run of another principal")
        assert len(running()) == 1
    finally:
        for view in slow:
            team.admin.call("DeleteFeatureGroup", name=view)
    wait_until(lambda: not running(), 60, "the run of a deleted view ends")


def test_the_command_line_repeats_a_scan(team):
    team.limit(reads_per_second=2)
    team.client.call("BatchGetRecord", **team.keys(10))
    throttled(team.client, "GetRecord", **team.key)
    assert team.client.granary("scan", team.name, "--output=csv").count("Lisbon") == 1


def test_the_command_line_repeats_a_load(cluster, team):
    team.limit(running_jobs=1)
    with ThreadPoolExecutor(1) as pool, open_load(team.query, team.query, team.name) as load:
        output = pool.submit(team.query.granary, "load", team.name, "-", text=csv_rows(range(77), 1))
        wait_for_refusals(cluster, team, 1)
        team.query.call("CancelJob", id=load["id"])
    assert "77 rows" in output.result()


def test_the_default_quota_applies_to_each_principal_and_outlives_a_router(cluster, team):
    team.admin.granary("quota", "set", "--principal=*", "--reads-per-second=1", "--bytes-per-second=1MiB")
    try:
        cluster.routers[1].kill()
        client, admin = map(cluster.routers[1].start().client, (team.identity, cluster.admin))
        client.call("BatchGetRecord", **team.keys(900))
        throttled(client, "GetRecord", **team.key)
        assert admin.status("GetRecord", **team.key) == "OK"
        (own,) = json.loads(client.granary("quota", "list", "--output=json"))["quotas"]
        assert (own["name"], own["bytes_per_second"], own["running_jobs"]) == ("*", 1 << 20, None)
        admin.call("SetQuota", name=team.name)
        assert client.status("GetRecord", **team.key) == "OK"
    finally:
        team.admin.call("DeleteQuota", name="*")


def test_wrong_quotas_are_refused(team):
    for wrong in [{}, {"name": "a", "running_jobs": 0}, {"name": "cluster"}, {"name": "a", "scope": 7}, {"name": "a" * 257}]:
        assert team.admin.status("SetQuota", **wrong) == "INVALID_ARGUMENT", wrong
    assert team.admin.status("SetQuota", name="missing", scope=OF_GROUP) == "NOT_FOUND"
    assert team.admin.status("DeleteQuota", name="missing") == "NOT_FOUND"
    assert team.client.status("SetQuota", name=team.name) == "PERMISSION_DENIED"


@pytest.fixture(scope="module")
def small_router(cluster):
    """Takes reads of up to 51 MiB."""
    router = cluster.add("router")
    router.settings["memory.limit"] = "512MiB"
    return router.start()


def features_of(team, keys, **selection):
    selections = [{"feature_group": team.name, "feature_names": ["city"], **selection}]
    return {"keys": [{"name": "id", "record_identifiers": list(map(str, keys))}], "selections": selections}


def test_large_records_are_read_in_rounds_and_no_read_outgrows_the_router(small_router, team):
    client, cities = small_router.client(team.identity), [str(id) * 300_000 for id in range(10)] * 4
    for id, city in enumerate(cities):
        client.call("PutRecord", **person(team.name, id=id, city=city))
    with grpc.insecure_channel(client.endpoint.removeprefix("http://"), [("grpc.max_receive_message_length", -1)]) as channel:
        client.channel = channel
        (read,) = client.call("GetFeatures", **features_of(team, range(40)))["selections"]
        assert read["columns"][0]["texts"]["data"] == "".join(cities)
    client = small_router.client(team.identity)
    reads = [("GetFeatures", features_of(team, [1] * 10_000)),
             ("GetFeatures", features_of(team, range(100, 10_100), outputs=[{"default_value": {"text": cities[0]}}])),
             ("BatchGetRecord", {"keys": [{"feature_group": team.name, "record_identifiers": ["1"] * 10_000}]}),
             ("BatchGetRecord", {"keys": [{**team.keys(10_000)["keys"][0], "feature_names": [cities[0]]}]})]
    for method, request in reads:
        status, message = client.outcome(method, **request)
        assert status == "INVALID_ARGUMENT" and "too large for the router" in message, (method, message[:200])


def test_no_definition_outgrows_the_router(small_router, team):
    client = small_router.client(team.identity)
    service = lambda values: f"CREATE FEATURE SERVICE s AS SELECT t.id IN ({'1,' * values}1) AS x FROM {team.name} AS t KEY (id)"
    for values, reason in (300_000, "too long for the router's memory.limit"), (30_000, "an expression has at most"):
        status, message = client.outcome("Define", sql=service(values))
        assert status == "INVALID_ARGUMENT" and reason in message, message[:200]


def test_computed_features_count_for_the_size_of_a_response(small_router, team):
    team.admin.call("PutRecord", **person(team.name, city="x" * 300_000))
    copies = ", ".join(f"concat(t.city, '{n}') AS c{n}" for n in range(12))
    team.admin.call("Define", sql=f"CREATE FEATURE SERVICE {team.name} AS SELECT {copies} FROM {team.name} AS t KEY (id)")
    read = lambda count: small_router.client(team.identity).outcome(
        "GetFeatures", feature_service=team.name, keys=[{"name": "id", "record_identifiers": ["1"] * count}])
    assert read(1)[0] == "OK" and "too large for the router" in read(20)[1]


def test_a_request_is_refused_before_it_is_decoded(small_router, team):
    client = small_router.client(team.identity)
    empty_entries = client.channel.unary_unary("/granary.v1.FeatureStore/BatchGetRecord")
    with pytest.raises(grpc.RpcError, match="too large for the server's memory.limit") as refused:
        empty_entries(encode("BatchGetRecord", {"keys": [{}]}) * 1_000_000, timeout=60, metadata=list(team.identity.headers().items()))
    assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT
    status, body = client.http("POST", "/get-online-features", {"features": [], "entities": {"id": [1] * 1_500_000}})[:2]
    assert status == 400 and "too large for the server's memory.limit" in str(body)


@contextlib.contextmanager
def unfinished_requests(client, headers, is_throttled, source_ip="127.0.0.1", path="/get-online-features"):
    """Begins large requests until `is_throttled`, and does not send them to their end."""
    # Two requests of this length reserve their owner's whole share, unless another request holds a part of it at that moment.
    headers = headers | {"Content-Length": (512 << 20) // 10 // 4 - 1_000}
    with contextlib.ExitStack() as connections:
        def is_throttled_beside_another_request():
            connections.enter_context(contextlib.closing(client.connect(source_ip))).request("POST", path, "{", headers)
            return is_throttled()

        wait_until(is_throttled_beside_another_request, 30, "a throttled request")
        yield


def long_signed_put(client, group):
    client.aws("sagemaker-featurestore-runtime").put_record(FeatureGroupName=group, Record=record(id="1", at=TIME, city="x" * 300_000))


def test_a_request_that_is_not_sent_to_its_end_throttles_only_its_principal(cluster, small_router, team):
    client, admin = map(small_router.client, (team.identity, cluster.admin))
    long_put = person(team.name, city="x" * 300_000)
    with unfinished_requests(client, team.identity.headers(), lambda: "too many large requests" in client.outcome("PutRecord", **long_put)[1]):
        assert admin.status("PutRecord", **long_put) == client.status("PutRecord", **person(team.name)) == "OK"
        assert aws_refusal(long_signed_put, client=client, group=team.name) == "ThrottlingException"
        wait_until(lambda: team.usage().get("throttled_per_second"), 30, "the refusals are in the usage")
        wait_until(lambda: small_router.metric('granary_usage_reserved_bytes{budget="requests"}') > 50 << 20, 30, "the gauge")
    wait_until(lambda: client.status("PutRecord", **long_put) == "OK", 30, "the memory of the requests is free")


def test_the_id_of_a_key_is_not_enough_to_throttle_its_owner(small_router, team):
    client, credential = small_router.client(team.identity), f"{team.identity.for_aws()[0]}/20260101/us-east-1/sagemaker/aws4_request"
    unproven = {"X-Amz-Date": "20260101T000000Z",
                "Authorization": f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host;x-amz-date, Signature={'0' * 64}"}

    def is_throttled():
        with contextlib.closing(client.connect("127.0.0.2")) as connection:
            return client.http("POST", "/get-online-features", " " * 300_000, unproven, connection)[0] == 429

    with unfinished_requests(client, unproven, is_throttled, "127.0.0.2"):
        long_signed_put(client, team.name)


def test_an_ingest_goes_on_after_its_stream_was_throttled(cluster, small_router, team):
    client, probes = small_router.client(team.identity), small_router.client(cluster.admin, small_router.probes)
    refusals = lambda: sum(probes.samples(f'granary_usage_throttled_total{{name="{team.name}"'))
    is_throttled = lambda: client.status("PutRecord", **person(team.name, city="x" * 300_000)) == "RESOURCE_EXHAUSTED"
    lines = "".join(json.dumps({"id": id, "at": TIME, "city": "y" * 100_000}) + "\n" for id in range(2, 22))
    with ThreadPoolExecutor(1) as pool, unfinished_requests(client, team.identity.headers(), is_throttled):
        # The requests that were begun in vain count too, so the ingest must be seen to cause further refusals.
        wait_until(refusals, 30, "the refusal of the put")
        before, ingest = refusals(), pool.submit(client.granary, "ingest", "--group", team.name, "-", text=lines)
        wait_until(lambda: ingest.done() or refusals() > before + 2, 60, "refusals of the ingest")
        assert not ingest.done(), ingest.result()
    ingest.result()
    assert len(client.call("BatchGetRecord", keys=[{"feature_group": team.name, "record_identifiers": list(map(str, range(2, 22)))}])["records"]) == 20


def test_a_load_that_is_throttled_midway_is_repeated(cluster, team, tmp_path):
    query, file = cluster.add("query"), tmp_path / "people.csv"
    query.settings["memory.limit"] = "512MiB"
    client = query.start().client(team.identity)
    file.write_text("id,at,city\n" + "".join(f"{id},{TIME},{'y' * 100_000}\n" for id in range(20)))
    is_throttled = lambda: client.status("Sql", sql="SELECT 1" + " " * 50_000) == "RESOURCE_EXHAUSTED"
    athena = team.identity.headers() | {"X-Amz-Target": "AmazonAthena.ListWorkGroups"}
    run = lambda *arguments: team.client.granary(*arguments, "--query-endpoint", query.endpoint)
    with ThreadPoolExecutor(1) as pool, unfinished_requests(client, athena, is_throttled, path="/"):
        load = pool.submit(run, "load", team.name, str(file))
        wait_until(lambda: "too many large requests" in str(client.call("ListJobs", feature_group=team.name)), 60, "a throttled load")
    load.result()
    assert run("sql", f"SELECT count(*) AS n FROM {team.name} WHERE city LIKE 'y%'", "--output=csv").split()[:2] == ["n", "20"]
    query.stop()


def test_a_description_cannot_fill_the_catalog(team):
    options = f"WITH (description = '{'x' * 4_097}')"
    for sql in (f"CREATE FEATURE GROUP described (id Integral KEY) {options}",
                f"CREATE FEATURE VIEW described {options} AS SELECT id, count(*) OVER last ('1h') AS n FROM {team.name} GROUP BY id",
                f"CREATE FEATURE VIEW described EVERY '1d' KEY (id) {options} AS SELECT id, trips FROM {team.name}"):
        assert "at most 4096 characters" in team.admin.outcome("Define", sql=sql)[1], sql[:40]


def test_unread_responses_throttle_only_their_principal(cluster, small_router, team):
    team.admin.call("PutRecord", **person(team.name, city="x" * 300_000))
    client, admin = map(small_router.client, (team.identity, cluster.admin))
    read = lambda client: client.outcome("GetFeatures", **features_of(team, [1] * 13))
    unread = http.client.HTTPConnection("127.0.0.1", client.port, timeout=60)
    with contextlib.closing(unread):
        body = json.dumps({"features": [f"{team.name}:city"], "entities": {"id": [1] * 175}})
        unread.request("POST", "/get-online-features", body, team.identity.headers())
        response = unread.getresponse()
        assert response.status == 200 and response.length > 175 * 300_000
        assert "wait for their clients" in read(client)[1]
        assert read(admin)[0] == client.status("GetRecord", **team.key, feature_names=["trips"]) == "OK"
    wait_until(lambda: read(client)[0] == "OK", 30, "the memory of the response is free")


def test_an_overloaded_router_sheds_bulk_work_and_the_heaviest_caller(cluster, team):
    router = cluster.add("router")
    router.settings["router.overload_latency"] = "1us"
    heavy, light = map(router.start().client, (team.identity, cluster.admin))
    with ThreadPoolExecutor(12) as pool:
        for keys, reason in [(1_001, "bulk work"), (500, "heaviest callers")]:
            def is_shed():
                outcomes = pool.map(lambda _: heavy.outcome("BatchGetRecord", **team.keys(keys))[1], range(12))
                assert all(light.status("GetRecord", **team.key) == "OK" for _ in range(10))
                return any(reason in outcome for outcome in list(outcomes))

            wait_until(is_shed, 60, f"the router refuses {reason}")
    assert router.metric("granary_router_shed_requests_total") >= 2
