"""Volumes are lost under load, and Helm's values alone bring the store back."""

import asyncio
import itertools
import json
import os
import pathlib
import signal
import time

import pytest

from chart import HelmError
from cluster import wait_until
from deployment import GROUP, SHARDS, Granary

# Puts that were acknowledged this shortly before a loss may be missing.
LONGEST_LOSS_S = 10
# About 30 s, so that most puts are older than that.
REQUESTS = 1500


def revision(granary):
    return json.loads(granary.helm("history", "granary", "--output=json"))[-1]["revision"]


def names(granary, kind):
    return {it["metadata"]["name"] for it in granary.get(kind)}


def processes_of(pods):
    """The processes of these nodes, which this machine sees in the cgroups of their containers."""
    containers = [pod["status"]["containerStatuses"][0]["containerID"].split("//")[1] for pod in pods]
    for file in pathlib.Path("/proc").glob("[0-9]*/cgroup"):
        try:
            if any(container in file.read_text() for container in containers):
                yield int(file.parent.name)
        except OSError:
            pass  # the process has ended


def lose_volumes(granary, lost):
    """Halts these nodes at once, lets them start again with empty volumes, and returns the time of the loss."""
    pods = [pod for pod in granary.pods("node") if pod["metadata"]["name"] in lost]
    processes = list(processes_of(pods))
    assert len(processes) == len(lost)
    granary.kubectl("delete", "pvc", *(f"data-{name}" for name in lost), "--wait=false")
    lost_at = time.monotonic()
    # After SIGTERM the backup could catch up, and after SIGKILL the container would start again with its volume.
    for process in processes:
        os.kill(process, signal.SIGSTOP)
    granary.kubectl("delete", "pod", *lost, "--grace-period=1")
    running = ["Running"] * granary.values.get("nodes.count", 3)
    wait_until(lambda: [pod["status"]["phase"] for pod in granary.pods("node")] == running, 180, "empty nodes run")
    return lost_at


def run_restore_job(granary, values, confirm):
    began = time.monotonic()
    try:
        granary.upgrade({**values, "restore.confirm": confirm}, "--wait", "--wait-for-jobs", "--timeout=8m")
    finally:
        print(granary.logs.of("granary-freeze-*"), granary.logs.of(f"granary-restore-{confirm}-*"))
    print(f"{values}: restored after {time.monotonic() - began:.0f} s")
    granary.wait_until_ready()


def restore(granary, values):
    claims, confirm = names(granary, "pvc"), revision(granary) + 1
    old = granary.pod_ids("router") | granary.pod_ids("query")
    with pytest.raises(HelmError, match=f"set restore.confirm={confirm}"):
        granary.upgrade(values)
    run_restore_job(granary, values, confirm)
    wait_until(lambda: not old & (granary.pod_ids("router") | granary.pod_ids("query")), 120, "the old pods end")
    assert claims < names(granary, "pvc"), "the old volumes stay"


async def read_online(load, keys):
    connection, values = load.connect(), {}
    for key in keys:
        answer = json.loads(await connection.request("GET", f"/FeatureGroup/{GROUP}?RecordIdentifierValueAsString={key}"))
        values |= {key: int(it["ValueAsString"]) for it in answer.get("Record", []) if it["FeatureName"] == "value"}
    connection.close()
    return values


def check(granary, load, earlier, lost_at=None):
    """Reads every key in both stores, and returns the rows. Only puts just before `lost_at` may be missing."""
    found = [(row["id"], row["value"]) for row in granary.sql(f"SELECT id, value FROM {GROUP}", "--wait")]
    rows, possible = set(found), earlier | load.attempted
    assert len(found) == len(rows), "the offline store has a row twice"
    assert earlier <= rows <= possible and rows & load.acknowledged
    newest = dict(sorted(rows))
    assert asyncio.run(read_online(load, {key for key, _ in possible})) == newest
    missing = load.acknowledged - rows
    print(f"{load}\n{len(newest)} records read; {len(missing)} of {len(load.acknowledged)} acknowledged puts are missing")
    if missing:
        assert lost_at, sorted(missing)[:5]
        ages = sorted(lost_at - load.acknowledged_at[put] for put in missing)
        print(f"they were acknowledged {ages[0]:.1f} to {ages[-1]:.1f} s before the loss")
        # A response may have been under way.
        assert -2 < ages[0] and ages[-1] <= LONGEST_LOSS_S
    return rows


