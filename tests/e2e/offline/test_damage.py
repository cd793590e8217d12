"""A flipped bit in a table gives an error that names the file, and never another result."""

import datetime
import json
import os
import random

import duckdb
import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from iceberg_tables import Books
from servers import paused, running, wait_until

ROWS = 20_000
SUM = "SELECT sum(n) AS n, sum(length(id)) AS len, max(at) AS at FROM g"


@pytest.fixture
def server(tmp_path):
    """It has a group with a large file from a load, and a small one from a flush."""
    with running(tmp_path, compactor__scrub_interval="0s") as server:
        server.output(
            "feature-group", "create", "g", "--record-identifier=id", "--event-time=at", "--feature=n:Integral"
        )
        numbers = random.Random(1).sample(range(10**9), ROWS)
        rows = {"id": list(map(str, range(ROWS))), "at": ["2026-01-01T00:00:00Z"] * ROWS, "n": numbers}
        pq.write_table(pa.table(rows), tmp_path / "rows.parquet")
        server.output("load", "g", tmp_path / "rows.parquet")
        server.output("put", "g", "id=new", "at=2026-02-01T00:00:00Z", "n=1")
        server.right = server.rows("sql", SUM, "--wait")
        assert server.right[0]["n"] == sum(numbers) + 1
        server.table = Books(server, "g").directory / "data"
        yield server


def large_file(server):
    return max(server.table.glob("year=*/**/*.parquet"), key=lambda path: path.stat().st_size)


def flip(path, at, bit=1):
    data = bytearray(path.read_bytes())
    data[at] ^= bit
    path.write_bytes(data)


def damaged_files(server):
    done = server.run("offline", "verify", "g")
    found = json.loads(done.stdout)["damaged_files"]
    assert bool(done.returncode) == bool(found), done
    return found


def test_no_flipped_bit_changes_a_result_and_verify_finds_each(server):
    path, chance, failed = large_file(server), random.Random(2), 0
    size = path.stat().st_size
    assert polars.read_delta(str(server.table))["n"].sum() == server.right[0]["n"]
    assert duckdb.sql(f"SELECT count(n) FROM '{path}'").fetchall() == [(ROWS,)]
    for at in [*chance.sample(range(size), 12), 0, size - 1, size - 6, size - 200]:
        bit = 1 << chance.randrange(8)
        flip(path, at, bit)
        done = server.run("sql", SUM)
        if done.returncode:
            failed += 1
            assert "is damaged" in done.stderr and path.name in done.stderr, (at, done.stderr)
        else:
            assert [json.loads(done.stdout)] == server.right, at
        assert damaged_files(server) == [str(path.relative_to(server.table))], at
        flip(path, at, bit)
    assert failed > 3
    assert damaged_files(server) == [] and server.rows("sql", SUM) == server.right


def test_a_scrub_reports_damage_until_its_loss_is_accepted(server):
    path = large_file(server)
    server.stop()
    flip(path, 100)
    server.start("--set=compactor.scrub_interval=200ms")

    def is_reported():
        return "g: the table has damaged files: files=1" in str(server.status()["problems"])

    wait_until(is_reported, 60, "the scrub has found it")
    assert server.metric("granary_compactor_damaged_files") == 1
    assert server.granary("offline", "status", "g")["tables"][0]["damaged_files"] == 1
    assert server.granary("offline", "accept-data-loss", "g", "--yes")["damaged_files"] == [
        str(path.relative_to(server.table))
    ]
    wait_until(lambda: not is_reported(), 60, "the problem has ended")
    assert server.rows("sql", "SELECT id FROM g") == [{"id": "new"}]


def test_a_changed_digit_in_a_commit_is_named(server):
    server.stop()
    (commit,) = [path for path in server.table.glob("_delta_log/*.json") if f'numRecords\\":{ROWS}' in path.read_text()]
    commit.write_text(commit.read_text().replace(f'numRecords\\":{ROWS}', f'numRecords\\":{ROWS + 1}'))
    done = server.start().run("sql", "SELECT count(*) FROM g")
    assert done.returncode and "is damaged" in done.stderr and commit.name in done.stderr, done


def test_damage_gets_into_no_other_table_or_training_set(server, tmp_path):
    path = large_file(server)
    server.output(
        "feature-group", "create", "copy", "--record-identifier=id", "--event-time=at", "--feature=n:Integral"
    )
    labels = {"id": ["1"], "cut": [datetime.datetime(2026, 3, 1, tzinfo=datetime.UTC)], "label": [0x0102030405060708]}
    pq.write_table(pa.table(labels), tmp_path / "labels.parquet")
    server.output(
        "training-set", f"--spine-file={tmp_path / 'labels.parquet'}", "--cut-off=cut", "--with=g", "--name=set"
    )
    (stored,) = server.data_dir.rglob("training-sets/rows/*")
    flip(stored, stored.stat().st_size - 20)
    assert stored.name in server.run("training-set", "rebuild", "set").stderr
    (definition,) = server.data_dir.rglob("training-sets/set.pb")
    flip(definition, definition.read_bytes().index(b"cut"))
    assert definition.name in server.run("training-set", "rebuild", "set").stderr
    flip(path, path.stat().st_size // 2)
    assert path.name in server.run("load", "copy", server.table, "--select=id, at, n").stderr


def test_no_flipped_bit_in_a_file_of_another_program_changes_a_result(server):
    numbers, at = random.Random(3).sample(range(10**9), ROWS), datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    rows = pa.table({"id": [f"x{it}" for it in range(ROWS)], "at": [at] * ROWS, "n": numbers})
    server.stop()
    pq.write_table(rows, server.table / "mine.parquet", compression="none")
    (path,) = server.table.glob("*.parquet")
    server.start("--set=compactor.external_files_scan_interval=200ms")
    commits = server.table / "_delta_log"
    wait_until(lambda: any("contentCrc32" in it.read_text() for it in commits.glob("*.json")), 60, "the scan")
    before, chance, failed, right = path.stat(), random.Random(4), 0, server.rows("sql", SUM)
    assert right[0]["n"] == server.right[0]["n"] + sum(numbers)

    def flip_unseen(at):
        with paused(server):
            flip(path, at)
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    for at in [*chance.sample(range(before.st_size), 8), before.st_size - 30]:
        flip_unseen(at)
        done = server.run("sql", SUM)
        if done.returncode:
            failed += 1
            assert "is damaged" in done.stderr and path.name in done.stderr, (at, done.stderr)
        else:
            assert [json.loads(done.stdout)] == right, at
        flip_unseen(at)
    assert failed > 3

    # A process that has never seen the intact file.
    flip_unseen(100)
    server.stop()
    assert path.name in server.start().run("sql", SUM).stderr
    assert path.name in server.run("offline", "optimize", "g").stderr
    assert damaged_files(server) == [path.name]
    flip_unseen(100)
    assert server.rows("sql", SUM) == right


def test_all_files_are_private_also_those_that_were_not(server):
    def shared():
        with paused(server):
            return [path for path in [server.data_dir, *server.data_dir.rglob("*")] if path.stat().st_mode & 0o077]

    assert not shared()
    server.stop()
    for path in [server.data_dir, *server.data_dir.rglob("*")]:
        path.chmod(0o755 if path.is_dir() else 0o644)
    server.start()
    assert not shared()
