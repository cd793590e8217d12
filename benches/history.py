"""A random history and a server for it, for `joins`, `tables` and `data-quality`."""

import json
import pathlib
import subprocess
import threading
import time
import urllib.parse

import numpy
import pyarrow
import pyarrow.parquet

START = 1_600_000_000
FEATURES = 10


def record_ids(random, count, arguments):
    ids = random.integers(arguments.records, size=count)
    return numpy.where(random.random(count) < arguments.hot_share, 0, ids)


def features(group):
    return [f"{group}_{index}" for index in range(FEATURES)]


def events(group, first, count, random, arguments):
    """One event in each second, so that no two have the same time."""
    values = {name: random.integers(1_000, size=count) / 8 for name in features(group)}
    times = numpy.arange(first, first + count, dtype=float) + START
    return pyarrow.table({"id": record_ids(random, count, arguments), "at": times, **values})


def write_history(directory, group, random, arguments):
    directory.mkdir(parents=True, exist_ok=True)
    for first in range(0, arguments.events, arguments.file_rows):
        table = events(group, first, min(arguments.file_rows, arguments.events - first), random, arguments)
        pyarrow.parquet.write_table(table.sort_by("id"), directory / ".writing")
        (directory / ".writing").rename(directory / f"part-{first}.parquet")


class Server:
    """`granary dev`, and the most memory that it uses, without the pages of its binary."""

    def __init__(self, binary, directory, settings):
        self.binary, self.peak_mib = binary, 0
        settings = ["log.filter=error,audit=off", "compactor.external_files_scan_interval=5s", *settings]
        command = [binary, "dev", "--listen=127.0.0.1:0", "--data-dir", directory, *(f"--set={one}" for one in settings)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.endpoint = next(line.split()[-1] for line in self.process.stdout if "http://" in line)
        self.stopped = threading.Event()
        self.watcher = threading.Thread(target=self.watch)
        self.watcher.start()

    def watch(self):
        while not self.stopped.wait(0.05):
            status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text().partition("RssAnon:")[2]
            self.peak_mib = max(self.peak_mib, int(status.split()[0]) >> 10)

    def run(self, *arguments):
        command = [self.binary, *arguments, "--endpoint", self.endpoint, "--output=json"]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def create(self, group):
        self.run("feature-group", "create", group, "--record-identifier=id", "--event-time=at", "--feature=id:Integral",
                 "--feature=at:Fractional", *(f"--feature={name}:Fractional" for name in features(group)))

    def table(self, group):
        return json.loads(self.run("offline", "status", group))["tables"][0]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.watcher.join()
        self.process.terminate()
        self.process.wait()


def import_history(server, groups, random, arguments):
    """Returns the files of each group."""
    files = {}
    for group in groups:
        server.create(group)
        directory = pathlib.Path(urllib.parse.urlparse(server.table(group)["location"]).path)
        write_history(directory, group, random, arguments)
        files[group] = f"{directory}/part-*.parquet"
        deadline = time.monotonic() + 3_600
        while (table := server.table(group))["imported_rows"] < arguments.events:
            if table["refused"] or time.monotonic() > deadline:
                raise SystemExit(f"the files were not imported: {table}")
            time.sleep(1)
    return files
