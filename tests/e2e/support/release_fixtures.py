"""The fixture of a release: what a cluster of that build has stored. `recovery/test_upgrade.py` checks it.

A fixture has the directories of three nodes that were killed with -9, and their warehouse with its backup. To make the two
fixtures of a release, run this file with the binary of that release:

    export GRANARY_BIN=target/release/granary
    target/venv/bin/python tests/e2e/support/release_fixtures.py tests/e2e/recovery/upgrade

The archives of a release never change, so neither do the data below. Add data for a new kind of state, and check them only
if `site.release` has them. Nothing may depend on today's date: what expires has expired already, or does so after 2075.
The nodes of the encrypted fixture of 0.1.0 used the engine fjall, which sled replaces.
"""

import base64
import datetime
import fcntl
import json
import os
import pathlib
import re
import subprocess
import sys
import tarfile
import tempfile
from unittest import mock

import deltalake
import pyarrow as pa
from confluent_kafka.admin import NewTopic

import secured
from brokers import Broker, write_connections
from file_search import files_with
from restores import PATIENCE, PEOPLE, Ledger, Site, kill, start
from servers import binary, run_client

# The catalog stores the URL of its warehouse, and an upgrade keeps that URL. So this link leads to the unpacked warehouse.
WAREHOUSE = pathlib.Path("/tmp/granary-fixture-warehouse")
WRAPPING_KEY = base64.b64encode(bytes(range(32))).decode()
REVOKED = secured.Identity(key=("GK" + "0" * 16, "0" * 40))
POLICY = """permit (principal == User::"bob", action, resource);
forbid (principal == User::"bob", action, resource == Feature::"users/city");"""

# The daily runs of a view would pile up. With this period, the last run ends in 2024, and the next in 2079.
DEFINITIONS = """
CREATE FEATURE GROUP typed (id String KEY, at Timestamp EVENT TIME, whole Integral, rate Fractional, single Float32,
  flag Boolean, seen Timestamp, image Bytes, details Json, counts List<Integral>, labels Set<String>, embedding Vector<2>)
  WITH (table_format = 'Iceberg');
CREATE FEATURE GROUP users (id Integral KEY, at Timestamp EVENT TIME, trips Integral, city String, legacy String)
  WITH (owner = 'risk') EXPECT (trips >= 0 else refuse);
CREATE FEATURE GROUP visits (who String KEY, shop Integral KEY, at Timestamp EVENT TIME, spent Integral)
  WITH (ttl = '36500d');
CREATE FEATURE GROUP payments (id Integral KEY, at Timestamp EVENT TIME, card String, amount Integral);
CREATE FEATURE GROUP gone (id Integral KEY, trips Integral);
CREATE FEATURE VIEW cards AS
  SELECT card, count(*) OVER last ('1d') AS n, sum(amount) OVER last ('1d') AS total, max(amount) OVER last ('1d') AS most,
    last(amount, 2) OVER last ('1d') AS recent, approx_distinct(amount) OVER last ('1d') AS amounts,
    variance(amount) OVER last ('1d') AS spread FROM payments GROUP BY card;
CREATE FEATURE SERVICE rides (factor Integral) AS SELECT users.trips, users.trips * request.factor AS scaled"""
SCHEDULED_VIEW = "CREATE FEATURE VIEW shops EVERY '20000d' AS SELECT shop, sum(spent) AS total FROM events(visits) GROUP BY shop"
SOURCE = "CREATE SOURCE payments_in INTO payments FROM KAFKA (connection 'prod', topic 'payments', format 'json')"


def day(number):
    return f"2024-01-{number:02d}T00:00:00Z"


TYPED = {
    "id": "a", "at": day(1), "whole": -2**63, "rate": 0.1, "single": 1.5, "flag": True, "seen": "2024-01-31T08:30:00.000250Z",
    "image": "AP8=", "details": '{"a": 1}', "counts": [9, 10], "labels": ["y", "ä"], "embedding": [0.5, -2.0]}
SPARSE = {"id": "b", "at": day(1)}

SOFT_DELETED, HARD_DELETED, PURGED = 1, 2, 3
user = lambda id, at, trips, **more: {"id": id, "at": day(at), "trips": trips, "city": f"city {id}", **more}
FIRST_USERS = [user(id, 1, id) for id in range(1, 31)]
LOADED_USERS = [user(id, 2, 100 + id) for id in range(21, 41)]
REVERTED_USER = user(4, 3, 999)
# These have the feature that was added. The last ones are only in the change logs and in the backup.
LATER_USERS = [user(id, 3, 200 + id, tier="gold") for id in range(10, 15)]
UNFLUSHED_USERS = [user(id, 4, 300 + id, tier="silver") for id in (5, 10, 21, 41, 42, 43)]
USER_EVENTS = [it for it in FIRST_USERS + LOADED_USERS + LATER_USERS + UNFLUSHED_USERS if it["id"] != PURGED]

