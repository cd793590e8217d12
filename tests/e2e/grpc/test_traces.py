"""Traces by OTLP and the slow log, with a process for each role."""

import concurrent.futures
import json
import secrets
import socket
import time

import athena_queries
import collectors
import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from secured import TIME, Cluster, Identity, create_people, encode, full_name, person
from servers import free_ports, paused, wait_until

GET = {"feature_group": "people", "record_identifier": "1"}
CALL = {"api.receive", "router.queue", "node.call"}
WRITE = CALL | {"node.call/shard.queue", "node.call/shard.commit", "node.call/shard.apply"}
READ = CALL | {"node.call/shard.read_index", "node.call/shard.read"}


class Caller:
    """An identity within a new trace."""

    def __init__(self, identity, flags="01"):
        self.identity, self.for_aws = identity, identity.for_aws
        self.trace_id, self.span_id = secrets.token_bytes(16), secrets.token_bytes(8)
        self.traceparent = f"00-{self.trace_id.hex()}-{self.span_id.hex()}-{flags}"

    def headers(self):
        return {**self.identity.headers(), "traceparent": self.traceparent}

    def aws(self, process, service):
        client = process.client(self).aws(service)
        client.meta.events.register("before-sign", lambda request, **_: request.headers.add_header("traceparent", self.traceparent))
        return client


class Received:
    """All that was exported."""

    def __init__(self):
        self.messages, self.headers, self.spans = [], set(), []

    def export(self, message, headers):
        self.messages.append(message)
        self.headers.update(headers)
        for resource in ExportTraceServiceRequest.FromString(message).resource_spans:
            self.spans += [span for scope in resource.scope_spans for span in scope.spans]

    def roots(self, caller):
        return [span for span in self.spans if (span.trace_id, span.parent_span_id) == (caller.trace_id, caller.span_id)]

    def root(self, caller):
        (root,) = wait_until(lambda: self.roots(caller), 60, "the trace arrives")
        return root

    def below(self, parent):
        """The descendants of a span by their paths. Each must be within the time of its parent."""
        found = {}
        for span in self.spans:
            if (span.trace_id, span.parent_span_id) == (parent.trace_id, parent.span_id):
                assert parent.start_time_unix_nano <= span.start_time_unix_nano <= span.end_time_unix_nano <= parent.end_time_unix_nano
                found |= {span.name: span} | {f"{span.name}/{path}": it for path, it in self.below(span).items()}
        return found


def attributes(span):
    return {it.key: getattr(it.value, it.value.WhichOneof("value")) for it in span.attributes}


def slow_lines(process):
    lines = map(json.loads, process.log.read_text().split("\n")[:-1])
    return [line["fields"] for line in lines if line["target"] == "slow"]


def counted(router, outcome):
    return router.metric(f'granary_process_traces_total{{outcome="{outcome}"}}')


@pytest.fixture(scope="module")
def received():
    return Received()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, received):
    with Cluster(tmp_path_factory.mktemp("traces"), ("node", "router", "compactor", "query")) as cluster:
        port = free_ports(1)
        cluster.callback(collectors.serve(port, received.export, cluster.authority.issue()).stop, None)
        cluster.exporting = {"traces.endpoint": f"https://127.0.0.1:{port}", "traces.ca": cluster.roots}
        for process in cluster.router, cluster.query:
            process.settings |= cluster.exporting
        log = {"log.format": "json", "log.slow_request": "0s", "log.slow_query": "1ns"}
        cluster.start(cluster.authentication | log | {"traces.sample_one_in": 0})
        create_people(cluster.router.client(cluster.admin), "people")
        yield cluster


def new_router(cluster, settings, **environment):
    router = cluster.add("router")
    router.settings |= settings
    router.environment |= environment
    return router


def test_the_opentelemetry_collector_shows_a_put_down_to_its_apply(cluster):
    port = free_ports(1)
    settings, headers = {"traces.endpoint": f"http://127.0.0.1:{port}"}, "authorization=Bearer%20sesame"
    with collectors.otel_tui(port, "sesame") as screen, new_router(cluster, settings, OTEL_EXPORTER_OTLP_HEADERS=headers) as router:
        router.client(Caller(cluster.admin)).call("PutRecord", **person("people"))
        screen.expect("grpc/PutRecord")
        screen.type("\r")
        screen.expect(r"(?s)node\.call.*shard\.commit.*shard\.apply")


