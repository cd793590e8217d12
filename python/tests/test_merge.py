"""Loads whose rows hold only some features: the other features stay as they were, in both stores."""

import datetime as dt
import json
import os
import random
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow
import pyarrow.parquet
import pytest

import granary_client as granary
from granary_client import jobs
from granary_client.wire import jobs as wire

HOUR = dt.timedelta(hours=1)
TYPES = {"id": "String", "at": "Timestamp", "n": "Integral", "v": "Vector[2]", "score": "Integral", "rank": "Integral"}


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


START = now().replace(microsecond=0) - 20 * HOUR


@pytest.fixture
def group(store: granary.DevStore, new_name: Callable[[str], str]) -> granary.FeatureGroup:
    return store.create_feature_group(new_name("merged"), TYPES, record_identifier="id", event_time="at")


def frame(*rows: tuple[str, int, int], feature: str = "score") -> pyarrow.Table:
    return pyarrow.Table.from_pylist([{"id": id, "at": START + hour * HOUR, feature: it} for id, hour, it in rows])


def joined(store: granary.DevStore, group: granary.FeatureGroup, *labels: tuple[str, float]) -> list[dict[str, Any]]:
    table = pyarrow.Table.from_pylist([{"id": id, "cut": START + hour * HOUR} for id, hour in labels])
    features = [f"{group.name}:{name}" for name in ("n", "v", "score", "rank")]
    return list(store.training_set(table, features, cut_off="cut").drop_columns(["id", "cut"]).to_pylist())


def served(group: granary.FeatureGroup, id: str) -> dict[str, Any]:
    record = group.get(id) or {}
    return {name: record.get(name) for name in ("n", "v", "score", "rank")}


