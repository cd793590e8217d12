"""A mistake that gives only nulls gets a warning that says why. A normal unknown entity gets no warning."""

import asyncio
import datetime as dt
from collections.abc import Callable
from typing import Any

import pandas as pd
import pytest

import granary_client as granary
from granary_client.connection import Call, Connection
from granary_client.empty_reads import MAX_READS, MIN_KEYS

pytestmark = pytest.mark.filterwarnings("error::granary_client.OnlyNullsWarning")

DAY, HOUR = dt.datetime(2024, 1, 1, tzinfo=dt.timezone.utc), dt.timedelta(hours=1)
ROWS = pd.DataFrame({"user": ["a|b", "o'c"], "shop": [1, 2], "at": DAY, "visits": [1, 1]})
LABELS = ROWS[["user", "shop"]].assign(cut=DAY + 2 * HOUR)
UNKNOWN = {"user": [f"new{number}" for number in range(MIN_KEYS)], "shop": list(range(100, 100 + MIN_KEYS))}


@pytest.fixture(scope="module", autouse=True)
def groups(store: granary.Store) -> None:
    for name, key in {"null_pairs": ["user", "shop"], "null_shops": ["shop"]}.items():
        store.create_feature_group(name, ROWS, record_identifier=key, event_time="at").put(ROWS)
    store.create_feature_group("null_empty", ROWS, record_identifier="shop", event_time="at")
    store.create_feature_service("nulls", ["null_pairs:visits as v", "null_shops:visits"], defaults={"v": 1})


@pytest.mark.parametrize(
    ("labels", "options", "message"),
    [
        ({"shop": [2, 1]}, {"features": ["null_pairs", "null_shops"]}, r"'null_pairs': no key matched: user\+shop"),
        ({"user": "x"}, {"service": "nulls"}, "'null_pairs': no key matched.* has 'x', '1'"),
        ({"to": 7.0}, {"features": ["to:visits"], "roles": {"to": "null_shops"}}, "role 'to': no key matched"),
        ({"shop": float("nan")}, {"features": ["null_shops:visits"]}, "every label lacks a value in 'shop'"),
        ({}, {"features": ["null_empty:visits", "null_shops:visits"]}, "'null_empty': its table has no rows"),
        ({"cut": DAY - HOUR}, {"features": ["null_pairs"]}, "before the first event.*2023-12-31 23:00.*2024-01-01"),
        ({"cut": "2023-01-01T00:00:00Z"}, {"features": ["null_shops:visits"]}, "before the first event"),
        ({"cut": 1_600_000_000}, {"features": ["null_shops:visits"]}, "the latest cut-off is 2020-09-13"),
        ({}, {"features": ["null_pairs"], "only_written_by_cut_off": True}, "before the first write"),
        ({}, {"features": ["null_pairs"], "look_back": HOUR}, "more than the look-back after the last event"),
    ],
)
def test_a_training_set_without_values_says_why(store: granary.Store, labels: Any, options: Any, message: str) -> None:
    with pytest.warns(granary.OnlyNullsWarning, match=message) as caught:
        store.training_set(LABELS.assign(**labels), cut_off="cut", **options)
    assert [warning.filename for warning in caught if warning.category is granary.OnlyNullsWarning] == [__file__]


def test_a_training_set_with_one_value_is_silent_even_if_that_is_the_default(store: granary.Store) -> None:
    unknown = pd.DataFrame({"user": "x", "shop": range(100, 400), "cut": DAY})
    for labels in (LABELS, LABELS[:0], pd.concat([unknown, LABELS])):
        store.training_set(labels, service="nulls", cut_off="cut")


def test_rows_that_were_not_loaded_online_are_named_once(store: granary.Store, new_name: Callable[[str], str]) -> None:
    client = granary.AsyncStore(store.endpoint)
    group = client.sync.create_feature_group(new_name("loaded"), ROWS, record_identifier="shop", event_time="at")
    for read in (lambda: group.get(1), lambda: asyncio.run(client.features([group.name], {"shop": 1}).pandas())):
        group.load(ROWS, online=False, again=True)
        with pytest.warns(granary.OnlyNullsWarning, match="only into the offline store.*again=True"):
            read()
        read()
    group.load(ROWS, again=True)
    assert group.get(7) is None and group.get(1) is not None


def test_a_read_of_wrong_keys_warns_without_another_call(store: granary.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[Call[Any]] = []
    run = Connection.run
    monkeypatch.setattr(Connection, "run", lambda self, call: calls.append(call) or run(self, call))
    with pytest.warns(granary.OnlyNullsWarning, match="no key matched"):
        granary.connect(store.endpoint).features(["null_pairs:visits"], UNKNOWN).numpy()
    assert len(calls) == 1
    with pytest.warns(granary.OnlyNullsWarning, match="no key matched"):
        store.feature_group("null_pairs").get([("x", 1), ("y", 2)])
    with pytest.warns(granary.OnlyNullsWarning, match="older than their time to live or the look-back"):
        store.features(["null_shops"], {"shop": [1, 2]}, look_back=HOUR).pandas()


def test_unknown_entities_are_normal_in_production(store: granary.Store) -> None:
    def read(features: list[str], *requests: dict[str, Any]) -> None:
        with granary.connect(store.endpoint) as client:
            for entities in requests:
                client.features([f"{group}:visits" for group in features], entities).numpy()

    read(["null_pairs"], UNKNOWN | {"user": "a new user with many candidates"})
    read(["null_pairs"], {"user": "a|b", "shop": 1}, UNKNOWN)
    read(["null_pairs"], *[{"user": ["x", "y"], "shop": [1, 2]}] * MAX_READS, UNKNOWN)
    read(["null_empty", "null_shops"], {"shop": [1, *UNKNOWN["shop"]]})


def test_expiry_deletes_and_unfilled_features_are_named(store: granary.Store, new_name: Callable[[str], str]) -> None:
    group = store.create_feature_group(new_name("gone"), ROWS, record_identifier="shop", event_time="at")
    group.put(ROWS[:1], ttl=HOUR)
    group.put(ROWS[1:])
    group.delete(2, DAY + HOUR)
    group.add_features({"new": "Integral"})
    for shop, feature, message in [(1, "visits", "had ended by"), (2, "visits", "deleted"), (2, "new", "merge=True")]:
        with pytest.warns(granary.OnlyNullsWarning, match=message):
            store.training_set(LABELS.assign(shop=shop), [f"{group.name}:{feature}"], cut_off="cut")


def test_no_warning_advises_to_load_purged_rows_again(store: granary.Store, new_name: Callable[[str], str]) -> None:
    group = store.create_feature_group(new_name("purged"), ROWS, record_identifier="shop", event_time="at")
    group.load(ROWS)
    store.purge(group.name, ["1"])
    assert group.get(1) is None
