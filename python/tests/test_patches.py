"""The rule of a record: each feature has the value of the newest event that sets it, online and in training."""

import datetime as dt
import json
import os
import random
import signal
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import granary_client as granary
from conftest import wait_until

HOUR, DAY = dt.timedelta(hours=1), dt.timedelta(days=1)
FEATURES = ["a", "b", "c"]
TYPES = {"id": "String", "at": "Timestamp"} | dict.fromkeys(FEATURES, "Integral")
NewName = Callable[[str], str]


def now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


START = now().replace(microsecond=0) - 30 * DAY


@pytest.fixture
def group(store: granary.DevStore, new_name: NewName) -> granary.FeatureGroup:
    return store.create_feature_group(new_name("patched"), TYPES, record_identifier="id", event_time="at")


def trained(store: granary.Store, name: str, labels: list[tuple[str, dt.datetime]], **options: Any) -> list[Any]:
    table = pa.Table.from_pylist([{"id": id, "cut": cut} for id, cut in labels])
    rows = store.training_set(table, [f"{name}:{it}" for it in FEATURES], cut_off="cut", **options)
    return [[row[it] for it in FEATURES] for row in rows.to_pylist()]


def served(store: granary.Store, name: str, ids: list[str], **options: Any) -> list[Any]:
    rows = store.features([f"{name}:{it}" for it in FEATURES], {"id": ids}, **options).arrow()
    return [[row[it] for it in FEATURES] for row in rows.to_pylist()]


def latest(store: granary.Store, name: str, ids: list[str]) -> list[Any]:
    rows = {row["id"]: row for row in store.sql(f"SELECT * FROM latest({name})").dicts()}
    return [[rows.get(id, {}).get(it) for it in FEATURES] for id in ids]


@dataclass
class Event:
    id: str
    at: dt.datetime
    #: A put or a delete has all features.
    values: dict[str, int | None]
    ttl: dt.timedelta


def model(events: list[Event], id: str, cut: dt.datetime, look_back: dt.timedelta = 999 * DAY) -> list[int | None]:
    """The rule. `events` are in the order of their writes."""

    def value(feature: str) -> int | None:
        setters = [it for it in events if it.id == id and it.at <= cut and feature in it.values]
        newest = max(reversed(setters), key=lambda it: it.at, default=None)
        is_fresh = newest and cut < newest.at + newest.ttl and cut - newest.at <= look_back
        return newest.values[feature] if newest and is_fresh else None

    return [value(feature) for feature in FEATURES]


def write_at_random(group: granary.FeatureGroup, dice: random.Random, ids: list[str], ttl: dt.timedelta) -> list[Event]:
    """Makes one write of a few rows. Times and lives are whole days, so nothing expires while the test runs."""
    way = dice.choice(["put", "put", "merge", "merge", "update", "delete", "load", "load merge"])
    names = dice.sample(FEATURES, dice.randint(1, 2)) if way in ("merge", "update", "load merge") else FEATURES
    ttl = ttl if "load" in way else dice.choice([3 * DAY, 12 * DAY, 99 * DAY]) + 12 * HOUR
    draw = lambda: None if way == "delete" or dice.random() < 0.1 else dice.randrange(1_000)  # noqa: E731
    chosen = dice.sample(ids, 1 if way in ("update", "delete") else 4)
    events = [Event(id, START + dice.randrange(30) * DAY, {it: draw() for it in names}, ttl) for id in chosen]
    schema = pa.schema({"id": pa.string(), "at": pa.timestamp("us", "UTC")} | dict.fromkeys(names, pa.int64()))
    table, first = pa.Table.from_pylist([{"id": it.id, "at": it.at} | it.values for it in events], schema), events[0]
    if way == "delete":
        group.delete(first.id, first.at)
    elif way == "update":
        try:
            group.update(first.id, {"at": first.at} | first.values, ttl=ttl)
        except granary.NotFound:
            return []
    elif "load" in way:
        group.load(table, merge="merge" in way, again=True)
    else:
        group.put(table, merge=way == "merge", ttl=ttl)
    return events


