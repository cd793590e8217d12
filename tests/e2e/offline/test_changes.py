"""`granary tail` and `Subscribe` in a cluster of processes: through faults, and with permissions."""

import base64
import collections
import concurrent.futures
import csv
import json
import subprocess
import threading

import grpc
import pyarrow
import pytest

from secured import SALARY, Cluster, create_people, person
from servers import binary, wait_until

KEYS = 12


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("changes")) as cluster:
        cluster.analyst = cluster.add_key("analyst")
        cluster.start(cluster.authentication)
        cluster.online, cluster.history = (it.client(cluster.admin) for it in (cluster.router, cluster.query))
        yield cluster


def rows(message):
    return pyarrow.ipc.open_stream(base64.b64decode(message["ipc"])).read_all().to_pylist()


def next_rows(messages):
    return next(it for it in map(rows, messages) if it)


def test_tail_prints_each_format_and_keeps_its_position(cluster):
    create_people(cluster.online, "crew")
    tail = lambda *more: cluster.history.granary("tail", "crew", "--from-beginning", "--until-caught-up", *more)
    assert tail("--features=city").split()[1:] == ["put", "id=1", "at=2024-01-01T00:00:00Z", "city=Lisbon"]
    assert [row["trips"] for row in csv.DictReader(tail("--output=csv").splitlines())] == ["7"]
    resumed = lambda: [json.loads(line)["trips"] for line in tail("--output=json", "--position-file", cluster.directory / "crew").splitlines()]
    assert (resumed(), resumed()) == ([7], [])
    cluster.online.call("PutRecord", **person("crew", trips=8))
    assert resumed() == [8]
    cluster.online.call("PutRecord", **person("crew"), target_stores=["TARGET_STORE_OFFLINE"])
    assert [line.endswith("granary_is_online=false") for line in tail().splitlines()] == [False, False, True]
    cluster.history.granary("purge", "crew", "--record=1")
    wait_until(lambda: "without events" in tail("--position-file", cluster.directory / "crew"), 30, "a warning about the purge")
    wait_until(lambda: "feed" in cluster.history.granary("feature-group", "usage", "crew"), 30, "the usage")


def test_permissions_apply_to_each_feature_and_to_each_message(cluster):
    create_people(cluster.online, "staff")
    analyst, request = cluster.query.client(cluster.analyst), {"feature_group": "staff", "from_beginning": True}

    def forbid(resource, is_in_force):
        text = f"permit (principal, action, resource); forbid (principal == User::\"analyst\", action, resource == {resource});"
        cluster.online.call("PutPolicy", name="analysts", text=text)
        wait_until(is_in_force, 30, "the policy is pushed")

    may_read = lambda feature: analyst.status("Subscribe", **request, feature_names=[feature]) == "OK"
    forbid('Feature::"staff/city"', lambda: may_read("salary") and not may_read("city"))
    messages = analyst.stream("Subscribe", [request])
    assert [(row["salary"], "city" in row) for row in next_rows(messages)] == [(int(SALARY), False)]
    forbid('Feature::"staff/salary"', lambda: not may_read("salary"))
    cluster.online.call("PutRecord", **person("staff"))
    assert [(row["city"], "salary" in row) for row in next_rows(messages)] == [("Lisbon", False)]
    forbid('FeatureGroup::"staff"', lambda: not may_read("city"))
    with pytest.raises(grpc.RpcError, match="is not authorized"):
        next_rows(messages)


def test_subscribers_get_each_put_once_and_in_order_while_processes_are_killed(cluster):
    """It kills processes, so it is the last test."""
    cluster.online.granary("define", "CREATE FEATURE GROUP counters (id Integral KEY, n Integral)")
    command = [binary(), "tail", "counters", "--from-beginning", "--output=json", "--timeout=120s", "--endpoint", cluster.history.endpoint]
    files, environment = [cluster.directory / f"tail-{index}" for index in range(3)], cluster.admin.environment()
    tails = [subprocess.Popen(command, stdout=file.open("w"), env=environment) for file in files]
    for tail in tails:
        cluster.callback(tail.kill)
    wait_until(lambda: cluster.query.metric("granary_query_subscriptions") == len(tails), 30, "the subscriptions")
    acknowledged, stop = collections.Counter(), threading.Event()

    def write(key):
        while not stop.is_set():
            record = [{"name": name, "value": {"integral": value}} for name, value in [("id", key), ("n", acknowledged[key])]]
            write_id = base64.b64encode(f"{key:08}{acknowledged[key]:08}".encode()).decode()
            wait_until(lambda: cluster.online.status("PutRecord", feature_group="counters", record=record, write_id=write_id) == "OK", 60, "a put")
            acknowledged[key] += 1

    def await_puts():
        before = acknowledged.copy()
        wait_until(lambda: all(acknowledged[key] >= before[key] + 10 for key in range(KEYS)), 90, "more puts")

    with concurrent.futures.ThreadPoolExecutor(KEYS) as threads:
        writers = [threads.submit(write, key) for key in range(KEYS)]
        try:
            for process in [cluster.nodes[0], cluster.query, cluster.nodes[1]]:
                await_puts()
                process.kill()
                await_puts()
                if process is cluster.query:
                    # The subscribers hold nothing back, so they must continue from the table.
                    last = cluster.nodes[2].metric("granary_node_change_log_last_sequence")
                    wait_until(lambda: cluster.nodes[2].metric("granary_node_change_log_trimmed_sequence") >= last, 60, "a trim")
                process.start()
        finally:
            stop.set()
        assert [writer.result() for writer in writers] == [None] * KEYS
    expected = [(key, n) for key in range(KEYS) for n in range(acknowledged[key])]
    for file in files:
        wait_until(lambda: file.read_text().count("\n") >= len(expected), 60, "all events")
        events = [(row["id"], row["n"]) for row in map(json.loads, file.read_text().splitlines())]
        assert sorted(events, key=lambda event: event[0]) == expected