def test_a_merge_changes_no_other_feature_at_any_cut_off(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    group = store.create_feature_group(new_name("merged"), TYPES, record_identifier="id", event_time="at", ttl=12 * HOUR)
    dice, ids = random.Random(48), [f"r{number}" for number in range(40)]
    for id in ids[:-3]:
        for hour in sorted(dice.sample(range(18), 3)):
            if dice.random() < 0.25:
                group.delete(id, START + hour * HOUR, hard=dice.random() < 0.5)
            else:
                record = {"id": id, "at": START + hour * HOUR, "n": hour, "v": [0.5, hour], "score": -1}
                group.put(record, ttl=dice.choice([None, 3 * HOUR, 100 * HOUR]))
    labels = [(id, half / 2) for id in ids for half in range(41)]
    before, served_before = joined(store, group, *labels), [served(group, id) for id in ids]

    scores = {(id, hour): dice.randrange(1_000) for id in ids for hour in dice.sample(range(19), 3)}
    group.load(frame(*((*key, score) for key, score in scores.items())), merge=True)

    def others(rows: list[dict[str, Any]]) -> list[Any]:
        return [(row["n"], row["v"], row["rank"]) for row in rows]

    assert others(joined(store, group, *labels)) == others(before)
    assert [row["score"] for row in joined(store, group, *scores)] == list(scores.values())
    served_after = [served(group, id) for id in ids]
    assert others(served_after) == others(served_before) and served_after != served_before
    assert served_after == joined(store, group, *((id, 20) for id in ids))


def test_a_merge_shortens_no_life_by_a_nanosecond(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    users.put({"user_id": "a", "updated": "2024-01-01T00:00:00.000000999Z", "trips": 1}, ttl=2 * HOUR)
    users.load(pyarrow.table({"user_id": ["a"], "updated": ["2024-01-01T01:00:00Z"], "rating": [5.0]}), merge=True)
    labels = pyarrow.table({"user_id": ["a"], "cut": ["2024-01-01T02:00:00.000000998Z"]})
    assert store.training_set(labels, [f"{users.name}:trips"], cut_off="cut")["trips"].to_pylist() == [1]


def test_missing_columns_get_a_warning_unless_they_are_merged(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    with pytest.warns(granary.MissingFeaturesWarning, match="v, score, rank.*merge=True") as caught:
        group.put(frame(("a", 1, 5), feature="n"))
    with pytest.warns(granary.MissingFeaturesWarning, match="n, v, rank") as also_caught:
        assert group.load(frame(("b", 1, 7))).missing_features == ["n", "v", "rank"]
    assert [warning.filename for warning in [*caught, *also_caught]] == [__file__] * 2
    assert group.put(frame(("a", 1, 6)), merge=True).written == 1
    assert group.load(frame(("a", 1, 2), feature="rank"), merge=True).missing_features == []
    assert [served(group, "a")] == joined(store, group, ("a", 1)) == [{"n": 5, "v": None, "score": 6, "rank": 2}]


def test_a_list_of_dicts_is_merged_or_gets_a_warning(group: granary.FeatureGroup) -> None:
    with pytest.warns(granary.MissingFeaturesWarning, match="for v, rank, so"):
        group.put([{"id": "a", "at": START, "n": 5}, {"id": "b", "at": START, "score": 1}])
    with pytest.raises(granary.InvalidRequest, match="row 1 has other keys"):
        group.put([{"id": "a", "at": START, "score": 6}, {"id": "b", "at": START, "n": 1}], merge=True)
    group.put([{"id": "a", "at": START, "score": 6}], merge=True)
    assert served(group, "a") == {"n": 5, "v": None, "score": 6, "rank": None}


def test_a_file_is_merged_again_into_a_new_feature_of_its_name(group: granary.FeatureGroup, tmp_path: Path) -> None:
    pyarrow.parquet.write_table(pyarrow.table(frame(("a", 1, 6))), path := tmp_path / "scores.parquet")
    group.load(path, merge=["score"])
    group.drop_features("score")
    group.optimize()
    group.add_features({"score": "Integral"})
    assert group.load(path, merge=["score"]).rows == 1 and served(group, "a")["score"] == 6
    with pytest.warns(granary.RepeatedLoadWarning):
        group.load(path, merge=["score"])


def test_the_command_line_merges_a_file_that_was_loaded_without_merging(
    store: granary.DevStore, group: granary.FeatureGroup, tmp_path: Path
) -> None:
    def load(*options: str) -> subprocess.CompletedProcess[str]:
        command = [os.environ["GRANARY"], "load", group.name, str(path), "--endpoint", store.endpoint, "--output=json"]
        return subprocess.run([*command, *options], capture_output=True, text=True)

    path = tmp_path / "scores.csv"
    path.write_text(f"id,at,score\na,{START + HOUR},7\n")
    group.put({"id": "a", "at": START, "n": 5})
    began, blanked = now(), load("--no-online")
    assert json.loads(blanked.stdout)["missing_features"] == ["n", "v", "rank"] and "--merge" in blanked.stderr
    group.revert(began, now(), apply=True)
    for options, message in [
        ("rank", 'column "score" is not among the merged features'),
        ("score,rank", 'no column "rank" to merge'),
        ("at", "cannot be merged"),
        ("scor", "has no feature"),
    ]:
        refused = load("--merge", options)
        assert refused.returncode == 2 and message in refused.stderr.replace('\\"', '"'), refused.stderr
    assert [json.loads(load("--merge", "score", "--no-online").stdout)["already_loaded"] for _ in range(2)] == [False, True]
    assert [(row["n"], row["score"]) for row in joined(store, group, ("a", 0), ("a", 1))] == [(5, None), (5, 7)]
    assert served(group, "a")["score"] is None


def test_a_revert_keeps_the_merged_rows_that_have_copied_its_events(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    group.put({"id": "a", "at": START, "n": 1})
    began = now()
    group.put({"id": "a", "at": START + 2 * HOUR, "n": 666})
    ended = now()
    group.load(frame(("a", 1, 10), ("a", 2, 20), ("a", 3, 30)), merge=True)
    group.revert(began, ended, apply=True)
    expected = [{"n": 1, "v": None, "score": score, "rank": None} for score in (10, 20, 30)]
    assert joined(store, group, ("a", 1), ("a", 2), ("a", 3)) == expected and served(group, "a") == expected[-1]
    # Other engines take the latest row of the files.
    newest = f'SELECT n, score FROM "{group.name}$raw" ORDER BY granary_event_time DESC, write_time DESC LIMIT 1'
    assert store.sql(newest).dicts() == [{"n": 1, "score": 30}]


def test_the_revert_of_a_delete_brings_back_the_other_features_of_a_later_merge(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    group.put({"id": "a", "at": START, "n": 1})
    began = now()
    group.delete("a", START + HOUR)
    # Without this put, its record would not have existed either.
    group.put({"id": "expired", "at": START, "n": 1}, ttl=HOUR)
    ended = now()
    group.put(frame(("a", 2, 3), ("expired", 2, 4)), merge=True)
    group.revert(began, ended, apply=True)
    assert served(group, "expired")["score"] == 4
    assert [served(group, "a")] == joined(store, group, ("a", 2)) == [{"n": 1, "v": None, "score": 3, "rank": None}]


def test_a_merge_leaves_each_store_its_other_values(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put({"id": "a", "at": START, "n": 1})
    group.put({"id": "a", "at": START, "n": 2}, target="online")
    group.put(frame(("a", 1, 7)), merge=True)
    group.load(frame(("a", 2, 8), feature="rank"), merge=True)
    with pytest.raises(granary.InvalidRequest, match="differ in rank, score"):
        group.put(frame(("a", 3, 9)), merge=["rank"])
    assert served(group, "a") == {"n": 2, "v": None, "score": 7, "rank": 8}
    assert joined(store, group, ("a", 3)) == [{"n": 1, "v": None, "score": 7, "rank": 8}]


def merge_around(store: granary.DevStore, group: granary.FeatureGroup, meanwhile: Callable[[], object]) -> None:
    """Merges a score, and calls `meanwhile` when the merge has begun."""

    def requests() -> Iterator[wire.LoadRequest]:
        options = {"feature_group": group.name, "load_id": "slow", "online": True, "merged_features": ["score"]}
        yield wire.LoadRequest(options=options)
        yield wire.LoadRequest(text=f"id,at,score\na,{START},7\nb,{START},8\n".encode())
        deadline = now() + dt.timedelta(seconds=20)
        while not any(job.feature_group == group.name and job.step == "receive rows" for job in store.jobs()):
            assert now() < deadline
        meanwhile()
        yield wire.LoadRequest(commit=True)

    jobs.run(store._connection, jobs.start("Load", requests), None)


def test_a_merge_undoes_no_put_that_comes_while_it_runs(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put([{"id": id, "at": START, "n": 1} for id in "ab"])
    merge_around(store, group, lambda: group.put({"id": "a", "at": START, "n": 2, "score": 9}))
    rows = [served(group, id) for id in "ab"]
    assert rows == joined(store, group, ("a", 0), ("b", 0))
    assert [(row["n"], row["score"]) for row in rows] == [(2, 9), (1, 8)]


def test_two_merges_at_the_same_time_both_count(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    merge_around(store, group, lambda: group.load(frame(("a", 0, 3), feature="rank"), merge=True))
    assert [served(group, "a")] == joined(store, group, ("a", 0)) == [{"n": None, "v": None, "score": 7, "rank": 3}]


def test_composite_keys_write_times_and_expectations(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    types = {"user": "Integral", "shop": "String", "n": "Integral", "score": "Integral"}
    pairs = store.create_feature_group(new_name("pairs"), types, record_identifier=["user", "shop"], event_time=None)
    pairs.expect("n is not null else refuse")
    pairs.put({"user": 1, "shop": "a|b", "n": 5})
    before = now()
    with pytest.raises(granary.InvalidRequest, match=r"after the merge, .*n is not null.*record=.2\|c"):
        pairs.load(pyarrow.table({"user": [1, 2], "shop": ["a|b", "c"], "score": [7, 8]}), merge=True)
    with pytest.raises(granary.RowsRefused, match="expectation.*no row was written"):
        pairs.put(pyarrow.table({"user": [2], "shop": ["c"], "score": [8]}), merge=True)
    pairs.put(pyarrow.table({"user": [1, 1], "shop": ["a|b"] * 2, "score": [6, 7]}), merge=True)
    assert pairs.get((1, "a|b")) == {"user": 1, "shop": "a|b", "n": 5, "score": 7}
    labels = pyarrow.table({"user": [1, 1], "shop": ["a|b"] * 2, "cut": [before, now()]})
    training = store.training_set(labels, [pairs.name], cut_off="cut")
    assert training.select(["n", "score"]).to_pylist() == [{"n": 5, "score": None}, {"n": 5, "score": 7}]
