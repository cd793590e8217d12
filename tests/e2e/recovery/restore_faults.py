"""The restores that take too long for CI, or assert seconds. Run them on an idle machine; one needs `cc`:

    pytest -s tests/e2e/recovery/restore_faults.py

A docstring names in quotes the failures that its test covers. `test_restore.py` has the others.
"""

import concurrent.futures
import itertools
import math
import os
import re
import shutil
import subprocess
import time

import pytest

from brokers import MockCluster, write_connections
from file_search import files_with
from kms_faults import new_site, proxy, store, with_groups  # noqa: F401 (fixtures)
from object_stores import BUCKET
from restores import (CACHE, CONFLICT, CORRUPT, IN_USE, INVALID, NOT_FOUND, PATIENCE, PEOPLE, UNAVAILABLE, Ledger, Sites, flip_bit, kill,
                      seconds_of, start, time_text, trips_of)
from secured import definition, person
from servers import paused, wait_until
from source_commands import Commands, source
from source_producer import DEFINITIONS, Producer

LOST_SECONDS_MAX = 10
LATE_CLOCK = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec -= 3600;
    return result;
}
"""


@pytest.fixture
def sites(tmp_path):
    with Sites(tmp_path) as sites:
        yield sites


@pytest.fixture
def ledger():
    return Ledger(keys=50)


@pytest.fixture
def lost(sites, ledger):
    """A dead cluster with three shards. Its backup has all writes, and its table only some."""
    site = sites("old", shards=3, settings={"compactor.flush_interval": "1h"}).create()
    ledger.bulk_load(site, range(1_000, 3_000))
    ledger.write_all(site)
    site.wait_for_backup()
    kill(*site.processes)
    return site


def assert_works(site, ledger):
    """It has all acknowledged writes, and takes more."""
    ledger.check(site)
    ledger.write_all(site)
    ledger.check(site)


def replica_directories(node):
    return sorted(node.data_dir.glob("shards/*"))


def test_all_disks_are_lost_under_load(sites, ledger):
    """Covers "all nodes lost under load" with the default settings, and "lost nodes come back"."""
    site = sites("site", nodes=3)
    del site.settings["cluster.shards"], site.settings["compactor.flush_interval"]
    with ledger.writing(site.create(), writers=4, pause=0.01):
        for _ in range(3):
            site.wait_for_backup()
        # The most is lost just before the next object is written.
        wait_until(lambda: site.compactor.metric("granary_backup_age_seconds") >= 3, 60, "an old backup")
        lost_at = time.time()
        kill(*site.processes)
    for node in site.nodes:
        node.data_dir.rename(node.directory / "old-data")
    start(*site.nodes)
    site.compactor.spawn()
    site.wait_for_advice("another cluster", "granary restore")
    result = site.restore("--yes")
    kill(site.compactor)
    complete_at = seconds_of(result["plan"]["complete_at"])
    missing = ledger.check(site.serve(), complete_at)
    print(f"{len(missing)} writes of {lost_at - min(missing, default=lost_at):.1f} s are missing")
    assert lost_at - complete_at <= LOST_SECONDS_MAX and result["proof"]["shards"] == 12

    node = site.nodes[2]
    kill(node)
    shutil.rmtree(node.data_dir)
    (node.directory / "old-data").rename(node.data_dir)
    before = replica_directories(node)
    node.spawn()
    site.wait_for_advice("a node of another cluster has its address", "")
    assert_works(site, ledger)
    assert not node.ready() and replica_directories(node) == before and files_with(node.data_dir, "Lisbon")


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_the_backup_wins_over_an_outdated_survivor(sites, ledger, role):
    """Covers "survivor behind the backup, or a deposed leader". The leader has a write that was never committed."""
    old = sites("old", nodes=3, shards=1).create()
    ledger.write_all(old)
    has_role = lambda node: any(it["shard"] and it["role"] == role for it in node["replicas"])
    address = next(filter(has_role, old.status()["nodes"]))["address"]
    survivor, *others = sorted(old.nodes, key=lambda node: node.address != address)
    if role == "leader":
        with concurrent.futures.ThreadPoolExecutor() as pool, paused(others[0]), paused(others[1]):
            put = pool.submit(old.online.status, "PutRecord", **person(PEOPLE, id=999, city="never-committed"))
            wait_until(lambda: files_with(survivor.data_dir / "raft", "never-committed"), 30, "the entry in the leader's log")
            kill(old.router, *old.nodes)
        assert put.result() != "OK"
        start(*others, old.router)
    kill(survivor)
    ledger.write_all(old.connect())
    old.wait_for_backup()
    kill(*old.processes)
    assert [shard["entries"] for shard in old.backup("salvage", survivor.data_dir)["shards"]] == [0]
    new = sites("new").await_restore()
    new.restore("--yes")
    ledger.check(new.serve())
    assert trips_of(new.get(PEOPLE, 999)) is None


def test_a_cluster_that_still_runs_is_fenced(sites, ledger):
    """Covers "old cluster alive". A commit after the fence would put an event into the table that is not online."""
    old, new = sites("old").create(), sites("new").await_restore()
    old.change("freeze")
    old.wait_until_read_only()
    old.change("unfreeze")
    ledger.write_all(old)
    assert "never had a feature group" in old.restore("--yes", code=IN_USE)
    with ledger.writing(old, writers=2, pause=0.02):
        old.wait_for_backup()
        result, restored_at = new.restore("--yes"), time.time()
        commits = set(old.lake.glob("**/_delta_log/*.json"))
        old.wait_until_read_only()
        assert time.time() - restored_at <= LOST_SECONDS_MAX
        old.wait_for_advice("a restore has replaced this cluster", "granary backup salvage")
    assert set(old.lake.glob("**/_delta_log/*.json")) == commits
    kill(*old.processes)
    start(*old.nodes, old.router)
    old.wait_for_advice("a restore has replaced this cluster", "granary backup salvage")
    old.change("unfreeze", code=IN_USE)
    assert "a restore has replaced" in old.connect().online.outcome("DeleteFeatureGroup", name=CACHE)[1]
    ledger.check(new.serve(), seconds_of(result["plan"]["complete_at"]))
    assert_works(new, ledger)


def test_the_writes_of_a_cluster_that_missed_its_fence_are_listed(sites, ledger):
    """Covers "old cluster alive, cut off from the bucket". The two processes that use the bucket are paused."""
    old, new = sites("old").create(), sites("new").await_restore()
    ledger.write_all(old)
    old.wait_for_backup()
    with paused(old.compactor), paused(old.query):
        restore = new.spawn_restore()
        said = restore.communicate(timeout=PATIENCE)[1]
        assert restore.returncode == 0 and "goes on acknowledging writes, which are lost" in said, said
        for key in range(5):
            old.online.call("PutRecord", **person(PEOPLE, id=key, trips=-1))
    old.wait_until_read_only()
    assert_works(new.serve(), ledger)
    kill(*old.processes)
    salvage = old.backup("salvage", old.nodes[0].data_dir)
    assert salvage["is_closed"] and not salvage["has_unlisted_writes"]
    assert sorted(it["record"] for it in salvage["lost_writes"] if it["feature_group"] == PEOPLE) == list("01234")


def two_nodes_to_lose(site):
    """Two nodes that are the majority of some shards, but not of all, nor of the meta group; and these shards."""
    status = site.status()
    meta = {node["node"] for node in status["nodes"] if any(it["shard"] == 0 for it in node["replicas"])}
    for pair in itertools.combinations(status["nodes"], 2):
        ids, addresses = {node["node"] for node in pair}, {node["address"] for node in pair}
        shards = {shard["shard"] for shard in status["shards"] if ids <= set(shard["nodes"])}
        if 0 < len(shards) < len(status["shards"]) and 2 * len(meta - ids) > len(meta):
            return [node for node in site.nodes if node.address in addresses], shards
    raise AssertionError(status)


def test_lost_shards_are_restored_while_the_others_serve(sites, ledger):
    """Covers "2 of 3 lost" for some shards, and "lost nodes come back"."""
    site = sites("site", nodes=5, shards=5).create()
    responses = {(group, key): ledger.send(site, group, key)[1] for group in (PEOPLE, CACHE) for key in ledger.keys}
    site.wait_for_backup()
    (first, second), shards = two_nodes_to_lose(site)
    spared = [key for key in ledger.keys if not shards & {responses[group, key]["shard"] for group in (PEOPLE, CACHE)}]
    kill(first, site.compactor)
    ledger.write_all(site)  # Only the survivors have these.
    kill(second)
    site.compactor.spawn()
    site.wait_for_advice("has no majority", "granary restore --lost-shards")
    for group, key in itertools.product((PEOPLE, CACHE), spared):
        ledger.send(site, group, key)
    with ledger.writing(site, pause=0.02, keys=spared):
        assert site.restore("--lost-shards", "--yes")["plan"]["source_shards"] == len(shards)
    assert math.inf not in ledger.writes.values(), "a write to another shard has failed"
    assert not shards & {shard["shard"] for shard in site.status()["shards"]}
    assert site.restore("--lost-shards", "--yes")["restored"] is False
    ledger.check(site)
    for (group, key), response in responses.items():
        old_session = {"level": "CONSISTENCY_LEVEL_SESSION", "sessions": [response["session"]]}
        assert site.get(group, key, consistency=old_session)["found"]

    for node, before in [(node, replica_directories(node)) for node in (first, second)]:
        assert node.spawn().process.wait(PATIENCE) != 0
        assert "a restore has replaced the shards of this node" in node.log.read_text()
        assert replica_directories(node) == before and files_with(node.data_dir, "Lisbon")
    assert_works(site, ledger)
    wait_until(lambda: len(site.status()["nodes"]) == 3, PATIENCE, "the lost nodes are forgotten, or they would block purges", pause=1)
    site.wait_for_backup()
    kill(*site.processes)
    new = sites("new").await_restore()
    new.restore("--yes")
    ledger.check(new.serve())


def test_a_source_fills_lost_shards_again_and_repeats_nothing_in_the_others(sites, tmp_path):
    """The lost shards miss more offsets of each partition than the other shards remember one by one."""
    brokers = sites.enter_context(MockCluster())
    connections = write_connections(tmp_path / "connections.toml", prod={"brokers": [brokers.address]})
    site, producer = sites("site", nodes=5, shards=12, settings={"kafka.connections": connections}).start().connect(), Producer(brokers)
    granary = Commands(site)
    granary.define(DEFINITIONS, source("payments", producer.topic))
    start(consumer := site.add("consumer"))
    producer.send()
    granary.wait("payments")
    site.wait_for_backup()
    lost_nodes, shards = two_nodes_to_lose(site)
    status = site.status()
    replicas = next(shard["nodes"] for shard in status["shards"] if shard["shard"] in shards)
    addresses = {node["address"] for node in status["nodes"] if node["node"] in replicas}
    (survivor,) = (node for node in site.nodes if node.address in addresses and node not in lost_nodes)
    kill(survivor, site.compactor)
    producer.send(rounds=40, size=1_000)
    granary.wait("payments")
    kill(*lost_nodes)
    survivor.spawn()  # A node is not ready while one of its shards has no majority.
    start(site.compactor)
    site.wait_for_advice("has no majority", "granary restore --lost-shards")
    with producer.sending():
        assert site.restore("--lost-shards", "--yes")["plan"]["source_shards"] == len(shards)
    producer.check(site)
    written = sum(consumer.samples('granary_source_messages_total{outcome="written"'))
    assert written > len(producer.good), "the restore has lost no write"


@pytest.mark.parametrize("step", ["Cluster ", "fencing", "replayed 1 of", "replayed 3 of", "serve reads", "first backup"])
def test_a_killed_restore_is_repeated(sites, ledger, lost, step):
    """Covers "restore killed at any step". The first kill follows the plan."""
    new = sites("new").await_restore()
    restore = new.spawn_restore()
    assert any(step in line for line in restore.stderr), "the restore has ended before the step"
    restore.kill()
    restore.wait()
    new.wait_for_advice("restore", "`granary restore`")
    assert new.restore("--yes")["restored"]
    assert_works(new.serve(), ledger)
    assert new.backup("verify")["is_newest_state_proven"]


@pytest.mark.parametrize("clusters", [1, 2])
def test_one_of_two_restores_wins(sites, ledger, lost, clusters):
    """Covers "two restores at once", into one cluster and into two."""
    targets = [sites(f"new-{number}").await_restore() for number in range(clusters)]
    restores = [targets[0].spawn_restore(), targets[-1].spawn_restore()]
    said = [restore.communicate(timeout=PATIENCE) for restore in restores]
    assert sorted(restore.returncode for restore in restores) == [0, IN_USE], said
    winner, loser = (targets[0], targets[-1]) if restores[0].returncode == 0 else (targets[-1], targets[0])
    assert_works(winner.serve(), ledger)
    if loser is not winner:
        loser.wait_for_advice("restore", "`granary restore`")


def test_an_older_base_replaces_one_that_is_missing_or_damaged(sites, ledger):
    """Covers "object missing or damaged": an older base."""
    old = sites("old", settings={"backup.base_interval": "5s"}).create()
    with ledger.writing(old):
        wait_until(lambda: len(old.objects("bases")) >= 6, PATIENCE, "three bases of each shard")
    old.wait_for_backup()
    kill(*old.processes)
    for shard, bases in itertools.groupby(old.objects("bases"), lambda path: path.name.split("-")[0]):
        for base in list(bases)[1:]:
            (flip_bit if shard == "1" else os.unlink)(base)
    assert "damaged" in old.backup("verify", code=CORRUPT)
    new = sites("new").await_restore()
    new.restore("--yes")
    assert_works(new.serve(), ledger)


def test_the_last_good_time_can_be_cloned(sites, ledger):
    """Covers "object missing or damaged": the way out of a refusal, and a log whose end is gone without a trace."""
    old, new, clone = sites("old").create(), sites("new").await_restore(), sites("clone", lake="staging").await_restore()
    ledger.write_all(old)
    old.wait_for_backup()
    good, earlier = len(old.objects("log")), ledger.copy()
    ledger.write_all(old)
    old.events(PEOPLE)
    old.wait_for_backup()
    kill(*old.processes)
    damaged, *later = old.objects("log")[good:]
    flip_bit(damaged)
    moment = re.search(r"last_good_time=([\d:.T-]+Z)", new.restore("--yes", code=NOT_FOUND))[1]
    clone.restore("--yes", f"--clone={old.lake.as_uri()}", f"--at={moment}")
    assert_works(clone.serve(), earlier)
    for path in [damaged, *later]:
        path.unlink()
    assert new.spawn_restore().wait(PATIENCE) in (CORRUPT, NOT_FOUND), "the table is ahead of the backup"


def test_a_failed_verification_makes_the_compactor_take_new_bases(sites, ledger):
    old = sites("old", settings={"backup.verify_interval": "5s"}).create()
    ledger.write_all(old)
    old.wait_for_backup()
    damaged = old.objects("bases")
    for base in damaged:
        flip_bit(base)
    for failed in (1, 0):
        wait_until(lambda: old.compactor.metric("granary_backup_verification_failed") == failed, PATIENCE, f"failed={failed}")
    kill(*old.processes)
    new = sites("new").await_restore()
    new.restore("--yes")
    ledger.check(new.serve())


def test_a_gap_is_reported_and_never_restored_across(sites, ledger, tmp_path):
    """Covers "bucket away beyond the budget". With 64 shards on a node, each keeps 16 MiB of its log."""
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    settings = {"backup.url": bucket.as_uri()}
    old = sites("old", shards=64, settings=settings).create()
    ledger.write_all(old)
    old.wait_for_backup()
    with paused(old.compactor):
        bucket.rename(tmp_path / "away")
        bucket.touch()
    ledger.write_all(old)
    within = time.time()
    old.wait_for_advice("backup: ", "check the compactor and the bucket")
    # Its buffer would bridge an outage of this size.
    kill(old.compactor)
    for _ in range(200):
        old.call("PutRecord", **person(CACHE, id=-1, city=os.urandom(150_000).hex()))
    bucket.unlink()
    (tmp_path / "away").rename(bucket)
    old.compactor.start()
    old.wait_for_backup()
    assert any(seconds_of(gap["from"]) < within < seconds_of(gap["until"]) for gap in old.backup("status")["gaps"])
    kill(*old.processes)

    clone, new = sites("clone", lake="staging").await_restore(), sites("new", settings=settings).await_restore()
    assert "last_good_time=" in clone.restore("--yes", f"--clone={old.lake.as_uri()}", f"--at={time_text(within)}", code=NOT_FOUND)
    new.restore("--yes", f"--set=backup.url={bucket.as_uri()}")
    assert_works(new.serve(), ledger)


def test_four_times_the_shards_have_the_same_hash(sites, ledger):
    """Covers "64 to 256 shards"."""
    old, new = sites("old", shards=64).create(), sites("new").await_restore()
    ledger.bulk_load(old, range(1_000, 3_000))
    with ledger.writing(old, pause=0.02):
        old.wait_for_backup()
        old.change("freeze")
    before = old.state()
    kill(*old.processes)
    proof = new.restore("--yes", "--shard-count=256")["proof"]
    assert before == proof["restored"] == new.state() and len(new.status()["shards"]) == 256
    assert_works(new.serve(), ledger)


def test_new_writes_win_although_the_clocks_are_behind(sites, ledger, lost, tmp_path):
    """Covers "clocks behind". Of two writes with the same event time, the stamp decides."""
    late = {"LD_PRELOAD": str(tmp_path / "clock.so")}
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", late["LD_PRELOAD"]], input=LATE_CLOCK, text=True, check=True)
    new = sites("new")
    for it in [new, *new.processes]:
        it.environment |= late
    new.await_restore().restore("--yes")
    ledger.check(new.serve())
    assert new.router.metric("granary_process_start_time_seconds") < time.time() - 3_000, "the clock is not behind"
    keys = [*ledger.keys, *range(1_000, 1_010)]
    for key, number in new.values(PEOPLE, keys).items():
        new.call("PutRecord", **person(PEOPLE, id=key, trips=-1, at=ledger.event_time(number)))
    assert new.values(PEOPLE, keys) == dict.fromkeys(keys, -1)
    assert sorted(key for key, trips in new.events(PEOPLE) if trips == -1) == keys


def start_slow_load(site, group, keys, records_per_second):
    """Returns when the first records are online."""
    file = site.directory / "slow.csv"
    file.write_text("id,at,trips\n" + "".join(f"{key},{Ledger.event_time(0)},7\n" for key in keys))
    site.offline.granary("load", "--online", "--detach", f"--records-per-second={records_per_second}", group, file)
    wait_until(lambda: site.values(group, keys), PATIENCE, "the load has begun")


def test_a_table_is_never_ahead_of_the_stored_definitions(sites):
    """No compactor runs, so the backup lacks the new group. Its table must not become an orphan that no purge reaches."""
    old, new, keys = sites("old").create(), sites("new").await_restore(), range(20)
    old.wait_for_backup()
    kill(old.compactor)
    old.online.call("CreateFeatureGroup", **definition("late"))
    start_slow_load(old, "late", keys, 1_000)
    kill(*old.processes)
    new.restore("--yes")
    assert sorted(new.with_keys_of(old).serve().events("late")) == [(key, 7) for key in keys]
    wait_until(lambda: new.values("late", keys) == dict.fromkeys(keys, 7), PATIENCE, "the load is taken over", pause=0.5)


def test_a_clone_completes_a_running_load_and_says_so(sites):
    old, clone, keys = sites("old").create(), sites("clone", lake="staging").await_restore(), range(1_000)
    start_slow_load(old, PEOPLE, keys, 40)
    old.wait_for_backup()
    kill(*old.processes)
    refusal = clone.restore("--yes", f"--clone={old.lake.as_uri()}", code=CONFLICT)
    assert "moment_before=" in refusal and "moment_after=" not in refusal
    result = clone.restore("--yes", f"--clone={old.lake.as_uri()}", "--accept-unfinished-jobs")
    assert "UNFINISHED: a load of people" in result["plan"]["notes"][0] and result["proof"]["restored"]["cells"] < len(keys)
    clone.with_keys_of(old).serve()
    wait_until(lambda: clone.values(PEOPLE, keys) == dict.fromkeys(keys, 7), PATIENCE, "the load is taken over", pause=2)


def test_a_clone_right_after_a_load_has_that_load(sites, ledger):
    old, clone = sites("old").create(), sites("clone", lake="staging").await_restore()
    ledger.bulk_load(old, range(50))
    clone.restore("--yes", f"--clone={old.lake.as_uri()}")
    ledger.check(clone.serve())


def test_a_repeated_clone_has_the_purges_since_its_first_attempt(sites, ledger):
    old, clone = sites("old").create(), sites("clone", lake="staging").await_restore()
    ledger.write_all(old)
    old.online.call("CreateFeatureGroup", **definition("junk"))
    old.call("PutRecord", **person("junk"))
    old.call("PutRecord", **person(PEOPLE, id=(purged := 918273645546)))
    old.wait_for_backup()
    killed = clone.spawn_restore(f"--clone={old.lake.as_uri()}")
    wait_until(lambda: len(clone.objects("bases")) == 2, PATIENCE, "the first attempt has taken its bases", pause=0.001)
    killed.kill()
    first_bases = set(clone.objects("bases"))
    assert files_with(clone.directory, str(purged))
    old.offline.granary("purge", PEOPLE, "--record=1", f"--record={purged}")
    old.online.call("DeleteFeatureGroup", name="junk")
    old.offline.job("DropFeatureGroup", feature_group="junk")
    assert list(clone.lake.glob("**/junk-*/**/*.parquet"))
    assert clone.restore("--yes", f"--clone={old.lake.as_uri()}")["proof"]
    assert not list(clone.lake.glob("**/junk-*/**/*.parquet"))
    assert clone.serve().values(PEOPLE, ledger.keys).keys() == dict(clone.events(PEOPLE)).keys() == set(ledger.keys) - {1}
    wait_until(lambda: first_bases.isdisjoint(clone.objects("bases")), PATIENCE, "the first bases are deleted", pause=0.5)
    assert files_with(clone.directory, str(purged)) == files_with(clone.lake, str(purged)) == []


def test_a_clone_after_a_killed_restore_in_place_deletes_no_original_table(sites, ledger):
    """The dropped group of the clone's source has the id of a group that the killed restore has left in the catalog."""
    old, other, new = sites("old").create(), sites("other", lake="other-lake").create(), sites("new").await_restore()
    ledger.write_all(old)
    assert old.events(PEOPLE)
    kill(*old.processes)
    other.online.call("DeleteFeatureGroup", name=PEOPLE)
    other.offline.job("DropFeatureGroup", feature_group=PEOPLE)
    other.wait_for_backup()
    killed = new.spawn_restore()
    assert any("replayed" in line for line in killed.stderr)
    killed.kill()
    originals = set(old.lake.glob("**/year=*/**/*.parquet"))
    new.spawn_restore(f"--clone={other.lake.as_uri()}").communicate(timeout=PATIENCE)
    assert originals and all(path.exists() for path in originals)


