"""Clusters that share a warehouse, and a client's record of its writes, against which a restored cluster is checked."""

import base64
import concurrent.futures
import contextlib
import datetime
import itertools
import json
import math
import os
import subprocess
import threading
import time

import pyarrow as pa

import secured
from servers import binary, wait_until

PATIENCE = 180
# The groups of a ledger. The second has no table.
PEOPLE, CACHE = "people", "cache"
# Exit codes.
CORRUPT, INVALID, NOT_FOUND, UNAVAILABLE, IN_USE, CONFLICT = 1, 2, 3, 4, 5, 8


def time_text(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat().replace("+00:00", "Z")


def seconds_of(text):
    return datetime.datetime.fromisoformat(text).timestamp()


def trips_of(response):
    """The feature `trips` of a record, or None if there is no record."""
    return next((int(*it["value"].values()) for it in response.get("record", []) if it["name"] == "trips"), None)


def files_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def flip_bit(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def kill(*processes):
    """Kills processes at nearly the same moment."""
    for process in processes:
        process.process.kill()
    for process in processes:
        process.kill()


def start(*processes):
    for process in [process.spawn() for process in processes]:
        process.wait()


class Site(secured.Cluster):
    """A cluster with authentication, whose warehouse `lake` is outside its directory and outlives it."""

    def __init__(self, directory, lake, nodes, shards, settings):
        directory.mkdir()
        lake.mkdir(exist_ok=True)
        super().__init__(directory, ("router", "compactor", "query"))
        self.services, self.nodes = self.processes, [self.add("node") for _ in range(nodes)]
        self.processes, (self.compactor,) = self.nodes + self.services, self.of("compactor")
        self.lake, self.bob, self.environment = lake, self.add_key("bob"), {"TMPDIR": str(directory)}
        seeds = [node.address for node in self.nodes]
        self.seeds_flag, self.lake_flag = f"--seeds={','.join(seeds)}", f"--object-store={lake.as_uri()}"
        self.settings |= {"cluster.seeds": seeds, "cluster.shards": shards, "object_store.url": lake.as_uri()}
        self.settings["cluster.replicas"] = 3 if nodes >= 3 else 1
        self.settings |= self.authentication | {"compactor.flush_interval": "2s"} | settings

    def connect(self):
        self.online, self.offline = self.router.client(self.admin), self.query.client(self.admin)
        return self

    def create(self):
        """Starts it as a new cluster with the groups of a ledger."""
        self.start().connect()
        self.online.call("CreateFeatureGroup", **secured.definition(PEOPLE))
        self.online.call("CreateFeatureGroup", **secured.definition(CACHE) | {"offline": None})
        return self

    def await_restore(self):
        """Starts only the nodes."""
        self.settings["cluster.restore"] = True
        start(*self.nodes)
        return self

    def with_keys_of(self, other):
        """A job is only taken over while the key of its caller exists."""
        secured.replace(self.keys, f"{self.keys.read_text()}{' '.join(other.admin.key)} admin\n")
        return self

    def serve(self):
        start(*self.services)
        return self.connect()

    def spawn_command(self, *arguments):
        """Starts a command with the credentials of Granary's processes."""
        command = subprocess.Popen(
            [binary(), *arguments, "--output=json"], env=os.environ | self.peer_key.environment() | self.environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.callback(command.kill)
        return command

    def command(self, *arguments, code=0):
        """The JSON of a command, or all its output if it must fail. With None it may have any exit code."""
        command = self.spawn_command(*arguments)
        output, errors = command.communicate(timeout=2 * PATIENCE)
        assert code in (None, command.returncode) and (code or output), (command.returncode, arguments, output, errors)
        return output + errors if code else json.loads(output)

    def restore(self, *flags, code=0):
        return self.command("restore", self.seeds_flag, self.lake_flag, *flags, code=code)

    def spawn_restore(self, *flags):
        return self.spawn_command("restore", self.seeds_flag, self.lake_flag, "--yes", *flags)

    def backup(self, *arguments, code=0):
        return self.command("backup", *arguments, self.lake_flag, code=code)

    def change(self, action, code=0):
        return self.command("cluster", action, self.seeds_flag, f"--timeout={PATIENCE}s", code=code)

    def status(self):
        return self.command("status", self.seeds_flag, code=None)

    def wait_for_advice(self, problem, action):
        is_given = lambda: any(problem in it["problem"] and action in it["action"] for it in self.status()["problems"])
        wait_until(is_given, PATIENCE, f"the status says: {problem}: {action}", pause=0.5)

    def wait_until_healthy(self):
        wait_until(lambda: not self.status()["problems"], PATIENCE, "a status without problems", pause=0.5)

    def wait_for_backup(self):
        """Waits until the present moment can be restored."""
        def has_it(now_ms=time.time() * 1_000):
            code, text = self.offline.outcome("DescribeBackup")
            return code == "OK" and any(int(it["until_ms"]) > now_ms for it in json.loads(text).get("restorable", []))

        wait_until(has_it, PATIENCE, "the backup has the present moment", pause=0.5)

    def wait_until_read_only(self):
        refuses = lambda: "read-only" in self.online.outcome("PutRecord", **secured.person(CACHE, id=-1))[1]
        wait_until(refuses, PATIENCE, "writes are refused", pause=0.2)

    def objects(self, kind):
        """The files of the `log`, or the `bases`, of all generations, sorted by the numbers in their names."""
        whole = [path for path in self.lake.glob(f"_granary/backup/*/{kind}/*") if "#" not in path.name]
        return sorted(whole, key=lambda path: (path.parent, *map(int, path.name.split("-"))))

    def state(self):
        """The cells of all shards as their leaders report them, in the form of a proof."""
        def leaders():
            status = self.status()
            led = {it["shard"]: it for node in status["nodes"] for it in node.get("replicas", []) if it["role"] == "leader"}
            found = [led.get(shard["shard"]) for shard in status["shards"]]
            return all(found) and found

        found = wait_until(leaders, PATIENCE, "each shard has a leader")
        total = sum(int(it["state_hash"], 16) for it in found) % 2**128
        return {"cells": sum(it["cells"] for it in found), "state_hash": f"{total:032x}"}

    def call(self, method, /, **request):
        """A call to the router that is repeated while the cluster is unavailable."""
        def attempt():
            code, text = self.online.outcome(method, **request)
            assert code in ("OK", "UNAVAILABLE", "UNKNOWN", "DEADLINE_EXCEEDED"), (method, code, text)
            return code == "OK" and text

        return json.loads(wait_until(attempt, PATIENCE, method, pause=0.2))

    def get(self, group, key, **options):
        return self.call("GetRecord", feature_group=group, record_identifier=str(key), **options)

    def values(self, group, keys):
        """The online values of those records that exist."""
        keys, found = [str(key) for key in keys], []
        for first in range(0, len(keys), 100):
            def read():
                part = self.call("BatchGetRecord", keys=[{"feature_group": group, "record_identifiers": keys[first:first + 100]}])
                return part.keys() <= {"records"} and [part]

            found += wait_until(read, PATIENCE, "a batch without errors")[0].get("records", [])
        return {int(it["record_identifier"]): trips_of(it) for it in found if "record" in it}

    def events(self, group):
        """Record and value of each row of a table, when it has all events."""
        has_all = lambda: "caught_up" in self.offline.outcome("WaitForOffline", feature_group=group, timeout_ms=30_000)[1]
        wait_until(has_all, PATIENCE, "the table has all events")
        batches = self.offline.stream("Sql", [{"sql": f"SELECT id, trips FROM {group}"}])
        tables = [pa.ipc.open_stream(base64.b64decode(batch["ipc"])).read_all() for batch in batches]
        return [(row["id"], row["trips"]) for table in tables for row in table.to_pylist()]


class Sites(contextlib.ExitStack):
    """Makes clusters, and kills them at the end of `with`."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory

    def __call__(self, name, nodes=1, shards=2, lake="lake", settings=None):
        return self.enter_context(Site(self.directory / name, self.directory / lake, nodes, shards, settings or {}))


class Ledger:
    """The writes of a client. Each has a number of its own, which is its value, its write id and its event time."""

    def __init__(self, keys=12):
        self.keys, self.numbers = range(keys), itertools.count(1)
        # When each (group, record, number) was acknowledged; infinite if its outcome is unknown.
        self.writes = {}

    def copy(self):
        other = Ledger(len(self.keys))
        other.writes, other.numbers = dict(self.writes), self.numbers
        return other

    @staticmethod
    def event_time(number):
        return time_text(seconds_of(secured.TIME) + number)

    def send(self, site, group, key, retries=True):
        """Returns the request, and the response if it was sent with retries."""
        number = next(self.numbers)
        request = secured.person(group, id=key, trips=number, at=self.event_time(number))
        request["write_id"] = base64.b64encode(number.to_bytes(16, "big")).decode()
        response = site.call("PutRecord", **request) if retries else None
        is_acknowledged = retries or site.online.status("PutRecord", **request) == "OK"
        self.writes[group, key, number] = time.time() if is_acknowledged else math.inf
        return request, response

    def write_all(self, site):
        for group, key in itertools.product((PEOPLE, CACHE), self.keys):
            self.send(site, group, key)

    def bulk_load(self, site, keys):
        rows, file = list(zip(keys, self.numbers)), site.directory / "load.csv"
        file.write_text("id,at,trips\n" + "".join(f"{key},{self.event_time(number)},{number}\n" for key, number in rows))
        site.offline.granary("load", "--online", PEOPLE, file)
        self.writes |= {(PEOPLE, *row): time.time() for row in rows}

    @contextlib.contextmanager
    def writing(self, site, writers=1, pause=0.1, keys=None):
        """Writes without retries meanwhile."""
        def run():
            for key, group in itertools.cycle(itertools.product(keys or self.keys, (PEOPLE, CACHE))):
                self.send(site, group, key, retries=False)
                if stop.wait(pause):
                    return

        stop = threading.Event()
        with concurrent.futures.ThreadPoolExecutor(writers) as pool:
            running = [pool.submit(run) for _ in range(writers)]
            try:
                yield
            finally:
                stop.set()
            for writer in running:
                writer.result()

    def check(self, site, complete_at=math.inf):
        """The site has all that was acknowledged before `complete_at`, each event once, and nothing that nobody wrote.

        Returns when the missing writes were acknowledged. Later checks demand exactly the writes that were found.
        """
        events, keys = site.events(PEOPLE), {key for _, key, _ in self.writes}
        assert len(events) == len(set(events)), "an event is twice in the table"
        assert site.values(PEOPLE, keys) == dict(sorted(events)), "the online store differs from the newest events"
        cached = site.values(CACHE, keys)
        found = {(PEOPLE, *event) for event in events} | {(CACHE, *it) for it in cached.items()}
        assert found <= self.writes.keys(), f"these writes must not be there: {found - self.writes.keys()}"
        found |= {(group, key, number) for group, key, number in self.writes if group == CACHE and number < cached.get(key, 0)}
        missing = {write: at for write, at in self.writes.items() if write not in found and at < math.inf}
        assert all(at >= complete_at for at in missing.values()), f"writes from before {complete_at} are missing: {missing}"
        self.writes = dict.fromkeys(found, 0)
        return sorted(missing.values())
