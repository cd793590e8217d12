"""A query sees the writes that were acknowledged before it, because it has their tables flushed."""

import json

import pytest
from secured import Cluster, definition, person
from servers import paused, run_client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Its compactor flushes only for readers."""
    with Cluster(tmp_path_factory.mktemp("waiting")) as cluster:
        cluster.settings["compactor.flush_interval"] = "10m"
        cluster.start()
        for group in "read", "other":
            cluster.router.client(cluster.admin).call("CreateFeatureGroup", **definition(group))
        yield cluster


def count(cluster, group, *options):
    query = cluster.query.client(cluster.admin)
    return json.loads(query.granary("sql", f"SELECT count(*) AS n FROM {group}", "--output=json", *options))["n"]


def test_each_query_counts_the_last_put_and_flushes_no_other_table(cluster):
    router, query = (process.client(cluster.admin) for process in (cluster.router, cluster.query))
    for key in range(3):
        router.call("BatchWriteRecord", entries=[person("read", id=key), person("other", id=key)])
        assert count(cluster, "read") == key + 1
    assert count(cluster, "other", "--no-wait") == 0
    # gRPC waits too: the division fails once the table has its rows.
    assert "by zero" in query.outcome("Sql", sql="SELECT 1 / (count(*) - 3) FROM other")[1]


def test_a_query_that_cannot_see_a_write_fails_and_names_the_way_out(cluster):
    router, query = (process.client(cluster.admin) for process in (cluster.router, cluster.query))
    before = count(cluster, "read")
    with paused(*cluster.of("compactor")):
        router.call("BatchWriteRecord", entries=[person("read", id=9)])
        assert "--no-wait" in run_client(["sql", "SELECT * FROM read", f"--endpoint={query.endpoint}"], 4, 2)
        assert count(cluster, "read", "--no-wait") == before
        # It has no pending events.
        count(cluster, "other")
        count(cluster, "other", "--wait")
        run_client(["sql", "SELECT 1", "--wait", f"--endpoint={query.endpoint}"], 4, 2)
    assert count(cluster, "read") == before + 1
