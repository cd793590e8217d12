"""Saved training sets, old versions of tables, and results in files, for a group with a composite key."""

import asyncio
import datetime as dt
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pyarrow.dataset
import pytest

import granary_client as granary

DAY = dt.datetime(2024, 1, 1, tzinfo=dt.timezone.utc)
ROWS = pd.DataFrame({"user": ["a|b", "o'c"], "shop": [1, 2], "at": DAY, "visits": [1, 2]})
LABELS = pd.DataFrame({"user": ["o'c", "a|b", "o'c"], "shop": [2, 1, 2], "cut": DAY + dt.timedelta(days=1)})


@pytest.fixture
def pairs(store: granary.Store, new_name: Callable[[str], str]) -> granary.FeatureGroup:
    group = store.create_feature_group(new_name("Pairs"), ROWS, record_identifier=["user", "shop"], event_time="at")
    group.load(ROWS)
    return group


def saved(store: granary.Store, name: str) -> list[granary.SavedTrainingSet]:
    return [it for it in store.training_sets() if it.name == name]


def test_a_saved_set_is_rebuilt_until_it_is_deleted(store: granary.Store, pairs: granary.FeatureGroup) -> None:
    name, service = pairs.name, store.create_feature_service(pairs.name, [f"{pairs.name}:visits"])
    first = store.training_set(LABELS, service=service, cut_off="cut", name=name)
    [listed] = saved(store, name)
    assert (listed.rows, listed.service, listed.features, listed.pinned) == (3, service, [f"{name}:visits"], True)
    assert store.pin_training_set(name).pinned
    pairs.load(ROWS.assign(visits=9))
    assert store.training_set(LABELS, service=service, cut_off="cut", as_of=listed.table_versions).equals(first)
    store.unpin_training_set(name)
    pairs.optimize()
    pairs.vacuum(grace=dt.timedelta())
    rebuilt = asyncio.run(granary.AsyncStore(store.endpoint).rebuild_training_set(name))
    pd.testing.assert_frame_equal(rebuilt.pandas(), first)
    store.delete_training_set(name)
    assert saved(store, name) == []


def test_only_a_saved_set_is_read_from_a_deleted_group_until_its_drop(
    store: granary.Store, pairs: granary.FeatureGroup
) -> None:
    store.training_set(LABELS, [pairs.name], cut_off="cut", name=pairs.name, pin=True)
    store.delete_feature_group(pairs.name)
    assert store.search_feature_groups(pairs.name) == []
    for call in (pairs.describe, pairs.read, pairs.versions, lambda: pairs.offline_status(wait=False)):
        with pytest.raises(granary.NotFound):
            call()
    store.create_feature_group(pairs.name, ROWS, record_identifier=["user", "shop"], event_time="at").load(ROWS)
    assert store.rebuild_training_set(pairs.name).arrow()["visits"].to_pylist() == [2, 1, 2]
    store.purge(pairs.name, [r"a\|b|1"])
    assert store.rebuild_training_set(pairs.name).arrow()["visits"].to_pylist() == [2, 2]
    store.drop_feature_group(pairs.name)
    assert "dropped" in str(saved(store, pairs.name)[0].lost_because)
    for method in (store.rebuild_training_set, store.pin_training_set):
        with pytest.raises(granary.NotFound, match="dropped"):
            method(pairs.name)


