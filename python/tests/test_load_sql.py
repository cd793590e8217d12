"""Loads that take data as it lies: through SQL, and from Delta tables. Python and the command line must agree."""

import datetime as dt
import json
import math
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import deltalake
import pandas as pd
import pyarrow
import pyarrow.parquet
import pytest

import granary_client as granary

pytestmark = pytest.mark.filterwarnings("ignore::granary_client.MissingFeaturesWarning")

AT = dt.datetime(2024, 1, 1, tzinfo=dt.timezone.utc)
TYPES = {"card": "String", "at": "Timestamp", "Amount": "Fractional", "shop": "String", "tags": "List[Integral]"}

#: Loads a path with some options, and returns the number of rows.
Load = Callable[..., int]


@pytest.fixture
def cards(store: granary.DevStore, new_name: Callable[[str], str]) -> granary.FeatureGroup:
    return store.create_feature_group(new_name("cards"), TYPES, record_identifier="card", event_time="at")


@pytest.fixture(params=["python", "command line"])
def load(request: pytest.FixtureRequest, store: granary.DevStore, cards: granary.FeatureGroup) -> Load:
    def run(path: Path, **options: str) -> int:
        command = [os.environ["GRANARY"], "load", cards.name, str(path), "--endpoint", store.endpoint, "--output=json"]
        done = subprocess.run([*command, *(f"--{name}={it}" for name, it in options.items())], capture_output=True)
        if done.returncode == 2:
            rows = json.loads(done.stdout).get("first_invalid_rows", []) if done.stdout else []
            raise granary.InvalidRequest("".join(f"row {it['row']}: " for it in rows) + done.stderr.decode())
        assert done.returncode == 0, done.stderr
        return int(json.loads(done.stdout)["rows"])

    return run if request.param == "command line" else lambda path, **options: cards.load(path, **options).rows


def rows(store: granary.DevStore, cards: granary.FeatureGroup, columns: str = "card, amount, shop") -> list[Any]:
    found = store.sql(f"SELECT {columns} FROM {cards.name} ORDER BY card, write_time").dicts()
    return [tuple(row.values()) for row in found]


def test_columns_and_directories_are_chosen_renamed_and_computed(
    store: granary.DevStore, cards: granary.FeatureGroup, load: Load, tmp_path: Path
) -> None:
    for shop in ("x", "y"):
        (tmp_path / f"Merchant={shop}").mkdir()
        table = pyarrow.table({"cardId": ["a", "b", "c"], "ts": [AT] * 3, "cents": [150, -1, None], "unused": [0] * 3})
        pyarrow.parquet.write_table(table, tmp_path / f"Merchant={shop}" / "0.parquet")
    select = "cardId AS card, ts AS at, cents / 100.0 AS Amount, upper(merchant) AS shop"
    assert load(tmp_path, select=select, where="cents > 0 -- without refunds") == 2
    assert load(tmp_path, select=select, where="cents < 0 AND merchant = 'y'") == 1
    assert rows(store, cards) == [("a", 1.5, "X"), ("a", 1.5, "Y"), ("b", -0.01, "Y")]
    for options, message in [
        ({"select": "cardId AS card, ts AS at, sum(cents) OVER () AS amount"}, "one row at a time"),
        ({"select": select, "where": f"cardId IN (SELECT card FROM {cards.name})"}, "one row at a time"),
        ({"select": select, "where": "cents"}, "where: must be one condition"),
        ({"select": "card_id AS card"}, "select: .*card_id"),
        ({"select": "cardId AS card, ts AS at, cents"}, "no features for columns"),
    ]:
        with pytest.raises(granary.InvalidRequest, match=message):
            load(tmp_path, **options)


