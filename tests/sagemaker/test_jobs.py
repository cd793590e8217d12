"""Jobs: they outlive their client and their process, can be cancelled, and pass permissions and the audit log."""

import base64
import contextlib
import json
import queue
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import wait_until
from file_search import files_with
from secured import TIME, Cluster, definition
from test_revert import now, online, put, trained

POLICY = """permit (principal in Role::"loaders", action in [Action::"Write", Action::"Read", Action::"Describe"], resource);"""
RECORDS = 8_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Has two query services. Tests kill the second."""
    with Cluster(tmp_path_factory.mktemp("jobs"), (*Cluster.ROLES, "query")) as cluster:
        cluster.audit, cluster.victim = cluster.directory / "audit.jsonl", cluster.of("query")[1]
        cluster.start(cluster.authentication | {"auth.audit_log": cluster.audit})
        cluster.good, cluster.history = cluster.router.client(cluster.admin), cluster.query.client(cluster.admin)
        cluster.good.call("PutPolicy", name="loaders", text=POLICY)
        yield cluster


def rows(records, trips):
    return "id,at,trips\n" + "".join(f"{record},{TIME},{trips}\n" for record in records)


def job(client, *arguments, code=0):
    """The JSON that a command has printed."""
    output = client.granary(*arguments, "--output=json", code=code)
    return next(json.loads(line) for line in output.splitlines() if line.startswith(("{", "[")))


def count(cluster, group):
    output = cluster.history.granary("sql", f'SELECT count(*) AS n FROM "{group}"', "--wait", "--output=json")
    return json.loads(output.splitlines()[0])["n"]


def audited(cluster, job_id):
    entries = [json.loads(line) for line in cluster.audit.read_text().splitlines()]
    return [(it["principal"], it["action"], it["outcome"]) for it in entries if (it["details"] or {}).get("job") == job_id]


@contextlib.contextmanager
def open_load(cluster, client, group):
    """A load whose client has sent rows, and not the commit. Yields its job when the server has read some rows."""
    messages, text = queue.Queue(), rows(range(60_000), 1).encode()
    messages.put({"options": {"feature_group": group, "load_id": "open"}})
    messages.put({"text": base64.b64encode(text).decode()})

    def receiving():
        jobs = cluster.history.call("ListJobs", feature_group=group, only_running=True).get("jobs", [])
        return next((it for it in jobs if int(it.get("progress", {}).get("done", 0)) > 0), None)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: list(client.stream("Load", iter(messages.get, None))))
        try:
            wait_until(receiving, 60, "rows in the job's progress")
            yield receiving()
        finally:
            messages.put({"commit": True})
            messages.put(None)


def test_a_detached_job_is_listed_awaited_and_audited(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    alice, bob = (cluster.query.client(cluster.add_key(user, "loaders")) for user in ("alice", "bob"))
    (tmp_path / "rows.csv").write_text(rows(range(100), 5))
    started = job(alice, "load", name, tmp_path / "rows.csv", "--online", "--detach")
    ended = job(cluster.victim.client(alice.identity), "job", "wait", started["id"])
    assert (ended["state"], ended["created_by"], ended["outcome"]["online_records"]) == ("succeeded", "alice", 100)
    assert online(cluster, name, [99]) == [5] and audited(cluster, started["id"]) == [("alice", "WriteHistory", "ok")]
    assert cluster.query.metric("granary_router_requests_total") > 0
    assert cluster.query.metric('granary_jobs_ended_total{kind="load",state="succeeded"}') == 1

    assert [[it["id"] for it in job(user, "job", "list", name)] for user in (alice, bob, cluster.history)] == [
        [started["id"]], [], [started["id"]]]
    assert "only the principal" in bob.granary("job", "show", started["id"], code=6)
    assert "it has succeeded" in alice.granary("job", "cancel", started["id"], code=8)
    assert "PurgeRecord" in alice.granary("offline", "vacuum", name, code=6)
    status, page = cluster.history.http("GET", "/-/console/jobs")
    assert status == 200 and started["id"] in page


def test_a_load_that_is_cancelled_through_another_process_leaves_nothing(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    with open_load(cluster, cluster.victim.client(cluster.admin), name) as load:
        cancelled = job(cluster.history, "job", "cancel", load["id"])
    assert (cancelled["state"], cancelled["error"]["message"]) == ("cancelled", "the job was cancelled by admin")
    assert count(cluster, name) == 0 and audited(cluster, load["id"]) == [("admin", "WriteHistory", "failed")]
    cluster.history.granary("job", "wait", load["id"], code=8)


def test_a_load_stops_when_its_key_is_revoked(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    key = cluster.add_key("carol", "loaders")
    with open_load(cluster, cluster.query.client(key), name) as load:
        cluster.remove_key(key)
        assert "revoked" in cluster.history.ended(load)["error"]["message"]
    assert count(cluster, name) == 0


def test_a_purge_erases_the_values_in_the_outcomes_of_earlier_jobs(cluster, name):
    record = 4_711_081_542
    cluster.good.call("CreateFeatureGroup", **definition(name))
    since = now()
    put(cluster.good, name, record, 1, 666)
    planned = job(cluster.history, "feature-group", "revert", name, "--written-between", since, "now", "--detach")
    assert job(cluster.history, "job", "wait", planned["id"])["outcome"]["examples"][0]["record"] == str(record)
    cluster.history.granary("purge", name, "--record", str(record))
    assert files_with(cluster.directory / "lake", str(record)) == []


def test_another_process_ends_the_jobs_of_a_process_that_was_killed(cluster, name, tmp_path):
    """Four jobs wait for the same lease: a load among its puts, a load before its commit, a revert and a purge."""
    loaded, unloaded, reverted, purged = groups = [f"{name}-{what}" for what in ("a", "b", "c", "d")]
    for group in groups:
        cluster.good.call("CreateFeatureGroup", **definition(group))
    put(cluster.good, reverted, 1, 1, 10)
    since, erased, [compactor] = now(), 9_876_543_210, cluster.of("compactor")
    put(cluster.good, reverted, 1, 2, 666)
    put(cluster.good, purged, erased, 1, 1)
    victim, dana = cluster.victim.client(cluster.admin), cluster.victim.client(cluster.add_key("dana", "loaders"))
    (tmp_path / "rows.csv").write_text(rows(range(RECORDS), 1) + rows(range(RECORDS), 2).split("\n", 1)[1])

    # Without the compactor, the revert and the purge wait half way.
    compactor.process.send_signal(signal.SIGSTOP)
    try:
        put(cluster.good, purged, 1, 1, 1)
        revert = job(victim, "feature-group", "revert", reverted, "--written-between", since, "now", "--apply", "--detach")
        purge = job(victim, "purge", purged, "--record", str(erased), "--detach")
        wait_until(lambda: online(cluster, purged, [erased]) == [None], 30, "the erasure from the online store")
        assert "must complete" in cluster.history.granary("job", "cancel", purge["id"], code=8)
        with open_load(cluster, victim, unloaded) as unsent:
            load = job(dana, "load", loaded, tmp_path / "rows.csv", "--online", "--detach")
            wait_until(lambda: online(cluster, loaded, [0]) == [2], 60, "the first put")
            cluster.victim.stop()
    finally:
        compactor.process.send_signal(signal.SIGCONT)
    assert online(cluster, loaded, [RECORDS - 1]) == [None]

    for started in (load, revert, purge):
        ended = cluster.history.ended(cluster.history.call("GetJob", id=started["id"]))
        assert (ended["state"], ended["attempts"]) == ("JOB_STATE_SUCCEEDED", 2), ended
    assert online(cluster, loaded, [RECORDS - 1]) == [2] and count(cluster, loaded) == 2 * RECORDS
    assert audited(cluster, load["id"]) == [("dana", "WriteHistory", "ok")]
    assert (online(cluster, reverted, [1]), trained(cluster, reverted, [1], [3])) == ([10], [[10]])
    assert "repeat the load" in cluster.history.ended(unsent)["error"]["message"] and count(cluster, unloaded) == 0
    assert files_with(cluster.directory / "lake", str(erased)) == []
    assert list((cluster.directory / "lake").glob("_granary/jobs/running/*")) == []
