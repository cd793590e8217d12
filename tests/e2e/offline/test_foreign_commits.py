"""Granary is the only writer of its tables: a commit of another program stops a table until it is taken back."""

import contextlib

import deltalake
import pytest
from deltalake.exceptions import DeltaError

from iceberg_tables import Books, create
from servers import Server, wait_until

CHANGES = {
    "append": lambda table: deltalake.write_deltalake(table, table.to_pyarrow_table(), mode="append"),
    "update": lambda table: table.update({"trips": "500"}),
    "delete": lambda table: table.delete("trips = 1"),
    "constraint": lambda table: table.alter.add_constraint({"few": "trips < 3"}),
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    settings = {"compactor.external_files_scan_interval": "200ms", "compactor.flush_interval": "500ms"}
    with Server(tmp_path_factory.mktemp("commits"), settings) as server:
        yield server


@pytest.mark.parametrize("change", CHANGES)
def test_a_commit_of_another_program_stops_the_table_and_no_put_is_lost(server, name, change):
    def put(trips):
        server.granary("put", name, f"user_id={trips}", f"trips={trips}", "event_time=2024-01-31T08:30:00Z")

    def commit():
        # It fails if the compactor commits at the same time.
        with contextlib.suppress(DeltaError):
            CHANGES[change](books.delta())
            return True

    history = f'SELECT trips FROM "{name}" ORDER BY trips'
    create(server.client("sagemaker"), name)
    put(1)
    put(2)
    assert server.rows("sql", history) == [{"trips": 1}, {"trips": 2}]
    books = Books(server, name)
    wait_until(commit, 30, "the commit")
    version = books.delta().version()
    put(3)
    error = f"another program has committed version {version} of the table of {name}"
    assert error in server.run("sql", history).stderr
    server.granary("feature-group", "create", f"other-{change}", "--record-identifier=user_id", "--event-time=at")
    server.granary("put", f"other-{change}", "user_id=3", "at=2024-01-31T08:30:00Z")
    assert len(server.rows("sql", f'SELECT * FROM "other-{change}"')) == 1
    wait_until(lambda: error in server.run("status").stdout, 30, "the status")
    assert error in server.run("offline", "optimize", name).stderr

    shown = server.granary("offline", "accept-data-loss", name)
    assert (shown["accepted"], shown["foreign_versions"], books.delta().version()) == (False, [version], version)
    assert server.granary("offline", "accept-data-loss", name, "--yes")["accepted"]
    assert server.rows("sql", history) == [{"trips": 1}, {"trips": 2}, {"trips": 3}]
    assert sorted(books.delta().to_pyarrow_table()["trips"].to_pylist()) == [1, 2, 3]
    wait_until(books.caught_up, 30, "Iceberg's metadata")
    assert sorted(books.iceberg().scan().to_arrow()["trips"].to_pylist()) == [1, 2, 3]
    greatest = f"""SELECT max("max") AS trips FROM "{name}$statistics" WHERE feature = 'trips'"""
    assert server.rows("sql", greatest) == [{"trips": 3}]
    assert not server.granary("offline", "accept-data-loss", name, "--yes")["accepted"]
