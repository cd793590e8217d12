"""Window views against brute force in exact arithmetic, online and in training sets."""

import datetime as dt
import math
import random
import statistics
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import granary_client as granary

Row = dict[str, Any]
NewName = Callable[[str], str]
SECOND = dt.timedelta(seconds=1)
EPOCH = dt.datetime.fromtimestamp(0, dt.timezone.utc)
TYPES = {"id": "String", "at": "Timestamp", "card": "String", "shop": "Integral", "amount": "Fractional"}
AMOUNTS = [0.1, 0.2, 0.7, 19.99, -19.99, 1e16, -1e16, 3e-9, 250.0, None]
CARDS = ["hot", "warm", "cold", "unknown"]
#: The length and the hop of each window in seconds, as the documentation has them.
WINDOWS = {"10m": (600, 10), "24h": (86_400, 3_600), "30d": (30 * 86_400, 86_400)}
CALLS = {
    "n": "count(*)",
    "large": "count(*) FILTER (WHERE amount > 10)",
    "total": "sum(amount)",
    "mean": "avg(amount)",
    "least": "min(amount)",
    "most": "max(shop * 2)",
    "spread": "variance(amount)",
    "deviation": "stddev(amount)",
    "latest": "last(id)",
    "recent": "last(amount, 3)",
    "shops": "approx_distinct(shop)",
    "quota": "sum(100 / shop)",
}


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


