"""The stable formats (docs/reference/formats/stability.md): this build opens, restores and upgrades what each release has stored.

`upgrade/` has the fixtures, which `support/release_fixtures.py` makes. The rolling upgrade starts with the binary that
GRANARY_PREVIOUS names, which is that of the newest fixture's release. Without the variable, this build replaces itself.
"""

import base64
import collections
import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import random
import signal
import statistics
import subprocess
import tarfile
import threading

import pytest

import release_fixtures as data
import secured
from release_fixtures import ReleaseSite, day, release_of
from restores import CACHE, INVALID, PATIENCE, PEOPLE, Ledger, files_of, start
from servers import binary, free_ports, wait_until

ARCHIVES = pathlib.Path(__file__).parent / "upgrade"
FORBIDDEN = 6
DELETED = (data.SOFT_DELETED, data.HARD_DELETED, data.PURGED)


@pytest.fixture(scope="module", autouse=True)
def methods(tmp_path_factory):
    """The gRPC client learns the methods from the present build, because the previous build may lack some."""
    if not secured.METHODS:
        with secured.Cluster(tmp_path_factory.mktemp("methods"), ["dev"]) as cluster:
            cluster.start()


def archives(directory):
    found = sorted(directory.glob("*.tar.xz"), key=lambda path: (release_of(path), "encrypted" not in path.name))
    assert found, f"no archive in {directory}"
    return found


def for_each(paths):
    return pytest.mark.parametrize("archive", paths, ids=lambda path: path.name.removesuffix(".tar.xz"))


def site_for(archive, directory, **options):
    return ReleaseSite(directory / "site", is_encrypted="encrypted" in archive.name, **options)


def assert_same(found, expected):
    """The rows may have any order."""
    in_order = lambda rows: sorted(rows, key=lambda row: json.dumps(row, sort_keys=True))
    assert in_order(found) == in_order(expected)


def as_text(value):
    """A value as the command line prints it for the online store."""
    if isinstance(value, dict):
        return {name: as_text(it) for name, it in value.items()}
    if isinstance(value, list):
        return [as_text(it) for it in value]
    return value if isinstance(value, str) else json.dumps(value).removesuffix(".0")


def online(site, group):
    return [it["record"] for it in site.run("scan", group)]


def features(site, *arguments):
    """The features of one entity."""
    (response,) = site.run("get-features", *arguments)
    return {name: value for part in response["selections"] for name, value in part["entities"][0]["features"].items()}


def latest_users(events):
    return {it["id"]: it for it in sorted(events, key=lambda it: it["at"]) if it["id"] not in DELETED}


def check_types_and_keys(site):
    assert_same(online(site, "typed"), as_text([data.TYPED, data.SPARSE]))
    assert_same(site.sql(f"SELECT {', '.join(data.TYPED)} FROM typed"), [data.TYPED, data.SPARSE])
    assert site.sql("""SELECT puts, nulls FROM "typed$statistics" WHERE feature = 'whole'""") == [{"puts": 2, "nulls": 1}]
    key = lambda visit: visit["who"].replace("|", "\\|") + f"|{visit['shop']}"
    assert_same(site.run("scan", "visits"), [
        {"record_identifier": key(it), "record": as_text(it) | {"record_key": key(it)}, "expires_at": "2123-12-08T00:00:00Z"}
        for it in data.VISITS])
    assert_same(site.sql("SELECT who, shop, at, spent FROM events(visits)"), [*data.VISITS, data.EXPIRED_VISIT])


def check_users(site, added=()):
    events = [*data.USER_EVENTS, *added]
    assert_same(online(site, "users"), as_text(list(latest_users(events).values())))
    assert_same(site.sql("SELECT id, at, trips, city, tier FROM events(users)"), events)
    # `events` would hide a row that is in the table twice. Another program reads the table here.
    puts = [row["trips"] for row in data.delta_rows(site, "users") if row["granary_operation"] == "put"]
    assert sorted(puts) == sorted([data.REVERTED_USER["trips"], *(it["trips"] for it in events)])