def test_an_old_version_is_read_by_number_and_by_time(store: granary.Store, pairs: granary.FeatureGroup) -> None:
    old, since = pairs.versions().pandas().iloc[0], dt.datetime.now(dt.timezone.utc)
    job = pairs.load(ROWS.assign(visits=9), id="nine", detach=True)
    assert job and store.wait_for_job(job.id).state == "succeeded"
    with pytest.warns(granary.RepeatedLoadWarning):
        assert pairs.load(ROWS.assign(visits=9), id="nine", detach=True) is None
    status = pairs.offline_status()
    assert status.rows == 4 and status.version > old["version"] and status in store.offline_status()

    roles, features = {"old": pairs.name, "new": pairs.name}, ["old:visits", "new:visits"]
    options: Any = {"roles": roles, "keys": dict.fromkeys(roles, ["user", "shop"]), "cut_off": "cut"}
    for as_of in (old["version"], old["timestamp"]):
        assert [row["visits"] for row in pairs.history(("a|b", 1), as_of=as_of)] == [1]
        joined = store.training_set(LABELS, features, as_of={"old": as_of}, **options)
        assert joined[["old__visits", "new__visits"]].values.tolist() == [[2, 9], [1, 9], [2, 9]]
    assert store.training_set(LABELS, features, as_of=since, **options)["new__visits"].tolist() == [2, 1, 2]
    for wrong in (1, {"other": 1}, {"old": True}, {"old": -1}, {"old": "1"}, dt.datetime(2024, 1, 1)):
        with pytest.raises(granary.InvalidRequest, match="as_of"):
            store.training_set(LABELS, features, as_of=wrong, **options)
    with pytest.raises(granary.NotFound):
        pairs.read(as_of=99)

    pairs.revert(since, apply=True)
    assert len(pairs.read(where="visits = 9")) == 0 and len(pairs.read(where="visits = 9", as_of=status.version)) == 2


def test_labels_come_from_sql_and_results_go_to_files(
    store: granary.Store, pairs: granary.FeatureGroup, tmp_path: Path
) -> None:
    query = f'SELECT "user", shop, "at" AS cut FROM "{pairs.name}" ORDER BY shop DESC'
    joined = store.training_set(query, [f"{pairs.name}:visits"], cut_off="cut", name=pairs.name)
    assert [row["visits"] for row in joined] == [2, 1] and saved(store, pairs.name)[0].labels == query
    assert store.training_set(store.sql(query), [f"{pairs.name}:visits"], cut_off="cut").dicts() == joined.dicts()
    for name, read in {"a.parquet": pd.read_parquet, "a.arrow": pd.read_feather, "a.csv": pd.read_csv}.items():
        assert store.rebuild_training_set(pairs.name, to=tmp_path / name) == 2
        assert read(tmp_path / name)["visits"].tolist() == [2, 1]
    assert store.sql(f"{query} LIMIT 0", to=tmp_path / "a.csv") == 0
    assert list(pd.read_csv(tmp_path / "a.csv")) == ["user", "shop", "cut"]
    for to, rows_per_file in [("a.txt", None), ("a.csv", 1), ("b.csv", 0), ("missing/a.csv", None)]:
        with pytest.raises(granary.InvalidRequest):
            store.sql(query, to=tmp_path / to, rows_per_file=rows_per_file)


def test_files_of_labels_are_joined_completely_or_not_at_all(
    store: granary.Store, pairs: granary.FeatureGroup, tmp_path: Path
) -> None:
    files = [tmp_path / "1.parquet", tmp_path / "2.parquet"]
    for file in files:
        LABELS.to_parquet(file)
    labels, parts, kept = pa.dataset.dataset(files), tmp_path / "parts.parquet", tmp_path / "kept.csv"
    assert store.training_set(labels, [pairs.name], cut_off="cut", to=parts, rows_per_file=4) == 6
    assert [pd.read_parquet(it)["visits"].tolist() for it in sorted(parts.iterdir())] == [[2, 1, 2, 2], [1, 2]]

    files[1].write_text("this is no Parquet")
    kept.write_text("older")
    with pytest.raises(granary.InvalidRequest, match="^the labels: "):
        store.training_set(labels, [pairs.name], cut_off="cut", to=kept, name=pairs.name)
    assert kept.read_text() == "older" and saved(store, pairs.name) == []
    assert set(tmp_path.iterdir()) == {*files, parts, kept}


@pytest.mark.parametrize("cut", [dt.datetime(2024, 7, 2, 0, 30), dt.date(2024, 7, 2)])
def test_a_rebuilt_set_has_the_cut_offs_as_given(store: granary.Store, pairs: granary.FeatureGroup, cut: Any) -> None:
    in_berlin = granary.connect(store.endpoint, time_zone="Europe/Berlin")
    first = in_berlin.training_set(LABELS.assign(cut=cut), [f"{pairs.name}:visits"], cut_off="cut", name=pairs.name)
    pd.testing.assert_frame_equal(store.rebuild_training_set(pairs.name).pandas(), first)
