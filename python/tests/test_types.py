"""Random values of every type go in by each way, and must come out by each way with their values and types."""

import base64
import datetime as dt
import decimal
import json
import os
import random
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import granary_client as granary

UTC = dt.timezone.utc
DAY = dt.datetime(2026, 1, 31, 8, 30, tzinfo=UTC)
TIME = pa.timestamp("us", "UTC")
ROWS = 24

#: For each type of scalars: its Arrow type, and a random value.
SCALARS: dict[str, tuple[pa.DataType, Callable[[random.Random], Any]]] = {
    "String": (pa.string(), lambda it: it.choice(["", "NaN", "true", 'é"\n', "007"])),
    "Integral": (pa.int64(), lambda it: it.randrange(-(2**52), 2**52)),
    "Fractional": (pa.float64(), lambda it: it.gauss(0, 1) * 10 ** it.randrange(-30, 15)),
    "Float32": (pa.float32(), lambda it: float(np.float32(it.gauss(0, 1) * 10 ** it.randrange(-30, 30)))),
    "Boolean": (pa.bool_(), lambda it: it.random() < 0.5),
    "Timestamp": (TIME, lambda it: DAY + dt.timedelta(microseconds=it.randrange(-4 * 10**15, 4 * 10**15))),
    "Bytes": (pa.binary(), lambda it: it.randbytes(it.randrange(4))),
}
STRUCT = pa.struct({"city": pa.string(), "visits": pa.list_(pa.int64())})
TYPES = {
    "id": "String",
    "at": "Timestamp",
    **{kind.lower(): kind for kind in SCALARS},
    **{f"{kind.lower()}s": f"List[{kind}]" for kind in SCALARS},
    "embedding": "Vector[3]",
    "place": "Vector[Fractional, 2]",
    "details": "Json",
}


def random_table(prefix: str) -> pa.Table:
    it = random.Random(prefix)

    def column(kind: pa.DataType, value: Callable[[], Any]) -> pa.Array:
        return pa.array([None if it.random() < 0.2 else value() for _ in range(ROWS)], kind)

    def values(kind: str, count: int) -> list[Any]:
        return [SCALARS[kind][1](it) for _ in range(count)]

    columns = {
        "id": pa.array([f"{prefix}{row}" for row in range(ROWS)]),
        "at": pa.array([DAY + dt.timedelta(microseconds=row) for row in range(ROWS)], TIME),
    }
    for name, (kind, _) in SCALARS.items():
        columns[name.lower()] = column(kind, lambda: values(name, 1)[0])
    for name, (kind, _) in SCALARS.items():
        columns[f"{name.lower()}s"] = column(pa.list_(kind), lambda: values(name, it.randrange(3)))
    columns["embedding"] = column(pa.list_(pa.float32(), 3), lambda: values("Float32", 3))
    columns["place"] = column(pa.list_(pa.float64(), 2), lambda: values("Fractional", 2))
    columns["details"] = column(STRUCT, lambda: {"city": values("String", 1)[0], "visits": values("Integral", 2)})
    return pa.table(columns)


def rows_of(table: pa.Table) -> list[dict[str, Any]]:
    """The features of a table that Granary has returned, after a check of their types."""
    table, given = table.select(list(TYPES)), random_table("").schema
    others = {"embedding": pa.list_(pa.float32()), "place": pa.list_(pa.float64()), "details": pa.string()}
    assert {it.name: it.type for it in table.schema} == {it.name: others.get(it.name, it.type) for it in given}
    return [{**row, "details": row["details"] and json.loads(row["details"])} for row in table.to_pylist()]


def json_lines(table: pa.Table, path: Path) -> Path:
    def text(value: dt.datetime | bytes) -> str:
        return value.isoformat() if isinstance(value, dt.datetime) else base64.b64encode(value).decode()

    path.write_text("".join(json.dumps(row, default=text) + "\n" for row in table.to_pylist()))
    return path


def parquet(table: pa.Table, path: Path) -> Path:
    pq.write_table(table, path)
    return path


@pytest.fixture
def group(store: granary.DevStore, new_name: Callable[[str], str]) -> granary.FeatureGroup:
    return store.create_feature_group(new_name("typed"), TYPES, record_identifier="id", event_time="at")


