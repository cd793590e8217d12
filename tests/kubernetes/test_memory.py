"""Containers with little memory, and more work than fits."""

import json
import time

import pytest

from cluster import wait_until
from wide_rows import FEATURES, GROUP, TEXTS

HELD_BACK = [f'granary_node_bulk_wait_seconds_total{{reason="{reason}"}}' for reason in ("change_log", "memory")]
# The queries read so many records, and return every ten thousandth row of their result.
RECORDS = 10_000
ROWS_PER_PLACE = 10_000


def memory_of(component, size):
    return {f"{component}.resources.{kind}.memory": size for kind in ("requests", "limits")}


def is_held_back(granary, ingest):
    assert ingest.process.poll() is None, "granary ingest has ended"
    nodes = map(granary.metrics, granary.pods("node"))
    return sum(metrics.get(name, 0) for metrics in nodes for name in HELD_BACK) > 120


@pytest.mark.parametrize("memory", ["384Mi", "800Mi"])
def test_ingest_without_object_store(deploy, memory):
    granary = deploy(memory_of("nodes", memory))
    granary.create_group()
    granary.create_group(GROUP, FEATURES)
    with granary.load() as load:
        load.serve_more()
        granary.stop_object_store()
        with granary.ingest() as ingest:
            wait_until(lambda: is_held_back(granary, ingest), 600, "the ingest is held back")
            print(f"the ingest waits after {ingest.written} rows\n{granary.memory('node')}")
            with granary.load(target_stores=["OnlineStore"]) as online:
                online.serve_more()
            print(f"online only: {online}")
            granary.start_object_store()
            rows = ingest.finish(seconds=600)
        load.serve_more()
        granary.finish(load)
    counts = granary.sql(f"SELECT count(*) AS rows, count(DISTINCT id) AS records FROM {GROUP}", "--wait", seconds=300)
    assert counts == [{"rows": rows, "records": rows}]
    assert not online.failures, "writes to the online store alone, and reads, need no change log"
    assert not load.failures, "the ingest leaves room for puts"


def copies(columns, count):
    """SQL for `count` different copies of each record, with some of its long texts."""
    texts = ", ".join(f"{name} || copy AS {name}" for name in columns)
    numbers = ", ".join(f"({number})" for number in range(count))
    return f"(SELECT id || '-' || copy AS key, {texts} FROM {GROUP} CROSS JOIN (VALUES {numbers}) AS numbers(copy))"


def sort(rows):
    """Sorts the rows, and returns every ten thousandth."""
    return f"""SELECT * FROM (SELECT *, row_number() OVER (ORDER BY text_0, key) AS place FROM {rows})
        WHERE place % {ROWS_PER_PLACE} = 0 ORDER BY place"""


def test_queries_that_need_more_memory(deploy):
    """The service may use 512 MB for queries. Each of these has 600 MB or more to sort or to remember."""
    granary = deploy(memory_of("query", "1Gi"))
    granary.create_group(GROUP, FEATURES)
    with granary.ingest(rows=RECORDS) as ingest:
        ingest.finish(seconds=300)
    assert granary.sql(f"SELECT count(*) AS rows FROM {GROUP}", "--wait") == [{"rows": RECORDS}]
    many, wide = copies(TEXTS[:1], 120), copies(TEXTS, 20)
    queries = {
        "sort of many rows": sort(many),
        "sort of wide rows": sort(wide),
        "distinct rows": f"SELECT count(*) AS rows FROM (SELECT DISTINCT * FROM {wide})",
        "join": f"SELECT count(*) AS rows FROM {wide} AS one JOIN {wide} AS other USING (key, {', '.join(TEXTS)})",
    }
    results = {}
    for name, sql in queries.items():
        began = time.monotonic()
        results[name] = done = granary.try_granary("sql", sql, service="granary-query", seconds=300)
        print(f"{name}: status {done.returncode} after {time.monotonic() - began:.0f} s, {len(done.stdout)} bytes, "
              f"{done.stderr}")
        assert not granary.restarts(), f"the query service did not survive: {name}"
        print(granary.memory("query"))
        assert granary.sql(f"SELECT count(*) AS rows FROM {GROUP}") == [{"rows": RECORDS}], "the service continues"
        # The next query gets a new process, because this one may keep memory for a while.
        granary.restart("query")
    for name, done in results.items():
        assert done.returncode == 0 or json.loads(done.stderr)["error"]["kind"] == "overloaded", name
    assert results["sort of many rows"].returncode == 0, "a sort spills to disk"
    rows = list(map(json.loads, results["sort of many rows"].stdout.splitlines()))
    assert [row["place"] for row in rows] == list(range(ROWS_PER_PLACE, RECORDS * 120 + 1, ROWS_PER_PLACE))
    assert rows == sorted(rows, key=lambda row: (row["text_0"], row["key"]))