def check_payments(site, added=()):
    """The broker has all messages from the first on, so a source that has lost its progress would write them twice."""
    payments = [*data.PAYMENTS, *added]
    site.run("source", "wait", "payments_in", f"--within={PATIENCE}s")
    assert_same(site.sql("SELECT id, at, card, amount FROM payments"), payments)
    rejected = base64.b64encode(data.REJECTED).decode()
    assert [it["value"] for it in online(site, "payments_in_rejected")] == [rejected]
    assert site.sql("SELECT value FROM payments_in_rejected") == [{"value": rejected}]
    site.run("feature-view", "wait", "cards")
    check_cards(site, payments, 2100)


def check_cards(site, payments, year):
    for card in (f"{year}-0", f"{year}-1"):
        amounts = [it["amount"] for it in payments if it["card"] == card]
        assert features(site, "--with=cards", f"card={card}", f"--at={year}-01-01T01:00:00Z") == {
            "n_1d": len(amounts), "total_1d": sum(amounts), "most_1d": max(amounts), "recent_1d": amounts[-2:],
            "amounts_1d": len(amounts), "spread_1d": statistics.variance(amounts)}, card


def check_definitions(site):
    totals = collections.Counter()
    for visit in [*data.VISITS, data.EXPIRED_VISIT]:
        totals[visit["shop"]] += visit["spent"]
    assert {int(it["shop"]): int(it["total"]) for it in online(site, "shops")} == totals
    assert_same(site.sql("SELECT shop, total FROM shops"), [{"shop": shop, "total": it} for shop, it in totals.items()])
    trips = latest_users(data.USER_EVENTS)[10]["trips"]
    assert features(site, "--service=rides", "id=10", "--input=factor=2") == {"trips": trips, "scaled": 2 * trips}
    assert "trips >= 0" in site.run("put", "users", "id=1", f"at={day(9)}", "trips=-1", code=INVALID)
    assert "gone" not in [it["name"] for it in site.run("feature-group", "list")[0]["feature_groups"]]
    assert [row["trips"] for row in data.delta_rows(site, "gone")] == [1]


def check_access(site):
    assert site.run("get", "users", 10, identity=site.bob)[0]["record"].keys() == {"id", "at", "trips", "tier"}
    assert "revoked" in site.run("get", "users", 10, identity=data.REVOKED, code=FORBIDDEN)
    assert [(it["name"], it["reads_per_second"]) for it in site.run("quota", "list")[0]["quotas"]] == [("bob", 1234)]


def check_documents(site):
    saved = latest_users(it for it in data.USER_EVENTS if it not in data.UNFLUSHED_USERS)
    rebuilt = {row["id"]: row.get("trips") for row in site.run("training-set", "rebuild", "saved")}
    assert rebuilt == {id: saved.get(id, {}).get("trips") for id in range(1, 45)}
    jobs = {(it["kind"], it["state"]) for it in site.run("job", "list", "users")[0]}
    assert jobs >= {(kind, "succeeded") for kind in ("purge", "load", "revert", "optimize")}
    assert sorted(it["trips"] for it in site.tail()) == sorted(it["trips"] for it in data.UNFLUSHED_USERS)


def stored_ledger():
    """The ledger after `write_all`, as the fixture has it."""
    ledger = Ledger()
    for group, key in itertools.product((PEOPLE, CACHE), ledger.keys):
        ledger.writes[group, key, next(ledger.numbers)] = 0
    return ledger


def check_everything(site, ledger):
    for check in (check_types_and_keys, check_users, check_payments, check_definitions, check_access, check_documents):
        check(site)
    ledger.check(site)
    check_new_writes(site, ledger)


def check_new_writes(site, ledger):
    # A retry of the fixture's first write, which the ledger must not find twice.
    Ledger().send(site, PEOPLE, 0)
    ledger.send(site, PEOPLE, 1)
    ledger.check(site)
    # The second is older than the record's soft delete, so only the history takes it.
    users = [data.user(20, 5, 420), data.user(data.SOFT_DELETED, 1, 401) | {"at": "2024-01-01T12:00:00Z"}]
    payment = data.payment(12, 2100)
    site.put("users", users)
    # Both messages are dated before the purge.
    site.send(payment, data.PURGED_PAYMENT)
    check_users(site, users)
    check_payments(site, [payment])
    assert sorted(it["trips"] for it in site.tail()) == [401, 420]
    check_patches(site)