def test_rows_keep_their_order_and_their_numbers(
    store: granary.DevStore, cards: granary.FeatureGroup, load: Load, tmp_path: Path
) -> None:
    # Only the first line has a shop, and the file has more lines than a batch.
    lines = [{"card": "a", "at": AT.isoformat(), "n": n, **({} if n else {"shop": "x"})} for n in range(20_000)]
    (path := tmp_path / "rows.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    with pytest.raises(granary.InvalidRequest, match="row 19999: "):
        load(path, select="card, at, replace(n, '19998', 'x') AS amount", where="CAST(n AS int) % 2 = 0")
    assert load(path, select="card, at, n AS amount, shop") == 20_000
    assert rows(store, cards, "amount") == [(n,) for n in range(20_000)]


def test_a_frame_is_converted_by_sql(store: granary.DevStore, cards: granary.FeatureGroup) -> None:
    frame = pd.DataFrame({"card": [7, 8], "at": AT, "Amount": ["1 EUR", "2 EUR"]})
    cards.load(frame, select="'c' || card AS card, at, split_part(amount, ' ', 1) AS amount", where="card < 8")
    assert rows(store, cards) == [("c7", 1.0, None)]


def test_a_time_zone_shifts_no_time_that_sql_computes(store: granary.DevStore, cards: granary.FeatureGroup) -> None:
    table = pyarrow.table({"card": ["a"], "unix": [int(AT.timestamp())], "local": [dt.datetime(2024, 1, 1, 1)]})
    # The computed time must not pass for this column, which has the same values.
    table = table.append_column("alike", table["unix"].cast("timestamp[s]"))
    in_berlin = granary.connect(store.endpoint, time_zone="Europe/Berlin").feature_group(cards.name)
    with pytest.raises(granary.InvalidRequest, match="have no zone: add AT TIME ZONE"):
        in_berlin.load(table, select="card, from_unixtime(unix) AS at")
    for time in ("from_unixtime(unix) AT TIME ZONE 'UTC'", '"local"', 'CAST("local" AS varchar)'):
        in_berlin.load(table, select=f"card, {time} AS at")
    assert rows(store, cards, "at") == [(AT,)] * 3


@pytest.mark.parametrize("zone", [None, "Europe/Berlin"])
def test_a_local_time_is_never_taken_as_utc(store: granary.DevStore, cards: granary.FeatureGroup, zone: Any) -> None:
    local = dt.datetime(2024, 1, 1, 1)
    row = {"card": "a", "l": local, "u": AT, "lt": str(local), "ut": AT.isoformat(), "s": int(AT.timestamp())}
    table = pyarrow.Table.from_pylist([{**row, "nested": {"l": local}, "ls": [local]}])
    group = granary.connect(store.endpoint, time_zone=zone).feature_group(cards.name)
    for time in (
        *("coalesce(l, u)", "greatest(l, u)", "CASE WHEN s > 0 THEN l ELSE u END", "coalesce(nested['l'], u)"),
        *("coalesce(ls[1], u)", "coalesce(CAST(lt AS timestamp), u)", "from_iso8601_timestamp(replace(lt, ' ', 'T'))"),
        *("coalesce(l, from_unixtime(s)) AT TIME ZONE 'UTC'", "to_timestamp(to_unixtime(l)) AT TIME ZONE 'UTC'"),
    ):
        with pytest.raises(granary.InvalidRequest, match="would be taken as UTC"):
            group.load(table, select=f"card, {time} AS at")
    for where in (
        *("l <= u", "l IN (u)", "l + INTERVAL '1' HOUR BETWEEN u AND u", "l < TIMESTAMP '2024-01-01 00:30:00Z'"),
        *("l < '2024-01-01T00:30:00Z'", "l < now()", "extract(epoch FROM l) = s", "l = CAST(ut AS timestamp)"),
    ):
        with pytest.raises(granary.InvalidRequest, match="would be taken as UTC"):
            group.load(table, select="card, u AS at", where=where)
    all_true = """l = CAST(u AT TIME ZONE 'Europe/Berlin' AS timestamp) AND l = TIMESTAMP '2024-01-01 01:00:00'
        AND u = TIMESTAMP '2024-01-01 00:00:00Z' AND u = from_unixtime(s) AND u = CAST(ut AS timestamp) AND u < now()
        AND date_trunc('hour', l) = CAST(lt AS timestamp) AND l > DATE '2024-01-01' AND coalesce(NULL, l) = l"""
    time = "nested['l']" if zone else "coalesce(CAST(l AS varchar) AT TIME ZONE 'Europe/Berlin', u)"
    assert group.load(table, select=f"card, {time} AS at", where=all_true).rows == 1
    assert rows(store, cards, "at") == [(AT,)]


@pytest.mark.parametrize("zone", [None, "UTC"])
def test_a_time_in_utc_is_never_taken_as_local(store: granary.DevStore, cards: granary.FeatureGroup, zone: Any) -> None:
    times = pd.date_range(AT, periods=24, freq="h")
    frame = pd.DataFrame({"card": "a", "at": times.tz_convert("America/New_York"), "plain": times.tz_localize(None)})
    group = granary.connect(store.endpoint, time_zone=zone).feature_group(cards.name)
    for time in ("TIMESTAMP '2024-01-01 12:00:00Z'", "to_timestamp(1704110400)", "plain + INTERVAL '0' HOUR"):
        with pytest.raises(granary.InvalidRequest, match="AT TIME ZONE"):
            group.load(frame, select="card, at", where=f"at >= {time}")
        loaded = group.load(frame, select="card, at", where=f"at >= ({time}) AT TIME ZONE 'UTC'")
        assert loaded.rows == (24 if "plain" in time else 12)


def test_dicts_pass_through_sql_unchanged(store: granary.DevStore, cards: granary.FeatureGroup) -> None:
    cards.add_features({"j": "Json"})
    frame = pd.DataFrame({"card": ["a", "b"], "at": AT, "d": [{"a": True}, {"a": 2.5, "b": 1}], "s": [{"x": 1.5}, None]})
    cards.load(frame, select="card, at, d AS j, s['x'] AS amount")
    assert rows(store, cards, "j, amount") == [('{"a":true}', 1.5), ('{"a":2.5,"b":1}', None)]


def test_nan_is_null_inside_lists_and_structs(store: granary.DevStore, cards: granary.FeatureGroup) -> None:
    table = pyarrow.table({"card": ["a"], "at": [AT], "l": [[math.nan, 2.0]], "s": [{"xs": [math.nan], "x": math.nan}]})
    cards.load(table.append_column("t", [["NaN"]]), select="card, at, coalesce(t::double, l[1], s['x'], s['xs'][1], l[2]) AS amount")
    assert rows(store, cards, "amount") == [(2.0,)]


def test_nan_is_null_and_a_column_of_empty_lists_is_accepted(
    store: granary.DevStore, cards: granary.FeatureGroup, load: Load, tmp_path: Path
) -> None:
    table = pyarrow.table({"card": ["a", "b"], "at": [AT] * 2, "Amount": [math.nan, 1.0], "tags": [[], []]})
    pyarrow.parquet.write_table(table, path := tmp_path / "rows.parquet")
    assert load(path) == 2 and rows(store, cards, "amount, tags") == [(None, []), (1.0, [])]
    assert load(path, select="card, at, coalesce(amount, 7) AS amount", where="amount IS NULL") == 1
    assert rows(store, cards, "amount") == [(None,), (7.0,), (1.0,)]


@pytest.mark.parametrize("setting", [{"delta.enableDeletionVectors": "true"}, {"delta.columnMapping.mode": "name"}])
def test_a_delta_table_gives_the_rows_of_its_newest_version(
    store: granary.DevStore, cards: granary.FeatureGroup, load: Load, tmp_path: Path, setting: dict[str, str]
) -> None:
    def write(**columns: list[Any]) -> None:
        table = pyarrow.table({"at": [AT] * 2, **columns})
        deltalake.write_deltalake(path, table, partition_by=["shop"], mode="overwrite", configuration=setting)

    path = tmp_path / "my table"
    write(card=["old", "old"], Amount=[0.0, 0.0], shop=["x", "y"])
    write(card=["a", "b"], Amount=[1.0, 2.0], shop=["x/=%", None])
    assert load(path) == 2 and rows(store, cards) == [("a", 1.0, "x/=%"), ("b", 2.0, None)]
    with pytest.warns(granary.RepeatedLoadWarning, match="are skipped"):
        assert cards.load(path).already_loaded


def test_copies_of_a_delta_table_are_different_inputs(cards: granary.FeatureGroup, load: Load, tmp_path: Path) -> None:
    deltalake.write_deltalake(tmp_path / "eu", pyarrow.table({"card": ["a"], "at": [AT]}))
    shutil.copytree(tmp_path / "eu", tmp_path / "us")
    for name in ("eu", "us"):
        deltalake.write_deltalake(tmp_path / name, pyarrow.table({"card": [name], "at": [AT]}), mode="append")
        assert load(tmp_path / name) == 2


def test_far_times_that_spark_has_written_into_a_delta_table_stay_or_are_refused(
    store: granary.DevStore, cards: granary.FeatureGroup, load: Load, tmp_path: Path
) -> None:
    def load_year(year: int, footer: dict[str, str]) -> None:
        table, path = pyarrow.table({"card": ["a"], "at": [AT], "day": [AT.replace(year=year)]}), tmp_path / str(year)
        deltalake.write_deltalake(path, table.append_column("shop", [["x y%"]]), partition_by=["shop"])
        [file], log = path.glob("*/*.parquet"), path / "_delta_log" / f"{0:020}.json"
        size = file.stat().st_size
        with pyarrow.parquet.ParquetWriter(file, table.schema, use_deprecated_int96_timestamps=True) as writer:
            writer.write_table(table)
            writer.add_key_value_metadata(footer)
        log.write_text(log.read_text().replace(f'"size":{size}', f'"size":{file.stat().st_size}'))
        load(path, select="card, at, date_part('year', day) AS amount")

    load_year(9999, {"org.apache.spark.legacyINT96": ""})
    load_year(1000, {})
    with pytest.raises(granary.InvalidRequest, match="old calendar"):
        load_year(1001, {"org.apache.spark.legacyINT96": ""})
    assert rows(store, cards, "amount") == [(9999.0,), (1000.0,)]
