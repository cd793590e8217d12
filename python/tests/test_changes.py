"""A subscriber gets each event once and in order, whether the event comes from a change log or from the table."""

import datetime as dt
from collections.abc import Callable, Iterable
from typing import Any

import pyarrow as pa
import pytest
from conftest import wait_until

import granary_client as granary

pytestmark = pytest.mark.filterwarnings("ignore::granary_client.MissingFeaturesWarning")

NewName = Callable[[str], str]
Event = tuple[int, str, int | None]
DAY = dt.timedelta(days=1)
TYPES = {"id": "Integral", "at": "Timestamp", "n": "Integral", "tags": "List[String]"}


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


@pytest.fixture
def group(store: granary.DevStore, new_name: NewName) -> granary.FeatureGroup:
    return store.create_feature_group(new_name("counters"), TYPES, record_identifier="id", event_time="at")


def rows_of(messages: Iterable[granary.Changes]) -> list[dict[str, Any]]:
    return [row for changes in messages for row in changes.rows.dicts()]


def by_record(rows: list[dict[str, Any]]) -> list[Event]:
    """The sort keeps the order of the events of each record."""
    return sorted(((row["id"], row["granary_operation"], row["n"]) for row in rows), key=lambda event: event[0])


def take(subscription: granary.Subscription, count: int) -> list[granary.Changes]:
    messages: list[granary.Changes] = []
    while len(rows_of(messages)) < count:
        messages.append(next(subscription))
    return messages


def end_of(group: granary.FeatureGroup) -> granary.Changes:
    return next(group.subscribe(until_caught_up=True))


