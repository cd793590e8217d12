"""Serving logs where they meet purges, permissions, restarts, outages and moves. `python/tests/test_skew.py` has their values."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from file_search import OTHER, PERSON, SECRET, files_with
from secured import Cluster, Identity
from servers import paused, wait_until

POLICY = """
permit (principal in Role::"staff", action, resource);
forbid (principal == User::"alice", action, resource == Feature::"paid/note");
forbid (principal == User::"analyst", action == Action::"GetRecord", resource == FeatureGroup::"paid");
"""
ROWS = 'granary_router_serving_log_rows_total{outcome="%s"}'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("logs"), ["node", "router", "compactor", "query"]) as cluster:
        cluster.alice, cluster.analyst = (cluster.add_key(name, "staff") for name in ("alice", "analyst"))
        cluster.start(cluster.authentication | {"cluster.shards": 1, "cluster.replicas": 1, "node.change_log_budget_bytes": "4MiB"})
        cluster.online, cluster.history = (it.client(cluster.admin) for it in (cluster.router, cluster.query))
        yield cluster


def create(cluster, group):
    """A group, and the service `GROUP_model`, which logs all its answers to `GROUP_log`."""
    cluster.online.call("Define", sql=f"""
        CREATE FEATURE GROUP {group} (id String KEY, at Timestamp EVENT TIME, note String);
        CREATE FEATURE SERVICE {group}_model AS SELECT {group}.note, upper({group}.note) AS loud""")
    cluster.online.granary("feature-service", "log", f"{group}_model", "100%", "--to", f"{group}_log")


def put(cluster, group, id, note, day=1):
    values = {"id": id, "at": f"2024-01-0{day}T00:00:00Z", "note": note}
    cluster.online.call("PutRecord", feature_group=group, record=[{"name": name, "value": {"text": it}} for name, it in values.items()])


def read(cluster, group, *ids, **options):
    cluster.online.call("GetFeatures", feature_service=f"{group}_model", keys=[{"name": "id", "record_identifiers": ids}], **options)


def causes(cluster, group):
    total = cluster.history.call("MeasureSkew", feature_service=f"{group}_model")["total"]
    return {it["cause"]: int(it["rows"]) for it in total.get("causes", [])}


def logged_ids(cluster, group):
    text = cluster.history.granary("sql", f"SELECT id FROM {group}_log ORDER BY id", "--wait", "--output=json")
    return [json.loads(line)["id"] for line in text.splitlines() if line.startswith("{")]


def test_skew_is_in_the_command_line_and_the_metrics(cluster):
    create(cluster, "late")
    read(cluster, "late", *map(str, range(200)))
    for id in range(10):
        put(cluster, "late", str(id), "written after the read")
    ratio = 'granary_skew_ratio{cause="%s",feature_service="late_model@1"}'
    metrics = cluster.query.client(cluster.admin, cluster.query.probes)

    text = cluster.history.granary("feature-service", "skew", "late_model", "--fail-above=4%", code=9)
    assert "10 of 200 answers (5%)" in text and "late data 5%" in text
    wait_until(lambda: metrics.samples(ratio % "any") == [0.05], 60, "the metric", pause=0.5)
    assert [metrics.samples(ratio % cause) for cause in ("late_data", "correction")] == [[0.05], [0]]
    cluster.online.granary("feature-service", "log", "late_model", "0%")


def test_a_purge_erases_the_answers_with_the_record(cluster):
    create(cluster, "people")
    put(cluster, "people", PERSON, SECRET)
    put(cluster, "people", OTHER, "kept")
    read(cluster, "people", PERSON, OTHER)
    wait_until(lambda: logged_ids(cluster, "people") == [PERSON, OTHER], 60, "the log", pause=0.5)
    # This answer is still in the router's queue when the purge begins.
    read(cluster, "people", PERSON, OTHER)
    cluster.history.granary("purge", "people", "--record", PERSON, "--backups")
    assert [files_with(cluster.directory, text) for text in (PERSON, SECRET, SECRET.upper())] == [[]] * 3
    assert logged_ids(cluster, "people") == [OTHER] * 2


def test_a_log_needs_the_permissions_on_what_was_served(cluster):
    create(cluster, "paid")
    cluster.online.call("PutPolicy", name="test", text=POLICY)
    wait_until(lambda: cluster.query.client(cluster.alice).status("Sql", sql="SELECT 1") == "OK", 30, "the policy is pushed")
    cluster.online.call("Define", sql="CREATE FEATURE SERVICE unlogged AS SELECT paid.note")
    for identity in cluster.alice, cluster.analyst:
        history = cluster.query.client(identity)
        assert history.status("Sql", sql="SELECT id FROM paid") == "OK"
        assert history.status("Sql", sql="SELECT id FROM paid_log") == "PERMISSION_DENIED"
        assert history.status("MeasureSkew", feature_service="paid_model") == "PERMISSION_DENIED"
        assert cluster.router.client(identity).status("SetServingLog", feature_service="unlogged", share=1) == "PERMISSION_DENIED"


def test_a_window_that_waits_for_its_repair_is_a_lagging_view(cluster):
    cluster.online.call("Define", sql="""
        CREATE FEATURE GROUP visits (id String KEY, at Timestamp EVENT TIME, note String);
        CREATE FEATURE VIEW noted AS SELECT note AS id, count(*) OVER last ('1h') AS n FROM visits GROUP BY note;
        CREATE FEATURE SERVICE noted_model AS SELECT noted.n_1h""")
    cluster.online.granary("feature-service", "log", "noted_model", "100%")
    # Only a purge after the read can explain a value.
    cluster.history.granary("purge", "visits", "--record", "nobody")
    at = {"name": "at", "value": {"text": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 60))}}
    # A repair needs the history, so the corrected event counts for both of its notes.
    with paused(cluster.of("compactor")[0]):
        for note in "wrong", "right":
            record = [at, *({"name": name, "value": {"text": it}} for name, it in {"id": "a", "note": note}.items())]
            cluster.online.call("PutRecord", feature_group="visits", record=record)
        cluster.online.call("WaitForViews")
        read(cluster, "noted", "wrong", "right")
    assert causes(cluster, "noted") == {"lagging_view": 1}


def test_a_log_gives_way_while_the_compactor_is_down(cluster):
    create(cluster, "wide")
    put(cluster, "wide", "a", os.urandom(20_000).hex())
    [compactor], router = cluster.of("compactor"), cluster.router.client(cluster.admin)
    compactor.stop()
    # The answers are four times as large as the change log may get.
    for _ in range(20):
        read(cluster, "wide", *["a"] * 10)
    wait_until(lambda: any(router.samples(ROWS % "not_written")), 60, "rows are dropped", pause=0.2)
    wait_until(lambda: router.metric("granary_router_serving_log_queued_bytes") == 0, 60, "the queue is empty")
    put(cluster, "wide", "b", "accepted")

    cluster.router.stop()
    cluster.router.start()
    compactor.start()
    cluster.online = cluster.router.client(cluster.admin)
    assert "b" not in logged_ids(cluster, "wide")
    wait_until(lambda: read(cluster, "wide", "b") or "b" in logged_ids(cluster, "wide"), 60, "logging goes on", pause=0.5)


def log_a_stale_read(cluster, day):
    """Returns the causes of the skew: none if the answer is not in the log. A router drops the answer if the nodes take too long to elect a leader."""
    behind, first, second = cluster.nodes
    behind.stop()
    put(cluster, "weak", "a", f"missed on day {day}", day)
    request = {"feature_service": "weak_model", "keys": [{"name": "id", "record_identifiers": ["a"]}]}
    request["consistency"] = {"level": "CONSISTENCY_LEVEL_EVENTUAL"}
    with paused(first), paused(second):
        behind.spawn()
        wait_until(lambda: cluster.online.status("GetFeatures", **request) == "OK", 60, "a stale read")
    return causes(cluster, "weak")


def test_a_stale_replica_is_named_and_a_move_of_a_replica_changes_no_log(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start({"cluster.shards": 1})
        cluster.online, cluster.history = (it.client(Identity()) for it in (cluster.router, cluster.query))
        outcomes = lambda *names: sum(value for name in names for value in cluster.router.samples(ROWS % name))
        create(cluster, "weak")
        put(cluster, "weak", "a", "old")
        assert any(log_a_stale_read(cluster, day) for day in (2, 3, 4))
        assert causes(cluster, "weak") == {"stale_replica": 1}

        cluster.add("node").start()
        reads = outcomes("written", "not_written")
        with ThreadPoolExecutor() as threads:
            drain = threads.submit(cluster.nodes[1].client(Identity()).granary, "cluster", "drain", "1")
            while reads < 10 or not drain.done():
                read(cluster, "weak", "a")
                reads += 1
            drain.result()
        wait_until(lambda: outcomes("written", "not_written") == reads, 60, "all answers have left the router")
        # A write that has timed out may have succeeded.
        assert reads // 2 < outcomes("written") <= len(logged_ids(cluster, "weak")) <= reads
        assert causes(cluster, "weak") == {"stale_replica": 1}
