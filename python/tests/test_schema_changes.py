"""Features are added and dropped while a model is served. A name that is used again never shows old values."""

import concurrent.futures
import datetime as dt
import json
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow
import pytest

import granary_client as granary
from granary_client import jobs
from granary_client.wire import jobs as wire

pytestmark = pytest.mark.filterwarnings("ignore::granary_client.MissingFeaturesWarning")

DAY = dt.timedelta(days=1)
START = dt.datetime(2024, 1, 1, tzinfo=dt.timezone.utc)
#: The features that are dropped come before the key and the event time, whose indexes therefore change.
TYPES = {"score": "Integral", "old": "Vector[2]", "id": "String", "at": "Timestamp", "n": "Integral", "s": "String"}


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


@pytest.fixture
def group(store: granary.DevStore, new_name: Callable[[str], str]) -> granary.FeatureGroup:
    group = store.create_feature_group(new_name("changing"), TYPES, record_identifier="id", event_time="at")
    group.put({"id": "a", "at": START, "score": 666, "old": [1, 2], "n": 1, "s": "put"})
    group.load(pyarrow.table({"id": ["b"], "at": [START], "score": [666], "n": [2], "s": ["loaded"]}), online=True)
    return group


def command(store: granary.DevStore, *arguments: str) -> Any:
    arguments = (os.environ["GRANARY"], *arguments, "--endpoint", store.endpoint, "--output=json")
    return json.loads(subprocess.run(arguments, capture_output=True, check=True).stdout)


def labels(*ids: str) -> pyarrow.Table:
    return pyarrow.table({"id": ids, "cut": [now()] * len(ids)})


def test_five_changes_under_a_served_model(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    service = store.create_feature_service(group.name, [f"{group.name}:s", f"{group.name}:n"])

    def check(**of_a: object) -> None:
        """The model gets the same as ever, and both stores have these other features of the record `a`."""
        expected = [{"s": "put", "n": 1}, {"s": "loaded", "n": 2}]
        assert store.features(service, {"id": ["a", "b"]}).arrow().select(["s", "n"]).to_pylist() == expected
        training = store.training_set(labels("a", "b"), service=service, cut_off="cut")
        assert training.select(["s", "n"]).to_pylist() == expected
        [joined] = store.training_set(labels("a"), [group.name], cut_off="cut").drop_columns("cut").to_pylist()
        assert group.get("a") == joined == {"id": "a", "at": START, "n": 1, "s": "put", **of_a}

    check(score=666, old=[1, 2])
    older_handle = store.feature_group(group.name)
    before = now()
    store.training_set(labels("a"), [f"{group.name}:score"], cut_off="cut", name=group.name, pin=True)
    # This row is still in the change log when its feature is dropped.
    group.put({"id": "c", "at": START, "score": 666, "n": 3})
    group.drop_features("score")
    check(old=[1, 2])
    with pytest.raises(granary.InvalidRequest, match="score.*dropped"):
        group.get("a", ["score"])
    with pytest.raises(granary.AlreadyExists, match="granary offline optimize"):
        group.add_features({"Score": "String"})
    group.add_features({"new": "Boolean"})
    group.update("a", {"at": START, "new": True})
    check(old=[1, 2], new=True)
    command(store, "feature-group", "update", group.name, "--drop-feature", "old")
    assert command(store, "offline", "optimize", group.name)["freed_names"] == ["score", "old"]
    group.add_features({"score": "String", "old": "Vector[2]"})
    check(new=True, score=None, old=None)
    for call in (lambda: older_handle.get("a"), lambda: older_handle.put([{"id": "a", "at": START, "score": 1}])):
        with pytest.raises(granary.InvalidRequest, match="another type than this client knows"):
            call()
    group.put(pyarrow.table({"id": ["a"], "at": [START], "score": ["high"]}), merge=True)
    check(new=True, score="high", old=None)
    assert store.sql(f"SELECT DISTINCT score FROM {group.name} ORDER BY 1").dicts() == [{"score": "high"}, {"score": None}]
    assert list(group.profile().features) == list(group.schema.types)

    earlier = store.sql(f"SELECT * FROM {group.name} FOR TIMESTAMP AS OF '{before.isoformat()}'").arrow()
    assert earlier.num_rows == 2 and earlier.column_names[:4] == ["id", "at", "n", "s"]
    assert store.rebuild_training_set(group.name).arrow()["score"].to_pylist() == [666]


def test_what_is_needed_cannot_be_dropped(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    store.create_feature_service(group.name, [f"{group.name}:n"])
    group.expect("score >= 0")
    for name, error, message in [
        ("n", granary.AlreadyExists, f"used by feature services.*{group.name}"),
        ("score", granary.AlreadyExists, "has an expectation"),
        ("at", granary.InvalidRequest, "cannot be dropped"),
        ("scor", granary.InvalidRequest, "has no feature"),
    ]:
        with pytest.raises(error, match=message):
            group.drop_features("s", name)
    assert store.feature_group(group.name).schema.types == TYPES


def test_loads_and_reverts_after_a_drop(store: granary.DevStore, group: granary.FeatureGroup, tmp_path: Path) -> None:
    def requests() -> Iterator[wire.LoadRequest]:
        yield wire.LoadRequest(options={"feature_group": group.name, "load_id": "slow"})
        yield wire.LoadRequest(text=f"id,at,score\nd,{START},666\n".encode())
        deadline = now() + dt.timedelta(seconds=20)
        while not any(job.step == "receive rows" for job in store.jobs(group.name)):
            assert now() < deadline
        group.drop_features("score", "old")
        group.optimize()
        group.add_features({"score": "Integral"})
        yield wire.LoadRequest(commit=True)

    with pytest.raises(granary.Unavailable, match="a feature was dropped meanwhile"):
        jobs.run(store._connection, jobs.start("Load", requests), None)
    began = now()
    group.load(pyarrow.table({"id": ["a"] * 2, "at": [START + DAY, START + 2 * DAY], "score": [7, 8]}), online=True)
    assert group.history("a").arrow()["score"].to_pylist() == [None, 7, 8]
    group.revert(began, now(), apply=True)
    assert group.get("a") == {"id": "a", "at": START, "n": 1, "s": "put", "score": None}
    assert store.sql(f"SELECT count(score) AS scores FROM {group.name}").dicts() == [{"scores": 0}]


def test_a_load_is_completed_after_a_drop(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    count = 300
    rows = pyarrow.table({"id": list(map(str, range(count))), "at": [START] * count, "score": range(count), "n": range(count)})
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        load = thread.submit(group.load, rows, online=True, records_per_second=200)
        while not any(job.step == "fill the online store" for job in store.jobs()) and not load.done():
            pass
        store.feature_group(group.name).drop_features("score")
        assert load.result().online_records == count
    assert group.get(rows["id"].to_pylist(), ["n"]).arrow()["n"].to_pylist() == list(range(count))
    assert store.sql(f"SELECT count(*) AS n FROM {group.name}", wait=True).dicts() == [{"n": count + 2}]