def test_the_loss_of_the_newest_objects_is_noticed_without_events(sites, ledger):
    """Covers "object missing or damaged". A load moves no offset of its table."""
    old, new = sites("old").create(), sites("new").await_restore()
    old.wait_for_backup()
    earlier = old.objects("log")
    ledger.bulk_load(old, range(50))
    old.wait_for_backup()
    kill(*old.processes)
    for path in old.objects("log")[len(earlier):]:
        path.unlink()
    assert "missing" in old.backup("verify", code=CORRUPT) and "last_good_time=" in new.restore("--yes", code=NOT_FOUND)


def test_purges_and_drops_reach_a_former_location(sites, ledger, tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    site = sites("old", settings={"backup.url": first.as_uri()}).create()
    ledger.write_all(site)
    site.wait_for_backup()
    kill(site.compactor)
    site.settings["backup.url"] = second.as_uri()
    site.compactor.start()
    site.wait_for_backup()
    assert first.as_uri() in str(site.offline.call("DescribeBackup")["problems"])
    assert first.as_uri() in str(site.offline.job("Purge", feature_group=PEOPLE, records=["1"])["purge"]["not_reached"])
    for group in (PEOPLE, CACHE):
        site.online.call("DeleteFeatureGroup", name=group)
    site.offline.job("DropFeatureGroup", feature_group=CACHE)
    clone = sites("clone", lake="staging").await_restore()
    assert clone.restore("--yes", f"--clone={first.as_uri()}", "--no-tables")["proof"]["left_out"]["cells"] == len(ledger.keys)
    assert clone.serve().values(PEOPLE, ledger.keys).keys() == set(ledger.keys) - {1}
    site.offline.granary("purge", PEOPLE, "--record=1", "--backups")
    assert not list(first.glob("_granary/backup/*/*/*")) and "problems" not in site.offline.call("DescribeBackup")
    assert site.backup("verify")["is_newest_state_proven"]


def test_a_clone_without_tables_refuses_what_it_cannot_compute(sites):
    old, clone, tomorrow = sites("old").create(), sites("clone", lake="staging").await_restore(), int(time.time()) + 86_400
    for key, seconds in enumerate((int(time.time()) - 60, tomorrow)):
        old.call("PutRecord", **person(PEOPLE, id=key, at=time_text(seconds)))
    view = "CREATE FEATURE VIEW totals EVERY '5s' AS SELECT id, count(*) AS trips FROM events(people) GROUP BY id"
    old.online.granary("define", view, f"--timeout={PATIENCE}s", f"--query-endpoint={old.offline.endpoint}")
    wait_until(lambda: trips_of(old.get("totals", 0)) == 1, PATIENCE, "a run")
    old.wait_for_backup()
    kill(*old.processes)
    killed = clone.spawn_restore(f"--clone={old.lake.as_uri()}", "--no-tables")
    assert any("serve reads" in line for line in killed.stderr)
    killed.kill()
    assert clone.restore("--yes", f"--clone={old.lake.as_uri()}", "--no-tables")["proof"]["tables"] == 0
    assert clone.serve().get(PEOPLE, 0)["found"]
    assert clone.online.status("GetRecord", feature_group="totals", record_identifier="0") != "OK"
    assert int(clone.offline.call("SetRetention", feature_group=PEOPLE)["removed_until_us"]) == tomorrow * 10**6
    clone.offline.granary("offline", "retention", PEOPLE, "forever", "--history-reloaded")
    assert trips_of(clone.get("totals", 0)) is None


@pytest.mark.parametrize("loss", ["flush", "load", "gap", "file"])
def test_lost_history_is_found_by_a_dry_run_and_never_proven(sites, ledger, loss):
    old, new, clone = sites("old").create(), sites("new").await_restore(), sites("clone", lake="staging").await_restore()
    files = lambda: {*old.lake.glob("**/_delta_log/*.json"), *old.lake.glob("**/year=*/**/*.parquet")}
    ledger.write_all(old)
    kept, before = old.events(PEOPLE), files()
    for key in (100, 101):
        ledger.bulk_load(old, [key]) if loss == "load" else ledger.send(old, PEOPLE, key)
        old.events(PEOPLE)
    is_trimmed = lambda: not any(it["change_log_bytes"] for it in old.status()["nodes"][0]["replicas"])
    wait_until(is_trimmed, PATIENCE, "the shards have trimmed all events")
    old.wait_for_backup()
    kill(*old.processes)
    later = sorted(path for path in files() - before if path.suffix == (".parquet" if loss == "file" else ".json"))
    if loss == "gap":
        later.pop(0).unlink()
        assert "has lost a commit" in new.restore("--yes", "--accept-table-loss", code=CORRUPT)
    for path in later:
        path.unlink()
    for site, flags in ((clone, [f"--clone={old.lake.as_uri()}"]), (new, [])):
        assert "has lost history" in site.restore("--dry-run", *flags, code=CORRUPT)
        for step in ("replayed 2 of 2", "serve reads"):
            killed = site.spawn_restore("--accept-table-loss", *flags)
            next((line for line in killed.stderr if step in line), None)
            killed.kill()
        proof = site.restore("--yes", "--accept-table-loss", *flags)["proof"]
        assert (proof["tables"], proof["incomplete_tables"]) == (0, [PEOPLE])
        assert sorted(site.serve().events(PEOPLE)) == sorted(kept) and len(site.values(PEOPLE, (100, 101))) == 2


def test_silent_seeds_do_not_delay_a_restore(sites, lost):
    new, silent = sites("new").await_restore(), sites("silent", lake="other").await_restore().nodes[0]
    new.seeds_flag = f"--seeds={silent.address},{silent.address},{new.nodes[0].address}"
    with paused(silent):
        began = time.time()
        new.restore("--dry-run", "--timeout=20s")
        assert time.time() - began < 20


def assert_only_people_lack_history(site, ledger):
    """Also writes each record again."""
    def join(group):
        spine = f"SELECT 0 AS id, '{ledger.event_time(2 * len(ledger.keys))}' AS cut"
        return site.offline.outcome("PointInTimeJoin", spine_sql=spine, cut_off_column="cut", joins=[{"feature_group": group}])

    ledger.write_all(site)
    assert sorted(site.events(CACHE)) == sorted((key, number) for group, key, number in ledger.writes if group == CACHE)
    assert site.events(PEOPLE) == []
    assert join(CACHE)[0] == "OK" and "has removed the events" in join(PEOPLE)[1]


@pytest.mark.parametrize("access", ["written", "read"])
def test_a_refused_kms_key_is_found_before_the_fence_and_the_advice_works(new_site, proxy, store, name, access):
    def objects():
        return {it["Key"]: it["ETag"] for it in store.s3.list_objects_v2(Bucket=BUCKET, Prefix=f"{name}/")["Contents"]}

    old, ledger = with_groups(new_site("old", 1)), Ledger(keys=4)
    ledger.write_all(old)
    ledger.check(old)
    proxy.refused = "alias/people"
    ledger.write_all(old)
    old.wait_for_backup()
    values = {group: old.values(group, ledger.keys) for group in (PEOPLE, CACHE)}
    kill(*old.processes)
    new, before = new_site("new", 1).await_restore(), objects()
    attempts = [["--yes"], ["--dry-run"], ["--yes", "--accept-table-loss"]]
    if access == "read":
        proxy.unreadable = "alias/people"
        attempts.append(["--yes", f"--set=object_store.kms_exempt_groups={PEOPLE}"])
    for flags in attempts:
        error = new.restore(*flags, code=UNAVAILABLE)
        assert objects() == before
        assert f"the table of people cannot be {access} (KMS key alias/people)" in error
    advice = error.split("`")[1].split()

    restored = new
    if access == "read":
        restored = new_site("clone", 1, {"object_store.url": f"s3://{BUCKET}/{name}-clone"}).await_restore()
        assert "name=nobody" in restored.restore("--yes", *advice, "--without-table=nobody", code=INVALID)
        assert "NO HISTORY of people" in restored.restore(*advice, code=INVALID)
        restored.restore("--dry-run", *advice)
        restored.settings["object_store.kms_exempt_groups"] = PEOPLE
    proof = restored.restore("--yes", *advice)["proof"]
    assert (proof["tables"], proof["left_out_tables"]) == ((2, []) if restored is new else (1, [PEOPLE]))
    restored.serve()
    assert {group: restored.values(group, ledger.keys) for group in values} == values
    if restored is new:
        ledger.write_all(new)
        assert len(new.events(CACHE)) == 3 * len(ledger.keys)
    else:
        assert_only_people_lack_history(restored, ledger.copy())

    proxy.refused = proxy.unreadable = "nothing"
    if restored is not new:
        assert objects() == before
        new.restore("--yes")
        new.serve()
    assert_works(new, ledger)
    assert not any("_granary_probe" in path for path in objects())


@pytest.mark.parametrize("lost_part", ["cluster", "shards"])
def test_a_kms_key_that_is_gone_costs_only_the_history_of_its_group(new_site, proxy, store, lost_part):
    nodes = 5 if lost_part == "shards" else 1
    site, ledger = with_groups(new_site("old", nodes, {"cluster.shards": nodes})), Ledger(keys=12)
    ledger.write_all(site)
    flushed = set(site.events(PEOPLE))
    is_trimmed = lambda: not any(it.get("change_log_bytes") for node in site.status()["nodes"] for it in node["replicas"])
    wait_until(is_trimmed, PATIENCE, "the shards have trimmed all events")
    proxy.refused = "alias/people"
    ledger.write_all(site)
    site.wait_for_backup()
    values = site.values(PEOPLE, ledger.keys)
    if lost_part == "shards":
        kill(*two_nodes_to_lose(site)[0], *site.services)
        site.wait_for_advice("has no majority", "granary restore --lost-shards")
        flags = ["--yes", "--lost-shards"]
    else:
        kill(*site.processes)
        site, flags = new_site("new", 1).await_restore(), ["--yes"]
    proxy.unreadable = "alias/people"

    deletion, advice = site.restore(*flags, code=UNAVAILABLE).split("`")[2:4]
    for directory in re.findall(rf"s3://{BUCKET}/(\S+/)", deletion):
        for found in store.s3.list_objects_v2(Bucket=BUCKET, Prefix=directory).get("Contents", []):
            store.s3.delete_object(Bucket=BUCKET, Key=found["Key"])
    if lost_part == "cluster":
        killed = site.spawn_restore(*advice.split())
        assert any("replayed 1 of 1" in line for line in killed.stderr)
        killed.kill()
    proof = site.restore(*flags, *advice.split())["proof"]
    assert (proof["tables"], proof["incomplete_tables"]) == (1, [PEOPLE])
    site.settings["object_store.kms_exempt_groups"] = PEOPLE
    assert site.serve().values(PEOPLE, ledger.keys) == values
    if lost_part == "shards":
        site.offline.granary("offline", "accept-data-loss", PEOPLE, "--yes")
    assert_only_people_lack_history(site, ledger)

    site.offline.granary("offline", "retention", PEOPLE, "forever", "--history-reloaded")
    held_and_later = {(key, number) for group, key, number in ledger.writes if group == PEOPLE} - flushed
    assert sorted(site.events(PEOPLE)) == sorted(held_and_later)
