"""Other programs write to a table whose group drops a feature, and later uses the name again."""

import pyarrow
import pyarrow.parquet
import pytest

from iceberg_tables import Books, create
from servers import Server, wait_until
from users import record

TIME = "2024-01-31T08:30:00Z"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("drops"), {"compactor.external_files_scan_interval": "200ms"}) as server:
        yield server


def test_no_file_of_another_program_brings_old_values_back(server, name):
    def rows(*users):
        return pyarrow.table({"user_id": users, "event_time": [TIME] * len(users), "trips": [666] * len(users)})

    def write_file(user):
        pyarrow.parquet.write_table(rows(user), books.directory / "data" / ".writing")
        (books.directory / "data" / ".writing").rename(books.directory / "data" / f"{user}.parquet")

    def history():
        return server.rows("sql", f'SELECT * FROM "{name}" ORDER BY user_id', "--wait")

    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    create(control, name)
    runtime.put_record(FeatureGroupName=name, Record=record(user_id="put", trips="666", event_time=TIME))
    books = Books(server, name)
    wait_until(lambda: books.rows() == 1, 60, "the put in the Iceberg table")
    write_file("imported")
    wait_until(lambda: books.rows() == 2, 60, "the import")

    server.granary("feature-group", "update", name, "--drop-feature", "trips")
    wait_until(lambda: "trips" not in books.iceberg().schema().column_names, 60, "the drop in the Iceberg table")
    assert sorted(books.iceberg().scan().to_arrow()["user_id"].to_pylist()) == ["imported", "put"]
    assert "trips" not in books.delta().to_pyarrow_table().column_names

    write_file("waiting")
    server.granary("offline", "optimize", name)
    assert [row.get("trips") for row in history()] == [None] * 2
    server.granary("feature-group", "update", name, "--feature", "trips:Integral")
    wait_until(lambda: "older than feature" in str(server.granary("offline", "status", name)), 60, "the refusal")
    assert [(row["user_id"], row.get("trips")) for row in history()] == [("imported", None), ("put", None)]
    assert books.delta().to_pyarrow_table()["trips"].to_pylist() == [None] * 2
