"""`granary offline optimize` and `vacuum`, while records are put and other engines read the table."""

import concurrent.futures

import duckdb
import polars
import pytest

from iceberg_tables import Books, create, sorted_rows
from servers import running, wait_until
from users import create_users, record


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(tmp_path_factory.mktemp("rewrite")) as server:
        yield server


def offline(server, *arguments):
    return server.granary("offline", *arguments)


def flush(server, name, trips):
    """Puts two records, and waits until they are in files."""
    runtime = server.client("sagemaker-featurestore-runtime")
    for number in (trips, trips + 1):
        values = record(user_id=f"u{number % 3}", trips=str(number), event_time=f"2024-01-01T08:{number:02d}:00Z")
        runtime.put_record(FeatureGroupName=name, Record=values)
    server.rows("sql", "SELECT 1", "--wait")


def trips_by_every_engine(server, name, books):
    delta = books.delta().to_pyarrow_table()
    trips = sorted(delta["trips"].to_pylist())
    assert [row["trips"] for row in server.rows("sql", f'SELECT trips FROM "{name}" ORDER BY trips')] == trips
    assert sorted(polars.read_delta(str(books.directory / "data"))["trips"]) == trips
    if books.shown() is not None:
        wait_until(books.caught_up, 60, "the newest version in Iceberg")
        assert sorted_rows(books.iceberg().scan().to_arrow()) == sorted_rows(delta)
    return trips


def trips_in_the_directory(books, condition="true"):
    files = f"read_parquet('{books.directory}/data/[!_]*/**/*.parquet')"
    return [trips for trips, in duckdb.sql(f"SELECT trips FROM {files} WHERE {condition} ORDER BY trips").fetchall()]


@pytest.mark.parametrize("create_group", [create_users, create], ids=["delta", "iceberg"])
def test_all_engines_read_the_same_rows_after_a_rewrite_and_a_vacuum(server, name, create_group):
    create_group(server.client("sagemaker"), name)
    books, everything = Books(server, name), list(range(6))
    for trips in (0, 2, 4):
        flush(server, name, trips)
    planned = offline(server, "optimize", name, "--dry-run")
    files = len(books.delta().file_uris())
    assert planned["removed_files"] == planned["files"] == files >= 3 and planned["added_files"] == 1

    assert offline(server, "optimize", name) == planned | {"dry_run": False}
    assert len(books.delta().file_uris()) == 1
    assert trips_by_every_engine(server, name, books) == everything
    assert trips_in_the_directory(books) == sorted(everything * 2), "as the docs warn"

    assert (offline(server, "vacuum", name)["files"], offline(server, "vacuum", name)["recent_files"]) == (0, files)
    assert offline(server, "vacuum", name, "--grace=0s", "--dry-run")["files"] == files
    assert offline(server, "vacuum", name, "--grace=0s")["files"] == files
    assert trips_in_the_directory(books) == everything
    assert trips_in_the_directory(books, "user_id = 'u1'") == [1, 4]
    flush(server, name, 6)
    assert trips_by_every_engine(server, name, books) == list(range(8))


def test_two_rewriters_during_puts_keep_each_event_once(server, name):
    create(server.client("sagemaker"), name)
    flush(server, name, 0)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for trips in range(2, 12, 2):
            rewrites = [pool.submit(offline, server, "optimize", name) for _ in range(2)]
            flush(server, name, trips)
            assert all(rewrite.result()["added_files"] <= 1 for rewrite in rewrites)
    books = Books(server, name)
    assert any(commit["operation"] == "OPTIMIZE" for commit in books.delta().history())
    assert trips_by_every_engine(server, name, books) == list(range(12))


def test_mistakes_are_named(server, name):
    create_users(server.client("sagemaker"), name)
    flush(server, name, 0)
    for arguments, code, says in [
        (["optimize", "nobody"], 3, "nobody"),
        (["vacuum", name, "--grace=30d"], 2, "delta.deletedFileRetentionDuration"),
    ]:
        done = server.run("offline", *arguments)
        assert done.returncode == code and says in done.stderr, done


def test_a_table_that_lost_commits_is_left_alone(server, name):
    """The files of the lost commits look like orphans, but they are the only copy of their events."""
    create_users(server.client("sagemaker"), name)
    flush(server, name, 0)
    log = Books(server, name).directory / "data" / "_delta_log"
    for commit in sorted(log.glob("*.json"), reverse=True)[:-1]:
        commit.unlink()
    wait_until(lambda: offline(server, "accept-data-loss", name)["lost"], 60, "the acknowledgement of the events")
    spine = ["--spine", "SELECT 'a' AS user_id, now() AS at", "--cut-off", "at"]
    for command in (["offline", "optimize", name], ["offline", "vacuum", name], ["sql", f'SELECT * FROM "{name}"'],
                    ["training-set", *spine, "--with", name]):
        done = server.run(*command)
        assert done.returncode == 1 and "has lost acknowledged events" in done.stderr, done