def check_patches(site):
    """Record 12 was put by the release, and record 30 was loaded."""
    wait_until(lambda: has_newest_cluster_version(site), PATIENCE, "the cluster version has risen")
    site.run("update", "users", 12, f"at={day(8)}", "city=Porto")
    (site.directory / "tiers.csv").write_text(f"id,at,tier\n30,{day(8)},iron\n")
    site.run("load", "users", "tiers.csv", "--merge=tier")
    site.put("users", [data.user(12, 6, 612)])
    expected = [data.user(12, 8, 612, city="Porto"), data.user(30, 8, 130, tier="iron")]
    assert_same([it for it in online(site, "users") if it["id"] in ("12", "30")], as_text(expected))
    assert_same(site.sql("SELECT id, at, trips, city, tier FROM latest(users) WHERE id IN (12, 30)"), expected)


@for_each(archives(ARCHIVES))
def test_data_of_a_release_is_complete_and_takes_writes(archive, tmp_path):
    with site_for(archive, tmp_path) as site:
        site.unpack(archive)
        start(*site.nodes, site.router)
        # A query service would repair the view, and remove these idle entities.
        check_cards(site, data.PAYMENTS, 2024)
        start(site.compactor, site.query, site.consumer)
        check_everything(site.connect(), stored_ledger())


def test_random_histories_on_the_records_of_a_release_follow_the_rule(tmp_path):
    archive, dice, names = ARCHIVES / "0.1.0.tar.xz", random.Random(1), ("trips", "city", "tier")
    events = [it for it in data.USER_EVENTS if it["id"] not in DELETED]
    ids = sorted({it["id"] for it in events})

    def model(key, at):
        history = sorted((it for it in events if it["id"] == key and it["at"] <= at), key=lambda it: it["at"])
        values = {}
        for event in history:
            values = (values if event.get("is_patch") else {}) | event
        return [values.get(name) for name in names]

    with site_for(archive, tmp_path) as site:
        site.unpack(archive).start().connect()
        wait_until(lambda: has_newest_cluster_version(site), PATIENCE, "the cluster version has risen")
        for number in range(24):
            way, name = dice.choice(["put", "load", "merge", "merge", "delete"]), dice.choice(names)
            values = {"trips": number, "city": f"city {number}", "tier": f"tier {number}"}
            values = {"merge": {name: values[name]}, "delete": {}}.get(way, values)
            row = {"id": dice.choice(ids), "at": day(dice.randint(1, 9))} | values
            (site.directory / f"{number}.jsonl").write_text(json.dumps(row))
            site.run(*{
                "put": ["ingest", f"{number}.jsonl", "--group=users"],
                "load": ["load", "users", f"{number}.jsonl"],
                "merge": ["load", "users", f"{number}.jsonl", f"--merge={name}"],
                "delete": ["delete", "users", row["id"], f"--event-time={row['at']}"],
            }[way])
            events.append(row | {"is_patch": way == "merge"})

        values_of = lambda row: [row.get(name) for name in names]
        served, latest = ({int(it["id"]): it for it in rows} for rows in (online(site, "users"), site.sql("SELECT * FROM latest(users)")))
        for key in ids:
            expected = model(key, day(9))
            assert values_of(latest.get(key, {})) == expected
            assert values_of(served.get(key, {})) == [it if it is None else as_text(it) for it in expected]
        labels = list(itertools.product(ids, map(day, range(1, 10))))
        (site.directory / "labels.csv").write_text("id,cut\n" + "".join(f"{key},{at}\n" for key, at in labels))
        trained = site.run("training-set", "--spine-file=labels.csv", "--cut-off=cut", "--with=users")
        assert [values_of(it) for it in trained] == [model(*it) for it in labels]


def test_an_upgrade_gives_a_horizon_only_to_groups_with_rows_from_the_future(tmp_path):
    archive = ARCHIVES / "0.1.0.tar.xz"
    with site_for(archive, tmp_path) as site:
        del site.settings["router.event_time_ahead_max"]
        site.unpack(archive).start().connect()
        horizon = lambda group: site.call("DescribeFeatureGroup", name=group).get("tags", {}).get("granary_horizon")
        is_decided = lambda: horizon("payments") not in (None, "upgrading") and horizon("users") is None
        wait_until(is_decided, PATIENCE, "the groups have their horizons")
        site.put("payments", [data.payment(13, 2100)])
        assert "granary_horizon" in site.run("put", "users", "id=1", "at=2100-01-01T00:00:00Z", code=INVALID)