def test_restores_by_values(granary):
    with granary.load() as load:
        load.serve_more(REQUESTS)
        lost_at = lose_volumes(granary, ["granary-node-1", "granary-node-2"])
    restore(granary, {"restore.name": "r1", "restore.salvageClaims": ["data-granary-node-0"]})
    rows = check(granary, load, set(), lost_at)
    # The two lost nodes were a majority, so the survivor may lack the very last puts.
    assert all(lost_at - load.acknowledged_at[put] < 1 for put in load.acknowledged - rows), "the salvage has missed puts"

    nodes = granary.pod_ids("node")
    granary.change({"compactors.podLabels": {"change": "unrelated"}})
    assert not names(granary, "jobs") and granary.pod_ids("node") == nodes
    with pytest.raises(HelmError, match='set restore.name="r1"'):
        granary.upgrade({"restore.name": ""})

    with granary.load() as load:
        load.serve_more(REQUESTS)
        lost_at = lose_volumes(granary, [f"granary-node-r1-{ordinal}" for ordinal in range(3)])
    restore(granary, {"restore.name": "r2", "restore.salvageClaims": []})
    rows = check(granary, load, rows, lost_at)

    # A planned change loses nothing. The load's longest time without a success is the pause.
    with granary.load() as load:
        load.serve_more()
        restore(granary, {"restore.name": "r3", "cluster.shards": SHARDS + 2})
        load.serve_more()
    check(granary, load, rows)
    assert not load.stale_reads
    # With the meta group.
    assert [node["replicas"] for node in granary.nodes()] == [SHARDS + 3] * 3
    granary.helm("test", "granary")


def pods_with_the_majority_of_some_shards(granary):
    """Two nodes whose loss the meta group survives."""
    status = json.loads(granary.execute("router", "status", codes=(0, 11)))
    for pair in itertools.combinations(status["nodes"], 2):
        shared = set.intersection(*({replica["shard"] for replica in node["replicas"]} for node in pair))
        if shared and 0 not in shared:
            return [node["address"].split(".")[0] for node in pair]
    raise AssertionError(status)


def test_lost_shards_are_restored_by_values(deploy):
    granary = deploy({"nodes.count": 5})
    granary.create_group()
    with granary.load() as load:
        load.serve_more(REQUESTS)
        lost_at = lose_volumes(granary, pods_with_the_majority_of_some_shards(granary))
    run_restore_job(granary, {"restore.lostShards": True}, revision(granary) + 1)
    assert "New shards replace the shards" in granary.logs.of("granary-restore-*")
    rows = check(granary, load, set(), lost_at)
    with granary.load() as load:
        load.serve_more()
    check(granary, load, rows)
    assert len(granary.nodes()) == 5


def test_a_clone_by_values(granary, cluster, image_values, request):
    with granary.load() as load:
        load.serve_more()
    rows = check(granary, load, set())
    # The machines have no room for the default requests of two releases.
    small = {"nodes.resources.requests.cpu": "50m", "nodes.resources.requests.memory": "256Mi"}
    clone = Granary(cluster, "staging", image_values | small)
    request.addfinalizer(clone.delete)
    secret = json.loads(granary.kubectl("get", "secret/granary-object-store", "-o=json"))
    clone.apply(json.dumps(secret | {"metadata": {"name": "source"}}))
    store = {"url": "s3://staging/granary", "endpoint": f"http://{granary.address('granary-object-store')}", "existingSecret": "source"}
    source = json.loads(granary.execute("query", "backup", "status"))["location"]
    run_restore_job(clone, {f"objectStore.{key}": it for key, it in store.items()} | {"restore.name": "r1", "restore.clone.source": source}, 1)
    with clone.load() as load_of_clone:
        load_of_clone.serve_more()
    check(clone, load_of_clone, rows)
    assert check(granary, load, set()) == rows
