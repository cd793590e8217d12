"""One store lives through four clusters and a clone. Each test continues the one before, which keeps the file cheap.

A docstring names in quotes the failures that its test covers. `restore_faults.py` has the expensive ones, and all bounds in seconds.
"""

import json
import re
import time
import types

import pytest

from file_search import OTHER, PERSON, SECRET, files_with
from restores import (CONFLICT, CORRUPT, IN_USE, INVALID, NOT_FOUND, PATIENCE, PEOPLE, Ledger, Sites, files_of, flip_bit, kill, seconds_of,
                      time_text, trips_of)
from secured import definition, person
from servers import wait_until

POLICY = """
permit (principal, action, resource);
forbid (principal == User::"bob", action, resource is Feature) when { resource.name == "salary" };
"""
DEFINITIONS = """
CREATE FEATURE VIEW cities AS SELECT city, sum(trips) OVER last ('1h') AS trips FROM rides GROUP BY city;
CREATE FEATURE SERVICE travel (more Integral) AS SELECT cities.trips_1h + request.more AS trips"""
CASES = ("007", "7", "online", "offline", "deleted", "expiring", "expired", OTHER)


def write_cases(site):
    """Records that the tables could not bring back, and the person who is purged later."""
    group = definition("cases")
    group["features"][0]["type"] = "FEATURE_TYPE_STRING"
    site.online.call("CreateFeatureGroup", **group)
    for key, options in {
        "007": {}, "deleted": {}, OTHER: {},
        "online": {"target_stores": ["TARGET_STORE_ONLINE"]},
        "offline": {"target_stores": ["TARGET_STORE_OFFLINE"]},
        "expiring": {"ttl": {"unit": "TTL_UNIT_WEEKS", "value": 5_000}},
        "expired": {"ttl": {"unit": "TTL_UNIT_SECONDS", "value": 1}},
    }.items():
        site.call("PutRecord", **person("cases", id=key), **options)
    site.call("PutRecord", **person("cases", id=PERSON, city=SECRET))
    site.call("DeleteRecord", feature_group="cases", record_identifier="deleted", event_time="2024-01-02T00:00:00Z",
              target_stores=["TARGET_STORE_ONLINE"])
    cases = {key: site.get("cases", key) for key in CASES}
    assert {key for key, it in cases.items() if it.get("found")} == {"007", "online", "expiring", OTHER}
    assert cases["expiring"]["expires_at"]
    return cases


@pytest.fixture(scope="module")
def story(tmp_path_factory):
    """`site` is the newest cluster that has served: at first one that was killed under load. `empty` waits for a restore."""
    with Sites(tmp_path_factory.mktemp("restore")) as sites:
        site, ledger = sites("first").create(), Ledger(keys=8)
        story = types.SimpleNamespace(sites=sites, site=site, ledger=ledger, cases=write_cases(site))
        for group in ("rides", "former"):
            site.online.call("CreateFeatureGroup", **definition(group))
            site.online.call("PutRecord", **person(group, trips=1_234_567, at=time_text(int(time.time()))))
        site.online.granary("define", DEFINITIONS, f"--timeout={PATIENCE}s", f"--query-endpoint={site.offline.endpoint}")
        ledger.write_all(site)
        ledger.bulk_load(site, range(100, 120))
        (story.load,) = site.offline.call("ListJobs")["jobs"]
        story.events = tail(site, story.sites.directory / "position")
        story.moment, story.ledger_at_moment = time_text(time.time()), ledger.copy()

        site.online.granary("access", "put", "salaries", "-", text=POLICY)
        site.online.call("DeleteFeatureGroup", name="former")
        story.receipt = site.offline.job("Purge", feature_group="cases", records=[PERSON])["purge"]
        story.request, story.response = ledger.send(site, PEOPLE, 200)
        story.backed_up_at = time.time()
        with ledger.writing(site):
            site.wait_for_backup()
            kill(site.compactor)
            site.online.call("PutRecord", **person("rides", id=2))
            tail(site, sites.directory / "lost-position", group="rides")
            kill(*site.processes)
        story.empty = sites("second", shards=3).await_restore()
        yield story