def test_each_kind_of_event_comes_once_from_any_position(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    at, ids = now() - DAY, range(40)
    group.put({"id": 0, "at": at, "n": -1})
    with group.subscribe() as live:
        messages = []
        # Each later put has an earlier event time, so the order of the table is not that of the writes.
        for n in range(3):
            group.put([{"id": id, "at": at - n * DAY, "n": n, "tags": ["a"] * n} for id in ids])
            messages += take(live, len(ids))
        group.update(1, {"n": 10})
        group.delete(2, at + dt.timedelta(hours=1))
        group.put({"id": 3, "at": now(), "n": 11}, target="online")
        began = now()
        group.put({"id": 4, "at": now(), "n": 12})
        group.revert(began, apply=True)
        messages += take(live, 5)
    last: list[Event] = [(1, "put", 10), (2, "delete", None), (4, "put", 12)]
    events = by_record(rows_of(messages))
    reverts = [event for event in events if event[1] in ("revert", "restore-put")]
    assert sorted(reverts) == [(4, "restore-put", 0), (4, "revert", 0)]
    assert events == sorted([(id, "put", n) for n in range(3) for id in ids] + last + reverts, key=lambda event: event[0])

    store.wait_for_offline()
    identity = lambda row: (row["granary_stream"], row["granary_sequence"])  # noqa: E731
    for index, changes in enumerate(messages):
        rest = rows_of(group.subscribe(changes.position, until_caught_up=True))
        assert sorted(rest, key=identity) == sorted(rows_of(messages[index + 1 :]), key=identity)
    assert by_record(rows_of(group.subscribe("beginning", until_caught_up=True))) == [(0, "put", -1), *events]


def test_a_load_has_rows_and_a_purge_is_announced(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    start = end_of(group)
    with group.subscribe() as live:
        group.load(pa.table({"id": [1], "at": [now()], "n": [1], "tags": [["a"]]}), online=True)
        assert by_record(rows_of(take(live, 1))) == [(1, "put", 1)]
    group.put([{"id": id, "at": now(), "n": 2} for id in (2, 3)])
    before = end_of(group).table_changed_at
    group.purge([3])
    messages = list(group.subscribe(start.position, until_caught_up=True))
    assert by_record(rows_of(messages)) == [(1, "put", 1), (2, "put", 2)]
    assert messages[0].table_changed_at is None and messages[-1].table_changed_at is not None
    assert start.table_changed_at is None and before is not None
    wait_until(lambda: (end_of(group).table_changed_at or before) > before, "the purge is announced")


def test_each_loaded_row_comes_once_from_any_position(group: granary.FeatureGroup) -> None:
    """The first load fills several messages, and all its rows have one stamp."""
    at, count = now() - DAY, 20_000
    group.put({"id": 0, "at": at, "n": -1})
    group.load(pa.table({"id": range(count), "at": [at] * count, "n": [1] * count, "tags": [["a"]] * count}))
    group.delete(0, at, hard=True)
    group.load(pa.table({"id": [0], "at": [at], "n": [2]}), merge=True)
    group.put([{"id": 1, "at": at, "n": 3}], merge=True)
    messages = list(group.subscribe("beginning", until_caught_up=True))
    first = [(0, "put", -1), (0, "put", 1), (0, "reset", None), (0, "put", 2), (1, "put", 1), (1, "put", 3)]
    assert by_record(rows_of(messages)) == first + [(id, "put", 1) for id in range(2, count)]
    assert sum(len(it.rows) > 0 for it in messages) > 1
    for index, changes in enumerate(messages):
        rest = rows_of(group.subscribe(changes.position, until_caught_up=True))
        assert by_record(rest) == by_record(rows_of(messages[index + 1 :]))


def test_no_purged_row_comes_after_the_news_of_the_purge(store: granary.DevStore, new_name: NewName) -> None:
    """The history is larger than all buffers between the query and the subscriber."""
    group = store.create_feature_group(new_name("texts"), TYPES, record_identifier="id", event_time="at")
    for _ in range(12):
        group.put([{"id": id, "at": now(), "tags": ["x" * 8_000]} for id in range(500)])
    store.wait_for_offline()
    with group.subscribe("beginning", until_caught_up=True) as subscription:
        messages = take(subscription, 1)
        group.purge(list(range(50)))
        wait_until(lambda: end_of(group).table_changed_at, "the purge is announced")
        messages += subscription
    later = [row["id"] for row in rows_of(it for it in messages if it.table_changed_at)]
    assert later and min(later) == 50
    assert sum(row["id"] >= 50 for row in rows_of(messages)) == 12 * 450


def test_a_subscription_follows_the_schema(store: granary.DevStore, group: granary.FeatureGroup) -> None:
    with group.subscribe() as everything, group.subscribe(features=["tags"]) as some:
        group.add_features({"extra": "String"})
        group.put({"id": 1, "at": now(), "n": 1, "extra": "x", "tags": ["t"]})
        (row,), (part,) = rows_of(take(everything, 1)), rows_of(take(some, 1))
        assert (row["extra"], list(part)[:4]) == ("x", ["id", "at", "tags", "write_time"])
        group.drop_features("tags")
        with pytest.raises(granary.InvalidRequest, match="tags"):
            list(some)
        store.wait_for_offline()
        assert list(rows_of(group.subscribe("beginning", until_caught_up=True))[0])[:4] == ["id", "at", "n", "extra"]
        store.delete_feature_group(group.name)
        with pytest.raises(granary.NotFound):
            list(everything)


def test_a_position_is_refused_if_the_retention_has_removed_its_events() -> None:
    with granary.dev(settings={"compactor.maintenance_interval": "1s"}) as store:
        group = store.create_feature_group("counters", TYPES, record_identifier="id", event_time="at")
        start = end_of(group).position
        group.put([{"id": 1, "at": now() - 100 * DAY, "n": 1}, {"id": 2, "at": now(), "n": 2}])
        later = end_of(group).position
        group.set_retention(7 * DAY)
        wait_until(lambda: not group.history(1).dicts(), "the old event is removed")
        group.put({"id": 3, "at": now(), "n": 3})
        store.wait_for_offline()
        with pytest.raises(granary.Conflict, match="retention"):
            list(group.subscribe(start, until_caught_up=True))
        assert by_record(rows_of(group.subscribe(later, until_caught_up=True))) == [(3, "put", 3)]
        assert by_record(rows_of(group.subscribe("beginning", until_caught_up=True))) == [(2, "put", 2), (3, "put", 3)]


def test_wrong_requests_are_refused(store: granary.DevStore, group: granary.FeatureGroup, users: granary.FeatureGroup, new_name: NewName) -> None:
    position = end_of(group).position
    with pytest.raises(granary.InvalidRequest, match="damaged or incomplete"):
        group.subscribe(position[:-4])
    with pytest.raises(granary.Conflict, match="another feature group"):
        users.subscribe(position)
    store.define(f"CREATE FEATURE GROUP {(name := new_name('cache'))} (id String KEY, n Integral) WITH (offline = false)")
    with pytest.raises(granary.InvalidRequest, match="no offline store"):
        store.feature_group(name).subscribe()