VISITS = [{"who": who, "shop": shop, "at": day(1), "spent": shop * 10 + len(who)} for who in ("a", "b|c") for shop in (7, 8)]
EXPIRED_VISIT = {"who": "d", "shop": 9, "at": day(1), "spent": 5}

# The repair of a view removes the entities whose windows have passed, so only the cards of the future stay online.
payment = lambda id, year: {"id": id, "at": f"{year}-01-01T00:{id:02d}:00Z", "card": f"{year}-{id % 2}", "amount": id * id}
PAYMENTS, REJECTED = [payment(id, 2024 if id < 4 else 2100) for id in range(12)], b"no JSON"
PURGED_PAYMENT = payment(50, 2100)


def release_of(archive):
    return tuple(map(int, re.findall(r"\d+", archive.name)))


class ReleaseSite(Site):
    """A cluster with a consumer and a broker. Only one runs on a machine at a time, because of the link to its warehouse."""

    def __init__(self, directory, is_encrypted, nodes=3):
        super().__init__(directory, directory / "lake", nodes, 2, {"object_store.url": WAREHOUSE.as_uri()})
        self.consumer, self.lake_flag = self.add("consumer"), f"--object-store={WAREHOUSE.as_uri()}"
        self.services.append(self.consumer)
        self.processes.append(self.consumer)
        self.keys.write_text(f"{self.keys.read_text()}{' '.join(REVOKED.key)} admin\n")
        self.start_broker()
        self.settings |= {"compactor.flush_interval": "200ms", "node.change_log_seal_interval": "100ms",
                          "router.event_time_ahead_max": "100years"}
        if is_encrypted:
            (directory / "wrapping-key").write_text(WRAPPING_KEY)
            self.environment["GRANARY__ENCRYPTION__KEY_FILE"] = str(directory / "wrapping-key")
            self.settings["encryption.key_file"] = directory / "wrapping-key"
        self.link_warehouse()

    def link_warehouse(self):
        lock = os.open(WAREHOUSE.with_suffix(".lock"), os.O_RDONLY | os.O_CREAT)
        self.callback(os.close, lock)
        fcntl.flock(lock, fcntl.LOCK_EX)
        WAREHOUSE.unlink(missing_ok=True)
        WAREHOUSE.symlink_to(self.lake)
        self.callback(WAREHOUSE.unlink)
        self.callback(lambda: [process.kill() for process in self.processes])

    def start_broker(self):
        # A broker with ids of topics would tell the source that its topic was created again.
        with mock.patch.dict(os.environ, GRANARY_BROKERS=""):
            self.broker = self.enter_context(Broker(self.directory))
        self.broker.admin.create_topics([NewTopic("payments", 3, 1, config={"retention.ms": -1})])["payments"].result()
        connections = write_connections(self.directory / "kafka.toml", prod={"brokers": [self.broker.address]})
        self.settings |= {"kafka.connections": connections, "kafka.query_service": self.query.address}

    def send(self, *messages):
        """Gives the messages the same offsets and times in every run."""
        for partition in range(3):
            part = [it for it in messages if partition == (0 if it is REJECTED else it["id"] % 3)]
            self.broker.send("payments", part, partition=partition, timestamp=1_700_000_000_000)

    def unpack(self, archive, with_nodes=True):
        self.release = release_of(archive)
        with tarfile.open(archive) as files:
            files.extractall(self.directory, filter="data")
        for number, node in enumerate(self.nodes if with_nodes else [], 1):
            (self.directory / f"node-{number}").rename(node.data_dir)
            (node.data_dir / "allow-moved-data").touch()
        self.send(PURGED_PAYMENT, *PAYMENTS, REJECTED)
        return self

    def pack(self, archive):
        def without_owner(entry):
            return entry.replace(uid=0, gid=0, uname="", gname="", deep=False)

        parts = {f"node-{number}": node.data_dir for number, node in enumerate(self.nodes, 1)}
        parts |= {name: self.directory / name for name in ("lake", "position")}
        leaks = [file for path in parts.values() for file in files_with(path, str(self.directory))]
        assert not leaks, f"these files name the directory: {leaks}"
        with tarfile.open(archive, "x:xz") as files:
            for name, path in parts.items():
                files.add(path, name, filter=without_owner)

    def run(self, *arguments, text="", code=0, identity=None):
        """The JSON documents that a client command prints, or its error if it must fail."""
        arguments += ("--yes", "--endpoint", self.router.endpoint, "--query-endpoint", self.query.endpoint)
        environment = self.router.environment | (identity or self.admin).environment()
        output = run_client(arguments, code, PATIENCE, input=text, cwd=self.directory, env=environment)
        if code:
            return output
        documents, rest = [], output.strip()
        while rest:
            document, end = json.JSONDecoder().raw_decode(rest)
            documents.append(document)
            rest = rest[end:].lstrip()
        return documents

    def put(self, group, records):
        self.run("ingest", "-", "--group", group, "--format=jsonl", text="".join(f"{json.dumps(it)}\n" for it in records))

    def sql(self, query):
        return self.run("sql", query, "--wait")

    def table(self, group):
        """The directory of a group's Delta table."""
        (log,) = self.lake.glob(f"**/{group}-*/data/_delta_log")
        return log.parent

    def tail(self):
        return self.run("tail", "users", "--position-file=position", "--until-caught-up")