def tail(site, position, code=0, group=PEOPLE):
    """The events of a group after the position in a file, or the error."""
    output = site.offline.granary("tail", group, "--from-beginning", "--until-caught-up", "--output=json", "--position-file", position, code=code)
    return output if code else [json.loads(line) for line in output.splitlines() if "without events" not in line]


def assert_has_the_cases_and_the_policy(story, site):
    assert {key: site.get("cases", key) for key in CASES} == story.cases
    assert site.query.client(site.bob).status("Sql", sql="SELECT salary FROM people") == "PERMISSION_DENIED"
    assert files_with(site.directory, PERSON) == files_with(site.directory, SECRET) == []
    assert files_with(site.directory, OTHER)


def assert_serves_the_view(site):
    def read():
        status, text = site.online.http("POST", "/get-online-features", request)
        return status == 200 and text

    request = {"feature_service": "travel", "entities": {"city": ["Lisbon"], "more": [1]}}
    assert "1234568" in wait_until(read, PATIENCE, "the view is rebuilt", pause=0.5), "its first answer must be right"


def test_damage_is_found_and_refused(story):
    """Covers "object missing or damaged": a refusal that names the last good time."""
    site, file = story.empty, story.empty.objects("log")[-2]
    intact = file.read_bytes()
    try:
        flip_bit(file)
        assert file.name in site.backup("verify", code=CORRUPT)
        assert "last_good_time=" in site.restore("--yes", code=NOT_FOUND)
        file.unlink()
        assert "last_good_time=" in site.restore("--yes", code=NOT_FOUND)
    finally:
        file.write_bytes(intact)
    assert site.backup("verify")["is_newest_state_proven"]
    (erasure,) = site.lake.glob("_granary/backup/erasures/*")
    aside = erasure.rename(site.directory / "erasure")
    status = site.backup("status")
    aside.rename(erasure)
    assert not status["restorable"] and erasure.name in status["problems"][0]
    status = site.backup("status")
    assert (len(status["restorable"]), status["gaps"], status["problems"]) == (1, [], []) and status["verified_at"]


def test_a_missing_or_damaged_file_of_a_table_is_found_before_the_fence(story):
    site, file = story.empty, next(story.empty.lake.glob("**/rides*/**/year=*/**/*.parquet"))
    intact = file.read_bytes()
    try:
        for damaged in (intact[:-1], bytes(len(intact))):
            file.write_bytes(damaged)
            assert file.name in site.restore("--dry-run", code=CORRUPT)
        file.unlink()
        assert file.name in site.restore("--dry-run", code=CORRUPT)
    finally:
        file.write_bytes(intact)


def test_a_table_can_be_read_when_the_loss_of_its_file_is_accepted(story):
    file, source = next(story.empty.lake.glob("**/rides*/**/year=*/**/*.parquet")), f"--clone={story.site.lake.as_uri()}"
    with story.sites("lossy", lake="lossy-lake").await_restore() as clone:
        aside = file.rename(clone.directory / "aside")
        try:
            assert file.name in clone.restore("--dry-run", source, code=CORRUPT)
            assert clone.restore("--yes", source, "--accept-table-loss")["proof"]["incomplete_tables"] == ["rides"]
        finally:
            aside.rename(file)
        assert clone.serve().events("rides") == []
        clone.call("PutRecord", **person("rides", trips=1))
        assert clone.events("rides") == [(1, 1)]
        (file,) = clone.lake.glob("**/rides*/**/year=*/**/*.parquet")
        file.write_bytes(bytes(file.stat().st_size))
        assert file.name in clone.offline.granary("offline", "accept-data-loss", "rides", "--yes")
        assert clone.events("rides") == []