def aggregate(events: list[Row]) -> Row:
    amounts, shops = [it["amount"] for it in events if it["amount"] is not None], [it["shop"] for it in events]
    variance = statistics.variance(amounts) if len(amounts) > 1 else None
    return {
        "n": len(events),
        "large": sum(amount > 10 for amount in amounts),
        "total": math.fsum(amounts),
        "mean": math.fsum(amounts) / len(amounts) if amounts else None,
        "least": min(amounts, default=None),
        "most": 2 * max(shops) if shops else None,
        "spread": variance,
        "deviation": None if variance is None else math.sqrt(variance),
        "latest": events[-1]["id"] if events else None,
        "recent": amounts[-3:] or None,
        "shops": len(set(shops)),
        "quota": sum(100 // shop for shop in shops if shop),
    }


def oracle(events: dict[str, Row], card: str, cut_off: dt.datetime) -> Row:
    own, values = sorted((it for it in events.values() if it["card"] == card), key=lambda it: it["at"]), {}
    for window, (length, hop) in WINDOWS.items():
        tail = EPOCH + (cut_off - length * SECOND - EPOCH) // (hop * SECOND) * hop * SECOND
        inside = aggregate([it for it in own if tail <= it["at"] < cut_off])
        values |= {f"{name}_{window}": value for name, value in inside.items()}
    return values


class Payments:
    """A group, its view, and the events that the view should have."""

    def __init__(self, store: granary.Store, new_name: NewName, end: dt.datetime | None = None) -> None:
        self.store, self.name, self.random, self.end = store, new_name("cards"), random.Random(7), end or now()
        self.group = store.create_feature_group(new_name("payments"), TYPES, record_identifier="id", event_time="at")
        self.events: dict[str, Row] = {}

    def define(self) -> granary.FeatureView:
        calls = ", ".join(f"{call} OVER last {tuple(WINDOWS)} AS {name}" for name, call in CALLS.items())
        sql = f"CREATE FEATURE VIEW {self.name} AS SELECT card, {calls} FROM {self.group.name} GROUP BY card"
        return self.store.define(sql).views[self.name]

    def rewrite(self, rows: list[Row]) -> list[Row]:
        cards, choice = ["hot"] * 12 + ["warm"] * 3 + ["cold", None], self.random.choice
        rows = [row | {"card": choice(cards), "shop": choice(range(90)), "amount": choice(AMOUNTS)} for row in rows]
        self.events |= {row["id"]: row for row in rows}
        return rows

    def new(self, count: int) -> list[Row]:
        ages = [self.random.uniform(1, self.random.choice([700, 1e5, 4e6])) for _ in range(count)]
        return self.rewrite([{"id": f"p{self.random.getrandbits(60)}", "at": self.end - it * SECOND} for it in ages])

    def some(self, count: int) -> list[Row]:
        return self.random.sample(list(self.events.values()), count)

    def served(self, at: dt.datetime) -> Any:
        return self.store.features([self.name], {"card": CARDS}, at=at).arrow().to_pylist()

    def trained(self, cut_offs: list[dt.datetime], **options: Any) -> Any:
        labels = pa.Table.from_pylist([{"card": card, "t": cut_off} for cut_off in cut_offs for card in CARDS])
        rows = self.store.training_set(labels, [self.name], cut_off="t", **options)
        return rows.drop_columns(["card", "t"]).to_pylist()

    def expected(self, cut_offs: list[dt.datetime]) -> list[Row]:
        return [oracle(self.events, card, cut_off) for cut_off in cut_offs for card in CARDS]

    def check(self) -> None:
        later = [self.end + seconds * SECOND for seconds in (0, 333.5, 50_000, 2e6, 1e7)]
        assert [row for cut_off in later for row in self.served(cut_off)] == self.expected(later)
        cut_offs = later + [row["at"] for row in self.some(10)]
        assert self.trained(cut_offs) == self.expected(cut_offs)


def test_a_view_follows_every_change_of_its_source(store: granary.DevStore, new_name: NewName) -> None:
    payments, known = Payments(store, new_name), {}
    group = payments.group

    def check() -> None:
        view.wait()
        payments.check()
        moment = now()
        known[moment] = payments.expected([moment])

    group.put(payments.new(300))
    view = payments.define()
    assert not group.put(payments.new(300), wait_for_views=True).views_pending
    group.put({"id": "online", "at": payments.end - SECOND, "card": "cold"}, target="online", wait_for_views=True)
    assert payments.served(payments.end) == payments.expected([payments.end])
    check()

    group.put(payments.some(20) + payments.rewrite(payments.some(30)))
    for row in payments.some(5):
        group.delete(payments.events.pop(row["id"])["id"], event_time=row["at"])
    group.delete(payments.some(1)[0]["id"], event_time=payments.end)
    check()

    group.load(pa.Table.from_pylist(payments.rewrite(payments.some(20)) + payments.new(100)))
    check()

    before, began = dict(payments.events), now()
    group.put(payments.rewrite(payments.some(20)) + payments.new(20))
    check()
    group.revert(began, apply=True)
    payments.events = before
    check()

    assert payments.trained(list(known), only_written_by_cut_off=True) == [it for at in known for it in known[at]]
    assert view.verify() == granary.ViewVerification(3, 0, [])
    assert (view.status().state, view.status().lag) == ("ready", dt.timedelta())
    rows = store.sql(f"SELECT * FROM {view.name}").dicts()
    for row in [*rows, view.get("hot", features=list(rows[0]))]:
        assert oracle(payments.events, row.pop("card"), row.pop("computed_at")) == row


def test_a_purge_reaches_the_view_and_a_restart_changes_nothing(tmp_path: Path, new_name: NewName) -> None:
    with granary.dev(tmp_path) as store:
        payments = Payments(store, new_name)
        payments.define()
        secret = {"id": "secret-payment", "at": payments.end - SECOND, "card": "secret-card", "shop": 1, "amount": 5.0}
        payments.group.put([*payments.new(200), secret, secret | {"at": secret["at"] - SECOND, "card": "hot"}])
        payments.group.purge(["secret-payment"], backups=True)
        payments.check()
        payments.group.put(payments.new(100), wait_for_views=True)
    assert [path for path in tmp_path.rglob("*") if path.is_file() and b"secret-" in path.read_bytes()] == []
    with granary.dev(tmp_path) as payments.store:
        payments.check()


def test_a_replay_is_served_at_its_own_time_and_an_earlier_time_is_refused(
    store: granary.DevStore, new_name: NewName
) -> None:
    payments = Payments(store, new_name, dt.datetime(2013, 6, 1, tzinfo=dt.timezone.utc))
    payments.group.put(payments.new(300))
    payments.define()
    payments.group.put(payments.new(300), wait_for_views=True)
    payments.check()
    for seconds in (7_200, 5e6):
        with pytest.raises(granary.Conflict, match="use a training set"):
            payments.served(payments.end - seconds * SECOND)


def test_keys_can_be_composite_computed_and_filtered(store: granary.DevStore, new_name: NewName) -> None:
    group, name, at = Payments(store, new_name).group, new_name("pairs"), now() - SECOND
    store.define(f"""CREATE FEATURE VIEW {name} AS SELECT upper(card) AS big, shop, count(*) OVER last ('1h') AS n
                     FROM {group.name} WHERE amount > 0 GROUP BY big, 2""")
    rows = [("a|b", 7, 1.0), ("A|B", 7, 2.0), ("a|b", 7, -1.0), ("a|b", 8, 1.0), ("", 7, 1.0), ("c", None, 1.0)]
    group.put([dict(zip(TYPES, (str(id), at, *row))) for id, row in enumerate(rows)], wait_for_views=True)
    keys = {"big": ["A|B", "A|B", "Z", "", "C", "A|B"], "shop": ["007", "8", "7", "7", None, "no number"]}
    expected = [2, 1, 0, None, None, None]
    assert store.features([name], keys).arrow()["n_1h"].to_pylist() == expected
    saved = store.training_set(pa.table({**keys, "t": [now()] * 6}), [name], cut_off="t", name=name)
    assert saved["n_1h"].to_pylist() == expected
    assert store.sql(f"SELECT n_1h FROM {name} ORDER BY shop").dicts() == [{"n_1h": 2}, {"n_1h": 1}]

    group.put(dict(zip(TYPES, ("late", at, "z", 7, 1.0))))
    store.feature_view(name).wait()
    assert store.rebuild_training_set(name).arrow()["n_1h"].to_pylist() == expected
    store.feature_view(name).delete()
    assert store.rebuild_training_set(name).arrow()["n_1h"].to_pylist() == expected
    store.delete_training_set(name)


def test_for_gives_a_feature_for_each_value(store: granary.DevStore, new_name: NewName) -> None:
    group, name = Payments(store, new_name).group, new_name("shops")
    store.define(f"""CREATE FEATURE VIEW {name} AS SELECT card,
                       sum(amount) FILTER (WHERE amount > 1) FOR shop IN (7, -1 AS own, 9) OVER last ('1h') AS total
                     FROM {group.name} GROUP BY card""")
    rows = [(7, 1.0), (7, 2.0), (7, 4.0), (-1, 8.0), (8, 16.0), (None, 32.0)]
    group.put([dict(zip(TYPES, (str(it), now() - SECOND, "c", *it))) for it in rows], wait_for_views=True)
    trained = store.training_set(pa.table({"card": ["c"], "t": [now()]}), [name], cut_off="t")
    for table in (trained.drop_columns(["card", "t"]), store.features([name], {"card": ["c"]}).arrow()):
        assert table.to_pylist() == [{"total_7_1h": 6, "total_own_1h": 8, "total_9_1h": 0}]


def test_a_view_beside_a_stored_group_has_defaults_and_a_tensor(store: granary.DevStore, new_name: NewName) -> None:
    payments = Payments(store, new_name)
    mean, count, shop = f"{payments.define().name}:mean_24h", f"{payments.name}:n_10m", f"{payments.group.name}:shop"
    payments.group.put(dict(zip(TYPES, ("p", now() - SECOND, "c", 7, 2.5))), wait_for_views=True)
    defaults, expected = {mean: -1, count: -2}, [[2.5, 7, 1], [-1, 7, 0], [-1, 7, -2]]
    service = store.create_feature_service(new_name("mixed"), [mean, shop, count], defaults=defaults)
    served = store.features(service, {"card": ["c", "new", None], "id": ["p"] * 3})
    assert served.numpy().tolist() == [list(row.values()) for row in served.arrow().to_pylist()] == expected


def test_a_view_takes_no_writes_and_keeps_what_it_reads(store: granary.DevStore, new_name: NewName) -> None:
    payments = Payments(store, new_name)
    view, as_group = payments.define(), store.feature_group(payments.name)
    refused: list[Callable[[], object]] = [
        lambda: as_group.put({"card": "c", "n_10m": 1}),
        lambda: as_group.purge(["c"]),
        lambda: as_group.add_features({"more": "String"}),
        lambda: list(as_group.identifiers()),
        lambda: payments.group.drop_features("amount"),
        lambda: payments.group.set_retention(dt.timedelta(days=30)),
        lambda: store.delete_feature_group(payments.group.name),
    ]
    for call in refused:
        with pytest.raises(granary.GranaryError, match="feature view"):
            call()
    assert payments.define().sql == view.sql
    view.delete()
    payments.group.set_retention(dt.timedelta(days=30))
    with pytest.raises(granary.InvalidRequest, match="retention"):
        payments.define()


def test_a_history_that_exceeds_the_memory_is_read_in_parts() -> None:
    """Each event has two versions, and half of the events have one time, which only their hashes can split."""
    count, at = 30_000, now() - SECOND
    times = [at - id % 2 * id * SECOND for id in range(count)]
    rows = pa.table({"id": range(count), "at": times, "card": [id % 3 for id in range(count)]})
    with granary.dev(settings={"query.memory_limit": "32MiB"}) as store:
        versions = [rows.append_column("amount", pa.array([amount] * count)) for amount in (1, 7)]
        group = store.create_feature_group("payments", versions[0], record_identifier="id", event_time="at")
        for version in versions:
            group.load(version)
        store.define("""CREATE FEATURE VIEW cards AS SELECT card, sum(amount) OVER last ('7d') AS total
                        FROM payments GROUP BY card""")
        trained = store.training_set(pa.table({"card": [0, 1, 2], "t": [now()] * 3}), ["cards"], cut_off="t")
        for table in (trained, store.features(["cards"], {"card": [0, 1, 2]}).arrow()):
            assert table["total_7d"].to_pylist() == [70_000] * 3
