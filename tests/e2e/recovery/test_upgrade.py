"""A cluster whose data was written by an earlier build: everything is there, online and offline, and it takes writes.

Each archive in `upgrade/` is the data directory of `granary dev`, killed with -9 after `write` below. To add the
directory of another build, run this file with that build's binary:

    export GRANARY_BIN=OLD/granary PYTHONPATH=tests/e2e/support
    python tests/e2e/recovery/test_upgrade.py tests/e2e/recovery/upgrade/NAME.tar.xz

When a format changes without a migration, move the archives to `upgrade/refused/`.
"""

import pathlib
import subprocess
import sys
import tarfile
import tempfile

import pytest

from servers import Server, binary, free_ports, wait_until
from users import create_users, record

ARCHIVES = pathlib.Path(__file__).parent / "upgrade"
USERS = 60


def write(server):
    """Records that were put, replaced, deleted and forgotten, and some that have not reached the offline store."""
    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    create_users(control, "users")
    create_users(control, "rides", OfflineStoreConfig={
        "S3StorageConfig": {"S3Uri": "s3://features/history"}, "TableFormat": "Iceberg"})

    def put(group, user, trips, day):
        values = record(user_id=str(user), trips=str(trips), event_time=f"2025-01-{day:02d}T00:00:00Z")
        runtime.put_record(FeatureGroupName=group, Record=values)

    for user in range(USERS):
        put("users", user, user, 1)
        put("rides", user, 2 * user, 1)
    for user in range(0, USERS, 2):
        put("users", user, 100 + user, 2)

    def delete(user, mode):
        runtime.delete_record(FeatureGroupName="users", RecordIdentifierValueAsString=str(user),
                              EventTime="2025-01-03T00:00:00Z", DeletionMode=mode)

    delete(0, "SoftDelete")
    delete(1, "HardDelete")
    wait_until(lambda: rows(server, "users") == USERS + USERS // 2 + 2, 60, "the events are in the table")
    # These are only in the change logs when the process is killed.
    for user in range(USERS, USERS + 5):
        put("users", user, user, 1)


def rows(server, group):
    return server.rows("sql", f'SELECT count(*) AS n FROM "{group}"')[0]["n"]


def trips(runtime, group, user):
    found = runtime.get_record(FeatureGroupName=group, RecordIdentifierValueAsString=str(user)).get("Record")
    return next(value["ValueAsString"] for value in found if value["FeatureName"] == "trips") if found else None


def for_each_archive(directory):
    archives = sorted(directory.glob("*.tar.xz"))
    assert archives or __name__ == "__main__", f"no archive in {directory}"
    return pytest.mark.parametrize("former", archives, ids=lambda path: path.name.split(".")[0])


def unpack(former, directory):
    with tarfile.open(former) as archive:
        archive.extractall(directory, filter="data")
    for node in (directory / "data").glob("node-*"):
        (node / "allow-moved-data").touch()  # a copied directory is refused without it
    return directory / "data"


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


@for_each_archive(ARCHIVES / "refused")
def test_data_in_an_older_format_is_refused_and_not_changed(former, tmp_path):
    data = unpack(former, tmp_path)
    before = contents(data)
    command = [binary(), "dev", "--data-dir", data, "--listen", f"127.0.0.1:{free_ports(4)}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 1 and "another version of Granary wrote this data directory" in done.stderr, done.stderr
    assert contents(data) == before


@for_each_archive(ARCHIVES)
def test_data_of_an_earlier_build_is_complete(former, tmp_path):
    with Server(unpack(former, tmp_path).parent) as server:
        check(server)


def check(server):
    runtime = server.client("sagemaker-featurestore-runtime")
    expected = {user: str(100 + user if user % 2 == 0 and user < USERS else user) for user in range(2, USERS + 5)}
    assert {user: trips(runtime, "users", user) for user in expected} == expected
    assert [trips(runtime, "users", user) for user in (0, 1)] == [None, None]
    assert [trips(runtime, "rides", user) for user in (0, 7, USERS - 1)] == ["0", "14", str(2 * USERS - 2)]
    events = USERS + USERS // 2 + 2 + 5
    wait_until(lambda: rows(server, "users") == events, 60, "the events that were only in the change logs")
    assert rows(server, "rides") == USERS
    runtime.put_record(FeatureGroupName="users", Record=record(user_id="1", trips="7", event_time="2025-02-01T00:00:00Z"))
    assert trips(runtime, "users", 1) == "7"
    wait_until(lambda: rows(server, "users") == events + 1, 60, "a new event")


def make(archive):
    with tempfile.TemporaryDirectory() as directory:
        with Server(directory) as server:
            write(server)
            server.kill()
        with tarfile.open(archive, "w:xz") as out:
            out.add(server.data_dir, "data")


if __name__ == "__main__":
    make(sys.argv[1])