def test_a_clone_has_an_earlier_moment_and_leaves_its_source_alone(story):
    """Covers "purge, then restore to before it". The policy is the newest, and a group that was deleted later is back."""
    source, before = story.site.lake, files_of(story.site.lake)
    assert int(story.receipt["in_backup_until_ms"]) > time.time() * 1_000 and files_with(source, PERSON)
    with story.sites("clone", lake="staging").await_restore() as clone:
        within_load = time_text(int(story.load["updated_at_ms"]) / 1_000 - 0.002)
        refusal = clone.restore("--yes", f"--clone={source.as_uri()}", f"--at={within_load}", code=CONFLICT)
        after_load = re.search(r"a load of people.* moment_after=(\S+Z)", refusal)[1]
        result = clone.restore("--yes", f"--clone={source.as_uri()}", f"--at={after_load}")
        assert "former was deleted later, and comes back" in result["plan"]["notes"]
        assert result["proof"]["purged"]["cells"] == 1
        story.ledger_at_moment.send(clone.serve(), PEOPLE, 300)
        story.ledger_at_moment.check(clone)
        assert "from another cluster" in tail(clone, story.sites.directory / "position", code=CONFLICT)
        assert tail(clone, story.sites.directory / "position-in-clone")
        assert trips_of(clone.get("former", 1)) == 1_234_567 and clone.events("former") == [(1, 1_234_567)]
        assert_has_the_cases_and_the_policy(story, clone)
        assert files_with(clone.lake, PERSON) == files_with(clone.lake, SECRET) == []
    assert files_of(source) == before


def test_a_clone_without_tables_refuses_a_window_until_its_history_is_back(story):
    with story.sites("bare", lake="empty").await_restore() as clone:
        clone.restore("--yes", f"--clone={story.site.lake.as_uri()}", "--no-tables")
        ride, file = clone.serve().get("rides", 1), clone.directory / "rides.csv"
        read = lambda: clone.online.outcome("GetRecord", feature_group="cities", record_identifier="Lisbon")
        wait_until(lambda: read()[0] != "UNAVAILABLE", PATIENCE, "the view is rebuilt", pause=0.5)
        assert "GranaryViewReadsRefused" in read()[1]
        assert clone.call("GetFeatureViewStatus", name="cities")["state"] == "incomplete"
        assert re.search(r"cities +1 +no", clone.online.granary("feature-view", "list"))
        assert "needs some of them" in clone.offline.outcome("Sql", sql="SELECT * FROM cities")[1]
        file.write_text(f"id,at,city,trips\n1,{story.moment},Lisbon,{trips_of(ride)}\n")
        clone.offline.granary("load", "rides", file)
        clone.offline.granary("offline", "retention", "rides", "forever", "--history-reloaded")
        assert_serves_the_view(clone)
        assert "1234567" in clone.offline.granary("sql", "SELECT * FROM cities")


def test_nothing_is_restored_without_consent(story):
    before = files_of(story.empty.lake)
    assert "MAY BE MISSING" in story.empty.restore(code=INVALID)
    story.empty.wait_for_advice("waits for its restore", "granary restore")
    assert files_of(story.empty.lake) == before


def test_a_lost_cluster_comes_back(story):
    """Covers "all nodes lost under load" and "retry across a restore"."""
    site = story.site = story.empty
    result = site.restore("--yes")
    complete_at = seconds_of(result["plan"]["complete_at"])
    assert complete_at >= story.backed_up_at
    assert site.restore("--yes") == {"restored": False, "proof": result["proof"]}
    old_session = {"level": "CONSISTENCY_LEVEL_SESSION", "sessions": [story.response["session"]]}
    assert trips_of(site.serve().get(PEOPLE, 200, consistency=old_session)) == trips_of(story.request)
    site.call("PutRecord", **story.request)
    assert_serves_the_view(site)
    story.ledger.check(site, complete_at)
    assert "a restore has taken back events" in tail(site, story.sites.directory / "lost-position", code=CONFLICT, group="rides")
    assert_has_the_cases_and_the_policy(story, site)
    assert site.online.status("DescribeFeatureGroup", name="former") == "NOT_FOUND"
    assert all(path.startswith("_granary/backup/") for path in files_with(site.lake, PERSON))
    site.wait_until_healthy()


