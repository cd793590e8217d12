"""Bulk loads of frames and files."""

import json
import os
import subprocess
from pathlib import Path

import pyarrow
import pyarrow.feather
import pyarrow.parquet
import pytest

import granary_client as granary

ROWS = {
    "user_id": ["007", "007", "8"],
    "updated": ["2024-01-02T00:00:00Z", "2024-01-01T00:00:00Z", "2024-01-01T00:00:00Z"],
    "trips": [2, 1, None],
}
CSV = "user_id,updated,trips\n007,2024-01-02T00:00:00Z,2\n007,2024-01-01T00:00:00Z,1\n8,2024-01-01T00:00:00Z,\n"


def write(path: Path) -> Path:
    if path.suffix == ".csv":
        path.write_text(CSV)
    elif path.suffix == ".arrow":
        pyarrow.feather.write_feather(pyarrow.table(ROWS), path)
    else:
        pyarrow.parquet.write_table(pyarrow.table(ROWS), path)
    return path


def test_a_frame_is_loaded_once_and_its_newest_rows_go_online(users: granary.FeatureGroup) -> None:
    first = users.load(pyarrow.table(ROWS), online=True)
    assert (first.rows, first.online_records, first.already_loaded) == (3, 2, False)
    assert users.load(pyarrow.table(ROWS), online=True).already_loaded
    assert users.history("007").arrow()["trips"].to_pylist() == [1, 2]
    record = users.get("007")
    assert record is not None and record["trips"] == 2


@pytest.mark.parametrize("name", ["rows.parquet", "rows.arrow", "rows.csv"])
def test_a_file_has_the_same_id_as_on_the_command_line(
    store: granary.DevStore, users: granary.FeatureGroup, tmp_path: Path, name: str
) -> None:
    path = write(tmp_path / name)
    loaded = users.load(path)
    assert users.history("007").arrow()["trips"].to_pylist() == [1, 2] and users.get("007") is None
    command = [os.environ["GRANARY"], "load", users.name, str(path), "--endpoint", store.endpoint, "--output=json"]
    again = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    assert (again["id"], again["already_loaded"]) == (loaded.id, True)


def test_an_invalid_row_or_a_damaged_file_loads_nothing(users: granary.FeatureGroup, tmp_path: Path) -> None:
    good, bad, damaged = write(tmp_path / "good.csv"), tmp_path / "bad.csv", tmp_path / "damaged.parquet"
    bad.write_text(CSV.replace("Z,1", "Z,one"))
    with pytest.raises(granary.InvalidRequest, match=r"bad.csv, row 2: .*trips.*one"):
        users.load([good, bad])
    damaged.write_text(CSV)
    with pytest.raises(pyarrow.ArrowInvalid):
        users.load([good, damaged])
    assert users.history("007").arrow().num_rows == 0