@pytest.mark.filterwarnings("ignore::granary_client.NotDeletedWarning", "ignore::granary_client.OnlyNullsWarning")
@pytest.mark.parametrize("seed", [1, 2])
def test_random_histories_follow_the_rule_also_after_kills(seed: int, tmp_path: Path) -> None:
    dice, ids, events = random.Random(seed), [f"r{number}" for number in range(12)], list[Event]()
    ttl, look_back = 20 * DAY + 12 * HOUR, 5 * DAY + 6 * HOUR
    for round in range(3):
        with granary.dev(tmp_path) as store:
            if round == 0:
                store.create_feature_group("g", TYPES, record_identifier="id", event_time="at", ttl=ttl)
            for _ in range(25):
                events += write_at_random(store.feature_group("g"), dice, ids, ttl)
            if round < 2:
                supervisor = store.server._process
                os.kill(int(Path(f"/proc/{supervisor.pid}/task/{supervisor.pid}/children").read_text()), signal.SIGKILL)
                supervisor.wait()
                continue
            assert served(store, "g", ids) == latest(store, "g", ids) == [model(events, id, now()) for id in ids]
            assert served(store, "g", ids, look_back=look_back) == [model(events, id, now(), look_back) for id in ids]
            labels = [(id, START + half * 12 * HOUR) for id in ids for half in range(61)]
            assert trained(store, "g", labels) == [model(events, *it) for it in labels]
            assert trained(store, "g", labels, look_back=look_back) == [model(events, *it, look_back) for it in labels]


