"""A random history and a server for it, for `joins`, `windows`, `tables` and `data-quality`."""

import contextlib
import pathlib
import sys
import threading
import time
import urllib.parse

import numpy
import pyarrow
import pyarrow.parquet

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/e2e/support"))
import servers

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


class Server(servers.Server):
    """`granary dev`, and the most memory that it uses. Settings are texts of the form KEY=VALUE."""

    def __init__(self, binary, directory, settings, nodes=3):
        settings = ["log.filter=error,audit=off", "compactor.external_files_scan_interval=5s", *settings]
        super().__init__(directory, dict(one.split("=", 1) for one in settings), program=binary)
        self.peak_mib, self.stopped, self.watcher = 0, threading.Event(), threading.Thread(target=self.watch)
        self.nodes = nodes

    def flags(self):
        return [*super().flags(), f"--nodes={self.nodes}"]

    def watch(self):
        while not self.stopped.wait(0.05):
            with contextlib.suppress(OSError, IndexError):  # The process may be down for a restart.
                self.peak_mib = max(self.peak_mib, self.memory_mib())

    def run(self, *arguments):
        return super().run(*arguments, seconds=86_400)

    def create(self, group):
        self.output("feature-group", "create", group, "--record-identifier=id", "--event-time=at", "--feature=id:Integral",
                    "--feature=at:Fractional", *(f"--feature={name}:Fractional" for name in features(group)))

    def table(self, group):
        return self.granary("offline", "status", group)["tables"][0]

    def __enter__(self):
        super().__enter__()
        self.watcher.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.watcher.join()
        self.stop()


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