def test_a_frozen_cluster_moves_to_other_shards_without_a_lost_write(story):
    """Covers "restore of a restore", and in a small form "64 to 256 shards" and "old cluster alive"."""
    old, new = story.site, story.sites("third", nodes=3, shards=1).await_restore()
    story.ledger.write_all(old)
    with story.ledger.writing(old):
        old.change("freeze")
    old.wait_until_read_only()
    old.wait_for_advice("frozen", "granary cluster unfreeze")
    result = new.restore("--yes", "--shard-count=2", "--read-only")
    proof = result["proof"]
    assert result["plan"]["was_frozen"] and (result["plan"]["source_shards"], proof["shards"]) == (3, 2)
    assert (proof["replayed"], proof["restored"]) == (old.state(), new.state())
    parts = sum(int(proof[part]["state_hash"], 16) for part in ("restored", "left_out"))
    assert parts % 2**128 == int(proof["replayed"]["state_hash"], 16)
    old.wait_for_advice("a restore has replaced this cluster", "send the clients to the new cluster")
    old.change("unfreeze", code=IN_USE)
    assert old.get(PEOPLE, 1)["found"]
    new.router.start()
    assert new.connect().get(PEOPLE, 1)["found"] and new.online.status("PutRecord", **person(PEOPLE)) == "UNAVAILABLE"
    assert old.get(PEOPLE, 1)["found"]
    new.restore("--yes", "--shard-count=2")
    assert "a restore has replaced" in old.online.outcome("GetRecord", feature_group=PEOPLE, record_identifier="1")[1]
    kill(*old.processes)
    new.router.stop()
    story.site = new.serve()
    story.ledger.check(new)


def test_what_a_survivor_has_beyond_the_backup_is_salvaged(story):
    """Covers "2 of 3 lost". With one node down, each acknowledged write is on the survivor."""
    old, (survivor, second, third) = story.site, story.site.nodes
    kill(old.compactor, old.query, third)
    story.ledger.write_all(old)
    kill(second, old.router)
    old.wait_for_advice("has no majority", "granary backup salvage")
    kill(survivor)
    salvage = old.backup("salvage", survivor.data_dir)
    assert not salvage["is_closed"] and any(shard["entries"] for shard in salvage["shards"])
    new = story.site = story.sites("fourth").await_restore()
    assert new.restore("--yes")["proof"]["committed_events"] >= len(story.ledger.keys)
    story.ledger.check(new.serve())
    assert_has_the_cases_and_the_policy(story, new)
    assert_serves_the_view(new)


def test_a_subscriber_continues_through_all_restores(story):
    events = story.events + tail(story.site, story.sites.directory / "position")
    order = "ORDER BY id, granary_write_stamp"
    history = story.site.offline.granary("sql", f'SELECT * FROM "{PEOPLE}$raw" {order}', "--wait", "--output=json")
    assert sorted(events, key=lambda event: event["id"]) == [json.loads(line) for line in history.splitlines()]
    assert len({event["granary_stream"] for event in events}) >= 6
    assert "from another cluster" in tail(story.site, story.sites.directory / "position-in-clone", code=CONFLICT)


def test_a_purge_reaches_the_backups_of_all_earlier_clusters(story):
    site = story.site
    assert files_with(site.lake, PERSON)
    site.offline.granary("purge", "cases", f"--record={PERSON}", "--backups")
    assert files_with(site.lake, PERSON) == files_with(site.lake, SECRET) == []
    assert files_with(site.lake / "_granary" / "backup", OTHER)


def test_the_compactor_verifies_the_backup_and_deletes_what_is_too_old(story):
    site = story.site
    kill(site.compactor)
    before = site.objects("bases") + site.objects("log")
    site.settings |= {"backup.retention": "1s", "backup.base_interval": "4s", "backup.verify_interval": "4s"}
    site.compactor.start()
    wait_until(lambda: not any(path.exists() for path in before), PATIENCE, "the old objects are deleted")
    wait_until(lambda: "verified_at_ms" in site.offline.outcome("DescribeBackup")[1], PATIENCE, "a verification", pause=0.5)
    assert json.loads(site.offline.granary("backup", "status", "--output=json"))["verified_at"]
    assert site.compactor.metric("granary_backup_verification_failed") == 0
    kill(*site.processes)
    assert site.backup("verify")["is_newest_state_proven"]