def test_nodes_that_used_fjall_open_with_sled_and_lose_nothing(tmp_path):
    archive = ARCHIVES / "0.1.0-encrypted.tar.xz"
    with site_for(archive, tmp_path) as site:
        site.unpack(archive)
        stems = lambda node: {it.name.split(".")[0] for it in node.data_dir.iterdir()}
        engines = lambda: [stems(node) & {"fjall", "sled"} for node in site.nodes]
        assert engines() == [{"fjall"}] * 3
        site.start().connect()
        replicas = lambda: [it for node in site.status()["nodes"] for it in node.get("replicas", []) if it["shard"]]
        wait_until(lambda: [it["engine_verified"] for it in replicas()] == [True] * 6, PATIENCE, "reads use sled")
        assert engines() == [{"sled"}] * 3
        assert "the engine was changed from fjall to sled" in {it["rebuilt_because"] for it in replicas()}
        check_types_and_keys(site)
        check_users(site)
        stored_ledger().check(site)


@for_each(archives(ARCHIVES))
def test_backup_of_a_release_is_restored_without_its_nodes(archive, tmp_path):
    with site_for(archive, tmp_path, nodes=1) as site:
        site.unpack(archive, with_nodes=False)
        assert site.backup("verify")["is_newest_state_proven"]
        site.await_restore().restore("--yes")
        site.serve().run("source", "resume", "payments_in")
        check_everything(site, stored_ledger())


@contextlib.contextmanager
def reading_and_writing(site, ledger):
    """Each read must return the write before it. Yields a function that waits for some more of both."""
    def run():
        for key, group in itertools.cycle(itertools.product(ledger.keys, (PEOPLE, CACHE))):
            ledger.send(site, group, key)
            assert site.values(group, [key]) == {key: next(reversed(ledger.writes))[2]}
            if stop.wait(0.02):
                return

    def wait_for_traffic():
        enough = len(ledger.writes) + 5
        wait_until(lambda: client.done() and client.result() or len(ledger.writes) >= enough, PATIENCE, "reads and writes")

    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        client = pool.submit(run)
        try:
            yield wait_for_traffic
        finally:
            stop.set()
        client.result()


@for_each(archives(ARCHIVES)[-1:])
def test_rolling_upgrade_from_the_last_release_loses_no_write(archive, tmp_path):
    previous = binary(os.environ.get("GRANARY_PREVIOUS"))
    with site_for(archive, tmp_path) as site:
        for process in site.processes:
            process.program = previous
        site.unpack(archive).start().connect()
        ledger = stored_ledger()
        with reading_and_writing(site, ledger) as wait_for_traffic:
            # The order of docs/operations/running.md.
            for process in [*site.nodes, site.compactor, site.query, site.consumer, site.router]:
                wait_for_traffic()
                assert process.stop(signal.SIGTERM) == 0
                if process is not site.router:
                    wait_for_traffic()
                process.program = binary()
                process.start()
            wait_for_traffic()
        wait_until(lambda: has_newest_cluster_version(site), PATIENCE, "the cluster version has risen")
        check_everything(site.connect(), ledger)
        # The backup now has entries of both builds.
        site.wait_for_backup()
        assert site.backup("verify")["is_newest_state_proven"]


def has_newest_cluster_version(site):
    cluster = site.command("cluster", "nodes", site.seeds_flag)
    return {it["supported_version"] for it in cluster["nodes"]} == {cluster["cluster_version"]}


@for_each(archives(ARCHIVES / "refused"))
def test_data_from_before_the_first_release_is_refused_and_not_changed(archive, tmp_path):
    """Each archive is the data directory of `granary dev`."""
    with tarfile.open(archive) as files:
        files.extractall(tmp_path, filter="data")
    for node in tmp_path.glob("data/node-*"):
        (node / "allow-moved-data").touch()
    contents = lambda: {path: it for path, it in files_of(tmp_path).items() if path.name != "lock"}
    before = contents()
    command = [binary(), "dev", "--data-dir", tmp_path / "data", "--listen", f"127.0.0.1:{free_ports(4)}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 1 and "another version of Granary wrote this data directory" in done.stderr, done.stderr
    assert contents() == before
