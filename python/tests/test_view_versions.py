"""Each reader gets the version of a view that it names, also while another version becomes current."""

import datetime as dt
import json
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pyarrow as pa
import pytest

import granary_client as granary

NewName = Callable[[str], str]
TYPES = {"id": "String", "at": "Timestamp", "card": "String", "amount": "Integral"}
KEYS = {"card": ["a"]}
WINDOWS = "AS SELECT card, sum({}) OVER last ('7d') AS total"
SCHEDULED = "EVERY '1d' AS SELECT card, sum({}) AS total_7d"


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


class Cards:
    """Payments of 3 and 4 with one card, a view that adds them up, and a service."""

    def __init__(self, store: granary.Store, new_name: NewName, kind: str) -> None:
        self.store, self.kind, self.view, self.service = store, kind, new_name("cards"), new_name("fraud")
        self.group = store.create_feature_group(new_name("payments"), TYPES, record_identifier="id", event_time="at")
        at = now() - dt.timedelta(days=2)
        self.group.put([{"id": f"p{amount}", "at": at, "card": "a", "amount": amount} for amount in (3, 4)])

    def define(self, summand: str, offset: int, *, wait: bool = True) -> None:
        view = f"VIEW {self.view} {self.kind.format(summand)} FROM {self.group.name} GROUP BY card"
        service = f"SERVICE {self.service} AS SELECT {self.view}.total_7d, {self.view}.total_7d + {offset} AS more"
        self.store.define(f"CREATE OR REPLACE FEATURE {view}; CREATE OR REPLACE FEATURE {service}", wait=wait)

    def served(self, features: Any, **options: Any) -> Any:
        return self.store.features(features, KEYS, **options).arrow().to_pylist()[0]

    def trained(self, features: list[str] | None = None, **options: Any) -> Any:
        rows = self.store.training_set(pa.table({**KEYS, "t": [now()]}), features, cut_off="t", **options)
        return rows.drop_columns(["card", "t"]).to_pylist()[0]

    def through_feast(self) -> Any:
        body = json.dumps({"feature_service": self.service, "entities": KEYS}).encode()
        with urllib.request.urlopen(f"{self.store.endpoint}/get-online-features", body) as response:
            read = json.load(response)
        columns = zip(read["metadata"]["feature_names"], read["results"], strict=True)
        return {name: column["values"][0] for name, column in columns if name != "card"}


@pytest.mark.parametrize("kind", [WINDOWS, SCHEDULED], ids=["windows", "scheduled"])
def test_each_reader_keeps_its_version(store: granary.Store, new_name: NewName, kind: str) -> None:
    cards, old, new = Cards(store, new_name, kind), {"total_7d": 7, "more": 8}, {"total_7d": 70, "more": 72}
    view, service = cards.view, cards.service
    cards.define("amount", 1)
    assert cards.trained([view], name=view) == {"total_7d": 7}
    pinned = store.feature_view(f"{view}@1")
    with ThreadPoolExecutor() as pool:
        change = pool.submit(cards.define, "amount * 10", 2)
        while not change.done():
            # This client of Feast's API has no retries.
            assert cards.through_feast() in (old, new)
        change.result()

    assert cards.through_feast() == new
    assert pinned.get("a")["total_7d"] == 7
    for suffix, expected in ("@1", old), ("@2", new), ("", new):
        name, total = view + suffix, {"total_7d": expected["total_7d"]}
        assert cards.served(service + suffix) == cards.trained(service=service + suffix) == expected
        assert cards.served([name]) == total
        assert store.feature_group(name).get(["a"]).arrow()["total_7d"].to_pylist() == [total["total_7d"]]
        assert store.sql(f'SELECT DISTINCT total_7d FROM "{name.upper()}"').dicts() == [total]

    spine = "SELECT 'a' AS card, now() AS t, 0 AS total_7d"
    joined = store.sql(f"SELECT * FROM point_in_time_join(({spine}), 't', feature_group('{view}@1'))")
    assert joined.dicts()[0][f"{view}__total_7d"] == 7
    trained = store.training_matrix(pa.table({**KEYS, "t": [now()]}), service=f"{service}@1", cut_off="t")
    assert trained.names == store.features(f"{service}@1", KEYS).matrix().names
    assert "@" not in "".join(trained.names)
    both: Any = {"roles": {"old": f"{view}@1", "new": view}, "keys": {"old": "card", "new": "card"}}
    for read in cards.served, cards.trained:
        assert read(["old", "new"], **both) == {"old__total_7d": 7, "new__total_7d": 70}
        with pytest.raises(granary.InvalidRequest, match="give each version a role"):
            read([f"{view}@1", view])
        with pytest.raises(granary.NotFound):
            read([f"{view}@3"])

    assert store.rebuild_training_set(view).arrow()["total_7d"].to_pylist() == [7]
    store.delete_feature_service(f"{service}@1")
    pinned.delete()
    assert store.rebuild_training_set(view).arrow()["total_7d"].to_pylist() == [7]
    store.delete_training_set(view)
    assert cards.served(service) == new


def test_an_old_version_of_windows_counts_new_puts(store: granary.Store, new_name: NewName) -> None:
    cards = Cards(store, new_name, WINDOWS)
    cards.define("amount", 1)
    cards.define("amount * 10", 1)
    cards.group.put({"id": "new", "at": now(), "card": "a", "amount": 2}, wait_for_views=True)
    assert [cards.served(f"{cards.service}@{version}")["total_7d"] for version in (1, 2)] == [9, 90]


def test_a_version_without_runs_is_not_read(store: granary.Store, new_name: NewName) -> None:
    cards = Cards(store, new_name, SCHEDULED)
    cards.define("amount", 1)
    cards.define("1 / (amount - 3)", 2, wait=False)
    expected = {"total_7d": 7, "more": 8}
    assert cards.served(cards.service) == cards.trained(service=cards.service) == cards.through_feast() == expected
    for read in cards.served, cards.trained:
        # The last retry may run into the deadline.
        with pytest.raises((granary.Unavailable, granary.DeadlineExceeded), match="has not had its first runs"):
            read([f"{cards.view}@2"], timeout=2)

    assert list(store.feature_group(cards.view).identifiers()) == ["a"]
    (last,) = store.sql(f'SELECT max(version) AS version FROM "{cards.view}@1$history"').dicts()
    for table in f'"{cards.view}@1$raw"', f'"{cards.view}@1" FOR VERSION AS OF {last["version"]}':
        assert store.sql(f"SELECT DISTINCT total_7d FROM {table}").dicts() == [{"total_7d": 7}]
    store.delete_feature_service(cards.service)
    store.feature_view(cards.view).delete()