def test_types_are_inferred_from_arrow_and_polars(store: granary.DevStore) -> None:
    for data in (random_table("a"), pl.DataFrame(random_table("a"))):
        assert store.create_feature_group("x", data, record_identifier="id", event_time="at", plan=True) == TYPES


def test_every_way_in_gives_the_same_values_by_every_way_out(
    store: granary.DevStore, group: granary.FeatureGroup, tmp_path: Path
) -> None:
    def ingest(path: Path) -> None:
        command = [os.environ["GRANARY"], "--endpoint", store.endpoint, "ingest", path, "--group", group.name]
        subprocess.run(command, check=True, capture_output=True, timeout=120)

    ways: dict[str, Callable[[pa.Table], object]] = {
        "arrow": group.put,
        "polars": lambda table: group.put(pl.DataFrame(table)),
        "pandas": lambda table: group.put(granary.Table(table).pandas()),
        "dicts": lambda table: group.put(table.to_pylist()),
        "load": lambda table: group.load(table, online=True),
        "load-json": lambda table: group.load(json_lines(table, tmp_path / "load.jsonl"), online=True),
        "ingest": lambda table: ingest(parquet(table, tmp_path / "ingest.parquet")),
    }
    for name, write in ways.items():
        write(random_table(name))
    expected = [row for name in ways for row in random_table(name).to_pylist()]
    identifiers = [row["id"] for row in expected]
    labels = pa.table({"id": identifiers, "cut_off": pa.array([DAY.date() + dt.timedelta(1)] * len(identifiers))})

    def check_all_ways_out() -> None:
        assert rows_of(group.get(identifiers).arrow()) == expected
        assert rows_of(store.training_set(labels, [group.name], cut_off="cut_off")) == expected

    check_all_ways_out()
    assert [group.get(identifier) for identifier in identifiers[::5]] == expected[::5]
    history = store.sql(f"SELECT * FROM {group.name} ORDER BY id").arrow()
    assert rows_of(history) == sorted(expected, key=lambda row: row["id"])

    # A revert reads the values from the table, and puts them again.
    began = dt.datetime.now(UTC)
    group.put([{"id": identifier, "at": DAY + dt.timedelta(hours=1)} for identifier in identifiers[::3]])
    group.revert(began, dt.datetime.now(UTC), apply=True)
    group.optimize()
    check_all_ways_out()


