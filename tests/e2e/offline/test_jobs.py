"""Jobs: they outlive their client and their process, can be cancelled, and pass permissions and the audit log."""

import itertools
import json
import re

import grpc
import pytest

from file_search import files_with
from running_jobs import open_load, rows
from secured import TIME, Cluster, definition, person
from servers import paused, wait_until
from test_revert import known_then, now, online, put, trained

POLICY = """permit (principal in Role::"loaders", action in [Action::"Write", Action::"Read", Action::"Describe"], resource);"""
RECORDS = 400
JOBS_MAX = 4


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Has two query services. Tests kill the second."""
    with Cluster(tmp_path_factory.mktemp("jobs"), (*Cluster.ROLES, "query")) as cluster:
        cluster.audit, cluster.victim = cluster.directory / "audit.jsonl", cluster.of("query")[1]
        cluster.start(cluster.authentication | {"auth.audit_log": cluster.audit, "query.max_jobs": JOBS_MAX})
        cluster.good, cluster.history = cluster.router.client(cluster.admin), cluster.query.client(cluster.admin)
        cluster.good.call("PutPolicy", name="loaders", text=POLICY)
        yield cluster


def job(client, *arguments, code=0):
    """The JSON that a command has printed."""
    output = client.granary(*arguments, "--output=json", code=code)
    return next(json.loads(line) for line in output.splitlines() if line.startswith(("{", "[")))


def count(cluster, group):
    output = cluster.history.granary("sql", f'SELECT count(*) AS n FROM "{group}"', "--wait", "--output=json")
    return json.loads(output.splitlines()[0])["n"]


def audited(cluster, job_id, key="job"):
    entries = [json.loads(line) for line in cluster.audit.read_text().splitlines()]
    return [(it["principal"], it["action"], it["outcome"]) for it in entries if (it["details"] or {}).get(key) == job_id]


def test_a_detached_job_is_listed_awaited_and_audited(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    alice, bob = (cluster.query.client(cluster.add_key(user, "loaders")) for user in ("alice", "bob"))
    (tmp_path / "rows.csv").write_text(rows(range(100), 5))
    started = job(alice, "load", name, tmp_path / "rows.csv", "--online", "--detach")
    end = job(cluster.victim.client(alice.identity), "job", "wait", started["id"])
    assert (end["state"], end["created_by"], end["outcome"]["online_records"]) == ("succeeded", "alice", 100)
    assert online(cluster, name, [99]) == [5] and audited(cluster, started["id"]) == [("alice", "WriteHistory", "ok")]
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
    with open_load(cluster.history, cluster.victim.client(cluster.admin), name) as load:
        cancelled = job(cluster.history, "job", "cancel", load["id"])
    assert (cancelled["state"], cancelled["error"]["message"]) == ("cancelled", "the job was cancelled by admin")
    assert count(cluster, name) == 0 and audited(cluster, load["id"]) == [("admin", "WriteHistory", "failed")]
    assert audited(cluster, load["id"], "cancelled_job") == [("admin", "WriteHistory", "ok")]
    cluster.history.granary("job", "wait", load["id"], code=8)


def test_a_load_stops_when_its_key_is_revoked(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    key = cluster.add_key("carol", "loaders")
    with open_load(cluster.history, cluster.query.client(key), name) as load:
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
    assert cluster.query.metric("granary_router_keys_per_request_count") > 0
    (cluster.directory / "lake/_granary/jobs/running/left-by-a-killed-put.input#17").write_text(str(record))
    cluster.history.granary("purge", name, "--record", str(record), "--backups")
    assert files_with(cluster.directory / "lake", str(record)) == []


def putting_load(cluster, client, group, tmp_path, rate=25):
    """Starts a slow load of two rows for each of `RECORDS` records, and returns its job when two records are online."""
    (tmp_path / "rows.csv").write_text(rows(range(RECORDS), 1) + rows(range(RECORDS), 2).split("\n", 1)[1])
    load = job(client, "load", group, tmp_path / "rows.csv", "--online", f"--records-per-second={rate}", "--detach")
    wait_until(lambda: records_online(client, load) >= 2, 60, "the first pieces")
    return load


def records_online(client, load):
    progress = client.call("GetJob", id=load["id"]).get("progress", {})
    return int(progress.get("done", 0)) if progress.get("step") == "fill the online store" else 0


def records_with(cluster, group, trips, count):
    """The first records with this online value."""
    found = list(itertools.islice((it for it in range(RECORDS) if online(cluster, group, [it]) == [trips]), count))
    assert len(found) == count
    return found


def ended(cluster, started):
    return cluster.history.ended(cluster.history.call("GetJob", id=started["id"]))


def test_a_purge_waits_for_the_puts_of_a_load_and_a_revert_is_refused(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    since, load = now(), putting_load(cluster, cluster.victim.client(cluster.admin), name, tmp_path, rate=50)
    with paused(cluster.victim):
        revert = ("feature-group", "revert", name, "--written-between", since, "now", "--apply")
        assert f"repeat the revert after job {load['id']}" in cluster.history.granary(*revert, code=8)
        kept, erased = records_with(cluster, name, None, 2)
        purge = job(cluster.history, "purge", name, "--record", str(erased), "--detach")
        step = lambda: cluster.history.call("GetJob", id=purge["id"]).get("progress", {}).get("step")
        wait_until(lambda: step() == f"wait for the load of job {load['id']}", 30, "the purge waits")
    assert [ended(cluster, it)["state"] for it in (load, purge)] == ["JOB_STATE_SUCCEEDED"] * 2
    assert online(cluster, name, [kept, erased]) == [2, None] and count(cluster, name) == 2 * RECORDS - 2
    skipped = job(cluster.history, "load", name, tmp_path / "rows.csv", "--online", "--detach")
    assert ended(cluster, skipped)["load"]["already_loaded"]


def test_a_load_and_a_revert_do_not_begin_to_write_during_a_purge(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    (tmp_path / "rows.csv").write_text(rows([1], 5))
    with paused(*cluster.of("compactor")):
        since = now()
        put(cluster.good, name, 1, 1, 1)
        put(cluster.good, name, 2, 1, 666)
        revert = job(cluster.history, "feature-group", "revert", name, "--written-between", since, "now", "--apply", "--detach")
        purge = job(cluster.history, "purge", name, "--record=1", "--detach")
        assert purge["id"] in cluster.history.granary("load", name, tmp_path / "rows.csv", "--online", code=8)
    assert purge["id"] in ended(cluster, revert)["error"]["message"]
    assert ended(cluster, purge)["state"] == "JOB_STATE_SUCCEEDED"
    assert online(cluster, name, [1, 2]) == [None, 666] and count(cluster, name) == 1


def test_a_training_set_whose_version_is_purged_meanwhile_is_not_saved(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    put(cluster.good, name, 1, 1, 1)
    assert count(cluster, name) == 1
    # The answer is larger than the connection's buffers, so the set is saved only when the client reads on.
    spine = "SELECT 1 AS id, now() AS cut, repeat('x', 1000) || value AS padding FROM generate_series(1, 60000)"
    request = {"spine_sql": spine, "cut_off_column": "cut", "joins": [{"feature_group": name}], "save": {"name": name, "pin": True}}
    batches = cluster.history.stream("PointInTimeJoin", [request])
    next(batches)
    cluster.history.granary("purge", name, "--record=1")
    with pytest.raises(grpc.RpcError, match="the training set is not saved"):
        list(batches)
    assert cluster.history.call("ListTrainingSets") == {} and not any(cluster.directory.glob("lake/**/training-sets/rows/*"))


def test_a_job_beyond_the_limit_is_refused_and_queries_are_not(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    wait_until(lambda: cluster.query.metric("granary_jobs_running") == 0, 30, "the end of earlier jobs")
    revert = ("feature-group", "revert", name, "--written-between", now(), "now", "--detach")
    with paused(*cluster.of("compactor")):
        put(cluster.good, name, 1, 1, 1)
        waiting = [job(cluster.history, *revert) for _ in range(JOBS_MAX)]
        assert f"too many jobs are running: limit={JOBS_MAX}" in cluster.history.granary(*revert, code=None)
        cluster.history.granary("sql", "SELECT 1")
    assert cluster.query.metric("granary_jobs_refused_total") == 1
    assert {ended(cluster, started)["state"] for started in waiting} == {"JOB_STATE_SUCCEEDED"}


def test_a_load_puts_nothing_into_a_new_group_of_the_same_name(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    load = putting_load(cluster, cluster.victim.client(cluster.admin), name, tmp_path)
    with paused(cluster.victim):
        cluster.good.call("DeleteFeatureGroup", name=name)
        cluster.good.call("CreateFeatureGroup", **definition(name))
    assert ended(cluster, load)["state"] == "JOB_STATE_FAILED" and count(cluster, name) == 0
    assert online(cluster, name, range(0, RECORDS, 10)) == [None] * (RECORDS // 10)


def test_a_drop_stops_a_load_that_could_still_write_files(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    with open_load(cluster.history, cluster.history, name) as load:
        cluster.good.call("DeleteFeatureGroup", name=name)
        cluster.history.granary("offline", "drop", name)
        assert cluster.history.call("GetJob", id=load["id"])["state"] == "JOB_STATE_FAILED"


def failed_load(cluster, client, group, tmp_path):
    """Creates a group, and makes a load fail after its commit. Returns the command that repeats the load."""
    cluster.good.call("CreateFeatureGroup", **definition(group))
    load = putting_load(cluster, client, group, tmp_path)
    with paused(cluster.victim):
        cluster.good.call("PutPolicy", name="no-puts", text='forbid (principal == User::"frank", action, resource);')
    assert ended(cluster, load)["state"] == "JOB_STATE_FAILED"
    cluster.good.call("DeletePolicy", name="no-puts")
    return "load", group, tmp_path / "rows.csv", "--online"


def test_a_repeated_load_heeds_the_reverts_deletes_and_purges_since_its_failure(cluster, name, tmp_path):
    frank = cluster.victim.client(cluster.add_key("frank", "loaders"))

    def revert(group, since):
        cluster.history.granary("feature-group", "revert", group, "--written-between", since, "now", "--apply")

    repeat, since = failed_load(cluster, frank, name, tmp_path), now()
    *last, older, equal, twice, erased = records_with(cluster, name, None, 6)
    cluster.good.granary("delete", name, str(last[0]), f"--event-time={TIME}", "--hard")
    revert(name, since)
    cluster.good.granary("delete", name, str(last[1]), f"--event-time={TIME}", "--hard", "--target=offline")
    for record, time in [(older, "2023-01-01T00:00:00Z"), (equal, TIME)]:
        cluster.good.granary("delete", name, str(record), f"--event-time={time}", "--hard", "--target=online")
    for time in (TIME, "2023-01-01T00:00:00Z"):
        cluster.good.granary("delete", name, str(twice), f"--event-time={time}", "--hard")
    purged = [next(it for it in records_with(cluster, name, 2, 2) if it != last[0]), erased]
    cluster.history.granary("purge", name, *(f"--record=00{record}" for record in purged))
    cluster.history.granary(*repeat)
    assert online(cluster, name, purged) == [None] * 2 and count(cluster, name) == 2 * (RECORDS - len(purged)) + 3
    assert online(cluster, name, [twice]) == [None], "the shard has forgotten the first delete"
    assert online(cluster, name, last) == [2, 2], "neither a reverted delete nor a delete in the history alone ends a row"
    assert online(cluster, name, [older, equal]) == [2, None], "the event time of an online delete decides"

    since, bad = now(), f"{name}-bad"
    repeat = failed_load(cluster, frank, bad, tmp_path)
    revert(bad, since)
    assert "interrupted and then reverted" in cluster.history.granary(*repeat, code=5)
    assert online(cluster, bad, range(RECORDS)) == [None] * RECORDS and count(cluster, bad) == 0


def test_a_load_that_is_cancelled_after_its_commit_says_so_and_is_completed_by_the_next(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    client = cluster.victim.client(cluster.admin)
    load = putting_load(cluster, client, name, tmp_path)
    with paused(cluster.victim):
        [early] = records_with(cluster, name, 2, 1)
    # A stage has about the records of a second.
    enough = records_online(client, load) + RECORDS // 5
    wait_until(lambda: records_online(client, load) > enough, 60, "the end of that record's stage")
    with paused(cluster.victim):
        assert cluster.history.call("GetJob", id=load["id"])["is_cancellable"]
        cluster.history.call("CancelJob", id=load["id"])
    end, [late], cancelled = ended(cluster, load), records_with(cluster, name, None, 1), now()
    assert end["state"] == "JOB_STATE_CANCELLED" and count(cluster, name) == 2 * RECORDS
    period = re.search(r"not completely online.* between (\S+) and (\S+)", end["error"]["message"]).groups()
    assert job(cluster.history, "feature-group", "revert", name, "--written-between", *period)["events"] == 2 * RECORDS
    assert job(cluster.history, "load", name, tmp_path / "rows.csv", "--online")["online_records"] == RECORDS
    assert online(cluster, name, range(RECORDS)) == [2] * RECORDS and count(cluster, name) == 2 * RECORDS
    assert [known_then(cluster, name, it, [cancelled, now()]) for it in (early, late)] == [[2, 2], [None, 2]]
    then = [known_then(cluster, name, it, [now()], f"--as-of={name}={cancelled.replace('+00:00', 'Z')}") for it in (early, late)]
    assert then == [[2], [None]], "a version of the table does not see later stages"


def test_a_load_is_completed_after_the_retention_has_removed_its_rows(cluster, name, tmp_path):
    repeat, (compactor,) = failed_load(cluster, cluster.victim.client(cluster.add_key("frank", "loaders")), name, tmp_path), cluster.of("compactor")
    assert count(cluster, name) > RECORDS
    cluster.history.granary("offline", "retention", name, "1h")
    for interval in ("200ms", "10m"):
        compactor.settings["compactor.maintenance_interval"] = interval
        compactor.kill()
        compactor.spawn().wait()
        wait_until(lambda: count(cluster, f"{name}$raw") == 0, 60, "the retention")
    cluster.history.granary(*repeat)
    assert online(cluster, name, range(RECORDS)) == [2] * RECORDS


def correct_during_takeover(cluster, load, group, records):
    """Puts 6 into some of the records, with the event time of the load's rows, while the second attempt writes them."""
    def shown():
        return cluster.history.call("GetJob", id=load["id"])

    def is_writing():
        now = shown()
        return now["attempts"] == 2 and (now["state"] != "JOB_STATE_RUNNING" or "fill" in now.get("progress", {}).get("step", ""))

    wait_until(is_writing, 120, "the writes of the takeover")
    corrected = []
    for record in records:
        cluster.good.call("PutRecord", **person(group, id=record, at=TIME, trips=6))
        corrected.insert(0, record)
        if shown()["state"] != "JOB_STATE_RUNNING":
            break
    return corrected