def test_each_of_many_batched_requests_has_its_whole_trace(cluster, received):
    calls = [("PutRecord", person("people"), WRITE), ("GetRecord", GET, READ)] * 16
    callers, began = [Caller(cluster.admin) for _ in calls], time.time_ns()
    with concurrent.futures.ThreadPoolExecutor(len(calls)) as threads:
        list(threads.map(lambda caller, call: cluster.router.client(caller).call(call[0], **call[1]), callers, calls))
    for caller, (method, _, paths) in zip(callers, calls):
        root = received.root(caller)
        spans = received.below(root)
        assert (root.name, attributes(root)) == (f"grpc/{method}", {"user.name": "admin"})
        assert began - 10**9 < root.start_time_unix_nano < time.time_ns()
        assert paths <= set(spans) and "granary.node" in attributes(spans["node.call"])
        for path in paths & {"node.call/shard.commit", "node.call/shard.apply"}:
            assert spans[path].start_time_unix_nano < spans[path].end_time_unix_nano
    assert "authorization" not in received.headers


def test_http_requests_batches_and_scans_join_the_callers_trace(cluster, received):
    boto3, feast, batch, scan = (Caller(cluster.admin) for _ in range(4))
    boto3.aws(cluster.router, "sagemaker-featurestore-runtime").get_record(FeatureGroupName="people", RecordIdentifierValueAsString="1")
    cluster.router.client(feast).http("POST", "/get-online-features", {"features": ["people:city"], "entities": {"id": [1]}})
    cluster.router.client(batch).call("BatchWriteRecord", entries=[person("people", id=id) for id in range(20)])
    cluster.router.client(scan).call("ScanRecords", feature_group="people")
    assert received.root(boto3).name == "sagemaker/GetRecord"
    for caller, paths in (boto3, READ), (feast, READ), (batch, WRITE):
        assert paths <= set(received.below(received.root(caller)))
    for page in wait_until(lambda: received.roots(scan), 60, "the pages arrive"):
        assert page.name == "grpc/ScanRecords" and "node.call" in received.below(page)


def test_a_sample_of_the_writes_of_a_stream_join_the_callers_trace(cluster, received):
    caller, later, began = Caller(cluster.admin), Caller(cluster.admin), time.monotonic()
    items = [{"number": number, "put": person("people", id=100 + number)} for number in range(1, 51)]
    list(cluster.router.client(caller).stream("Ingest", [{"items": items}]))
    seconds = time.monotonic() - began
    cluster.router.client(later).call("GetRecord", **GET)
    received.root(later)
    assert 1 <= len(received.roots(caller)) <= 1 + seconds
    for root in received.roots(caller):
        assert (root.name, attributes(root)) == ("ingest/write", {"user.name": "admin"})
        assert WRITE - {"api.receive"} <= set(received.below(root))


def test_queries_and_jobs_have_their_steps_and_nothing_quotes_a_record(cluster, received):
    identifier, value = "731942650817", "Vila-Secreta"
    put, bad_put, get, sql, bad_sql, join, athena, purge = (Caller(cluster.admin) for _ in range(8))
    with new_router(cluster, cluster.exporting | {"log.slow_request": "1ns"}) as router:
        router.client(put).call("PutRecord", **person("people", id=identifier, city=value))
        assert value in router.client(bad_put).outcome("PutRecord", **person("people", trips=value))[1]
        assert value in router.client(get).http("GET", f"/FeatureGroup/people?RecordIdentifierValueAsString={identifier}")[1]
        assert [attributes(received.root(it)).get("error.type") for it in (put, bad_put, get)] == [None, "invalid", None]
    list(cluster.query.client(sql).stream("Sql", [{"sql": f"SELECT '{value}'"}]))
    assert value in cluster.query.client(bad_sql).outcome("Sql", sql=f"SELECT CAST('{value}' AS INT)")[1]
    request = {"spine_sql": f"SELECT {identifier} AS id, TIMESTAMP '{TIME}' AS t", "cut_off_column": "t"}
    list(cluster.query.client(join).stream("PointInTimeJoin", [request | {"joins": [{"feature_group": "people"}]}]))
    athena_queries.start(athena.aws(cluster.query, "athena"), f"SELECT '{value}'")
    job = cluster.query.client(purge).job("Purge", feature_group="people", records=[identifier])

    for caller, name in (sql, "query/sql"), (join, "query/point_in_time_join"), (athena, "query/trino"):
        root = received.root(caller)
        assert (root.name, attributes(root)["granary.rows"]) == (name, 1)
        assert {"plan", "execute"} <= set(received.below(root))
    assert received.root(bad_sql).status.message == "error"
    root = received.root(purge)
    assert (root.name, attributes(root)) == ("job/purge", {"user.name": "admin", "granary.job": job["id"]})
    assert {"erase from the online store", "erase from the history"} <= set(received.below(root))
    told = str([received.messages, slow_lines(router), slow_lines(cluster.query)])
    assert all(caller.trace_id.hex() in told for caller in (bad_put, bad_sql, purge))
    assert identifier not in told and value not in told