@pytest.mark.filterwarnings("ignore::granary_client.OnlyNullsWarning")
def test_random_histories_with_hard_deletes_follow_the_rule_after_values_have_expired(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    dice, ids, events = random.Random(3), [f"r{number}" for number in range(10)], list[Event]()
    end = now().replace(microsecond=0) + dt.timedelta(seconds=3)
    for number in range(120):
        way, id, at = dice.choice(["put", "merge"] * 4 + ["hard"]), dice.choice(ids), START + dice.randrange(9) * DAY
        if way == "hard":
            group.delete(id, now(), hard=True)
            events = [it for it in events if it.id != id]
            continue
        names = FEATURES if way == "put" else dice.sample(FEATURES, 1)
        events.append(Event(id, at, dict.fromkeys(names, number), dice.choice([end - at, 99 * DAY, 99 * DAY])))
        group.put([{"id": id, "at": at} | events[-1].values], merge=way == "merge", ttl=events[-1].ttl)
    wait_until(lambda: now() > end, "the short lives have ended")
    expected = [model(events, id, now()) for id in ids]
    assert expected != [model(events, id, START + 9 * DAY) for id in ids]
    assert served(store, group.name, ids) == latest(store, group.name, ids) == expected
    assert trained(store, group.name, [(id, now()) for id in ids]) == expected


def test_statistics_take_no_copy_for_a_value(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.expect("a <= 5", "nulls(a) <= 40%", "c is not null")
    group.put([{"id": "x", "at": START, "a": 9, "b": None, "c": 1}, {"id": "y", "at": START, "c": 1}])
    group.put([{"id": id, "at": START + dt.timedelta(seconds=1), "b": 1} for id in ("x", "y", "new")], merge=True)
    profile = group.profile()
    written = [profile.features[name].written for name in FEATURES]
    assert [it and (it.rows, it.null_share) for it in written] == [(2, 0.5), (5, 0.4), (2, 0)]
    details = ["violated by 1 of 2 puts", "1 of 2 puts have no value (50.0%)", "violated by 0 of 2 puts"]
    assert [it.observed for it in profile.expectations] == details
    nulls = store.sql(
        f"""SELECT sum(puts) AS puts, sum(nulls) AS n FROM "{group.name}$statistics" WHERE feature = 'a'"""
    )
    assert nulls.dicts() == [{"puts": 2, "n": 1}]


def test_an_update_without_a_time_counts_from_its_write(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put({"id": "x", "at": START, "a": 0, "b": 1})
    group.update("x", {"a": 3})
    assert trained(store, group.name, [("x", START + DAY), ("x", now())]) == [[0, 1, None], [3, 1, None]]


def test_a_patch_keeps_no_other_feature_fresh(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put({"id": "x", "at": START, "a": 20})
    group.put([{"id": "x", "at": now(), "b": 1}], merge=True)
    found = served(store, group.name, ["x"], look_back=DAY)
    assert found == trained(store, group.name, [("x", now())], look_back=DAY) == [[None, 1, None]]


def test_a_patch_hides_no_correction_of_an_earlier_put(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put({"id": "x", "at": START, "a": 900})
    group.put([{"id": "x", "at": START + HOUR, "b": 1}], merge=True)
    group.put({"id": "x", "at": START, "a": 90})
    assert served(store, group.name, ["x"]) == trained(store, group.name, [("x", now())]) == [[90, 1, None]]
    assert store.sql(f"SELECT a FROM {group.name} WHERE b = 1").dicts() == [{"a": 90}]


def test_in_a_window_a_patch_corrects_its_put(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    name, at = f"{group.name}_sums", now() - 5 * HOUR
    sums = f"SELECT c, sum(a) OVER last ('7d') AS total, count(*) OVER last ('7d') AS n FROM {group.name} GROUP BY c"
    view = store.define(f"CREATE FEATURE VIEW {name} AS {sums}").views[name]
    group.put({"id": "x", "at": at, "a": 40, "c": 7})
    group.update("x", {"at": at + HOUR, "b": 1})
    group.update("x", {"at": at + 3 * HOUR, "a": 50})
    view.wait()
    labels = pa.table({"c": [7] * 3, "cut": [at + 2 * HOUR, at + 4 * HOUR, now()]})
    rows = store.training_set(labels, [name], cut_off="cut").select(["total_7d", "n_7d"]).to_pylist()
    assert rows == [{"total_7d": total, "n_7d": 1} for total in (40, 50, 50)]
    assert store.features([name], {"c": [7]}).arrow().to_pylist() == rows[-1:]


def sums(events: list[Event], id: str) -> dict[str, int]:
    """In a window a patch corrects the preceding put. Without one, or after a delete, it is an event of its own."""
    rows: dict[dt.datetime, dict[str, int | None]] = {}
    last = None
    for event in sorted((it for it in events if it.id == id), key=lambda it: it.at):
        if not event.values:
            last = None
            rows.pop(event.at, None)
            continue
        if "c" in event.values or last is None:
            last = rows[event.at] = {}
        last |= event.values
    return {f"{it}_90d": sum(row.get(it) or 0 for row in rows.values()) for it in "ab"} | {"n_90d": len(rows)}


@pytest.mark.filterwarnings("ignore::granary_client.NotDeletedWarning")
def test_in_a_window_a_late_write_changes_nothing_that_was_known(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    dice, ids, name = random.Random(4), [f"r{number}" for number in range(30)], f"{group.name}_sums"
    columns = ", ".join(
        f"{it} OVER last ('90d') AS {to}" for it, to in [("sum(a)", "a"), ("sum(b)", "b"), ("count(*)", "n")]
    )
    store.define(f"CREATE FEATURE VIEW {name} AS SELECT id, {columns} FROM {group.name} GROUP BY id")
    events, labels, expected = list[Event](), [], []
    for _ in range(7):
        ways = {id: dice.choice(["abc", "a", "b", ""]) for id in ids}
        for way in sorted(set(ways.values())):
            chosen = [id for id in ids if ways[id] == way]
            new = [
                Event(id, START + dice.randrange(5) * DAY, {it: dice.randrange(999) for it in way}, DAY)
                for id in chosen
            ]
            if way:
                group.put([{"id": it.id, "at": it.at} | it.values for it in new], merge=way != "abc")
            else:
                for event in new:
                    group.delete(event.id, event.at)
            events += new
        labels += [{"id": id, "cut": now()} for id in ids]
        expected += [sums(events, id) for id in ids]

    def found(labels: list[dict[str, Any]], **options: Any) -> list[dict[str, int]]:
        rows = store.training_set(pa.Table.from_pylist(labels), [name], cut_off="cut", **options).to_pylist()
        return [{column: row[column] or 0 for column in expected[0]} for row in rows]

    assert found(labels, only_written_by_cut_off=True) == expected
    assert found(labels[-len(ids) :]) == expected[-len(ids) :]


def test_a_put_that_is_older_than_a_hard_delete_counts_from_its_write(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    group.put({"id": "x", "at": START - HOUR, "a": 0})
    group.delete("x", START + DAY, hard=True)
    before = now()
    group.put({"id": "x", "at": START, "a": 1})
    assert trained(store, group.name, [("x", before), ("x", now())]) == [[None] * 3, [1, None, None]]
    # The delete is after the last label.
    assert trained(store, group.name, [("x", START + HOUR)]) == [[0, None, None]]
    assert served(store, group.name, ["x"]) == latest(store, group.name, ["x"]) == [[1, None, None]]


def test_a_run_before_a_hard_delete_lacks_the_older_put_that_follows_it(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    group.put({"id": "x", "at": START - HOUR, "a": 0})
    group.delete("x", now(), hard=True)
    group.put({"id": "x", "at": START, "a": 1})
    name, clauses = f"{group.name}_runs", f"KEY (id) EVERY '1d' SINCE '{(now() - 3 * DAY).date()}'"
    store.define(f"CREATE FEATURE VIEW {name} {clauses} AS SELECT id, a, b, c FROM latest({group.name})")
    assert trained(store, name, [("x", now() - DAY)]) == [[0, None, None]]


def test_feast_gets_the_time_and_the_age_of_each_feature(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put({"id": "x", "at": START, "a": 1}, ttl=DAY)
    group.put({"id": "y", "at": START, "a": 2})
    group.put([{"id": id, "at": START + HOUR, "b": 3} for id in "xyz"], merge=True)
    body = json.dumps({"features": [f"{group.name}:{it}" for it in "ab"], "entities": {"id": list("xyz")}}).encode()
    url, headers = f"{store.endpoint}/get-online-features", {"Content-Type": "application/json"}
    with urllib.request.urlopen(urllib.request.Request(url, body, headers)) as response:
        _, a, b = json.load(response)["results"]
    assert (a["values"], a["statuses"]) == ([None, 2, None], ["OUTSIDE_MAX_AGE", "PRESENT", "NULL_VALUE"])
    assert (b["values"], b["statuses"]) == ([3] * 3, ["PRESENT"] * 3)
    times = [dt.datetime.fromisoformat(it) for it in a["event_timestamps"] + b["event_timestamps"]]
    assert times == [START] * 2 + [START + HOUR] * 4


def test_only_a_group_with_a_horizon_takes_rows_from_the_future(group: granary.FeatureGroup) -> None:
    row = {"id": "x", "at": now() + HOUR, "a": 1, "b": 2, "c": 3}
    writes: list[Callable[[], object]] = [
        lambda: group.put(row),
        lambda: group.put(row, merge=True),
        lambda: group.load(pa.Table.from_pylist([row])),
        lambda: group.delete("x", now() + HOUR, hard=True),
    ]
    for write in writes:
        with pytest.raises(granary.InvalidRequest, match="granary_horizon"):
            write()
    with pytest.raises(granary.InvalidRequest, match="such as 12h"):
        group.update_tags({"granary_horizon": "soon"})
    group.update_tags({"granary_horizon": "2h"})
    group.put(row)
    with pytest.warns(granary.NotDeletedWarning):
        group.delete("x", now())
    assert group.get("x") == row


def test_a_record_keeps_its_event_time_while_any_feature_lives(
    store: granary.DevStore, group: granary.FeatureGroup
) -> None:
    group.put({"id": "x", "at": START, "a": 1})
    group.update("x", {"at": START + DAY, "b": 2}, ttl=HOUR)
    assert group.scan().dicts() == [group.get("x")] == [{"id": "x", "at": START + DAY, "a": 1, "b": None, "c": None}]
    rows = store.training_set(
        pa.table({"id": ["x"], "cut": [now()]}), [f"{group.name}:at", f"{group.name}:b"], cut_off="cut"
    )
    assert rows.select(["at", "b"]).to_pylist() == [{"at": START + DAY, "b": None}]


@pytest.mark.filterwarnings("error")
def test_a_delete_of_a_deleted_record_gets_no_warning(group: granary.FeatureGroup) -> None:
    for at in (START + DAY, START):
        group.delete("x", at)
    assert group.get("x") is None


def test_a_read_at_an_earlier_time_gets_no_later_value(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    group.put({"id": "x", "at": START + DAY, "a": 1})
    assert served(store, group.name, ["x"], at=START + DAY) == [[1, None, None]]
    with pytest.raises(granary.GranaryError, match="has changed after"):
        served(store, group.name, ["x"], at=START)
