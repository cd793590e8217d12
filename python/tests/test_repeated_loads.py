"""Of a path that was loaded before, only the new rows count."""

import datetime as dt
import random
from collections import Counter
from pathlib import Path

import deltalake
import pyarrow
import pytest

import granary_client as granary

pytestmark = pytest.mark.filterwarnings("ignore::granary_client.RepeatedLoadWarning")

AT = "2024-01-01T00:00:00Z"


@pytest.fixture(params=["at", None], ids=["event time", "write time"])
def shops(request, store, new_name):
    types = {"shop": "String", "n": "Integral"} | ({"at": "Timestamp"} if request.param else {})
    return store.create_feature_group(
        new_name("timed" if request.param else "shops"), types, record_identifier="shop", event_time=request.param
    )


def has_times(group):
    return group.name.startswith("timed")


def row(group, shop, n):
    return {"shop": shop, "n": n} | ({"at": AT} if has_times(group) else {})


def write(group, path, *rows):
    rows = [row(group, *it) for it in rows]
    path.write_text("".join(",".join(map(str, line)) + "\n" for line in [rows[0], *(it.values() for it in rows)]))
    return path


def values(store, group):
    """The value of each record, which both stores must agree on."""
    trained = {it["shop"]: it["n"] for it in store.sql(f'SELECT shop, n FROM latest("{group.name}")').dicts()}
    assert {shop: record["n"] for shop in "abcd" if (record := group.get(shop))} == trained
    return trained


@pytest.mark.parametrize("way", ["path", "frame"])
def test_a_value_that_comes_back_is_loaded(store, shops, tmp_path, way):
    for n in (1, 0, 1):
        data = (
            write(shops, tmp_path / "night.csv", ("a", n))
            if way == "path"
            else pyarrow.Table.from_pylist([row(shops, "a", n)])
        )
        assert shops.load(data).rows == 1 and values(store, shops) == {"a": n}


def test_the_same_bytes_at_a_new_path_are_new_only_without_event_times(store, shops, tmp_path):
    for night, n in enumerate((1, 0, 1)):
        write(shops, tmp_path / f"{night}.csv", ("a", n))
        shops.load(tmp_path)
    assert values(store, shops) == {"a": 0 if has_times(shops) else 1}


def test_a_file_that_grows_undoes_no_correction(store, shops, tmp_path):
    shops.load(write(shops, tmp_path / "rows.csv", ("a", 1), ("b", 2)))
    shops.put(row(shops, "a", 5))
    shops.add_features({"other": "String"})
    with (
        pytest.warns(granary.RepeatedLoadWarning, match="left out 2 rows.*again=True"),
        pytest.warns(granary.MissingFeaturesWarning),
    ):
        result = shops.load(write(shops, tmp_path / "rows.csv", ("a", 1), ("b", 2), ("c", 3)))
    assert (result.rows, result.unchanged_rows, len(result.changed)) == (1, 2, 1)
    assert values(store, shops) == {"a": 5, "b": 2, "c": 3}
    with pytest.warns(granary.MissingFeaturesWarning):
        assert shops.load(tmp_path / "rows.csv", again=True).rows == 3
    assert values(store, shops)["a"] == 1


def test_the_next_version_of_a_delta_table_brings_no_purged_record_back(store, shops, tmp_path):
    for shop in "ab":
        deltalake.write_deltalake(tmp_path, pyarrow.Table.from_pylist([row(shops, shop, 1)]), mode="append")
        assert shops.load(tmp_path).rows == 1
        store.purge(shops.name, ["a"])
    assert values(store, shops) == {"b": 1}


def test_a_copy_of_a_file_brings_no_purged_record_back(store, shops, tmp_path):
    shops.load(write(shops, tmp_path / "first.csv", ("a", 1), ("b", 2)))
    unloaded = write(shops, tmp_path / "unloaded.csv", ("a", 3), ("c", 3))
    store.purge(shops.name, ["a"])
    shops.load(write(shops, tmp_path / "copy.csv", ("a", 1), ("b", 2)))
    shops.load(unloaded)
    assert values(store, shops) == {"b": 2, "c": 3}


def test_a_purge_keeps_out_only_earlier_events(store, new_name):
    people = store.create_feature_group(
        new_name("people"), {"id": "Integral", "at": "Timestamp"}, record_identifier="id", event_time="at"
    )
    store.purge(people.name, ["007"])
    then, now = dt.datetime.fromisoformat(AT), dt.datetime.now(dt.UTC)
    with pytest.warns(granary.RepeatedLoadWarning, match="left out 1 rows that are older than a purge"):
        result = people.load(pyarrow.table({"id": [7, 7, 8], "at": [then, now, then]}), again=True)
    assert (result.rows, result.purged_rows) == (2, 1)
    assert store.sql(f'SELECT id, at FROM "{people.name}" ORDER BY id').dicts() == [
        {"id": 7, "at": now},
        {"id": 8, "at": then},
    ]


def test_random_versions_of_a_file_add_exactly_their_new_rows(store, shops, tmp_path):
    dice, last, expected = random.Random(96), [], {}
    for _ in range(8):
        rows = [it for it in last if dice.random() < 0.8] + [
            (dice.choice("abcd"), dice.randrange(2)) for _ in range(dice.randint(1, 3))
        ]
        earlier, new = Counter(last), []
        for it in rows:
            earlier[it] -= 1
            new += [it] if earlier[it] < 0 else []
        assert shops.load(write(shops, tmp_path / "rows.csv", *rows)).rows == len(new)
        expected, last = expected | dict(new), rows
        assert values(store, shops) == expected


def test_lost_hashes_refuse_a_changed_file(shops, tmp_path):
    shops.load(write(shops, tmp_path / "rows.csv", ("a", 1)))
    [hashes] = Path.from_uri(shops.offline_status().location).glob("_granary/loaded-rows/*")
    hashes.write_bytes(bytes(16))
    with pytest.raises(granary.AlreadyExists, match="rows.csv: has changed, and the group has lost"):
        shops.load(write(shops, tmp_path / "rows.csv", ("a", 1), ("b", 2)))
    assert shops.load(tmp_path / "rows.csv", again=True).rows == 2