def test_a_caller_cannot_flood_the_collector_or_displace_other_callers(cluster, received):
    greedy, unsampled, stranger = Caller(cluster.admin), Caller(cluster.admin, "00"), Caller(Identity())
    modest, untraced = Caller(cluster.add_key("modest")), cluster.add_key("untraced")
    with new_router(cluster, cluster.exporting | {"traces.max_requested_per_second": 2, "traces.sample_one_in": 1}) as router:
        for caller in unsampled, stranger, untraced:
            router.client(caller).status("GetRecord", **GET)
        client, began = router.client(greedy), time.monotonic()
        for _ in range(100):
            client.call("GetRecord", **GET)
        seconds = time.monotonic() - began
        router.client(modest).status("GetRecord", **GET)
        received.root(modest)
        assert 2 <= len(received.roots(greedy)) == 100 - counted(router, "rate_limited") <= 2 * (seconds + 1)
    assert not received.roots(unsampled) and not received.roots(stranger)
    assert [span.parent_span_id for span in received.spans if attributes(span).get("user.name") == "untraced"] == [b""]


def test_traces_are_dropped_while_the_collector_is_silent_and_flow_when_it_is_back(cluster):
    port, received = free_ports(1), Received()
    with new_router(cluster, {"traces.endpoint": f"http://127.0.0.1:{port}", "traces.sample_one_in": 1}) as router:
        client = router.client(cluster.admin)

        def after_gets(count, outcome):
            calls = [client.raw(full_name("GetRecord"), [encode("GetRecord", GET)]) for _ in range(count)]
            assert all(b"Lisbon" in next(call) for call in calls)
            return counted(router, outcome)

        with socket.create_server(("127.0.0.1", port)):
            wait_until(lambda: after_gets(600, "queue_full"), 120, "the queue is full")
            wait_until(lambda: counted(router, "failed"), 60, "the export times out")
        assert "cannot export traces" in router.log.read_text()
        cluster.callback(collectors.serve(port, received.export).stop, None)
        wait_until(lambda: after_gets(1, "exported"), 60, "the exports resume")
        assert received.spans


def test_the_slow_log_has_a_rate_limit_and_names_a_node_that_hangs(cluster):
    with new_router(cluster, {"log.slow_request": "1ns", "router.request_timeout": "2s"}) as router:
        client, began = router.client(cluster.admin), time.monotonic()
        for _ in range(50):
            client.status("GetRecord", **GET)
        assert 5 <= len(slow_lines(router)) <= 5 * (1 + (time.monotonic() - began) / 10)
        assert router.metric("granary_process_slow_requests_total") == 50
        with paused(cluster.nodes[0]):
            assert client.status("PutRecord", **person("people")) != "OK"
    line = slow_lines(router)[-1]
    spans = {name: float(ms) for name, ms in (it.split("=") for it in line["spans_ms"].split())}
    assert (line["operation"], line["outcome"], line["principal"]) == ("grpc/PutRecord", "unknown", "admin")
    assert max(spans, key=spans.get) == "node.call" and "shard.commit" not in spans
    assert sum(spans.values()) == pytest.approx(line["total_ms"], rel=0.05)
    assert line["slowest_node"] and line["slowest_shard"] and line["slowest_error"]
