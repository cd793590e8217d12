"""The usage of a group has what the test has done with the group."""

import datetime as dt
from collections.abc import Callable

import pyarrow as pa
import pytest
from conftest import wait_until

import granary_client as granary


def test_each_kind_of_use_is_counted_with_its_features(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    name, view, service, now = new_name("used"), new_name("sums"), new_name("model"), dt.datetime.now(dt.timezone.utc)
    features = ["served", "got", "queried", "joined", "summed", "idle"]
    store.define(f"""
        CREATE FEATURE GROUP {name} (id Integral KEY, at Timestamp EVENT TIME, {", ".join(f"{it} Integral" for it in features)});
        CREATE FEATURE VIEW {view} AS SELECT id, sum(summed) OVER last ('1h') AS total FROM {name} GROUP BY id;
        CREATE FEATURE SERVICE {service} AS SELECT {name}.served;
        CREATE FEATURE SERVICE {service}_uncalled AS SELECT {name}.idle""")
    group, labels = store.feature_group(name), pa.table({"id": [1], "cut": [now]})
    rows = [{"id": id, "at": now} | dict.fromkeys(features, 1) for id in range(10)]
    group.put(rows[:7])
    group.delete(0, now)
    group.load(pa.Table.from_pylist(rows[7:]))
    store.features(service, {"id": [1, 2, 99]}).arrow()
    group.get(1, features=["got"])
    store.sql(f"SELECT count(*) FROM {name} WHERE queried > 0").dicts()
    store.training_set(labels, [f"{name}:joined"], cut_off="cut")
    store.training_set(labels, service, cut_off="cut")

    def uses() -> set[tuple[object, ...]]:
        return {(it.kind, it.feature_service, it.count, it.has_read_all, *it.features) for it in store.group_usage(name)[0].principals}

    expected = {
        ("write", None, 8, False), ("load", None, 3, False),
        ("read", f"{service}@1", 3, False, "served"), ("read", None, 1, False, "got"), ("query", None, 1, False, "queried"),
        ("join", None, 1, False, "joined"), ("join", f"{service}@1", 1, False, "served"),
    }
    wait_until(lambda: sum(it.count for it in store.group_usage(name)[0].principals) >= 18, "all uses are reported")
    assert uses() == expected
    [usage] = [it for it in store.group_usage() if it.feature_group == name]
    assert usage.features == dict.fromkeys(features[:4], "read") | {"summed": "in a view", "idle": "unused"}
    assert (usage.unused_features, usage.direct_readers, list(usage.last_named)) == (["idle"], ["anonymous"], features[:4])

    group.get(1)
    wait_until(lambda: ("read", None, 2, True, "got") in uses(), "the read of all features is reported")
    assert store.group_usage(name)[0].features["idle"] == "not named"
    with pytest.raises(granary.NotFound):
        store.group_usage("no_such_group")


def test_named_features_are_read_also_if_whole_rows_are_fetched_or_a_view_has_moved_on(
    store: granary.DevStore, new_name: Callable[[str], str]
) -> None:
    got, scanned, queried, view, service = (new_name(it) for it in ("got", "scanned", "queried", "cards", "pinned"))
    for name in got, scanned, queried:
        store.define(f"CREATE FEATURE GROUP {name} (id Integral KEY, at Timestamp EVENT TIME, x Integral, y Integral)")
    sums = f"FEATURE VIEW {view} AS SELECT id, sum(x) OVER last ('1h') AS a, {{}}(y) OVER last ('1h') AS b FROM {got} GROUP BY id"
    store.define(f"CREATE {sums.format('sum')}; CREATE FEATURE SERVICE {service} AS SELECT {view}.a_1h")
    store.define(f"CREATE OR REPLACE {sums.format('max')}")
    store.feature_group(scanned).put([{"id": id, "at": dt.datetime.now(dt.timezone.utc), "x": 1, "y": 2} for id in range(3)])
    store.feature_group(scanned).scan(["x"])
    store.feature_group(got).get(1, features=["x", "y"])
    store.features(f"{service}@1", {"id": [1]}).arrow()
    store.sql(f"SELECT x FROM (SELECT * FROM {queried})").dicts()

    wait_until(lambda: store.group_usage(queried)[0].principals, "the last use is reported")
    states = {it.feature_group: list(it.features.values()) for name in (got, queried, view) for it in store.group_usage(name)}
    assert states == {
        got: ["read", "read"], queried: ["read", "not named"], f"{view}@1": ["read", "unused"], f"{view}@2": ["unused", "unused"],
    }
    assert [it.count for it in store.group_usage(scanned)[0].principals if it.kind == "read"] == [3]
