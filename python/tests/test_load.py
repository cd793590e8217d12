"""Bulk loads of frames and files."""

import base64
import datetime as dt
import json
import os
import subprocess
from pathlib import Path

import pyarrow
import pyarrow.feather
import pyarrow.parquet
import pytest

import granary_client as granary
from granary_client import jobs
from granary_client.wire import jobs as wire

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


def test_a_frame_is_loaded_once_for_its_id_and_its_newest_rows_go_online(users: granary.FeatureGroup) -> None:
    first = users.load(pyarrow.table(ROWS), id="night")
    assert (first.rows, first.online_records, first.already_loaded) == (3, 2, False)
    with pytest.warns(granary.RepeatedLoadWarning, match="the frame, loaded at"):
        assert users.load(pyarrow.table(ROWS), id="night").already_loaded
    assert users.history("007").arrow()["trips"].to_pylist() == [1, 2]
    record = users.get("007")
    assert record is not None and record["trips"] == 2


@pytest.mark.parametrize("name", ["rows.parquet", "rows.arrow", "rows.csv"])
def test_the_command_line_skips_a_file_that_python_has_loaded(
    store: granary.DevStore, users: granary.FeatureGroup, tmp_path: Path, name: str
) -> None:
    path = write(tmp_path / name)
    loaded = users.load(path, online=False)
    assert users.history("007").arrow()["trips"].to_pylist() == [1, 2] and users.get("007") is None
    command = [os.environ["GRANARY"], "load", users.name, str(path), "--endpoint", store.endpoint, "--output=json"]
    again = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    assert again["already_loaded"] and [file["load_id"] for file in again["skipped_files"]] == [loaded.id]


def test_an_invalid_row_or_a_damaged_file_loads_nothing(users: granary.FeatureGroup, tmp_path: Path) -> None:
    good, bad, damaged = write(tmp_path / "good.csv"), tmp_path / "bad.csv", tmp_path / "damaged.parquet"
    bad.write_text(CSV.replace("Z,1", "Z,one"))
    with pytest.raises(granary.InvalidRequest, match=r"bad.csv, row 2: .*trips.*one"):
        users.load([good, bad])
    damaged.write_text(CSV)
    with pytest.raises(granary.InvalidRequest, match="damaged.parquet: is not a complete Parquet file"):
        users.load([good, damaged])
    assert users.history("007").arrow().num_rows == 0


def test_a_damaged_arrow_schema_in_a_file_is_named(
    store: granary.DevStore, users: granary.FeatureGroup, tmp_path: Path
) -> None:
    path = tmp_path / "rows.parquet"
    pyarrow.parquet.write_table(pyarrow.table(ROWS | {"rating": [1.5] * 3}), path)
    text = pyarrow.parquet.read_metadata(path).metadata[b"ARROW:schema"]
    schema = base64.b64decode(text)
    # The precision of `rating`, for which Arrow knows only three values.
    place = schema.index(b"\x02\x00", schema.index(b"rating"))
    damaged = base64.b64encode(schema[:place] + b"\x42" + schema[place + 1 :])
    path.write_bytes(path.read_bytes().replace(text, damaged))
    command = [os.environ["GRANARY"], "load", users.name, str(path), "--endpoint", store.endpoint]
    refused = subprocess.run(command, capture_output=True, text=True)
    assert refused.returncode == 2 and "Arrow schema in the footer is damaged" in refused.stderr, refused


def test_texts_come_back_as_they_were(store: granary.DevStore, users: granary.FeatureGroup, tmp_path: Path) -> None:
    def run(*arguments: object) -> None:
        subprocess.run([os.environ["GRANARY"], *map(str, arguments), "--endpoint", store.endpoint], check=True)

    lines = [f'{{"user_id": {id}, "updated": "2024-01-01T00:00:00Z", "country": {it}}}' for id, it in enumerate(["1.10", '""', "null"])]
    (tmp_path / "in.jsonl").write_text("\n".join(lines))
    run("load", users.name, tmp_path / "in.jsonl")
    run("sql", f"SELECT 'again' || user_id AS user_id, updated, country FROM {users.name}", "--to", tmp_path / "out.csv")
    run("load", users.name, tmp_path / "out.csv")
    assert users.get(["again0", "again1", "again2"]).arrow()["country"].to_pylist() == ["1.10", "", None]