def test_a_matrix_has_booleans_floats_and_vectors(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    embedding = np.array([0.1, -2, 1e-30], dtype=np.float32)
    group.put({"id": "a", "at": DAY, "boolean": True, "float32": 0.1, "embedding": embedding, "place": [0.1, 7]})
    features = [f"{group.name}:{name}" for name in ("boolean", "embedding", "float32", "place")]
    expected = np.array([[1, *embedding, np.float32(0.1), 0.1, 7], [np.nan] * 7], dtype=np.float64)
    for dtype in ("float32", "float64"):
        np.testing.assert_array_equal(store.features(features, {"id": ["a", "b"]}).numpy(dtype), expected.astype(dtype))
    with pytest.raises(granary.InvalidRequest, match="is a Timestamp"):
        store.features([f"{group.name}:timestamp"], {"id": ["a"]}).numpy()


@pytest.mark.parametrize(
    ("feature", "good", "bad", "reason"),
    [
        ("float32", 0.1, 0.123456789012, "would round"),
        ("embedding", [0.5, 1.0, 2.0], [0.5, 1.0, 1 / 3], "would round"),
        ("embedding", [0.5, 1.0, 2.0], [0.5, 1.0, float("inf")], "finite"),
        ("embedding", [0.5, 1.0, 2.0], [0.5, 1.0], "dimension 3"),
        ("fractionals", [1], [2**53 + 1], "exactly"),
        ("embedding", [1, 2, 2**60], [1, 2, 2**60 + 1], "exactly"),
        ("boolean", 1, 2, "true or false"),
        ("timestamp", pd.Timestamp(DAY), pd.Timestamp(DAY) + pd.Timedelta(1, "ns"), "microseconds"),
        ("details", "{}", "{'a': 1}", "JSON"),
    ],
)
def test_a_value_that_does_not_fit_is_refused_with_its_row(
    group: granary.FeatureGroup, feature: str, good: Any, bad: Any, reason: str
) -> None:
    frame = pd.DataFrame({"id": ["a", "b"], "at": DAY, feature: [good, bad]})
    for data in (frame, frame.to_dict("records")):
        with pytest.warns(granary.RefusedRowsWarning):
            (refused,) = group.put(data, errors="skip").refused
        assert refused.row == 1 and feature in refused.reason and reason in refused.reason, refused
    with pytest.raises(granary.InvalidRequest, match=f"row 2: .*{feature}.*{reason}"):
        group.load(frame)


def test_texts_and_bytes_are_not_taken_for_each_other(group: granary.FeatureGroup) -> None:
    for values in ({"bytes": "abcd"}, {"bytes": 1234}, {"bytess": ["abcd"]}, {"string": b"abc"}, {"strings": [b"abc"]}):
        record = {"id": "a", "at": DAY, **values}
        for data in (record, pd.DataFrame([record])):
            with pytest.raises(granary.InvalidRequest, match=next(iter(values))):
                group.put(data)
    assert group.get("a") is None


def test_the_history_of_embeddings_is_smaller_than_their_floats(store: granary.DevStore) -> None:
    vectors = np.random.default_rng(1).normal(size=(1_000, 384)).astype(np.float32)
    frame = pl.DataFrame({"id": np.arange(len(vectors)), "embedding": vectors}).with_columns(at=DAY)
    store.create_feature_group("embeddings", frame, record_identifier="id", event_time="at").load(frame)
    files = [it for it in Path(store.server.data_dir).rglob("*.parquet") if "/embeddings-" in str(it)]
    assert 0 < sum(file.stat().st_size for file in files) < vectors.nbytes


def test_no_type_is_chosen_that_rounds_decimals(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    amounts = pa.array([decimal.Decimal("0.1"), decimal.Decimal("1234567890.1234567891")], pa.decimal128(38, 10))
    table = pa.table({"id": ["a", "b"], "amount": amounts})
    with pytest.raises(granary.FrameError, match="row 1.*would round 1234567890.1234567891"):
        store.create_feature_group(new_name("decimals"), table, record_identifier="id", event_time=None)
    group = store.create_feature_group(new_name("decimals"), table[:1], record_identifier="id", event_time=None)
    assert group.schema.types["amount"] == "Fractional"


def test_columns_of_nans_fit_any_type_and_sets_no_vector(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    group = store.create_feature_group(new_name("nans"), TYPES, record_identifier="id", event_time="at")
    row = {**dict.fromkeys(TYPES, np.nan), "id": "a", "at": DAY}
    assert group.put(pd.DataFrame([row])).written == group.load(pd.DataFrame([row])).rows == 1
    assert group.get("a") == {**dict.fromkeys(TYPES), "id": "a", "at": DAY}
    for data in (with_set := {**row, "embedding": {3.0, 1.0, 2.0}}, pd.DataFrame([with_set])):
        with pytest.raises(granary.InvalidRequest, match="a set has no order"):
            group.put(data)


def test_exported_texts_load_as_the_same_values(
    store: granary.DevStore, new_name: Callable[[str], str], tmp_path: Path
) -> None:
    group = store.create_feature_group(new_name("exported"), TYPES, record_identifier="id", event_time="at")
    record = {"at": DAY, "bytes": b"\x00\xff", "float32": 0.5, "boolean": True, "timestamp": DAY}
    group.put({"id": "a", **record, "bytess": [b"ab"]})

    def query(file: str) -> str:
        return f"SELECT '{file}' AS id, {', '.join(record)}{', bytess' * ('json' in file)} FROM {group.name}"

    def command(file: str, *flags: Any) -> bytes:
        return subprocess.check_output([os.environ["GRANARY"], "sql", query(file), "--endpoint", store.endpoint, *flags])

    store.sql(query("python.csv"), to=tmp_path / "python.csv")
    command("to.csv", "--to", tmp_path / "to.csv")
    for file, output in [("printed.csv", "csv"), ("printed.jsonl", "json")]:
        (tmp_path / file).write_bytes(command(file, "--output", output))
    for path in tmp_path.iterdir():
        with pytest.warns(granary.MissingFeaturesWarning):
            group.load(path, online=True)
        assert group.get(path.name, list(record)) == record
    assert group.get("printed.jsonl", ["bytess"]) == {"bytess": [b"ab"]}