def test_another_process_ends_the_jobs_of_a_process_that_was_killed(cluster, name, tmp_path):
    """Four jobs wait for the same lease: a load after its commit, a load before its commit, a revert and a purge."""
    loaded, unloaded, reverted, purged = groups = [f"{name}-{what}" for what in ("a", "b", "c", "d")]
    cluster.good.call("CreateFeatureGroup", **definition(loaded))
    cluster.good.call("DeleteFeatureGroup", name=loaded)
    for group in groups:
        cluster.good.call("CreateFeatureGroup", **definition(group))
    put(cluster.good, reverted, 1, 1, 10)
    since, erased, [compactor] = now(), 7_364_019_258_147, cluster.of("compactor")
    put(cluster.good, reverted, 1, 2, 666)
    put(cluster.good, purged, erased, 1, 1)
    victim, dana = cluster.victim.client(cluster.admin), cluster.victim.client(cluster.add_key("dana", "loaders"))
    erin = cluster.add_key("erin", "loaders")

    # Without the compactor, the revert and the purge wait half way.
    with paused(compactor):
        put(cluster.good, purged, 1, 1, 1)
        revert = job(victim, "feature-group", "revert", reverted, "--written-between", since, "now", "--apply", "--detach")
        purge = job(victim, "purge", purged, "--record", str(erased), "--backups", "--detach")
        wait_until(lambda: online(cluster, purged, [erased]) == [None], 30, "the erasure from the online store")
        assert "must complete" in cluster.history.granary("job", "cancel", purge["id"], code=8)
        with open_load(cluster.history, cluster.victim.client(erin), unloaded) as unsent:
            load = putting_load(cluster, dana, loaded, tmp_path, rate=50)
            cluster.victim.kill()
    (cluster.directory / f"lake/_granary/jobs/running/{unsent['id']}.state#17").write_text("left by a killed put")
    table = max(path for path in cluster.directory.glob("lake/**/data") if loaded in str(path))
    (table / "left-by-a-killed-load.parquet#17").write_text(str(erased))
    old_group_dropped = job(cluster.history, "offline", "drop", loaded, "--detach")
    late = records_with(cluster, loaded, None, 106)[::-1]
    (tmp_path / "correction.csv").write_text(rows([late[1]], 7))
    corrected, corrected_since = [late[3], late[2], late[1]], now()
    cluster.history.granary("load", loaded, tmp_path / "correction.csv", "--no-online")
    cluster.good.granary("put", loaded, f"id={late[2]}", f"at={TIME}", "trips=8")
    cluster.good.granary("delete", loaded, str(late[3]), "--event-time=2024-01-27T00:00:00Z", "--hard")
    corrected_until = now()
    cluster.good.granary("delete", loaded, str(late[4]), "--event-time=2023-01-01T00:00:00Z", "--hard")
    cluster.good.call("PutRecord", **person(loaded, id=late[5], at=TIME, trips=9), target_stores=["TARGET_STORE_ONLINE"])
    cluster.remove_key(erin)
    cluster.good.call("DeleteFeatureGroup", name=purged)
    cluster.good.call("CreateFeatureGroup", **definition(purged))
    assert online(cluster, loaded, [late[1], late[0]]) == [None] * 2
    interrupted = now()

    raced = correct_during_takeover(cluster, load, loaded, late[6:])
    for started in (load, revert, purge):
        end = ended(cluster, started)
        assert (end["state"], end["attempts"]) == ("JOB_STATE_SUCCEEDED", 2), end
    assert online(cluster, loaded, corrected) == [None, 8, 2] and count(cluster, loaded) == 2 * RECORDS + 4 + len(raced)
    assert (online(cluster, loaded, raced), trained(cluster, loaded, raced, [28])) == ([6] * len(raced), [[6]] * len(raced))
    assert online(cluster, loaded, [late[5], late[4]]) == [9, 2], "an online-only put stays, an older delete ends nothing"
    assert trained(cluster, loaded, corrected, [28]) == [[None], [8], [7]], "the corrections stay"
    assert known_then(cluster, loaded, late[0], [interrupted, now()]) == [None, 2]
    # After the kill nobody knows whether the online-only write has followed its loaded row, and copied from it.
    for window, trips, in_doubt in [((corrected_since, corrected_until), 2, []), ((since, corrected_since), None, [str(late[5])])]:
        command = ("feature-group", "revert", loaded, "--written-between", *window, "--apply")
        assert job(cluster.history, *command, code=8 if in_doubt else 0)["unrestored_examples"] == in_doubt
        assert (online(cluster, loaded, corrected), trained(cluster, loaded, corrected, [28])) == ([trips] * 3, [[trips]] * 3)
    assert ended(cluster, load)["load"]["files"] == "1"
    assert ended(cluster, old_group_dropped)["state"] == "JOB_STATE_SUCCEEDED", "and has left the new group's load its rows"
    assert audited(cluster, load["id"]) == [("dana", "WriteHistory", "ok")]
    assert (online(cluster, reverted, [1]), trained(cluster, reverted, [1], [3])) == ([10], [[10]])
    assert "repeat the load" in cluster.history.ended(unsent)["error"]["message"] and count(cluster, unloaded) == 0
    assert audited(cluster, unsent["id"]) == [("erin", "WriteHistory", "failed")]
    assert files_with(cluster.directory / "lake", str(erased)) == []
    wait_until(lambda: not any(cluster.directory.glob("lake/_granary/jobs/running/*")), 30, "the jobs' objects are deleted")