def test_an_integer_may_have_an_exponent_unless_its_digits_are_cut(users: granary.FeatureGroup, tmp_path: Path) -> None:
    path, line = tmp_path / "rows.jsonl", '{"user_id": "a", "updated": "2024-01-01T00:00:00Z", "trips": %s, "country": 1e3}'
    path.write_text(line % "1.2E7")
    users.load(path)
    assert users.get("a", ["trips", "country"]) == {"trips": 12_000_000, "country": "1e3"}
    path.write_text(line % "1.23457E+11")
    with pytest.raises(granary.InvalidRequest, match="trips"):
        users.load(path)


def trips(users: granary.FeatureGroup) -> list[int]:
    return list(users.history("7", wait=False).arrow()["trips"].to_pylist())


def one_row(path: Path, trips: int) -> Path:
    path.write_text(f"user_id,updated,trips\n7,2024-01-01T00:00:00Z,{trips}\n")
    return path


def test_skipped_and_changed_files_are_reported(users: granary.FeatureGroup, tmp_path: Path) -> None:
    began, path = dt.datetime.now(dt.timezone.utc).replace(microsecond=0), one_row(tmp_path / "rows.csv", 1)
    good = users.load(tmp_path)
    assert [file.load_id for file in users.load(one_row(path, 666)).changed] == [good.id]
    with pytest.warns(granary.RepeatedLoadWarning, match="are skipped"):
        [skipped] = users.load(one_row(tmp_path / "moved.csv", 1)).skipped
    assert (skipped.file, skipped.load_id, skipped.later_loads) == (str(tmp_path / "moved.csv"), good.id, 1)
    assert began <= skipped.loaded_at <= dt.datetime.now(dt.timezone.utc) and trips(users) == [1, 666]
    assert users.load(one_row(path, 1), again=True, id="repair").rows == 1
    with pytest.warns(granary.RepeatedLoadWarning):
        assert users.load(path, again=True, id="repair").already_loaded
    with pytest.raises(granary.AlreadyExists, match="other files"):
        users.load(one_row(tmp_path / "other.csv", 2), id="repair")
    assert trips(users) == [1, 666, 1]


def test_grpc_refuses_a_load_that_would_lose_rows(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    def load(*parts: wire.LoadRequest, **options: object) -> wire.LoadResponse:
        first = wire.LoadRequest(options={"feature_group": users.name, "load_id": "one", **options})
        call = jobs.start("Load", lambda: iter([first, *parts, wire.LoadRequest(commit=True)]))
        return jobs.run(store._connection, call, None).load

    def rows(trips: int) -> wire.LoadRequest:
        return wire.LoadRequest(text=f"user_id,updated,trips\n7,2024-01-01T00:00:00Z,{trips}".encode())

    files, first, second = (
        [{"path": f"/{it}.csv", "sha256": bytes([it] * 32)} for it in (1, 2)],
        wire.LoadRequest(file=0),
        wire.LoadRequest(file=1),
    )
    for parts in ([first, rows(1)], [second, rows(2)], [rows(1), first, second], [first, second, first]):
        with pytest.raises(granary.InvalidRequest):
            load(*parts, files=files)
    assert load(rows(1)).rows == 1 and load(rows(1)).already_loaded
    with pytest.raises(granary.AlreadyExists, match="other rows"):
        load(rows(2))
    assert load(first, rows(3), files=files[:1], load_id="two").rows == 1
    response = load(first, rows(3), second, rows(4), files=files, load_id="three")
    assert [(it.file, it.load_id) for it in response.known_files] == [(0, "two")] and trips(users) == [1, 3, 4]