def write(site):
    """Writes the state of a fixture into a new cluster, and kills it."""
    site.settings["node.snapshot_after_entries"] = 20
    site.create()
    site.run("define", DEFINITIONS)
    site.put("typed", [TYPED, SPARSE])
    site.put("visits", VISITS)
    site.run("put", "visits", *(f"{name}={value}" for name, value in EXPIRED_VISIT.items()), "--ttl=1h")
    site.put("gone", [{"id": 1, "trips": 1}])
    site.run("define", SCHEDULED_VIEW)
    site.run("feature-group", "delete", "gone")
    write_users(site)
    write_source(site)
    site.run("access", "put", "analysts", "-", text=POLICY)
    site.run("access", "revoke-key", REVOKED.key[0])
    site.run("quota", "set", "--principal=bob", "--reads-per-second=1234")
    site.run("feature-group", "check", "users")
    write_unflushed(site)


def write_users(site):
    site.put("users", [it | {"legacy": "dropped"} for it in FIRST_USERS])
    site.run("delete", "users", SOFT_DELETED, "--event-time", day(2))
    site.run("delete", "users", HARD_DELETED, "--event-time", day(2), "--hard")
    # The Delta log of a purged table begins with a checkpoint.
    site.run("purge", "users", "--record", PURGED)
    (site.directory / "users.jsonl").write_text("".join(f"{json.dumps(it)}\n" for it in LOADED_USERS))
    site.run("load", "users", "users.jsonl", "--online")
    site.run("feature-group", "update", "users", "--feature=tier:String")
    site.run("feature-group", "update", "users", "--drop-feature=legacy")
    before = datetime.datetime.now(datetime.UTC).isoformat().replace("+00:00", "Z")
    site.put("users", [REVERTED_USER])
    site.run("feature-group", "revert", "users", "--written-between", before, "now", "--apply")
    site.put("users", LATER_USERS)
    site.run("training-set", "--spine", f"SELECT value AS id, timestamp '{day(9)}' AS cut FROM range(1, 45)", "--cut-off=cut",
             "--with=users:trips", "--name=saved", "--pin")
    site.run("offline", "optimize", "users")
    site.tail()


def write_source(site):
    """The writes of the ledger cause snapshots with the source's progress."""
    site.send(PURGED_PAYMENT)
    site.run("define", SOURCE)
    site.run("feature-group", "update", "payments_in_rejected", "--no-ttl")
    site.run("offline", "retention", "payments_in_rejected", "forever")
    site.run("source", "wait", "payments_in")
    site.run("purge", "payments", "--record", PURGED_PAYMENT["id"])
    site.send(*PAYMENTS[:9])
    site.run("source", "wait", "payments_in")
    Ledger().write_all(site)
    site.run("feature-view", "wait", "cards")


def write_unflushed(site):
    """The end of the Raft log and of the backup gets events that no table has."""
    site.events(PEOPLE)
    for process in [site.compactor, *site.nodes]:
        process.stop()
    site.settings |= {"compactor.flush_interval": "1h", "node.snapshot_after_entries": 20_000}
    start(*site.nodes, site.compactor)
    site.put("users", UNFLUSHED_USERS)
    site.send(*PAYMENTS[9:], REJECTED)
    site.run("source", "wait", "payments_in")
    site.wait_for_backup()
    kill(*site.processes)
    assert not any(row["tier"] == "silver" for row in delta_rows(site, "users")), "the last events were flushed"
    for pattern in ("node-*/data/meta/snapshots/*.snapshot", "node-*/data/shards/*/snapshots/*.snapshot", "node-*/**/*.sst",
                    "lake/**/*.checkpoint.parquet", "lake/**/*.metadata.json", "lake/_granary/statistics/*/objects/*",
                    "lake/_granary/backup/*/bases/*", "lake/_granary/backup/erasures/*", "lake/_granary/catalog/*/*"):
        assert any(site.directory.glob(pattern)), f"the fixture lacks {pattern}"


def delta_rows(site, group):
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(site.table(group)))
    return pa.table(query.execute("SELECT * FROM t")).to_pylist()


def make(directory):
    version = subprocess.run([binary(), "--version"], capture_output=True, text=True, check=True).stdout.split()[1]
    for suffix in ("", "-encrypted"):
        with tempfile.TemporaryDirectory() as temporary, ReleaseSite(pathlib.Path(temporary, "site"), bool(suffix)) as site:
            write(site)
            site.pack(directory / f"{version}{suffix}.tar.xz")


if __name__ == "__main__":
    make(pathlib.Path(sys.argv[1]))
