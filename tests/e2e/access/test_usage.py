"""The usage of groups where it meets permissions and restarts. `python/tests/test_usage.py` has its counts."""

import json

import pytest

from secured import Cluster, create_people
from servers import wait_until

POLICY = """
permit (principal, action, resource);
forbid (principal == User::"bob", action == Action::"ReadQuotas", resource);
forbid (principal == User::"bob", action, resource == Feature::"people/salary");
forbid (principal == User::"bob", action, resource == FeatureService::"pay");
forbid (principal == User::"bob", action == Action::"ReadHistory", resource == FeatureGroup::"closed");
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("usage"), ["node", "router", "query"]) as cluster:
        cluster.bob = cluster.add_key("bob")
        cluster.start(cluster.authentication | {"cluster.shards": 1, "cluster.replicas": 1})
        admin = cluster.router.client(cluster.admin)
        create_people(admin, "people")
        create_people(admin, "closed")
        admin.granary("feature-service", "create", "pay", "--with=people:salary")
        admin.call("PutPolicy", name="test", text=POLICY)
        wait_until(lambda: cluster.query.client(cluster.bob).status("Sql", sql="SELECT 1") == "OK", 30, "the policy is pushed")
        admin.granary("get-features", "--service=pay", "id=1", "id=2")
        wait_until(lambda: cluster.router.client(cluster.bob).status("GetRecord", feature_group="people", record_identifier="1") == "OK", 30, "a read")
        yield cluster


def reads(cluster, identity):
    usage = json.loads(cluster.query.client(identity).granary("feature-group", "usage", "people", "--output=json"))
    return [(it["principal"], it["feature_service"], it["count"], it["features"]) for it in usage["principals"] if it["kind"] == "read"]


READS = [("admin", "pay@1", 2, ["salary"]), ("bob", "", 1, [])]


def test_a_caller_sees_no_name_that_is_hidden_from_the_caller(cluster):
    wait_until(lambda: reads(cluster, cluster.admin) == READS, 30, "the reads are reported", pause=0.3)
    assert reads(cluster, cluster.bob) == [("(others)", "(another service)", 2, []), ("bob", "", 1, [])]
    for identity, sees_all in (cluster.admin, True), (cluster.bob, False):
        client = cluster.query.client(identity)
        text = client.granary("feature-group", "usage") + client.granary("feature-group", "usage", "people")
        assert [name in text for name in ("admin", "pay", "salary", "closed")] == [sees_all] * 4, text


def test_counts_outlive_all_processes_and_are_not_doubled(cluster):
    stored = lambda: {path.stat().st_mtime_ns for path in cluster.directory.rglob("_granary/usage")}
    wait_until(lambda: reads(cluster, cluster.admin) == READS, 30, "the reads are reported", pause=0.3)
    # A query service stores the counts soon after its start. This write makes sure that they have changed.
    cluster.query.stop()
    before = stored()
    create_people(cluster.router.client(cluster.admin), "later")
    cluster.query.start()
    wait_until(lambda: stored() - before, 60, "the counts are stored")
    assert reads(cluster, cluster.admin) == READS
    processes = [cluster.query, cluster.router, *cluster.of("node")]
    for process in processes:
        process.stop()
    for process in reversed(processes):
        process.start()
    cluster.router.client(cluster.admin).granary("get-features", "--service=pay", "id=1")
    wait_until(lambda: reads(cluster, cluster.admin) == [("admin", "pay@1", 3, ["salary"]), READS[1]], 30, "the sum", pause=0.3)
